//! A claimed job, and the calls that end or extend its claim.

use std::{
    fmt,
    ops::Deref,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use conclave_proto::v1::{
    self, BatchOutcome, Guard, JobClaim, JobExtension, JobNack, JobProgress, JobResult, JobSnooze,
    claim_ended::Reason,
};

use crate::{
    error::Error,
    queue::{
        BoundQueue, Headers, NewJob, PutJob, add_trace, delay_ms, group_snooze, in_queues, merge,
        ms, outcome::ClaimEnd, progress::Progress, trace::TraceContext,
    },
    session::{Core, Session, claims::Tracked, renewals::Renewable as _},
    session_state::LossReason,
};

/// The maximum stored size of an error message.
pub(super) const ERROR_BYTES_MAX: usize = 1_024;
/// The maximum stored size of a result.
pub(crate) const RESULT_BYTES_MAX: usize = 64 << 10;

/// A job's contents, with the number, token and attempt of this claim.
pub struct Job {
    number: u64,
    token: u64,
    attempt: u32,
    is_last_attempt: bool,
    snoozes: u32,
    enqueued_ms: u64,
    job: v1::Job,
    progress: Arc<Progress>,
    /// Not a `Session`, which would stay open as long as the job exists.
    session: AssertUnwindSafe<Arc<Core>>,
    tracked: AssertUnwindSafe<Arc<Tracked>>,
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job")
            .field("number", &self.number)
            .field("token", &self.token)
            .field("attempt", &self.attempt)
            .field("job", &self.job)
            .finish_non_exhaustive()
    }
}

impl Clone for Job {
    fn clone(&self) -> Job {
        Job {
            job: self.job.clone(),
            progress: Arc::clone(&self.progress),
            session: AssertUnwindSafe(Arc::clone(&self.session)),
            tracked: AssertUnwindSafe(Arc::clone(&self.tracked)),
            ..*self
        }
    }
}

/// A claimed job. The claim is exclusive until it ends: through one of these methods, with the
/// session, or after the time set by [`Take::timeout`]. Each method's request reaches the cluster
/// even if the returned future is dropped after its first poll.
///
/// Dropping the claim fails the job, which is retried after its backoff. If a report is still under
/// way at that point, the job fails only if the cluster rejects that report.
///
/// [`Take::timeout`]: crate::Take::timeout
#[derive(Debug)]
#[must_use = "dropping it fails the attempt"]
pub struct Claim {
    job: Job,
    hold: Arc<Hold>,
}

/// Fails the job when it is dropped before the claim has ended. A claim shares it with its reports
/// that are under way, since they outlive it and may yet be rejected.
#[derive(Debug)]
struct Hold {
    queue: BoundQueue,
    claim: JobClaim,
    progress: Arc<Progress>,
    is_over: AtomicBool,
}

impl Job {
    /// The job number, never reused in the cluster.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The fencing token of the claim, higher than that of earlier claims of the job.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// How many times the job has been claimed, including this one.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Whether the job is dead if this run reports a failure. That can hold in several runs, after a
    /// snooze, and a job can also die without its handler. So read it only where an error is caught.
    pub fn last_attempt(&self) -> bool {
        self.is_last_attempt
    }

    /// How often the job was snoozed with a delay, since it was enqueued, redriven or replaced.
    pub fn snoozes(&self) -> u32 {
        self.snoozes
    }

    /// When the job was enqueued, by the cluster's clock; `None` if it was not recorded.
    pub fn enqueued_at(&self) -> Option<SystemTime> {
        date(self.enqueued_ms)
    }

    /// The JSON text that was last [set](Job::set_progress), at first by an earlier attempt.
    pub fn progress(&self) -> Option<String> {
        self.progress.get()
    }

