//! Tests of replicas in one process, without network, disk or clock, driven one event loop
//! iteration (turn) at a time. The state machine is a register whose only command appends a letter.

mod install;
mod leases;
mod members;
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
    APPLY_VERSION,
    auth::{Caller, Denied, Permit},
    checkpoint::{Part, SimCheckpoints, Writer},
    disk::SimDisk,
    ids::{Attachment, Index, LogTime, NodeId, RequestNumber, SessionId, Term},
    keyspace::{Filter, KeyRange, Keyspace, Overlay, Record},
    limits,
    log::{HardState, Identity, Log, LogEntry, Membership, Recovered},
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

/// Appends letters to the key `register`. `?` waits until `.` is appended; all such requests share
/// one waiter ID. `~` sets a timer that is never due. Member 3 deliberately applies `#` as a
/// different letter. A letter may be followed by a session ID and a request ID.
#[derive(Debug, PartialEq)]
struct Register {
    is_timed: bool,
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
        Self { is_timed: false }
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

    /// Only the newest version knows `*`.
    fn known_since((letter, _): &Self::Command) -> u32 {
        if letter == "*" { APPLY_VERSION } else { 1 }
    }

    fn request((_, of): &Self::Command) -> Option<(SessionId, &Request)> {
        of.as_ref().map(|(session, request)| (*session, request))
    }

    fn keep(answer: &Result<Bytes, &'static str>) -> Bytes {
        answer.clone().unwrap_or_default()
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
        self.is_timed.then_some(LogTime::MAX)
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
            self.is_timed |= value.ends_with(b"~");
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

fn replica(log: &Recovered, boot: u64, boot_us: u64) -> Replica<Register> {
    restored(log, Some(State::new(log.identity.cluster)), boot, boot_us)
}

fn restored(
    log: &Recovered,
    state: Option<State<Register>>,
    boot: u64,
    boot_us: u64,
) -> Replica<Register> {
    Replica::new(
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
            self.settle();
        }
    }

    /// Runs all nodes until they are idle, without advancing the clock.
    fn settle(&mut self) {
        for _ in 0..1_000 {
            let mut moved = false;
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                moved |= self.turn(id);
            }
            if !moved {
                return;
            }
        }
        panic!("the cluster does not come to rest");
    }

    fn turn(&mut self, id: NodeId) -> bool {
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
        match node.turn(now) {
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
            if !is_cut && !self.mute.contains(&(from, to)) {
                self.input(to, Input::Peer { from, message });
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

    fn turn(&mut self, now: Now) -> Result<Vec<(NodeId, PeerMessage)>, Fatal> {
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
            answers,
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
        for (number, answer) in answers {
            let before = self
                .outcomes
                .insert(number, answer.map(|Answer { body, .. }| body));
            assert!(before.is_none(), "request {number} is answered twice");
        }
        self.events
            .extend(events.into_iter().map(|event| (event.session, event.body)));
        Ok([begun.messages, messages].concat())
    }
}

#[test]
fn a_sole_member_serves_immediately() {
    let mut cluster = Cluster::new(1);
    cluster.run_ms(200);
    let number = cluster.append(NodeId(1), "a");
    cluster.settle();
    assert_eq!(
        cluster.outcome(NodeId(1), number),
        r#"Ok(Machine(Ok(b"a")))"#
    );
}

#[test]
fn an_entry_is_committed_only_after_a_quorum_has_saved_it() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let slow = |cluster: &mut Cluster, is_slow: &dyn Fn(NodeId) -> bool| {
        for (id, node) in cluster.nodes.iter_mut() {
            node.is_slow = is_slow(*id);
        }
    };
    slow(&mut cluster, &|id| id != leader);
    let first = cluster.append(leader, "a");
    cluster.run_ms(300);
    assert!(!cluster.nodes[&leader].outcomes.contains_key(&first));

    // The followers suffice for a commit. The leader responds once it has saved the entry, too.
    slow(&mut cluster, &|id| id == leader);
    let second = cluster.append(leader, "b");
    cluster.run_ms(500);
    assert_eq!(cluster.outcome(leader, first), r#"Ok(Machine(Ok(b"a")))"#);
    assert!(!cluster.nodes[&leader].outcomes.contains_key(&second));
    let applied = |cluster: &Cluster, id| cluster.nodes[&id].replica.state().applied();
    let follower = cluster.follower();
    assert!(applied(&cluster, follower) > applied(&cluster, leader));

    slow(&mut cluster, &|_| false);
    cluster.run_ms(100);
    assert_eq!(cluster.outcome(leader, second), r#"Ok(Machine(Ok(b"ab")))"#);
}

#[test]
fn a_follower_responds_before_saving_but_acknowledges_entries_only_after() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let slow = |cluster: &mut Cluster, is_slow| {
        cluster.nodes.get_mut(&follower).unwrap().is_slow = is_slow;
    };
    slow(&mut cluster, true);
    let number = cluster.append(follower, "a");
    cluster.run_ms(300);
    assert_eq!(
        cluster.outcome(follower, number),
        r#"Ok(Machine(Ok(b"a")))"#
    );
    let replica = &mut cluster.nodes.get_mut(&follower).unwrap().replica;
    let applied = replica.state().applied();
    // Recovery needs the log that continues a checkpoint, so the checkpoint waits for the save.
    replica.freeze();
    assert!(!replica.can_read_frozen() && replica.read_frozen_part(1_000).is_none());
    assert!(cluster.nodes[&leader].replica.min_matched() < applied);

    slow(&mut cluster, false);
    cluster.run_ms(300);
    assert!(cluster.nodes[&leader].replica.min_matched() >= applied);
    let replica = &mut cluster.nodes.get_mut(&follower).unwrap().replica;
    assert!(replica.can_read_frozen() && replica.read_frozen_part(1_000).is_some());
}

#[test]
fn a_follower_syncs_immediately_only_if_the_leader_needs_it_for_a_quorum() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let followers = [1, 2, 3].map(NodeId).into_iter().filter(|id| *id != leader);
    let followers: Vec<_> = followers.collect();
    for follower in &followers {
        // Both serve clients, so neither has its appends deferred.
        cluster.append(*follower, "a");
    }
    cluster.settle();
    for follower in &followers {
        cluster.nodes.get_mut(follower).unwrap().is_slow = true;
    }
    let saving_at_once = |cluster: &Cluster| {
        let due = |id: &NodeId| cluster.nodes[id].replica.save_by_us();
        let due = followers.iter().filter_map(due);
        due.filter(|due_us| *due_us <= cluster.boot_us).count()
    };
    let number = cluster.append(leader, "b");
    cluster.settle();
    assert_eq!(saving_at_once(&cluster), 1);
    // That follower's disk is slow, so the leader makes the other one sync immediately, too.
    cluster.boot_us += 3_000;
    cluster.settle();
    assert_eq!(saving_at_once(&cluster), 2);
    assert!(!cluster.nodes[&leader].outcomes.contains_key(&number));
}

#[test]
fn a_command_that_is_not_urgent_shares_the_entry_of_the_next_command() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let last = |cluster: &Cluster| cluster.nodes[&leader].replica.status().last;
    let before = last(&cluster);
    let waits = [follower, leader].map(|node| {
        let number = cluster.append(node, "z");
        cluster.settle();
        assert_eq!(last(&cluster), before);
        (node, number)
    });
    let hastens = cluster.append(leader, "a");
    cluster.settle();
    assert_eq!(last(&cluster), before + 1);
    let values = ["z", "zz", "zza"];
    for ((node, number), value) in waits.into_iter().chain([(leader, hastens)]).zip(values) {
        let outcome = format!("Ok(Machine(Ok(b{value:?})))");
        assert_eq!(cluster.outcome(node, number), outcome);
    }

    // Without another command, it is proposed when it is due.
    let alone = cluster.append(follower, "z");
    cluster.settle();
    assert_eq!(last(&cluster), before + 1);
    cluster.run_ms(10);
    let outcome = r#"Ok(Machine(Ok(b"zzaz")))"#;
    assert_eq!(cluster.outcome(follower, alone), outcome);
    // A full batch does not wait.
    let many: Vec<_> = (0..limits::BATCHED_MAX)
        .map(|_| cluster.append(leader, "z"))
        .collect();
    cluster.settle();
    assert!(
        many.iter()
            .all(|number| cluster.nodes[&leader].outcomes.contains_key(number))
    );
}

#[test]
fn commands_are_batched_while_others_are_uncommitted() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let last = |cluster: &Cluster| cluster.nodes[&leader].replica.status().last;
    let before = last(&cluster);
    let arrive = |cluster: &mut Cluster, count: usize| {
        let numbers: Vec<_> = (0..count).map(|_| cluster.append(leader, "a")).collect();
        cluster.turn(leader);
        (last(cluster) - before, numbers)
    };
    // A single uncommitted command delays no others.
    assert_eq!(arrive(&mut cluster, 1).0, 1);
    assert_eq!(arrive(&mut cluster, 3).0, 2);
    // Four commands are uncommitted, so the next six share an entry.
    assert_eq!(arrive(&mut cluster, 5).0, 2);
    assert_eq!(arrive(&mut cluster, 1).0, 3);
    // The batching delay is bounded.
    assert_eq!(arrive(&mut cluster, 2).0, 3);
    cluster.boot_us += limits::BATCHED_WITHIN_US;
    cluster.turn(leader);
    assert_eq!(last(&cluster), before + 4);
    // The batch is also proposed as soon as the earlier commands are committed.
    let (entries, numbers) = arrive(&mut cluster, 2);
    assert_eq!(entries, 4);
    cluster.settle();
    assert_eq!(last(&cluster), before + 5);
    for number in numbers {
        assert!(cluster.outcome(leader, number).starts_with("Ok("));
    }
}

