//! Passes the observations of simulated nodes and clients to the checkers.

mod histories;

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    ids::{NodeId, Revision, SessionId},
    keyspace::{Interest, KeyRange, Keyspace},
    machine::Machine as _,
    replica::{Answer, AnswerBody, Replica, SessionEvent, SessionEventBody},
    session::EndReason,
    state::State,
};
use conclave_primitives::{
    Coordinator,
    contention::{Event as LockEvent, Leader, LossReason, Reply as LockReply, observer::Observer},
    coordinator, queue,
};
use conclave_proto::internal::{Campaign, LockContender};
use prost::Message as _;

use super::{
    context::{Call, CallInfo},
    replay::Replay,
    workloads::{
        jobs::{QUEUES, body},
        plain::Plain,
    },
};
use crate::checkers::{
    CATCHES_UP, LEAVES_SLOW_DISK, STAYS_UP, Verdict, Violation, WELL_FORMED, WHOLE_CHECKPOINT,
    acknowledged::{Acknowledged, Known},
    barriers::Barriers,
    broken,
    counted::Counted,
    early_expiry::{EarlyExpiry, Moment, NODES_MAX},
    equal_state::{self, EqualState},
    fifo,
    full_disks::FullDisks,
    jobs::Jobs,
    leases::Leases,
    linearizable::{ABSENT, Action, Linearizable, Operation},
    liveness::Liveness,
    lock_delay::LockDelay,
    observed::{LeaderState, Observed},
    once::Once,
    one_holder::OneHolder,
    owners::Owners,
    payloads::Payloads,
    policies::Policies,
    read_back::ReadBack,
    reentrancy,
    scheduled::Scheduled,
    serializable::Serializable,
    shared_locks::SharedLocks,
    slots::Slots,
    succession::Succession,
    timestamps::Timestamps,
    tokens_grow::TokensGrow,
    wakeups::Wakeups,
    watched::Watched,
};

#[derive(Debug, Default)]
pub(crate) struct Checks {
    pub(crate) one_holder: OneHolder,
    pub(crate) tokens_grow: TokensGrow,
    pub(crate) wakeups: Wakeups,
    pub(crate) early_expiry: EarlyExpiry,
    pub(crate) equal_state: EqualState,
    pub(crate) linearizable: Linearizable,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) liveness: Liveness,
    pub(crate) lock_delay: LockDelay,
    pub(crate) once: Once,
    pub(crate) counted: Counted,
    /// Sequence numbers, checked like counter increments.
    pub(crate) sequence_numbers: Counted,
    pub(crate) jobs: Jobs,
    pub(crate) policies: Policies,
    pub(crate) scheduled: Scheduled,
    pub(crate) timestamps: Timestamps,
    pub(crate) serializable: Serializable,
    pub(crate) watched: Watched,
    pub(crate) leases: Leases,
    pub(crate) sharing: SharedLocks,
    pub(crate) barriers: Barriers,
    pub(crate) succession: Succession,
    pub(crate) slots: Slots,
    pub(crate) owners: Owners,
    pub(crate) full_disks: FullDisks,
    pub(super) replay: Replay,
    read_back: ReadBack,
    observed: Observed,
    /// By node and lock.
    observers: BTreeMap<(usize, usize), (Revision, Observer)>,
    violation: Option<Violation>,
}

