//! Claims jobs without a session, and reports their outcomes.

use std::time::Duration;

use bytes::Bytes;
use conclave_proto::v1::{
    self, JobClaim, JobExtension, JobNack, JobProgress, JobSnooze, TakenJob,
    queue_client::QueueClient,
};

use super::QueueAdmin;
use crate::{
    error::Error,
    queue::{
        delay_ms, group_snooze,
        job::{job_result, lost, shortened},
        ms, progress,
    },
    transport::{CALL_TIMEOUT, RESPONSE_BYTES_MAX},
};

impl QueueAdmin {
    /// Claims up to `max` jobs without a session, waiting up to `wait` (at most one minute). The
    /// claims are exclusive for `timeout`.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if no server responded: jobs may remain claimed until `timeout`
    /// elapses.
    pub async fn take(
        &self,
        queue: &str,
        max: u32,
        timeout: Duration,
        wait: Duration,
    ) -> Result<Vec<TakenJob>, Error> {
        let request = v1::TakeJobsRequest {
            queue: queue.to_owned(),
            max,
            wait_ms: Some(ms(wait)),
            timeout_ms: ms(timeout).max(1),
            ..v1::TakeJobsRequest::default()
        };
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client =
                    QueueClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.take(request).await
            }
        };
        Ok(self
            .transport()?
            .once(wait + CALL_TIMEOUT, call)
            .await?
            .jobs)
    }

    /// Acknowledges a job that was claimed without a session.
    ///
    /// # Errors
    /// [`Error::ClaimLost`] if the claim had already ended; another worker may have the job.
    pub async fn ack(&self, number: u64, token: u64) -> Result<(), Error> {
        let request = v1::FinishJobsRequest {
            acks: vec![JobClaim { number, token }],
            ..v1::FinishJobsRequest::default()
        };
        self.finish(request).await
    }

    /// Acknowledges the job with a result; see [`Claim::ack_with`](crate::Claim::ack_with).
    ///
    /// # Errors
    /// As [`QueueAdmin::ack`].
    pub async fn ack_with(
        &self,
        number: u64,
        token: u64,
        result: impl Into<Bytes>,
    ) -> Result<(), Error> {
        let request = v1::FinishJobsRequest {
            results: vec![job_result(JobClaim { number, token }, result.into())],
            ..v1::FinishJobsRequest::default()
        };
        self.finish(request).await
    }

    /// Requeues the job to run after `delay`, without using an attempt.
    ///
    /// # Errors
    /// As [`QueueAdmin::ack`].
    pub async fn snooze(&self, number: u64, token: u64, delay: Duration) -> Result<(), Error> {
        let snooze = JobSnooze {
            claim: Some(JobClaim { number, token }),
            delay_ms: delay_ms(delay)?,
            group: false,
        };
        let request = v1::FinishJobsRequest {
            snoozes: vec![snooze],
            ..v1::FinishJobsRequest::default()
        };
        self.finish(request).await
    }

    /// Gives the job back and pauses its whole group; see
    /// [`Claim::snooze_group`](crate::Claim::snooze_group). Without a session, any snooze needs write
    /// permission.
    ///
    /// # Errors
    /// As [`QueueAdmin::ack`].
    pub async fn snooze_group(
        &self,
        number: u64,
        token: u64,
        delay: Duration,
    ) -> Result<(), Error> {
        let request = v1::FinishJobsRequest {
            snoozes: vec![group_snooze::new(JobClaim { number, token }, delay)],
            ..v1::FinishJobsRequest::default()
        };
        self.finish(request).await
    }

    /// Fails the job permanently: it is dead-lettered immediately.
    ///
    /// # Errors
    /// As [`QueueAdmin::ack`].
    pub async fn bury(&self, number: u64, token: u64, error: &str) -> Result<(), Error> {
        self.fail(JobClaim { number, token }, error, None, true)
            .await
    }

    /// Fails the job. It may be retried after `delay`, or after its queue's backoff.
    ///
    /// # Errors
    /// As [`QueueAdmin::ack`].
    pub async fn nack(
        &self,
        number: u64,
        token: u64,
        error: &str,
        delay: Option<Duration>,
    ) -> Result<(), Error> {
        self.fail(JobClaim { number, token }, error, delay, false)
            .await
    }

    async fn fail(
        &self,
        claim: JobClaim,
        error: &str,
        delay: Option<Duration>,
        dead: bool,
    ) -> Result<(), Error> {
        let nack = JobNack {
            claim: Some(claim),
            error: shortened(error.to_owned()),
            delay_ms: delay.map(delay_ms).transpose()?,
            dead,
        };
        let request = v1::FinishJobsRequest {
            nacks: vec![nack],
            ..v1::FinishJobsRequest::default()
        };
        self.finish(request).await
    }

    /// Resets the claim's deadline to `timeout` from now.
    ///
    /// # Errors
    /// As [`QueueAdmin::ack`].
    pub async fn extend(&self, number: u64, token: u64, timeout: Duration) -> Result<(), Error> {
        let extension = JobExtension {
            claim: Some(JobClaim { number, token }),
            timeout_ms: ms(timeout),
        };
        let request = v1::FinishJobsRequest {
            extensions: vec![extension],
            ..v1::FinishJobsRequest::default()
        };
        self.finish(request).await
    }

    /// Saves a claimed job's [progress](crate::Job::set_progress) at once. Returns `false` if the
    /// cluster had no space for it, so that the job keeps its previous value.
    ///
    /// # Errors
    /// As [`QueueAdmin::ack`], and [`Error::InvalidArgument`] unless the text is JSON of at most
    /// 1,024 bytes.
    pub async fn set_progress(&self, number: u64, token: u64, json: &str) -> Result<bool, Error> {
        progress::check(json)?;
        let progress = JobProgress {
            claim: Some(JobClaim { number, token }),
            value: json.to_owned(),
        };
        let request = v1::FinishJobsRequest {
            progress: vec![progress],
            ..v1::FinishJobsRequest::default()
        };
        let call = || request.clone();
        let saved = self.transport()?.retry_call(CALL_TIMEOUT, call).await?;
        lost(&saved)?;
        Ok(saved.progress_dropped.is_empty())
    }

    async fn finish(&self, request: v1::FinishJobsRequest) -> Result<(), Error> {
        let call = |line| {
            let request = request.clone();
            async move { QueueClient::new(line).finish(request).await }
        };
        let transport = self.transport()?;
        let attempt = |limit| transport.attempt(limit, call);
        lost(&transport.retry_until_applied(CALL_TIMEOUT, attempt).await?)
    }
}
