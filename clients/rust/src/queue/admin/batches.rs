//! The progress of batches.

use conclave_proto::v1::{self, queue_client::QueueClient};

use super::QueueAdmin;
use crate::{
    error::Error,
    transport::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, impl_with_header},
};

impl_with_header! {
    Native, v1: ShowBatchResponse,
}

/// The progress of a batch. Returned by [`QueueAdmin::batch`].
///
/// A finished batch is remembered for an hour, unless space is short. An unknown one has no jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchProgress {
    /// Whether the batch has no unfinished job. Also `true` for a name that was never used.
    pub is_finished: bool,
    /// All jobs that were added: the sum of the next five fields.
    pub total: u64,
    /// Completed jobs.
    pub done: u64,
    /// Cancelled or purged jobs. Unless they were dead by then, the batch's waiters end up dead.
    pub cancelled: u64,
    /// Jobs that are ready, blocked, delayed or awaiting a retry.
    pub waiting: u64,
    /// Claimed jobs.
    pub claimed: u64,
    /// Dead jobs. Each keeps the batch unfinished until it is redriven or deleted.
    pub dead: u64,
    /// The lowest number of a dead job.
    pub first_dead: Option<u64>,
    /// Jobs that are held for this batch.
    pub awaited_by: u64,
    /// A job of the batch that cannot start until the dead job [`stuck_behind`](Self::stuck_behind)
    /// is redriven or deleted. It holds even the jobs that accept failures. Only the oldest jobs are
    /// examined.
    pub stuck: Option<u64>,
    /// The dead job that halts the group of the [`stuck`](Self::stuck) one, or that keeps a batch
    /// unfinished which it awaits, directly or not.
    pub stuck_behind: Option<u64>,
}

impl QueueAdmin {
    /// Returns the progress of a [batch](crate::NewJob::batch). Linearizable.
    pub async fn batch(&self, name: &str) -> Result<BatchProgress, Error> {
        let call = |line| {
            let request = v1::ShowBatchRequest {
                name: name.to_owned(),
            };
            async move { QueueClient::new(line).show_batch(request).await }
        };
        let shown = self
            .transport()?
            .read(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
            .await?;
        let job = |number: u64| (number != 0).then_some(number);
        Ok(BatchProgress {
            is_finished: shown.finished,
            total: shown.total,
            done: shown.done,
            cancelled: shown.cancelled,
            waiting: shown.waiting,
            claimed: shown.claimed,
            dead: shown.dead,
            first_dead: job(shown.first_dead),
            awaited_by: shown.awaited_by,
            stuck: job(shown.stuck),
            stuck_behind: job(shown.stuck_behind),
        })
    }
}
