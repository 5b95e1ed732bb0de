//! The commands that claim jobs.

use std::collections::BTreeMap;

use conclave_core::{
    apply_version::SUSPECT_LIMITS_SINCE,
    ids::{LogTime, Revision, SessionId},
    limits,
    machine::{Outcome, WaiterId},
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
        Error, Rejection, Reply, Taken,
        index::{
            JobNumber,
            claim_order::{Pick, picks},
            group::Group,
            jobs_of_queue::QueueIndex,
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

impl Commands<'_, '_> {
    /// Claims ready jobs, or starts waiting for some.
    pub(in crate::queue) fn take(
        &mut self,
        session: SessionId,
        request: u64,
        take: QueueTake,
    ) -> Result<Outcome<Reply>, Error> {
        validate_name(&take.queue).map_err(Rejection::Invalid)?;
        // Allowed above the quota, since claiming jobs is what drains a queue.
        self.context.gives_back();
        if self.room(session) == 0 {
            return Err(Rejection::TooManyJobs.into());
        }
        let index = self.index.queue(&take.queue);
        let is_try = take.wait_ms == Some(0);
        // Jobs that are ready now may belong to requests that have waited longer.
        if is_try || !index.is_some_and(QueueIndex::has_deliverable_jobs) {
            let taker = Taker {
                session,
                max: take.max,
                timeout_ms: take.timeout_ms,
                has_suspect: take.has_suspect,
                held: take.held,
            };
            let taken = self.claim_ready(&take.queue, taker).unwrap_or_default();
            if !taken.is_empty() || is_try {
                return Ok(Outcome::Done(Reply::Taken(taken)));
            }
        }
        if index.is_some_and(QueueIndex::is_at_waiter_limit) || !self.has_space_for_wait() {
            return Err(Rejection::TooManyWaits.into());
        }
        let key = stored::wait_key(self.context.records.revision());
        let now = self.context.now();
        let wait = JobWaiter {
            queue: take.queue,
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
        let taker = Taker {
            session: wait.lease.unwrap_or(SessionId(0)),
            max: waiter.max,
            timeout_ms: waiter.timeout_ms,
            has_suspect: waiter.has_suspect,
            held: waiter.held,
        };
        let Some(taken) = self.claim_ready(queue, taker) else {
            self.throttle(queue, after(self.context.now(), WITHHELD_PAUSE_MS));
            return None;
        };
        self.context.records.delete(&wait.key);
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
            Some(bucket) if bucket.tokens(view, queue) == 0 => Some(bucket.next_token(view, queue)),
            _ => self.context.is_busy().then(|| after(self.context.now(), 0)),
        }
    }

    /// Claims the next jobs. `None` if the first one fails an assertion.
    fn claim_ready(&mut self, queue: &str, taker: Taker) -> Option<Vec<Taken>> {
        let Some(index) = self.index.queue(queue).filter(|index| !index.is_paused()) else {
            return Some(Vec::new());
        };
        // Only the turns of a fair queue need the newest job number.
        let newest = index.ordering().fair().then(|| self.newest());
        let token = self.context.records.revision();
        let load = SuspectLoad::reported(taker.has_suspect, taker.held);
        let load = load
            .or_else(|| self.index.suspect_load(taker.session))
            .or(Some(SuspectLoad::NONE));
        let ready = picks(self.index, index, newest.unwrap_or(0), token, load);
        #[cfg(feature = "plants")]
        let ready = {
            let mut ready: Vec<_> = ready.collect();
            if conclave_core::planted!(TakeTheNewestJob) {
                ready.reverse();
            }
            ready.into_iter()
        };
        // Leaves time for the other commands of this entry.
        let max = if self.context.is_busy() {
            1
        } else {
            (taker.max.max(1) as usize).min(limits::JOBS_TAKEN_MAX)
        };
        let policy = index.policy();
        let view = self.context.view();
        let bucket = Bucket::of(policy);
        let tokens = bucket.map_or(max, |bucket| bucket.tokens(view, queue));
        let max = max
            .min(tokens)
            .min(index.free_claims())
            .min(self.room(taker.session));
        let mut bytes = 0;
        let mut taken = Vec::with_capacity(max.min(index.counts().ready));
        let mut started = BTreeMap::new();
        for pick in ready.take(max) {
            let number = pick.number;
            let (mut job, before, size) = match self.claimable(index, number, &mut started) {
                Some(claimable) => claimable,
                None if taken.is_empty() => return None,
                None => break,
            };
            describe_status(&mut job, number, &before, self.index, view);
            bytes += size + job.progress().len();
            if bytes > limits::JOBS_TAKEN_BYTES_MAX && !taken.is_empty() {
                break;
            }
            let mut job = with_defaults(job, policy);
            let state = self.claim(&pick, &job, before, taker);
            let version = view.system.apply_version();
            describe_attempt(&mut job, &state, index.settings.as_ref(), version);
            job.started_ms = state.started_ms;
            job.awaited = state.awaited;
            taken.push(Taken {
                number,
                token: self.context.records.revision(),
                attempt: state.attempts,
                job: Some(job),
            });
        }
        if let Some(bucket) = bucket.filter(|_| !taken.is_empty()) {
            self.spend(bucket, queue, taken.len());
        }
        if taker.session.0 == 0 && !taken.is_empty() && self.has_version(SUSPECT_LIMITS_SINCE) {
            self.store_worker(queue, &taken, taker.held.unwrap_or_default());
        }
        Some(taken)
    }

    /// Stores in the claims of a worker without a session what would be lost with them. That does not
    /// matter in a first attempt.
    fn store_worker(&mut self, queue: &str, taken: &[Taken], held: HeldJobs) {
        let only = held.only.filter(|claim| {
            let is_of_queue = self
                .index
                .find(claim.number)
                .is_some_and(|it| it.0 == queue);
            is_of_queue && self.claimed(Some(*claim)).is_ok()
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

    /// The records and size of a job that the index offers, unless they contradict it. `started`
    /// counts this request's claims by group, which the index does not have yet.
    fn claimable(
        &self,
        queue: &QueueIndex,
        number: JobNumber,
        started: &mut BTreeMap<String, usize>,
    ) -> Option<(Job, JobState, usize)> {
        let record = self.context.records.get(&stored::job_key(number));
        check(record.is_some(), "an indexed job has a record", number);
        let (job, size) = record.map(|it| (stored::job(it), it.value.len()))?;
        let size = size + payload::bytes(&job) as usize;
        let state = self.state(number);
        let group = queue.group(&job.group).map(|group| {
            let started = started.entry(job.group.clone()).or_default();
            *started += 1;
            (group, *started)
        });
        may_start(number, &job, &state, group).then_some((job, state, size))
    }

    /// How many more jobs a session may claim. Bounded because its end releases them all at once.
    fn room(&self, session: SessionId) -> usize {
        let has = match session.0 {
            0 => 0,
            _ => self.context.view().records.bound_to(session),
        };
        limits::SESSION_JOBS_MAX.saturating_sub(has)
    }

    fn claim(&mut self, pick: &Pick, job: &Job, before: JobState, taker: Taker) -> JobState {
        let mut state = JobState {
            attempts: before.attempts.saturating_add(1),
            state: Some(State::Claimed(Claimed {
                token: self.context.records.revision(),
                until_ms: self.after_or_zero(taker.timeout_ms),
                deadline_ms: self.after_or_zero(job.attempt_timeout_ms),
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
    let claims = group.map_or(0, |(group, added)| group.claims() + added);
    let has_room = claims <= job.group_concurrency.max(1) as usize;
    check(is_ready, "a job is due and unclaimed", number)
        && check(is_released, "a held job does not start", number)
        && check(!is_halted, "no job overtakes a halting one", number)
        && check(has_room, "a group is within its concurrency", number)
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
