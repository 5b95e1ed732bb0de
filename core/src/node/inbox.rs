//! The node's bounded input queues. On overflow, requests are rejected and peer messages dropped.

use std::{
    collections::BTreeSet,
    mem,
    sync::{Arc, mpsc::SyncSender},
};

use conclave_proto::internal::command;
use prost::Message as _;

use super::{Inspector, Shared, responders::Responder, unpoisoned, window};
use crate::{
    auth::Caller,
    checkpoint::Part,
    flow::Flow,
    ids::{Attachment, NodeId, RequestNumber, Revision, SessionId},
    limits,
    machine::Machine,
    replica::{Failure, Input, Query},
    watch,
};

/// Pending inputs, with one queue per priority.
pub(super) struct Inbox<M: Machine> {
    pub(super) peers: Vec<Input<M>>,
    peer_bytes: usize,
    /// See [`Handle::peer_is_sending`](super::Handle::peer_is_sending).
    pub(super) sending: BTreeSet<NodeId>,
    renewals: Queue<CallerRequest<M>, Responder<M>>,
    priority_commands: Queue<CallerRequest<M>, Responder<M>>,
    session_reads: Queue<CallerRequest<M>, Responder<M>>,
    work: Queue<CallerRequest<M>, Responder<M>>,
    pub(super) watches: Queue<watch::Request, ()>,
    pub(super) inspections: Queue<Inspector<M>, ()>,
    pub(super) hand_over: Option<NodeId>,
    pub(super) abstains: bool,
    pub(super) copies: Vec<SyncSender<Part>>,
    pub(super) stopping: bool,
}

/// A request, its caller, that caller's address, and the flow that the server has named.
type CallerRequest<M> = (Request<M>, Caller, Option<Arc<str>>, Option<Flow>);

/// A client's request, taken from the inbox.
pub(super) struct Queued<M: Machine> {
    pub(super) request: Request<M>,
    pub(super) caller: Caller,
    /// Set only for commands.
    pub(super) address: Option<Arc<str>>,
    /// The size of a command; 0 for other requests.
    pub(super) bytes: usize,
    /// Set for commands with bulk data.
    pub(super) flow: Option<Flow>,
    pub(super) respond: Responder<M>,
}

/// A FIFO of requests and their responders, bounded by count and bytes.
pub(super) struct Queue<T, R> {
    waiting: Vec<(T, usize, R)>,
    bytes: usize,
}

/// A client's command. A bare body converts into a command that renews no session.
#[derive(Clone, Debug)]
pub struct ClientCommand {
    /// The operation.
    pub body: command::Body,
    /// The session that it renews; see [`Input::Command`].
    pub renews: Option<SessionId>,
}

impl From<command::Body> for ClientCommand {
    fn from(body: command::Body) -> Self {
        Self { body, renews: None }
    }
}

/// A request from a client of this node.
#[derive(Debug)]
pub enum Request<M: Machine> {
    /// Run this command.
    Command(ClientCommand),
    /// Run a command that frees resources: a release, cancel or session close. It overtakes other
    /// requests and has its own queue limit.
    PriorityCommand(ClientCommand),
    /// A linearizable read.
    Read(Query<M>),
    /// A read of this node's applied state, without contacting other members.
    LocalRead(Query<M>),
    /// Renew a session for one of its attachments.
    Renew(Attachment),
    /// Query the time until this session expires, which only the leader knows.
    TimeLeft(SessionId),
    /// Allocate this many consecutive timestamps: unique, and above all previously returned ones.
    Timestamps(u64),
    /// Hash this node's keys, at the given or current revision.
    Hash(Option<Revision>),
}

impl<M: Machine> Request<M> {
    /// Converts the request into a replica input.
    pub(super) fn into_input(self, number: RequestNumber, caller: Caller) -> Input<M> {
        match self {
            Self::Command(ClientCommand { body, renews })
            | Self::PriorityCommand(ClientCommand { body, renews }) => Input::Command {
                number,
                body,
                renews,
                caller,
            },
            Self::Read(query) => Input::Read {
                number,
                query,
                caller,
            },
            Self::LocalRead(query) => Input::LocalRead {
                number,
                query,
                caller,
            },
            Self::Renew(of) => Input::Renew { number, of, caller },
            Self::TimeLeft(session) => Input::TimeLeft { number, session },
            Self::Timestamps(count) => Input::Timestamps { number, count },
            Self::Hash(revision) => Input::Hash { number, revision },
        }
    }
}

