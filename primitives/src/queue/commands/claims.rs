//! The commands that claim jobs.
//!
//! A take can name several queues. The index does not change during a command, so [`Claims`] carries
//! from one queue to the next what the take has used up. It thus gets the same jobs as one take for
//! each queue.

use std::collections::BTreeMap;

use conclave_core::{
    apply_version::SUSPECT_LIMITS_SINCE,
    ids::{LogTime, Revision, SessionId},
    limits,
    machine::{Outcome, WaiterId},
    planted,
};
use conclave_proto::internal::{
    HeldJobs, Job, JobState, JobWaiter, QueueTake,
    job_state::{Claimed, State},
};

use super::{Commands, after, parking, settings::with_defaults, stored_date_ms};
use crate::{
    invariant::check,
    name::validate_name,
    queue::{
        Rejection, Reply, Taken,
        index::{
            JobNumber,
            claim_order::{Pick, picks},
            group::Group,
            jobs_of_queue::QueueIndex,
            waits::named,
        },
        payload,
        queries::describe_status,
        rate::Bucket,
        status::Status,
        stored,
        suspects::{self, Loss, SuspectLoad, describe_attempt},
    },
};

/// How long a queue pauses when its next job is withheld, so that workers do not spin. Changing it
/// needs a new apply version.
const WITHHELD_PAUSE_MS: u64 = 1_000;

/// Who asks for jobs, as in a take or its wait.
#[derive(Clone, Copy)]
struct Taker {
    session: SessionId,
    max: u32,
    timeout_ms: u64,
    has_suspect: bool,
    held: Option<HeldJobs>,
}

/// What one take has claimed so far.
struct Claims {
    taker: Taker,
    taken: Vec<Taken>,
    /// How many jobs it may claim in all.
    max: usize,
    bytes: usize,
    /// The suspects of its worker, including those in `taken`.
    load: SuspectLoad,
}

/// The records of a job that may be claimed, and its size in a response.
struct Claimable {
    job: Job,
    state: JobState,
    bytes: usize,
}

impl Claims {
    /// Whether it has claimed a job of this queue. The server rejects a repeated name, but applying
    /// must be safe with any command.
    fn has_visited(&self, queue: &str) -> bool {
        let mut jobs = self.taken.iter().flat_map(|taken| &taken.job);
        jobs.any(|job| job.queue == queue)
    }
}

impl Commands<'_, '_> {
    /// Claims ready jobs, or starts waiting for some.
    pub(in crate::queue) fn take(
        &mut self,
        session: SessionId,
        request: u64,
        take: QueueTake,
    ) -> Result<Outcome<Reply>, Rejection> {
        let names = || named(&take.queue, &take.more_queues);
        names()
            .try_for_each(validate_name)
            .map_err(Rejection::Invalid)?;
        // Allowed above the quota, since claiming jobs is what drains a queue.
        self.context.gives_back();
        let mut claims = self.begin_claims(Taker {
            session,
            max: take.max,
            timeout_ms: take.timeout_ms,
            has_suspect: take.has_suspect,
            held: take.held,
        });
        if claims.max == 0 {
            return Err(Rejection::TooManyJobs);
        }
        let is_try = take.wait_ms == Some(0);
        let index = self.index;
        let mut is_crowded = false;
        for queue in names().filter_map(|name| index.queue(name)) {
            is_crowded |= queue.is_at_waiter_limit();
            // Jobs that are ready now may belong to requests that have waited longer.
            if is_try || !queue.has_deliverable_jobs() {
                self.claim_ready(queue, &mut claims);
            }
            if claims.taken.len() == claims.max {
                break;
            }
        }
        if !claims.taken.is_empty() || is_try {
            return Ok(Outcome::Done(Reply::Taken(
                self.end_claims(claims, names()),
            )));
        }
        if is_crowded || !self.has_space_for_wait(&take) {
            return Err(Rejection::TooManyWaits);
        }
        let key = stored::wait_key(self.context.records.revision());
        let now = self.context.now();
        let wait = JobWaiter {
            queue: take.queue,
            more_queues: planted!(WaitOnlyInTheFirstQueue, Vec::new(), take.more_queues),
            max: take.max,
            timeout_ms: take.timeout_ms,
            request: if request == 0 { take.tag } else { request },
            wait_until_ms: take.wait_ms.map_or(0, |wait_ms| after(now, wait_ms)),
            calls: parking::first_calls(self.context, request, take.tag),
            is_parked: false,
            has_suspect: take.has_suspect,
            held: take.held,
        };
        let records = &mut self.context.records;
        records.put_message(&key, &wait, bound(session));
        let record = records.get(&key).expect("just written");
        Ok(Outcome::Waiting(WaiterId::of(record)))
    }