#[test]
fn a_batched_command_is_rejected_as_not_applied_when_its_leader_resigns() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (here, there) = (cluster.append(leader, "z"), cluster.append(follower, "z"));
    for id in [follower, leader] {
        cluster.turn(id);
    }
    cluster.input(leader, Input::Resign);
    cluster.settle();
    let outcome = cluster.outcome(leader, here);
    assert!(outcome.starts_with("Err(NotLeader"), "{outcome}");
    // The follower may have learned of the next leader first.
    let outcome = cluster.outcome(follower, there);
    assert!(outcome.starts_with("Err"), "{outcome}");
    cluster.run_ms(500);
    let number = cluster.append(follower, "a");
    cluster.settle();
    assert_eq!(
        cluster.outcome(follower, number),
        r#"Ok(Machine(Ok(b"a")))"#
    );
}

#[test]
fn three_members_elect_a_leader_and_agree() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let first = cluster.append(leader, "a");
    cluster.settle();
    let second = cluster.append(follower, "b");
    let third = cluster.append(follower, "!");
    cluster.settle();
    assert_eq!(cluster.outcome(leader, first), r#"Ok(Machine(Ok(b"a")))"#);
    assert_eq!(
        cluster.outcome(follower, second),
        r#"Ok(Machine(Ok(b"ab")))"#
    );
    assert_eq!(
        cluster.outcome(follower, third),
        r#"Ok(Machine(Err("not a letter")))"#
    );
    cluster.run_ms(300);
    cluster.assert_equal_states();
    let status = cluster.nodes[&follower].replica.status();
    assert_eq!(status.leader, Some(leader));
    assert_eq!(status.members.len(), 3, "all have published themselves");
}

#[test]
fn a_read_on_any_member_sees_acknowledged_writes() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.append(leader, "a");
    cluster.settle();
    for node in [leader, follower] {
        let number = cluster.read(node);
        cluster.settle();
        assert_eq!(cluster.outcome(node, number), r#"Ok(Query(b"a"))"#);
    }
}

#[test]
fn a_partitioned_leader_rejects_reads_and_reports_writes_as_unknown() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.cut.push(old);
    let (write, read) = (cluster.append(old, "x"), cluster.read(old));
    cluster.run_ms(4_000);
    assert_eq!(cluster.outcome(old, write), "Err(OutcomeUnknown)");
    assert_eq!(
        cluster.outcome(old, read),
        "Err(NotLeader { leader: None })"
    );
    let new = cluster.leader();
    let number = cluster.append(new, "b");
    cluster.settle();
    assert_eq!(cluster.outcome(new, number), r#"Ok(Machine(Ok(b"b")))"#);
    cluster.cut.clear();
    cluster.run_ms(2_000);
    cluster.assert_equal_states();
}

#[test]
fn without_a_leader_a_command_is_rejected_as_not_applied() {
    let mut cluster = Cluster::new(3);
    let number = cluster.append(NodeId(1), "a");
    cluster.settle();
    assert_eq!(
        cluster.outcome(NodeId(1), number),
        "Err(NotLeader { leader: None })"
    );
}

#[test]
fn acknowledged_writes_and_sessions_survive_a_restart_of_all_members() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    cluster.append(leader, "a");
    let session = cluster.open(leader, 60_000);
    for id in 1..=3 {
        cluster.restart(NodeId(id), 2);
    }
    cluster.run_ms(3_000);
    let node = cluster.follower();
    let number = cluster.read(node);
    cluster.settle();
    assert_eq!(cluster.outcome(node, number), r#"Ok(Query(b"a"))"#);
    assert!(
        cluster.nodes[&node]
            .replica
            .state()
            .sessions()
            .get(session)
            .is_some()
    );
}

#[test]
fn a_session_can_be_renewed_on_any_member_and_expires_without_renewals() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let session = cluster.open(follower, 1_000);
    for node in [leader, follower, leader, follower] {
        cluster.run_ms(700);
        let number = cluster.renew(node, session);
        cluster.settle();
        assert_eq!(
            cluster.outcome(node, number),
            "Ok(Renewed { ttl_ms: 1000 })"
        );
    }
    cluster.run_ms(1_200);
    assert!(cluster.nodes[&leader].replica.state().sessions().is_empty());
    let expired = (session, SessionEventBody::SessionEnded(EndReason::Expired));
    assert_eq!(cluster.nodes[&follower].events, [expired]);
    let number = cluster.renew(follower, session);
    cluster.settle();
    assert_eq!(
        cluster.outcome(follower, number),
        "Ok(SessionEnded(Expired))"
    );
}

#[test]
fn a_command_sent_for_a_session_renews_it() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let session = cluster.open(follower, 1_000);
    let letter = || command::Body::Machine(Bytes::from_static(b"a"));
    let lives = |cluster: &Cluster| {
        let state = cluster.nodes[&leader].replica.state();
        state.sessions().get(session).is_some()
    };
    for node in [leader, follower, leader, follower] {
        cluster.run_ms(700);
        cluster.send_for(node, Some(session), letter());
        cluster.settle();
    }
    cluster.run_ms(900);
    assert!(lives(&cluster));
    // A command without a session renews nothing.
    cluster.send(leader, letter());
    cluster.run_ms(300);
    assert!(!lives(&cluster));
}

