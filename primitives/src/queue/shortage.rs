//! Why a queue is full, and what its producers are told.

use crate::described::{Described, Kind};

/// Why a queue may not grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// It has reached its own limit of jobs or bytes.
    OwnLimit,
    /// It is too large for the space that is left in the quota.
    SharedSpace,
    /// Its bodies are too large for the space that is left below the limit for the disk.
    DiskLimit,
    /// The same, for the free space of some member's disk.
    FreeSpace,
    /// Applying did not say before version 7.
    Unknown,
}

impl Shortage {
    pub(super) fn describe(self, queue: &str) -> Described {
        let full = |message| {
            Described::new(Kind::ResourceExhausted, "QUEUE_FULL", message).with("queue", queue)
        };
        let (limit, why) = match self {
            Self::Unknown => return full(format!("the queue `{queue}` is full")),
            Self::OwnLimit => (None, "it has reached its limit of jobs or bytes"),
            Self::SharedSpace => (
                Some("quota"),
                "the space that all queues share is short; drain or purge the largest queues, or \
                 raise the quota",
            ),
            Self::DiskLimit => (
                Some("queue_disk_bytes"),
                "the disk space that all queues share is short; drain or purge the largest \
                 queues, or raise --queue-disk-bytes",
            ),
            Self::FreeSpace => (
                Some("free_space"),
                "the disk of a member is nearly full; drain or purge the largest queues, or free \
                 space there; `conclave status` shows each member's disk",
            ),
        };
        let full = full(format!("the queue `{queue}` is full: {why}"));
        match limit {
            Some(limit) => full.with("cause", "shared_space").with("limit", limit),
            None => full.with("cause", "own_limit"),
        }
    }
}