/// The part of the inbox that one iteration of the event loop processes.
pub(super) struct InboxBatch<M: Machine> {
    pub(super) inbox: Inbox<M>,
    /// The next iteration must follow immediately, since queued requests do not wake the node.
    pub(super) is_more_left: bool,
}

impl<M: Machine> Default for Inbox<M> {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            peer_bytes: 0,
            sending: BTreeSet::new(),
            renewals: Queue::default(),
            priority_commands: Queue::default(),
            session_reads: Queue::default(),
            work: Queue::default(),
            watches: Queue::default(),
            inspections: Queue::default(),
            hand_over: None,
            abstains: false,
            copies: Vec::new(),
            stopping: false,
        }
    }
}

impl<M: Machine> Inbox<M> {
    /// Takes the client requests, highest priority first.
    pub(super) fn take_requests(&mut self) -> impl Iterator<Item = Queued<M>> {
        let renewals = &mut self.renewals;
        let commands = &mut self.priority_commands;
        let queues = [renewals, commands, &mut self.session_reads, &mut self.work].map(mem::take);
        let waiting = queues.into_iter().flat_map(|queue| queue.waiting);
        waiting.map(
            |((request, caller, address, flow), bytes, respond)| Queued {
                flow: flow.or_else(|| window::flow_of(&request, bytes)),
                request,
                caller,
                address,
                bytes,
                respond,
            },
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
            && self.renewals.is_empty()
            && self.priority_commands.is_empty()
            && self.session_reads.is_empty()
            && self.work.is_empty()
            && self.watches.is_empty()
            && self.inspections.is_empty()
    }
}

impl<T, R> Default for Queue<T, R> {
    fn default() -> Self {
        Self {
            waiting: Vec::new(),
            bytes: 0,
        }
    }
}

impl<T, R> Queue<T, R> {
    /// Adds a request of `bytes` bytes, unless the queue has `max` requests or too many bytes.
    fn put(&mut self, request: T, bytes: usize, respond: R, max: usize) -> Result<(), Failure> {
        if self.waiting.len() >= max || self.bytes + bytes > limits::QUEUED_BYTES_MAX {
            return Err(Failure::Overloaded);
        }
        self.bytes += bytes;
        self.waiting.push((request, bytes, respond));
        Ok(())
    }

    /// Takes the `max` oldest requests.
    fn take(&mut self, max: usize) -> Self {
        let rest = self.waiting.split_off(max.min(self.waiting.len()));
        let waiting = mem::replace(&mut self.waiting, rest);
        let bytes = waiting.iter().map(|(_, bytes, _)| bytes).sum();
        self.bytes -= bytes;
        Self { waiting, bytes }
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn into_iter(self) -> impl Iterator<Item = (T, R)> {
        let waiting = self.waiting.into_iter();
        waiting.map(|(request, _, respond)| (request, respond))
    }
}

impl<M: Machine> Shared<M> {
    pub(super) fn request(
        &self,
        request: Request<M>,
        flow: Option<Flow>,
        caller: Caller,
        address: Option<Arc<str>>,
        respond: Responder<M>,
    ) -> Result<(), Failure> {
        let is_command = matches!(request, Request::Command(_) | Request::PriorityCommand(_));
        let address = address.filter(|_| is_command);
        let mut inbox = unpoisoned(self.inbox.lock());
        if inbox.stopping {
            return Err(Failure::ShuttingDown);
        }
        let was_empty = inbox.is_empty();
        let (queue, max, bytes) = match &request {
            Request::Renew(_) => (&mut inbox.renewals, limits::QUEUED_RENEWALS_MAX, 0),
            Request::PriorityCommand(given) => (
                &mut inbox.priority_commands,
                limits::QUEUED_PRIORITY_COMMANDS_MAX,
                given.body.encoded_len(),
            ),
            Request::Command(given) => (
                &mut inbox.work,
                limits::QUEUED_REQUESTS_MAX,
                given.body.encoded_len(),
            ),
            Request::Read(query) if query.is_about_a_session() => {
                (&mut inbox.session_reads, limits::QUEUED_RENEWALS_MAX, 0)
            }
            Request::Read(_)
            | Request::LocalRead(_)
            | Request::TimeLeft(_)
            | Request::Timestamps(_)
            | Request::Hash(_) => (&mut inbox.work, limits::QUEUED_REQUESTS_MAX, 0),
        };
        queue.put((request, caller, address, flow), bytes, respond, max)?;
        drop(inbox);
        self.wake_if(was_empty);
        Ok(())
    }

