//! The timers of all queues.
//!
//! They normally fire in the order of their times. Those of jobs can fall due by the million, so
//! they are kept by queue, which lets [`firing`](crate::queue::commands::firing) serve the queues
//! round-robin.

use std::{collections::BTreeSet, sync::Arc};

use conclave_core::ids::{LogTime, Revision};

use super::{JobNumber, entry::Entry};
use crate::{primitive::earlier, queue::per_queue::QueueHash};

/// The most queues, and the most batches, that are served round-robin at once. Further ones wait
/// until one of those is done, since each firing lists all that take part. Changing it needs a new
/// apply version.
pub(in crate::queue) const ROUND_ROBIN_MAX: usize = 32;

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Timers {
    /// Those of waits, throttled queues and stopping workers.
    pub(in crate::queue) of_workers: BTreeSet<(LogTime, Timer)>,
    pub(in crate::queue) results: BTreeSet<(LogTime, JobNumber)>,
    pub(in crate::queue) finished_batches: BTreeSet<(LogTime, Arc<str>)>,
    /// By the wall clock.
    pub(in crate::queue) schedules: BTreeSet<(u64, String)>,
    jobs_by_log_time: ByQueue,
    jobs_by_wall_clock: ByQueue,
    /// When the first of each queue's [groups](super::groups) is due.
    groups: BTreeSet<(LogTime, Arc<str>)>,
}

/// A timer. Of those with the same time, the lowest fires first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::queue) enum Timer {
    /// A job's current status expires.
    Job(JobNumber),
    /// A wait times out.
    Wait(Revision),
    /// A throttled queue resumes handing out jobs.
    Throttle(Arc<str>),
    /// The retention of a finished job expires.
    Result(JobNumber),
    /// A schedule enqueues a job.
    Schedule(Arc<str>),
    /// The record of one of this queue's groups is due.
    Group(Arc<str>),
    /// The claim with this token gives up its place.
    Stopping(Revision, JobNumber),
    /// A finished batch is forgotten.
    FinishedBatch(Arc<str>),
}

#[derive(Debug, Default, PartialEq)]
struct ByQueue {
    all: BTreeSet<(QueueHash, (u64, JobNumber))>,
    /// The earliest of each queue.
    heads: BTreeSet<(u64, JobNumber)>,
}

impl ByQueue {
    fn set(&mut self, queue: &str, timer: (u64, JobNumber), is_set: bool) {
        let queue = QueueHash::of(queue);
        let before = self.head(queue);
        set(&mut self.all, (queue, timer), is_set);
        if before.is_none_or(|head| timer <= head) {
            before.map(|it| self.heads.remove(&it));
            self.heads.extend(self.head(queue));
        }
    }

    fn head(&self, queue: QueueHash) -> Option<(u64, JobNumber)> {
        let (of, timer) = self.all.range((queue, (0, 0))..).next()?;
        (*of == queue).then_some(*timer)
    }

    fn first(&self, queues: usize) -> impl Iterator<Item = (u64, Timer)> {
        let heads = self.heads.iter().take(queues);
        heads.map(|(due, number)| (*due, Timer::Job(*number)))
    }
}

impl Timers {
    #[inline]
    pub(in crate::queue) fn set_job(&mut self, number: JobNumber, entry: &Entry, is_set: bool) {
        if let Some(due) = entry.due() {
            self.jobs_by_log_time
                .set(&entry.queue, (due, number), is_set);
        }
        if let Some(due_ms) = entry.status.due_ms() {
            self.jobs_by_wall_clock
                .set(&entry.queue, (due_ms, number), is_set);
        }
    }

    /// The later jobs of a queue whose timers are due at the same log time as this one.
    pub(in crate::queue) fn due_with(
        &self,
        queue: &str,
        timer: (LogTime, JobNumber),
    ) -> impl Iterator<Item = JobNumber> {
        let queue = QueueHash::of(queue);
        let due = self
            .jobs_by_log_time
            .all
            .range((queue, timer)..=(queue, (timer.0, JobNumber::MAX)));
        due.map(|(_, (_, number))| *number)
            .filter(move |it| *it != timer.1)
    }

    pub(in crate::queue) fn set_result(&mut self, number: JobNumber, until: LogTime, is_set: bool) {
        set(&mut self.results, (until, number), is_set);
    }

    /// Notes that a queue's groups are first due at another time.
    pub(in crate::queue) fn set_groups_due(
        &mut self,
        queue: &Arc<str>,
        before: Option<LogTime>,
        after: Option<LogTime>,
    ) {
        let timer = |due| (due, Arc::clone(queue));
        if before != after {
            before.map(|due| self.groups.remove(&timer(due)));
            self.groups.extend(after.map(timer));
        }
    }

    #[inline]
    pub(in crate::queue) fn next_due(&self) -> Option<LogTime> {
        let of_jobs = earlier(
            time_of(&self.jobs_by_log_time.heads),
            time_of(&self.results),
        );
        let of_others = earlier(time_of(&self.of_workers), time_of(&self.groups));
        earlier(earlier(of_others, of_jobs), time_of(&self.finished_batches))
    }

    #[inline]
    pub(in crate::queue) fn next_date(&self) -> Option<u64> {
        earlier(
            time_of(&self.jobs_by_wall_clock.heads),
            time_of(&self.schedules),
        )
    }

    /// The earliest due timer. Those by log time come first.
    pub(in crate::queue) fn first_due(&self, now: LogTime, wall_ms: u64) -> Option<Timer> {
        let first = self.by_log_time(now, 1).min();
        Some(first.or_else(|| self.by_wall_clock(wall_ms, 1).min())?.1)
    }

    /// The earliest due timer of each [source](crate::queue::commands::firing).
    pub(in crate::queue) fn due_per_source(
        &self,
        now: LogTime,
        wall_ms: u64,
    ) -> impl Iterator<Item = Timer> {
        let all = self
            .by_log_time(now, ROUND_ROBIN_MAX)
            .chain(self.by_wall_clock(wall_ms, ROUND_ROBIN_MAX));
        all.map(|(_, timer)| timer)
    }

    fn by_log_time(&self, now: LogTime, queues: usize) -> impl Iterator<Item = (u64, Timer)> {
        let result = self
            .results
            .first()
            .map(|(due, number)| (*due, Timer::Result(*number)));
        let all = self
            .jobs_by_log_time
            .first(queues)
            .chain(self.of_workers.first().cloned());
        let groups = self.groups.iter().take(queues);
        let groups = groups.map(|(due, queue)| (*due, Timer::Group(Arc::clone(queue))));
        let batch = self.finished_batches.first();
        let batch = batch.map(|(due, name)| (*due, Timer::FinishedBatch(Arc::clone(name))));
        let all = all.chain(result).chain(groups).chain(batch);
        all.filter(move |(due, _)| *due <= now)
    }

    fn by_wall_clock(&self, wall_ms: u64, queues: usize) -> impl Iterator<Item = (u64, Timer)> {
        let run = |(due, name): &(u64, String)| (*due, Timer::Schedule(name[..].into()));
        let all = self
            .jobs_by_wall_clock
            .first(queues)
            .chain(self.schedules.first().map(run));
        all.filter(move |(due, _)| *due <= wall_ms)
    }
}

fn time_of<T: Ord>(timers: &BTreeSet<(u64, T)>) -> Option<u64> {
    timers.first().map(|(due, _)| *due)
}

pub(super) fn set<T: Ord>(timers: &mut BTreeSet<T>, timer: T, is_set: bool) {
    if is_set {
        timers.insert(timer);
    } else {
        timers.remove(&timer);
    };
}