#[test]
fn a_replaced_attachment_cannot_renew_its_session() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let secret = Bytes::from_static(&[7; limits::SECRET_BYTES]);
    let open = command::Body::OpenSession(OpenSession {
        ttl_ms: 2_000,
        secret: secret.clone(),
        ..OpenSession::default()
    });
    let opened = |cluster: &mut Cluster, node| {
        let number = cluster.send(node, open.clone());
        cluster.settle();
        match cluster
            .nodes
            .get_mut(&node)
            .unwrap()
            .outcomes
            .remove(&number)
        {
            Some(Ok(AnswerBody::SessionOpened { session, .. })) => session,
            other => panic!("{other:?}"),
        }
    };
    let session = opened(&mut cluster, follower);
    assert_eq!(opened(&mut cluster, leader), session, "it is repeated");
    let attach = command::Body::AttachSession(AttachSession {
        session_id: session.0,
        secret,
        replaces: 1,
        nonce: 5,
        wanted: vec![],
    });
    let number = cluster.send(follower, attach);
    cluster.settle();
    let attached = cluster.outcome(follower, number);
    assert!(attached.contains("attachment: 2"), "{attached}");
    let reported = (session, SessionEventBody::SessionAttached { attachment: 2 });
    assert_eq!(cluster.nodes[&leader].events, [reported]);
    for _ in 0..2 {
        cluster.run_ms(900);
        for (node, attachment) in [(leader, 0), (follower, 1)] {
            let number = cluster.renew_for(node, session, attachment);
            cluster.settle();
            assert_eq!(cluster.outcome(node, number), "Ok(NotRun(Superseded))");
        }
    }
    cluster.run_ms(900);
    let number = cluster.renew_for(follower, session, 2);
    cluster.settle();
    assert_eq!(
        cluster.outcome(follower, number),
        "Ok(SessionEnded(Expired))"
    );
}

#[test]
fn a_partitioned_leader_does_not_acknowledge_renewals() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    let session = cluster.open(old, 60_000);
    cluster.cut.push(old);
    let number = cluster.renew(old, session);
    cluster.run_ms(2_000);
    assert_eq!(
        cluster.outcome(old, number),
        "Err(NotLeader { leader: None })"
    );
}

#[test]
fn a_new_leader_gives_every_session_its_full_ttl() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    let session = cluster.open(old, 2_000);
    cluster.run_ms(1_500);
    cluster.cut.push(old);
    cluster.run_ms(1_500);
    let new = cluster.leader();
    assert!(
        cluster.nodes[&new]
            .replica
            .state()
            .sessions()
            .get(session)
            .is_some()
    );
    cluster.run_ms(2_500);
    assert!(
        cluster.nodes[&new]
            .replica
            .state()
            .sessions()
            .get(session)
            .is_none()
    );
}

#[test]
fn a_stall_of_the_leader_expires_no_session() {
    let mut cluster = Cluster::ready(1);
    let session = cluster.open(NodeId(1), 2_000);
    cluster.boot_us += 60_000_000;
    cluster.settle();
    assert!(
        cluster.nodes[&NodeId(1)]
            .replica
            .state()
            .sessions()
            .get(session)
            .is_some()
    );
    cluster.run_ms(2_000);
    assert!(
        cluster.nodes[&NodeId(1)]
            .replica
            .state()
            .sessions()
            .get(session)
            .is_none()
    );
}

/// Uses the shortest TTL and stalls of almost that length. The client renews in time, but the
/// leader reads the renewal only after the stall.
#[test]
fn a_session_renewed_during_a_stall_of_the_leader_does_not_expire() {
    let (one, ttl_ms) = (NodeId(1), limits::SESSION_TTL_MS_MIN);
    for stall_ms in (150..900).step_by(50) {
        let mut cluster = Cluster::ready(1);
        let session = cluster.open(one, ttl_ms);
        cluster.run_ms(ttl_ms / 3);
        cluster.boot_us += stall_ms * 1_000;
        // The leader runs again before the renewal arrives.
        cluster.settle();
        cluster.run_ms(30);
        let number = cluster.renew(one, session);
        cluster.settle();
        let renewed = format!("Ok(Renewed {{ ttl_ms: {ttl_ms} }})");
        assert_eq!(cluster.outcome(one, number), renewed, "{stall_ms}");
        cluster.run_ms(ttl_ms + 100);
        let state = cluster.nodes[&one].replica.state();
        assert!(state.sessions().is_empty(), "it has ended without renewals");
    }
}

/// With a slow disk every iteration is late, but sessions must still expire.
#[test]
fn sessions_expire_even_if_every_iteration_is_slow() {
    let mut cluster = Cluster::ready(1);
    cluster.open(NodeId(1), 1_000);
    for _ in 0..20 {
        cluster.boot_us += 3 * HEARTBEAT_MS * 1_000;
        cluster.turn(NodeId(1));
    }
    let state = cluster.nodes[&NodeId(1)].replica.state();
    assert!(state.sessions().is_empty());
}

#[test]
fn many_sessions_expire_in_several_batches() {
    let mut cluster = Cluster::ready(1);
    let full = limits::EXPIRY_WORK_PER_COMMAND_MAX;
    for _ in 0..2 * full + 1 {
        cluster.open(NodeId(1), 1_000);
    }
    let left = |cluster: &Cluster| cluster.nodes[&NodeId(1)].replica.state().sessions().len();
    let mut seen = Vec::new();
    for _ in 0..150 {
        cluster.run_ms(10);
        seen.push(left(&cluster));
    }
    seen.dedup();
    assert_eq!(seen, [2 * full + 1, full + 1, 1, 0]);
}

#[test]
fn closing_an_ended_session_says_how_it_ended() {
    let mut cluster = Cluster::ready(1);
    let session = cluster.open(NodeId(1), 2_000);
    let close = command::Body::CloseSession(CloseSession {
        session_id: session.0,
        attachment: 0,
    });
    let (first, second) = (
        cluster.send(NodeId(1), close.clone()),
        cluster.send(NodeId(1), close),
    );
    cluster.settle();
    assert_eq!(cluster.outcome(NodeId(1), first), "Ok(Done)");
    assert_eq!(
        cluster.outcome(NodeId(1), second),
        "Ok(SessionEnded(Closed))"
    );
}

#[test]
fn a_resigning_leader_hands_over_without_an_election_timeout() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.input(old, Input::Resign);
    cluster.run_ms(100);
    assert_ne!(cluster.leader(), old);
}

