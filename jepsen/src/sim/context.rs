//! The shared state of a simulation: time, randomness, the event queue, network and checkers.

use std::{collections::BTreeMap, fmt};

use conclave_core::{
    auth::Caller,
    ids::{Attachment, SessionId, Term},
    replica::{Answer, Failure, Query, SessionEventBody},
    watch::{Notice, Request, StreamId},
};
use conclave_primitives::{Coordinator, coordinator::Event as PrimitiveEvent};
use conclave_proto::internal::{PeerMessage, command};

use super::{
    alarm::Owner,
    checks::Checks,
    clock::Clock,
    mix::Workload,
    network::Network,
    node::{Reading, Step},
    queue::Queue,
    settings::{HEARTBEAT_MS, Settings},
    stream::Streams,
    tally::{Fault, Operation, Tally},
    uplink::Uplinks,
    users,
    workloads::plain::Plain,
};
use crate::{
    checkers::{
        early_expiry::{Moment, NODES_MAX},
        leases,
        permissions::Outsider,
    },
    rng::Rng,
};

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    /// A peer message arrives.
    Peer {
        from: usize,
        to: usize,
        message: PeerMessage,
    },
    /// A frame has left a node whose bandwidth is limited.
    Transmitted {
        node: usize,
    },
    /// The hint that a peer has died, which may be false.
    PeerDied {
        node: usize,
        peer: usize,
    },
    /// A node notices that its connection to a peer broke.
    PeerLost {
        node: usize,
        peer: usize,
    },
    /// A node or a client may have something to do.
    Alarm {
        owner: Owner,
    },
    /// A sync ends.
    Synced {
        node: usize,
        boot: u64,
    },
    /// A read of evicted log entries ends.
    LogRead {
        node: usize,
        reading: Box<Reading>,
    },
    /// See [`slow_leader`](super::slow_leader).
    SlowLeaderBegins,
    SlowLeaderEnds {
        node: usize,
        term: Term,
    },
    /// See [`sickness`](super::sickness).
    Sickness,
    /// A node's finite disk is due to be measured.
    Measure {
        node: usize,
    },
    /// A checkpoint is written.
    CheckpointWritten {
        node: usize,
        boot: u64,
    },
    /// A step of the work on a node's packs.
    Pack {
        node: usize,
    },
    /// A step of fetching another node's checkpoint.
    Install {
        node: usize,
        step: Step,
    },
    /// A node that was down starts.
    Start {
        node: usize,
    },
    Resume {
        node: usize,
        pause: u64,
    },
    /// A node's disk is fast again.
    DiskRecovers {
        node: usize,
    },
    /// A client call arrives.
    Call {
        node: usize,
        call: Box<Call>,
    },
    /// A node learns that a client has abandoned a call.
    Abandoned {
        node: usize,
        actor: usize,
        id: u64,
    },
    /// A node withdraws a call whose client is gone, unless the node has restarted since.
    Withdraw {
        node: usize,
        process: u64,
        plain: Plain,
    },
    /// A watcher's request arrives on its stream.
    WatchRequest {
        node: usize,
        stream: StreamId,
        request: Request,
    },
    /// A notice arrives at a watcher, or the watcher notices that the stream has broken (`None`).
    Reported {
        actor: usize,
        stream: StreamId,
        notice: Option<Notice>,
    },
    /// A node notices that a stream is broken.
    StreamClosed {
        node: usize,
        stream: StreamId,
    },
    /// A response arrives at a client.
    Reply {
        actor: usize,
        id: u64,
        reply: Reply,
    },
    /// Machines and links are updated to match the cluster configuration.
    Members,
    /// The next fault is due.
    InjectFault,
    /// A partition or a storm ends, unless a newer network fault has begun.
    NetworkHeals {
        since: u64,
    },
    /// All faults stop.
    Heal,
    /// Clients stop starting operations. Each must have been served since the faults stopped.
    Drain,
}

/// A client call.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) actor: usize,
    /// Unique per client.
    pub(crate) id: u64,
    pub(crate) sent: Moment,
    pub(crate) body: CallBody,
    /// For the checkers.
    pub(crate) about: CallInfo,
}

