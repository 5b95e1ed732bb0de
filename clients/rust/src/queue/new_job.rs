//! A job to enqueue.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use conclave_proto::v1;

use super::ms;
use crate::error::{Error, invalid};

/// A job to enqueue.
///
/// ```
/// use std::time::Duration;
///
/// use conclave_client::NewJob;
///
/// let job = NewJob::new("cat.jpg")
///     .priority(3)
///     .delay(Duration::from_secs(60))
///     .header("size", "200x200");
/// ```
#[derive(Clone, Debug)]
pub struct NewJob {
    pub(super) job: v1::NewJob,
    allows_empty: bool,
    /// An option that was given an empty name, which the cluster would take for none.
    unnamed: Option<&'static str>,
}

impl NewJob {
    /// Creates a job with this body, of at most 1 MiB.
    pub fn new(body: impl Into<Bytes>) -> NewJob {
        let job = v1::NewJob {
            body: body.into(),
            ..v1::NewJob::default()
        };
        NewJob {
            job,
            allows_empty: false,
            unnamed: None,
        }
    }

    /// The job as it is sent, with `queue` as its default queue.
    pub(super) fn checked(self, queue: &str) -> Result<v1::NewJob, Error> {
        let mut job = self.job;
        if let Some(option) = self.unnamed {
            let advice = format!("the job's {option} is empty; for none, do not call `{option}`");
            return Err(invalid(advice));
        }
        if self.allows_empty && job.after.is_empty() {
            return Err(invalid("`allow_empty` needs `after`".to_owned()));
        }
        job.reject_unknown_batches = !self.allows_empty && !job.after.is_empty();
        if job.queue.is_empty() {
            queue.clone_into(&mut job.queue);
        }
        Ok(job)
    }

    fn named(&mut self, option: &'static str, name: String) -> String {
        self.unnamed = self.unnamed.or_else(|| name.is_empty().then_some(option));
        name
    }

    /// Enqueues the job in this queue instead of the one the call is made on.
    pub fn queue(mut self, name: impl Into<String>) -> NewJob {
        self.job.queue = name.into();
        self
    }

    /// Jobs with a higher priority run first. The default is 0; negative priorities are allowed.
    pub fn priority(mut self, priority: i32) -> NewJob {
        self.job.priority = priority;
        self
    }

    /// Delays the job for this long, by the cluster's clock; at most 20 years.
    pub fn delay(mut self, delay: Duration) -> NewJob {
        self.job.delay_ms = ms(delay);
        self
    }

    /// Delays the job until this wall-clock time.
    pub fn due(mut self, wall_time: SystemTime) -> NewJob {
        let since_1970 = wall_time.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.job.due_ms = ms(since_1970);
        self
    }

    /// Jobs in the same group start in FIFO order, regardless of priority, and by default run one
    /// at a time and halt at a dead one; see [`QueueOptions`](crate::QueueOptions). 1 to 1,024 bytes.
    pub fn group(mut self, group: impl Into<String>) -> NewJob {
        self.job.group = self.named("group", group.into());
        self
    }

    /// Sets a deduplication key: while a job with this key is neither completed nor dead, no other
    /// is enqueued, and the call returns that job's number. A dead job keeps its key if it halts
    /// its group or was put with [`NewJob::replace`]. A put without `replace` then fails with the reason
    /// `KEY_OF_DEAD_JOB`. 1 to 1,024 bytes.
    pub fn key(mut self, key: impl Into<String>) -> NewJob {
        self.job.key = self.named("key", key.into());
        self
    }

    /// Keeps the key reserved for this long after the job completes.
    pub fn keep_key(mut self, time: Duration) -> NewJob {
        self.job.key_kept_ms = ms(time);
        self
    }

    /// If a job has this [key](NewJob::key), gives it this job's body, headers, delay and options,
    /// and resets its attempts. It keeps its number and priority, and the put fails if it has another
    /// group. If it is claimed, it runs again however that claim ends, so the last change is never lost.
    ///
    /// Requires a key, and excludes [`NewJob::after`].
    ///
    /// ```
    /// # use std::time::Duration;
    /// // Runs once the document has not changed for five seconds.
    /// let sync = conclave_client::NewJob::new("revision 8")
    ///     .key("document 17")
    ///     .delay(Duration::from_secs(5))
    ///     .replace();
    /// ```
    pub fn replace(mut self) -> NewJob {
        self.job.replace = true;
        self
    }

    /// Adds the job to a batch, which other jobs can await with [`NewJob::after`]. A batch may span
    /// queues. The name has 1 to 1,024 bytes.
    ///
    /// Excludes [`NewJob::key`], and cannot be scheduled.
    pub fn batch(mut self, name: impl Into<String>) -> NewJob {
        self.job.batch = self.named("batch", name.into());
        self
    }

    /// Holds the job until every job of this batch is completed. A dead one keeps it held, and a
    /// cancelled one makes it dead, unless it has [`NewJob::even_if_failed`]. Call this once for each
    /// batch, for up to 16.
    ///
    /// Enqueue this job after the batch's jobs or in the same call. Otherwise the put fails with the
    /// reason `UNKNOWN_BATCH`, unless the job has [`NewJob::allow_empty`]. That check needs servers of
    /// 0.2.0. Excludes [`NewJob::group`] and [`NewJob::replace`], and cannot be scheduled.
    ///
    /// ```no_run
    /// # async fn example(queue: conclave_client::Queue) -> Result<(), conclave_client::Error> {
    /// use conclave_client::NewJob;
    ///
    /// let pages = ["1", "2", "3"].map(|page| NewJob::new(page).batch("book 7"));
    /// let bind = NewJob::new("book 7").queue("bind").after("book 7");
    /// queue.put_all(pages.into_iter().chain([bind])).await?;
    /// # Ok(()) }
    /// ```
    pub fn after(mut self, batch: impl Into<String>) -> NewJob {
        self.job.after.push(batch.into());
        self
    }

    /// Counts an [awaited](NewJob::after) batch that is unknown as finished, for a list that may have no
    /// items.
    pub fn allow_empty(mut self) -> NewJob {
        self.allows_empty = true;
        self
    }

    /// Runs the job even if jobs of the [awaited](NewJob::after) batches are dead or cancelled. The
    /// handler learns how many there were from [`Job::awaited`](crate::Job::awaited).
    pub fn even_if_failed(mut self) -> NewJob {
        self.job.even_if_failed = true;
        self
    }

    /// Dead-letters the job after this many attempts. The default, 0, selects the queue's limit.
    pub fn attempts(mut self, max: u32) -> NewJob {
        self.job.attempts_max = max;
        self
    }

    /// Fails an attempt that takes longer, even if its claim is extended. The worker is notified
    /// through [`Job::cancelled`](crate::Job::cancelled). Defaults to the queue's policy.
    pub fn attempt_timeout(mut self, timeout: Duration) -> NewJob {
        self.job.attempt_timeout_ms = ms(timeout);
        self
    }

    /// Retains the job and its result for this long after it is completed or cancelled, for
    /// [`QueueAdmin::wait`](crate::QueueAdmin::wait). Defaults to the queue's policy.
    pub fn keep_result(mut self, time: Duration) -> NewJob {
        self.job.result_kept_ms = ms(time);
        self
    }

    /// Adds a header for the worker. A job's headers are limited to 16 KiB in total.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> NewJob {
        self.job.headers.insert(name.into(), value.into());
        self
    }
}

impl<T: Into<Bytes>> From<T> for NewJob {
    fn from(body: T) -> NewJob {
        NewJob::new(body)
    }
}
