//! Puts a lack of space into words: what is rejected, which limit is the cause, and what to do.
//!
//! The status, the console, the log and the errors all show these same texts, for example:
//!
//! ```text
//! disk space is short, so the largest queues are full: the disk of b is nearly full
//! ```

use conclave_core::{
    ids::NodeId,
    replica::Status,
    space::{Cause, EarlyCompaction, FullDisk, FullDisks, Restriction, Stopped},
};
use conclave_primitives::{
    coordinator::Rejection,
    queue::{self, Shortage},
};
use conclave_proto::v1::SpaceNotice;

use super::{context::ServiceContext, status::ApiError};

const MIB: u64 = 1 << 20;

impl ServiceContext {
    /// All that the status says about space.
    pub(crate) fn space_notices(&self) -> Vec<SpaceNotice> {
        let effects = self.handle.space_effects();
        let status = self.handle.status();
        let now = effects.now.iter().map(|it| current(it, &status));
        let past = effects.compaction.iter().map(|it| compacted(it, &status));
        let lost = effects
            .discards_for
            .iter()
            .map(|it| discarding(it, &status));
        now.chain(lost).chain(past).collect()
    }

    /// Whether more than the largest queues are stopped.
    pub(crate) fn is_low_on_space(&self) -> bool {
        let now = self.handle.space_effects().now;
        now.iter()
            .any(|(stopped, _)| *stopped > Stopped::LargeQueues)
    }

    /// Whether keys are stopped because no majority of the disks has room.
    pub(crate) fn do_disks_stop_keys(&self) -> bool {
        let now = self.handle.space_effects().now;
        now.iter()
            .any(|it| matches!(it, (Stopped::Keys, Cause::Disks(_))))
    }

    /// A better text for an error, if it is due to a lack of space. Also `None` if this member knows of
    /// no such lack, since the leader has other settings or newer reports.
    pub(crate) fn explain_space(&self, error: &ApiError) -> Option<String> {
        match error {
            ApiError::NoSpace => {
                let why = self.most_severe(|it| *it != Cause::QueueDiskBytes)?;
                Some(format!("there is no room for this write: {why}"))
            }
            ApiError::Rejected(Rejection::Queue(queue::Rejection::Full(
                Shortage::FreeSpace,
                queue,
            ))) => {
                let why = self.most_severe(|it| matches!(it, Cause::Disks(_)))?;
                Some(format!("the queue `{queue}` is full: {why}"))
            }
            _ => None,
        }
    }

    fn most_severe(&self, is_meant: fn(&Cause) -> bool) -> Option<String> {
        let now = self.handle.space_effects().now;
        let notice = current(
            now.iter().find(|(_, it)| is_meant(it))?,
            &self.handle.status(),
        );
        Some(format!("{}; {}", notice.summary, notice.remedy))
    }
}

fn current((stopped, cause): &Restriction, status: &Status) -> SpaceNotice {
    let (kind, effect) = effect(*stopped);
    let (space, limit, disks) = match cause {
        Cause::Quota => ("space", "quota", &[][..]),
        Cause::QueueDiskBytes => ("disk space", "queue_disk_bytes", &[][..]),
        Cause::Disks(full) => ("disk space", "free_space", &full.disks[..]),
    };
    SpaceNotice {
        kind: kind.to_owned(),
        limit: limit.to_owned(),
        members: names(disks.iter().map(|it| it.member), status),
        summary: format!(
            "{space} is short, so {effect}: {}",
            reason(*stopped, cause, status)
        ),
        remedy: remedy(cause, status) + &advice_to_stop(cause, status).unwrap_or_default(),
    }
}

fn discarding(cause: &Cause, status: &Status) -> SpaceNotice {
    SpaceNotice {
        kind: "results".to_owned(),
        summary: "for lack of space, the runs of schedules are delayed or skipped while their queue is full, and results, progress and error texts may be dropped".to_owned(),
        remedy: "once there is room, make up for a skipped run with `conclave queue run-schedule`".to_owned(),
        ..current(&(Stopped::Jobs, cause.clone()), status)
    }
}

fn compacted(compaction: &EarlyCompaction, status: &Status) -> SpaceNotice {
    let members = names(compaction.members.iter().copied(), status);
    SpaceNotice {
        kind: "history".to_owned(),
        limit: "free_space".to_owned(),
        summary: format!(
            "within the last hour, the history of keys before revision {} was discarded for lack of disk space on {}",
            compaction.revision,
            members.join(", ")
        ),
        remedy: "to keep more of it, make room there or set --auto-compaction-retention".to_owned(),
        members,
    }
}

