//! Keeps the bodies of jobs that a disk has no room for out of the log, which is on that disk too.
//!
//! A put is rejected only when it is applied, and by then all members have logged it. A producer
//! that tries 300 jobs of 50 KB would thus take the last 15 MB of a full disk. The member that
//! receives a put cannot simply reject it, since it may repeat a request that has succeeded, or its
//! unique key may be known. So it proposes the put without the bodies that it expects not to fit.
//! Applying then finds the repetition or the duplicate, or else rejects the put for lack of disk space.
//!
//! Some commands stay large, such as one that replaces a job and so may need no room. A log that cannot
//! grow takes only a few of those. The rest are [cut down to a rejection](Forecast::rejects_all).
//!
//! The expectation rests on reports that are a second old. If it is wrong, a put fails that would
//! just have fitted. No job is ever stored without its body.

use super::{DiskRoom, Limits, Room};

/// What one member expects the disks to reject.
#[derive(Clone, Copy, Debug)]
pub struct Forecast {
    rejects_all: bool,
    limit: DiskRoom,
    /// `None` unless a disk determines the ceiling for payloads.
    payloads: Option<Room>,
}

impl Forecast {
    /// `None` while the disks have room.
    pub(crate) fn of(limits: &Limits<'_>) -> Option<Self> {
        limits.is_free_space_short().then(|| {
            let limit = limits.disk_room();
            let payloads = limit
                .is_bound_by_free_space()
                .then(|| Room::of_payloads(limit));
            Self {
                rejects_all: false,
                limit,
                payloads,
            }
        })
    }

    /// For a command that the window has kept out of the log; `None` unless a disk is full.
    pub(crate) fn for_rejected(limits: &Limits<'_>) -> Option<Self> {
        let limit = limits.disk_room();
        limit.is_full().then_some(Self {
            rejects_all: true,
            limit,
            payloads: None,
        })
    }

    /// Whether no new work fits, however small.
    pub fn is_full(&self) -> bool {
        self.limit.is_full()
    }

    /// Whether the log has no room for this command, so that it must fail even if it adds nothing.
    pub fn rejects_all(&self) -> bool {
        self.rejects_all
    }

    /// What a job with contents of this size adds to the payloads.
    pub fn payload_bytes(&self, contents_bytes: usize) -> i64 {
        i64::from(self.limit.stores_apart(contents_bytes)) * contents_bytes as i64
    }

    /// Whether a queue with `size` bytes of payloads may `gain` more, in a put that adds `total`.
    pub fn admits_job(&self, size: u64, gain: i64, total: i64) -> bool {
        !self.is_full() && self.payloads.is_none_or(|it| it.admits(size, gain, total))
    }
}
