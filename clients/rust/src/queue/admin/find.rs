//! Searches the jobs of a queue.

use std::{mem, num::NonZeroU32};

use bytes::Bytes;
use conclave_proto::v1::{self, JobInfo, queue_client::QueueClient};

use super::{
    QueueAdmin,
    matching::{Change, ChangeProgress},
};
use crate::{
    error::Error,
    transport::{CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, impl_with_header},
};

impl_with_header! {
    Native, v1: FindJobsResponse,
}

/// A search through the jobs that a queue has at its first step. Created by [`QueueAdmin::find`].
/// All conditions must hold. One that is set again replaces the earlier one.
///
/// ```no_run
/// # async fn example(queues: conclave_client::QueueAdmin) -> Result<(), conclave_client::Error> {
/// let mut search = queues.find("mail").error_contains("timed out").dead_only();
/// while let Some(jobs) = search.step().await? {
///     jobs.iter().for_each(|job| println!("{}: {}", job.number, job.error));
/// }
///
/// let cancelled = queues.find("exports").group("acme").cancel().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "it searches only in `step`, `cancel` or `redrive`"]
pub struct JobSearch {
    queues: QueueAdmin,
    request: v1::FindJobsRequest,
    examined: u64,
    /// Set by the first step.
    total: Option<u64>,
    /// A condition is empty or has replaced another, so the search may be wider than was meant.
    is_doubtful: bool,
}

/// The result of [`JobSearch::redrive`]. Both lists have job numbers in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redriven {
    /// The jobs that run again.
    pub requeued: Vec<u64>,
    /// The matches whose key another job has taken, or that were changed since they were found.
    pub skipped: Vec<u64>,
}

impl QueueAdmin {
    /// Prepares a search in a queue.
    pub fn find(&self, queue: &str) -> JobSearch {
        JobSearch {
            queues: self.clone(),
            request: v1::FindJobsRequest {
                queue: queue.to_owned(),
                body_bytes_max: self.body_bytes_max,
                ..v1::FindJobsRequest::default()
            },
            examined: 0,
            total: None,
            is_doubtful: false,
        }
    }
}

impl JobSearch {
    /// The body contains this, ignoring ASCII case and JSON's escapes, so `order-17` also matches
    /// `order-170`. At most 1,024 bytes.
    #[doc(alias = "body")]
    pub fn body_contains(mut self, part: impl Into<Bytes>) -> JobSearch {
        self.is_doubtful |= !set_once(&mut self.request.body, part.into());
        self
    }

