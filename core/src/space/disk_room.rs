//! The limit for the bodies of jobs on disk, as the leader has stamped it on an entry.

use conclave_proto::internal::{QueueDisk, queue_disk::Bound};

/// The leader's limits for payloads, and how much of them is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskRoom {
    pub(super) limits: QueueDisk,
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
}