#[test]
fn a_new_cluster_waits_for_all_three_members_only_once() {
    let mut cluster = Cluster::new(3);
    cluster.cut.push(NodeId(3));
    cluster.run_ms(3_000);
    assert_eq!(
        cluster.nodes[&NodeId(1)].replica.status().role,
        Role::Joining
    );
    cluster.cut.clear();
    cluster.run_ms(3_000);
    cluster.cut.push(cluster.follower());
    let leader = cluster.leader();
    let number = cluster.append(leader, "a");
    cluster.settle();
    assert_eq!(cluster.outcome(leader, number), r#"Ok(Machine(Ok(b"a")))"#);
}

#[test]
fn a_known_member_with_an_emptied_data_directory_is_rejected() {
    let mut cluster = Cluster::ready(3);
    let victim = cluster.follower();
    let emptied = fresh(victim, 3, 999);
    cluster
        .nodes
        .insert(victim, Node::new(emptied, 2, cluster.boot_us));
    cluster.run_ms(500);
    let fatal = cluster.nodes[&victim]
        .fatal
        .as_ref()
        .map(ToString::to_string);
    assert!(fatal.expect("it stops").contains("another data directory"));
    assert_eq!(
        cluster.nodes[&victim].log.hard_state,
        HardState::default(),
        "it never voted"
    );
}

#[test]
fn malformed_peer_messages_change_nothing() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let raft = |bytes: &'static [u8]| peer_message::Message::Raft(Bytes::from_static(bytes));
    let messages = [
        None,
        Some(raft(b"")),
        Some(raft(b"garbage")),
        // MsgPropose without entries or a sender.
        Some(raft(&[0x08, 0x02])),
        Some(peer_message::Message::Hello(Hello {
            incarnation: 0,
            ..Hello::default()
        })),
        Some(peer_message::Message::Hello(Hello {
            incarnation: 5,
            ..Hello::default()
        })),
        Some(forward(follower, 1, 1_000, 1, "two letters")),
    ];
    for message in messages {
        let message = PeerMessage { message };
        cluster.input(
            leader,
            Input::Peer {
                from: follower,
                message: message.clone(),
            },
        );
        cluster.input(
            leader,
            Input::Peer {
                from: NodeId(99),
                message,
            },
        );
    }
    cluster.run_ms(100);
    let number = cluster.append(leader, "a");
    cluster.settle();
    assert_eq!(cluster.outcome(leader, number), r#"Ok(Machine(Ok(b"a")))"#);
}

fn forward(
    from: NodeId,
    boot: u64,
    number: RequestNumber,
    term: Term,
    letter: &'static str,
) -> peer_message::Message {
    let origin = Some(Origin {
        node: from.0,
        boot,
        number,
    });
    let body = Some(command::Body::Machine(Bytes::from_static(
        letter.as_bytes(),
    )));
    peer_message::Message::Forward(Forward {
        boot,
        term,
        commands: vec![Command {
            origin,
            body,
            caller: None,
        }],
        renewed: vec![],
    })
}

#[test]
fn an_entry_with_an_unknown_field_stops_the_node() {
    let mut log = fresh(NodeId(1), 1, 100);
    log.membership.admitted = true;
    log.hard_state = HardState {
        term: 1,
        vote: 1,
        commit: 1,
    };
    // This version does not know field 15 of an entry.
    let data = Bytes::from_static(&[0x7a, 0x00]);
    let kind = conclave_core::log::EntryKind::Normal;
    log.entries = vec![LogEntry {
        index: 1,
        term: 1,
        kind,
        data,
    }];
    let mut cluster = Cluster::new(1);
    cluster.nodes.insert(NodeId(1), Node::new(log, 2, 0));
    cluster.run_ms(100);
    let fatal = cluster.nodes[&NodeId(1)]
        .fatal
        .as_ref()
        .map(ToString::to_string);
    assert!(fatal.expect("it stops").contains("newer version"));
}

#[test]
fn a_proposed_command_is_not_rejected_when_a_late_copy_arrives() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let number = cluster.append(follower, "a");
    cluster.turn(follower);
    let copies = cluster.forwards(leader);
    assert_eq!(copies.len(), 1);
    cluster.turn(leader);
    // The command is proposed. Then the leader sees a higher term and receives the command again.
    let mut news = cluster.raft(follower, leader, MessageType::MsgHeartbeatResponse);
    news.term += 1;
    cluster.send_raft(&news);
    for message in copies {
        cluster.input(
            leader,
            Input::Peer {
                from: follower,
                message,
            },
        );
    }
    cluster.turn(leader);
    cluster.run_ms(3_000);
    assert_eq!(cluster.register(follower), "a");
    assert_eq!(cluster.outcome(follower, number), "Err(OutcomeUnknown)");
}

#[test]
fn a_command_that_reaches_a_deposed_leader_is_rejected_as_not_applied() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let number = cluster.append(follower, "a");
    let mut news = cluster.raft(follower, leader, MessageType::MsgHeartbeatResponse);
    news.term += 1;
    cluster.send_raft(&news);
    cluster.turn(leader);
    cluster.turn(follower);
    cluster.turn(leader);
    cluster.turn(follower);
    assert!(
        cluster
            .outcome(follower, number)
            .starts_with("Err(NotLeader")
    );
    cluster.run_ms(3_000);
    assert_eq!(cluster.register(follower), "");
}

#[test]
fn duplicates_from_before_a_restart_of_their_sender_are_ignored() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower, term) = (cluster.leader(), cluster.follower(), cluster.term());
    let first = forward(follower, 8, 1, term, "a");
    let second = forward(follower, 9, 1, term, "b");
    for message in [&first, &second, &first, &second] {
        cluster.send_peer(follower, leader, message.clone());
        cluster.settle();
    }
    assert_eq!(cluster.register(leader), "ab");
}

#[test]
fn log_time_does_not_jump_to_the_clock_of_a_new_leader() {
    let mut cluster = Cluster::ready(3);
    // The future leader keeps running, while the others restart and lose the elapsed time.
    let third = NodeId(3);
    cluster.cut.push(third);
    cluster.run_ms(60_000);
    cluster.restart(NodeId(1), 2);
    cluster.restart(NodeId(2), 2);
    cluster.run_ms(3_000);
    let old = cluster.leader();
    cluster.cut.clear();
    cluster.append(old, "a");
    cluster.run_ms(1_000);
    let before_ms = cluster.nodes[&old].replica.state().system().log_time();
    cluster.input(old, Input::Resign);
    cluster.run_ms(1_000);
    assert_eq!(cluster.leader(), third);
    cluster.append(third, "b");
    cluster.settle();
    let after_ms = cluster.nodes[&third].replica.state().system().log_time();
    assert!(
        (before_ms..=before_ms + 3_000).contains(&after_ms),
        "from {before_ms} to {after_ms}"
    );
}

#[test]
fn log_time_advances_while_nothing_is_proposed() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.append(old, "a");
    cluster.settle();
    let before_ms = cluster.nodes[&old].replica.state().system().log_time();
    cluster.run_ms(60_000);
    cluster.input(old, Input::Resign);
    cluster.run_ms(1_000);
    let new = cluster.leader();
    assert_ne!(new, old);
    cluster.append(new, "b");
    cluster.settle();
    let after_ms = cluster.nodes[&new].replica.state().system().log_time();
    assert!(
        (before_ms + 60_000..=before_ms + 61_000).contains(&after_ms),
        "from {before_ms} to {after_ms}"
    );
}

#[test]
fn no_peer_message_exceeds_the_frame_limit() {
    const MIB: usize = 1 << 20;
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let away = NodeId(6 - leader.0 - follower.0);
    cluster.cut.push(away);
    for node in [leader, follower] {
        for _ in 0..20 {
            cluster.put(node, MIB - 1_000);
        }
        cluster.run_ms(100);
    }
    cluster.cut.clear();
    cluster.run_ms(1_000);
    cluster.assert_equal_states();
    for ((from, to), (_, longest)) in &cluster.traffic {
        assert!(*longest < 4 * MIB, "{from} sent {longest} bytes to {to}");
    }
}

#[test]
fn a_follower_read_that_cannot_reach_the_leader_fails_instead_of_hanging() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.mute.push((follower, leader));
    let number = cluster.read(follower);
    cluster.run_ms(2_000);
    assert_eq!(cluster.leader(), leader, "the follower hears it");
    let refused = format!("Err(NotLeader {{ leader: Some({leader:?}) }})");
    assert_eq!(cluster.outcome(follower, number), refused);
}

#[test]
fn messages_that_raft_would_panic_on_are_dropped() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut messages = Vec::new();
    for index in [50, u64::MAX] {
        let mut append = cluster.raft(leader, follower, MessageType::MsgAppend);
        append.index = index;
        append.commit = index;
        messages.push(append.clone());
        append.entries.push(Entry {
            index: index.wrapping_add(1),
            term: append.term,
            ..Entry::default()
        });
        messages.push(append);
        let mut heartbeat = cluster.raft(leader, follower, MessageType::MsgHeartbeat);
        heartbeat.commit = index;
        messages.push(heartbeat);
        let mut rejection = cluster.raft(follower, leader, MessageType::MsgAppendResponse);
        rejection.reject = true;
        rejection.reject_hint = index;
        messages.push(rejection);
    }
    let mut read = cluster.raft(leader, follower, MessageType::MsgReadIndex);
    read.entries.push(Entry::default());
    messages.push(read);
    for message in messages {
        cluster.send_raft(&message);
        cluster.settle();
    }
    let number = cluster.append(leader, "a");
    cluster.settle();
    assert_eq!(cluster.outcome(leader, number), r#"Ok(Machine(Ok(b"a")))"#);
}

