//! Tests of replicas in one process, without network, disk or clock, driven one event loop
//! iteration (turn) at a time. The state machine is a register whose only command appends a letter.

mod driver;
mod failover;
mod install;
mod leases;
mod links;
mod maintenance;
mod members;
mod peers;
mod priority;
mod quota;
mod replay;
mod replication;
mod sessions;
mod slow_disk;
mod timestamps;
mod watch;

use std::{
    cell::Cell,
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
};

use bytes::{Buf as _, Bytes};
use conclave_core::{
    allowance::Allowance,
    apply_version::{APPLY_VERSION_LATEST, APPLY_VERSION_SERVED_MIN},
    auth::{Caller, Denied, Permit},
    checkpoint::{Part, SimCheckpoints, Writer},
    disk::SimDisk,
    ids::{Attachment, Index, LogTime, NodeId, RequestNumber, SessionId, Term},
    keyspace::{Filter, KeyRange, Keyspace, Overlay, Record},
    limits,
    log::{Evicted, HardState, Identity, Layout, Log, LogEntry, Membership, Recovered},
    machine::{Cause, Changes, Context, Executed, Machine, Outcome, Settled, View, WaiterId},
    node::{self, Outlets, Responder, Stores},
    records::Records,
    replica::{
        Answer, AnswerBody, Config, Failure, Fatal, Fetch, Finished, Input, Now, Query, Replica,
        Role, SessionEventBody,
    },
    requests::NotRun,
    roster::Roster,
    session::EndReason,
    state::State,
    watch::Notice,
};
use conclave_proto::internal::{
    AttachSession, CloseSession, Command, Compact, Compare, DeleteRange, Forward, Guard, Held,
    Hello, NoSpace, OpenSession, Operation, Origin, PeerMessage, Put, Request, StateDigest, Txn,
    command, compare, operation, peer_message,
};
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::{Entry, MessageType};

/// The apply version of a future release.
const NEXT_VERSION: u32 = APPLY_VERSION_LATEST + 1;

thread_local! {
    /// The highest apply version of this test's members.
    static VERSION_MAX: Cell<u32> = const { Cell::new(APPLY_VERSION_LATEST) };
}

/// Appends letters to the key `register`. `?` waits until `.` is appended; all such requests share
/// one waiter ID. `~` sets a timer that is never due, and `^` one that always is. Member 3
/// deliberately applies `#` as a different letter. A letter may be followed by a session ID and a
/// request ID.
#[derive(Debug, PartialEq)]
struct Register {
    due: Option<LogTime>,
}

impl Machine for Register {
    type Command = (Bytes, Option<(SessionId, Request)>);
    type Reply = Bytes;
    type Rejection = &'static str;
    type Note = ();
    type Event = ();
    type Query = ();
    type QueryResult = Bytes;

    fn rebuild(_: &Keyspace, _: &Records) -> Self {
        Self { due: None }
    }

    fn decode(mut bytes: Bytes) -> Option<Self::Command> {
        let letter = bytes.split_to(bytes.len().min(1));
        let of = match bytes.len() {
            0 => None,
            _ => {
                let session = SessionId(bytes.try_get_i64().ok()?);
                let number = bytes.try_get_u64().ok()?;
                let request = Request {
                    number,
                    ..Request::default()
                };
                Some((session, request))
            }
        };
        (letter.len() == 1 && bytes.is_empty()).then_some((letter, of))
    }

    fn permits(&self, _: &Permit<'_>, _: View<'_>, _: &Self::Command) -> Result<(), Denied> {
        Ok(())
    }

    fn permits_query(&self, _: &Permit<'_>, _: View<'_>, _: &Self::Query) -> Result<(), Denied> {
        Ok(())
    }

    fn apply_version_max() -> u32 {
        VERSION_MAX.get()
    }

    /// Only the next version knows `*`.
    fn known_since((letter, _): &Self::Command) -> u32 {
        if letter == "*" {
            NEXT_VERSION
        } else {
            APPLY_VERSION_SERVED_MIN
        }
    }

    fn request((_, of): &Self::Command) -> Option<(SessionId, &Request)> {
        of.as_ref().map(|(session, request)| (*session, request))
    }

    fn keep(response: &Result<Bytes, &'static str>) -> Bytes {
        response.clone().unwrap_or_default()
    }

