//! How job queues, counters and sequences share the quota, in apply version 7. Frozen.
//!
//! They stay below a *ceiling*, so that sessions, locks and elections always have space. What counts
//! is the *projected size*: the state without its history, plus what the stored jobs will need.
//!
//! While space is short, a consumer may grow only as long as it is smaller than the room that is
//! left. That stops the largest first, and always leaves room for a smaller one. Payloads share their
//! own limit in the same way.

use super::{Consumer, DiskRoom, Footprint, Settings};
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
