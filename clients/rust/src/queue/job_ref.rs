//! Looks up a job by its number, within one queue.
//!
//! A web application gets the number from a URL, where its user can change it. Numbers are unique
//! in the cluster, so another one could cancel a job of the queue `billing`.
//!
//! **Each call first reads the job and compares its queue.** A job never changes its queue, so
//! nothing can come between that and the call.

use conclave_proto::v1::JobInfo;

use super::{
    admin::QueueAdmin,
    outcome::{JobOutcome, WaitError},
};
use crate::error::Error;

/// As much of a body as a finished job keeps. A status is read often, and a body may have 1 MiB.
const BODY_BYTES: u32 = 100;

/// A job of one queue, by its number. Created by [`Queue::job`](crate::Queue::job). Its calls need no
/// session.
///
/// A job of another queue, or one that the user may not see, looks like a job that is gone. A
/// finished job is gone at once, unless it is [kept](crate::NewJob::keep_result). If tenants share
/// the queue, also check whose job it is:
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// # let (number, tenant) = (7, "acme");
/// let export = client.queue("exports").job(number);
/// let status = export.status().await?;
/// match status.filter(|it| it.job.as_ref().is_some_and(|job| job.group == tenant)) {
///     Some(status) => println!("{:?}: {}", status.status(), status.progress),
///     None => println!("not found"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct JobRef {
    queues: QueueAdmin,
    queue: String,
    number: u64,
}

impl JobRef {
    pub(super) fn new(queues: QueueAdmin, queue: String, number: u64) -> JobRef {
        JobRef {
            queues,
            queue,
            number,
        }
    }

    /// The job number.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// What has become of the job; `None` if it is gone. Linearizable. It has only the first 100
    /// bytes of the body.
    pub async fn status(&self) -> Result<Option<JobInfo>, Error> {
        // No job has this number, and the request would ask for a list.
        if self.number == 0 {
            return Ok(None);
        }
        let info = match self.queues.short_job(self.number, BODY_BYTES).await {
            Ok(Some(info)) => info,
            Ok(None) => return Ok(None),
            Err(Error::Server { reason, .. }) if reason == "PERMISSION_DENIED" => return Ok(None),
            Err(error) => return Err(error),
        };
        let is_ours = info.job.as_ref().is_some_and(|job| job.queue == self.queue);
        Ok(is_ours.then_some(info))
    }

    /// Waits until the job is completed, dead or cancelled. Returns [`JobOutcome::NotFound`] if it is
    /// gone, and [`JobOutcome::ResultDropped`] for a completed one that is not
    /// [kept](crate::NewJob::keep_result). Cancel safe, so `tokio::time::timeout` can limit the wait.
    ///
    /// # Errors
    /// As [`QueueAdmin::wait`].
    pub async fn result(&self) -> Result<JobOutcome, Error> {
        self.result_if(|_| true).await
    }

    /// Like [`JobRef::result`], but the job is not found unless the start of its body fits.
    pub(crate) async fn result_if(
        &self,
        fits: impl FnOnce(&[u8]) -> bool,
    ) -> Result<JobOutcome, Error> {
        match self.status().await?.and_then(|info| info.job) {
            Some(job) if fits(&job.body) => self.queues.wait(self.number).await,
            _ => Ok(JobOutcome::NotFound),
        }
    }

    /// Waits until the job is completed, with or without a result. Cancel safe.
    ///
    /// # Errors
    /// [`WaitError::Client`] as for [`QueueAdmin::wait`], and the other variants if the job ends in
    /// another way or is gone.
    pub async fn wait(&self) -> Result<(), WaitError> {
        match self.result().await? {
            JobOutcome::Done(_) | JobOutcome::ResultDropped => Ok(()),
            JobOutcome::Dead(error) => Err(WaitError::Dead(error)),
            JobOutcome::Cancelled => Err(WaitError::Cancelled),
            JobOutcome::NotFound => Err(WaitError::NotFound),
        }
    }

    /// Cancels the job, and tells its worker to stop. Returns `false` if the job is gone, or was
    /// already completed or cancelled.
    ///
    /// # Errors
    /// As [`QueueAdmin::cancel`].
    pub async fn cancel(&self) -> Result<bool, Error> {
        match self.status().await? {
            Some(_) => Ok(!self.queues.cancel(&[self.number]).await?.is_empty()),
            None => Ok(false),
        }
    }
}
