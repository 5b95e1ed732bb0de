//! Queues a node's incoming messages and calls for its next event loop iteration.

use conclave_core::{
    auth,
    flow::{Admission, Flow},
    machine::Machine as _,
    replica::{Input, Replica},
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{PeerMessage, command};

use super::{Caller, Node, id};
use crate::sim::{
    context::{Call, CallBody, CallInfo, Event, Reply, SimContext},
    users,
    workloads::plain::{NOTICED_US, Plain},
};

/// A call that passes through the window.
#[derive(Debug)]
pub(super) struct Bulk {
    pub(super) call: Call,
    pub(super) flow: Flow,
    bytes: u64,
    pub(super) arrived_us: u64,
    /// It has new jobs, and this node's disk was full then.
    pub(super) lacks_room: bool,
}

impl Bulk {
    fn body(&mut self) -> &mut command::Body {
        match &mut self.call.body {
            CallBody::Command(body) | CallBody::CommandOf(_, body) => body,
            _ => unreachable!("only commands have a flow"),
        }
    }

    fn trim(&mut self, replica: &Replica<Coordinator>) {
        replica.trim(self.flow, self.body());
        self.bytes = self.body().encoded_len() as u64;
    }
}

impl Node {
    pub(crate) fn peer(&mut self, from: usize, message: PeerMessage, context: &mut SimContext) {
        self.enqueue_input(
            Input::Peer {
                from: id(from),
                message,
            },
            context,
        );
    }

    pub(crate) fn peer_lost(&mut self, peer: usize, context: &mut SimContext) {
        if let Some(running) = &mut self.running {
            running.window.peer_lost(id(peer));
        }
        self.enqueue_input(Input::PeerLost { peer: id(peer) }, context);
    }

    pub(crate) fn peer_died(&mut self, peer: usize, context: &mut SimContext) {
        self.enqueue_input(Input::PeerDied { peer: id(peer) }, context);
    }

    pub(super) fn enqueue_input(&mut self, input: Input<Coordinator>, context: &mut SimContext) {
        if let Some(running) = &mut self.running {
            running.inbox.push(input);
            let soon = context.now_us + context.rng.between(5, 50);
            self.alarm.set(soon, context);
        }
    }

    pub(crate) fn call(&mut self, call: Call, context: &mut SimContext) {
        let now_us = self.clocks(context).boot_us;
        let Some(running) = &mut self.running else {
            return context.send_reply(self.index, call.actor, call.id, Reply::Refused);
        };
        let Some((flow, bytes)) = flow_of(&call) else {
            return self.start_call(call, None, context);
        };
        let flow = running.replica.state().machine().resolve_flow(flow);
        let (arrived_us, lacks_room) = (context.now_us, running.has_no_room_for(&call));
        let mut bulk = Bulk {
            call,
            flow,
            bytes,
            arrived_us,
            lacks_room,
        };
        bulk.trim(&running.replica);
        let admission = running.window.admit(flow, bulk.bytes, bulk, now_us);
        self.carry_out(admission, context);
    }

    fn carry_out(&mut self, admission: Admission<Bulk>, context: &mut SimContext) {
        let Some(running) = &mut self.running else {
            return;
        };
        match admission {
            Admission::Start(mut bulk) => {
                bulk.trim(&running.replica);
                running.check_start(&bulk, context);
                self.start_call(bulk.call, Some(bulk.bytes), context);
            }
            Admission::Queued => {}
            Admission::Rejected(mut bulk) => {
                let Some(response) = running.replica.reject(bulk.flow, bulk.body()) else {
                    return self.carry_out(Admission::Start(bulk), context);
                };
                if response.is_err() {
                    running.check_overload(&bulk, context);
                }
                let reply = response.map_or_else(Reply::Failure, |it| Reply::Answer(Box::new(it)));
                context.send_reply(self.index, bulk.call.actor, bulk.call.id, reply);
            }
        }
    }

    /// Ends an iteration: starts the calls that the window now has room for.
    pub(super) fn release_window(&mut self, context: &mut SimContext) {
        let now_us = self.clocks(context).boot_us;
        let Some(running) = &mut self.running else {
            return;
        };
        // Unlike on a server, a call starts before the iteration that takes it.
        let first_untaken = running.inbox.iter().find_map(|input| match input {
            Input::Command { number, .. } => Some(*number),
            _ => None,
        });
        let replica = &running.replica;
        let is_pending =
            |number| replica.is_pending(number) || first_untaken.is_some_and(|it| it <= number);
        running.window.allow_for_syncs(replica.sync_latency_us());
        running.window.set_rates(replica.bulk_rates());
        running.window.release(now_us, is_pending);
        running.check_iteration(context);
        let replica = &running.replica;
        running.window.follow(replica.status().leader);
        while let Some(admission) = self.running.as_mut().and_then(|it| it.window.pop(now_us)) {
            self.carry_out(admission, context);
        }
    }

    /// Numbers a call. `bulk_bytes` is its size, if it has passed the window.
    fn start_call(&mut self, call: Call, bulk_bytes: Option<u64>, context: &mut SimContext) {
        let now_us = self.clocks(context).boot_us;
        let Some(running) = &mut self.running else {
            return;
        };
        let was_given_up = running.hung_up.remove(&(call.actor, call.id));
        if was_given_up && matches!(call.about, CallInfo::PlainLock(_)) {
            return;
        }
        running.calls += 1;
        let number = running.calls;
        if let Some(bytes) = bulk_bytes {
            running.window.start(number, bytes, now_us);
        }
        context.checks.arrived(self.index, number, &call);
        let caller = Caller {
            actor: call.actor,
            id: call.id,
            sent: call.sent,
            about: call.about,
            is_command: matches!(call.body, CallBody::Command(_) | CallBody::CommandOf(..))
                && !matches!(
                    call.about,
                    CallInfo::PlainUnlock
                        | CallInfo::PlainCandidate
                        | CallInfo::Meddling
                        | CallInfo::Guarded
                        | CallInfo::Outsider(_)
                ),
            oldest: match call.body {
                CallBody::LocalRead(_) => running.applied.max(running.saved_commit),
                _ => context.checks.last_applied(),
            },
        };
        running.callers.insert(number, caller);
        let from = identity(&call, context);
        let input = match call.body {
            CallBody::Command(body) => Input::Command {
                number,
                body,
                renews: None,
                caller: from,
            },
            CallBody::CommandOf(session, body) => Input::Command {
                number,
                body,
                renews: Some(session),
                caller: from,
            },
            CallBody::Renew(of) => Input::Renew {
                number,
                of,
                caller: from,
            },
            CallBody::Read(query) => Input::Read {
                number,
                query,
                caller: from,
            },
            CallBody::LocalRead(query) => Input::LocalRead {
                number,
                query,
                caller: from,
            },
            CallBody::TimeLeft(session) => Input::TimeLeft { number, session },
            CallBody::Timestamps(count) => Input::Timestamps { number, count },
        };
        self.enqueue_input(input, context);
    }

    /// A client abandoned a call. The server may drop it if the event loop has not taken it yet.
    pub(crate) fn abandoned(&mut self, actor: usize, id: u64, context: &mut SimContext) {
        let Some(running) = &mut self.running else {
            return;
        };
        let found = running
            .callers
            .iter_mut()
            .find(|(_, caller)| caller.actor == actor && caller.id == id);
        let Some((number, caller)) = found else {
            running.hung_up.insert((actor, id));
            return;
        };
        let (number, about) = (*number, caller.about);
        if let CallInfo::PlainLock(plain) = about {
            caller.about = CallInfo::Other;
            let event = Event::Withdraw {
                node: self.index,
                process: running.process,
                plain,
            };
            let at_us = context.now_us + context.rng.below(NOTICED_US);
            return context.schedule(at_us, event);
        }
        if !self.paused || context.rng.chance(300_000) {
            return;
        }
        let before = running.inbox.len();
        running.inbox.retain(|input| match input {
            Input::Command { number: other, .. }
            | Input::Read { number: other, .. }
            | Input::LocalRead { number: other, .. }
            | Input::Renew { number: other, .. }
            | Input::TimeLeft { number: other, .. }
            | Input::Timestamps { number: other, .. }
            | Input::Hash { number: other, .. } => *other != number,
            Input::Peer { .. }
            | Input::PeerLost { .. }
            | Input::PeerDied { .. }
            | Input::Watch(_)
            | Input::Fetched(_)
            | Input::Resign
            | Input::HandOver(_) => true,
        });
        if running.inbox.len() < before {
            running.callers.remove(&number);
            context.checks.dropped(self.index, number, about);
        }
    }

    /// Withdraws an etcd lock call whose client is gone, through the node that received it.
    pub(crate) fn withdraw(&mut self, process: u64, plain: Plain, context: &mut SimContext) {
        let running = self.running.as_mut();
        let Some(running) = running.filter(|running| running.process == process) else {
            return;
        };
        running.calls += 1;
        let number = running.calls;
        let caller = Caller {
            // No client gets the response, since call IDs start at 1.
            actor: 0,
            id: 0,
            sent: context.moment(),
            about: CallInfo::Withdrawal(plain),
            is_command: false,
            oldest: 0,
        };
        running.callers.insert(number, caller);
        let input = Input::Command {
            number,
            body: plain.withdrawal(),
            renews: None,
            caller: auth::Caller::Member,
        };
        self.enqueue_input(input, context);
    }

    /// A client's pending calls at this node.
    pub(crate) fn calls_of(&self, actor: usize) -> Vec<u64> {
        let callers = self
            .running
            .iter()
            .flat_map(|running| running.callers.values());
        callers
            .filter(|caller| caller.actor == actor)
            .map(|caller| caller.id)
            .collect()
    }
}

/// The flow and size of a command with bulk data.
fn flow_of(call: &Call) -> Option<(Flow, u64)> {
    let (CallBody::Command(body) | CallBody::CommandOf(_, body)) = &call.body else {
        return None;
    };
    let named = match body {
        command::Body::Machine(bytes) => Coordinator::decode(bytes.clone())?.command.flow(),
        _ => None,
    };
    let bytes = body.encoded_len();
    Some((named.or_else(|| Flow::by_size(body, bytes))?, bytes as u64))
}

fn identity(call: &Call, context: &SimContext) -> auth::Caller {
    if let CallInfo::Outsider(who) = call.about {
        return users::outsider(who);
    }
    // Compaction, membership changes and meddling need the operator's permissions.
    let operates = matches!(
        call.body,
        CallBody::Command(command::Body::Compact(_) | command::Body::ChangeMembers(_))
    ) || matches!(call.about, CallInfo::Meddling);
    context.caller(operates || [context.operator, context.scheduler].contains(&call.actor))
}
