//! Warns when a command does less or more than its user may expect. Each warning needs a read, and
//! is left out if that fails or is slow, so that it never keeps a command from working.

use std::time::Duration;

use conclave_client::{Error, GroupInfo, JobStatus, QueueAdmin, QueueInfo, QueueOptions};
use tokio::time::timeout;

use super::{
    args::LimitArgs,
    render::{count, left},
};
use crate::common::output;

const READ_TIMEOUT: Duration = Duration::from_secs(2);

async fn read<T>(call: impl Future<Output = Result<T, Error>>) -> Option<T> {
    timeout(READ_TIMEOUT, call).await.ok()?.ok()
}

/// The queue before a command changes it; empty if it is unknown.
pub(super) async fn before(queues: &QueueAdmin, queue: &str) -> QueueInfo {
    let found = read(queues.queue(queue)).await;
    found.flatten().unwrap_or_default()
}

pub(super) fn skipped_by_redrive(before: &QueueInfo, redriven: u64) {
    if before.dead > redriven {
        let skipped = count(before.dead - redriven);
        output::report_line(&format!(
            "not redriven: {skipped}: another job has the same key, or it was changed meanwhile; \
             see `conclave queue dead`"
        ));
    }
}

/// For a command that has deleted the dead jobs which halted this many groups.
pub(super) fn lifted_halts(groups: u64) {
    let which = match groups {
        0 => return,
        1 => "1 halted group continues".to_owned(),
        groups => format!("{groups} halted groups continue"),
    };
    output::report_line(&format!(
        "{which}: any jobs behind the deleted ones now run"
    ));
}

pub(super) fn spared_by_purge(before: &QueueInfo) {
    if before.claimed > 0 {
        let running = count(before.claimed);
        output::report_line(&format!("not deleted, since claimed: {running}"));
    }
}

/// A group as it is now, which is empty if the queue does not know it.
pub(super) async fn group(queues: &QueueAdmin, queue: &str, name: &str) -> Option<GroupInfo> {
    let found = read(queues.group(queue, name)).await?;
    Some(found.unwrap_or_else(|| GroupInfo {
        name: name.to_owned(),
        ..GroupInfo::default()
    }))
}

fn report_group(group: &GroupInfo, what: &str) {
    let name = output::plain(&group.name);
    output::report_line(&format!("the group `{name}` {what}"));
}

pub(super) fn paused_group(before: &GroupInfo, duration: Option<Duration>) {
    let left = before.left_ms.map_or(Duration::MAX, Duration::from_millis);
    if duration == Some(Duration::ZERO) {
        output::report_line("--for 0 pauses nothing");
    } else if before.paused && duration.is_some_and(|duration| duration < left) {
        report_group(before, "already has a longer pause, which stays");
    } else if before.waiting + before.claimed + before.dead == 0 {
        report_group(before, "has no jobs; the pause applies to later ones");
    }
}

pub(super) fn resumed_group(queue: &QueueInfo, before: &GroupInfo) {
    if !before.paused {
        report_group(before, "was not paused");
    }
    if queue.settings.unwrap_or_default().paused() {
        output::report_line("the whole queue is still paused; resume it without --group");
    }
}

pub(super) fn ignored_limits(after: &GroupInfo, args: &LimitArgs) {
    if args.burst.unwrap_or(0) > 0 && after.rate.is_none() {
        report_group(after, "has no --rate of its own, so --burst has no effect");
    }
}

/// Warns if the snooze of a group has become an ordinary one, which delays the job itself.
pub(super) async fn snoozed_alone(queues: &QueueAdmin, number: u64) {
    let Some(info) = read(queues.job(number)).await.flatten() else {
        return;
    };
    if info.status() != JobStatus::Delayed {
        return;
    }
    let why = if info.job.is_some_and(|job| job.group.is_empty()) {
        "it has no group"
    } else {
        "there is no space to pause its group"
    };
    output::report_line(&format!("only job {number} was snoozed: {why}"));
}

/// Names the changed options that the current jobs do not get.
pub(super) fn unchanged_backlog(before: &QueueInfo, change: &QueueOptions) {
    fn differs<T: PartialEq>(new: Option<T>, old: Option<T>) -> bool {
        new.is_some() && new != old
    }
    let [old, new] = [before.ordering, change.ordering].map(Option::unwrap_or_default);
    let [was, is] = [before.settings, change.settings].map(Option::unwrap_or_default);
    let concurrency = new.group_concurrency.map(|it| it.max(1));
    let (live, dead) = (left(before) + before.claimed, before.dead);
    let changes = [
        (
            "halt-on-dead",
            differs(new.halt_on_dead, old.halt_on_dead),
            live + dead,
        ),
        (
            "unordered",
            differs(change.unordered, Some(before.unordered)),
            live + dead,
        ),
        (
            "group-concurrency",
            differs(concurrency, old.group_concurrency),
            live + dead,
        ),
        (
            "waiting-max",
            differs(is.waiting_ms_max, was.waiting_ms_max),
            live,
        ),
        ("dead-max", differs(is.dead_ms_max, was.dead_ms_max), dead),
    ];
    for (flag, is_changed, jobs) in changes {
        if is_changed && jobs > 0 {
            output::report_line(&format!(
                "the change of --{flag} applies only to later jobs, not to the {} in the queue",
                count(jobs)
            ));
        }
    }
}
