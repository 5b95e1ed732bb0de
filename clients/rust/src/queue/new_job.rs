//! A job to enqueue.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use conclave_proto::v1;

use super::ms;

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
pub struct NewJob(pub(crate) v1::NewJob);

impl NewJob {
    /// Creates a job with this body, of at most 1 MiB.
    pub fn new(body: impl Into<Bytes>) -> NewJob {
        NewJob(v1::NewJob {
            body: body.into(),
            ..v1::NewJob::default()
        })
    }

    /// Enqueues the job in this queue instead of the one the call is made on.
    pub fn queue(mut self, name: impl Into<String>) -> NewJob {
        self.0.queue = name.into();
        self
    }

    /// Jobs with a higher priority run first. The default is 0; negative priorities are allowed.
    pub fn priority(mut self, priority: i32) -> NewJob {
        self.0.priority = priority;
        self
    }

    /// Delays the job for this long, by the cluster's clock.
    pub fn delay(mut self, delay: Duration) -> NewJob {
        self.0.delay_ms = ms(delay);
        self
    }

    /// Delays the job until this wall-clock time.
    pub fn due(mut self, wall_time: SystemTime) -> NewJob {
        let since_1970 = wall_time.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.0.due_ms = ms(since_1970);
        self
    }

    /// Jobs in the same group start in FIFO order, regardless of priority, and by default run one
    /// at a time; see [`QueueAdmin::set_ordering`](crate::QueueAdmin::set_ordering). At most 1,024
    /// bytes.
    pub fn group(mut self, group: impl Into<String>) -> NewJob {
        self.0.group = group.into();
        self
    }

    /// Sets a deduplication key: while a job with this key is neither completed nor dead, no other
    /// is enqueued, and the call returns that job's number. A dead job keeps its key if it halts
    /// its group or was put with [`NewJob::replace`]. At most 1,024 bytes.
    pub fn key(mut self, key: impl Into<String>) -> NewJob {
        self.0.key = key.into();
        self
    }

    /// Keeps the key reserved for this long after the job completes.
    pub fn keep_key(mut self, time: Duration) -> NewJob {
        self.0.key_kept_ms = ms(time);
        self
    }

    /// If a job has this [key](NewJob::key), gives it this job's body, headers, delay and options,
    /// and resets its attempts. It keeps its number, group and priority. If it is claimed, it runs
    /// again however that claim ends, so the last change is never lost.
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
        self.0.replace = true;
        self
    }

    /// Adds the job to a batch, which other jobs can await with [`NewJob::after`]. A batch may span
    /// queues. The name has at most 1,024 bytes; an empty one means no batch.
    ///
    /// Excludes [`NewJob::key`], and cannot be scheduled.
    pub fn batch(mut self, name: impl Into<String>) -> NewJob {
        self.0.batch = name.into();
        self
    }

    /// Holds the job until every job of this batch is completed or cancelled. A dead one keeps it
    /// held, unless it has [`NewJob::even_if_failed`]. Call this once for each batch, for up to 16.
    ///
    /// A batch without unfinished jobs is finished, so enqueue this job after the batch's jobs or
    /// in the same call. Excludes [`NewJob::group`] and [`NewJob::replace`], and cannot be
    /// scheduled.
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
        self.0.after.push(batch.into());
        self
    }

    /// Counts the dead jobs of the [awaited](NewJob::after) batches as finished. The handler learns
    /// how many there were from [`Job::awaited`](crate::Job::awaited).
    pub fn even_if_failed(mut self) -> NewJob {
        self.0.even_if_failed = true;
        self
    }

    /// Dead-letters the job after this many attempts. The default, 0, selects the queue's limit.
    pub fn attempts(mut self, max: u32) -> NewJob {
        self.0.attempts_max = max;
        self
    }

    /// Fails an attempt that takes longer, even if its claim is extended. The worker is notified
    /// through [`Job::cancelled`](crate::Job::cancelled). Defaults to the queue's policy.
    pub fn attempt_timeout(mut self, timeout: Duration) -> NewJob {
        self.0.attempt_timeout_ms = ms(timeout);
        self
    }

    /// Retains the job and its result for this long after it is completed or cancelled, for
    /// [`QueueAdmin::wait`](crate::QueueAdmin::wait). Defaults to the queue's policy.
    pub fn keep_result(mut self, time: Duration) -> NewJob {
        self.0.result_kept_ms = ms(time);
        self
    }

    /// Adds a header for the worker. A job's headers are limited to 16 KiB in total.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> NewJob {
        self.0.headers.insert(name.into(), value.into());
        self
    }
}

impl<T: Into<Bytes>> From<T> for NewJob {
    fn from(body: T) -> NewJob {
        NewJob::new(body)
    }
}
