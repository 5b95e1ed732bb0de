//! Indexes the requests that wait for jobs.
//!
//! A take that names `mail` and `reports` waits in both. It has one record, which is entered in the
//! [`Waiters`] of each queue. Whatever ends or parks the wait changes that record, and so acts on all
//! of its queues.

use std::{collections::BTreeMap, iter};

use conclave_core::{
    ids::Revision, keyspace::Record, limits, machine::WaiterId, planted, records::Records,
};
use conclave_proto::internal::JobWaiter;

use super::{
    Effect, Index,
    timers::Timer,
    waiters::{Accepts, Waiters},
};
use crate::queue::{
    cost,
    stored::{self, WAITS},
    suspects::SuspectLoad,
};

/// What is known about the waits of all queues together.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Waits {
    /// The sum of their [costs](cost::of_wait).
    bytes: u64,
    /// How many queues have waits that name other queues too, and how many such waits they have.
    shared_queues: u64,
    shared_entries: u64,
    /// The waits of requests without an ID, by tag.
    tagged: BTreeMap<u64, Revision>,
}

impl Waits {
    /// What the waits for several queues add to the projected size beyond their records.
    pub(super) fn uncounted_bytes(&self) -> u64 {
        self.shared_queues * cost::QUEUE_BYTES + self.shared_entries * cost::WAIT_ENTRY_BYTES
    }
}

/// The queues of a take or a wait, in order.
pub(in crate::queue) fn named<'a>(
    first: &'a str,
    more: &'a [String],
) -> impl Iterator<Item = &'a str> {
    iter::once(first).chain(more.iter().map(String::as_str))
}

impl Index {
    pub(super) fn add_wait(&mut self, record: &Record) {
        let wait = stored::wait(record);
        let revision = record.create_revision;
        self.waits.bytes += cost::of_wait(&wait.queue, &wait.more_queues);
        if wait.wait_until_ms != 0 {
            let timer = (wait.wait_until_ms, Timer::Wait(revision));
            self.timers.of_workers.insert(timer);
        }
        if wait.request > limits::REQUEST_NUMBER_MAX {
            self.waits.tagged.insert(wait.request, revision);
        }
        self.set_wait(record, &wait);
    }

    pub(super) fn remove_wait(&mut self, record: &Record) -> Effect {
        let wait = stored::wait(record);
        let revision = record.create_revision;
        self.waits.bytes -= cost::of_wait(&wait.queue, &wait.more_queues);
        let timer = (wait.wait_until_ms, Timer::Wait(revision));
        self.timers.of_workers.remove(&timer);
        self.waits.tagged.remove(&wait.request);
        let is_shared = !wait.more_queues.is_empty();
        self.change_waiters(&wait, |waiters| waiters.remove(revision, is_shared));
        Effect::WaitEnded(WaiterId::of(record))
    }

    /// Indexes the waits of the sessions that have gained or lost a suspect. Must follow updates.
    #[inline]
    pub(in crate::queue) fn reindex_waits(&mut self, records: &Records) {
        while let Some(session) = self.suspects.changed.pop() {
            for record in records.of_session_under(session, WAITS) {
                self.set_wait(record, &stored::wait(record));
            }
        }
    }

    /// Enters a wait in its queues, by the jobs that it accepts now.
    pub(super) fn set_wait(&mut self, record: &Record, wait: &JobWaiter) {
        let accepts = if wait.is_parked && !planted!(ServeAParkedWait) {
            Accepts::Nothing
        } else {
            let load = SuspectLoad::reported(wait.has_suspect, wait.held)
                .or_else(|| self.suspect_load(record.lease?));
            load.map_or(Accepts::All, Accepts::Limited)
        };
        let is_shared = !wait.more_queues.is_empty();
        self.change_waiters(wait, |waiters| {
            waiters.set(record.create_revision, accepts, is_shared);
        });
        if planted!(ParkOnlyTheFirstQueue) && wait.is_parked {
            for name in &wait.more_queues {
                self.queues.change(name, |queue| {
                    queue.waits.set(record.create_revision, Accepts::All, true);
                });
            }
        }
    }

    fn change_waiters(&mut self, wait: &JobWaiter, change: impl Fn(&mut Waiters)) {
        let waits = &mut self.waits;
        for name in named(&wait.queue, &wait.more_queues) {
            self.queues.change(name, |queue| {
                let before = queue.waits.shared();
                change(&mut queue.waits);
                let after = queue.waits.shared();
                waits.shared_entries = waits.shared_entries + after - before;
                waits.shared_queues = waits.shared_queues + after.min(1) - before.min(1);
            });
        }
    }

    /// Finds the wait of a request without an ID by its tag.
    pub(in crate::queue) fn tagged(&self, tag: u64) -> Option<Revision> {
        self.waits.tagged.get(&tag).copied()
    }

    /// The size of all waits. One wait for several queues can create many indexes, so each queue that
    /// such waits name counts once.
    pub(in crate::queue) fn wait_bytes(&self) -> u64 {
        self.waits.bytes + self.waits.shared_queues * cost::QUEUE_BYTES
    }

    /// What a new wait for these queues adds to that.
    pub(in crate::queue) fn new_wait_bytes(&self, first: &str, more: &[String]) -> u64 {
        let is_counted = |name| self.queue(name).is_some_and(|it| it.waits.shared() > 0);
        let new = named(first, more).filter(|name| !more.is_empty() && !is_counted(name));
        cost::of_wait(first, more) + new.count() as u64 * cost::QUEUE_BYTES
    }

    /// Whether any wait names several queues.
    pub(in crate::queue) fn has_shared_waits(&self) -> bool {
        self.waits.shared_queues != 0
    }
}
