//! How job queues, counters and sequences share the quota, in apply version 7. Frozen.
//!
//! They stay below a *ceiling*, so that sessions, locks and elections always have space. What counts
//! is the *projected size*: the state without its history, plus what the stored jobs will need.
//!
//! While space is short, a consumer may grow only as long as it is smaller than the room that is
//! left. That stops the largest first, and always leaves room for a smaller one. Payloads share their
//! own limit in the same way.

use conclave_proto::internal::QueueDisk;

use super::{
    Cause, Consumer, DiskRoom, Footprint, FullDisks, Report, Restriction, Settings, Stopped,
    kept_bytes, restrictions::in_order,
};
use crate::{limits, machine::View};

/// On a full disk, a pipeline goes on only while its next stage is smaller than this.
const MOVED_BYTES_MAX: u64 = 4 << 20;

/// The use of the quota before a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    quota: u64,
    ceiling: u64,
    projected: u64,
    records: u64,
    live_keys: u64,
    job_bytes: u64,
}

impl Space {
    /// The ceiling for a quota, of which `history` bytes cannot be compacted. Never 0.
    pub fn ceiling(quota: u64, history: u64) -> u64 {
        let reserved = quota / limits::QUOTA_PARTS_FREE;
        (quota - reserved).saturating_sub(history).max(1)
    }

    /// By the limits of the entry that is being applied.
    #[cold]
    pub(crate) fn of_entry(state: &View<'_>, footprint: &Footprint) -> Self {
        let system = state.system;
        Self::new(*state, *footprint, system.quota_bytes, system.ceiling_bytes)
    }

    fn new(state: View<'_>, footprint: Footprint, quota: u64, ceiling: u64) -> Self {
        let live_keys = state.keyspace.bytes() - state.keyspace.history_bytes();
        let records = state.records.bytes();
        Self {
            quota,
            ceiling,
            projected: live_keys + records + state.sessions.bytes() + footprint.uncounted_bytes,
            records,
            live_keys,
            job_bytes: footprint.job_bytes,
        }
    }

    /// The room below the ceiling.
    pub fn room(self) -> u64 {
        self.ceiling.saturating_sub(self.projected)
    }

    /// Whether large queues may not grow.
    pub fn is_short(self) -> bool {
        self.records > self.quota / 2 || self.is_nearly_full()
    }

    fn is_nearly_full(self) -> bool {
        self.room() < self.quota / limits::QUOTA_PARTS_FREE
    }

    /// Whether a queue of `size` bytes may `gain` more, in a command that adds `total` in all.
    pub fn admits(self, size: u64, gain: u64, total: u64) -> bool {
        self.fits(self.is_short(), size, gain, total)
    }

    /// Whether another consumer may gain these bytes.
    pub(crate) fn admits_other(self, consumer: Consumer, gain: u64) -> bool {
        let others = self.records.saturating_sub(self.job_bytes);
        let size = match consumer {
            Consumer::Records => others,
            Consumer::Keys => others + self.live_keys,
        };
        self.fits(self.is_nearly_full(), size, gain, gain)
    }

    /// Even with ample space, a command must leave as much room as it takes.
    fn fits(self, is_short: bool, size: u64, gain: u64, total: u64) -> bool {
        let size = if is_short { size } else { 0 };
        size + gain + total <= self.room()
    }
}

impl DiskRoom {
    /// Whether large queues may not grow.
    pub fn is_short(self) -> bool {
        let ample = self.limit_bytes() / limits::QUOTA_PARTS_FREE;
        let ample = ample.max(self.limits.inline_bytes_max.into());
        self.is_full() || self.limit_bytes() != 0 && self.room() < ample
    }

    /// Whether a queue with `size` bytes of payloads may `gain` more, in a command that adds `total`.
    pub fn admits(self, size: u64, gain: u64, total: u64) -> bool {
        let size = if self.is_short() { size } else { 0 };
        !self.is_full() && size + gain + total <= self.room()
    }

    /// Whether a queue with `size` bytes of payloads may get a new one in place of others. Those may
    /// share packs with live ones, and then free nothing.
    pub fn admits_move(self, size: u64) -> bool {
        !self.is_full() || size < MOVED_BYTES_MAX
    }

    fn room(self) -> u64 {
        self.limit_bytes().saturating_sub(self.used_bytes())
    }
}

/// The ceiling that a leader stamps.
pub(crate) fn ceiling(state: &View<'_>, settings: Settings) -> u64 {
    let history = u64::from(settings.counts_history) * state.keyspace.history_bytes();
    Space::ceiling(settings.quota, history)
}

/// The use of space, given the limit for payloads that a leader would stamp.
pub(crate) fn report(
    (state, footprint): (View<'_>, Footprint),
    settings: Settings,
    limit: Option<QueueDisk>,
) -> Report {
    let payloads = DiskRoom::new(limit.unwrap_or_default(), footprint.payload_bytes);
    let space = Space::new(state, footprint, settings.quota, ceiling(&state, settings));
    Report {
        projected_bytes: kept_bytes(&state, false) + footprint.uncounted_bytes,
        is_quota_short: space.is_short(),
        is_disk_short: payloads.is_short(),
        disks_reject_keys: false,
        payloads,
    }
}

/// What is rejected according to that report. The NOSPACE alarm stops even locks.
pub(crate) fn restrictions(report: &Report, is_alarmed: bool) -> Vec<Restriction> {
    let large_if = |is_short: bool| is_short.then_some(Stopped::LargeQueues);
    let by_quota = large_if(report.is_quota_short).max(is_alarmed.then_some(Stopped::Locks));
    let by_disk =
        large_if(report.is_disk_short).max(report.payloads.is_full().then_some(Stopped::Jobs));
    let disk = if report.payloads.is_bound_by_free_space() {
        Cause::Disks(FullDisks {
            deleting_helps: report.payloads.used_bytes() > 0,
            ..FullDisks::default()
        })
    } else {
        Cause::QueueDiskBytes
    };
    in_order([by_quota.zip(Some(Cause::Quota)), by_disk.zip(Some(disk))])
}
