//! Reports the progress of batches, and why jobs do not run.

use conclave_core::{
    auth::{Denied, Permit},
    limits,
    machine::View,
};
use conclave_proto::internal::{JobObstacles, JobState};

use super::{groups, stuck};
use crate::{
    permissions::Kind,
    primitive::Read,
    queue::{
        Counts, Queues,
        index::{Index, JobNumber, batches::BatchSeries, group::Group},
        stored,
    },
};

/// Queries a batch. Finds nothing once it has finished, has released all jobs and is forgotten.
#[derive(Clone, Debug)]
pub struct BatchQuery(String);

impl BatchQuery {
    /// Asks for the batch of this name.
    pub fn new(name: String) -> Self {
        Self(name)
    }
}

/// The progress of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchInfo {
    /// Its unfinished jobs.
    pub counts: Counts,
    /// How many jobs have joined it.
    pub added: u64,
    /// How many of them are done.
    pub done: u64,
    /// How many of them were cancelled or purged.
    pub cancelled: u64,
    /// How many of them are held for other batches.
    pub held: usize,
    /// The lowest number of its dead jobs.
    pub first_dead: Option<JobNumber>,
    /// How many jobs are held for it.
    pub awaited_by: usize,
    /// One of its jobs that cannot start, and the dead job that is the cause.
    pub stuck: Option<(JobNumber, JobNumber)>,
}

impl Read<BatchQuery> for Queues {
    type Result = Option<BatchInfo>;

    fn permits_query(
        &self,
        permit: &Permit<'_>,
        _: View<'_>,
        query: &BatchQuery,
    ) -> Result<(), Denied> {
        Kind::Batch.read(permit, &query.0)
    }

    fn query(&self, view: View<'_>, query: BatchQuery) -> Option<BatchInfo> {
        batch_info(&self.0, view, &query.0)
    }

    fn work(_: &Option<BatchInfo>) -> usize {
        limits::READ_STEPS_LISTED
    }
}

fn batch_info(index: &Index, view: View<'_>, name: &str) -> Option<BatchInfo> {
    let batch = index.batches.get(name);
    let batch = batch.filter(|it| it.counts.sum() + it.waiter_count() > 0);
    let finished = view.records.get(&stored::finished_batch_key(name));
    let finished = finished.and_then(|it| stored::finished_batch(it).batch);
    let no_jobs = BatchSeries::default();
    let batch = batch.or_else(|| finished.map(|_| &no_jobs))?;
    let record = view.records.get(&stored::batch_key(name));
    let record = record.map(stored::batch).or(finished).unwrap_or_default();
    Some(BatchInfo {
        counts: batch.counts,
        added: record.added,
        done: record.done,
        cancelled: record.cancelled,
        held: batch.held_members,
        first_dead: batch.dead.first().copied(),
        awaited_by: batch.waiter_count(),
        stuck: stuck::in_batch(index, name),
    })
}

/// `None` if there are none.
pub(in crate::queue) fn obstacles(
    index: &Index,
    view: View<'_>,
    number: JobNumber,
    state: &JobState,
) -> Option<JobObstacles> {
    let entry = index.entry(number)?;
    let group = index.group_of(entry);
    let has_to_start = (entry.status.is_waiting() && !entry.is_unordered()) || entry.is_halting();
    let halted_by = group.and_then(|group| group.halted_by());
    let blocking = group.filter(|group| index.is_blocked(number) && !group.is_head(number));
    let is_waiting = |group: &&Group| group.is_paused() || group.waits_for_rate();
    let waiting = group.filter(|group| entry.status.is_waiting() && is_waiting(group));
    let info = |(group, queue)| Box::new(groups::info(index, view, queue, entry.group(), group));
    let obstacles = JobObstacles {
        held_for: entry.held_for().map(|(_, name)| name.to_owned()).collect(),
        behind: blocking
            .and_then(|it| it.ahead_of(number, index.entries()))
            .unwrap_or(0),
        halted_by: halted_by
            .filter(|dead| has_to_start && *dead <= number)
            .unwrap_or(0),
        replaced: state.restart.is_some(),
        group: waiting.zip(index.queue(&entry.queue)).map(info),
    };
    (obstacles != JobObstacles::default()).then_some(obstacles)
}