    /// Ends the wait of a disconnected client.
    pub(in crate::queue) fn end_disconnected_wait(&mut self, tag: u64) {
        if let Some(revision) = self.index.tagged(tag) {
            self.context.records.delete(&stored::wait_key(revision));
        }
    }

    /// Hands ready jobs to the longest-waiting request and ends its wait. If this entry has used up
    /// its work budget or the rate limit is reached, throttles the queue and returns `None`.
    pub(in crate::queue) fn hand_over(
        &mut self,
        queue: &str,
        wait: Revision,
    ) -> Option<Vec<Taken>> {
        if let Some(until) = self.throttle_deadline(queue) {
            self.throttle(queue, until);
            return None;
        }
        let wait = self.context.view().records.get(&stored::wait_key(wait));
        let wait = wait.expect("every indexed wait has a record");
        let waiter = stored::wait(wait);
        let mut claims = self.begin_claims(Taker {
            session: wait.lease.unwrap_or(SessionId(0)),
            max: waiter.max,
            timeout_ms: waiter.timeout_ms,
            has_suspect: waiter.has_suspect,
            held: waiter.held,
        });
        // Only from this queue, since the jobs of its others may belong to older waits.
        let index = self.index.queue(queue).expect("a matched queue is indexed");
        if !self.claim_ready(index, &mut claims) {
            self.throttle(queue, after(self.context.now(), WITHHELD_PAUSE_MS));
            return None;
        }
        let taken = self.end_claims(claims, named(&waiter.queue, &waiter.more_queues));
        if !(planted!(ServeAWaitTwice) && queue != waiter.queue) {
            self.context.records.delete(&wait.key);
        }
        Some(taken)
    }

    fn throttle(&mut self, queue: &str, until: LogTime) {
        let key = stored::throttle_key(queue);
        let until = until.to_be_bytes();
        self.context.records.put_slices(&key, &until, None);
    }

    fn throttle_deadline(&self, queue: &str) -> Option<LogTime> {
        let view = self.context.view();
        match Bucket::of(self.index.policy(queue)) {
            Some(bucket) if bucket.tokens(view, queue) == 0 => {
                Some(bucket.level_of_queue(view, queue).next_token())
            }
            _ => self.context.is_busy().then(|| after(self.context.now(), 0)),
        }
    }

    fn begin_claims(&self, taker: Taker) -> Claims {
        // Leaves time for the other commands of this entry.
        let max = if self.context.is_busy() {
            1
        } else {
            (taker.max.max(1) as usize).min(limits::JOBS_TAKEN_MAX)
        };
        let load = SuspectLoad::reported(taker.has_suspect, taker.held);
        let load = load.or_else(|| self.index.suspect_load(taker.session));
        Claims {
            taker,
            taken: Vec::new(),
            max: max.min(self.room(taker.session)),
            bytes: 0,
            load: load.unwrap_or(SuspectLoad::NONE),
        }
    }

    /// Claims the next jobs of a queue. Returns `false` if the first one fails an assertion.
    fn claim_ready(&mut self, queue: &QueueIndex, claims: &mut Claims) -> bool {
        if queue.ready().is_empty() || queue.is_paused() || claims.has_visited(&queue.name) {
            return true;
        }
        if planted!(CountSuspectsPerQueue) {
            claims.load = self.begin_claims(claims.taker).load;
        }
        // Only the turns of a fair queue need the newest job number.
        let is_fair = queue.ordering().fair();
        let newest = if is_fair { self.newest() } else { 0 };
        let token = self.context.records.revision();
        let view = self.context.view();
        let ready = picks(
            self.index,
            queue,
            newest,
            token,
            view.now,
            Some(claims.load),
        );
        #[cfg(feature = "plants")]
        let ready = {
            let mut ready: Vec<_> = ready.collect();
            if planted!(TakeTheNewestJob) {
                ready.reverse();
            }
            ready.into_iter()
        };
        let first = claims.taken.len();
        let bucket = Bucket::of(queue.policy());
        let tokens = bucket.map_or(usize::MAX, |bucket| bucket.tokens(view, &queue.name));
        let max = (claims.max - first).min(tokens).min(queue.free_claims());
        claims.taken.reserve_exact(max.min(queue.ready().len()));
        let mut started = BTreeMap::new();
        for pick in ready.take(max) {
            let Some(job) = self.claimable(queue, pick.number, &mut started) else {
                if claims.taken.len() == first {
                    return false;
                }
                break;
            };
            if !self.add_claim(queue, &pick, job, claims) {
                claims.max = claims.taken.len();
                break;
            }
        }
        let taken = &claims.taken[first..];
        if let Some(bucket) = bucket.filter(|_| !taken.is_empty()) {
            self.spend(bucket, &queue.name, taken.len());
        }
        if queue.groups.may_have_rates() {
            self.spend_group_tokens(queue, taken);
        }
        true
    }

