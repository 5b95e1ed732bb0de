//! Reports the progress of batches, and why jobs do not run.
//!
//! The query types are exhaustive and released, so they cannot gain variants or fields. A batch is
//! therefore described as a queue with a reserved name, and obstacles are part of generated messages.

use conclave_core::machine::View;
use conclave_proto::internal::{JobObstacles, JobState, Queue, QueueObstacles};

use super::{
    Query, QueueInfo, Totals,
    index::{Index, JobNumber},
    stored,
};

const PREFIX: &str = "_conclave/batch/";

impl Query {
    /// Queries a batch. The result has one [`QueueInfo`], or none if the batch has finished and
    /// released all jobs: `counts` are its unfinished jobs, `totals` has `put`, `done` and
    /// `cancelled`, and `waits` is the number of jobs that are held for it.
    pub fn batch(name: &str) -> Self {
        Self::Queue(format!("{PREFIX}{name}"))
    }
}

/// The batch that a [`Query::Queue`] stands for, if any.
pub(super) fn batch_of(queue: &str) -> Option<&str> {
    queue.strip_prefix(PREFIX)
}

pub(super) fn batch_info(index: &Index, view: View<'_>, name: &str) -> Option<QueueInfo> {
    let batch = index.batches.get(name)?;
    let record = view.records.get(&stored::batch_key(name));
    let record = record.map(stored::batch).unwrap_or_default();
    Some(QueueInfo {
        name: name.to_owned(),
        counts: batch.counts,
        totals: Totals {
            put: record.added,
            done: record.done,
            cancelled: record.cancelled,
            ..Totals::default()
        },
        waits: batch.waiters.len(),
        settings: Queue {
            obstacles: Some(QueueObstacles {
                held: batch.held_members as u64,
                halted_groups: 0,
                first_dead: batch.dead.first().copied().unwrap_or(0),
            }),
            ..Queue::default()
        },
        bytes: 0,
        oldest_ready_ms: None,
        is_idle: false,
        at_concurrency_limit: false,
        at_rate_limit: false,
    })
}

/// `None` if there are none.
pub(super) fn obstacles(
    index: &Index,
    number: JobNumber,
    state: &JobState,
) -> Option<JobObstacles> {
    let entry = index.entry(number)?;
    let group = index.queue(&entry.queue)?.group(entry.group());
    let has_to_start = entry.status.is_waiting() || entry.is_halting();
    let halted_by = group.and_then(|group| group.halted_by());
    let blocking = group.filter(|_| index.is_blocked(number));
    let obstacles = JobObstacles {
        held_for: entry.held_for().map(|(_, name)| name.to_owned()).collect(),
        behind: blocking.and_then(|it| it.ahead_of(number)).unwrap_or(0),
        halted_by: halted_by
            .filter(|dead| has_to_start && *dead <= number)
            .unwrap_or(0),
        replaced: state.restart.is_some(),
    };
    (obstacles != JobObstacles::default()).then_some(obstacles)
}
