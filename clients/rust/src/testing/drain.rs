//! Runs a queue's jobs now.
//!
//! A test cannot wait an hour for a reminder, or minutes for five backoffs. So whenever no job is
//! ready, the one that is due next is rescheduled to the present. The server still decides which
//! job may run, so priorities, groups and batches work as in production.

use std::{fmt, time::Duration};

use crate::{
    Claim, Client, Error, Job, JobInfo, JobStatus, Next, Queue, QueueAdmin, SessionOptions,
    queue::work::run_one,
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
/// waiting for delays, snoozes and backoffs. It includes jobs that are enqueued meanwhile, and
/// returns when all that remain are dead, blocked, or held back for two seconds by a pause or a
/// limit. For tasks, pass `|job| router.handle(job)`.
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
    let session = client.session(SessionOptions::default()).await?;
    let (source, admin) = (session.queue(queue), client.queues().with_short_bodies(1));
    let (mut drained, mut attempts) = (Drained::default(), 0);
    while let Some(claim) = next_claim(&source, &admin, queue).await? {
        attempts += 1;
        assert!(
            attempts <= ATTEMPTS_MAX,
            "`{queue}` still has jobs after {ATTEMPTS_MAX} attempts: there are too many, or one always snoozes or enqueues another"
        );
        let (number, attempt) = (claim.number(), claim.attempt());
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

async fn next_claim(queue: &Queue, admin: &QueueAdmin, name: &str) -> Result<Option<Claim>, Error> {
    loop {
        if let Some(claim) = queue.take().try_now().await?.pop() {
            return Ok(Some(claim));
        }
        let Some(job) = due_next(admin, name).await? else {
            return Ok(None);
        };
        if job.status() == JobStatus::Ready {
            return Ok(queue.take().wait(READY_WAIT).await?.pop());
        }
        admin
            .reschedule(&[job.number], Duration::ZERO, false)
            .await?;
    }
}

/// A ready job, or else the one whose delay ends first.
async fn due_next(admin: &QueueAdmin, queue: &str) -> Result<Option<JobInfo>, Error> {
    let due = |job: &JobInfo| match job.status() {
        JobStatus::Ready => Some(0),
        JobStatus::Delayed | JobStatus::Retrying => Some(job.left_ms()),
        _ => None,
    };
    let (mut first, mut after) = (None, 0);
    loop {
        let page = admin.jobs_after(queue, after, false).await?;
        let Some(last) = page.last() else {
            return Ok(first);
        };
        after = last.number;
        let jobs = first.into_iter().chain(page);
        first = jobs.filter(|job| due(job).is_some()).min_by_key(due);
    }
}
