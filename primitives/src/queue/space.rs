//! Decides whether a queue may grow: within its own limits, and in the space that all share.
//!
//! [`conclave_core::space`] explains the rule with an example. This file has the questions that
//! commands ask, and passes each to the [generation of rules](Rules) that the entry calls for. Today's
//! answers are in `threshold`, and `follow_ups` has their only exceptions. `v7` and `v6` are frozen.

mod follow_ups;
mod growth;
mod threshold;
mod trim;
mod v6;
mod v7;

use std::borrow::Cow;

use conclave_core::{planted, space::Rules};
use conclave_proto::internal::{FinishedJob, Job, NewJob, QueueTake};

pub(super) use self::growth::{Gain, Growth};
use super::{
    Numbers, Rejection,
    commands::{Commands, or, settings::JOBS_MAX},
    cost,
    index::{JobNumber, entry::Entry, jobs_of_queue::QueueIndex},
    payload,
    per_queue::QueueHash,
};

/// Waits may always take 1/n of the quota, so that idle workers outlast a shortage. That makes
/// 32,768 waits by default, and takes little from jobs. Changing it needs a new apply version.
const WAITS_QUOTA_DIVISOR: u64 = 128;
/// With a tiny quota, waits may take this much, since that fraction would admit too few workers.
/// Changing it needs a new apply version.
const WAITS_BYTES_MIN: u64 = 1_000 * cost::WAIT_BYTES;

impl Commands<'_, '_> {
    /// Counts a new job whose record has `bytes` bytes, if there is room. It adds `jobs` jobs: none
    /// if it takes the place of another.
    pub(super) fn make_room_for(
        &self,
        job: &Job,
        jobs: i64,
        bytes: usize,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        let index = self.index.queue(&job.queue);
        let labels = cost::of_labels(&job.group, &job.key, &job.batch, &job.after);
        let indexes = self.count_new_indexes(job, index, growth);
        if let Some(finished) = &mut growth.finished {
            finished.new_label_bytes += labels;
        }
        let overhead = cost::JOB_BYTES + cost::reserved(0) + labels + indexes;
        let gain = Gain {
            jobs,
            bytes: bytes as i64,
            payload: payload::bytes(job).into(),
            overhead: overhead.cast_signed(),
        };
        match self.context.rules() {
            Rules::Current(shares) => self.admit_job(shares, job, index, gain, growth),
            Rules::V7(space) => self.admit_job_v7(space, &job.queue, index, gain, growth),
            Rules::V6 => v6::admit(&job.queue, index, gain, growth),
        }
    }

    /// Counts and returns the size of the indexes that a new job is the first to need.
    fn count_new_indexes(&self, job: &Job, index: Option<&QueueIndex>, growth: &mut Growth) -> u64 {
        let mut bytes = 0;
        if !index.is_some_and(QueueIndex::is_stored) && !growth.by_queue.contains(&job.queue) {
            bytes += cost::QUEUE_BYTES;
            if let Some(finished) = &mut growth.finished {
                finished.replacement_index_bytes += cost::QUEUE_BYTES;
            }
        }
        if !job.group.is_empty() && index.is_none_or(|it| it.group(&job.group).is_none()) {
            let record = index.map_or(0, |index| index.unused_reserve(&job.group));
            bytes += cost::GROUP_BYTES + record;
            if let Some(finished) = &mut growth.finished {
                finished.reserved_bytes += record.cast_signed();
                if finished.groups.contains(&job.group) {
                    finished.replacement_index_bytes += cost::GROUP_BYTES;
                }
            }
        }
        growth.new_indexes += bytes;
        bytes
    }

    /// Counts any other gain of a queue, if there is room for it.
    pub(super) fn make_room(
        &self,
        queue: &str,
        index: Option<&QueueIndex>,
        gain: Gain,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        match self.context.rules() {
            Rules::Current(shares) => self.admit(shares, queue, index, gain, growth),
            Rules::V7(space) => self.admit_v7(space, queue, index, gain, growth),
            Rules::V6 => v6::admit(queue, index, gain, growth),
        }
    }

    /// Fails if the jobs of a put, which had room one by one, have none together.
    pub(super) fn check_whole_put(&self, growth: &Growth) -> Result<(), Rejection> {
        match self.context.rules() {
            Rules::Current(_) | Rules::V7(_) => Ok(()),
            Rules::V6 => v6::check_half_of_quota(self.context, growth),
        }
    }

    /// Whether no queue may grow, whatever its size.
    pub(super) fn forbids_growth(&self) -> bool {
        match self.context.rules() {
            Rules::Current(_) | Rules::V7(_) => self.context.view().system.is_out_of_space(),
            Rules::V6 => v6::forbids_growth(self.context),
        }
    }

