//! Runs a queue's jobs now.
//!
//! A test cannot wait an hour for a reminder, or minutes for five backoffs. So whenever no job is
//! ready, the wait that ends next is cut short: a job is rescheduled to the present, or a paused group
//! is resumed. The server still decides which job may run, so priorities, groups and batches work as
//! in production. So does the order of times, since the skipped time is counted: a job that always
//! snoozes for an hour runs 24 times before one with a delay of a day.

use std::{collections::HashMap, fmt, time::Duration};

use conclave_proto::v1::{
    JobInfo, StatusRequest, cluster_client::ClusterClient, job_info::Status as JobStatus,
};

use crate::{
    client::Client,
    error::Error,
    queue::{
        Queue,
        admin::QueueAdmin,
        job::{Claim, Job},
        work::{Next, run_one},
    },
    session::SessionOptions,
    transport::{ATTEMPT_TIMEOUT, CALL_TIMEOUT},
};

/// Ends a test whose job always snoozes, or enqueues itself.
const ATTEMPTS_MAX: usize = 1_000;
/// How long a ready job may be held back, as by a rate limit.
const READY_WAIT: Duration = Duration::from_secs(2);

/// What [`drain`] has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "a failed handler shows only in `errors`"]
pub struct Drained {
    /// How many jobs were completed.
    pub completed: usize,
    /// The error of each failed attempt, in order. A panic, as of an assertion, is such a failure.
    pub errors: Vec<String>,
    /// How many jobs still wait, without the dead ones.
    pub remaining: u64,
}

/// Runs the queue's jobs one at a time, as [`Worker::run`](crate::Worker::run) would, but without
/// waiting for delays, snoozes, backoffs, and those pauses of groups that have an end. It includes
/// jobs that are enqueued meanwhile, and returns when all that remain are dead, blocked, paused until
/// a resume, or held back for two seconds by a limit. For tasks, pass `|job| router.handle(job)`.
///
/// # Errors
/// [`Error::InvalidArgument`] with the reason `NOT_DISPOSABLE`, unless the cluster is a
/// [`Server`](super::Server) or another `conclave dev` without `--data-dir`. A real one would lose next
/// month's jobs.
///
/// # Panics
/// If jobs can still run after 1,000 attempts.
pub async fn drain<F, W, N, E>(client: &Client, queue: &str, work: F) -> Result<Drained, Error>
where
    F: Fn(Job) -> W,
    W: Future<Output = Result<N, E>> + Send + 'static,
    N: Into<Next> + Send + 'static,
    E: fmt::Display + Send + 'static,
{
    let call = |line| async move { ClusterClient::new(line).status(StatusRequest {}).await };
    let status = client.transport.read(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call);
    if !status.await?.disposable {
        let message = "`drain` would consume the future jobs of a real cluster; use `testing::Server` \
            with a `conclave` of 0.2.0 or later, or call `drain_allowing_real_cluster`";
        return Err(Error::InvalidArgument {
            reason: "NOT_DISPOSABLE".to_owned(),
            message: message.to_owned(),
        });
    }
    Box::pin(drain_allowing_real_cluster(client, queue, work)).await
}

/// Like [`drain`], on any cluster.
///
/// # Panics
/// As [`drain`].
#[doc(alias = "allow_real_cluster")]
pub async fn drain_allowing_real_cluster<F, W, N, E>(
    client: &Client,
    queue: &str,
    work: F,
) -> Result<Drained, Error>
where
    F: Fn(Job) -> W,
    W: Future<Output = Result<N, E>> + Send + 'static,
    N: Into<Next> + Send + 'static,
    E: fmt::Display + Send + 'static,
{
    let session = client.session(SessionOptions::default()).await?;
    let source = session.queue(queue);
    let admin = client.queues().with_short_bodies(1);
    let mut drained = Drained::default();
    let mut attempts = 0;
    let mut clock = Clock::default();
    while let Some(claim) = next_claim(&source, &admin, queue, &mut clock).await? {
        attempts += 1;
        assert!(
            attempts <= ATTEMPTS_MAX,
            "`{queue}` still has jobs after {ATTEMPTS_MAX} attempts: there are too many, or one always snoozes or enqueues another"
        );
        let number = claim.number();
        let attempt = claim.attempt();
        clock.end_waits(&claim);
        run_one(claim, &work).await?;
        match admin
            .job(number)
            .await?
            .filter(|job| job.status() != JobStatus::Done)
        {
            None => drained.completed += 1,
            // A snooze gives its attempt back.
            Some(job) if job.cancelled || job.attempts < attempt => {}
            Some(job) => drained.errors.push(job.error),
        }
    }
    let left = admin.queue(queue).await?.unwrap_or_default();
    drained.remaining = left.ready + left.blocked + left.delayed + left.retrying;
    session.close().await?;
    Ok(drained)
}

