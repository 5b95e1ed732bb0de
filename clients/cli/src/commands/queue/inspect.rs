//! Commands that inspect queues and jobs.

use conclave_client::{JobInfo, QueueAdmin, QueueInfo};

use super::{
    args::PeekArgs,
    obstacles::{self, Obstacles, Stuck},
    render, unknown,
};
use crate::common::{
    failure::{Failure, GENERAL},
    output::{self, Format},
};

pub(super) async fn list(queues: &QueueAdmin, format: Format) -> Result<(), Failure> {
    let mut listed = Vec::new();
    for info in queues.list().await? {
        let obstacles = Obstacles::find(queues, &info).await;
        listed.push((info, obstacles));
    }
    Ok(render::list(&listed, format)?)
}

pub(super) async fn stats(queues: &QueueAdmin, queue: &str, format: Format) -> Result<(), Failure> {
    let found = queues.stats(queue).await?;
    if found.is_none() {
        // An empty queue without settings does not exist, so this is not an error.
        output::report_line(&unknown(queue));
    }
    let none = || QueueInfo {
        name: queue.to_owned(),
        ..QueueInfo::default()
    };
    let info = found.unwrap_or_else(none);
    let obstacles = Obstacles::find(queues, &info).await;
    Ok(render::stats(&info, &obstacles, format)?)
}

pub(super) async fn peek(
    queues: &QueueAdmin,
    args: PeekArgs,
    format: Format,
) -> Result<(), Failure> {
    let queue = &args.queue.queue;
    let short = queues.clone().with_short_bodies(render::BODY_BYTES);
    let jobs = if args.all {
        all(&short, queue, false, args.number as usize).await?
    } else {
        short.peek(queue, args.number).await?
    };
    show_jobs(queues, queue, jobs, format).await
}

pub(super) async fn job(queues: &QueueAdmin, number: u64, format: Format) -> Result<(), Failure> {
    let job = queues.job(number).await?;
    let gone = format!("job {number} not found; `conclave history job {number}` may know its end");
    let gone = || Failure::new(GENERAL, gone);
    let job = job.ok_or_else(gone)?;
    let stuck = Stuck::among(queues, &job.held_for).await;
    Ok(render::job(&job, stuck.as_ref(), format)?)
}

pub(super) async fn dead(queues: &QueueAdmin, queue: &str, format: Format) -> Result<(), Failure> {
    let short = queues.clone().with_short_bodies(render::BODY_BYTES);
    let jobs = all(&short, queue, true, usize::MAX).await?;
    show_jobs(queues, queue, jobs, format).await
}

/// Returns up to `max` jobs (or dead-letter jobs) of a queue, ordered by number.
async fn all(
    queues: &QueueAdmin,
    queue: &str,
    dead_only: bool,
    max: usize,
) -> Result<Vec<JobInfo>, Failure> {
    let mut jobs: Vec<JobInfo> = Vec::new();
    loop {
        let after = jobs.last().map_or(0, |job| job.number);
        let page = queues.jobs_after(queue, after, dead_only).await?;
        if page.is_empty() || jobs.len() >= max {
            jobs.truncate(max);
            return Ok(jobs);
        }
        jobs.extend(page);
    }
}

/// Prints jobs that were read with truncated bodies.
async fn show_jobs(
    queues: &QueueAdmin,
    queue: &str,
    mut jobs: Vec<JobInfo>,
    format: Format,
) -> Result<(), Failure> {
    if jobs.is_empty() && queues.queue(queue).await?.is_none() {
        output::report_line(&unknown(queue));
    }
    // JSON output includes complete bodies, so refetch the truncated ones.
    let is_cut = |info: &JobInfo| {
        let body = info.job.as_ref().map_or(0, |job| job.body.len());
        format == Format::Json && info.body_bytes > body as u64
    };
    for info in jobs.iter_mut().filter(|info| is_cut(info)) {
        if let Some(whole) = queues.job(info.number).await? {
            *info = whole;
        }
    }
    render::jobs(&jobs, format)?;
    if format == Format::Table {
        obstacles::report_halts(queue, &obstacles::halting(&jobs));
    }
    Ok(())
}
