//! Decides whether a job is retried after a backoff or dead-lettered after an unsuccessful attempt.

use conclave_core::{
    apply_version::{
        QUEUE_POLICIES_SINCE, STRICT_ATTEMPTS_SINCE, SUSPECT_LIMITS_SINCE, SUSPECTS_SINCE,
        TIMEOUT_SPREAD_SINCE,
    },
    planted,
    system::System,
};
use conclave_proto::internal::{
    JobState, Queue,
    job_state::{Dead, State},
};

use super::{after, replace::restarted, settings::effective_settings, stored_date_ms};
use crate::queue::{
    index::{Index, JobNumber},
    legacy,
    suspects::{self, Loss},
};

/// The error of a job whose attempt has timed out.
pub const TIMED_OUT: &str = "the attempt timed out";

/// The error of a job whose claim ended with its session.
pub(in crate::queue) const WORKER_LOST: &str = "its worker was lost";

/// The number of distinct jitter values, which is enough to spread out the retries of jobs that
/// failed together. It must be a power of two. Changing it needs a new apply version.
const SPREAD: u64 = 1 << 10;

/// The retry rules for one job, as of the entry being applied.
pub(in crate::queue) struct Retries<'a> {
    number: JobNumber,
    settings: Queue,
    system: &'a System,
}

impl<'a> Retries<'a> {
    pub(in crate::queue) fn of(index: &Index, number: JobNumber, system: &'a System) -> Self {
        let entry = index.entry(number);
        let queue = entry.map_or("", |entry| &entry.queue);
        let mut settings = effective_settings(index.settings(queue), system.apply_version());
        if let Some(entry) = entry {
            if entry.attempts_max() != 0 {
                settings.attempts_max = Some(entry.attempts_max());
            }
            // A dead job that halts its group or belongs to a batch never expires, since deleting it
            // would start the jobs that wait for it.
            if entry.halts() || !entry.batch().is_empty() {
                settings.dead_ms_max = None;
            }
        }
        Self {
            number,
            settings,
            system,
        }
    }

    /// The state after a failed attempt. Without `delay_ms`, the queue's backoff applies.
    pub(in crate::queue) fn failed(
        &self,
        state: JobState,
        error: &str,
        delay_ms: Option<u64>,
    ) -> JobState {
        let max = self.settings.attempts_max();
        let max = max.saturating_add(planted!(RunAJobOnceMore).into());
        if state.attempts >= max || state.restart.is_some() {
            return self.failed_permanently(state, error);
        }
        let until_ms = match delay_ms.unwrap_or_else(|| self.jittered_ms(state.attempts)) {
            0 => 0,
            delay_ms => after(self.system.log_time(), delay_ms),
        };
        let mut state = JobState {
            failures: self.counted(state.failures),
            error: error.to_owned(),
            state: Some(State::WaitsUntilMs(until_ms)),
            suspect_until_ms: 0,
            losses: suspects::cleared(state.losses),
            ..state
        };
        self.isolate_last_attempt(&mut state);
        state
    }

    /// Makes a waiting job a [suspect](suspects) with the limit 1 if it has lost a worker before, and
    /// has one attempt left.
    pub(in crate::queue) fn isolate_last_attempt(&self, state: &mut JobState) {
        if let Some(losses) = state.losses.as_mut().filter(|it| it.has_lost_worker)
            && state.attempts.saturating_add(1) >= self.settings.attempts_max()
            && !planted!(RiskALastAttempt)
        {
            losses.suspect_limit = 1;
        }
    }

    /// The state after an attempt has timed out. Its backoff is lengthened by up to 100 %, within the
    /// maximum.
    ///
    /// If a job crashes its worker, all attempts of that worker may time out together, before its
    /// session expires. With equal backoffs they would meet that job again, until all are dead. A
    /// shorter backoff would part them too, but would make jobs outlast less of an outage.
    pub(in crate::queue) fn timed_out(&self, state: JobState) -> JobState {
        let mut delay_ms = self.jittered_ms(state.attempts);
        if planted!(ShortenTheWaitAfterATimeout) {
            delay_ms -= part(delay_ms, self.number);
        } else if self.system.apply_version() >= TIMEOUT_SPREAD_SINCE {
            let longer_ms = delay_ms.saturating_add(part(delay_ms, self.number));
            delay_ms = longer_ms.min(self.longest_ms());
        }
        self.failed(state, TIMED_OUT, Some(delay_ms))
    }