    /// Says how far the job has got, as JSON text of at most 1,024 bytes. Whoever may see the job can
    /// [read](crate::JobRef::status) the value, and the next attempt receives it. This never waits,
    /// and can be called from any thread. It does not extend the claim.
    ///
    /// The latest value is saved about once a second, unless the client's runtime is blocked, and
    /// with a failure, a snooze or a release. So after a crash, a job repeats its last steps. A value
    /// is not saved if the claim has ended, or if the cluster has no space for it, which is logged.
    ///
    /// ```no_run
    /// use conclave_client::{Error, Job};
    ///
    /// async fn export(job: Job) -> Result<(), Error> {
    ///     let done = job.progress().and_then(|json| json.parse().ok()).unwrap_or(0);
    ///     for row in done + 1..=50_000 {
    ///         write(row).await;
    ///         job.set_progress(row.to_string())?;
    ///     }
    ///     Ok(())
    /// }
    /// # async fn write(_row: u32) {}
    /// ```
    ///
    /// With the cargo feature `tasks`, `progress_as` and `set_progress_as` convert serde's types.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the text is too long or not JSON. The previous value then stays.
    pub fn set_progress(&self, json: impl Into<String>) -> Result<(), Error> {
        self.progress.set(&self.session, json.into())
    }

    /// The body of the job.
    pub fn body(&self) -> &Bytes {
        &self.job.body
    }

    /// The headers of the job.
    pub fn headers(&self) -> &Headers {
        &self.job.headers
    }

    /// The trace context in its headers, if they have a valid one.
    pub fn trace(&self) -> Option<TraceContext> {
        TraceContext::of(&self.job.headers)
    }

    /// The queue that the job is in.
    pub fn queue(&self) -> &str {
        &self.job.queue
    }

    /// The group of the job; empty if it has none.
    pub fn group(&self) -> &str {
        &self.job.group
    }

    /// The [unique key](NewJob::key) of the job; empty if it has none.
    pub fn key(&self) -> &str {
        &self.job.key
    }

    /// The batch of the job; empty if it has none. A follow-up job that is given this
    /// [batch](NewJob::batch) joins it before it can finish.
    pub fn batch(&self) -> &str {
        &self.job.batch
    }

    /// What had become of the jobs of each [awaited](NewJob::after) batch when it released this job,
    /// sorted by name. A batch that was unknown when this job was enqueued is absent.
    pub fn awaited(&self) -> &[BatchOutcome] {
        &self.job.awaited
    }

    /// The time for which a schedule enqueued the job. It may run much later.
    pub fn scheduled_for(&self) -> Option<SystemTime> {
        date(self.job.scheduled_ms)
    }

    /// Whether the job is retained after completion, so that a result would be stored. This is as
    /// of the claim: the queue's retention may be set while the job runs.
    pub fn keeps_result(&self) -> bool {
        self.job.result_kept_ms != 0
    }

    /// Resolves when this claim has ended: the job was cancelled or reassigned, its attempt timed
    /// out, or the session is lost. Work should then stop, since reports no longer take effect. An
    /// ack does not resolve it. Waiting makes no calls: the cluster announces the end.
    ///
    /// The job keeps its place in its group, and under its queue's concurrency, until its handler has
    /// ended, or its [`Claim`] is reported or dropped; but for at most the TTL or 30 seconds.
    pub async fn cancelled(&self) -> ClaimEnd {
        tokio::select! {
            biased;
            reason = self.session.lost() => ClaimEnd::SessionLost(reason),
            end = self.tracked.ended() => end,
        }
    }

    pub(super) fn tracked(&self) -> Arc<Tracked> {
        Arc::clone(&self.tracked)
    }

    fn claim(&self) -> JobClaim {
        JobClaim {
            number: self.number,
            token: self.token,
        }
    }
}

impl Deref for Claim {
    type Target = Job;

    fn deref(&self) -> &Job {
        &self.job
    }
}

