//! The cumulative counters of each queue.
//!
//! The totals are the sum of a record for the jobs that have left the queue and the counts of its
//! current jobs. So enqueuing or failing a job writes no totals, and neither does the end of a
//! session, which can change only its own records. Snoozes always come from a command, so they go
//! straight into the record.

use conclave_core::{limits, machine::View};
use conclave_proto::internal::QueueTotals;

use super::{commands::Commands, index::jobs_of_queue::QueueIndex, per_queue::PerQueue, stored};

/// The cumulative counters of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Jobs that were enqueued.
    pub put: u64,
    /// Jobs that were acknowledged.
    pub done: u64,
    /// Attempts that failed, timed out or lost their worker.
    pub failed: u64,
    /// How many times a job was dead-lettered.
    pub dead: u64,
    /// Jobs that were deleted before they were done or dead.
    pub cancelled: u64,
}

/// A command's increments to the totals records, by queue.
pub(super) type TotalsDeltas<'a> = PerQueue<&'a str, QueueTotals>;

/// The totals record of a queue.
pub(super) fn recorded(view: View<'_>, queue: &str) -> QueueTotals {
    let record = view.records.get(&stored::totals_key(queue));
    record.map(stored::totals).unwrap_or_default()
}

impl Totals {
    pub(super) fn of(left: QueueTotals, queue: &QueueIndex) -> Self {
        Self {
            put: left.removed.wrapping_add(queue.len() as u64),
            done: left.done,
            failed: left.failures.wrapping_add(queue.failures),
            dead: left.deaths.wrapping_add(queue.deaths),
            cancelled: left.cancelled,
        }
    }

    /// The totals with their names.
    pub fn each(&self) -> [(&'static str, u64); 5] {
        [
            ("put", self.put),
            ("done", self.done),
            ("failed", self.failed),
            ("dead", self.dead),
            ("cancelled", self.cancelled),
        ]
    }
}

impl Commands<'_, '_> {
    /// Writes this command's increments. Each new record may evict those of idle queues.
    pub(super) fn write_totals(&mut self) {
        if self.totals.is_empty() || !self.has_policies() {
            return;
        }
        let idle = self.index.queues.idle();
        let is_at_idle_limit = idle.len() >= limits::IDLE_QUEUES_MAX;
        let mut displaced = idle.filter(|_| is_at_idle_limit);
        for (queue, added) in self.totals.iter() {
            let key = stored::totals_key(queue);
            let before = self.context.records.get(&key).map(stored::totals);
            if before.is_none() {
                // Evict two, so that the count shrinks after many queues became idle at once.
                for oldest in displaced.by_ref().take(2) {
                    self.context.records.delete(&stored::totals_key(oldest));
                }
            }
            let before = before.unwrap_or_default();
            let totals = QueueTotals {
                removed: before.removed.wrapping_add(added.removed),
                failures: before.failures.wrapping_add(added.failures),
                deaths: before.deaths.wrapping_add(added.deaths),
                done: before.done.wrapping_add(added.done),
                cancelled: before.cancelled.wrapping_add(added.cancelled),
                snoozed: before.snoozed.wrapping_add(added.snoozed),
            };
            self.context.records.put_message(&key, &totals, None);
        }
    }
}