impl Checks {
    /// Records a verdict. The first violation ends the run.
    pub(crate) fn note(&mut self, verdict: Verdict) {
        if let Err(violation) = verdict {
            self.violation.get_or_insert(violation);
        }
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// A node stopped without an injected disk fault.
    pub(crate) fn node_failed(&mut self, node: usize, why: &dyn std::fmt::Display) {
        self.note(broken(STAYS_UP, format!("node {node} stopped: {why}")));
    }

    /// A node starts without an intact checkpoint, although none was corrupted.
    pub(crate) fn checkpoint_missing(&mut self, node: usize) {
        let what = format!("node {node} lacks an intact checkpoint of its compacted entries");
        self.note(broken(WHOLE_CHECKPOINT, what));
    }

    /// A node requests a checkpoint although the leader has all the entries that it lacks.
    pub(crate) fn needless_fetch(&mut self, node: usize, applied: u64, log_begins_behind: u64) {
        let what = format!(
            "node {node} has applied {applied} and requests a checkpoint, but the leader's log \
             starts after {log_begins_behind}"
        );
        self.note(broken(CATCHES_UP, what));
    }

    /// A node still waits for a checkpoint well after the faults stopped.
    pub(crate) fn still_behind(&mut self, node: usize) {
        let what = format!("node {node} does not catch up from its checkpoint under writes");
        self.note(broken(CATCHES_UP, what));
    }

    /// A node still leads long after its disk became slow, although the others are healthy.
    pub(crate) fn leads_on_slow_disk(&mut self, node: usize) {
        let what = format!("node {node} keeps leading although its disk is slow");
        self.note(broken(LEAVES_SLOW_DISK, what));
    }

    /// A node restores its state from a checkpoint.
    pub(crate) fn restored(&mut self, node: usize, state: &State<Coordinator>) {
        let verdict = self.replay.restored(node, state.keyspace());
        self.note(verdict);
    }

    /// A node dropped a malformed peer message.
    pub(crate) fn malformed(&mut self, node: usize, why: &str) {
        let what = format!("node {node} dropped a malformed peer message: {why}");
        self.note(broken(WELL_FORMED, what));
    }

    /// A node receives a call and assigns it a number.
    pub(crate) fn arrived(&mut self, node: usize, number: u64, call: &Call) {
        match call.about {
            CallInfo::Acquire {
                lock,
                session,
                request,
                first: true,
            } => {
                self.wakeups.arrived(node, lock, number, session, request);
            }
            CallInfo::Acquire {
                lock,
                session,
                request,
                first: false,
            } => {
                self.wakeups.repeated(lock, session, request);
            }
            _ => {}
        }
    }

    /// A node responded to a call or dropped it.
    pub(crate) fn dropped(&mut self, node: usize, number: u64, about: CallInfo) {
        if let CallInfo::Acquire { lock, .. } = about {
            self.wakeups.responded(node, lock, number);
        }
    }

    /// A node publishes a session event.
    pub(crate) fn published(
        &mut self,
        event: &SessionEvent<coordinator::Event>,
        at: Moment,
        led_since: impl Fn(u64) -> [bool; NODES_MAX],
    ) {
        match event.body.clone() {
            SessionEventBody::SessionEnded(EndReason::Expired) => {
                let session = event.session.0;
                let since = self.early_expiry.renewed_at(session).unwrap_or(0);
                let verdict = self.early_expiry.expired(session, at, led_since(since));
                self.note(verdict);
            }
            SessionEventBody::Machine(coordinator::Event::Contention(LockEvent::GrantLost {
                grant,
                reason: LossReason::Forced(reason),
            })) => {
                self.owners
                    .lost(grant.token, at.true_us, reason.contains("deadline"));
                self.forced(grant.token);
            }
            _ => {}
        }
    }

    fn forced(&mut self, token: u64) {
        self.one_holder.forced(token);
        self.tokens_grow.forced(token);
        self.acknowledged.forced(token);
    }

    /// A node responds to a call. Returns whether this request ID had an earlier response.
    pub(crate) fn responded(
        &mut self,
        about: CallInfo,
        sent: Moment,
        response: &Answer<Coordinator>,
        now_us: u64,
        state: &State<Coordinator>,
    ) -> bool {
        let is_again = self.responded_once(about, response, state);
        let verdict = match (about, &response.body) {
            (CallInfo::Open { first_sent }, AnswerBody::SessionOpened { session, ttl_ms }) => {
                self.acknowledged.opened(session.0);
                self.early_expiry.renewed(session.0, first_sent, *ttl_ms)
            }
            (CallInfo::Renew { session }, AnswerBody::Renewed { ttl_ms, .. }) => {
                self.early_expiry.renewed(session, sent, *ttl_ms)
            }
            (CallInfo::Close { session }, AnswerBody::Done) => {
                self.acknowledged.closed(session);
                Ok(())
            }
            (
                CallInfo::Acquire { lock, session, .. }
                | CallInfo::PlainLock(Plain { lock, session, .. }),
                AnswerBody::Machine(Ok(coordinator::Reply::Contention(LockReply::Granted {
                    token,
                    ..
                }))),
            ) => {
                let is_forced = |token| state.system().forced_release(token).is_some();
                let verdict = self.lock_delay.responded(now_us, lock, *token, is_forced);
                self.note(verdict);
                self.granted(lock, session, *token, response.revision, state.keyspace())
            }
            (CallInfo::Proclaim { lock, token, value }, AnswerBody::Machine(Ok(_))) => {
                self.observed
                    .proclaimed(lock, response.revision, (token, value));
                Ok(())
            }
            (
                about,
                AnswerBody::Machine(Ok(coordinator::Reply::Contention(
                    LockReply::Released | LockReply::Resigned,
                ))),
            ) => self.released(about, response.revision, state),
            _ => Ok(()),
        };
        self.note(verdict);
        is_again
    }

    /// Skips ended sessions, whose requests are no longer recorded.
    fn responded_once(
        &mut self,
        about: CallInfo,
        response: &Answer<Coordinator>,
        state: &State<Coordinator>,
    ) -> bool {
        let (session, number) = match about {
            CallInfo::Acquire {
                session, request, ..
            }
            | CallInfo::Release {
                session, request, ..
            } if request != 0 => (session, request),
            _ => return false,
        };
        let id = SessionId(session);
        let AnswerBody::Machine(result) = &response.body else {
            return false;
        };
        if state.sessions().get(id).is_none() {
            return false;
        }
        let body = format!("{result:?}");
        match self
            .once
            .responded(session, number, response.revision, body)
        {
            Ok(is_again) => is_again,
            Err(violation) => {
                self.note(Err(violation));
                true
            }
        }
    }

    fn granted(
        &mut self,
        lock: usize,
        session: i64,
        token: u64,
        revision: u64,
        keyspace: &Keyspace,
    ) -> Verdict {
        self.acknowledged.granted(token, revision)?;
        self.tokens_grow.responded(lock, session, token)?;
        if keyspace.check_readable(revision).is_err() {
            // That revision is compacted, so its live contenders are unknown.
            return Ok(());
        }
        let alive: Vec<u64> = keyspace
            .range(&keys_of(lock), Some(revision))
            .map(|record| record.create_revision)
            .collect();
        self.one_holder.responded(lock, token, revision, &alive)?;
        fifo::responded(lock, token, &alive)
    }

    /// `reentrancy` skips lost holders: their key stays during the lock delay, and any release
    /// removes it.
    fn released(&mut self, about: CallInfo, revision: u64, state: &State<Coordinator>) -> Verdict {
        let is_lost = |token, session| {
            let is_forced = state.system().forced_release(token).is_some();
            is_forced || state.sessions().get(SessionId(session)).is_none()
        };
        match about {
            CallInfo::Release {
                lock,
                token,
                session,
                left,
                ..
            } => {
                if left == 0 {
                    self.acknowledged.released(token, revision)?;
                }
                let keyspace = state.keyspace();
                if is_lost(token, session) || keyspace.check_readable(revision).is_err() {
                    return Ok(());
                }
                let is_there = keyspace
                    .range(&keys_of(lock), Some(revision))
                    .any(|record| record.create_revision == token);
                reentrancy::released(token, left, is_there)
            }
            CallInfo::UndoneRelease { token, session } if !is_lost(token, session) => {
                reentrancy::released_again(token)
            }
            _ => Ok(()),
        }
    }

    /// A node applied entries in an event loop iteration.
    pub(crate) fn applied(&mut self, node: usize, locks: usize, replica: &Replica<Coordinator>) {
        let state = replica.state();
        let verdict = self
            .equal_state
            .applied(node, state.applied(), state.digest());
        self.note(verdict);
        for election in (0..locks).filter(|lock| is_election(*lock)) {
            self.observe(node, election, state.keyspace());
        }
        for lock in 0..locks {
            if self.wakeups.watches(node, lock)
                && let Some((session, requests)) = first_in_line(state.keyspace(), lock)
            {
                for request in requests {
                    let verdict = self.wakeups.after_iteration(node, lock, session, request);
                    self.note(verdict);
                }
            }
        }
    }

    /// Passes new events to the election observer on this node.
    fn observe(&mut self, node: usize, election: usize, keyspace: &Keyspace) {
        let name = lock_name(election);
        let of = Interest {
            range: Observer::range(&name),
            puts: true,
            deletes: true,
        };
        let now = keyspace.revision();
        let known = self.observers.get_mut(&(node, election));
        // After a restart or an install, the node may lag its observer or lack intervening events.
        let known =
            known.filter(|(reported, _)| *reported <= now && keyspace.knows_all(&of, reported + 1));
        let Some((behind, observer)) = known else {
            let records = keyspace.range(&of.range, None).cloned();
            let observer = Observer::new(&name, records);
            let leader = observer.leader().map(term_and_value);
            self.observers.insert((node, election), (now, observer));
            let verdict = self.observed.begins(node, election, now, leader);
            return self.note(verdict);
        };
        let behind = std::mem::replace(behind, now);
        let excerpt = keyspace.events_since(&of, behind + 1, usize::MAX, u64::MAX);
        let observations = observer.take(&excerpt.events);
        let reported: Vec<Revision> = observations.iter().map(|one| one.revision).collect();
        for observation in observations {
            let leader: LeaderState = observation.leader.map(term_and_value);
            let verdict = self
                .observed
                .reported(node, election, observation.revision, leader);
            self.note(verdict);
        }
        let verdict = self
            .observed
            .left_out(node, election, behind, now, &reported);
        self.note(verdict);
        self.observed.passed(node, election, now);
    }

    /// Compares a node's index with one rebuilt from its state.
    pub(crate) fn rebuilt(&mut self, replica: &Replica<Coordinator>) {
        let state = replica.state();
        let anew = Coordinator::rebuild(state.keyspace(), state.records());
        self.note(equal_state::same(
            "the index and its rebuilt copy",
            state.machine(),
            &anew,
        ));
    }

    /// Runs the final checks: nothing is left over, and all nodes have applied `upto`.
    pub(crate) fn check_final(
        &mut self,
        now_us: u64,
        locks: usize,
        upto: u64,
        replicas: &[(NodeId, Option<&Replica<Coordinator>>)],
    ) {
        let applied: Vec<Option<u64>> = replicas
            .iter()
            .map(|(_, replica)| Some((*replica)?.state().applied()))
            .collect();
        let contenders: Vec<String> = replicas
            .iter()
            .filter_map(|(_, replica)| *replica)
            .take(1)
            .flat_map(|replica| contenders(replica.state().keyspace(), locks))
            .chain(self.sharing.keys().values().map(|key| format!("{key:?}")))
            .chain(self.barriers.waiting().map(|party| format!("{party:?}")))
            .chain(self.succession.queue().iter().map(|it| format!("{it:?}")))
            .chain(self.slots.owners().values().map(|it| format!("{it:?}")))
            .collect();
        let verdict = self.liveness.drained(&contenders, &applied, upto);
        self.note(verdict);
        let running: Vec<&Replica<Coordinator>> = replicas
            .iter()
            .filter_map(|(_, replica)| *replica)
            .collect();
        for pair in running.windows(2) {
            let (left, right) = (pair[0].state(), pair[1].state());
            if left.applied() == right.applied() {
                let digests = (left.digest(), right.digest());
                self.note(equal_state::same("final digests", &digests.0, &digests.1));
                self.note(equal_state::same(
                    "final keys",
                    left.keyspace(),
                    right.keyspace(),
                ));
                self.note(equal_state::same(
                    "final indexes",
                    left.machine(),
                    right.machine(),
                ));
                self.note(equal_state::same(
                    "final sessions",
                    left.sessions(),
                    right.sessions(),
                ));
                self.note(equal_state::same(
                    "final system states",
                    left.system(),
                    right.system(),
                ));
            }
        }
        if let Some(replica) = running.first() {
            self.rebuilt(replica);
            let verdict = self
                .jobs
                .check_final(&jobs_of(replica.state(), &self.replay.payloads));
            self.note(verdict);
            self.note(self.policies.check_final());
            self.nothing_is_forgotten(now_us, locks, replica);
        }
    }

    fn nothing_is_forgotten(&mut self, now_us: u64, locks: usize, replica: &Replica<Coordinator>) {
        let state = replica.state();
        let known = |session| {
            let session = SessionId(session);
            if state.sessions().get(session).is_some() {
                Known::Alive
            } else if state.system().end_reason(session) == EndReason::Unknown {
                Known::Nothing
            } else {
                Known::Ended
            }
        };
        let alive = (0..locks).flat_map(|lock| {
            let keys: Vec<u64> = state
                .keyspace()
                .range(&keys_of(lock), None)
                .map(|record| record.create_revision)
                .collect();
            keys
        });
        let verdict = self.acknowledged.check_final(known, alive);
        self.note(verdict);
        let keys: Vec<u64> = self.linearizable.keys().collect();
        for key in keys {
            let record = state.keyspace().get(&register_key(key));
            let value = record.map_or(ABSENT, |record| register_value(&record.value));
            let operation = Operation {
                called_us: now_us,
                returned_us: Some(now_us),
                action: Action::Read(value),
            };
            self.linearizable.record(key, operation);
        }
        let verdict = self.linearizable.verdict();
        self.note(verdict);
        let verdict = self.observed.check_final();
        self.note(verdict);
    }
}

/// The bodies of all jobs, by job number.
fn jobs_of(state: &State<Coordinator>, payloads: &Payloads) -> BTreeMap<u64, u64> {
    let mut jobs = BTreeMap::new();
    for queue in QUEUES {
        let mut after = 0;
        loop {
            let query = queue::Query::Jobs {
                queue: queue.to_owned(),
                which: queue::Which::All(after),
                limit: 0,
                body_bytes_max: 0,
            };
            let query = coordinator::Query::Queue(query);
            let found = state.machine().query(state.view(), query);
            let coordinator::QueryResult::Queue(queue::QueryResult::Jobs { jobs: found, .. }) =
                found
            else {
                unreachable!("a jobs query returns jobs");
            };
            let Some(last) = found.last() else { break };
            after = last.number;
            for mut info in found {
                let contents = info
                    .job
                    .payload
                    .and_then(|_| payloads.contents(info.number));
                queue::payload::attach(&mut info.job, contents);
                jobs.insert(info.number, body(&info.job.body));
            }
        }
    }
    jobs
}

pub(crate) fn is_election(lock: usize) -> bool {
    lock % 2 == 1
}

pub(crate) fn lock_name(lock: usize) -> String {
    format!("lock-{lock}")
}

pub(crate) fn register_key(key: u64) -> Bytes {
    format!("register/{key}").into()
}

/// Parses the value of a register.
pub(crate) fn register_value(bytes: &[u8]) -> u64 {
    std::str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.parse().ok())
        .expect("only register clients write here")
}