async fn next_claim(
    queue: &Queue,
    admin: &QueueAdmin,
    name: &str,
    clock: &mut Clock,
) -> Result<Option<Claim>, Error> {
    loop {
        if let Some(claim) = queue.take().try_now().await?.pop() {
            return Ok(Some(claim));
        }
        let settings = admin.queue(name).await?.and_then(|it| it.settings);
        if settings.is_some_and(|it| it.paused()) {
            return Ok(None);
        }
        let jobs = all_jobs(admin, name).await?;
        if jobs.iter().any(can_start_soon) {
            return Ok(queue.take().wait(READY_WAIT).await?.pop());
        }
        match clock.skip_to_next(&jobs) {
            Some(Wait::Job(number)) => {
                admin.reschedule(&[number], Duration::ZERO, false).await?;
            }
            Some(Wait::Group(group)) => admin.resume_group(name, &group).await?,
            None => return Ok(None),
        }
    }
}

/// Passes over a group with a slow rate, which must not end the drain of the others.
fn can_start_soon(job: &JobInfo) -> bool {
    let left_ms = job.group_info.as_ref().map_or(0, |group| group.left_ms());
    job.status() == JobStatus::Ready && Duration::from_millis(left_ms) <= READY_WAIT
}

async fn all_jobs(admin: &QueueAdmin, queue: &str) -> Result<Vec<JobInfo>, Error> {
    let mut jobs: Vec<JobInfo> = Vec::new();
    loop {
        let after = jobs.last().map_or(0, |job| job.number);
        match admin.jobs_after(queue, after, false).await? {
            page if page.is_empty() => return Ok(jobs),
            page => jobs.extend(page),
        }
    }
}

/// What a drain can cut short.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Wait {
    /// The delay or backoff of the job with this number.
    Job(u64),
    /// The pause of this group, which has an end.
    Group(String),
}

impl Wait {
    /// What a job waits for, and for how many more milliseconds.
    fn all_of(job: &JobInfo) -> impl Iterator<Item = (Wait, u64)> {
        let is_postponed = matches!(job.status(), JobStatus::Delayed | JobStatus::Retrying);
        let paused = job.group_info.as_ref().filter(|group| group.paused);
        let is_stopped = paused.is_some_and(|group| group.left_ms.is_none());
        let delay = (is_postponed && !is_stopped).then(|| (Wait::Job(job.number), job.left_ms()));
        let pause =
            paused.and_then(|group| Some((Wait::Group(group.name.clone()), group.left_ms?)));
        delay.into_iter().chain(pause)
    }
}

/// The time that a drain has skipped.
#[derive(Default)]
struct Clock {
    skipped_ms: u64,
    /// For each wait, `skipped_ms` when it began.
    began_at: HashMap<Wait, u64>,
}

impl Clock {
    /// Notes that the waits of a job are over, since it runs.
    fn end_waits(&mut self, job: &Job) {
        self.began_at.remove(&Wait::Job(job.number()));
        self.began_at.remove(&Wait::Group(job.group().to_owned()));
    }

    /// Returns the wait that ends next.
    fn skip_to_next(&mut self, jobs: &[JobInfo]) -> Option<Wait> {
        let due = jobs.iter().flat_map(Wait::all_of).map(|(wait, left_ms)| {
            let since = self.began_at.entry(wait.clone()).or_insert(self.skipped_ms);
            (since.saturating_add(left_ms), wait)
        });
        let (due_ms, wait) = due.min()?;
        self.skipped_ms = self.skipped_ms.max(due_ms);
        Some(wait)
    }
}