    /// The job has this header, with exactly this value.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> JobSearch {
        let earlier = self.request.headers.insert(name.into(), value.into());
        self.is_doubtful |= earlier.is_some();
        self
    }

    /// The error of the last failed attempt contains this, as for [`JobSearch::body_contains`].
    #[doc(alias = "error")]
    pub fn error_contains(mut self, part: impl Into<String>) -> JobSearch {
        self.is_doubtful |= !set_once(&mut self.request.error, part.into());
        self
    }

    /// The job is in this group.
    pub fn group(mut self, group: impl Into<String>) -> JobSearch {
        self.is_doubtful |= !set_once(&mut self.request.group, group.into());
        self
    }

    /// The job is a member of this batch.
    pub fn batch(mut self, name: impl Into<String>) -> JobSearch {
        self.is_doubtful |= !set_once(&mut self.request.batch, name.into());
        self
    }

    /// The job has this unique key.
    pub fn key(mut self, key: impl Into<String>) -> JobSearch {
        self.is_doubtful |= !set_once(&mut self.request.key, key.into());
        self
    }

    /// The job is dead.
    pub fn dead_only(mut self) -> JobSearch {
        self.request.dead_only = true;
        self
    }

    /// Searches the [kept](crate::NewJob::keep_result) jobs instead, which are done or cancelled, the
    /// last to finish first. They have only the first 100 bytes of their bodies.
    ///
    /// The only conditions allowed are [`JobSearch::body_contains`], [`JobSearch::group`] and
    /// [`JobSearch::key`], and the matches cannot be cancelled or redriven.
    pub fn finished(mut self) -> JobSearch {
        self.request.finished = true;
        self
    }

    /// Examines about a thousand more jobs, oldest first unless they are
    /// [finished](JobSearch::finished), and returns the matches, which may be none. `None` once the
    /// search is complete. After an error, it can be called again.
    pub async fn step(&mut self) -> Result<Option<Vec<JobInfo>>, Error> {
        if self.is_complete() {
            return Ok(None);
        }
        let found = self.call().await?;
        (self.request.after, self.request.up_to) = (found.after, found.up_to);
        self.request.cursor = found.cursor;
        self.examined += found.examined;
        self.total.get_or_insert(found.total);
        Ok(Some(found.jobs))
    }

    async fn call(&self) -> Result<v1::FindJobsResponse, Error> {
        let transport = self.queues.transport()?;
        let call = |line| {
            let request = self.request.clone();
            let mut client = QueueClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
            async move { client.find(request).await }
        };
        transport.read(CALL_TIMEOUT, LIST_TIMEOUT, call).await
    }

    fn is_complete(&self) -> bool {
        let request = &self.request;
        self.total.is_some() && request.after >= request.up_to && request.cursor.is_empty()
    }

    /// [Cancels](QueueAdmin::cancel) all remaining matches that have not finished, and returns their
    /// numbers. None of them starts because another has gone. If the future is dropped, the work
    /// stops.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the search has no condition, an empty one or a repeated one,
    /// which may be a mistake that selects too many jobs, or if it is for finished jobs. After other
    /// errors, some jobs may have been cancelled, and another call does the rest.
    pub async fn cancel(self) -> Result<Vec<u64>, Error> {
        Ok(self.cancel_with(None, |_| ()).await?.changed)
    }

    /// Like [`JobSearch::cancel`], for at most the `limit` oldest matches; later ones may then start.
    /// Calls `progress` after each step, including the last.
    ///
    /// # Errors
    /// As [`JobSearch::cancel`].
    pub async fn cancel_with(
        self,
        limit: Option<NonZeroU32>,
        progress: impl FnMut(&ChangeProgress),
    ) -> Result<ChangeProgress, Error> {
        self.change(Change::Cancel, limit, progress).await
    }

    /// Requeues all remaining matches that are dead, and resets their attempt counts.
    ///
    /// # Errors
    /// As [`JobSearch::cancel`].
    pub async fn redrive(self) -> Result<Redriven, Error> {
        let done = self.redrive_with(None, |_| ()).await?;
        Ok(Redriven {
            requeued: done.changed,
            skipped: done.skipped,
        })
    }

    /// Like [`JobSearch::redrive`], with a limit and progress as for [`JobSearch::cancel_with`].
    ///
    /// # Errors
    /// As [`JobSearch::cancel`].
    pub async fn redrive_with(
        self,
        limit: Option<NonZeroU32>,
        progress: impl FnMut(&ChangeProgress),
    ) -> Result<ChangeProgress, Error> {
        self.change(Change::Redrive, limit, progress).await
    }

    async fn change(
        mut self,
        change: Change,
        limit: Option<NonZeroU32>,
        progress: impl FnMut(&ChangeProgress),
    ) -> Result<ChangeProgress, Error> {
        self.check_conditions()?;
        if self.is_complete() {
            return Ok(ChangeProgress::default());
        }
        self.request.limit = limit.map_or(0, NonZeroU32::get);
        let changed = self.queues.change_matching(change, self.request, progress);
        changed.await
    }

    fn check_conditions(&self) -> Result<(), Error> {
        let it = &self.request;
        if it.finished {
            return Err(Error::InvalidArgument {
                reason: "INVALID_ARGUMENT".to_owned(),
                message: "finished jobs cannot be cancelled or redriven".to_owned(),
            });
        }
        let texts = [&it.error, &it.group, &it.batch, &it.key];
        let has_text = !it.body.is_empty() || texts.iter().any(|text| !text.is_empty());
        if (has_text || it.dead_only || !it.headers.is_empty()) && !self.is_doubtful {
            return Ok(());
        }
        Err(Error::InvalidArgument {
            reason: "INVALID_ARGUMENT".to_owned(),
            message: "a search that changes jobs needs conditions, none of them empty or repeated"
                .to_owned(),
        })
    }

    /// How many jobs were examined so far, and how many there were at the first step.
    pub fn progress(&self) -> (u64, u64) {
        (self.examined, self.total.unwrap_or(0))
    }
}

/// Returns whether the condition was unset before, and is set now.
fn set_once<T: AsRef<[u8]>>(condition: &mut T, value: T) -> bool {
    let earlier = mem::replace(condition, value);
    earlier.as_ref().is_empty() && !condition.as_ref().is_empty()
}
