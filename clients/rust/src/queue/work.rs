//! A worker, which claims jobs from a queue and runs a handler for each.

use std::{
    fmt, future,
    pin::{Pin, pin},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
    time::{sleep, timeout},
};

use crate::{
    error::{Error, UPGRADE_UNFINISHED},
    queue::{
        NewJob, Queue,
        job::{Claim, Job},
        outcome::ClaimEnd,
    },
};

/// The backoff after the cluster rejects a take or put.
const PAUSE: Duration = Duration::from_secs(1);
/// The default time that a handler may keep running after its claim has ended.
const GRACE: Duration = Duration::from_secs(5);
/// Transient rejections of a take, which need no change to the application or its permissions.
const TRANSIENT_REASONS: [&str; 4] = [
    "TOO_MANY_WAITS",
    "TOO_MANY_JOBS",
    "NO_SPACE",
    UPGRADE_UNFINISHED,
];

/// Claims jobs from a queue and runs a handler for each. Created by [`Queue::worker`].
///
/// A claim lasts as long as the session, unless the job is cancelled or its attempt times out. Then
/// [`Job::cancelled`] resolves, and the handler is dropped after a [grace period](Worker::grace).
/// If the session is lost, the jobs are reassigned, so the worker drops all running handlers at
/// their next `await`.
///
/// ```no_run
/// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
/// use conclave_client::NewJob;
///
/// session
///     .queue("resize")
///     .worker()
///     .concurrency(8)
///     .until(async { tokio::signal::ctrl_c().await.unwrap_or_default() })
///     .run(async |job| {
///         let small = resize(job.body()).await?;
/// // One step ends this job and puts the next one.
///         Ok::<_, std::io::Error>(NewJob::new(small).queue("upload"))
///     })
///     .await?;
/// # Ok(()) }
/// # async fn resize(_image: &[u8]) -> std::io::Result<Vec<u8>> { Ok(Vec::new()) }
/// ```
#[must_use = "a worker claims no jobs until it is run"]
pub struct Worker {
    queue: Queue,
    jobs: usize,
    grace: Duration,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// The outcome of a job whose handler returned `Ok`. `()` completes the job; one or more
/// [`NewJob`]s complete it and are enqueued atomically with it.
#[derive(Clone, Debug, Default)]
pub struct Next {
    verdict: Verdict,
    jobs: Vec<NewJob>,
}

#[derive(Clone, Debug)]
enum Verdict {
    Done(Bytes),
    Snoozed(Duration),
    Buried(String),
}

impl Default for Verdict {
    fn default() -> Verdict {
        Verdict::Done(Bytes::new())
    }
}

impl Next {
    /// Completes the job with this result; see [`Claim::ack_with`].
    pub fn result(result: impl Into<Bytes>) -> Next {
        Next::result_and_put(result, Vec::new())
    }

    /// Atomically completes the job with this result and enqueues these jobs.
    pub fn result_and_put(result: impl Into<Bytes>, jobs: Vec<NewJob>) -> Next {
        let verdict = Verdict::Done(result.into());
        Next { verdict, jobs }
    }

    /// Reruns the job after `delay`, without using an attempt.
    pub fn snooze(delay: Duration) -> Next {
        Next {
            verdict: Verdict::Snoozed(delay),
            jobs: Vec::new(),
        }
    }

    /// Fails the job permanently: it is dead-lettered immediately with this error.
    pub fn bury(error: impl Into<String>) -> Next {
        Next {
            verdict: Verdict::Buried(error.into()),
            jobs: Vec::new(),
        }
    }
}

impl From<()> for Next {
    fn from((): ()) -> Next {
        Next::default()
    }
}

impl From<NewJob> for Next {
    fn from(job: NewJob) -> Next {
        vec![job].into()
    }
}

impl From<Vec<NewJob>> for Next {
    fn from(jobs: Vec<NewJob>) -> Next {
        Next::result_and_put(Bytes::new(), jobs)
    }
}

impl Worker {
    pub(crate) fn new(queue: Queue) -> Worker {
        Worker {
            queue,
            jobs: 1,
            grace: GRACE,
            stop: Box::pin(future::pending()),
        }
    }

    /// Runs up to this many jobs concurrently; the default is one.
    pub fn concurrency(mut self, jobs: usize) -> Worker {
        self.jobs = jobs.max(1);
        self
    }

    /// An alias for [`Worker::concurrency`].
    pub fn jobs(self, jobs: usize) -> Worker {
        self.concurrency(jobs)
    }

    /// How long a handler may keep running after its claim has ended, before it is dropped; the
    /// default is five seconds.
    pub fn grace(mut self, grace: Duration) -> Worker {
        self.grace = grace;
        self
    }

    /// Stops claiming jobs when this future resolves. [`Worker::run`] returns once the running jobs
    /// finish. If a follow-up job's queue is full at that point, the original job is requeued and
    /// runs again.
    pub fn until(mut self, stop: impl Future<Output = ()> + Send + 'static) -> Worker {
        self.stop = Box::pin(stop);
        self
    }