/// The request of a call.
#[derive(Debug)]
pub(crate) enum CallBody {
    Command(command::Body),
    /// A command that also renews this session.
    CommandOf(SessionId, command::Body),
    Renew(Attachment),
    Read(Query<Coordinator>),
    LocalRead(Query<Coordinator>),
    TimeLeft(SessionId),
    Timestamps(u64),
}

/// The metadata of a call, for the checkers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallInfo {
    Open {
        /// When the first attempt was sent. Retries open the same session, which dates from then.
        first_sent: Moment,
    },
    Attach,
    Close {
        session: i64,
    },
    Renew {
        session: i64,
    },
    Acquire {
        lock: usize,
        session: i64,
        request: u64,
        first: bool,
    },
    Release {
        lock: usize,
        token: u64,
        session: i64,
        /// 0 for none.
        request: u64,
        /// How many holds of the grant remain afterwards.
        left: usize,
    },
    /// A leader proclaims a value.
    Proclaim {
        lock: usize,
        token: u64,
        value: u64,
    },
    /// A second release of the same hold.
    UndoneRelease {
        token: u64,
        session: i64,
    },
    /// An acquire through etcd's lock service, which has no request ID.
    PlainLock(Plain),
    /// An unlock through etcd's lock service.
    PlainUnlock,
    /// A call of an etcd client that keeps its own key in an election.
    PlainCandidate,
    /// A server withdraws an etcd lock call whose client is gone.
    Withdrawal(Plain),
    /// A call that the model of keys does not know, such as an operator's on shared locks.
    Meddling,
    /// A guarded write, which the model of the plain keys does not follow.
    Guarded,
    /// A call that may lack the permission.
    Outsider(Outsider),
    /// Grants a lease.
    Grant,
    Lease(leases::Call),
    Other,
}

/// What a client receives.
#[derive(Debug)]
pub(crate) enum Reply {
    Answer(Box<Answer<Coordinator>>),
    /// The node could not serve the call.
    Failure(Failure),
    /// There was no connection; the call did not arrive.
    Refused,
    /// The connection broke.
    Broken,
    /// A session event, pushed by the server.
    Event {
        session: i64,
        body: SessionEventBody<PrimitiveEvent>,
    },
}

/// A node's elapsed time excluding its own stalls, as its session clock may count it. It is
/// monotonic, and pauses while the node is down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StallFree {
    clock: Clock,
    counted_us: u64,
    /// The local start time of the last event loop iteration; `None` while the node is down.
    iteration_us: Option<u64>,
}

impl StallFree {
    /// For a node that has not started yet.
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            counted_us: 0,
            iteration_us: None,
        }
    }

    fn at(&self, true_us: u64) -> u64 {
        let passed = self
            .iteration_us
            .map_or(0, |iteration_us| self.clock.local(true_us) - iteration_us);
        self.counted_us + passed.min(2 * HEARTBEAT_MS * 1_000)
    }

    /// The node starts an event loop iteration.
    pub(crate) fn begin_iteration(&mut self, true_us: u64) {
        self.counted_us = self.at(true_us);
        self.iteration_us = Some(self.clock.local(true_us));
    }

    /// The node starts after it was down. Its clock may have been reset.
    pub(crate) fn start(&mut self, clock: Clock, true_us: u64) {
        self.clock = clock;
        self.iteration_us = Some(clock.local(true_us));
    }

    /// The node goes down.
    pub(crate) fn stop(&mut self, true_us: u64) {
        self.counted_us = self.at(true_us);
        self.iteration_us = None;
    }
}

/// An optional human-readable log of the run.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    lines: Option<String>,
}

impl Trace {
    pub(crate) fn new(on: bool) -> Self {
        Self {
            lines: on.then(String::new),
        }
    }

