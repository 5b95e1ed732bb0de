//! A worker, which claims jobs from its queues and runs a handler for each.

mod handler;
mod running;

use std::{fmt, future, mem, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::{
    sync::watch,
    task::JoinError,
    time::{sleep, timeout},
};

use self::{
    handler::Handler,
    running::{Ack, Running},
};
use super::{add_trace, trace::TraceContext};
use crate::{
    client::Client,
    error::Error,
    outage::CLOSE_TIMEOUT,
    queue::{
        NewJob,
        job::{Claim, Job},
        outcome::ClaimEnd,
        set::QueueSet,
    },
    session::{Session, SessionOptions},
};

/// The backoff after the cluster rejects a take or put.
const PAUSE: Duration = Duration::from_secs(1);
/// The default time that a handler may keep running after its claim has ended.
const GRACE: Duration = Duration::from_secs(5);
/// How long a worker waits for the cluster after its stop timeout.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// Transient rejections of a take, which need no change to the application or its permissions.
const TRANSIENT_REASONS: [&str; 3] = ["TOO_MANY_WAITS", "TOO_MANY_JOBS", "NO_SPACE"];

/// Claims jobs from a queue and runs a handler for each. Created by
/// [`Queue::worker`](crate::Queue::worker) or [`Client::worker`], and for several queues by
/// [`QueueSet::worker`]. It outlasts outages, unless its queues are from a [`Session`].
///
/// A claim lasts as long as the session, unless the job is cancelled or its attempt times out. Then
/// [`Job::cancelled`] resolves, the handler's waits for locks, results and the like fail with
/// [`Error::ClaimLost`], and the handler is dropped after a [grace period](Worker::grace). The next job
/// of its group starts once it has ended.
///
/// If the session is lost, the jobs are reassigned, so the worker drops all running handlers at
/// their next `await`. A handler that blocks its thread cannot be dropped. It keeps its
/// job, since the session is [renewed all the same](crate::ClientBuilder::runtime), but it can hold up
/// every other task of its runtime. So move long computations to `spawn_blocking`.
///
/// The cluster limits how many jobs a session gets at once that may have crashed their previous
/// worker, so they cost the others few attempts.
///
/// What a handler logs with `tracing` is inside a span `job`, with the queue, the job's number and
/// the attempt.
///
/// Each job's future runs in a task of its own, so it cannot borrow from the handler. A handler
/// without state can be an `async fn`, or `async |job| …`. One with state clones it for each job:
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// use std::sync::Arc;
///
/// use conclave_client::NewJob;
///
/// let resizer = Arc::new(Resizer::default());
/// client
///     .queue("resize")
///     .worker()
///     .concurrency(8)
///     .until(async { tokio::signal::ctrl_c().await.unwrap_or_default() })
///     .run(move |job| {
///         let resizer = Arc::clone(&resizer);
///         async move {
///             let small = resizer.resize(job.body()).await?;
///             // One step ends this job and puts the next one.
///             Ok::<_, std::io::Error>(NewJob::new(small).queue("upload"))
///         }
///     })
///     .await?;
/// # Ok(()) }
/// # #[derive(Default)]
/// # struct Resizer;
/// # impl Resizer {
/// #     async fn resize(&self, _image: &[u8]) -> std::io::Result<Vec<u8>> { Ok(Vec::new()) }
/// # }
/// ```
#[must_use = "a worker claims no jobs until it is run"]
pub struct Worker {
    queues: QueueSet,
    source: Source,
    jobs: usize,
    grace: Duration,
    /// Resolves with the stop timeout.
    stop: Pin<Box<dyn Future<Output = Duration> + Send>>,
    is_stopped: bool,
    /// Whether jobs were still claimed when the worker stopped waiting for them.
    has_left_jobs: bool,
}

/// In which sessions a worker claims jobs.
#[derive(Clone, Debug)]
enum Source {
    Session(Session),
    /// Those that the worker opens.
    OwnSessions(Client, SessionOptions),
}

/// How far a worker is from returning.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Claiming,
    Stopping,
    /// The stop timeout has elapsed.
    Overdue,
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
    GroupSnoozed(Duration),
    Buried(String),
    /// A failure that is retried after this delay instead of the backoff.
    #[cfg(feature = "tasks")]
    Failed(String, Duration),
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

    /// Gives the job back without using an attempt, and pauses its whole group for `delay`; see
    /// [`Claim::snooze_group`].
    pub fn snooze_group(delay: Duration) -> Next {
        Next {
            verdict: Verdict::GroupSnoozed(delay),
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

    /// Fails the attempt, with a delay that replaces the backoff.
    #[cfg(feature = "tasks")]
    pub(crate) fn retry_after(error: String, delay: Duration) -> Next {
        Next {
            verdict: Verdict::Failed(error, delay),
            jobs: Vec::new(),
        }
    }

    /// The error of a failure.
    #[cfg(feature = "opentelemetry")]
    pub(crate) fn error(&self) -> Option<&String> {
        match &self.verdict {
            Verdict::Buried(error) => Some(error),
            #[cfg(feature = "tasks")]
            Verdict::Failed(error, _) => Some(error),
            Verdict::Done(_) | Verdict::Snoozed(_) | Verdict::GroupSnoozed(_) => None,
        }
    }

    /// Gives the follow-up jobs the handler's trace context, which ends with its task.
    fn traced(mut self) -> Next {
        if let Some(context) = self.jobs.first().and_then(|_| TraceContext::current()) {
            let mut jobs = Vec::from_iter(self.jobs.iter_mut().map(|it| mem::take(&mut it.job)));
            add_trace(&mut jobs, &context);
            for (next, traced) in self.jobs.iter_mut().zip(jobs) {
                next.job = traced;
            }
        }
        self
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
    pub(crate) fn in_session(session: Session, queues: QueueSet) -> Worker {
        Worker::of(queues, Source::Session(session))
    }

    pub(crate) fn with_own_sessions(
        client: Client,
        queues: QueueSet,
        options: SessionOptions,
    ) -> Worker {
        Worker::of(queues, Source::OwnSessions(client, options))
    }

    fn of(queues: QueueSet, source: Source) -> Worker {
        Worker {
            queues,
            source,
            jobs: 1,
            grace: GRACE,
            stop: Box::pin(future::pending()),
            is_stopped: false,
            has_left_jobs: false,
        }
    }

    /// Runs up to this many jobs concurrently; the default is one. A slot is free once its job's
    /// ack is under way, so the worker may briefly hold up to twice as many claims.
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
    pub fn until(self, stop: impl Future<Output = ()> + Send + 'static) -> Worker {
        self.until_with_timeout(async {
            stop.await;
            Duration::MAX
        })
    }

    /// Like [`Worker::until`], but the future returns how long running jobs may take to finish.
    /// Their handlers are then dropped and the jobs released, with their latest
    /// [progress](Job::set_progress) and without using an attempt.
    /// [`Worker::run`] returns at most a second later, even if no server responds. A handler that
    /// blocks its thread keeps its job claimed until it yields or the session ends.
    pub fn until_with_timeout(
        mut self,
        stop: impl Future<Output = Duration> + Send + 'static,
    ) -> Worker {
        self.stop = Box::pin(stop);
        self
    }

    /// Runs until stopped, retrying while the cluster cannot provide jobs. A job is acknowledged
    /// when the handler succeeds. If the handler fails or panics, that is logged, and the job is
    /// retried after its backoff. The job records the error's text, with its causes if the type is
    /// `Box<dyn Error + Send + Sync>`, [`std::io::Error`], or that of `anyhow` or `eyre`.
    ///
    /// # Errors
    /// [`Error::SessionLost`] for a worker that ends with its session, and non-retryable errors such as
    /// an invalid queue name or a missing permission. For the latter, running jobs finish first.
    pub async fn run<F, W, N, E>(mut self, work: F) -> Result<(), Error>
    where
        F: Fn(Job) -> W,
        W: Future<Output = Result<N, E>> + Send + 'static,
        N: Into<Next> + Send + 'static,
        E: fmt::Display + Send + 'static,
    {
        let served = self
            .serve_sessions(move |job| Handler::start(job, &work))
            .await;
        // A worker is often spawned, and nobody then reads its result.
        served.inspect_err(|error| tracing::error!(%error, "the worker has ended"))
    }

    async fn serve_sessions(&mut self, mut start: impl FnMut(Job) -> Handler) -> Result<(), Error> {
        self.queues.check()?;
        let (client, options) = match self.source.clone() {
            Source::Session(session) => return self.serve(&session, &mut start).await,
            Source::OwnSessions(client, options) => (client, options),
        };
        let queue = self.queues.names().join(", ");
        loop {
            let session = tokio::select! {
                biased;
                _ = &mut self.stop => return Ok(()),
                opened = client.session_when_available(options.clone()) => opened?,
            };
            match self.serve(&session, &mut start).await {
                Err(error @ Error::SessionLost(_)) if self.is_stopped => {
                    tracing::warn!(%error, queue, "stopped; unreported jobs will run again");
                    return Ok(());
                }
                Err(error @ Error::SessionLost(_)) => {
                    tracing::warn!(%error, queue, "continuing in a new session");
                }
                // Their claims keep the session open, and the last one closes it.
                served if self.has_left_jobs => return served,
                served => {
                    timeout(CLOSE_TIMEOUT, session.close()).await.ok();
                    return served;
                }
            }
        }
    }

    /// Runs jobs in one session.
    async fn serve(
        &mut self,
        session: &Session,
        start: &mut impl FnMut(Job) -> Handler,
    ) -> Result<(), Error> {
        let queues = self.queues.in_session(session.clone());
        let mut running = Running::new(self.jobs);
        let mut taking = None;
        let (phase, phases) = watch::channel(Phase::Claiming);
        let result = loop {
            if taking.is_none() && running.free() > 0 {
                running.settle().await?;
                let free = running.free();
                taking = (free > 0).then(|| Box::pin(take(&queues, free)));
            }
            let claims = tokio::select! {
                biased;
                limit = &mut self.stop => break Ok(limit),
                Some(progress) = running.next() => {
                    progress?;
                    continue;
                }
                claims = async { taking.as_mut().expect("checked by `if`").await }, if taking.is_some() => {
                    match claims {
                        Ok(claims) => claims,
                        Err(error) => break Err(error),
                    }
                }
            };
            taking = None;
            for claim in claims {
                let handler = start(claim.job().clone());
                running.spawn(finish(claim, handler, self.grace, phases.clone()));
            }
        };
        drop(taking);
        self.wind_down(&queues, running, phase, result).await
    }

    /// Lets the running jobs finish. `result` is the stop timeout, or the error that ended the takes.
    async fn wind_down(
        &mut self,
        queues: &QueueSet,
        mut running: Running,
        phase: watch::Sender<Phase>,
        result: Result<Duration, Error>,
    ) -> Result<(), Error> {
        self.is_stopped = result.is_ok();
        phase.send_replace(Phase::Stopping);
        let stopping = async {
            let limit = match result {
                Ok(limit) => limit,
                Err(_) => (&mut self.stop).await,
            };
            self.is_stopped = true;
            sleep(limit).await;
        };
        tokio::select! {
            biased;
            drained = drain(queues, &mut running) => return drained.and_then(|()| result.map(drop)),
            () = stopping => {}
        }
        phase.send_replace(Phase::Overdue);
        let released = timeout(RELEASE_TIMEOUT, drain(queues, &mut running)).await;
        self.has_left_jobs = !running.is_empty();
        released.unwrap_or(Ok(())).and_then(|()| result.map(drop))
    }
}

/// Runs one job and reports it, like a worker that is stopping.
pub(crate) async fn run_one<W, N, E>(claim: Claim, work: impl FnOnce(Job) -> W) -> Result<(), Error>
where
    W: Future<Output = Result<N, E>> + Send + 'static,
    N: Into<Next>,
    E: fmt::Display + 'static,
{
    let handler = Handler::start(claim.job().clone(), work);
    let (_phase, phases) = watch::channel(Phase::Stopping);
    match finish(claim, handler, GRACE, phases).await? {
        Some(ack) => ack.await,
        None => Ok(()),
    }
}

/// Waits until all jobs are reported.
async fn drain(queues: &QueueSet, running: &mut Running) -> Result<(), Error> {
    while let Some(progress) = running.next().await {
        progress?;
    }
    // The process may exit now, which must not cost unstarted jobs an attempt.
    queues.withdrawn().await;
    Ok(())
}

/// Claims up to `free` jobs, retrying on transient errors.
async fn take(queues: &QueueSet, free: usize) -> Result<Vec<Claim>, Error> {
    let max = u32::try_from(free).unwrap_or(u32::MAX);
    loop {
        match queues.take().max(max).await {
            Err(error) if is_transient(&error, queues) => {
                tracing::warn!(%error, "failed to claim jobs; retrying");
                sleep(PAUSE).await;
            }
            claims => return claims,
        }
    }
}

fn is_transient(error: &Error, queues: &QueueSet) -> bool {
    match error {
        error if queues.source.transport().is_late_token(error) => true,
        Error::Server { reason, .. } => TRANSIENT_REASONS.contains(&&reason[..]),
        error => error.is_retryable() || matches!(error, Error::Cancelled),
    }
}

/// Ignores a panic: dropping the claim has failed the job, and other jobs continue.
fn ignore_panic<T: Default>(done: Result<Result<T, Error>, JoinError>) -> Result<T, Error> {
    done.unwrap_or_else(|_| Ok(T::default()))
}

/// Waits for one job's handler and reports the result. Returns an ack that is still under way.
/// Fails only if the session is lost.
async fn finish(
    claim: Claim,
    mut handler: Handler,
    grace: Duration,
    mut phases: watch::Receiver<Phase>,
) -> Result<Option<Ack>, Error> {
    let done = tokio::select! {
        biased;
        done = handler.ended() => done,
        end = claim.cancelled() => return outlived(claim, end, handler, grace).await.map(|()| None),
        () = async { drop(phases.wait_for(|it| *it == Phase::Overdue).await) } => {
            tracing::warn!(job = claim.number(), "the stop timeout has elapsed; dropping the handler");
            // A task of its own, since a handler that blocks its thread outlasts the worker.
            return ignore_panic(tokio::spawn(abort(claim, handler, phases)).await).map(|()| None);
        }
    };
    match done {
        // Follow-up jobs may have to wait for room, which must hold up the worker.
        Ok(Next {
            verdict: Verdict::Done(result),
            jobs,
        }) if jobs.is_empty() => {
            let mut ack: Ack = Box::pin(complete(claim, result, jobs, phases));
            // The first poll sends it, even if the worker is then dropped.
            match (&mut ack).now_or_never() {
                Some(acked) => acked.map(|()| None),
                None => Ok(Some(ack)),
            }
        }
        Ok(next) => report(claim, next, phases).await.map(|()| None),
        Err(error) => fail(claim, error).await.map(|()| None),
    }
}

/// Drops a handler, and releases its job only once it has ended, unless it succeeded after all.
async fn abort(
    claim: Claim,
    mut handler: Handler,
    phases: watch::Receiver<Phase>,
) -> Result<(), Error> {
    handler.abort();
    match handler.ended().await {
        Ok(next) => report(claim, next, phases).await,
        Err(_) => unless_lost(claim.release().await),
    }
}

async fn report(claim: Claim, next: Next, phases: watch::Receiver<Phase>) -> Result<(), Error> {
    let Next { verdict, jobs } = next;
    match verdict {
        Verdict::Done(result) => complete(claim, result, jobs, phases).await,
        Verdict::Snoozed(delay) => unless_lost(claim.snooze(delay).await),
        Verdict::GroupSnoozed(delay) => unless_lost(claim.snooze_group(delay).await),
        Verdict::Buried(error) => {
            let job = claim.number();
            let queue = claim.queue();
            tracing::warn!(job, queue, error, "the job failed permanently");
            unless_lost(claim.bury(error).await)
        }
        #[cfg(feature = "tasks")]
        Verdict::Failed(error, delay) => {
            log_failure(&claim, &error);
            unless_lost(claim.nack_for(error, delay).await)
        }
    }
}

async fn fail(claim: Claim, error: String) -> Result<(), Error> {
    log_failure(&claim, &error);
    unless_lost(claim.nack(error).await)
}

fn log_failure(claim: &Claim, error: &str) {
    let job = claim.number();
    let queue = claim.queue();
    let attempt = claim.attempt();
    tracing::warn!(job, queue, attempt, error, "the job failed");
}

/// Gives a handler whose claim has ended its grace period, and then drops it. The release of
/// the stale claim tells the cluster that the handler has ended, which frees the job's place.
async fn outlived(
    claim: Claim,
    end: ClaimEnd,
    mut handler: Handler,
    grace: Duration,
) -> Result<(), Error> {
    if let ClaimEnd::SessionLost(reason) = end {
        return Err(Error::SessionLost(reason));
    }
    let job = claim.number();
    let session = Arc::clone(claim.session().core());
    tracing::warn!(job, %end, "stopped the job");
    tokio::select! {
        _ = handler.ended() => return confirm_stop(claim).await,
        () = sleep(grace) => tracing::warn!(job, "dropping a handler that outlived its claim"),
        reason = session.lost() => return Err(Error::SessionLost(reason)),
    }
    handler.abort();
    // A task of its own, since a handler that blocks its thread must not keep its slot.
    let confirmed = tokio::spawn(async move {
        handler.ended().await.ok();
        confirm_stop(claim).await
    });
    timeout(RELEASE_TIMEOUT, confirmed).await.ok();
    Ok(())
}

async fn confirm_stop(claim: Claim) -> Result<(), Error> {
    match claim.release().await {
        Err(Error::ClaimLost { .. }) => Ok(()),
        released => unless_lost(released),
    }
}

/// Completes a job, waiting while the queue of a follow-up job is full.
async fn complete(
    mut claim: Claim,
    result: Bytes,
    jobs: Vec<NewJob>,
    mut phases: watch::Receiver<Phase>,
) -> Result<(), Error> {
    loop {
        match claim.complete(result.clone(), jobs.clone()).await {
            Err(Error::QueueFull { queue }) => {
                tracing::debug!(
                    queue,
                    "the queue is full; waiting to enqueue the follow-up jobs"
                );
                let stops = timeout(PAUSE, phases.wait_for(|it| *it != Phase::Claiming));
                let is_over = stops.await.is_ok();
                if is_over {
                    return unless_lost(claim.release().await);
                }
            }
            Err(error) if !matches!(error, Error::SessionLost(_) | Error::ClaimLost { .. }) => {
                // A retry would fail in the same way.
                return fail(claim, error.to_string()).await;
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
            .field("queues", &self.queues.names())
            .field("source", &self.source)
            .field("jobs", &self.jobs)
            .finish_non_exhaustive()
    }
}
