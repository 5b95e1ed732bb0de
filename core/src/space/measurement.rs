//! Turns a measurement of this member's disks into the report that it sends to the other members.
//!
//! Free space alone would mislead the leader. Some of it is already spoken for by the next
//! checkpoint, while some of the used space is old log that can be deleted. A member that is behind
//! also has small files, and would seem to have more room than it will once it has caught up.
//!
//! For example, a member has a disk of 8,000 MiB, with 1,000 MiB free. Its log takes 192 MiB, of
//! which 160 MiB are old segments. Its packs take 600 MiB, of which 500 MiB are live. Its
//! checkpoints take 200 MiB, and will need 300 MiB for the current state.
//!
//! | term | meaning | MiB |
//! |---|---|---|
//! | owed | how much the member's files have yet to grow for the current state | 300 - 200 = 100 |
//! | slack | the free space less what is owed; the log can grow into it | 1,000 - 100 = 900 |
//! | usable | the member's files that hold live data or can be freed | 160 + 500 + 200 = 860 |
//! | capacity | free plus usable: the most that the state can take on disk | 1,000 + 860 = 1,860 |
//! | foreign | the files of other programs | 8,000 - 1,000 - 992 = 6,008 |
//! | reserve | what new jobs must leave free | 256 |
//! | floor | the least that any mark leaves free, so that the log can get another segment | 20 |
//!
//! The leader subtracts what its own state needs from the capacity, to find how much more may be
//! stored (see `disks`). The slack determines how fast the log may grow. Once the slack is down to
//! the reserve, the member also tries to free space by itself (see [`Relief`]).

use conclave_proto::internal::VolumeReport;

use super::Need;
use crate::{disk::Volume, planted};

/// The free space at which new jobs stop, in segments of the log: 256 MiB. It lets follow-up jobs,
/// keys and locks go on, and the log grow until a checkpoint shortens it.
const RESERVE_SEGMENTS: u64 = 16;
/// The reserve is at most 1/n of the disk, so that a small disk still has room for jobs.
const RESERVE_MAX_DIVISOR: u64 = 4;
/// The log has allocated its current segment and the next.
const ALLOCATED_SEGMENTS: u64 = 2;

/// A figure for the file system with the log and the checkpoints, and for that with the packs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volumes<T> {
    /// The figure for the file system of the data directory.
    pub data: T,
    /// `None` unless the operator has given the packs a file system of their own.
    pub packs: Option<T>,
}

/// A member's disks and its files on them, at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    /// The file systems.
    pub volumes: Volumes<Volume>,
    /// The size of a log segment. The reserve and the lowest rate limit are proportional to it.
    pub segment_bytes: u64,
    /// The segments before the current one.
    pub old_log_bytes: u64,
    /// All checkpoints, also an unfinished one.
    pub checkpoint_bytes: u64,
    /// The files of the packs.
    pub pack_bytes: u64,
    /// The payloads in the packs that are not known to be dead.
    pub packed_bytes: u64,
}

/// How little free space a volume has, once the next checkpoints and packs are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tightness {
    /// More than its reserve.
    #[default]
    Ample,
    /// Between half of the reserve and the whole reserve.
    InReserve,
    /// Less than half of the reserve.
    Full,
}

/// How a member with a tight disk frees space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relief {
    /// The member writes a checkpoint, after which it can delete old log segments. While writes are
    /// rejected, too little may be logged for a checkpoint to become due otherwise.
    Checkpoint,
    /// No checkpoint fits, so the log would grow until the member has to exit. The member deletes
    /// its older checkpoint and the log before the newer one. Both are needed only if the newer
    /// checkpoint is corrupt.
    DropFallback,
}

impl Tightness {
    pub(crate) fn of(volume: VolumeReport) -> Self {
        match volume.slack_bytes {
            free if free < volume.reserve_bytes / 2 => Self::Full,
            free if free <= volume.reserve_bytes => Self::InReserve,
            _ => Self::Ample,
        }
    }
}

impl<T: Copy> Volumes<T> {
    /// The figure for the volume that the packs are on.
    pub fn of_packs(self) -> T {
        self.packs.unwrap_or(self.data)
    }

    pub(crate) fn map<U>(self, convert: impl Fn(T) -> U) -> Volumes<U> {
        Volumes {
            data: convert(self.data),
            packs: self.packs.map(convert),
        }
    }
}

/// One kind of a member's files.
#[derive(Clone, Copy)]
struct Files {
    /// What the files take now.
    bytes: u64,
    /// The part of `bytes` that holds live data, or can be freed.
    usable: u64,
    /// How much the files have yet to grow for the current state.
    owed: u64,
}

impl Measurement {
    /// The reports of a member whose state has this need.
    pub(crate) fn report(&self, need: Need) -> Volumes<VolumeReport> {
        let state = self.state_files(need);
        let packs = self.pack_files(need);
        match self.volumes.packs {
            None => Volumes {
                data: self.report_on(self.volumes.data, &[state, packs]),
                packs: None,
            },
            Some(volume) => Volumes {
                data: self.report_on(self.volumes.data, &[state]),
                packs: Some(self.report_on(volume, &[packs])),
            },
        }
    }