impl Claim {
    pub(crate) fn new(queue: BoundQueue, taken: v1::TakenJob) -> Claim {
        let core = queue.session.core();
        let number = taken.number;
        let token = taken.token;
        let claim = JobClaim { number, token };
        let tracked = core.claims.track(claim);
        let job = Job {
            session: AssertUnwindSafe(Arc::clone(core)),
            tracked: AssertUnwindSafe(Arc::new(tracked)),
            number,
            token,
            attempt: taken.attempt,
            is_last_attempt: taken.last_attempt,
            snoozes: taken.snoozes,
            enqueued_ms: taken.enqueued_ms,
            progress: Arc::new(Progress::new(claim, taken.progress)),
            job: taken.job.unwrap_or_default(),
        };
        let hold = Arc::new(Hold {
            queue,
            claim,
            progress: Arc::clone(&job.progress),
            is_over: AtomicBool::new(false),
        });
        Claim { job, hold }
    }

    /// The job that was claimed.
    pub fn job(&self) -> &Job {
        &self.job
    }

    /// Resolves with the reason when the session is lost, and the claim with it. Work on the job
    /// must then stop. For the end of this claim alone, see [`Job::cancelled`].
    pub async fn lost(&self) -> LossReason {
        self.hold.queue.session.lost().await
    }

    /// Acknowledges the job, which deletes it. Concurrent acks of one session share requests.
    ///
    /// # Errors
    /// [`Error::ClaimLost`] if the claim had already ended; another worker may have the job.
    pub async fn ack(self) -> Result<(), Error> {
        self.ack_with(Bytes::new()).await
    }

    /// Acknowledges the job with a result for its waiters. The result is stored only if the job
    /// is retained, and is discarded if it exceeds 64 KiB.
    ///
    /// # Errors
    /// As [`Claim::ack`].
    pub async fn ack_with(self, result: impl Into<Bytes>) -> Result<(), Error> {
        let finish = self.acked(result.into());
        self.report(finish).await
    }

    /// Atomically acknowledges the job and enqueues its follow-up jobs.
    ///
    /// # Errors
    /// As [`Claim::ack`], and as [`Queue::put_all`](crate::Queue::put_all). If the new jobs are rejected, the claim stays.
    pub async fn ack_and_put<J: Into<NewJob>>(
        &mut self,
        jobs: impl IntoIterator<Item = J>,
    ) -> Result<Vec<PutJob>, Error> {
        self.complete(Bytes::new(), jobs).await
    }

    /// Combines [`Claim::ack_with`] and [`Claim::ack_and_put`] atomically.
    ///
    /// # Errors
    /// As [`Claim::ack_and_put`].
    pub async fn complete<J: Into<NewJob>>(
        &mut self,
        result: impl Into<Bytes>,
        jobs: impl IntoIterator<Item = J>,
    ) -> Result<Vec<PutJob>, Error> {
        let mut jobs = in_queues(jobs.into_iter().map(Into::into), self.job.queue())?;
        if let Some(context) = jobs.first().and_then(|_| self.job.trace()) {
            add_trace(&mut jobs, &context);
        }
        let finish = Finish {
            jobs,
            guard: self.hold.queue.guard.clone(),
            ..self.acked(result.into())
        };
        let finished = self.send(finish).await;
        if matches!(finished, Err(Error::ClaimLost { .. })) {
            // A call that has failed does not tell the cluster that the work has stopped.
            Box::pin(self.give_back(self.released())).await.ok();
        }
        let finished = finished?;
        lost(&finished)?;
        Ok(PutJob::all(finished.numbers, &finished.known))
    }

    /// Fails the job with an error message. The job is retried after its queue's backoff, unless it
    /// has reached its attempt limit.
    ///
    /// # Errors
    /// As [`Claim::ack`].
    pub async fn nack(self, error: impl Into<String>) -> Result<(), Error> {
        let nack = self.nacked(error.into());
        self.give_back(nack.into()).await
    }

    /// Like [`Claim::nack`], but the job may be retried after `delay` instead of the backoff.
    ///
    /// # Errors
    /// As [`Claim::snooze`].
    pub async fn nack_for(self, error: impl Into<String>, delay: Duration) -> Result<(), Error> {
        let nack = self.nacked(error.into());
        self.postpone(delay, |ms| {
            let delay_ms = Some(ms);
            JobNack { delay_ms, ..nack }.into()
        })
        .await
    }