/// A leader's term and its proclaimed value. Clients proclaim numbers.
fn term_and_value(leader: Leader) -> (u64, u64) {
    let value = <[u8; 8]>::try_from(&leader.value[..]);
    (leader.term, value.map_or(u64::MAX, u64::from_be_bytes))
}

fn keys_of(lock: usize) -> KeyRange {
    KeyRange::prefix(format!("lock-{lock}/").as_bytes())
}

/// The session with the lowest create revision, and its requests.
fn first_in_line(keyspace: &Keyspace, lock: usize) -> Option<(i64, Vec<u64>)> {
    let first = keyspace
        .range(&keys_of(lock), None)
        .min_by_key(|record| record.create_revision)?;
    let beside = [b"_conclave/elect/", &first.key[..]].concat();
    let requests = match keyspace.get(&beside) {
        Some(campaign) => vec![Campaign::decode(campaign.value.clone()).ok()?.request],
        None => {
            let contender = LockContender::decode(first.value.clone()).ok()?;
            let mut requests = contender.inner;
            requests.push(contender.request);
            requests
        }
    };
    Some((first.lease?.0, requests))
}

fn contenders(keyspace: &Keyspace, locks: usize) -> Vec<String> {
    (0..locks)
        .flat_map(|lock| {
            let range = keys_of(lock);
            let keys: Vec<String> = keyspace
                .range(&range, None)
                .map(|record| String::from_utf8_lossy(&record.key).into_owned())
                .collect();
            keys
        })
        .collect()
}