    fn recall(kept: &Bytes) -> Result<Bytes, &'static str> {
        Some(kept.clone())
            .filter(|kept| !kept.is_empty())
            .ok_or("not a letter")
    }

    fn execute(
        &self,
        context: &mut Context<'_>,
        (letter, _): Self::Command,
    ) -> Result<Executed<Self::Reply, ()>, &'static str> {
        if letter == "!" {
            return Err("not a letter");
        }
        let letter = match &letter[..] {
            b"#" if CURRENT_NODE.get() == NodeId(3) => Bytes::from_static(b"%"),
            _ => letter,
        };
        let old = context
            .overlay
            .get(b"register")
            .map_or(Bytes::new(), |r| r.value.clone());
        let new = Bytes::from([&old[..], &letter[..]].concat());
        context
            .overlay
            .put(Bytes::from_static(b"register"), new.clone(), None);
        let outcome = if letter == "?" {
            Outcome::Waiting(PLACE)
        } else {
            Outcome::Done(new)
        };
        Ok(Executed { outcome, note: () })
    }

    fn can_wait(&self, _: View<'_>, (letter, _): &Self::Command) -> bool {
        letter == "z"
    }

    fn next_due(&self) -> Option<LogTime> {
        self.due
    }

    fn fire(&self, _: &mut Context<'_>) {}

    fn outlives(&self, _: &Record, _: EndReason, _: LogTime) -> Option<Bytes> {
        None
    }

    fn check_guard(&self, _: &Context<'_>, _: Guard) -> Result<(), &'static str> {
        Ok(())
    }

    fn withdraw(&self, _: &mut Context<'_>, _: SessionId, _: &dyn Fn(u64) -> bool) {}

    fn end_wait(&self, _: &mut Context<'_>, _: &WaiterId) {}

    fn withdrawn() -> &'static str {
        "withdrawn"
    }

    fn follow(&self, _: &mut Overlay<'_>) {}

    fn holdings(&self, state: View<'_>, _: SessionId) -> Bytes {
        self.query(state, ())
    }

    fn settle(
        &mut self,
        changes: &Changes,
        _: Cause<'_, ()>,
    ) -> Settled<Self::Reply, Self::Rejection, Self::Event> {
        let mut settled = Settled::default();
        for value in changes
            .keys
            .iter()
            .filter_map(|change| change.after.as_ref())
        {
            let value = value.value.clone();
            match value.last() {
                Some(b'~') => self.due = Some(LogTime::MAX),
                Some(b'^') => self.due = Some(0),
                _ => {}
            }
            if value.ends_with(b".") {
                settled.resolved.push((PLACE, Ok(value)));
            }
        }
        settled
    }

    fn query(&self, state: View<'_>, (): ()) -> Bytes {
        state
            .keyspace
            .get(b"register")
            .map_or(Bytes::new(), |r| r.value.clone())
    }

    fn work(_: &Bytes) -> usize {
        1
    }
}

const PLACE: WaiterId = WaiterId {
    revision: 7,
    key: Bytes::from_static(b"register"),
};

thread_local! {
    /// The node that is currently running, for the deliberate bug in [`Register`].
    static CURRENT_NODE: Cell<NodeId> = const { Cell::new(NodeId(0)) };
}

type Outcomes = BTreeMap<RequestNumber, Result<AnswerBody<Register>, Failure>>;

/// One member with its durable log and its clients' outcomes.
struct Node {
    replica: Replica<Register>,
    log: Recovered,
    /// The number of batches that the replica has returned for saving.
    batches: u64,
    /// If set, saves never complete, but the event loop keeps running.
    is_slow: bool,
    inbox: VecDeque<Input<Register>>,
    outcomes: Outcomes,
    events: Vec<(SessionId, SessionEventBody<()>)>,
    /// The checkpoint that it wants to fetch.
    fetch: Option<Fetch>,
    /// The last index of the newest checkpoint that it installed.
    installed: Option<Index>,
    fatal: Option<Fatal>,
    notices: Vec<Notice>,
}

/// Nodes 1 to n, with a common clock.
struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    boot_us: u64,
    /// Members that are partitioned from all others.
    cut: Vec<NodeId>,
    /// Links (sender, receiver) that drop all messages.
    mute: Vec<(NodeId, NodeId)>,
    /// Message count and largest message size, by sender and receiver.
    traffic: BTreeMap<(NodeId, NodeId), (usize, usize)>,
    /// How long a message takes.
    delay_us: u64,
    /// Delayed messages, with their arrival times and receivers.
    in_flight: Vec<(u64, NodeId, Input<Register>)>,
    last_number: RequestNumber,
}

/// Large enough not to affect tests that are not about the quota.
const QUOTA_BYTES: u64 = 8 << 20;
const HEARTBEAT_MS: u64 = 100;
const ELECTION_MS: u64 = 500;

fn fresh(node: NodeId, size: u64, incarnation: u64) -> Recovered {
    Recovered {
        identity: Identity {
            cluster: 7,
            node,
            incarnation,
        },
        hard_state: HardState::default(),
        membership: Membership {
            voters: (1..=size).map(NodeId).collect(),
            ..Membership::default()
        },
        first: 1,
        last_included: (0, 0),
        entries: Vec::new(),
    }
}

fn config(log: &Recovered, boot: u64) -> Config {
    Config {
        node: log.identity.node,
        boot,
        seed: 1,
        heartbeat_ms: HEARTBEAT_MS,
        election_ms: ELECTION_MS,
        name: format!("n{}", log.identity.node),
        client_urls: vec![format!("http://n{}", log.identity.node)],
        retention: None,
        quota_bytes: QUOTA_BYTES,
        watch_queue_bytes: limits::WATCH_QUEUE_BYTES_MAX,
        hold_upgrade: false,
        roster: Roster::of_voters(log.membership.voters.iter().copied()).into(),
        login_key: Bytes::new(),
    }
}

/// A replica that keeps its whole log in memory, and so never asks for a read.
fn whole_log_replica(
    config: Config,
    log: Recovered,
    state: Option<State<Register>>,
    now: Now,
) -> Replica<Register> {
    let allowance = Allowance::default().with_log_cache(u64::MAX);
    Replica::new(config, allowance, Evicted::default(), log, state, now)
}

fn replica(log: &Recovered, boot: u64, boot_us: u64) -> Replica<Register> {
    restored(log, Some(State::new(log.identity.cluster)), boot, boot_us)
}

fn restored(
    log: &Recovered,
    state: Option<State<Register>>,
    boot: u64,
    boot_us: u64,
) -> Replica<Register> {
    whole_log_replica(
        config(log, boot),
        log.clone(),
        state,
        Now {
            boot_us,
            date_ms: 0,
        },
    )
}

impl Cluster {
    fn new(size: u64) -> Self {
        let nodes = (1..=size).map(NodeId).map(|id| {
            let log = fresh(id, size, 100 + id.0);
            (id, Node::new(log, 1, 0))
        });
        Self {
            nodes: nodes.collect(),
            boot_us: 0,
            cut: Vec::new(),
            mute: Vec::new(),
            traffic: BTreeMap::new(),
            delay_us: 0,
            in_flight: Vec::new(),
            last_number: 0,
        }
    }

    /// A cluster whose leader has committed an entry in its term.
    fn ready(size: u64) -> Self {
        let mut cluster = Self::new(size);
        cluster.run_ms(3_000);
        cluster.leader();
        cluster
    }

    fn leader(&self) -> NodeId {
        let leads = |node: &&NodeId| {
            !self.cut.contains(node) && self.nodes[*node].replica.status().role == Role::Leader
        };
        *self.nodes.keys().find(leads).expect("a leader")
    }

    fn follower(&self) -> NodeId {
        let leader = self.leader();
        *self
            .nodes
            .keys()
            .find(|id| **id != leader && !self.cut.contains(id))
            .unwrap()
    }

    fn run_ms(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.boot_us += 10_000;
            let now_us = self.boot_us;
            let arrived = self.in_flight.extract_if(.., |it| it.0 <= now_us);
            for (_, to, input) in Vec::from_iter(arrived) {
                self.input(to, input);
            }
            self.settle();
        }
    }

    /// Runs all nodes until they are idle, without advancing the clock.
    fn settle(&mut self) {
        for _ in 0..1_000 {
            let mut moved = false;
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                moved |= self.iterate(id);
            }
            if !moved {
                return;
            }
        }
        panic!("the cluster does not come to rest");
    }

    fn iterate(&mut self, id: NodeId) -> bool {
        let now = Now {
            boot_us: self.boot_us,
            date_ms: 0,
        };
        let node = self.nodes.get_mut(&id).unwrap();
        let due = node.replica.next_turn_us() <= self.boot_us;
        if node.fatal.is_some() || (node.inbox.is_empty() && !due) {
            return false;
        }
        CURRENT_NODE.set(id);
        match node.iterate(now) {
            Ok(messages) => self.deliver(id, messages),
            Err(fatal) => self.nodes.get_mut(&id).unwrap().fatal = Some(fatal),
        }
        true
    }

    fn deliver(&mut self, from: NodeId, messages: Vec<(NodeId, PeerMessage)>) {
        for (to, message) in messages {
            let (count, longest) = self.traffic.entry((from, to)).or_default();
            *count += 1;
            *longest = message.encoded_len().max(*longest);
            let is_cut = self.cut.contains(&from) || self.cut.contains(&to);
            if is_cut || self.mute.contains(&(from, to)) {
                continue;
            }
            let input = Input::Peer { from, message };
            match self.delay_us {
                0 => self.input(to, input),
                delay => self.in_flight.push((self.boot_us + delay, to, input)),
            }
        }
    }

    fn input(&mut self, node: NodeId, input: Input<Register>) {
        self.nodes.get_mut(&node).unwrap().inbox.push_back(input);
    }

    fn send(&mut self, node: NodeId, body: command::Body) -> RequestNumber {
        self.send_for(node, None, body)
    }

    /// Sends a command on behalf of a session.
    fn send_for(
        &mut self,
        node: NodeId,
        renews: Option<SessionId>,
        body: command::Body,
    ) -> RequestNumber {
        self.last_number += 1;
        let number = self.last_number;
        let command = Input::Command {
            number,
            body,
            renews,
            caller: Caller::Nobody,
        };
        self.input(node, command);
        number
    }

    fn append(&mut self, node: NodeId, letter: &'static str) -> RequestNumber {
        self.send(
            node,
            command::Body::Machine(Bytes::from_static(letter.as_bytes())),
        )
    }

    /// Appends a letter with a session and a request ID.
    fn append_once(
        &mut self,
        node: NodeId,
        letter: &'static str,
        (session, number): (SessionId, u64),
    ) -> RequestNumber {
        let (session, number) = (session.0.to_be_bytes(), number.to_be_bytes());
        let command = [letter.as_bytes(), &session, &number].concat();
        self.send(node, command::Body::Machine(command.into()))
    }

    fn put(&mut self, node: NodeId, bytes: usize) -> RequestNumber {
        let put = Operation {
            operation: Some(operation::Operation::Put(Put {
                key: Bytes::from_static(b"key"),
                value: vec![0; bytes].into(),
                ..Put::default()
            })),
        };
        let txn = Txn {
            success: vec![put],
            ..Txn::default()
        };
        self.send(node, command::Body::Txn(txn))
    }

    fn send_peer(&mut self, from: NodeId, to: NodeId, message: peer_message::Message) {
        let message = Some(message);
        let message = PeerMessage { message };
        self.input(to, Input::Peer { from, message });
    }

    /// A Raft message of the current term, for tests to modify.
    fn raft(&self, from: NodeId, to: NodeId, msg_type: MessageType) -> raft::eraftpb::Message {
        raft::eraftpb::Message {
            msg_type,
            from: from.0,
            to: to.0,
            term: self.term(),
            ..Default::default()
        }
    }

    fn send_raft(&mut self, message: &raft::eraftpb::Message) {
        let (from, to) = (NodeId(message.from), NodeId(message.to));
        let bytes = message.write_to_bytes().unwrap();
        self.send_peer(from, to, peer_message::Message::Raft(bytes.into()));
    }

    fn term(&self) -> Term {
        self.nodes[&self.leader()].replica.status().term
    }

    fn forwards(&self, node: NodeId) -> Vec<PeerMessage> {
        let forward = |input: &Input<Register>| match input {
            Input::Peer { message, .. } => match message.message {
                Some(peer_message::Message::Forward(_)) => Some(message.clone()),
                _ => None,
            },
            _ => None,
        };
        self.nodes[&node].inbox.iter().filter_map(forward).collect()
    }

    fn register(&self, node: NodeId) -> Bytes {
        let state = self.nodes[&node].replica.state();
        state.machine().query(state.view(), ())
    }

    fn read(&mut self, node: NodeId) -> RequestNumber {
        self.last_number += 1;
        self.input(
            node,
            Input::Read {
                number: self.last_number,
                query: Query::Machine(()),
                caller: Caller::Nobody,
            },
        );
        self.last_number
    }

    fn renew(&mut self, node: NodeId, session: SessionId) -> RequestNumber {
        self.renew_for(node, session, 0)
    }

    fn renew_for(&mut self, node: NodeId, session: SessionId, attachment: u64) -> RequestNumber {
        self.last_number += 1;
        let of = Attachment {
            session,
            number: attachment,
        };
        let number = self.last_number;
        self.input(
            node,
            Input::Renew {
                number,
                of,
                caller: Caller::Nobody,
            },
        );
        number
    }

    fn has_session(&self, node: NodeId, session: SessionId) -> bool {
        let sessions = self.nodes[&node].replica.state().sessions();
        sessions.get(session).is_some()
    }

    fn outcome(&mut self, node: NodeId, number: RequestNumber) -> String {
        let outcome = self.nodes.get_mut(&node).unwrap().outcomes.remove(&number);
        outcome.map_or_else(|| "none".to_owned(), |outcome| format!("{outcome:?}"))
    }

    fn open(&mut self, node: NodeId, ttl_ms: u64) -> SessionId {
        let open = OpenSession {
            ttl_ms,
            ..OpenSession::default()
        };
        let number = self.send(node, command::Body::OpenSession(open));
        self.settle();
        match self.nodes.get_mut(&node).unwrap().outcomes.remove(&number) {
            Some(Ok(AnswerBody::SessionOpened { session, .. })) => session,
            other => panic!("{other:?}"),
        }
    }

    fn restart(&mut self, id: NodeId, boot: u64) {
        let log = self.nodes[&id].log.clone();
        self.nodes.insert(id, Node::new(log, boot, self.boot_us));
    }

    /// Restarts a node from a fresh checkpoint and a log with only the `left` newest entries.
    fn restart_from_checkpoint(&mut self, id: NodeId, boot: u64, left: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.replica.freeze();
        let frozen = node
            .replica
            .read_frozen_part(usize::MAX)
            .and_then(Part::rest)
            .unwrap();
        let mut log = node.log.clone();
        log.first = frozen.applied() + 1 - left;
        log.entries.retain(|entry| entry.index >= log.first);
        let replica = restored(&log, Some(State::restore(frozen)), boot, self.boot_us);
        self.nodes.insert(id, Node::with(replica, log));
    }

    fn append_some(&mut self, node: NodeId, count: u64) {
        for _ in 0..count {
            self.append(node, "a");
            self.settle();
        }
    }

    fn assert_equal_states(&self) {
        let digests: Vec<_> = self
            .nodes
            .values()
            .map(|node| {
                (
                    node.replica.state().applied(),
                    node.replica.state().digest(),
                )
            })
            .collect();
        assert!(
            digests.windows(2).all(|pair| pair[0] == pair[1]),
            "{digests:?}"
        );
    }
}