#[test]
fn renewals_of_one_iteration_share_a_response_message() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let session = cluster.open(follower, 60_000);
    cluster.traffic.clear();
    let numbers: Vec<_> = (0..100).map(|_| cluster.renew(follower, session)).collect();
    cluster.settle();
    for number in numbers {
        assert_eq!(
            cluster.outcome(follower, number),
            "Ok(Renewed { ttl_ms: 60000 })"
        );
    }
    let (count, _) = cluster.traffic[&(leader, follower)];
    assert!(count < 10, "{count} messages");
}

#[test]
fn a_resigning_leader_rejects_new_commands() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.input(old, Input::Resign);
    let number = cluster.append(old, "a");
    cluster.turn(old);
    assert_eq!(
        cluster.outcome(old, number),
        "Err(NotLeader { leader: None })"
    );
}

#[test]
fn a_timer_at_the_maximum_time_does_not_cause_a_busy_loop() {
    let mut cluster = Cluster::ready(1);
    cluster.restart(NodeId(1), 2);
    cluster.run_ms(200);
    cluster.append(NodeId(1), "~");
    cluster.run_ms(200);
    assert!(cluster.nodes[&NodeId(1)].replica.next_turn_us() > cluster.boot_us);
}

#[test]
fn only_the_newest_copies_of_a_waiting_request_keep_waiting() {
    let mut cluster = Cluster::ready(1);
    let node = NodeId(1);
    let session = cluster.open(node, 10_000);
    let first = cluster.append_once(node, "?", (session, 1));
    let others: Vec<_> = (0..limits::REQUESTS_PER_PLACE_MAX)
        .map(|_| cluster.append_once(node, "?", (session, 1)))
        .collect();
    cluster.settle();
    assert_eq!(cluster.outcome(node, first), "Err(OutcomeUnknown)");
    cluster.append(node, ".");
    cluster.settle();
    for number in others {
        assert!(cluster.outcome(node, number).starts_with("Ok(Machine(Ok("));
    }
}

#[test]
fn the_limit_on_waiting_copies_ignores_requests_without_an_id() {
    let mut cluster = Cluster::ready(1);
    let node = NodeId(1);
    let all: Vec<_> = (0..3 * limits::REQUESTS_PER_PLACE_MAX)
        .map(|_| cluster.append(node, "?"))
        .collect();
    cluster.settle();
    cluster.append(node, ".");
    cluster.settle();
    for number in all {
        assert!(cluster.outcome(node, number).starts_with("Ok(Machine(Ok("));
    }
}

#[test]
fn clusters_of_any_size_form_although_members_restart() {
    for size in [1, 2, 3, 4, 5] {
        let mut cluster = Cluster::new(size);
        for (boot, id) in (2..).zip((1..=size).cycle().take(20)) {
            // Only one iteration per member, so that restarts interrupt admission.
            cluster.boot_us += 10_000;
            for node in (1..=size).map(NodeId) {
                cluster.turn(node);
            }
            cluster.restart(NodeId(id), boot);
        }
        cluster.run_ms(3_000);
        let (leader, last) = (cluster.leader(), NodeId(size));
        let number = cluster.append(last, "a");
        cluster.settle();
        assert_eq!(cluster.outcome(last, number), r#"Ok(Machine(Ok(b"a")))"#);
        cluster.run_ms(300);
        cluster.assert_equal_states();
        assert_eq!(
            cluster.nodes[&leader].replica.status().members.len() as u64,
            size
        );
    }
}

fn compact(revision: u64) -> command::Body {
    command::Body::Compact(Compact { revision })
}

#[test]
fn a_compaction_requested_on_a_follower_applies_to_every_member() {
    let mut cluster = Cluster::ready(3);
    let follower = cluster.follower();
    for _ in 0..5 {
        cluster.append(follower, "a");
        cluster.settle();
    }
    let number = cluster.send(follower, compact(4));
    cluster.settle();
    assert_eq!(cluster.outcome(follower, number), "Ok(Compacted(Ok(())))");
    // Superseded versions are dropped even if no client writes.
    cluster.run_ms(500);
    cluster.assert_equal_states();
    for node in cluster.nodes.values() {
        let keyspace = node.replica.state().keyspace();
        assert_eq!(
            (keyspace.compacted(), keyspace.has_superseded()),
            (4, false)
        );
    }
    cluster.last_number += 1;
    let number = cluster.last_number;
    let query = Query::Range {
        range: KeyRange::prefix(b""),
        revision: Some(3),
        filter: Filter::default(),
        limit: 1,
    };
    cluster.input(
        follower,
        Input::Read {
            number,
            query,
            caller: Caller::Nobody,
        },
    );
    cluster.settle();
    let refused = "Ok(Range(Err(Compacted { asked: 3, compacted: 4 })))";
    assert_eq!(cluster.outcome(follower, number), refused);
}

#[test]
fn above_the_quota_writes_are_rejected_until_space_is_freed_and_the_alarm_is_disarmed() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let session = cluster.open(follower, 60_000);
    for _ in 0..9 {
        cluster.put(leader, 1_000_000);
        cluster.settle();
    }
    cluster.run_ms(200);
    let open = || command::Body::OpenSession(OpenSession::default());
    let number = cluster.send(follower, command::Body::Machine(Bytes::from_static(b"a")));
    cluster.settle();
    assert_eq!(cluster.outcome(follower, number), "Ok(NoSpace)");
    // Workers need sessions to drain the queues that fill the quota.
    let number = cluster.send(follower, open());
    cluster.settle();
    assert!(cluster.outcome(follower, number).contains("SessionOpened"));
    let session_id = session.0;
    let close = command::Body::CloseSession(CloseSession {
        session_id,
        attachment: 0,
    });
    let number = cluster.send(follower, close);
    cluster.settle();
    assert_eq!(cluster.outcome(follower, number), "Ok(Done)");

    let disarm = || {
        command::Body::NoSpace(NoSpace {
            raised: false,
            member: 0,
        })
    };
    let is_raised = |cluster: &Cluster| cluster.nodes[&leader].replica.status().is_out_of_space();
    cluster.send(follower, disarm());
    cluster.run_ms(200);
    assert!(is_raised(&cluster), "raised again while there is too much");
    let newest = cluster.nodes[&leader].replica.status().revision;
    cluster.send(follower, compact(newest));
    cluster.run_ms(200);
    cluster.send(follower, disarm());
    cluster.run_ms(200);
    assert!(!is_raised(&cluster));
    let number = cluster.send(follower, command::Body::Machine(Bytes::from_static(b"a")));
    cluster.settle();
    let outcome = cluster.outcome(follower, number);
    assert!(outcome.starts_with("Ok(Machine"), "{outcome}");
    cluster.run_ms(200);
    cluster.assert_equal_states();
}

