//! The settings of a queue: their defaults, and the command that changes them.

use conclave_core::{
    apply_version::{DEFAULT_HALT_SINCE, QUEUE_POLICIES_SINCE},
    limits, planted,
};
use conclave_proto::internal::{
    Job, Queue, QueueConfigure, QueueOrdering, QueuePolicy, RateChange,
};
use prost::Message as _;

use super::{Commands, or};
use crate::{
    name::validate_name,
    queue::{
        Rejection,
        conflict::{check_settings, excludes_halting},
        cost,
        index::jobs_of_queue::QueueIndex,
        rate::{self, Bucket},
        space::{Gain, Growth},
        stored,
    },
};

/// The default job limit of a queue. At about 1 KB per job, a queue without workers then stops at
/// half of the default quota. Changing it needs a new apply version.
pub(in crate::queue) const JOBS_MAX: u64 = 1_000_000;
/// The default number of attempts. With the default backoff they span about half a day, so a job
/// outlasts a long outage, but one that always fails is dead-lettered. Changing it needs a new
/// apply version.
const ATTEMPTS_MAX: u32 = 25;
/// The default pause after a first failure, which doubles with each further one. It retries a
/// passing failure soon, without spinning. Changing it needs a new apply version.
const BACKOFF_MS: u64 = 1_000;
/// The default limit of that pause, and so about the longest that a job waits once the cause of its
/// failures is fixed. Changing it needs a new apply version.
const BACKOFF_MS_MAX: u64 = 60 * 60 * 1_000;

/// The effective settings, with defaults for unset ones.
pub(in crate::queue) fn effective_settings(settings: Queue, apply_version: u32) -> Queue {
    let backoff_ms = or(settings.backoff_ms(), BACKOFF_MS);
    let longest_ms = if apply_version >= QUEUE_POLICIES_SINCE {
        backoff_ms.max(BACKOFF_MS_MAX)
    } else {
        BACKOFF_MS_MAX
    };
    let policy = settings.policy.unwrap_or_default();
    let bucket = Bucket::of(policy);
    let ordering = settings.ordering.unwrap_or_default();
    Queue {
        attempts_max: Some(or(settings.attempts_max(), ATTEMPTS_MAX)),
        backoff_ms: Some(backoff_ms),
        jobs_max: Some(or(settings.jobs_max(), JOBS_MAX)),
        paused: Some(settings.paused()),
        bytes_max: Some(settings.bytes_max()),
        waiting_ms_max: Some(settings.waiting_ms_max()),
        dead_ms_max: Some(settings.dead_ms_max()),
        policy: Some(QueuePolicy {
            backoff_ms_max: Some(or(policy.backoff_ms_max(), longest_ms)),
            jitter_percent: Some(policy.jitter_percent()),
            attempt_timeout_ms: Some(policy.attempt_timeout_ms()),
            result_kept_ms: Some(policy.result_kept_ms()),
            concurrency_max: Some(policy.concurrency_max()),
            rate_max: Some(policy.rate_max()),
            rate_period_ms: Some(bucket.map_or(0, |bucket| bucket.period_ms)),
            burst_max: Some(bucket.map_or(0, |bucket| bucket.burst)),
        }),
        ordering: Some(QueueOrdering {
            halt_on_dead: Some(
                ordering.halt_on_dead() || halts_by_default(&settings, apply_version),
            ),
            group_concurrency: Some(ordering.group_concurrency().max(1)),
            fair: Some(ordering.fair()),
            unordered: Some(ordering.unordered()),
        }),
        group_rate: Some(rate::effective(settings.group_rate.unwrap_or_default())),
        ..Queue::default()
    }
}

/// Whether the groups of a queue halt at a dead job although it has not set `halt_on_dead`. Turns and
/// rates show that they stand for tenants, whose jobs do not depend on each other.
pub(in crate::queue) fn halts_by_default(settings: &Queue, apply_version: u32) -> bool {
    let ordering = settings.ordering.unwrap_or_default();
    let has_tenants = ordering.fair() || settings.group_rate.is_some_and(|it| it.rate_max() != 0);
    apply_version >= DEFAULT_HALT_SINCE
        && ordering.halt_on_dead.is_none()
        && !has_tenants
        && excludes_halting(settings).is_none()
        && !planted!(NeverHaltByDefault)
}

/// How many attempts a job has in a queue with these settings.
pub(in crate::queue) fn attempts_max(job: &Job, settings: Option<&Queue>) -> u32 {
    let of_queue = settings.map_or(0, Queue::attempts_max);
    or(job.attempts_max, or(of_queue, ATTEMPTS_MAX))
}

/// Applies a queue's defaults to a job.
pub(in crate::queue) fn with_defaults(job: Job, policy: QueuePolicy) -> Job {
    Job {
        attempt_timeout_ms: or(job.attempt_timeout_ms, policy.attempt_timeout_ms()),
        result_kept_ms: or(job.result_kept_ms, policy.result_kept_ms()),
        ..job
    }
}

