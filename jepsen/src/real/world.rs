//! State shared by the clients and faults of a run: the history, the protected store, and the
//! checkers' input.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{
    endpoints::Endpoints,
    generations::{Generations, Party},
    history::{Completion, History},
    holders::{Hold, Holders},
    store::{Fenced as StaleToken, Store},
    succession::Transfers,
};
use crate::checkers::{
    Verdict, Violation,
    acknowledged::Acknowledged,
    fenced::Fenced,
    jobs::Jobs,
    linearizable::{ABSENT, Action, Linearizable, Operation},
    liveness::Liveness,
    one_holder::OneHolder,
    timestamps::Timestamps,
    tokens_grow::TokensGrow,
};

/// The attempt limit of a queue with default settings.
const ATTEMPTS_MAX: u32 = 25;
/// The value of a live session's register.
const ALIVE: u64 = 1;

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) history: History,
    pub(crate) endpoints: Endpoints,
    /// The number of locks in use at a time.
    pub(crate) locks: u64,
    evidence: Mutex<Evidence>,
    stops: AtomicBool,
    is_healed: AtomicBool,
}

/// An interval in which a client knew that it held a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Belief {
    pub(crate) lock: u64,
    pub(crate) client: usize,
    pub(crate) token: u64,
    /// When the client received the grant.
    pub(crate) since_us: u64,
    /// The last time at which the client confirmed that it still held the lock.
    pub(crate) until_us: u64,
}

/// An acquire whose client saw no grant. It may still have been granted for a while, and other
/// clients may have seen that.
#[derive(Clone, Copy, Debug)]
struct AbandonedAcquire {
    lock: u64,
    session: i64,
    called_us: u64,
}

/// A holder that appeared in a lock listing.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    lock: u64,
    session: i64,
    token: u64,
    returned_us: u64,
}

/// The checkers and their recorded input.
#[derive(Debug, Default)]
struct Evidence {
    store: Store,
    locks: Linearizable,
    sessions: Linearizable,
    fenced: Fenced,
    tokens: TokensGrow,
    acknowledged: Acknowledged,
    jobs: Jobs,
    timestamps: Timestamps,
    liveness: Liveness,
    holders: Holders,
    generations: Generations,
    transfers: Transfers,
    granted: BTreeSet<u64>,
    maybes: Vec<AbandonedAcquire>,
    sightings: Vec<Sighting>,
    beliefs: Vec<Belief>,
    /// Completions by operation and outcome.
    completed: BTreeMap<(&'static str, &'static str), u64>,
    unknown: u64,
    broken: Option<Violation>,
}

impl World {
    pub(crate) fn new(history: History, endpoints: Endpoints, locks: u64) -> Self {
        Self {
            history,
            endpoints,
            locks,
            evidence: Mutex::new(Evidence {
                jobs: Jobs::new(ATTEMPTS_MAX),
                ..Evidence::default()
            }),
            stops: AtomicBool::new(false),
            is_healed: AtomicBool::new(false),
        }
    }

    /// Stops clients from starting new operations.
    pub(crate) fn stop(&self) {
        self.stops.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stops.load(Ordering::Relaxed) || self.is_broken()
    }

    /// Whether a violation was found.
    pub(crate) fn is_broken(&self) -> bool {
        self.evidence().broken.is_some()
    }

    pub(crate) fn note(&self, verdict: Verdict) {
        self.evidence().note(verdict);
    }

    pub(crate) fn begins(&self, client: usize) {
        let now_us = self.history.now_us();
        self.evidence().liveness.begins(client, now_us);
    }

    /// A client completed or abandoned its operation.
    pub(crate) fn ends(&self, client: usize, is_done: bool) {
        let now_us = self.history.now_us();
        let liveness = &mut self.evidence().liveness;
        if is_done {
            liveness.completes(client, now_us);
        } else {
            liveness.gone(client);
        }
    }