impl Node {
    fn new(log: Recovered, boot: u64, boot_us: u64) -> Self {
        let replica = replica(&log, boot, boot_us);
        Self::with(replica, log)
    }

    fn with(replica: Replica<Register>, log: Recovered) -> Self {
        Self {
            replica,
            log,
            batches: 0,
            is_slow: false,
            inbox: VecDeque::new(),
            outcomes: BTreeMap::new(),
            events: Vec::new(),
            notices: Vec::new(),
            fetch: None,
            installed: None,
            fatal: None,
        }
    }

    fn iterate(&mut self, now: Now) -> Result<Vec<(NodeId, PeerMessage)>, Fatal> {
        let begun = self.replica.begin(now, self.inbox.drain(..))?;
        if let Some(batch) = begun.batch {
            self.log.hard_state = batch.hard_state.unwrap_or(self.log.hard_state);
            if let Some(membership) = batch.membership {
                self.log.membership = membership;
            }
            if let Some(last_included) = batch.last_included {
                self.log.last_included = last_included;
                self.log.first = last_included.0 + 1;
                self.log.entries.clear();
            }
            for entry in batch.entries {
                self.log
                    .entries
                    .retain(|earlier| earlier.index < entry.index);
                self.log.entries.push(entry);
            }
            self.batches += 1;
        }
        if !self.is_slow {
            self.replica.saved(self.batches);
        }
        let Finished {
            messages,
            answers: responses,
            events,
            notices,
            fetch,
            installed,
        } = self.replica.finish()?;
        self.notices
            .extend(notices.into_iter().map(|(_, notice)| notice));
        assert!(self.fetch.is_none() || fetch.is_none(), "asks twice");
        self.fetch = self.fetch.or(fetch);
        self.installed = installed.or(self.installed);
        for (number, response) in responses {
            let before = self
                .outcomes
                .insert(number, response.map(|Answer { body, .. }| body));
            assert!(before.is_none(), "request {number} is answered twice");
        }
        self.events
            .extend(events.into_iter().map(|event| (event.session, event.body)));
        Ok([begun.messages, messages].concat())
    }
}

fn compact(revision: u64) -> command::Body {
    command::Body::Compact(Compact { revision })
}