    pub(crate) fn take(&mut self) -> String {
        self.lines.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(crate) fn line(&mut self, at_us: u64, what: fmt::Arguments<'_>) {
        use std::fmt::Write as _;
        if let Some(lines) = &mut self.lines {
            writeln!(
                lines,
                "{:>3}.{:06} {what}",
                at_us / 1_000_000,
                at_us % 1_000_000
            )
            .expect("writing to a string cannot fail");
        }
    }
}

#[derive(Debug)]
pub(crate) struct SimContext {
    pub(crate) now_us: u64,
    pub(crate) rng: Rng,
    pub(crate) settings: Settings,
    pub(crate) network: Network,
    pub(crate) uplinks: Uplinks,
    pub(crate) checks: Checks,
    pub(crate) tally: Tally,
    pub(crate) trace: Trace,
    pub(crate) stall_free: Vec<StallFree>,
    /// For each node: when it last ended an event loop iteration as leader.
    pub(crate) led_us: [Option<u64>; NODES_MAX],
    /// The newest term with an observed leader.
    pub(crate) term: Term,
    pub(crate) leader: leases::Leader,
    /// The nodes that are members, as far as clients know.
    pub(crate) servers: Vec<usize>,
    /// The operator's actor index.
    pub(crate) operator: usize,
    /// The actor that supplies the run times of schedules. It needs the operator's permissions.
    pub(crate) scheduler: usize,
    /// Whether clients have stopped starting operations.
    pub(crate) draining: bool,
    /// The node whose checkpoints were all corrupted, until it has a new one. Limited to one node
    /// at a time, since a majority must never lose its state.
    pub(crate) without_state: Option<usize>,
    /// The number of checkpoint fetches so far.
    pub(crate) fetches: u64,
    pub(super) streams: Streams,
    /// Which client listens for a session's events, and at which node.
    attached: BTreeMap<i64, (usize, usize)>,
    queue: Queue<Event>,
}

impl SimContext {
    /// The identity of a client or the operator.
    pub(crate) fn caller(&self, is_operator: bool) -> Caller {
        if self.settings.users {
            users::caller(is_operator)
        } else {
            Caller::Nobody
        }
    }

    pub(crate) fn new(rng: Rng, settings: Settings, trace: bool) -> Self {
        let mut checks = Checks::default();
        checks.replay.justified.quota_bytes = settings.quota_bytes;
        Self {
            now_us: 0,
            network: Network::new(&settings),
            uplinks: Uplinks::default(),
            checks,
            tally: Tally::default(),
            trace: Trace::new(trace),
            stall_free: Vec::new(),
            led_us: [None; NODES_MAX],
            term: 0,
            leader: leases::Leader::default(),
            servers: (0..settings.nodes).collect(),
            operator: 0,
            scheduler: 0,
            draining: false,
            without_state: None,
            fetches: 0,
            streams: Streams::default(),
            attached: BTreeMap::new(),
            queue: Queue::default(),
            rng,
            settings,
        }
    }

    /// A random member.
    pub(crate) fn any_server(&mut self) -> usize {
        self.servers[self.rng.index(self.servers.len())]
    }

    /// A random member other than this node, if there is one.
    pub(crate) fn other_server(&mut self, node: usize) -> usize {
        let count = self.servers.len();
        match self.servers.binary_search(&node) {
            Ok(at) if count > 1 => self.servers[(at + 1 + self.rng.index(count - 1)) % count],
            _ => self.any_server(),
        }
    }

    pub(crate) fn schedule(&mut self, at_us: u64, event: Event) {
        self.queue.push(at_us.max(self.now_us), event);
    }

    /// Advances time to the next event.
    pub(crate) fn advance(&mut self) -> Option<Event> {
        let (at_us, event) = self.queue.pop()?;
        self.now_us = at_us;
        Some(event)
    }

    pub(crate) fn trace(&mut self, what: fmt::Arguments<'_>) {
        self.trace.line(self.now_us, what);
    }

    /// The current time, as `early_expiry` counts it.
    pub(crate) fn moment(&self) -> Moment {
        let mut stall_free_us = [0; NODES_MAX];
        for (slot, node) in stall_free_us.iter_mut().zip(&self.stall_free) {
            *slot = node.at(self.now_us);
        }
        Moment {
            true_us: self.now_us,
            stall_free_us,
        }
    }

    /// Sends a peer message. The network may drop, duplicate or delay it.
    pub(crate) fn send_peer(&mut self, from: usize, to: usize, message: PeerMessage) {
        if to >= self.settings.nodes || self.network.is_cut(from, to) {
            return;
        }
        if self.uplinks.bytes_per_second.is_some() {
            return self.send_on_uplink(from, to, message);
        }
        let conditions = self.network.conditions();
        if self.rng.chance(conditions.lost) {
            self.tally.fault(Fault::MessageLost);
            return;
        }
        if self.rng.chance(conditions.doubled) {
            self.tally.fault(Fault::MessageDoubled);
            let at_us = self.arrival();
            self.schedule(
                at_us,
                Event::Peer {
                    from,
                    to,
                    message: message.clone(),
                },
            );
        }
        let at_us = self.arrival();
        if self.network.overtakes(from, to, at_us) {
            self.tally.fault(Fault::MessageReordered);
        }
        self.schedule(at_us, Event::Peer { from, to, message });
    }

