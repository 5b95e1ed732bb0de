//! Commands that pause, limit and list the groups of a queue.

pub(super) mod show;

use std::time::Duration;

use conclave_client::{GroupInfo, GroupLimits, QueueAdmin};

use super::{
    args::{GroupsArgs, LimitArgs},
    operate::existing,
    render::left,
    surprises, unknown,
};
use crate::common::{
    failure::Failure,
    output::{self, Format},
};

pub(super) async fn pause(
    queues: &QueueAdmin,
    queue: &str,
    group: &str,
    duration: Option<Duration>,
) -> Result<(), Failure> {
    existing(queues, queue).await?;
    let before = surprises::group(queues, queue, group).await;
    match duration {
        Some(duration) => queues.pause_group_for(queue, group, duration).await?,
        None => queues.pause_group(queue, group).await?,
    }
    if let Some(before) = before {
        surprises::paused_group(&before, duration);
    }
    Ok(())
}

pub(super) async fn resume(queues: &QueueAdmin, queue: &str, group: &str) -> Result<(), Failure> {
    let info = existing(queues, queue).await?;
    let before = surprises::group(queues, queue, group).await;
    queues.resume_group(queue, group).await?;
    if let Some(before) = before {
        surprises::resumed_group(&info, &before);
    }
    Ok(())
}

pub(super) async fn limit(queues: &QueueAdmin, args: LimitArgs) -> Result<(), Failure> {
    let queue = &args.queue.queue;
    existing(queues, queue).await?;
    let mut limits = GroupLimits::default();
    if let Some((jobs, period)) = args.rate {
        limits = limits.rate(jobs, period);
    }
    if let Some(jobs) = args.burst {
        limits = limits.burst(jobs);
    }
    if let Some(jobs) = args.concurrency {
        limits = limits.concurrency(jobs);
    }
    queues.limit_group(queue, &args.group, limits).await?;
    if let Some(after) = surprises::group(queues, queue, &args.group).await {
        surprises::ignored_limits(&after, &args);
    }
    Ok(())
}

pub(super) async fn list(
    queues: &QueueAdmin,
    args: GroupsArgs,
    format: Format,
) -> Result<(), Failure> {
    let queue = &args.queue.queue;
    let (groups, total) = find(queues, &args).await?;
    show::list(&groups, total, format)?;
    if format == Format::Table && (groups.len() as u64) < total {
        let info = surprises::before(queues, queue).await;
        output::report_line(&show::share(&groups, total, args.paused, left(&info)));
    } else if groups.is_empty() && queues.queue(queue).await?.is_none() {
        output::report_line(&unknown(queue));
    }
    Ok(())
}

/// Returns the groups to list, and how many there are without `--limit`.
async fn find(queues: &QueueAdmin, args: &GroupsArgs) -> Result<(Vec<GroupInfo>, u64), Failure> {
    let queue = &args.queue.queue;
    let mut search = queues.groups(queue);
    if args.paused {
        search = search.paused_only();
    }
    let groups = match &args.group {
        Some(group) => {
            let found = queues.group(queue, group).await?;
            Vec::from_iter(found.filter(|group| group.paused || !args.paused))
        }
        None if args.all => search.all().await?,
        None => {
            let largest = search.largest(args.limit).await?;
            return Ok((largest.groups, largest.total));
        }
    };
    let total = groups.len() as u64;
    Ok((groups, total))
}
