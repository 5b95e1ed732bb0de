//! The commands that claim jobs.

use conclave_core::{
    ids::{LogTime, Revision, SessionId},
    limits,
    machine::{Outcome, WaiterId},
};
use conclave_proto::internal::{
    Job, JobState, JobWaiter, QueueTake,
    job_state::{Claimed, State},
};
use prost::Message as _;

use super::{
    Rejection, Reply, Taken,
    claim_order::{Pick, picks},
    commands::{Commands, after},
    one::QueueIndex,
    parking,
    rate::Bucket,
    settings::with_defaults,
    stored,
};
use crate::name::validate_name;

impl Commands<'_, '_> {
    /// Claims ready jobs, or starts waiting for some.
    pub(super) fn take(
        &mut self,
        session: SessionId,
        request: u64,
        take: QueueTake,
    ) -> Result<Outcome<Reply>, Rejection> {
        validate_name(&take.queue).map_err(Rejection::Invalid)?;
        // Allowed above the quota, since claiming jobs is what drains a queue.
        self.context.gives_back();
        if self.room(session) == 0 {
            return Err(Rejection::TooManyJobs);
        }
        let index = self.index.queue(&take.queue);
        let is_try = take.wait_ms == Some(0);
        // Jobs that are ready now may belong to requests that have waited longer.
        if is_try || !index.is_some_and(QueueIndex::has_deliverable_jobs) {
            let taken = self.claim_ready(&take.queue, session, take.max, take.timeout_ms);
            if !taken.is_empty() || is_try {
                return Ok(Outcome::Done(Reply::Taken(taken)));
            }
        }
        if index.is_some_and(QueueIndex::is_crowded) {
            return Err(Rejection::TooManyWaits);
        }
        let revision = self.context.records.revision();
        let key = stored::wait_key(revision);
        let now = self.context.now();
        let wait = JobWaiter {
            queue: take.queue,
            max: take.max,
            timeout_ms: take.timeout_ms,
            request: if request == 0 { take.tag } else { request },
            wait_until_ms: take.wait_ms.map_or(0, |wait_ms| after(now, wait_ms)),
            calls: parking::first_calls(self.context, request, take.tag),
            is_parked: false,
        };
        let value = wait.encode_to_vec().into();
        self.context.records.put(key.clone(), value, bound(session));
        Ok(Outcome::Waiting(WaiterId { revision, key }))
    }

    /// Ends the wait of a disconnected client.
    pub(super) fn gone(&mut self, tag: u64) {
        if let Some(revision) = self.index.tagged(tag) {
            self.context.records.delete(&stored::wait_key(revision));
        }
    }

    /// Hands ready jobs to the longest-waiting request and ends its wait. If this entry has used up
    /// its work budget or the rate limit is reached, throttles the queue and returns `None`.
    pub(super) fn hand_over(&mut self, queue: &str, wait: Revision) -> Option<Vec<Taken>> {
        if let Some(until) = self.throttle_deadline(queue) {
            let until = until.to_be_bytes().to_vec();
            let key = stored::throttle_key(queue);
            self.context.records.put(key, until.into(), None);
            return None;
        }
        let wait = self.context.view().records.get(&stored::wait_key(wait));
        let wait = wait.expect("every indexed wait has a record");
        let JobWaiter {
            max, timeout_ms, ..
        } = stored::wait(wait);
        let session = wait.lease.unwrap_or(SessionId(0));
        let taken = self.claim_ready(queue, session, max, timeout_ms);
        self.context.records.delete(&wait.key);
        Some(taken)
    }

    fn throttle_deadline(&self, queue: &str) -> Option<LogTime> {
        let view = self.context.view();
        match Bucket::of(self.index.policy(queue)) {
            Some(bucket) if bucket.tokens(view, queue) == 0 => Some(bucket.next_token(view, queue)),
            _ => self.context.is_busy().then(|| after(self.context.now(), 0)),
        }
    }

    fn claim_ready(
        &mut self,
        queue: &str,
        session: SessionId,
        max: u32,
        timeout_ms: u64,
    ) -> Vec<Taken> {
        let Some(index) = self.index.queue(queue).filter(|index| !index.is_paused()) else {
            return Vec::new();
        };
        // Only turns need the newest number.
        let newest = index.ordering().fair().then(|| self.newest());
        let token = self.context.records.revision();
        let ready = picks(self.index, index, (newest.unwrap_or(0), token));
        #[cfg(feature = "plants")]
        let ready = {
            let mut ready: Vec<_> = ready.collect();
            if conclave_core::planted!(TakeTheNewestJob) {
                ready.reverse();
            }
            ready.into_iter()
        };
        // Leaves time for the other commands of this entry.
        let max = match self.context.is_busy() {
            true => 1,
            false => (max.max(1) as usize).min(limits::JOBS_TAKEN_MAX),
        };
        let (policy, view) = (index.policy(), self.context.view());
        let bucket = Bucket::of(policy);
        let tokens = bucket.map_or(max, |bucket| bucket.tokens(view, queue));
        let max = max
            .min(tokens)
            .min(index.free_claims())
            .min(self.room(session));
        let mut bytes = 0;
        let mut taken = Vec::new();
        for pick in ready.take(max) {
            let number = pick.number;
            let job = self.context.records.get(&stored::job_key(number));
            let job = job.expect("every indexed job has a record").clone();
            bytes += job.value.len();
            if bytes > limits::JOBS_TAKEN_BYTES_MAX && !taken.is_empty() {
                break;
            }
            let job = with_defaults(stored::job(&job), policy);
            let state = self.claim(&pick, &job, session, timeout_ms);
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
        taken
    }

    /// How many more jobs a session may claim. Bounded because its end releases them all at once.
    fn room(&self, session: SessionId) -> usize {
        let has = match session.0 {
            0 => 0,
            _ => self.context.view().records.bound_to(session),
        };
        limits::SESSION_JOBS_MAX.saturating_sub(has)
    }

    fn claim(&mut self, pick: &Pick, job: &Job, session: SessionId, timeout_ms: u64) -> JobState {
        let before = self.state(pick.number);
        let state = JobState {
            turn: pick.turn,
            attempts: before.attempts.saturating_add(1),
            state: Some(State::Claimed(Claimed {
                token: self.context.records.revision(),
                until_ms: self.after_or_zero(timeout_ms),
                deadline_ms: self.after_or_zero(job.attempt_timeout_ms),
            })),
            ..before
        };
        self.write(pick.number, &state, bound(session));
        if let Some(successor) = pick.successor.filter(|_| pick.turn.is_some()) {
            let stamped = JobState {
                turn: pick.turn,
                ..self.state(successor)
            };
            self.rewrite_unclaimed(successor, stamped);
        }
        state
    }
}

fn bound(session: SessionId) -> Option<SessionId> {
    (session.0 != 0).then_some(session)
}