    /// Claims a job, and returns whether it did. It does not if the response would get too large.
    #[inline]
    fn add_claim(
        &mut self,
        queue: &QueueIndex,
        pick: &Pick,
        claimable: Claimable,
        claims: &mut Claims,
    ) -> bool {
        let Claimable {
            mut job,
            state,
            bytes,
        } = claimable;
        let view = self.context.view();
        describe_status(&mut job, pick.number, &state, self.index, view);
        claims.bytes += bytes + job.progress().len();
        if claims.bytes > limits::JOBS_TAKEN_BYTES_MAX && !claims.taken.is_empty() {
            return false;
        }
        let mut job = with_defaults(job, queue.policy());
        let state = self.claim(queue, pick, &job, state, claims.taker);
        let version = view.system.apply_version();
        describe_attempt(&mut job, &state, queue.settings.as_ref(), version);
        if job.suspect_limit != 0 {
            claims.load.add(job.suspect_limit);
        }
        job.started_ms = state.started_ms;
        job.awaited = state.awaited;
        claims.taken.push(Taken {
            number: pick.number,
            token: self.context.records.revision(),
            attempt: state.attempts,
            job: Some(job),
        });
        true
    }

    /// Returns the jobs of a take that has named these queues.
    fn end_claims<'n>(
        &mut self,
        claims: Claims,
        queues: impl Iterator<Item = &'n str>,
    ) -> Vec<Taken> {
        let Claims { taker, taken, .. } = claims;
        if taker.session.0 == 0 && !taken.is_empty() && self.has_version(SUSPECT_LIMITS_SINCE) {
            self.store_worker(queues, &taken, taker.held.unwrap_or_default());
        }
        taken
    }

    /// Stores in the claims of a worker without a session what would be lost with them. That does not
    /// matter in a first attempt.
    fn store_worker<'n>(
        &mut self,
        mut queues: impl Iterator<Item = &'n str>,
        taken: &[Taken],
        held: HeldJobs,
    ) {
        let only = held.only.filter(|claim| {
            let found = self.index.find(claim.number);
            let is_named = found.is_some_and(|(queue, _)| queues.any(|name| name == queue));
            is_named && self.claimed(Some(*claim)).is_ok()
        });
        let suspects = taken.iter().flat_map(|it| &it.job).filter(|it| it.suspect);
        let loss = Loss {
            jobs: held.jobs + taken.len() as u32,
            suspects: held.suspects + suspects.count() as u32,
        };
        let retried = taken.iter().filter(|it| it.attempt > 1).map(|it| it.number);
        for number in retried.chain(only.map(|it| it.number)) {
            let mut state = self.state(number);
            loss.store_in(&mut state);
            self.rewrite_claimed(number, &state);
        }
    }

    /// A job that the index offers, unless its records contradict that. `started`
    /// counts this request's claims by group, which the index does not have yet.
    fn claimable(
        &self,
        queue: &QueueIndex,
        number: JobNumber,
        started: &mut BTreeMap<String, usize>,
    ) -> Option<Claimable> {
        let record = self.context.records.get(&stored::job_key(number));
        check(record.is_some(), "an indexed job has a record", number);
        let (job, size) = record.map(|it| (stored::job(it), it.value.len()))?;
        let bytes = size + payload::bytes(&job) as usize;
        let state = self.state(number);
        let group = queue.group(&job.group).map(|group| {
            let started = started.entry(job.group.clone()).or_default();
            *started += 1;
            (group, *started)
        });
        may_start(number, &job, &state, group).then_some(Claimable { job, state, bytes })
    }

    /// How many more jobs a session may claim. Bounded because its end releases them all at once.
    fn room(&self, session: SessionId) -> usize {
        let has = match session.0 {
            0 => 0,
            _ => self.context.view().records.bound_to(session),
        };
        limits::SESSION_JOBS_MAX.saturating_sub(has)
    }

    fn claim(
        &mut self,
        queue: &QueueIndex,
        pick: &Pick,
        job: &Job,
        before: JobState,
        taker: Taker,
    ) -> JobState {
        let concurrency_max = queue.policy().concurrency_max();
        let mut state = JobState {
            attempts: before.attempts.saturating_add(1),
            state: Some(State::Claimed(Claimed {
                token: self.context.records.revision(),
                until_ms: self.after_or_zero(taker.timeout_ms),
                deadline_ms: self.after_or_zero(job.attempt_timeout_ms),
                keeps_place: self.keeps_place(job, concurrency_max, taker.session),
            })),
            started_ms: stored_date_ms(self.context.view().system),
            ..before
        };
        if self.has_version(SUSPECT_LIMITS_SINCE) {
            suspects::start_counting(&mut state, self.context.now());
        }
        self.write_claim(pick, &mut state, bound(taker.session));
        state
    }
}

