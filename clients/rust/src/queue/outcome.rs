//! How jobs and claims end. Waiting for a job uses long polls that fail over to another server.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use conclave_proto::v1::{self, WaitJobRequest, wait_job_response::Outcome};

use crate::{
    error::{Error, Failure},
    queue::{ms, stop},
    session::idempotent::long_poll,
    session_state::LossReason,
    transport::{Backoff, CALL_TIMEOUT, Transport, impl_with_header, multiplexer::named_calls},
};

named_calls! {
    long
    "Queue/Wait": WaitJobRequest => WaitJobResponse,
}

impl_with_header! {
    Native, v1: WaitJobResponse,
}

/// The duration of one long poll. The client abandons a hung server shortly after.
const POLL: Duration = Duration::from_secs(20);

/// How a job finished. Returned by [`JobRef::result`](crate::JobRef::result) and
/// [`QueueAdmin::wait`](crate::QueueAdmin::wait).
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the job may be dead or cancelled; `JobRef::wait` fails then"]
#[non_exhaustive]
pub enum JobOutcome {
    /// The job completed with this result.
    Done(Bytes),
    /// The job completed, but has no result: neither it nor its queue had
    /// [`keep_result`](crate::NewJob::keep_result), or the result exceeded 64 KiB, did not fit in
    /// storage, or is gone.
    ResultDropped,
    /// The job failed permanently, with this last error.
    Dead(String),
    /// The job was cancelled or purged.
    Cancelled,
    /// The job never existed, or has finished and is no longer retained.
    NotFound,
}

impl fmt::Display for JobOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(_) => f.write_str("the job is done"),
            Self::ResultDropped => f.write_str(
                "the job is done, but its result was dropped: it needs `keep_result`, and at most 64 KiB",
            ),
            Self::Dead(error) => write!(f, "the job is dead: {error}"),
            Self::Cancelled => write!(f, "{}", WaitError::Cancelled),
            Self::NotFound => write!(f, "{}", WaitError::NotFound),
        }
    }
}

/// Why [`JobRef::wait`](crate::JobRef::wait) has not seen its job completed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// The job failed permanently, with this last error.
    #[error("the job is dead: {0}")]
    Dead(String),
    /// The job was cancelled or purged.
    #[error("the job was cancelled")]
    Cancelled,
    /// The job never existed, or has finished and is no longer retained.
    #[error("the job does not exist, or has finished without `keep_result`")]
    NotFound,
    /// The call failed.
    #[error(transparent)]
    Client(#[from] Error),
}

/// Why a claim has ended. Returned by [`Job::cancelled`](crate::Job::cancelled).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClaimEnd {
    /// The job was cancelled or deleted.
    Cancelled,
    /// The attempt timed out.
    TimedOut,
    /// The claim expired, was revoked, or was reported as failed. Also any other end whose event
    /// this client has missed, as when it was reconnecting.
    Ended,
    /// The session is lost, and all its claims with it.
    SessionLost(LossReason),
}

impl fmt::Display for ClaimEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cancelled => f.write_str("the job was cancelled"),
            Self::TimedOut => f.write_str("the attempt timed out"),
            Self::Ended => f.write_str("the claim was lost"),
            Self::SessionLost(reason) => write!(f, "the session was lost: {reason}"),
        }
    }
}

pub(crate) async fn of_job(transport: &Arc<Transport>, number: u64) -> Result<JobOutcome, Error> {
    let request = |wait_ms| WaitJobRequest { number, wait_ms };
    // The first call fails if the cluster is unreachable. Later ones survive outages.
    let mut response = transport
        .retry_call(CALL_TIMEOUT, || request(0))
        .await
        .map_err(Error::of_read)?;
    loop {
        return Ok(match response.outcome() {
            Outcome::Done if response.result_dropped || response.result_not_kept => {
                JobOutcome::ResultDropped
            }
            Outcome::Done => JobOutcome::Done(response.result),
            Outcome::Dead => JobOutcome::Dead(response.error),
            Outcome::Cancelled => JobOutcome::Cancelled,
            Outcome::NotFound => JobOutcome::NotFound,
            Outcome::Pending => {
                response = tokio::select! {
                    biased;
                    error = stop::requested() => return Err(error),
                    polled = poll(transport, request(ms(POLL))) => polled?,
                };
                continue;
            }
        });
    }
}

/// Retries one long poll until it succeeds or is rejected.
async fn poll(
    transport: &Arc<Transport>,
    request: WaitJobRequest,
) -> Result<v1::WaitJobResponse, Error> {
    let mut backoff = Backoff::default();
    loop {
        match long_poll(transport, Some(POLL), Some(POLL), request).await {
            Ok(response) => return Ok(response),
            Err(failed) => match failed.failure {
                Failure::Rejected(error) => return Err(error),
                _ => backoff.pause(failed.moved).await,
            },
        }
    }
}
