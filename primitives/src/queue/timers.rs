//! The timers of all queues.

use std::{collections::BTreeSet, sync::Arc};

use conclave_core::ids::{LogTime, Revision};

use super::{entry::Entry, index::JobNumber};

#[derive(Debug, Default, PartialEq)]
pub(super) struct Timers {
    pub(super) log_time: BTreeSet<(LogTime, Timer)>,
    pub(super) wall_clock: BTreeSet<(u64, WallClockTimer)>,
}

/// A log-time timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A job's current status expires.
    Job(JobNumber),
    /// A wait times out.
    Wait(Revision),
    /// A throttled queue resumes handing out jobs.
    Rest(Arc<str>),
    /// The retention of a finished job expires.
    Result(JobNumber),
}

/// A wall-clock timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WallClockTimer {
    /// A job becomes ready.
    Job(JobNumber),
    /// A schedule enqueues a job.
    Schedule(String),
}

impl Timers {
    pub(super) fn insert_job(&mut self, number: JobNumber, entry: &Entry) {
        if let Some(due) = entry.due() {
            self.log_time.insert((due, Timer::Job(number)));
        }
        if let Some(due_ms) = entry.status.due_ms() {
            (self.wall_clock).insert((due_ms, WallClockTimer::Job(number)));
        }
    }

    pub(super) fn remove_job(&mut self, number: JobNumber, entry: &Entry) {
        if let Some(due) = entry.due() {
            self.log_time.remove(&(due, Timer::Job(number)));
        }
        if let Some(due_ms) = entry.status.due_ms() {
            (self.wall_clock).remove(&(due_ms, WallClockTimer::Job(number)));
        }
    }
}
