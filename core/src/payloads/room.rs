//! The stamped limit for payloads, and how the queues share it in apply version 7: when little room
//! is left, a queue may grow only while it is smaller than that room. Frozen; see [`crate::space`].

use conclave_proto::internal::{QueueDisk, queue_disk::Bound};

use crate::limits;

/// On a full disk, a pipeline goes on only while its next stage is smaller than this.
const MOVED_BYTES_MAX: u64 = 4 << 20;

/// The leader's limits for payloads, and how much of them is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskRoom {
    limits: QueueDisk,
    used: u64,
}

impl DiskRoom {
    pub(crate) fn new(limits: QueueDisk, used: u64) -> Self {
        Self { limits, used }
    }

    /// The total size of the live payloads.
    pub fn used_bytes(self) -> u64 {
        self.used
    }

    /// The limit for that; 0 if no payloads are created.
    pub fn limit_bytes(self) -> u64 {
        self.limits.limit_bytes
    }

    /// Whether contents of this size become a payload.
    pub fn stores_apart(self, bytes: usize) -> bool {
        self.limit_bytes() != 0 && bytes > self.limits.inline_bytes_max as usize
    }

    /// Whether the limit is due to some member's free space, and not to the setting.
    pub fn is_bound_by_free_space(self) -> bool {
        self.limits.bound() != Bound::Setting
    }

    /// Whether some member's disk is so full that no queue may grow.
    pub fn is_full(self) -> bool {
        self.limits.bound() == Bound::Full
    }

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
        self.limit_bytes().saturating_sub(self.used)
    }
}
