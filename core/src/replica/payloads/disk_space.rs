//! Keeps jobs from filling any member's disk, which would stop that member and its locks.
//!
//! Each member reports the total size of payloads that it has room for, and the leader stamps the
//! lowest on its entries. Unlike a flag, such a limit holds however fast jobs arrive between reports.

use std::collections::BTreeMap;

use conclave_proto::internal::{DiskReport, QueueDisk, peer_message::Message, queue_disk::Bound};

use super::{Payloads, live_bytes};
use crate::{
    apply_version::PAYLOADS_SINCE, disk::Volume, ids::NodeId, machine::Machine, payloads::DiskRoom,
    replica::base::Base,
};

/// A member that is down holds back no jobs after this long.
const REPORT_LASTS_US: u64 = 10_000_000;
/// Stays free for the log and for merges, besides room for two checkpoints.
const RESERVE_BYTES: u64 = 256 << 20;
/// On a small disk, only 1/n stays free.
const DISK_PARTS_RESERVE: u64 = 4;
/// For a while, a payload is in the log too.
const COPIES: u64 = 2;
/// What a member reports while it is catching up.
const UNKNOWN: u64 = u64::MAX;

#[derive(Debug, Default)]
pub(super) struct DiskReports {
    measured: Option<Measured>,
    own: Option<DiskReport>,
    sent_us: u64,
    /// The others' reports, and when they expire.
    others: BTreeMap<NodeId, (DiskReport, u64)>,
}

/// A figure for the file system with the log and the checkpoints, and for that with the packs.
/// They are the same unless the operator has given the packs their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Volumes<T> {
    pub(crate) log: T,
    pub(crate) packs: T,
}

/// This member's disks at one moment.
#[derive(Clone, Copy, Debug)]
struct Measured {
    volumes: Volumes<Volume>,
    /// The reserve of a large disk.
    reserve_bytes: u64,
    /// The total size of payloads that it has room for; `None` until the member has caught up.
    capacity_bytes: Option<u64>,
}

/// How little free space a member has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tightness {
    Ample,
    /// No more than its reserve, so there is no room for payloads.
    InReserve,
    /// Less than half of that. Not sooner, since the log swings in size, and small jobs should go on.
    Full,
}

impl<T> Volumes<T> {
    pub(crate) fn map<U>(self, convert: impl Fn(T) -> U) -> Volumes<U> {
        Volumes {
            log: convert(self.log),
            packs: convert(self.packs),
        }
    }
}

impl Measured {
    fn reserve_of(self, volume: Volume) -> u64 {
        (self.reserve_bytes).min(volume.total_bytes / DISK_PARTS_RESERVE)
    }

    fn tightness(self) -> Volumes<Tightness> {
        self.volumes.map(|volume| match volume.free_bytes {
            free if free < self.reserve_of(volume) / 2 => Tightness::Full,
            free if free <= self.reserve_of(volume) => Tightness::InReserve,
            _ => Tightness::Ample,
        })
    }
}

impl DiskReports {
    fn all(&self) -> impl Iterator<Item = &DiskReport> {
        let others = self.others.values().map(|(report, _)| report);
        others.chain(&self.own)
    }
}

impl Payloads {
    pub(crate) fn receive_report(&mut self, from: NodeId, report: DiskReport, now_us: u64) {
        (self.reports.others).insert(from, (report, now_us + REPORT_LASTS_US));
    }

    pub(crate) fn expire_reports(&mut self, now_us: u64) {
        (self.reports.others).retain(|_, (_, until_us)| now_us < *until_us);
    }