/// Asserts what the index promises about a job that it offers. Its group comes with the number of
/// claims that this request adds, including this one.
fn may_start(
    number: JobNumber,
    job: &Job,
    state: &JobState,
    group: Option<(&Group, usize)>,
) -> bool {
    let status = match state.state {
        Some(_) => Status::of(state),
        None => Status::of_new(job),
    };
    let is_ready = status == Status::Ready;
    let is_released = state.released.count_ones() as usize == job.after.len();
    let halted_by = group.and_then(|(group, _)| group.halted_by());
    let is_halted = !job.unordered && halted_by.is_some_and(|dead| dead < number);
    let claims = group.map_or(0, |(group, added)| group.places_taken() + added);
    let is_always_exclusive = || job.halt_on_dead && !job.halts_by_default;
    let own = group.and_then(|(group, _)| group.own_concurrency(is_always_exclusive));
    let has_room = claims <= own.unwrap_or(job.group_concurrency).max(1) as usize;
    let must_wait = group.is_some_and(|(group, _)| group.must_wait());
    check(is_ready, "a job is due and unclaimed", number)
        && check(is_released, "a held job does not start", number)
        && check(!is_halted, "no job overtakes a halting one", number)
        && check(has_room, "a group is within its concurrency", number)
        && check(!must_wait, "a group is not paused or at its rate", number)
}

fn bound(session: SessionId) -> Option<SessionId> {
    (session.0 != 0).then_some(session)
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::job_state::Dead;

    use super::*;
    use crate::queue::index::entry::Entry;

    fn in_state(state: State) -> JobState {
        JobState {
            state: Some(state),
            ..JobState::default()
        }
    }

    /// A halting group whose job 1 has this state.
    fn group_behind(state: State) -> Group {
        let job = Job {
            halt_on_dead: true,
            ..Job::default()
        };
        let mut group = Group::default();
        group.insert(1, &Entry::new("q".into(), &job, Some(&in_state(state))));
        group
    }

    #[test]
    fn a_job_that_must_not_start_is_withheld_without_a_panic() {
        let (job, new) = (Job::default(), JobState::default());
        let claimed = State::Claimed(Claimed::default());
        assert!(may_start(2, &job, &new, None));
        assert!(!may_start(2, &job, &in_state(claimed), None));
        let delayed = Job {
            not_before_ms: 7,
            ..Job::default()
        };
        assert!(!may_start(2, &delayed, &new, None));
        let held = Job {
            after: vec!["b".to_owned()],
            ..Job::default()
        };
        assert!(!may_start(2, &held, &new, None));
        for ahead in [claimed, State::Dead(Dead::default())] {
            assert!(!may_start(2, &job, &new, Some((&group_behind(ahead), 1))));
        }
        assert!(may_start(2, &job, &new, Some((&Group::default(), 1))));
        assert!(!may_start(2, &job, &new, Some((&Group::default(), 2))));
    }
}
