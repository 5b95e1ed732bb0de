//! What a member concludes from measuring its own disks.

use conclave_proto::internal::VolumeReport;

use super::Need;
use crate::{disk::Volume, planted};

/// The free space at which new jobs stop, in segments of the log: 256 MiB. It lets follow-up jobs,
/// keys and locks go on, and the log grow until a checkpoint shortens it.
const RESERVE_SEGMENTS: u64 = 16;
/// The reserve is at most 1/n of the disk, so that a small disk still has room for jobs.
const DISK_PARTS_RESERVE: u64 = 4;
/// The log has allocated its current segment and the next.
const ALLOCATED_SEGMENTS: u64 = 2;

/// A figure for the file system with the log and the checkpoints, and for that with the packs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volumes<T> {
    /// The one of the data directory.
    pub data: T,
    /// `None` unless the operator has given the packs their own.
    pub packs: Option<T>,
}

/// A member's disks and its files on them, at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    /// The file systems.
    pub volumes: Volumes<Volume>,
    /// The size of a segment of the log, to which the reserve and the slowest pace are proportional.
    pub segment_bytes: u64,
    /// The segments before the current one.
    pub old_log_bytes: u64,
    /// All checkpoints, also an unfinished one.
    pub checkpoint_bytes: u64,
    /// The files of the packs.
    pub pack_bytes: u64,
    /// The payloads in them that are not known to be dead.
    pub packed_bytes: u64,
}

/// How little free space a volume has, once the next checkpoints and packs are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tightness {
    /// More than its reserve.
    #[default]
    Ample,
    /// At least half of that.
    InReserve,
    /// Even less.
    Full,
}

/// How a member with a tight disk frees space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relief {
    /// It writes a checkpoint. With writes rejected, too little may be logged for one to become due.
    Checkpoint,
    /// None fits, so the log would grow until the member ends. It gives up its older checkpoint and
    /// the log before the newer, which only serve in case that one is corrupt.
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
    /// What they take now.
    bytes: u64,
    /// The part of that which holds live data, or can be freed.
    usable: u64,
    /// What they have yet to grow by for the current state.
    owed: u64,
}

impl Measurement {
    /// The reports of a member whose state has this need.
    pub(crate) fn report(&self, need: Need) -> Volumes<VolumeReport> {
        let (state, packs) = (self.state_files(need), self.pack_files(need));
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

    /// `None` unless the disk is tight, and new checkpoints would free enough to be worth writing.
    pub(crate) fn relief(&self, need: Need) -> Option<Relief> {
        let data = self.report(need).data;
        let outdated = self.checkpoint_bytes.saturating_sub(need.checkpoints());
        let worth = match self.segment_bytes.checked_sub(data.slack_bytes) {
            // That much lets new work in again.
            Some(lacking) => lacking.clamp(self.segment_bytes / 16, self.segment_bytes / 2),
            None => (need.encoded.min(data.slack_bytes)).max(self.segment_bytes / 2),
        };
        let is_needed = Tightness::of(data) > Tightness::Ample
            && self.old_log_bytes + outdated >= worth
            && !planted!(NeverShrinkTheLog);
        is_needed.then_some(match need.encoded < self.volumes.data.free_bytes {
            true => Relief::Checkpoint,
            false => Relief::DropFallback,
        })
    }

    fn state_files(&self, need: Need) -> Files {
        let owed = need.checkpoints().saturating_sub(self.checkpoint_bytes);
        let freeable = self.checkpoint_bytes + self.old_log_bytes;
        Files {
            bytes: freeable + ALLOCATED_SEGMENTS * self.segment_bytes,
            // Only another checkpoint frees anything.
            usable: match need.encoded.min(owed) < self.volumes.data.free_bytes {
                true => freeable,
                false => self.checkpoint_bytes.min(need.checkpoints()),
            },
            owed,
        }
    }

    fn pack_files(&self, need: Need) -> Files {
        // The packs learn of deaths later, and a snapshot may keep those payloads for long.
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
        let reserve_bytes = (RESERVE_SEGMENTS * self.segment_bytes).min(total / DISK_PARTS_RESERVE);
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
