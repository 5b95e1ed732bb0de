//! Decides whether a queue may grow: within its own limits, and in the space that all share.
//!
//! The rule for that space is [`Room::admits`](conclave_core::space::Room::admits), and `follow_ups`
//! has its only exceptions. An entry without marks is applied by the older rules in `v7`.

mod follow_ups;
mod growth;
mod v7;

use std::borrow::Cow;

use conclave_core::{planted, space::Shares};
use conclave_proto::internal::Job;

use self::growth::Resource;
pub(super) use self::growth::{Gain, Growth};
use super::{
    Error, Rejection, Shortage,
    commands::{Commands, or},
    cost,
    entry::Entry,
    index::JobNumber,
    payload,
    queue_index::QueueIndex,
    settings::JOBS_MAX,
};

/// Waits may always take 1/n of the quota, so that idle workers outlast a shortage.
const QUOTA_PARTS_WAITS: u64 = 128;
/// With a tiny quota, they may take this much.
const WAITS_BYTES_MIN: u64 = 1_000 * cost::WAIT_BYTES;

impl Commands<'_, '_> {
    /// Counts a new job whose record has `bytes` bytes, if there is room. It adds `jobs` jobs: none
    /// if it takes the place of another.
    pub(super) fn make_room_for(
        &self,
        job: &Job,
        (jobs, bytes): (i64, usize),
        growth: &mut Growth,
    ) -> Result<(), Error> {
        let index = self.index.queue(&job.queue);
        let labels = cost::of_labels(&job.group, &job.key, &job.batch, &job.after);
        let indexes = self.count_new_indexes(job, index, growth);
        if let Some(finished) = &mut growth.finished {
            finished.new_labels += labels;
        }
        let overhead = cost::JOB_BYTES + cost::reserved(0) + labels + indexes;
        let gain = Gain {
            jobs,
            bytes: bytes as i64,
            payload: payload::bytes(job).into(),
            overhead: overhead.cast_signed(),
        };
        match self.make_room(&job.queue, index, gain, growth) {
            Err(Error::Full(Shortage::SharedSpace, _))
                if self.context.shares().is_none() && self.only_moves(index, growth) =>
            {
                Ok(())
            }
            made => made,
        }
    }

    /// Counts and returns the size of the indexes that a new job is the first to need.
    fn count_new_indexes(&self, job: &Job, index: Option<&QueueIndex>, growth: &mut Growth) -> u64 {
        let mut bytes = 0;
        if !index.is_some_and(QueueIndex::is_stored) && !growth.by_queue.contains(&job.queue) {
            bytes += cost::QUEUE_BYTES;
            if let Some(finished) = &mut growth.finished {
                finished.moved_indexes += cost::QUEUE_BYTES;
            }
        }
        if !job.group.is_empty() && index.is_none_or(|it| it.group(&job.group).is_none()) {
            bytes += cost::GROUP_BYTES;
            if let Some(finished) =
                (growth.finished.as_mut()).filter(|it| it.groups.contains(&job.group))
            {
                finished.moved_indexes += cost::GROUP_BYTES;
            }
        }
        if !job.batch.is_empty()
            && self.context.shares().is_some()
            && self.index.batches.get(&job.batch).is_none()
            && growth.batches.insert(job.batch.clone())
        {
            bytes += cost::of_batch(&job.batch);
        }
        growth.new_indexes += bytes;
        bytes
    }

    /// Counts a gain of a queue, if there is room for it.
    pub(super) fn make_room(
        &self,
        queue: &str,
        index: Option<&QueueIndex>,
        gain: Gain,
        growth: &mut Growth,
    ) -> Result<(), Error> {
        let gained = match index {
            Some(index) => growth.add(&index.name, gain),
            None => growth.add(&queue.into(), gain),
        };
        let shortage = match self.context.shares() {
            _ if growth.is_unlimited => None,
            _ if exceeds_limits(index, gained) => Some(Shortage::OwnLimit),
            // Follow-up jobs are checked together.
            Some(_) if growth.finished.is_some() => None,
            Some(shares) => (Resource::ALL.into_iter())
                .find(|it| !admits(*it, shares, index, gained, growth))
                .map(|it| self.shortage_of(it, shares)),
            None => self.disk_shortage(index, gain, gained, growth).or_else(|| {
                (!self.has_space(index, gained, growth)).then_some(Shortage::SharedSpace)
            }),
        };
        shortage.map_or(Ok(()), |shortage| match self.context.space() {
            Some(_) => Err(Error::Full(shortage, queue.to_owned())),
            None => Err(Rejection::Full(queue.to_owned()).into()),
        })
    }

    /// The limit that determines the ceiling of a resource.
    fn shortage_of(&self, resource: Resource, shares: Shares<'_>) -> Shortage {
        match resource {
            Resource::State if !shares.is_bound_by_free_space() => Shortage::SharedSpace,
            Resource::Payloads if !self.context.disk_room().is_bound_by_free_space() => {
                Shortage::DiskLimit
            }
            _ => Shortage::FreeSpace,
        }
    }

    /// The part of an error text that replaces `before` in a job: all of it if the job's queue may
    /// grow, and otherwise an [`excerpt`].
    pub(super) fn fitting_error<'e>(
        &self,
        number: JobNumber,
        (before, error): (&str, &'e str),
        growth: &mut Growth,
    ) -> Cow<'e, str> {
        let paid = before.len().max(cost::ERROR_BYTES);
        let may_be_cut = error.len() > paid && self.context.space().is_some();
        let Some(Entry { queue, .. }) = self.index.entry(number).filter(|_| may_be_cut) else {
            return error.into();
        };
        let more = (error.len() - paid) as i64;
        let gained = growth.add(queue, Gain::overhead(more));
        let index = self.index.queue(queue);
        let fits = match self.context.shares() {
            Some(shares) => admits(Resource::State, shares, index, gained, growth),
            None => self.has_space(index, gained, growth),
        };
        if fits || planted!(KeepWholeErrors) {
            return error.into();
        }
        growth.add(queue, Gain::overhead(-more));
        excerpt(error, paid).into()
    }

    /// Whether one more request may wait for jobs. All waits together count as one consumer.
    pub(super) fn has_space_for_wait(&self) -> bool {
        let (size, gain) = (self.index.waits() * cost::WAIT_BYTES, cost::WAIT_BYTES);
        size < WAITS_BYTES_MIN.max(self.context.quota_bytes() / QUOTA_PARTS_WAITS)
            || match self.context.shares() {
                Some(shares) => shares.state().admits(size, gain as i64, gain as i64),
                None => (self.context.space()).is_none_or(|it| it.admits(size, gain, gain)),
            }
    }
}

/// Whether a queue that has `gained` this much in a command is within its threshold.
#[inline]
fn admits(
    resource: Resource,
    shares: Shares<'_>,
    index: Option<&QueueIndex>,
    gained: Gain,
    growth: &Growth,
) -> bool {
    let (gain, total) = (resource.of_gain(&gained), resource.of_command(growth));
    (resource.room(shares)).admits(resource.of_queue(index), gain, total)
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