fn effect(stopped: Stopped) -> (&'static str, &'static str) {
    match stopped {
        Stopped::LargeQueues => ("large_queues", "the largest queues are full"),
        Stopped::LargeJobs => ("large_jobs", "all queues reject jobs above 256 bytes"),
        Stopped::Jobs => (
            "jobs",
            "all queues are full, and new counters, schedules and keys of sequences may be rejected",
        ),
        Stopped::Keys => ("keys", "keys cannot grow, and all queues are full"),
        Stopped::Locks => ("locks", "new locks, keys and jobs are rejected"),
    }
}

fn reason(stopped: Stopped, cause: &Cause, status: &Status) -> String {
    let text = match cause {
        Cause::Quota if status.is_out_of_space() => {
            "the state has reached the storage quota, and raised the NOSPACE alarm"
        }
        Cause::Quota if stopped >= Stopped::Keys => {
            "the state and what jobs have reserved exceed the quota"
        }
        Cause::Quota => "the quota is nearly used up",
        Cause::QueueDiskBytes => "the bodies of jobs have nearly reached their limit",
        Cause::Disks(full) if full.disks.is_empty() => "the disk of a member is nearly full",
        Cause::Disks(FullDisks { disks, .. }) => {
            let mut all = Vec::from_iter(disks.iter().map(|it| describe(it, status)));
            all.sort();
            return all.join(", and ");
        }
    };
    text.to_owned()
}

fn describe(disk: &FullDisk, status: &Status) -> String {
    let which = if disk.is_of_payloads {
        " for job bodies"
    } else {
        ""
    };
    let subject = format!("the disk of {}{which}", name(disk.member, status));
    match disk.lacking_bytes.div_ceil(MIB) {
        _ if disk.refuses_writes => format!("{subject} refuses writes although it has free space"),
        0 => format!("{subject} is nearly full"),
        mib => format!("{subject} is nearly full (it needs {mib} MiB more)"),
    }
}

fn remedy(cause: &Cause, status: &Status) -> String {
    let text = match cause {
        Cause::Quota if status.is_out_of_space() => {
            "delete jobs or keys (see `conclave kv usage`) and run `conclave compact`, or raise the quota; then run `conclave disarm`"
        }
        Cause::Quota => {
            "drain or purge the largest queues, delete keys (see `conclave kv usage`), or raise the quota (--quota-backend-bytes)"
        }
        Cause::QueueDiskBytes => "drain or purge the largest queues, or raise --queue-disk-bytes",
        Cause::Disks(full) if full.disks.iter().any(|it| it.refuses_writes) => {
            "check the free space, the inodes (`df -i`) and the user's disk quota there"
        }
        Cause::Disks(full) => return remedy_for_disks(full),
    };
    text.to_owned()
}

/// Suggests discarding data only if that would free enough.
fn remedy_for_disks(full: &FullDisks) -> String {
    let parts = [
        (true, "free or add space there"),
        (
            full.deleting_helps,
            ", or drain or purge the largest queues, or delete keys (see `conclave kv usage`)",
        ),
        (
            full.compacting_helps,
            ", or discard the history of keys with `conclave compact`",
        ),
        (
            full.lacks_voters,
            "; also start the members that are down, since keys need a majority with room",
        ),
    ];
    parts.iter().filter(|it| it.0).map(|it| it.1).collect()
}

/// A voter's disk limits nothing once it is down.
fn advice_to_stop(cause: &Cause, status: &Status) -> Option<String> {
    let Cause::Disks(
        full @ FullDisks {
            stopping_helps: true,
            ..
        },
    ) = cause
    else {
        return None;
    };
    let names = names(full.disks.iter().map(|it| it.member), status);
    Some(match &names[..] {
        [name] => format!(
            "; or stop {name}, so that jobs go on without it; the cluster then tolerates one failure \
             fewer, and {name} needs room for the backlog before it returns"
        ),
        _ => format!(
            "; or stop {}, so that jobs go on without them; the cluster then tolerates {} failures \
             fewer, and they need room for the backlog before they return",
            names.join(" and "),
            names.len()
        ),
    })
}

fn names(members: impl Iterator<Item = NodeId>, status: &Status) -> Vec<String> {
    let mut names = Vec::from_iter(members.map(|it| name(it, status)));
    names.sort();
    names
}

fn name(member: NodeId, status: &Status) -> String {
    let published = status.members.iter().find(|(id, _, _)| *id == member);
    published.map_or_else(|| member.to_string(), |(_, name, _)| name.clone())
}
