//! Puts with a time limit, whose error says whether the jobs may exist.
//!
//! A put is retried for as long as its session lives, and a web request cannot wait so long. It could
//! drop the future, but would then know nothing. If every connection was refused, for example, it can
//! tell its user that nothing has happened. If a request got no response, the job may exist.
//!
//! **The outcome is unknown from the start of an attempt, until that attempt is known to have had no
//! effect.** Such a put shares no request, since other callers would keep that going after the limit.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use conclave_proto::v1;
use tokio::time::timeout;

use super::{NewJob, PutJob, Queue, attempt_put, in_queues, merge::is_definite};
use crate::{
    clock,
    error::{Error, Failure, incomplete},
    outage::describe_timeout,
    session::idempotent::execute,
    transport::Failed,
};

impl Queue {
    /// Like [`Queue::put`], but gives up after `limit`, even if no server responds. After an error
    /// without [`Error::may_have_applied`], the job is not enqueued, and never will be. After any
    /// other, it may exist or still appear, so give it a [key](NewJob::key) if you will put it again.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) {
    /// let limit = std::time::Duration::from_secs(2);
    /// match client.queue("mail").put_within(limit, "to ann").await {
    ///     Ok(put) => println!("enqueued as job {}", put.number),
    ///     Err(error) if error.may_have_applied() => println!("the job may exist: {error}"),
    ///     Err(error) => println!("the job was not enqueued: {error}"),
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// At the limit, [`Error::Unreachable`] or [`Error::OutcomeUnknown`], with the last failure.
    /// Before it, as [`Queue::put_all`].
    pub async fn put_within(
        &self,
        limit: Duration,
        job: impl Into<NewJob>,
    ) -> Result<PutJob, Error> {
        let put = self.put_all_within(limit, [job]).await?;
        put.first().copied().ok_or_else(|| incomplete("numbers"))
    }

    /// Like [`Queue::put_all`], with the limit of [`Queue::put_within`].
    ///
    /// # Errors
    /// As [`Queue::put_within`].
    pub async fn put_all_within<J: Into<NewJob>>(
        &self,
        limit: Duration,
        jobs: impl IntoIterator<Item = J>,
    ) -> Result<Vec<PutJob>, Error> {
        let jobs = in_queues(jobs.into_iter().map(Into::into), &self.name)?;
        let began = clock::now();
        let attempts = Attempts::default();
        let Ok(sent) = timeout(limit, self.send_recorded(&jobs, &attempts)).await else {
            let message = describe_timeout(self.source.transport(), began, limit);
            return Err(attempts.timed_out(message));
        };
        sent.map_err(|error| attempts.rejected(error))
    }

    async fn send_recorded(
        &self,
        jobs: &[v1::NewJob],
        attempts: &Attempts,
    ) -> Result<Vec<PutJob>, Error> {
        let queue = self.bind().await?;
        let core = queue.session.core();
        let attempt = |number| attempt_put(core, number, jobs.to_vec(), self.guard.clone());
        let put = execute(core, |number| attempts.record(attempt(number))).await?;
        Ok(PutJob::all(put.numbers, &put.known))
    }
}

/// What is known about the attempts of one put.
#[derive(Default)]
struct Attempts {
    may_have_applied: AtomicBool,
}

impl Attempts {
    async fn record<T>(
        &self,
        attempt: impl Future<Output = Result<T, Failed>>,
    ) -> Result<T, Failed> {
        let before = self.may_have_applied.swap(true, Ordering::Relaxed);
        attempt.await.inspect_err(|failed| {
            if !matches!(failed.failure, Failure::Unknown { .. }) {
                self.may_have_applied.store(before, Ordering::Relaxed);
            }
        })
    }

    fn timed_out(&self, message: String) -> Error {
        if self.may_have_applied.load(Ordering::Relaxed) {
            Error::OutcomeUnknown { message }
        } else {
            Error::Unreachable { message }
        }
    }

    /// A proxy or a failed login may reject the retry of a put that has been applied.
    fn rejected(&self, error: Error) -> Error {
        let is_uncertain = self.may_have_applied.load(Ordering::Relaxed);
        if error.may_have_applied() || is_definite(&error, is_uncertain) {
            return error;
        }
        let message = error.to_string();
        Error::OutcomeUnknown { message }
    }
}