    /// Fails the job permanently: it is dead-lettered immediately, without retries.
    ///
    /// # Errors
    /// As [`Claim::ack`].
    pub async fn bury(self, error: impl Into<String>) -> Result<(), Error> {
        let nack = JobNack {
            dead: true,
            ..self.nacked(error.into())
        };
        self.give_back(nack.into()).await
    }

    /// Requeues the job as if it had never been claimed, except that it keeps its progress.
    ///
    /// # Errors
    /// As [`Claim::ack`].
    pub async fn release(self) -> Result<(), Error> {
        self.give_back(self.released()).await
    }

    /// Requeues the job to run after `delay`. This does not count as a failure or an attempt.
    ///
    /// # Errors
    /// As [`Claim::ack`], and [`Error::InvalidArgument`] above 20 years. The attempt then fails with
    /// that error.
    pub async fn snooze(self, delay: Duration) -> Result<(), Error> {
        let snooze = |delay_ms| JobSnooze {
            claim: Some(self.job.claim()),
            delay_ms,
            group: false,
        };
        self.postpone(delay, |ms| snooze(ms).into()).await
    }

    /// Gives the job back without using an attempt, and pauses its whole group for `delay`, which is
    /// raised to one second or cut to 24 hours. The group's running jobs go on. An ordered job keeps
    /// its place, and an unordered one goes behind the jobs that already wait.
    ///
    /// Only the job is snoozed, for the same time, if it has no group, if there is no space for the
    /// pause, and without write permission for the queue.
    ///
    /// # Errors
    /// As [`Claim::ack`]. A stale claim pauses nothing.
    pub async fn snooze_group(self, delay: Duration) -> Result<(), Error> {
        let snooze = group_snooze::new(self.job.claim(), delay);
        self.give_back(snooze.into()).await
    }

    /// Resets the claim's deadline to `timeout` from now.
    ///
    /// # Errors
    /// As [`Claim::ack`].
    pub async fn extend(&self, timeout: Duration) -> Result<(), Error> {
        let extension = JobExtension {
            claim: Some(self.job.claim()),
            timeout_ms: ms(timeout),
        };
        let finish = Finish {
            extensions: vec![extension],
            ..Finish::default()
        };
        lost(&finish.send(&self.hold.queue.session).await?)
    }

    /// Gives the job back with the report for this delay, or fails it if that is too long.
    async fn postpone(
        &self,
        delay: Duration,
        report: impl FnOnce(u64) -> Finish,
    ) -> Result<(), Error> {
        let delay_ms = delay_ms(delay);
        let finish = match &delay_ms {
            Ok(ms) => report(*ms),
            Err(error) => self.nacked(error.to_string()).into(),
        };
        self.give_back(finish)
            .await
            .and_then(|()| delay_ms.map(drop))
    }

    /// Ends the claim with a report that leaves the job unfinished, and saves its progress.
    async fn give_back(&self, mut finish: Finish) -> Result<(), Error> {
        finish.progress.extend(self.job.progress.for_report());
        self.report(finish).await
    }

    /// Ends the claim with this report.
    async fn report(&self, finish: Finish) -> Result<(), Error> {
        lost(&self.send(finish).await?)
    }

    /// Sends a report that ends this claim. A plain ack may share its call with others.
    async fn send(&self, finish: Finish) -> Result<v1::FinishJobsResponse, Error> {
        let queue = &self.hold.queue;
        if let [claim] = finish.acks[..]
            && finish.jobs.is_empty()
            && finish.guard.is_none()
        {
            // Whatever rejects a plain ack would reject a nack too.
            self.hold.end();
            return merge::ack(queue, claim).await;
        }
        let hold = Arc::clone(&self.hold);
        let note = move |finished: &Result<_, _>| {
            if finished.is_ok() {
                hold.end();
            }
        };
        finish.send_and(&queue.session, note).await
    }

    fn acked(&self, result: Bytes) -> Finish {
        let mut finish = Finish::default();
        if result.is_empty() {
            finish.acks.push(self.job.claim());
        } else {
            finish.results.push(job_result(self.job.claim(), result));
        }
        finish
    }