    /// Returns how to free space, or `None` if the disk is not tight or too little would be freed.
    pub(crate) fn relief(&self, need: Need) -> Option<Relief> {
        let data = self.report(need).data;
        let outdated = self.checkpoint_bytes.saturating_sub(need.checkpoints());
        // `worth` is the least that a checkpoint must free to be worth writing.
        let worth = match self.segment_bytes.checked_sub(data.slack_bytes) {
            // The log has no room for another segment, so the rate limiter rejects large commands
            // until the lacking bytes are freed. The lower bound, usually 1 MiB, prevents a
            // checkpoint for every few bytes. The upper bound, usually 8 MiB, is the least that the
            // next case demands, so that a fuller disk never waits for a larger gain.
            Some(lacking) => lacking.clamp(self.segment_bytes / 16, self.segment_bytes / 2),
            // The checkpoint must free as much as it writes or double the slack, and in either case
            // free at least half a segment.
            None => need
                .encoded
                .min(data.slack_bytes)
                .max(self.segment_bytes / 2),
        };
        let is_needed = Tightness::of(data) > Tightness::Ample
            && self.old_log_bytes + outdated >= worth
            && !planted!(NeverShrinkTheLog);
        is_needed.then_some(if need.encoded < self.volumes.data.free_bytes {
            Relief::Checkpoint
        } else {
            Relief::DropFallback
        })
    }

    fn state_files(&self, need: Need) -> Files {
        let owed = need.checkpoints().saturating_sub(self.checkpoint_bytes);
        let freeable = self.checkpoint_bytes + self.old_log_bytes;
        Files {
            bytes: freeable + ALLOCATED_SEGMENTS * self.segment_bytes,
            // Old files can be deleted only after a new checkpoint, so they count only if one fits.
            usable: if need.encoded.min(owed) < self.volumes.data.free_bytes {
                freeable
            } else {
                self.checkpoint_bytes.min(need.checkpoints())
            },
            owed,
        }
    }

    fn pack_files(&self, need: Need) -> Files {
        // The packs may still count payloads that have died: they learn of that with a delay, and a
        // snapshot in progress can keep such payloads for long.
        let usable = self.packed_bytes.min(need.payloads);
        Files {
            bytes: self.pack_bytes,
            usable,
            owed: need.payloads - usable,
        }
    }

    fn report_on(&self, volume: Volume, files: &[Files]) -> VolumeReport {
        let sum = |bytes: fn(&Files) -> u64| files.iter().map(bytes).sum::<u64>();
        let (free, total) = (volume.free_bytes, volume.total_bytes);
        let reserve_bytes =
            (RESERVE_SEGMENTS * self.segment_bytes).min(total / RESERVE_MAX_DIVISOR);
        VolumeReport {
            slack_bytes: free.saturating_sub(sum(|it| it.owed)),
            reserve_bytes,
            // The log grows by a segment at once, and shrinks only if a checkpoint still fits then.
            floor_bytes: reserve_bytes.min(self.segment_bytes / 4 * 5),
            capacity_bytes: free + sum(|it| it.usable),
            foreign_bytes: total.saturating_sub(free + sum(|it| it.bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_free(free_bytes: u64) -> Measurement {
        let data = Volume {
            free_bytes,
            total_bytes: 4_000,
        };
        Measurement {
            volumes: Volumes { data, packs: None },
            segment_bytes: 16,
            old_log_bytes: 160,
            checkpoint_bytes: 200,
            pack_bytes: 600,
            packed_bytes: 500,
        }
    }

    fn need(encoded: u64, payloads: u64) -> Need {
        Need {
            encoded,
            reserved: 0,
            payloads,
        }
    }

    #[test]
    fn the_capacity_does_not_depend_on_how_much_the_member_has_missed() {
        let capacity = |need| with_free(1_000).report(need).data.capacity_bytes;
        assert_eq!([need(1, 500), need(300, 900)].map(capacity), [1_860; 2]);
    }

    #[test]
    fn a_tight_disk_asks_only_for_a_checkpoint_that_fits() {
        let asks = |free| with_free(free).relief(need(100, 500));
        let [write, drop] = [Relief::Checkpoint, Relief::DropFallback].map(Some);
        assert_eq!([357, 356, 101, 100].map(asks), [None, write, write, drop]);
        let stuck = with_free(100).report(need(100, 500));
        assert_eq!(stuck.data.capacity_bytes, 100 + 200 + 500);
    }

    #[test]
    fn packs_count_only_on_their_own_volume() {
        let mut measurement = with_free(1_000);
        measurement.volumes.packs = Some(with_free(50).volumes.data);
        let report = measurement.report(need(100, 520));
        let figures = report.map(|it| (it.slack_bytes, it.capacity_bytes));
        assert_eq!(
            (figures.data, figures.of_packs()),
            ((900, 1_360), (30, 550))
        );
    }
}