    /// The state after a claim ended without a report. The job may become a [suspect](suspects).
    pub(in crate::queue) fn lost(&self, mut state: JobState, error: &str, loss: Loss) -> JobState {
        let version = self.system.apply_version();
        let max = self.settings.attempts_max();
        let delay_ms = self.after_loss_ms(state.attempts);
        let limit = loss.next_limit(&state);
        let is_replaced = state.restart.is_some();
        if version >= STRICT_ATTEMPTS_SINCE && !planted!(ReturnALastAttempt) {
            state.losses.get_or_insert_default().has_lost_worker = true;
        } else if version >= SUSPECT_LIMITS_SINCE {
            legacy::return_last_attempt_v10(&mut state, loss, max);
        }
        let mut state = self.failed(state, error, Some(delay_ms));
        if let Some(State::WaitsUntilMs(due)) = state.state.filter(|_| !is_replaced) {
            if (SUSPECTS_SINCE..SUSPECT_LIMITS_SINCE).contains(&version) {
                let due = due.max(self.system.log_time());
                state.suspect_until_ms = legacy::suspect_until_v8(state.attempts, max, due);
            } else if version >= SUSPECT_LIMITS_SINCE && limit != 0 {
                state.losses.get_or_insert_default().suspect_limit = limit;
                self.isolate_last_attempt(&mut state);
            }
        }
        state
    }

    /// After its first attempt a lost job is retried at once, after later ones with one to two times
    /// the backoff. The job itself may be killing its workers, and the pseudo-random delay keeps it
    /// from running with the same jobs each time.
    fn after_loss_ms(&self, attempts: u32) -> u64 {
        let backoff_ms = match attempts {
            0 | 1 => 0,
            attempts => self.backoff_ms(attempts),
        };
        let more_ms = part(backoff_ms, self.number);
        match backoff_ms.saturating_add(more_ms) {
            delay_ms if delay_ms > self.longest_ms() && self.has_policies() => {
                self.longest_ms() - more_ms / 2
            }
            delay_ms => delay_ms,
        }
    }

    /// The state after the final failed attempt of a body: dead, unless it was replaced.
    pub(in crate::queue) fn failed_permanently(&self, state: JobState, error: &str) -> JobState {
        let failures = self.counted(state.failures);
        let state = JobState { failures, ..state };
        match state.restart {
            Some(_) => restarted(state),
            None => self.dead(state, error),
        }
    }

    /// The state of a job that is dead-lettered now.
    pub(in crate::queue) fn dead(&self, state: JobState, error: &str) -> JobState {
        let since_ms = self.system.log_time();
        let until_ms = match self.settings.dead_ms_max() {
            0 => 0,
            dead_ms_max => after(since_ms, dead_ms_max),
        };
        JobState {
            deaths: self.counted(state.deaths),
            error: error.to_owned(),
            state: Some(State::Dead(Dead { since_ms, until_ms })),
            finished_ms: stored_date_ms(self.system),
            suspect_until_ms: 0,
            losses: suspects::cleared(state.losses),
            ..state
        }
    }

    fn backoff_ms(&self, attempts: u32) -> u64 {
        let doubled = 2_u64.saturating_pow(attempts.saturating_sub(1));
        let backoff_ms = self.settings.backoff_ms().saturating_mul(doubled);
        backoff_ms.min(self.longest_ms())
    }

    /// Jitter only shortens the backoff, so that the maximum holds.
    fn jittered_ms(&self, attempts: u32) -> u64 {
        let backoff_ms = self.backoff_ms(attempts);
        let percent = self.settings.policy.unwrap_or_default().jitter_percent();
        let most_ms = u128::from(backoff_ms) * u128::from(percent.min(100)) / 100;
        let seed = self.number.wrapping_mul(u64::from(attempts));
        backoff_ms - part(most_ms as u64, seed)
    }

    fn longest_ms(&self) -> u64 {
        self.settings.policy.unwrap_or_default().backoff_ms_max()
    }

    fn counted(&self, count: u32) -> u32 {
        count.saturating_add(self.has_policies().into())
    }

    fn has_policies(&self) -> bool {
        self.system.apply_version() >= QUEUE_POLICIES_SINCE
    }
}

/// A pseudo-random fraction of `ms`, uncorrelated between adjacent seeds.
fn part(ms: u64, seed: u64) -> u64 {
    let spread = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SPREAD.ilog2());
    (u128::from(ms) * u128::from(spread) / u128::from(SPREAD)) as u64
}