    /// All faults have ended.
    pub(crate) fn healed(&self) {
        let now_us = self.history.now_us();
        self.evidence().liveness.healed(now_us);
        self.is_healed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_healed(&self) -> bool {
        self.is_healed.load(Ordering::Relaxed)
    }

    /// Checks that all clients were served after the faults ended.
    pub(crate) fn recovered(&self, clients: usize, within_us: u64) -> Verdict {
        self.evidence().liveness.recovered(0..clients, within_us)
    }

    /// Checks that no lock is held or awaited, and that all servers have the same applied index.
    pub(crate) fn drained(&self, contenders: &[String], applied: &[Option<u64>]) -> Verdict {
        // The caller polls until they agree.
        let newest = applied.iter().flatten().max().copied().unwrap_or(0);
        self.evidence()
            .liveness
            .drained(contenders, applied, newest)
    }

    /// Reports to the jobs checker.
    pub(crate) fn report_jobs(&self, report: impl FnOnce(&mut Jobs) -> Verdict) {
        let mut evidence = self.evidence();
        let verdict = report(&mut evidence.jobs);
        evidence.note(verdict);
    }

    /// Reports to the checker of transfers.
    pub(crate) fn transfers<T>(&self, report: impl FnOnce(&mut Transfers) -> T) -> T {
        report(&mut self.evidence().transfers)
    }

    /// The highest timestamp that any client has received.
    pub(crate) fn highest_timestamp(&self) -> u64 {
        self.evidence().timestamps.highest()
    }

    /// A client received these timestamps; `known` was the highest at its request.
    pub(crate) fn got_timestamps(&self, known: u64, got: Range<u64>) {
        let mut evidence = self.evidence();
        let count = got.end - got.start;
        let verdict = evidence.timestamps.got(known, got.start, count);
        evidence.note(verdict);
        *evidence.completed.entry(("timestamp", "ok")).or_default() += count;
    }

    /// Counts a completion.
    pub(crate) fn completed(&self, operation: &'static str, how: &'static str, ending: Completion) {
        let mut evidence = self.evidence();
        *evidence.completed.entry((operation, how)).or_default() += 1;
        evidence.unknown += u64::from(ending == Completion::Info);
    }

    /// A client receives a grant.
    pub(crate) fn granted(&self, lock: u64, session: i64, token: u64, when: (u64, u64)) {
        let mut evidence = self.evidence();
        let index = usize::try_from(lock).expect("value fits");
        let verdict = evidence.tokens.responded(index, session, token);
        evidence.note(verdict);
        evidence.granted.insert(token);
        let action = Action::Swap {
            old: ABSENT,
            new: token,
        };
        evidence.locks.record(lock, operation(when, action));
    }

    /// An acquire ended without a grant, as far as its client knows.
    pub(crate) fn not_granted(&self, lock: u64, session: i64, called_us: u64) {
        let maybe = AbandonedAcquire {
            lock,
            session,
            called_us,
        };
        self.evidence().maybes.push(maybe);
    }

    /// A grant was released.
    pub(crate) fn released(&self, lock: u64, token: u64, when: (u64, u64)) {
        let action = release(token);
        self.evidence().locks.record(lock, operation(when, action));
    }

    /// A grant has ended or will end, at an unknown time after `since_us`.
    pub(crate) fn abandoned(&self, lock: u64, token: u64, since_us: u64) {
        let lost = unknown(since_us, release(token));
        self.evidence().locks.record(lock, lost);
    }

    /// A check confirmed that this grant is held.
    pub(crate) fn holds(&self, lock: u64, token: u64, when: (u64, u64)) {
        let seen = operation(when, Action::Read(token));
        self.evidence().locks.record(lock, seen);
    }

    /// A check or release reported that a grant is not held, although its client trusts it.
    pub(crate) fn denied(&self, token: u64, how: &str) {
        let mut evidence = self.evidence();
        let verdict = evidence.acknowledged.denied(token, how);
        evidence.note(verdict);
    }

    /// A listing showed the holder of a lock, or that it is free.
    pub(crate) fn listed(&self, lock: u64, holder: Option<(u64, i64)>, when: (u64, u64)) {
        let mut evidence = self.evidence();
        let token = holder.map_or(ABSENT, |(token, _)| token);
        evidence
            .locks
            .record(lock, operation(when, Action::Read(token)));
        if let Some((token, session)) = holder {
            evidence.sightings.push(Sighting {
                lock,
                session,
                token,
                returned_us: when.1,
            });
        }
    }

    /// Records an interval in which a client knew that it held a lock.
    pub(crate) fn believed(&self, belief: Belief) {
        // A client that was paused before it read the clock was never certain, and its time is
        // late.
        if belief.until_us > belief.since_us {
            self.evidence().beliefs.push(belief);
        }
    }

    /// Like [`World::believed`], for a lock that is used in all modes.
    pub(crate) fn held(&self, lock: &str, hold: Hold) {
        if hold.until_us > hold.since_us {
            self.evidence().holders.held(lock, hold);
        }
    }

    /// A barrier released a party.
    pub(crate) fn passed(&self, barrier: &str, party: Party) {
        self.evidence().generations.released(barrier, party);
    }

    /// A wait at a barrier ended with an unknown outcome.
    pub(crate) fn may_have_arrived(&self, barrier: &str, called_us: u64) {
        self.evidence().generations.unknown(barrier, called_us);
    }

    /// A session was opened.
    pub(crate) fn opened(&self, session: i64, when: (u64, u64)) {
        let action = Action::Swap {
            old: ABSENT,
            new: ALIVE,
        };
        let opened = operation(when, action);
        self.evidence().sessions.record(register(session), opened);
    }

    /// A session was closed.
    pub(crate) fn closed(&self, session: i64, when: (u64, u64)) {
        let closed = operation(when, release(ALIVE));
        self.evidence().sessions.record(register(session), closed);
    }

    /// A session has ended or will end, at an unknown time after `since_us`.
    pub(crate) fn left(&self, session: i64, since_us: u64) {
        let left = unknown(since_us, release(ALIVE));
        self.evidence().sessions.record(register(session), left);
    }

    /// A listing showed whether this session exists.
    pub(crate) fn saw(&self, session: i64, is_there: bool, when: (u64, u64)) {
        let action = Action::Read(if is_there { ALIVE } else { ABSENT });
        let seen = operation(when, action);
        self.evidence().sessions.record(register(session), seen);
    }

    /// Reads the length of a lock's list from the store.
    pub(crate) fn length(&self, lock: u64, token: u64, client: usize) -> Result<usize, StaleToken> {
        let mut evidence = self.evidence();
        let length = evidence.store.length(lock, token)?;
        let verdict = evidence.fenced.accepted(lock, token, client);
        evidence.note(verdict);
        Ok(length)
    }

    /// Writes an element at the position that its client believes to be the end of the list.
    pub(crate) fn put(
        &self,
        lock: u64,
        token: u64,
        client: usize,
        (place, element): (usize, u64),
    ) -> Result<(), StaleToken> {
        let mut evidence = self.evidence();
        let put = evidence.store.put(lock, token, place, element);
        let verdict = match put {
            Ok(()) => {
                evidence.fenced.acknowledged(lock, element);
                evidence.fenced.accepted(lock, token, client)
            }
            Err(StaleToken) => {
                evidence.fenced.rejected_element(lock, element);
                Ok(())
            }
        };
        evidence.note(verdict);
        put
    }

    /// The store rejected a client. `trusts`: the client still trusted its grant afterwards.
    pub(crate) fn rejected(&self, lock: u64, token: u64, trusts: bool) {
        let mut evidence = self.evidence();
        let verdict = evidence.fenced.rejected(lock, token, trusts);
        evidence.note(verdict);
    }

    /// Runs the final checks. Returns the first violation, if any, and the undecided keys.
    pub(crate) fn conclude(&self) -> (Option<Violation>, Vec<u64>) {
        self.evidence().conclude()
    }

    /// Those of `operations` that never succeeded, and `sharing` if no lock had two holders.
    pub(crate) fn missing(&self, operations: &[&'static str]) -> Vec<&'static str> {
        let mut evidence = self.evidence();
        let mut missing = operations.to_vec();
        missing.retain(|operation| !evidence.completed.contains_key(&(*operation, "ok")));
        missing.extend((!evidence.holders.were_shared()).then_some("sharing"));
        missing
    }

    /// Returns the number of known outcomes and of unknown ones, and a breakdown by kind.
    pub(crate) fn counts(&self) -> (u64, u64, String) {
        let evidence = self.evidence();
        let all: u64 = evidence.completed.values().sum();
        let each: Vec<String> = evidence
            .completed
            .iter()
            .map(|((operation, how), count)| format!("{operation}-{how}={count}"))
            .collect();
        (all - evidence.unknown, evidence.unknown, each.join(" "))
    }

    fn evidence(&self) -> MutexGuard<'_, Evidence> {
        self.evidence.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Evidence {
    fn note(&mut self, verdict: Verdict) {
        if let Err(violation) = verdict {
            self.broken.get_or_insert(violation);
        }
    }

    fn conclude(&mut self) -> (Option<Violation>, Vec<u64>) {
        let verdict = self.beliefs_agree();
        self.note(verdict);
        let verdict = self.holders.verdict();
        self.note(verdict);
        let verdict = self.generations.verdict();
        self.note(verdict);
        let lists = self.store.lists();
        let wrong = lists.map(|(lock, elements)| self.fenced.check_final(lock, elements));
        let wrong = wrong.collect::<Verdict>();
        self.note(wrong);
        let verdict = self.jobs.check_final(&BTreeMap::new());
        self.note(verdict);
        self.explain_sightings();
        let mut undecided = Vec::new();
        for registers in [&self.locks, &self.sessions] {
            match registers.verdict_within(SEARCH_STEPS_MAX) {
                Ok(keys) => undecided.extend(keys),
                Err(violation) => {
                    self.broken.get_or_insert(violation);
                }
            }
        }
        (self.broken.clone(), undecided)
    }

    /// Checks that the holders of each lock did not overlap in real time, and that tokens grew.
    fn beliefs_agree(&mut self) -> Verdict {
        self.beliefs.sort_by_key(|belief| belief.since_us);
        let mut holders = OneHolder::default();
        for belief in &self.beliefs {
            let lock = usize::try_from(belief.lock).expect("value fits");
            let Belief {
                client,
                token,
                since_us,
                until_us,
                ..
            } = *belief;
            holders.believes(since_us, lock, client, token, until_us)?;
            self.tokens.believes(lock, token)?;
        }
        Ok(())
    }

    /// Attributes each listed holder that no client knows of to an abandoned acquire. The earliest
    /// candidate is assumed, since it allows the most orders.
    fn explain_sightings(&mut self) {
        for sighting in std::mem::take(&mut self.sightings) {
            if self.granted.contains(&sighting.token) {
                continue;
            }
            let candidates = self.maybes.iter().filter(|maybe| {
                (maybe.lock, maybe.session) == (sighting.lock, sighting.session)
                    && maybe.called_us <= sighting.returned_us
            });
            if let Some(called_us) = candidates.map(|maybe| maybe.called_us).min() {
                self.granted.insert(sighting.token);
                let (old, new) = (ABSENT, sighting.token);
                let granted = unknown(called_us, Action::Swap { old, new });
                self.locks.record(sighting.lock, granted);
                let ended = unknown(called_us, release(sighting.token));
                self.locks.record(sighting.lock, ended);
            }
        }
    }
}

/// The step limit of the linearizability search, per key.
const SEARCH_STEPS_MAX: u64 = 20_000_000;

fn operation((called_us, returned_us): (u64, u64), action: Action) -> Operation {
    Operation {
        called_us,
        returned_us: Some(returned_us),
        action,
    }
}

fn unknown(called_us: u64, action: Action) -> Operation {
    Operation {
        called_us,
        returned_us: None,
        action,
    }
}

fn release(token: u64) -> Action {
    Action::Swap {
        old: token,
        new: ABSENT,
    }
}

fn register(session: i64) -> u64 {
    session.cast_unsigned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A world without servers.
    fn world() -> World {
        let history = History::create(std::path::Path::new("/dev/null")).unwrap();
        World::new(history, Endpoints::new(Vec::new(), None), 1)
    }

    fn found(world: &World) -> Option<&'static str> {
        world.conclude().0.map(|violation| violation.checker)
    }

    #[test]
    fn accepts_a_handoff_after_a_lost_holder_and_a_late_list() {
        let world = world();
        world.granted(0, 1, 5, (0, 10));
        world.listed(0, Some((5, 1)), (11, 12));
        world.abandoned(0, 5, 20);
        world.granted(0, 2, 8, (15, 40));
        world.listed(0, None, (13, 50));
        world.released(0, 8, (60, 70));
        world.listed(0, None, (71, 72));
        assert_eq!(found(&world), None);
    }

    #[test]
    fn finds_two_holders_by_operation_order_and_by_clock() {
        let by_order = world();
        by_order.granted(0, 1, 5, (0, 10));
        by_order.granted(0, 2, 6, (11, 12));
        by_order.released(0, 5, (20, 30));
        assert_eq!(found(&by_order), Some("linearizable"));
        let by_clock = world();
        for (client, token, since_us) in [(1, 5, 10), (2, 6, 19)] {
            by_clock.believed(Belief {
                lock: 0,
                client,
                token,
                since_us,
                until_us: 20,
            });
        }
        assert_eq!(found(&by_clock), Some("one_holder"));
    }

    #[test]
    fn finds_a_second_writer_and_a_barrier_that_opens_for_one() {
        let locks = world();
        for token in [1, 2] {
            let hold = Hold {
                mode: crate::real::holders::Mode::Exclusive,
                token,
                called_us: 0,
                queued_us: 1,
                since_us: 1,
                downgraded_us: None,
                until_us: 2,
            };
            locks.held("a", hold);
        }
        assert_eq!(found(&locks), Some("one_writer"));
        let barriers = world();
        let party = Party {
            generation: 1,
            index: 0,
            called_us: 0,
            returned_us: 1,
        };
        barriers.passed("b", party);
        assert_eq!(found(&barriers), Some("full_barrier"));
    }

    #[test]
    fn reports_operations_that_never_succeeded() {
        let world = world();
        world.completed("barrier", "timed-out", Completion::Fail);
        world.completed("downgrade", "ok", Completion::Ok);
        let missing = world.missing(&["barrier", "downgrade"]);
        assert_eq!(missing, ["barrier", "sharing"]);
    }

    #[test]
    fn finds_a_stale_lock_list() {
        let world = world();
        world.granted(0, 1, 5, (0, 10));
        world.released(0, 5, (20, 30));
        world.listed(0, Some((5, 1)), (31, 32));
        assert_eq!(found(&world), Some("linearizable"));
    }

    #[test]
    fn accepts_an_unknown_holder_only_after_an_abandoned_acquire() {
        let explained = world();
        explained.not_granted(0, 1, 5);
        explained.listed(0, Some((7, 1)), (8, 9));
        explained.granted(0, 2, 8, (10, 11));
        assert_eq!(found(&explained), None);
        let other_session = world();
        other_session.not_granted(0, 2, 5);
        other_session.listed(0, Some((7, 1)), (8, 9));
        assert_eq!(found(&other_session), Some("linearizable"));
    }

    #[test]
    fn finds_a_lost_session_and_one_that_outlives_its_close() {
        let fine = world();
        fine.opened(1, (0, 1));
        fine.saw(1, true, (2, 3));
        fine.closed(1, (4, 5));
        fine.saw(1, false, (6, 7));
        assert_eq!(found(&fine), None);
        let forgotten = world();
        forgotten.opened(1, (0, 1));
        forgotten.saw(1, false, (2, 3));
        forgotten.left(1, 4);
        assert_eq!(found(&forgotten), Some("linearizable"));
        let outlived = world();
        outlived.opened(1, (0, 1));
        outlived.closed(1, (4, 5));
        outlived.saw(1, true, (6, 7));
        assert_eq!(found(&outlived), Some("linearizable"));
    }

    #[test]
    fn fences_old_tokens_and_finds_a_rejected_current_holder() {
        let world = world();
        assert_eq!(world.length(0, 6, 1), Ok(0));
        assert_eq!(world.put(0, 6, 1, (0, 60)), Ok(()));
        assert_eq!(world.put(0, 5, 2, (1, 50)), Err(StaleToken));
        world.rejected(0, 5, false);
        assert_eq!(found(&world), None);
        world.rejected(0, 5, true);
        assert_eq!(found(&world), Some("fenced"));
    }
}