    /// Runs until stopped, retrying while the cluster cannot provide jobs. A job is acknowledged
    /// when the handler succeeds. If the handler fails or panics, the job is retried after its
    /// backoff.
    ///
    /// # Errors
    /// [`Error::SessionLost`], and non-retryable errors such as an invalid queue name or a missing
    /// permission. For the latter, running jobs finish first.
    pub async fn run<F, W, N, E>(mut self, work: F) -> Result<(), Error>
    where
        F: Fn(Job) -> W,
        W: Future<Output = Result<N, E>> + Send + 'static,
        N: Into<Next> + Send + 'static,
        E: fmt::Display + Send + 'static,
    {
        let mut running = JoinSet::new();
        let mut taking = None;
        let (stopped, stops) = watch::channel(false);
        let result = loop {
            let free = self.jobs - running.len();
            let taken = match free {
                0 => None,
                _ => Some(taking.get_or_insert_with(|| Box::pin(take(self.queue.clone(), free)))),
            };
            tokio::select! {
                biased;
                () = &mut self.stop => break Ok(()),
                Some(done) = running.join_next() => over(done)?,
                claims = async { taken.expect("a slot is free").await }, if free > 0 => {
                    taking = None;
                    let claims = match claims {
                        Ok(claims) => claims,
                        Err(error) => break Err(error),
                    };
                    for claim in claims {
                        let work = work(claim.job().clone());
                        running.spawn(finish(claim, work, self.grace, stops.clone()));
                    }
                }
            }
        };
        drop(taking);
        stopped.send_replace(true);
        while let Some(done) = running.join_next().await {
            over(done)?;
        }
        // The process may exit now, which must not cost unstarted jobs an attempt.
        self.queue.withdrawn().await;
        result
    }
}

/// Claims up to `free` jobs, retrying on transient errors.
async fn take(queue: Queue, free: usize) -> Result<Vec<Claim>, Error> {
    let max = u32::try_from(free).unwrap_or(u32::MAX);
    loop {
        match queue.take().max(max).await {
            Err(error) if passes(&error) => {
                tracing::warn!(%error, "failed to claim jobs; retrying");
                sleep(PAUSE).await;
            }
            claims => return claims,
        }
    }
}

fn passes(error: &Error) -> bool {
    match error {
        Error::Server { reason, .. } => TRANSIENT_REASONS.contains(&&reason[..]),
        error => error.is_retryable() || matches!(error, Error::Cancelled),
    }
}

/// Ignores a panic: dropping the claim has failed the job, and other jobs continue.
fn over(done: Result<Result<(), Error>, JoinError>) -> Result<(), Error> {
    done.unwrap_or(Ok(()))
}

/// Runs one job's handler and reports the result. Fails only if the session is lost.
async fn finish<N: Into<Next>, E: fmt::Display>(
    claim: Claim,
    work: impl Future<Output = Result<N, E>>,
    grace: Duration,
    stops: watch::Receiver<bool>,
) -> Result<(), Error> {
    let mut work = pin!(work);
    let done = tokio::select! {
        biased;
        done = &mut work => Ok(done),
        end = claim.cancelled() => Err(end),
    };
    let Next { verdict, jobs } = match done {
        Ok(Ok(next)) => next.into(),
        Ok(Err(error)) => return unless_lost(claim.nack(error.to_string()).await),
        Err(ClaimEnd::SessionLost(reason)) => return Err(Error::SessionLost(reason)),
        Err(end) => {
            tracing::warn!(job = claim.number(), %end, "stopped the job");
            let session = claim.session();
            claim.end();
            return tokio::select! {
                _ = timeout(grace, work) => Ok(()),
                reason = session.lost() => Err(Error::SessionLost(reason)),
            };
        }
    };
    match verdict {
        Verdict::Done(result) => complete(claim, result, jobs, stops).await,
        Verdict::Snoozed(delay) => unless_lost(claim.snooze(delay).await),
        Verdict::Buried(error) => unless_lost(claim.bury(error).await),
    }
}

/// Completes a job, waiting while the queue of a follow-up job is full.
async fn complete(
    mut claim: Claim,
    result: Bytes,
    jobs: Vec<NewJob>,
    mut stops: watch::Receiver<bool>,
) -> Result<(), Error> {
    loop {
        match claim.complete(result.clone(), jobs.clone()).await {
            Err(Error::QueueFull { queue }) => {
                tracing::debug!(
                    queue,
                    "the queue is full; waiting to enqueue the follow-up jobs"
                );
                let stops = timeout(PAUSE, stops.wait_for(|stops| *stops));
                let is_over = stops.await.is_ok();
                if is_over {
                    return unless_lost(claim.release().await);
                }
            }
            Err(error) if !matches!(error, Error::SessionLost(_) | Error::ClaimLost { .. }) => {
                // A retry would fail in the same way.
                return unless_lost(claim.nack(error.to_string()).await);
            }
            finished => return unless_lost(finished.map(drop)),
        }
    }
}

/// Propagates only the loss of the session, which affects other jobs; logs any other error.
fn unless_lost(finished: Result<(), Error>) -> Result<(), Error> {
    match finished {
        Err(error @ Error::SessionLost(_)) => Err(error),
        Err(error) => {
            tracing::warn!(%error, "failed to report the job's outcome; it may run again");
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("queue", &self.queue)
            .field("jobs", &self.jobs)
            .finish_non_exhaustive()
    }
}
