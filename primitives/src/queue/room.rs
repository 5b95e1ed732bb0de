//! Decides whether a queue may grow: within its own limits, and in the space that all share.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use conclave_core::{limits, planted};
use conclave_proto::internal::Job;

use super::{
    Error, Rejection, Shortage,
    commands::{Commands, or},
    cost,
    entry::Entry,
    index::JobNumber,
    payload,
    per_queue::PerQueue,
    queue_index::QueueIndex,
    settings::JOBS_MAX,
};

/// Waits may always take 1/n of the quota, so that idle workers outlast a shortage.
const QUOTA_PARTS_WAITS: u64 = 128;
/// With a tiny quota, they may take this much.
const WAITS_BYTES_MIN: u64 = 1_000 * cost::WAIT_BYTES;

/// How a command changes the sizes of queues.
#[derive(Default)]
pub(super) struct Growth {
    /// Whether to ignore the size limits of queues.
    is_unlimited: bool,
    /// The schedule that enqueues the jobs, and its run time.
    pub(super) schedule: String,
    pub(super) scheduled_ms: u64,
    by_queue: PerQueue<Arc<str>, Gain>,
    /// What all queues have gained in projected size.
    projected: i64,
    /// The part of that for new queues and groups, whose removal is never counted.
    new_indexes: u64,
    /// The unique keys that jobs have taken, by queue.
    pub(super) keys: BTreeMap<(String, String), JobNumber>,
}

/// A change in the size of one queue.
#[derive(Clone, Copy, Default)]
pub(super) struct Gain {
    pub(super) jobs: i64,
    /// The values of the job records.
    pub(super) bytes: i64,
    /// Their payloads.
    pub(super) payload: i64,
    /// The projected size, apart from `bytes`.
    pub(super) overhead: i64,
}

impl Growth {
    pub(super) fn unlimited() -> Self {
        Self {
            is_unlimited: true,
            ..Self::default()
        }
    }

    pub(super) fn scheduled(schedule: &str, scheduled_ms: u64) -> Self {
        Self {
            schedule: schedule.to_owned(),
            scheduled_ms,
            ..Self::default()
        }
    }

    /// Adds to a queue's gain, and returns its total so far.
    pub(super) fn add(&mut self, queue: &Arc<str>, gain: Gain) -> Gain {
        let gained = self.by_queue.of(queue);
        gained.jobs += gain.jobs;
        gained.bytes += gain.bytes;
        gained.payload += gain.payload;
        gained.overhead += gain.overhead;
        self.projected += gain.bytes + gain.overhead;
        *gained
    }

    /// Whether the state does not grow.
    pub(super) fn adds_nothing(&self) -> bool {
        self.adds_nothing_to(|_| true)
    }

    /// Whether the selected queues, taken together, do not grow.
    fn adds_nothing_to(&self, is_selected: impl Fn(&str) -> bool) -> bool {
        let size = |it: &Gain| it.jobs * limits::RECORD_OVERHEAD_BYTES.cast_signed() + it.bytes;
        self.sum(is_selected, size) <= 0
    }

    fn sum(&self, is_selected: impl Fn(&str) -> bool, size: impl Fn(&Gain) -> i64) -> i64 {
        let selected = self.by_queue.iter().filter(|(queue, _)| is_selected(queue));
        selected.map(|(_, gain)| size(gain)).sum()
    }
}

