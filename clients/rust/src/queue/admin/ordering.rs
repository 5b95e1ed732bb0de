//! How a queue runs its groups, and the progress of batches.

use conclave_proto::v1::{
    self, QueueOrdering, QueuePolicy, QueueSettings, queue_client::QueueClient,
};

use super::QueueAdmin;
use crate::{
    error::Error,
    transport::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, impl_with_header},
};

impl_with_header! {
    Native, v1: ShowBatchResponse,
}

/// The options of a queue, except for its group rate. [`QueueOptions`](crate::QueueOptions) has all
/// of them, and [`QueueAdmin::set_options`] takes either.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct SetQueuePolicyRequest {
    /// The name of the queue.
    #[prost(string, tag = "1")]
    pub queue: String,
    /// In this and the following fields, what is absent is unchanged.
    #[prost(message, optional, tag = "2")]
    pub policy: Option<QueuePolicy>,
    /// As in [`QueueAdmin::configure`].
    #[prost(message, optional, tag = "3")]
    pub settings: Option<QueueSettings>,
    /// As in [`QueueAdmin::set_ordering`].
    #[prost(message, optional, tag = "4")]
    pub ordering: Option<QueueOrdering>,
    /// Whether the jobs of a group may start in any order.
    #[prost(bool, optional, tag = "5")]
    pub unordered: Option<bool>,
}

impl From<SetQueuePolicyRequest> for v1::SetQueuePolicyRequest {
    fn from(change: SetQueuePolicyRequest) -> v1::SetQueuePolicyRequest {
        v1::SetQueuePolicyRequest {
            queue: change.queue,
            policy: change.policy,
            settings: change.settings,
            ordering: change.ordering,
            unordered: change.unordered,
            ..v1::SetQueuePolicyRequest::default()
        }
    }
}

/// The progress of a batch. Returned by [`QueueAdmin::batch`].
///
/// A batch exists only while it has unfinished jobs. Afterwards, its jobs are not counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchProgress {
    /// Whether the batch has no unfinished job. Also `true` for a name that was never used.
    pub is_finished: bool,
    /// All jobs that were added: the sum of the next five fields.
    pub total: u64,
    /// Completed jobs.
    pub done: u64,
    /// Cancelled or purged jobs, which count as finished.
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
    /// Like [`QueueAdmin::set_policy`], and atomically updates how the queue runs its groups too.
    /// Halting and group concurrency apply to jobs enqueued from now on.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
    /// use conclave_client::{QueueOrdering, QueuePolicy, QueueSettings};
    ///
    /// // No job overtakes a dead job of its group.
    /// let strict = QueueOrdering {
    ///     halt_on_dead: Some(true),
    ///     ..QueueOrdering::default()
    /// };
    /// let (policy, settings) = (QueuePolicy::default(), QueueSettings::default());
    /// client.queues().set_ordering("ledger", strict, policy, settings).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the queue would halt on dead jobs, and also be unordered, or
    /// have a group concurrency above 1 or a maximum time for waiting or dead jobs. Nothing is changed.
    pub async fn set_ordering(
        &self,
        queue: &str,
        ordering: QueueOrdering,
        policy: QueuePolicy,
        settings: QueueSettings,
    ) -> Result<(), Error> {
        let change = v1::SetQueuePolicyRequest {
            queue: queue.to_owned(),
            policy: Some(policy),
            settings: Some(settings),
            ordering: Some(ordering),
            ..v1::SetQueuePolicyRequest::default()
        };
        self.set_options(change).await
    }

    /// Atomically changes any of a queue's options, including those that the other methods lack.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
    /// use conclave_client::{GroupRate, QueueOptions};
    ///
    /// // A job that awaits a retry does not block its group, and each group starts five jobs a second.
    /// let change = QueueOptions {
    ///     queue: "mail".to_owned(),
    ///     unordered: Some(true),
    ///     group_rate: Some(GroupRate { rate_max: Some(5), ..Default::default() }),
    ///     ..Default::default()
    /// };
    /// client.queues().set_options(change).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`QueueAdmin::set_ordering`]. With a group rate, also [`Error::QueueFull`] if there is no
    /// space to track the groups.
    pub async fn set_options(
        &self,
        change: impl Into<v1::SetQueuePolicyRequest>,
    ) -> Result<(), Error> {
        let change = change.into();
        let call = |line| {
            let request = change.clone();
            async move { QueueClient::new(line).set_policy(request).await }
        };
        let set = self
            .transport()?
            .retry(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
            .await;
        set.map(drop)
    }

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