#[test]
fn a_member_with_a_diverged_state_stops_and_the_others_continue() {
    let mut cluster = Cluster::ready(3);
    let node = NodeId(1);
    // Digests for entries that no member has must not hide the divergence.
    for ahead in 1..=2 * limits::DIGESTS_KEPT as u64 {
        let index = (1 << 32) + ahead * limits::DIGEST_EVERY;
        let digest = StateDigest { index, digest: 1 };
        let message = peer_message::Message::StateDigest(digest);
        cluster.send_peer(node, NodeId(3), message);
    }
    cluster.append(node, "#");
    cluster.run_ms(100);
    let mut index = 0;
    while index < 3 * limits::DIGEST_EVERY {
        cluster.append(node, "a");
        cluster.run_ms(10);
        index = cluster.nodes[&node].replica.status().applied;
    }
    let fatal = cluster.nodes[&NodeId(3)]
        .fatal
        .as_ref()
        .expect("it stopped");
    let Fatal::Diverged {
        node: NodeId(3),
        index,
    } = fatal
    else {
        panic!("{fatal:?}");
    };
    assert!(index.is_multiple_of(limits::DIGEST_EVERY), "at {index}");
    cluster.run_ms(3_000);
    let number = cluster.append(node, "z");
    cluster.run_ms(100);
    assert!(cluster.outcome(node, number).ends_with("z\")))"));
    assert!(cluster.nodes[&node].fatal.is_none() && cluster.nodes[&NodeId(2)].fatal.is_none());
}

#[test]
fn the_minimum_match_index_never_exceeds_the_last_entry() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let last = cluster.nodes[&follower].replica.status().last;
    let held = |index| peer_message::Message::Held(Held { index });
    cluster.send_peer(leader, follower, held(last + 1_000));
    cluster.send_peer(leader, follower, held(u64::MAX));
    cluster.settle();
    assert!(cluster.nodes[&follower].replica.min_matched() <= last);
    cluster.send_peer(leader, follower, held(last));
    cluster.settle();
    assert!(cluster.nodes[&follower].replica.min_matched() >= last);
}

#[test]
fn the_apply_version_is_raised_only_once_every_member_supports_it() {
    let mut cluster = Cluster::new(3);
    // All members must know each other before any may vote.
    cluster.run_ms(100);
    cluster.cut.push(NodeId(2));
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    let version = |cluster: &Cluster| {
        let state = cluster.nodes[&leader].replica.state();
        (
            state.system().members().len(),
            state.system().apply_version(),
        )
    };
    assert_eq!(version(&cluster), (2, 0));
    let new = cluster.append(leader, "*");
    cluster.run_ms(100);
    assert!(matches!(
        cluster.nodes[&leader].outcomes[&new],
        Err(Failure::NotAgreed)
    ));
    cluster.cut.clear();
    cluster.run_ms(4_000);
    assert_eq!(version(&cluster), (3, APPLY_VERSION));
    cluster.assert_equal_states();
}

#[test]
fn one_member_that_holds_the_upgrade_keeps_the_apply_version_of_the_cluster() {
    let mut cluster = Cluster::new(3);
    let id = NodeId(2);
    let log = cluster.nodes[&id].log.clone();
    let holds = Config {
        hold_upgrade: true,
        ..config(&log, 1)
    };
    let now = Now {
        boot_us: 0,
        date_ms: 0,
    };
    let state = State::new(log.identity.cluster);
    let holding = Replica::new(holds, log.clone(), Some(state), now);
    cluster.nodes.insert(id, Node::with(holding, log));
    cluster.run_ms(4_000);
    let version = |cluster: &Cluster| {
        let state = cluster.nodes[&cluster.leader()].replica.state();
        state.system().apply_version()
    };
    assert_eq!(version(&cluster), 1);
    // The new command is never logged, whichever node receives it. Older commands are.
    for node in [cluster.leader(), cluster.follower()] {
        let (new, old) = (cluster.append(node, "*"), cluster.append(node, "a"));
        cluster.run_ms(100);
        let outcomes = &cluster.nodes[&node].outcomes;
        let unfinished = NotRun::UpgradeUnfinished;
        assert!(matches!(&outcomes[&new], Ok(AnswerBody::NotRun(why)) if *why == unfinished));
        assert!(matches!(&outcomes[&old], Ok(AnswerBody::Machine(Ok(_)))));
    }
    // Restart it without holding the upgrade.
    let log = cluster.nodes[&id].log.clone();
    let agreeing = replica(&log, 2, cluster.boot_us);
    cluster.nodes.insert(id, Node::with(agreeing, log));
    let late = NodeId(3);
    cluster.cut.push(late);
    cluster.run_ms(4_000);
    assert_eq!(version(&cluster), APPLY_VERSION);
    // A member that has not seen the new version must not report the upgrade as unfinished.
    let new = cluster.append(late, "*");
    cluster.run_ms(20_000);
    let outcome = &cluster.nodes[&late].outcomes[&new];
    assert!(
        matches!(outcome, Err(Failure::NotLeader { .. })),
        "{outcome:?}"
    );
    cluster.cut.clear();
    cluster.run_ms(4_000);
    let leader = cluster.leader();
    let new = cluster.append(leader, "*");
    cluster.run_ms(100);
    let outcome = &cluster.nodes[&leader].outcomes[&new];
    assert!(matches!(outcome, Ok(AnswerBody::Machine(Ok(_)))));
    cluster.assert_equal_states();
}

/// A full node with disk, inbox and captured output, but no thread, so tests control the order.
struct Member {
    handle: node::Handle<Register>,
    node: node::Node<Register, SimDisk>,
    sent: mpsc::Receiver<(NodeId, PeerMessage)>,
    /// Whether it is partitioned from the others.
    is_cut: Arc<AtomicBool>,
    is_stopped: bool,
}

/// Returns a responder factory and a receiver of the responses. No request may fail.
fn responders() -> (
    impl Fn() -> Responder<Register>,
    mpsc::Receiver<AnswerBody<Register>>,
) {
    let (reported, answers) = mpsc::channel();
    let respond = move || -> Responder<Register> {
        let reported = reported.clone();
        Box::new(move |answer| reported.send(answer.unwrap().body).unwrap())
    };
    (respond, answers)
}

impl Member {
    /// A single-member cluster that is ready to serve.
    fn leading() -> Self {
        let mut member = Self::open(NodeId(1), 1, ELECTION_MS);
        while !(member.serves() && member.handle.status().role == Role::Leader) {
            member.turn();
            thread::yield_now();
        }
        member
    }

    fn open(id: NodeId, size: u64, election_ms: u64) -> Self {
        let recovered = fresh(id, size, 100 + id.0);
        let log = Log::create(
            SimDisk::new(),
            recovered.identity.clone(),
            recovered.membership.clone(),
        )
        .unwrap();
        let (send, sent) = mpsc::channel();
        let is_cut = Arc::new(AtomicBool::new(false));
        let cut = Arc::clone(&is_cut);
        let outlets = Outlets {
            roster: Box::new(|_| Ok(())),
            wake: Box::new(|| ()),
            answered: Box::new(|| ()),
            send: Box::new(move |messages| {
                let mut unsent = Vec::new();
                for message in messages {
                    match cut.load(Ordering::Relaxed) {
                        true => unsent.push(message),
                        false => drop(send.send(message)),
                    }
                }
                unsent
            }),
            publish: Box::new(|_| ()),
            missed: Box::new(|| ()),
            notify: Box::new(|_| ()),
            fetch: Box::new(|_, _| ()),
        };
        let config = Config {
            election_ms,
            ..config(&recovered, 1)
        };
        let stores = Stores {
            log,
            state: Some(State::<Register>::new(recovered.identity.cluster)),
            recovered,
            checkpoints: Writer::start(SimCheckpoints::new()).unwrap(),
            checkpoint_every: Index::MAX,
            log_bytes_max: limits::LOG_BYTES_MAX,
        };
        let (handle, node) = node::open(config, stores, outlets);
        Self {
            handle,
            node,
            sent,
            is_cut,
            is_stopped: false,
        }
    }

