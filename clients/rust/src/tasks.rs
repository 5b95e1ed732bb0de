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
//! println!("{}", SEND.result(&client.queue("mail"), put.number).await?);
//! # Ok(()) }
//! ```

mod format;
mod progress;
mod router;
mod strict;

use std::{fmt, marker::PhantomData, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

pub use self::router::{Router, TaskError};
use crate::{
    error::Error,
    queue::{NewJob, Queue, job_ref::JobRef, outcome::JobOutcome},
};

/// How long a task's result is kept, unless its job says otherwise.
const KEEP_RESULT: Duration = Duration::from_secs(3_600);

/// The name of a task, with the types of its arguments and of its result.
///
/// `A` is a struct with named fields, a map, or `()`.
pub struct Task<A, R = ()> {
    name: &'static str,
    is_strict: bool,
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
    /// The job never existed, is no longer retained, or belongs to another queue or task.
    #[error("the job does not exist, or its result has expired")]
    NotFound,
    /// The job completed, but its result was too large, could not be encoded unchanged, or was not kept.
    #[error("{}", JobOutcome::ResultDropped)]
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
            is_strict: true,
            types: PhantomData,
        }
    }

    /// By default, a task rejects arguments that JSON would change, such as a NaN, an infinity,
    /// `Some(None)` or an integer beyond 64 bits, and drops such a result. With `false`, they are sent as
    /// `serde_json` writes them.
    #[must_use]
    pub const fn strict(mut self, is_strict: bool) -> Self {
        self.is_strict = is_strict;
        self
    }

    /// The name by which its jobs are routed.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// A job that runs the task, and whose result is kept for an hour. Give it further options, and
    /// then put or schedule it.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the arguments cannot be encoded as a JSON object, or
    /// [would arrive changed](Task::strict).
    pub fn job(&self, args: &A) -> Result<NewJob, Error>
    where
        A: Serialize,
    {
        let body = format::encode(self.name, args, self.is_strict).map_err(|cause| {
            Error::InvalidArgument {
                reason: "INVALID_ARGUMENT".to_owned(),
                message: format!("task {:?}: {cause}", self.name),
            }
        })?;
        Ok(NewJob::new(body).keep_result(KEEP_RESULT))
    }

    /// Waits for the result of a job of one queue, also through its retries. The job of another
    /// task is not found. Cancel safe.
    ///
    /// # Errors
    /// [`ResultError::Client`] as for [`QueueAdmin::wait`](crate::QueueAdmin::wait), and the other
    /// variants if the job has no result.
    pub async fn result_of(&self, job: &JobRef) -> Result<R, ResultError>
    where
        R: DeserializeOwned,
    {
        let is_ours = |body: &[u8]| format::task_of(body).is_none_or(|name| name == self.name);
        decode_result(job.result_if(is_ours).await?)
    }

    /// Like [`Task::result_of`], for the job with this number in this queue.
    ///
    /// # Errors
    /// As [`Task::result_of`].
    pub async fn result(&self, queue: &Queue, number: u64) -> Result<R, ResultError>
    where
        R: DeserializeOwned,
    {
        self.result_of(&queue.job(number)).await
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