    pub(crate) fn disk_measured<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        is_behind: bool,
        volumes: Volumes<Volume>,
    ) {
        self.reports.measured = Some(Measured {
            volumes,
            reserve_bytes: RESERVE_BYTES + 2 * base.state.bytes(),
            capacity_bytes: None,
        });
        self.report(base, is_behind);
    }

    pub(crate) fn tightness(&self) -> Volumes<Tightness> {
        let (log, packs) = (Tightness::Ample, Tightness::Ample);
        (self.reports.measured).map_or(Volumes { log, packs }, Measured::tightness)
    }

    /// Whether a member is known to lack no more payloads than one that is about to be removed.
    /// Otherwise that one may have their last copies. One that is down can always be removed.
    pub(crate) fn can_replace<M: Machine>(
        &self,
        base: &Base<M>,
        member: NodeId,
        removed: NodeId,
    ) -> bool {
        let missing = |id| match id == base.config.node {
            true => self.reports.own.map(|it| it.missing),
            false => self.reports.others.get(&id).map(|(it, _)| it.missing),
        };
        let has_as_many = |theirs| match theirs {
            UNKNOWN => missing(member) == Some(0),
            _ => missing(member).is_some_and(|own| own <= theirs),
        };
        live_bytes(base) == 0 || missing(removed).is_none_or(has_as_many)
    }

    /// Tells the others at once when the packs fall behind, or they or this member have caught up.
    /// Also repeats the last report while the disk is too busy for a measurement.
    pub(crate) fn report_if_due<M: Machine>(&mut self, base: &mut Base<M>, is_behind: bool) {
        let has_changed = |it: DiskReport| {
            it.lags != self.lags()
                || it.capacity_bytes == UNKNOWN && !is_behind
                || it.missing == UNKNOWN && self.missing(is_behind).is_some()
        };
        let is_old = base.now.boot_us >= self.reports.sent_us + REPORT_LASTS_US / 2;
        if self.reports.own.is_some_and(|it| is_old || has_changed(it)) {
            self.report(base, is_behind);
        }
    }

    fn missing(&self, is_behind: bool) -> Option<u64> {
        self.kept.as_ref().filter(|_| !is_behind)?.intake.missing()
    }

    fn report<M: Machine>(&mut self, base: &mut Base<M>, is_behind: bool) {
        let mut report = DiskReport {
            capacity_bytes: UNKNOWN,
            is_full: false,
            lags: self.lags(),
            missing: self.missing(is_behind).unwrap_or(UNKNOWN),
        };
        let (Some(measured), Some(kept)) = (&mut self.reports.measured, &self.kept) else {
            return;
        };
        // Otherwise its state does not show what its disk holds, and rejecting jobs would not make
        // the backlog fit there.
        if !is_behind {
            let live_bytes = live_bytes(base);
            let packs = measured.volumes.packs;
            let room = packs.free_bytes.saturating_sub(measured.reserve_of(packs));
            let to_fetch = live_bytes - kept.intake.held_bytes(live_bytes);
            let capacity = live_bytes + room.saturating_sub(to_fetch) / COPIES;
            report.capacity_bytes = *measured.capacity_bytes.get_or_insert(capacity);
            let Volumes { log, packs } = measured.tightness();
            report.is_full = log.max(packs) == Tightness::Full;
        }
        self.reports.own = Some(report);
        self.reports.sent_us = base.now.boot_us;
        if base.apply_version() >= PAYLOADS_SINCE {
            base.broadcast(&Message::DiskReport(report));
        }
    }

    fn lags(&self) -> bool {
        self.kept.as_ref().is_some_and(|it| it.intake.lags())
    }

    /// Whether new jobs should wait, because this member's packs or the leader's have fallen behind.
    /// Another follower's slow disk must not slow down the cluster.
    pub(crate) fn holds_back_jobs(&self, leader: Option<NodeId>) -> bool {
        self.lags() || leader.is_some_and(|it| self.lags_at(it))
    }

    /// Whether another member has reported that its packs have fallen behind.
    pub(crate) fn lags_at(&self, member: NodeId) -> bool {
        (self.reports.others.get(&member)).is_some_and(|(report, _)| report.lags)
    }

    /// The limits for payloads, by this member's setting and all members' free space.
    pub(crate) fn queue_disk(&self) -> Option<QueueDisk> {
        let kept = self.kept.as_ref()?;
        let capacity = self.reports.all().map(|it| it.capacity_bytes).min();
        // A limit of 0 would keep new jobs in memory.
        let capacity = capacity.unwrap_or(u64::MAX).max(1);
        let bound = match capacity < kept.limit_bytes {
            _ if kept.limit_bytes == 0 => Bound::Setting,
            _ if self.reports.all().any(|it| it.is_full) => Bound::Full,
            true => Bound::FreeSpace,
            false => Bound::Setting,
        };
        Some(QueueDisk {
            limit_bytes: kept.limit_bytes.min(capacity),
            bound: bound.into(),
            inline_bytes_max: kept.inline_bytes_max,
        })
    }

    /// The use of the disk within those limits.
    pub(crate) fn room<M: Machine>(&self, base: &Base<M>) -> DiskRoom {
        DiskRoom::new(self.queue_disk().unwrap_or_default(), live_bytes(base))
    }
}