    /// Enqueues the jobs of a report that has finished these.
    pub(super) fn put_after(
        &mut self,
        finished: &[JobNumber],
        jobs: Vec<NewJob>,
        growth: &mut Growth,
    ) -> Result<Numbers, Rejection> {
        match self.context.rules() {
            Rules::Current(shares) if !finished.is_empty() => {
                self.put_follow_ups(self.rooms(shares), finished, jobs, growth)
            }
            Rules::Current(_) | Rules::V7(_) | Rules::V6 => self.put_all(jobs, growth),
        }
    }

    /// Makes room for a finished job that is stored under this key, or else drops its result.
    pub(super) fn fit_result(&mut self, key: &[u8], finished: &mut FinishedJob) {
        match self.context.rules() {
            Rules::Current(shares) => {
                self.fit_result_into(shares.state_of_majority(), key, finished)
            }
            Rules::V7(space) => self.fit_result_v7(Some(space), key, finished),
            Rules::V6 => self.fit_result_v7(None, key, finished),
        }
    }

    /// Makes room among the results for the record of a finished batch. Returns whether it did.
    pub(super) fn fit_finished_batch(&mut self, bytes: u64) -> bool {
        let fits = match self.context.rules() {
            Rules::Current(shares) => {
                self.make_room_for_result(shares.state_of_majority(), QueueHash::BATCHES, bytes)
            }
            // Only the first entries of a new leader can lack marks.
            Rules::V7(_) | Rules::V6 => true,
        };
        self.result_changes.added_bytes += bytes * u64::from(fits);
        fits
    }

    /// The part of an error text that replaces `before` in a job: all of it if the job's queue may
    /// grow, and otherwise an [`excerpt`].
    pub(super) fn fitting_error<'e>(
        &self,
        number: JobNumber,
        before: &str,
        error: &'e str,
        growth: &mut Growth,
    ) -> Cow<'e, str> {
        let paid = before.len().max(cost::ERROR_BYTES);
        let Some(Entry { queue, .. }) = self.index.entry(number).filter(|_| error.len() > paid)
        else {
            return error.into();
        };
        let index = self.index.queue(queue);
        let more = (error.len() - paid) as i64;
        let gain = Gain::overhead(more);
        let fits = match self.context.rules() {
            Rules::Current(shares) => {
                threshold::admits_error(shares, index, growth.add(queue, gain), growth)
            }
            Rules::V7(space) => v7::has_space(space, index, growth.add(queue, gain), growth),
            Rules::V6 => true,
        };
        if fits || planted!(KeepWholeErrors) {
            return error.into();
        }
        growth.add(queue, Gain::overhead(-more));
        excerpt(error, paid).into()
    }

    /// Whether the saved progress of all jobs, which counts as one consumer, may grow by `gain`.
    pub(super) fn has_space_for_progress(&self, gain: i64) -> bool {
        let size = self.index.progress.bytes();
        let more = gain.max(0).cast_unsigned();
        planted!(LetProgressGrow)
            || match self.context.rules() {
                Rules::Current(shares) => shares.state_of_majority().admits(size, gain, gain),
                Rules::V7(space) => space.admits(size, more, more),
                Rules::V6 => !self.forbids_growth(),
            }
    }

    /// Whether this take may wait for jobs. All waits together count as one consumer.
    pub(super) fn has_space_for_wait(&self, take: &QueueTake) -> bool {
        let size = self.index.wait_bytes();
        if size < WAITS_BYTES_MIN.max(self.context.quota_bytes() / WAITS_QUOTA_DIVISOR) {
            return true;
        }
        let gain = self.index.new_wait_bytes(&take.queue, &take.more_queues);
        match self.context.rules() {
            Rules::Current(shares) => shares.state().admits(size, gain as i64, gain as i64),
            Rules::V7(space) => space.admits(size, gain, gain),
            Rules::V6 => true,
        }
    }
}

/// At most `bytes` of a longer text. Errors start with their cause, but tracebacks end with it.
fn excerpt(text: &str, bytes: usize) -> String {
    const GAP: &str = "...";
    let start = &text[..text.floor_char_boundary(bytes * 3 / 8)];
    let rest = bytes - start.len() - GAP.len();
    let end = &text[text.ceil_char_boundary(text.len() - rest)..];
    [start, GAP, end].concat()
}

fn exceeds_limits(index: Option<&QueueIndex>, gained: Gain) -> bool {
    let settings = index.and_then(|index| index.settings.as_ref());
    let jobs_max = or(settings.map_or(0, |it| it.jobs_max()), JOBS_MAX);
    let bytes_max = or(settings.map_or(0, |it| it.bytes_max()), u64::MAX);
    let (jobs, bytes) = index.map_or((0, 0), |index| (index.len() as u64, index.total_bytes()));
    let is_over = |old: u64, more: i64, max| more > 0 && old.saturating_add_signed(more) > max;
    is_over(jobs, gained.jobs, jobs_max) || is_over(bytes, gained.bytes + gained.payload, bytes_max)
}
