//! Says what the marks reject at the moment, and which limit is the cause.
//!
//! Applying knows only that a command is beyond a mark. An operator needs more: that keys are
//! rejected, say, because the disks of `a` and `b` lack 200 MiB. Every member has the disks' reports, so
//! it can work that out for the status, the log and the text of an error. No decision depends on it.

use super::{EarlyCompaction, Limits, Mark, Member, kept_bytes, locks_share};
use crate::{flow::Rates, ids::NodeId};

/// How much a limit stops. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stopped {
    /// The largest queues have stopped growing, or are about to.
    LargeQueues,
    /// All new jobs whose bodies would be payloads.
    LargeJobs,
    /// All new work.
    Jobs,
    /// Keys and etcd's leases.
    Keys,
    /// Native locks, elections and slots.
    Locks,
}

/// A limit for space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The quota.
    Quota,
    /// The operator's limit for payloads.
    QueueDiskBytes,
    /// These disks; none if their members run a release that does not say enough.
    Disks(Vec<FullDisk>),
}

/// A disk that stops something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FullDisk {
    /// Whose it is.
    pub member: NodeId,
    /// How much more it needs to be below the ceiling again; 0 if it is.
    pub lacking_bytes: u64,
    /// It counts as full because a write has failed, although it has free space.
    pub refuses_writes: bool,
}

/// What one limit stops.
pub type Restriction = (Stopped, Cause);

/// What a lack of space does to the cluster, as one member sees it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Effects {
    /// The most severe comes first.
    pub now: Vec<Restriction>,
    /// The more severe ones that would follow from finishing an upgrade.
    pub after_upgrade: Vec<Restriction>,
    /// This member's latest, if that is recent.
    pub compaction: Option<EarlyCompaction>,
}

/// Keeps the limits that stop something, and puts the most severe first.
pub(super) fn in_order<const N: usize>(all: [Option<Restriction>; N]) -> Vec<Restriction> {
    let mut all = Vec::from_iter(all.into_iter().flatten());
    all.sort_by_key(|(stopped, _)| std::cmp::Reverse(*stopped));
    all
}

impl Limits<'_> {
    pub(crate) fn restrictions(&self, rates: Rates) -> Vec<Restriction> {
        in_order([
            self.stopped_by_quota().map(|it| (it, Cause::Quota)),
            self.stopped_by_disks(rates)
                .map(|it| (it, Cause::Disks(self.full_disks(it)))),
            (self.is_setting_short()).then_some((Stopped::LargeQueues, Cause::QueueDiskBytes)),
        ])
    }

    fn stopped_by_quota(&self) -> Option<Stopped> {
        let (quota, projected) = (self.settings.quota, self.projected_bytes());
        if kept_bytes(&self.state, self.settings.counts_history)
            > quota.saturating_add(locks_share(quota))
        {
            Some(Stopped::Locks)
        } else if projected > quota || self.state.system.is_out_of_space() {
            Some(Stopped::Keys)
        } else if projected >= Mark::Ceiling.of_quota(quota) {
            Some(Stopped::Jobs)
        } else {
            self.is_quota_short().then_some(Stopped::LargeQueues)
        }
    }

    fn stopped_by_disks(&self, rates: Rates) -> Option<Stopped> {
        if self.disks_reject_keys() {
            Some(Stopped::Keys)
        } else if self.spare.checkpoints <= 0 || rates.jobs.is_exhausted {
            Some(Stopped::Jobs)
        } else if self.spare.payloads <= 0 {
            Some(Stopped::LargeJobs)
        } else {
            self.is_free_space_short().then_some(Stopped::LargeQueues)
        }
    }

    /// The disks that are beyond the ceiling, or else the one that comes closest.
    fn full_disks(&self, stopped: Stopped) -> Vec<FullDisk> {
        let (all, spare) = (self.disks.members.iter(), |it: &Member| {
            it.spare(Mark::Ceiling, self.need).least()
        });
        let full = match stopped {
            _ if self.spare.least() <= 0 => Vec::from_iter(all.filter(|it| spare(it) <= 0)),
            Stopped::LargeQueues => Vec::from_iter(all.min_by_key(|it| spare(it))),
            // A log has filled its disk, and is about to be shortened.
            _ => Vec::from_iter(all.min_by_key(|it| it.volumes.data.slack_bytes)),
        };
        let describe = |it: &Member| FullDisk {
            member: it.id,
            lacking_bytes: spare(it).min(0).unsigned_abs(),
            refuses_writes: it.refuses_writes,
        };
        full.into_iter().map(describe).collect()
    }
}