    fn turn(&mut self) {
        if !self.is_stopped {
            if let Some(save) = self.node.begin_turn().unwrap() {
                self.node.saved(save.run()).unwrap();
            }
            self.is_stopped = self.node.finish_turn().unwrap() == node::Progress::Stopped;
        }
    }

    /// Whether it leads or follows, and has applied everything committed.
    fn serves(&self) -> bool {
        let status = self.handle.status();
        status.leader.is_some() && status.applied > 0 && status.applied == status.last
    }
}

fn letter(letter: &'static [u8]) -> command::Body {
    command::Body::Machine(letter.into())
}

/// Runs one iteration on each member and delivers their messages.
fn turn(members: &mut [Member]) {
    for from in 0..members.len() {
        members[from].turn();
        let sent: Vec<_> = members[from].sent.try_iter().collect();
        for (to, message) in sent {
            let to = usize::try_from(to.0 - 1).unwrap();
            members[to].handle.peer(NodeId(from as u64 + 1), [message]);
        }
    }
    thread::yield_now();
}

/// Returns three ready members and the index of a follower.
fn three_members() -> (Vec<Member>, usize) {
    let open = |id| Member::open(NodeId(id), 3, 2_000);
    let mut members: Vec<Member> = (1..=3).map(open).collect();
    while !members.iter().all(Member::serves) {
        turn(&mut members);
    }
    let follows = |member: &Member| member.handle.status().role == Role::Follower;
    let follower = members.iter().position(follows).unwrap();
    (members, follower)
}

#[test]
fn a_request_that_a_follower_could_not_send_is_rejected_as_not_applied() {
    let (mut members, follower) = three_members();
    members[follower].is_cut.store(true, Ordering::Relaxed);
    let (reported, answers) = mpsc::channel();
    let respond = || -> Responder<Register> {
        let reported = reported.clone();
        Box::new(move |answer| reported.send(answer.err()).unwrap())
    };
    let handle = members[follower].handle.clone();
    handle
        .ask(node::Request::Command(letter(b"a").into()), respond())
        .unwrap();
    handle
        .ask(node::Request::TimeLeft(SessionId(7)), respond())
        .unwrap();
    members[follower].turn();
    let reported: Vec<_> = answers.try_iter().collect();
    assert_eq!(reported, [Some(Failure::NotLeader { leader: None }); 2]);
}

#[test]
fn a_stopping_follower_responds_to_pending_requests() {
    let (mut members, follower) = three_members();
    let handle = members[follower].handle.clone();
    let (reported, answers) = mpsc::channel();
    let respond = || -> Responder<Register> {
        let reported = reported.clone();
        Box::new(move |answer| drop(reported.send(answer.map(|answer| answer.body))))
    };
    handle
        .ask(node::Request::Command(letter(b"a").into()), respond())
        .unwrap();
    handle
        .ask(node::Request::Read(Query::Barrier), respond())
        .unwrap();
    // This command waits in a queue, so shutdown does not wait for it.
    handle
        .ask(node::Request::Command(letter(b"?").into()), respond())
        .unwrap();
    handle.stop();
    while !members[follower].is_stopped {
        turn(&mut members);
    }
    let reported: Vec<_> = answers.try_iter().collect();
    assert!(matches!(reported[..], [Ok(_), Ok(_)]), "{reported:?}");
    let refused = handle.ask(node::Request::Command(letter(b"b").into()), respond());
    assert_eq!(refused, Err(Failure::ShuttingDown));
}

#[test]
fn priority_commands_run_before_other_commands() {
    let mut member = Member::leading();
    let handle = member.handle.clone();
    let (respond, answers) = responders();
    handle
        .ask(node::Request::Command(letter(b"a").into()), respond())
        .unwrap();
    handle
        .ask(node::Request::Command(letter(b"b").into()), respond())
        .unwrap();
    handle
        .ask(
            node::Request::PriorityCommand(letter(b"c").into()),
            respond(),
        )
        .unwrap();
    for _ in 0..3 {
        member.turn();
    }
    let reported: Vec<_> = answers.try_iter().map(|body| format!("{body:?}")).collect();
    let expected = ["c", "ca", "cab"]
        .map(|text| format!("{:?}", AnswerBody::<Register>::Machine(Ok(text.into()))));
    assert_eq!(reported, expected);
}

#[test]
fn a_waiter_on_an_idle_follower_wakes_before_the_next_heartbeat() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let others = || (1..=3).map(NodeId).filter(|id| *id != leader);
    let waiting: Vec<_> = others().map(|id| cluster.append(id, "?")).collect();
    // Wait until both followers are idle, and then until just after a heartbeat.
    cluster.run_ms(500);
    let said = |cluster: &Cluster| cluster.traffic[&(leader, cluster.follower())].0;
    let before = said(&cluster);
    while said(&cluster) == before {
        cluster.run_ms(10);
    }
    cluster.append(leader, ".");
    cluster.turn(leader);
    let is_told = |cluster: &Cluster, id: &NodeId| !cluster.nodes[id].inbox.is_empty();
    let late = others().find(|id| !is_told(&cluster, id)).unwrap();
    let fast = others().find(|id| *id != late).unwrap();
    // The deferred append is sent before the entry is committed. The commit is announced before the
    // late follower has acknowledged the entry.
    cluster.boot_us += 2_000;
    cluster.turn(leader);
    cluster.turn(fast);
    cluster.turn(leader);
    cluster.turn(leader);
    let inbox = &mut cluster.nodes.get_mut(&late).unwrap().inbox;
    assert_eq!(inbox.len(), 2, "the entry, and that it is committed");
    let word = inbox.pop_back().unwrap();
    cluster.turn(late);
    cluster.input(late, word);
    cluster.settle();
    for (id, number) in others().zip(waiting) {
        let outcome = cluster.outcome(id, number);
        assert!(outcome.starts_with("Ok("), "{id}: {outcome}");
    }
}

#[test]
fn stored_records_do_not_keep_their_log_entry_in_memory() {
    let mut cluster = Cluster::ready(1);
    let leader = cluster.leader();
    cluster.put(leader, 10);
    cluster.run_ms(10);
    let node = &cluster.nodes[&leader];
    let entry = node.log.entries.iter().map(|entry| &entry.data);
    let inside = |bytes: &Bytes| {
        let mut entries = entry.clone();
        entries.any(|entry| entry.as_ptr_range().contains(&bytes.as_ptr()))
    };
    let record = node.replica.state().keyspace().get(b"key").unwrap();
    assert!(!inside(&record.key) && !inside(&record.value));
}

#[test]
fn members_restart_from_checkpoints() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.open(leader, 60_000);
    cluster.append_some(follower, 5);
    cluster.run_ms(300);
    for (boot, id) in (2..).zip([1, 2, 3]) {
        cluster.restart_from_checkpoint(NodeId(id), boot, id - 1);
        cluster.run_ms(3_000);
        let leader = cluster.leader();
        cluster.append_some(leader, 2);
        // Let all members catch up, so that none needs entries that the next restart drops.
        cluster.run_ms(300);
    }
    cluster.assert_equal_states();
    assert_eq!(cluster.register(follower), "a".repeat(11));
    let sessions = cluster.nodes[&leader].replica.state().sessions();
    assert_eq!(sessions.len(), 1);
}