    pub(super) fn inspect(&self, inspector: Inspector<M>) -> Result<(), Failure> {
        let mut inbox = unpoisoned(self.inbox.lock());
        if inbox.stopping {
            return Err(Failure::ShuttingDown);
        }
        let was_empty = inbox.is_empty();
        inbox
            .inspections
            .put(inspector, 0, (), limits::QUEUED_INSPECTIONS_MAX)?;
        drop(inbox);
        self.wake_if(was_empty);
        Ok(())
    }

    pub(super) fn watch(&self, request: watch::Request) -> Result<(), Failure> {
        let mut inbox = unpoisoned(self.inbox.lock());
        if inbox.stopping {
            return Err(Failure::ShuttingDown);
        }
        let was_empty = inbox.is_empty();
        let (bytes, max) = match &request {
            watch::Request::Create { of, .. } => (of.range.bytes(), limits::QUEUED_WATCHES_MAX),
            watch::Request::Progress { .. } | watch::Request::ProgressOf { .. } => {
                (0, limits::QUEUED_WATCHES_MAX)
            }
            // These requests need no limit: they free resources, and the existing watchers and events
            // bound their number.
            watch::Request::Cancel { .. }
            | watch::Request::Consumed { .. }
            | watch::Request::Close { .. } => (0, usize::MAX),
        };
        inbox.watches.put(request, bytes, (), max)?;
        drop(inbox);
        self.wake_if(was_empty);
        Ok(())
    }

    pub(super) fn peer(&self, inputs: impl IntoIterator<Item = Input<M>>) {
        let mut inbox = unpoisoned(self.inbox.lock());
        let was_empty = inbox.is_empty();
        for input in inputs {
            let bytes = match &input {
                Input::Peer { message, .. } => message.encoded_len(),
                _ => 0,
            };
            if inbox.peers.len() < limits::QUEUED_PEER_MESSAGES_MAX
                && inbox.peer_bytes + bytes <= self.peer_bytes_max
            {
                inbox.peer_bytes += bytes;
                inbox.peers.push(input);
            }
        }
        drop(inbox);
        self.wake_if(was_empty);
    }

    /// Wakes the node for the first queued input. Release the lock first, or the node would block.
    fn wake_if(&self, was_empty: bool) {
        if was_empty {
            (self.wake)();
        }
    }

    /// Takes one iteration's worth of requests, oldest first.
    pub(super) fn take(&self) -> InboxBatch<M> {
        let mut inbox = unpoisoned(self.inbox.lock());
        let stopping = inbox.stopping;
        let taken = Inbox {
            peers: mem::take(&mut inbox.peers),
            peer_bytes: mem::take(&mut inbox.peer_bytes),
            sending: mem::take(&mut inbox.sending),
            renewals: inbox.renewals.take(limits::RENEWALS_PER_TURN_MAX),
            priority_commands: inbox.priority_commands.take(limits::REQUESTS_PER_TURN_MAX),
            session_reads: inbox.session_reads.take(limits::REQUESTS_PER_TURN_MAX),
            work: inbox.work.take(limits::REQUESTS_PER_TURN_MAX),
            watches: inbox.watches.take(limits::REQUESTS_PER_TURN_MAX),
            inspections: inbox.inspections.take(1),
            hand_over: inbox.hand_over.take(),
            abstains: mem::take(&mut inbox.abstains),
            copies: mem::take(&mut inbox.copies),
            stopping,
        };
        InboxBatch {
            inbox: taken,
            is_more_left: !inbox.is_empty(),
        }
    }

    /// Takes everything and rejects further requests.
    pub(super) fn close(&self) -> Inbox<M> {
        let mut inbox = unpoisoned(self.inbox.lock());
        let rest = mem::take(&mut *inbox);
        inbox.stopping = true;
        rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_bounded_by_count_and_bytes() {
        let mut queue = Queue::default();
        let half = limits::QUEUED_BYTES_MAX / 2;
        queue.put(1, half, (), 3).unwrap();
        queue.put(2, half, (), 3).unwrap();
        assert_eq!(queue.put(3, 1, (), 3), Err(Failure::Overloaded));
        assert!(queue.take(1).into_iter().eq([(1, ())]));
        queue.put(3, 1, (), 3).unwrap();
        queue.put(4, 1, (), 3).unwrap();
        assert_eq!(queue.put(5, 1, (), 3), Err(Failure::Overloaded));
        assert!(queue.take(9).into_iter().eq([(2, ()), (3, ()), (4, ())]));
        assert_eq!(queue.bytes, 0);
    }
}
