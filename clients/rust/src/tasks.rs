//! Typed jobs that are routed by name. Needs the cargo feature `tasks`.
//!
//! A task's job has the body `{"task": NAME, "args": {...}}` and a JSON result, as in the Python
//! and Go clients, so each language can enqueue and run the tasks of the others.
//!
//! ```no_run
//! # async fn example(client: conclave_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use conclave_client::tasks::{Router, Task};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Mail {
//!     to: String,
//! }
//! const SEND: Task<Mail, String> = Task::new("send");
//!
//! let router = Router::new().route(SEND, async |mail, _job| Ok(format!("sent to {}", mail.to)));
//! tokio::spawn(client.queue("mail").worker().run_tasks(router));
//!
//! let job = SEND.job(&Mail { to: "ann".into() })?.priority(5);
//! let put = client.queue("mail").put(job).await?;
//! println!("{}", SEND.result_of(&client.queue("mail").job(put.number)).await?);
//! # Ok(()) }
//! ```

mod format;
mod progress;
mod router;

use std::{fmt, marker::PhantomData, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

pub use self::router::{Router, TaskError};
use crate::{
    client::Client,
    error::Error,
    queue::{NewJob, job_ref::JobRef, outcome::JobOutcome},
};

/// How long a task's result is kept, unless its job says otherwise.
const KEEP_RESULT: Duration = Duration::from_secs(3_600);

/// The name of a task, with the types of its arguments and of its result.
///
/// `A` is a struct with named fields, a map, or `()`.
pub struct Task<A, R = ()> {
    name: &'static str,
    types: PhantomData<fn(A) -> R>,
}

/// Why [`Task::result_of`] or [`Task::result`] has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ResultError {
    /// The job failed permanently, with this last error.
    #[error("the job is dead: {0}")]
    Dead(String),
    /// The job was cancelled or purged.
    #[error("the job was cancelled")]
    Cancelled,
    /// The job never existed, or has finished and is no longer retained.
    #[error("the job does not exist, or its result has expired")]
    NotFound,
    /// The job completed, but its result was too large, could not be encoded or was not kept.
    #[error("the job is done, but its result was dropped")]
    Dropped,
    /// The job completed with a result of another type.
    #[error("the result does not fit its type: {0}")]
    Invalid(String),
    /// The call failed.
    #[error(transparent)]
    Client(#[from] Error),
}

impl<A, R> Task<A, R> {
    /// Declares a task. Producers and workers must agree on its name.
    pub const fn new(name: &'static str) -> Self {
        Task {
            name,
            types: PhantomData,
        }
    }

    /// The name by which its jobs are routed.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// A job that runs the task, and whose result is kept for an hour. Give it further options, and
    /// then put or schedule it. JSON has no NaN or infinity, so those become `null`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the arguments cannot be encoded as a JSON object.
    pub fn job(&self, args: &A) -> Result<NewJob, Error>
    where
        A: Serialize,
    {
        let body = format::encode(self.name, args).map_err(|cause| Error::InvalidArgument {
            reason: "INVALID_ARGUMENT".to_owned(),
            message: format!("task {:?}: {cause}", self.name),
        })?;
        Ok(NewJob::new(body).keep_result(KEEP_RESULT))
    }

    /// Waits for the result of a job of one queue, also through its retries. Cancel safe.
    ///
    /// # Errors
    /// [`ResultError::Client`] as for [`QueueAdmin::wait`](crate::QueueAdmin::wait), and the other
    /// variants if the job has no result.
    pub async fn result_of(&self, job: &JobRef) -> Result<R, ResultError>
    where
        R: DeserializeOwned,
    {
        decode_result(job.result().await?)
    }

    /// Like [`Task::result_of`], for the job with this number in any queue. Do not pass it a number
    /// that a user can choose.
    ///
    /// # Errors
    /// As [`Task::result_of`].
    pub async fn result(&self, client: &Client, number: u64) -> Result<R, ResultError>
    where
        R: DeserializeOwned,
    {
        decode_result(client.queues().wait(number).await?)
    }
}

fn decode_result<R: DeserializeOwned>(outcome: JobOutcome) -> Result<R, ResultError> {
    match outcome {
        JobOutcome::Done(result) if result.is_empty() => Err(ResultError::Dropped),
        JobOutcome::Done(result) => {
            serde_json::from_slice(&result).map_err(|it| ResultError::Invalid(it.to_string()))
        }
        JobOutcome::ResultDropped => Err(ResultError::Dropped),
        JobOutcome::Dead(error) => Err(ResultError::Dead(error)),
        JobOutcome::Cancelled => Err(ResultError::Cancelled),
        JobOutcome::NotFound => Err(ResultError::NotFound),
    }
}

impl<A, R> Clone for Task<A, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<A, R> Copy for Task<A, R> {}

impl<A, R> fmt::Debug for Task<A, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Task").field(&self.name).finish()
    }
}