#[test]
fn the_log_is_kept_for_a_disconnected_follower() {
    let mut cluster = Cluster::ready(3);
    let (leader, away) = (cluster.leader(), cluster.follower());
    let held = |cluster: &Cluster| {
        let nodes = cluster.nodes.values();
        nodes.map(|node| node.replica.min_matched()).max().unwrap()
    };
    cluster.cut.push(away);
    cluster.run_ms(100);
    let before = held(&cluster);
    let reached = cluster.nodes[&away].replica.status().last;
    assert!(before <= reached);
    cluster.append_some(leader, 10);
    cluster.run_ms(100);
    assert!(held(&cluster) <= reached, "it may need all behind that");
    cluster.cut.clear();
    cluster.run_ms(1_000);
    for node in cluster.nodes.values() {
        let status = node.replica.status();
        assert_eq!(node.replica.min_matched(), status.last);
    }
}

#[test]
fn a_follower_behind_the_compacted_log_does_not_disturb_the_others() {
    let mut cluster = Cluster::ready(3);
    let (leader, away) = (cluster.leader(), cluster.follower());
    cluster.append_some(leader, 3);
    cluster.cut.push(away);
    cluster.run_ms(100);
    let reached = cluster.nodes[&away].replica.state().applied();
    cluster.append_some(leader, 10);
    for node in cluster.nodes.values_mut() {
        // Entries that are not applied are never dropped.
        node.replica.compact_log(u64::MAX);
    }
    cluster.cut.clear();
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    let number = cluster.append(leader, "b");
    cluster.run_ms(1_000);
    assert!(cluster.outcome(leader, number).starts_with("Ok("));
    assert!(cluster.nodes.values().all(|node| node.fatal.is_none()));
    assert_eq!(cluster.nodes[&away].replica.state().applied(), reached);
}

#[test]
fn requests_per_iteration_are_limited_and_the_rest_follow_immediately() {
    let mut member = Member::leading();
    let handle = member.handle.clone();
    let asked = 2 * limits::REQUESTS_PER_TURN_MAX + 1;
    let (reported, answers) = mpsc::channel();
    for number in 0..asked {
        let reported = reported.clone();
        let respond: Responder<Register> =
            Box::new(move |answer| reported.send((number, answer.is_ok())).unwrap());
        handle
            .ask(node::Request::Read(Query::Barrier), respond)
            .unwrap();
    }
    let mut turns = 0;
    let mut reported = Vec::new();
    while reported.len() < asked {
        member.turn();
        turns += 1;
        reported.extend(answers.try_iter());
        assert!(reported.len() <= turns * limits::REQUESTS_PER_TURN_MAX);
        if turns < 3 {
            assert!(member.node.wait().is_zero());
        }
    }
    assert!(
        reported
            .into_iter()
            .eq((0..asked).map(|number| (number, true)))
    );
}

#[test]
fn changes_per_iteration_are_limited_and_the_rest_follow_immediately() {
    let mut member = Member::leading();
    let handle = member.handle.clone();
    let (respond, answers) = responders();
    let mut sessions = Vec::new();
    for _ in 0..3 {
        let open = command::Body::OpenSession(OpenSession::default());
        handle
            .ask(node::Request::Command(open.into()), respond())
            .unwrap();
    }
    while sessions.len() < 3 {
        member.turn();
        for body in answers.try_iter() {
            match body {
                AnswerBody::SessionOpened { session, .. } => sessions.push(session),
                other => panic!("{other:?}"),
            }
        }
    }
    // Two sessions together have more keys than one iteration may delete.
    let keys = limits::CHANGES_PER_TURN_MAX * 3 / 4;
    for session in &sessions {
        let put = |number: usize| Operation {
            operation: Some(operation::Operation::Put(Put {
                key: format!("{session}/{number}").into(),
                value: Bytes::new(),
                lease: session.0,
                ..Put::default()
            })),
        };
        let txn = Txn {
            success: (0..keys).map(put).collect(),
            ..Txn::default()
        };
        handle
            .ask(
                node::Request::Command(command::Body::Txn(txn).into()),
                respond(),
            )
            .unwrap();
    }
    let mut bound = 0;
    while bound < 3 {
        member.turn();
        bound += answers.try_iter().count();
    }
    for session in &sessions {
        let session_id = session.0;
        let close = command::Body::CloseSession(CloseSession {
            session_id,
            attachment: 0,
        });
        handle
            .ask(node::Request::PriorityCommand(close.into()), respond())
            .unwrap();
    }
    let mut closed = Vec::new();
    while closed.iter().sum::<usize>() < 3 {
        member.turn();
        closed.push(answers.try_iter().count());
        if closed.ends_with(&[2]) {
            assert!(member.node.wait().is_zero());
        }
    }
    closed.retain(|answers| *answers > 0);
    assert_eq!(closed, [2, 1]);
}

/// Puts the keys `k0`, `k1`, ... in two transactions, since they are too many for one.
fn puts_of_many(keys: usize) -> [command::Body; 2] {
    let put = |number: usize| Operation {
        operation: Some(operation::Operation::Put(Put {
            key: format!("k{number}").into(),
            ..Put::default()
        })),
    };
    [0..keys / 2, keys / 2..keys].map(|numbers| {
        command::Body::Txn(Txn {
            success: numbers.map(put).collect(),
            ..Txn::default()
        })
    })
}

#[test]
fn commands_that_read_many_keys_are_applied_in_separate_iterations() {
    let mut member = Member::leading();
    let handle = member.handle.clone();
    let (respond, answers) = responders();
    for puts in puts_of_many(limits::CHANGES_PER_TURN_MAX) {
        handle
            .ask(node::Request::Command(puts.into()), respond())
            .unwrap();
    }
    let mut are_there = 0;
    while are_there < 2 {
        member.turn();
        are_there += answers.try_iter().count();
    }
    // The transaction that compares a single key shares an entry with the previous one.
    for end in ["l", "l", "", "l"] {
        let there = Compare {
            key: "k".into(),
            end: end.into(),
            target: Some(compare::Target::Version(1)),
            ..Compare::default()
        };
        let txn = Txn {
            compares: vec![there],
            ..Txn::default()
        };
        handle
            .ask(
                node::Request::Command(command::Body::Txn(txn).into()),
                respond(),
            )
            .unwrap();
    }
    let mut answered = Vec::new();
    while answered.iter().sum::<usize>() < 4 {
        member.turn();
        answered.push(answers.try_iter().count());
    }
    answered.retain(|answers| *answers > 0);
    assert_eq!(answered, [1, 2, 1]);
}

#[test]
fn the_leader_applies_an_expensive_command_only_once_followers_can_apply_it_too() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let count = limits::ENTRY_KEYS_MAX + 1;
    for puts in puts_of_many(count) {
        cluster.send(leader, puts);
    }
    cluster.run_ms(100);
    let keys = |cluster: &Cluster| {
        let states = cluster
            .nodes
            .iter()
            .map(|(id, node)| (id, node.replica.state()));
        let (its, others): (Vec<_>, Vec<_>) = states.partition(|(id, _)| **id == leader);
        [its, others].map(|states| states.iter().map(|(_, it)| it.keyspace().len()).max())
    };
    assert_eq!(keys(&cluster), [Some(count); 2]);

    let delete = DeleteRange {
        key: "k".into(),
        end: "l".into(),
        previous: false,
    };
    let number = cluster.send(leader, command::Body::DeleteRange(delete));
    let next = cluster.append(leader, "a");
    cluster.settle();
    // One follower may get its entries a little later.
    cluster.boot_us += 3_000;
    cluster.settle();
    assert_eq!(keys(&cluster), [Some(count), Some(1)]);
    assert_eq!(cluster.outcome(leader, number), "none");
    cluster.boot_us += 3_000;
    cluster.settle();
    assert_eq!(keys(&cluster), [Some(1); 2]);
    assert!(cluster.outcome(leader, number).contains("deleted: 4097"));
    assert_eq!(cluster.outcome(leader, next), r#"Ok(Machine(Ok(b"a")))"#);
}