    fn released(&self) -> Finish {
        Finish {
            releases: vec![self.job.claim()],
            ..Finish::default()
        }
    }

    fn nacked(&self, error: String) -> JobNack {
        nack(self.job.claim(), error)
    }

    pub(crate) fn session(&self) -> &Session {
        &self.hold.queue.session
    }

    /// Hands the claim to the caller to report on, so that dropping `self` reports nothing.
    pub(crate) fn end(self) -> JobClaim {
        self.hold.end();
        self.job.claim()
    }
}

impl Hold {
    fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if *self.is_over.get_mut() || self.queue.session.core().lost_now().is_some() {
            return;
        }
        let error = if thread::panicking() {
            "the worker panicked"
        } else {
            "the worker dropped the claim"
        };
        let mut finish = Finish::from(nack(self.claim, error.to_owned()));
        finish.progress.extend(self.progress.for_report());
        drop(finish.send(&self.queue.session));
    }
}

/// Converts Unix milliseconds, where 0 means unset.
fn date(ms: u64) -> Option<SystemTime> {
    let since_1970 = Some(ms).filter(|ms| *ms != 0)?;
    UNIX_EPOCH.checked_add(Duration::from_millis(since_1970))
}

fn nack(claim: JobClaim, error: String) -> JobNack {
    JobNack {
        claim: Some(claim),
        error: shortened(error),
        ..JobNack::default()
    }
}

/// Drops a result that the cluster would drop, since a very large one could not even be sent.
pub(crate) fn job_result(claim: JobClaim, result: Bytes) -> JobResult {
    let dropped = result.len() > RESULT_BYTES_MAX;
    JobResult {
        claim: Some(claim),
        result: if dropped { Bytes::new() } else { result },
        dropped,
    }
}

/// Truncates an error message to the size that the cluster stores.
pub(crate) fn shortened(mut error: String) -> String {
    error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
    error
}

/// Fails if any claim was stale.
pub(crate) fn lost(finished: &v1::FinishJobsResponse) -> Result<(), Error> {
    if finished.stale.is_empty() {
        return Ok(());
    }
    let mut jobs = Vec::from_iter(finished.stale.iter().map(|claim| claim.number));
    // A claim may be listed both for its progress and for its report.
    jobs.dedup();
    Err(Error::ClaimLost { jobs })
}

/// A report on claimed jobs, and the jobs to enqueue with it.
#[derive(Debug, Default)]
pub(crate) struct Finish {
    pub(crate) acks: Vec<JobClaim>,
    pub(crate) nacks: Vec<JobNack>,
    pub(crate) extensions: Vec<JobExtension>,
    pub(crate) releases: Vec<JobClaim>,
    pub(crate) results: Vec<JobResult>,
    pub(crate) snoozes: Vec<JobSnooze>,
    pub(crate) progress: Vec<JobProgress>,
    pub(crate) jobs: Vec<v1::NewJob>,
    pub(crate) guard: Option<Guard>,
}

impl Finish {
    /// The claims that this report ends, and how.
    pub(super) fn ends(&self) -> impl Iterator<Item = (JobClaim, Reason)> {
        let results = self.results.iter().filter_map(|it| it.claim);
        let nacks = self.nacks.iter().filter_map(|it| it.claim);
        let snoozes = self.snoozes.iter().filter_map(|it| it.claim);
        let done = self.acks.iter().copied().chain(results);
        let given_up = self.releases.iter().copied().chain(nacks).chain(snoozes);
        let done = done.map(|claim| (claim, Reason::Done));
        done.chain(given_up.map(|claim| (claim, Reason::Ended)))
    }
}

impl From<JobSnooze> for Finish {
    fn from(snooze: JobSnooze) -> Finish {
        Finish {
            snoozes: vec![snooze],
            ..Finish::default()
        }
    }
}

impl From<JobNack> for Finish {
    fn from(nack: JobNack) -> Finish {
        Finish {
            nacks: vec![nack],
            ..Finish::default()
        }
    }
}