impl Commands<'_, '_> {
    pub(in crate::queue) fn configure(
        &mut self,
        configure: QueueConfigure,
    ) -> Result<(), Rejection> {
        let queue = &configure.queue;
        validate_name(queue).map_err(Rejection::Invalid)?;
        let before = self.index.settings(queue);
        let mut settings = merged(configure.settings.unwrap_or_default(), before);
        let policy = settings.policy.unwrap_or_default();
        if (1..or(settings.backoff_ms(), BACKOFF_MS)).contains(&policy.backoff_ms_max()) {
            return Err(Rejection::BackoffAboveMax);
        }
        check_settings(queue, &settings)?;
        let index = self.index.queue(queue);
        self.make_room_for_queue(queue, &mut Growth::default())?;
        self.change_group_rate(queue, &before, &mut settings)?;
        if index.is_some() {
            // Allowed above the quota: a paused queue may fill it, and must be resumed to drain.
            self.context.gives_back();
        }
        self.record_settings(queue, before, settings);
        self.change_rate(queue, Bucket::of(policy));
        let value = settings.encode_to_vec().into();
        self.context
            .records
            .put(stored::queue_key(queue), value, None);
        Ok(())
    }

    /// Stores the default settings of a queue that has none, so that it exists even when empty.
    pub(super) fn create_queue(
        &mut self,
        queue: &str,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        let key = stored::queue_key(queue);
        if self.context.records.get(&key).is_none() {
            self.make_room_for_queue(queue, growth)?;
            self.context.records.put_slices(&key, &[], None);
        }
        Ok(())
    }

    /// Counts the index and the settings of a queue that is not stored yet.
    fn make_room_for_queue(&self, queue: &str, growth: &mut Growth) -> Result<(), Rejection> {
        let index = self.index.queue(queue);
        if index.is_some_and(QueueIndex::is_stored) {
            return Ok(());
        }
        let bytes = cost::QUEUE_BYTES + limits::RECORD_OVERHEAD_BYTES + queue.len() as u64;
        self.make_room(queue, index, Gain::overhead(bytes.cast_signed()), growth)
    }

    /// If the new settings have another group rate, notes that in them, which makes the records of
    /// the [groups](crate::queue::index::groups) due. A first rate needs space for those records.
    fn change_group_rate(
        &self,
        queue: &str,
        old: &Queue,
        new: &mut Queue,
    ) -> Result<(), Rejection> {
        let bucket = |settings: &Queue| settings.group_rate.and_then(Bucket::of_group);
        if bucket(old) == bucket(new) {
            return Ok(());
        }
        let index = self.index.queue(queue);
        let reserved = index.map_or(0, |index| index.groups.counts().unrecorded_cost);
        if bucket(old).is_none() && reserved != 0 {
            let gain = Gain::overhead(reserved.cast_signed());
            self.make_room(queue, index, gain, &mut Growth::default())?;
        }
        let changes = old.group_rate_change.map_or(0, |change| change.number);
        new.group_rate_change = Some(RateChange {
            number: changes.saturating_add(1),
            // Timers that are due at 0 would all fire in one entry.
            time_ms: self.context.now().max(1),
        });
        Ok(())
    }
}

fn merged(new: Queue, old: Queue) -> Queue {
    let policy = |new: QueuePolicy| {
        let old = old.policy.unwrap_or_default();
        QueuePolicy {
            backoff_ms_max: new.backoff_ms_max.or(old.backoff_ms_max),
            jitter_percent: new.jitter_percent.or(old.jitter_percent),
            attempt_timeout_ms: new.attempt_timeout_ms.or(old.attempt_timeout_ms),
            result_kept_ms: new.result_kept_ms.or(old.result_kept_ms),
            concurrency_max: new.concurrency_max.or(old.concurrency_max),
            rate_max: new.rate_max.or(old.rate_max),
            rate_period_ms: new.rate_period_ms.or(old.rate_period_ms),
            burst_max: new.burst_max.or(old.burst_max),
        }
    };
    let ordering = |new: QueueOrdering| {
        let old = old.ordering.unwrap_or_default();
        QueueOrdering {
            halt_on_dead: new.halt_on_dead.or(old.halt_on_dead),
            group_concurrency: new.group_concurrency.or(old.group_concurrency),
            fair: new.fair.or(old.fair),
            // `unordered` is stored only if it is on.
            unordered: new.unordered.or(old.unordered).filter(|is_on| *is_on),
        }
    };
    Queue {
        attempts_max: new.attempts_max.or(old.attempts_max),
        backoff_ms: new.backoff_ms.or(old.backoff_ms),
        jobs_max: new.jobs_max.or(old.jobs_max),
        paused: new.paused.or(old.paused),
        bytes_max: new.bytes_max.or(old.bytes_max),
        waiting_ms_max: new.waiting_ms_max.or(old.waiting_ms_max),
        dead_ms_max: new.dead_ms_max.or(old.dead_ms_max),
        policy: new.policy.map(policy).or(old.policy),
        ordering: new.ordering.map(ordering).or(old.ordering),
        group_rate: rate::merged(new.group_rate, old.group_rate),
        group_rate_change: old.group_rate_change,
        ..Queue::default()
    }
}