impl Gain {
    /// A change of the projected size alone.
    pub(super) fn overhead(bytes: i64) -> Self {
        Self {
            overhead: bytes,
            ..Self::default()
        }
    }
}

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
        let mut indexes = 0;
        if !index.is_some_and(QueueIndex::is_stored) && !growth.by_queue.contains(&job.queue) {
            indexes += cost::QUEUE_BYTES;
        }
        if !job.group.is_empty() && index.is_none_or(|it| it.group(&job.group).is_none()) {
            indexes += cost::GROUP_BYTES;
        }
        growth.new_indexes += indexes;
        let overhead = cost::JOB_BYTES + cost::reserved(0) + labels + indexes;
        let gain = Gain {
            jobs,
            bytes: bytes as i64,
            payload: payload::bytes(job).into(),
            overhead: overhead.cast_signed(),
        };
        match self.make_room(&job.queue, index, gain, growth) {
            Err(Error::Full(Shortage::SharedSpace, _)) if self.only_moves(index, growth) => Ok(()),
            made => made,
        }
    }

    /// Whether the command only moves jobs, from queues that are at least as large as `to`. That lets
    /// pipelines and cycles run without any room. If jobs could move to a larger queue, a stage
    /// without workers would take all the room, one job at a time. So would new labels, as long as
    /// there is room to lose.
    fn only_moves(&self, to: Option<&QueueIndex>, growth: &Growth) -> bool {
        let size = |index: Option<&QueueIndex>| index.map_or(0, QueueIndex::size);
        let is_large = |queue: &str| size(self.index.queue(queue)) >= size(to);
        let adds_labels = growth.projected > growth.new_indexes.cast_signed();
        let has_room = self.context.space().is_some_and(|space| space.room() > 0);
        growth.adds_nothing()
            && !(adds_labels && has_room)
            && (growth.adds_nothing_to(is_large) || planted!(LetAStuckStageGrow))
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
        let shortage = if growth.is_unlimited {
            return Ok(());
        } else if exceeds_limits(index, gained) {
            Shortage::OwnLimit
        } else if let Some(shortage) = self.disk_shortage(index, gain, gained, growth) {
            shortage
        } else if !self.has_space(index, gained, growth) {
            Shortage::SharedSpace
        } else {
            return Ok(());
        };
        Err(match self.context.space() {
            Some(_) => Error::Full(shortage, queue.to_owned()),
            None => Rejection::Full(queue.to_owned()).into(),
        })
    }

    /// Why the disk has no room for a gain, with which the queue has `gained` this much in all. As
    /// with the quota, jobs may move to a queue that is no larger than the one that they leave.
    fn disk_shortage(
        &self,
        index: Option<&QueueIndex>,
        gain: Gain,
        gained: Gain,
        growth: &Growth,
    ) -> Option<Shortage> {
        let room = self.context.disk_room();
        if gain.payload > 0 && !room.admits_move(payload_bytes(index)) {
            return Some(Shortage::FreeSpace);
        }
        // Records reach the disk too, with each checkpoint, but a pipeline must still drain.
        let counts_records = room.is_full() && growth.sum(|_| true, |it| it.jobs) > 0;
        let on_disk = |it: &Gain| it.payload + if counts_records { it.bytes } else { 0 };
        let gain = u64::try_from(on_disk(&gained)).ok().filter(|it| *it > 0)?;
        let size = |index: Option<&QueueIndex>| index.map_or(0, QueueIndex::total_bytes);
        let is_large = |queue: &str| size(self.index.queue(queue)) >= size(index);
        let total = growth.sum(|_| true, on_disk);
        let is_admitted = room.admits(payload_bytes(index), gain, total.max(0).cast_unsigned())
            || total <= 0 && growth.sum(is_large, on_disk) <= 0;
        (!is_admitted).then(|| match room.is_bound_by_free_space() {
            true => Shortage::FreeSpace,
            false => Shortage::DiskLimit,
        })
    }

    fn has_space(&self, index: Option<&QueueIndex>, gained: Gain, growth: &Growth) -> bool {
        let (Some(space), gain @ 1..) = (self.context.space(), gained.bytes + gained.overhead)
        else {
            return true;
        };
        let (size, total) = (index.map_or(0, QueueIndex::size), growth.projected.max(0));
        space.admits(size, gain.cast_unsigned(), total.cast_unsigned())
    }

    /// Up to apply version 6, no queue grows once the records take half of the quota.
    pub(super) fn check_half_of_quota(&self, growth: &Growth) -> Result<(), Error> {
        let applies = self.is_at_half_of_quota();
        match growth.by_queue.iter().next() {
            Some((queue, _)) if applies && !growth.is_unlimited && !growth.adds_nothing() => {
                Err(Rejection::Full(queue.to_owned()).into())
            }
            _ => Ok(()),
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
        if self.has_space(self.index.queue(queue), gained, growth) || planted!(KeepWholeErrors) {
            return error.into();
        }
        growth.add(queue, Gain::overhead(-more));
        excerpt(error, paid).into()
    }

    /// Whether one more request may wait for jobs. All waits together count as one consumer.
    pub(super) fn has_space_for_wait(&self) -> bool {
        let size = self.index.waits() * cost::WAIT_BYTES;
        size < WAITS_BYTES_MIN.max(self.context.quota_bytes() / QUOTA_PARTS_WAITS)
            || (self.context.space())
                .is_none_or(|space| space.admits(size, cost::WAIT_BYTES, cost::WAIT_BYTES))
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

fn payload_bytes(index: Option<&QueueIndex>) -> u64 {
    index.map_or(0, |it| it.payload_bytes)
}

fn exceeds_limits(index: Option<&QueueIndex>, gained: Gain) -> bool {
    let settings = index.and_then(|index| index.settings.as_ref());
    let jobs_max = or(settings.map_or(0, |it| it.jobs_max()), JOBS_MAX);
    let bytes_max = or(settings.map_or(0, |it| it.bytes_max()), u64::MAX);
    let (jobs, bytes) = index.map_or((0, 0), |index| (index.len() as u64, index.total_bytes()));
    let is_over = |old: u64, more: i64, max| more > 0 && old.saturating_add_signed(more) > max;
    is_over(jobs, gained.jobs, jobs_max) || is_over(bytes, gained.bytes + gained.payload, bytes_max)
}