    /// The arrival time of a message sent now.
    pub(crate) fn arrival(&mut self) -> u64 {
        let conditions = self.network.conditions();
        let usual = 20 + self.rng.skewed(conditions.delay_us);
        if self.rng.chance(conditions.late) {
            self.tally.fault(Fault::MessageDelayed);
            return self.now_us + usual + self.rng.below(conditions.late_us + 1);
        }
        self.now_us + usual
    }

    pub(crate) fn send_call(&mut self, node: usize, call: Call) {
        if self.network.is_client_cut(call.actor, node) {
            return;
        }
        let conditions = self.network.conditions();
        if self.rng.chance(conditions.lost) {
            self.tally.fault(Fault::CallLost);
            return;
        }
        let at_us = self.arrival();
        self.schedule(
            at_us,
            Event::Call {
                node,
                call: Box::new(call),
            },
        );
    }

    /// Notifies a node that a client abandoned a call.
    pub(crate) fn send_abandon(&mut self, node: usize, actor: usize, id: u64) {
        if !self.network.is_client_cut(actor, node) {
            let at_us = self.arrival();
            self.schedule(at_us, Event::Abandoned { node, actor, id });
        }
    }

    /// Sends a response or an event to a client.
    pub(crate) fn send_reply(&mut self, node: usize, actor: usize, id: u64, reply: Reply) {
        if self.network.is_client_cut(actor, node) {
            return;
        }
        let conditions = self.network.conditions();
        if self.rng.chance(conditions.lost) {
            self.tally.fault(Fault::ReplyLost);
            return;
        }
        let at_us = self.arrival();
        self.schedule(at_us, Event::Reply { actor, id, reply });
    }

    /// Subscribes a client to its session's events at this node.
    pub(crate) fn attach(&mut self, session: i64, actor: usize, node: usize) {
        self.attached.insert(session, (actor, node));
    }

    /// Sends a session event to the client, if it listens at this node.
    pub(crate) fn publish(
        &mut self,
        node: usize,
        session: i64,
        body: SessionEventBody<PrimitiveEvent>,
    ) {
        if let Some((actor, at)) = self.attached.get(&session)
            && *at == node
        {
            let actor = *actor;
            self.send_reply(node, actor, 0, Reply::Event { session, body });
        }
    }

    /// Whether the fault phase is still active, and has faults other than sick disks.
    pub(crate) fn faults_active(&self) -> bool {
        self.now_us < self.settings.heal_us && !self.settings.mix.has(Workload::Disks)
    }

    pub(crate) fn did(&mut self, operation: Operation) {
        self.tally.operation(operation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 1_030_000;

    #[test]
    fn a_stall_counts_as_two_heartbeats() {
        let mut node = StallFree::new(Clock::new(0, 7, 1_000_000));
        node.start(node.clock, 0);
        node.begin_iteration(100_000);
        assert_eq!(node.at(300_000), 300_000);
        assert_eq!(node.at(900_000), 300_000);
        node.begin_iteration(900_000);
        assert_eq!(node.at(1_000_000), 400_000);
    }

    /// A session is opened by a call sent while the node is down, and expires under
    /// that node once a TTL has passed since it started.
    #[test]
    fn time_while_a_node_is_down_does_not_count_towards_a_ttl() {
        let clock = Clock::new(0, 1_000_000, RATE);
        let mut node = StallFree::new(clock);
        assert_eq!(node.at(10_000), 0, "not started yet");
        node.start(clock, 20_000);
        node.begin_iteration(50_000);
        node.stop(60_000);
        let sent = node.at(2_000_000);
        assert_eq!(sent, 41_200, "it ran for 40 ms");
        node.start(clock.restarted(2_500_000, 3), 2_500_000);
        assert_eq!(node.at(2_500_000), sent);
        for iteration_us in (2_510_000..3_700_000).step_by(10_000) {
            node.begin_iteration(iteration_us);
        }
        assert_eq!(node.at(3_700_000) - sent, 1_200_000 * RATE / 1_000_000);
    }
}
