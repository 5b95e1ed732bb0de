//! Changes the options of a queue.

use conclave_proto::v1::{
    self, GroupRate, QueueOrdering, QueuePolicy, QueueSettings, queue_client::QueueClient,
};

use super::QueueAdmin;
use crate::{
    error::Error,
    transport::{ATTEMPT_TIMEOUT, CALL_TIMEOUT},
};

/// A change of a queue's options, for [`QueueAdmin::configure`]. Whatever is `None`, here or inside a
/// field, is unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueOptions {
    /// Attempts, the backoff, size limits, and whether the queue is paused.
    pub settings: Option<QueueSettings>,
    /// Timeouts, the retention of results, and limits across all workers.
    pub policy: Option<QueuePolicy>,
    /// How groups run. Halting and their concurrency apply to jobs enqueued from now on.
    pub ordering: Option<QueueOrdering>,
    /// Whether the jobs of a group may start in any order. Such a group never halts.
    pub unordered: Option<bool>,
    /// The rate of each group.
    pub group_rate: Option<GroupRate>,
}

/// Makes the value of one field a change by itself.
macro_rules! parts {
    ($($field:ident: $part:ty),*) => {
        $(impl From<$part> for QueueOptions {
            fn from(part: $part) -> QueueOptions {
                QueueOptions { $field: Some(part), ..QueueOptions::default() }
            }
        })*
    };
}

parts!(settings: QueueSettings, policy: QueuePolicy, ordering: QueueOrdering, group_rate: GroupRate);

impl QueueAdmin {
    /// Atomically changes any of a queue's options, and creates the queue if necessary. It takes
    /// [`QueueOptions`], or the value of one of their fields.
    ///
    /// ```no_run
    /// # async fn example(queues: conclave_client::QueueAdmin) -> Result<(), conclave_client::Error> {
    /// use conclave_client::{GroupRate, QueueOptions, QueuePolicy};
    ///
    /// // Across all workers: five jobs at a time, and 100 per second.
    /// let limits = QueuePolicy { concurrency_max: Some(5), rate_max: Some(100), ..Default::default() };
    /// queues.configure("mail", limits).await?;
    ///
    /// // A job that awaits a retry does not block its group, and each group starts five jobs a second.
    /// let tenants = QueueOptions {
    ///     unordered: Some(true),
    ///     group_rate: Some(GroupRate { rate_max: Some(5), ..Default::default() }),
    ///     ..Default::default()
    /// };
    /// queues.configure("hooks", tenants).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `halt_on_dead` is set, and the queue would also be unordered, or
    /// have a group concurrency above 1 or a maximum time for waiting or dead jobs. With a group rate,
    /// [`Error::QueueFull`] if there is no space to track the groups. Nothing is changed then.
    #[doc(alias("set_options", "set_ordering", "set_policy"))]
    pub async fn configure(
        &self,
        queue: &str,
        options: impl Into<QueueOptions>,
    ) -> Result<(), Error> {
        let options = options.into();
        let request = v1::SetQueuePolicyRequest {
            queue: queue.to_owned(),
            settings: options.settings,
            policy: options.policy,
            ordering: options.ordering,
            unordered: options.unordered,
            group_rate: options.group_rate,
        };
        let call = |line| {
            let request = request.clone();
            async move { QueueClient::new(line).set_policy(request).await }
        };
        let set = self.transport()?.retry(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call);
        set.await.map(drop)
    }
}
