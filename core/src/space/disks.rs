//! What the members' disks have room for, taken together.
//!
//! New work follows the tightest member. The other marks follow a majority, so that a disk which
//! another program has filled costs only its member. They also follow the size of each voter's disk,
//! so that the cluster's own data never outgrows the smallest.
//!
//! A member that is down may keep writes waiting, but is never a reason to discard data.

use conclave_proto::internal::VolumeReport;
use smallvec::SmallVec;

use super::{Need, Volumes};
use crate::{
    flow::{Rate, Rates},
    ids::NodeId,
    limits,
};

/// Bulk data may take 1/n of the free space per second through each member. Disks are measured once
/// per second, so even all voters together cannot fill one between two measurements.
const FREE_PARTS_PER_SECOND: u64 = 16;
/// Bulk data may always take 1/n of a log segment per second: 2 MiB. That exceeds a command of the
/// default maximum size, so queues can still drain on a nearly full disk.
const SEGMENT_PARTS_PER_SECOND: u64 = 8;
/// Without room for follow-up jobs, a pipeline's next stage may have 1/n of the reserve: 4 MiB.
/// That is enough for a stage with workers, while one without them takes little of the disk.
const RESERVE_PARTS_STAGE: u64 = 64;

/// A limit that disks can lower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Ceiling,
    FollowUps,
    Keys,
}

impl Mark {
    /// Where it is on ample disks.
    pub(crate) fn of_quota(self, quota: u64) -> u64 {
        match self {
            Self::Ceiling => quota - quota / limits::QUOTA_PARTS_FREE,
            Self::FollowUps => quota - quota / (2 * limits::QUOTA_PARTS_FREE),
            Self::Keys => quota,
        }
    }

    fn kept_free(self, volume: VolumeReport) -> u64 {
        volume.floor_bytes.max(match self {
            Self::Ceiling => volume.reserve_bytes,
            Self::FollowUps => volume.reserve_bytes / 2,
            Self::Keys => volume.reserve_bytes / 4,
        })
    }
}

/// The bytes on disk that are left below a mark; negative beyond it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spare {
    pub(crate) checkpoints: i64,
    pub(crate) payloads: i64,
}

impl Spare {
    pub(super) fn least(self) -> i64 {
        self.checkpoints.min(self.payloads)
    }
}

/// A member that is not behind, and has reported its disks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) votes: bool,
    pub(crate) volumes: Volumes<VolumeReport>,
    /// A volume counts as full because a write has failed, although it has free space.
    pub(crate) refuses_writes: bool,
}

impl Member {
    pub(super) fn spare(&self, mark: Mark, need: Need) -> Spare {
        let left = |volume: VolumeReport, needed: u64| {
            let taken = mark.kept_free(volume).saturating_add(needed);
            signed(volume.capacity_bytes) - signed(taken)
        };
        let state = need.checkpoints();
        let (checkpoints, payloads) = match self.volumes.packs {
            Some(packs) => (left(self.volumes.data, state), left(packs, need.payloads)),
            None => [left(self.volumes.data, state + need.payloads); 2].into(),
        };
        Spare {
            checkpoints,
            payloads,
        }
    }

    /// The same member if its disks had no other files.
    fn unshared(&self) -> Self {
        let volumes = self.volumes.map(|it| VolumeReport {
            slack_bytes: it.slack_bytes.saturating_add(it.foreign_bytes),
            capacity_bytes: it.capacity_bytes.saturating_add(it.foreign_bytes),
            ..it
        });
        Self { volumes, ..*self }
    }
}

/// The latest reports. A member without one sets no limit, and is no part of a majority.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    pub(crate) members: Vec<Member>,
    /// The number of voters, with or without a report.
    pub(crate) voters: usize,
    /// About the least free space among the members that run release 0.1.4.
    pub(crate) free_of_older: Option<u64>,
}

impl Disks {
    /// What is left below a mark, for a state with this need.
    pub(crate) fn spare(&self, mark: Mark, need: Need) -> Spare {
        let of = |part: fn(Spare) -> i64| match mark {
            Mark::Ceiling => self.of_tightest(|it| part(it.spare(mark, need))),
            Mark::FollowUps | Mark::Keys => self.of_majority(|it| part(it.spare(mark, need))),
        };
        Spare {
            checkpoints: of(|it| it.checkpoints),
            payloads: of(|it| it.payloads),
        }
    }

    /// The size up to which follow-up jobs may enlarge a queue, if any disk is beyond their mark.
    pub(crate) fn stage_bytes(&self, need: Need) -> Option<u64> {
        let limit = |member: &Member| {
            let spare = member.spare(Mark::FollowUps, need);
            let bytes = member.volumes.of_packs().reserve_bytes / RESERVE_PARTS_STAGE;
            (spare.least() < 0).then_some(bytes.max(1))
        };
        self.members.iter().filter_map(limit).min()
    }

    /// The voters' disks, as if other programs had no files on the fullest of them. Those are as
    /// many as cannot make a majority: one of three, or two of five.
    pub(crate) fn ignoring_minority(&self, need: Need) -> Self {
        let mut members = Vec::from_iter(self.members.iter().copied().filter(|it| it.votes));
        members.sort_by_key(|it| it.spare(Mark::Ceiling, need).least());
        for member in members.iter_mut().take(self.voters / 2) {
            *member = member.unshared();
        }
        Self { members, ..*self }
    }

    /// How fast one member may add bulk data to the logs, which also store rejected commands.
    pub(crate) fn rates(&self, segment_bytes: u64) -> Rates {
        let slowest = segment_bytes / SEGMENT_PARTS_PER_SECOND;
        let rate = |for_log: i64, for_all: i64| Rate {
            bytes_per_second: (for_all.unsigned_abs() / FREE_PARTS_PER_SECOND).max(slowest),
            is_exhausted: for_log < signed(segment_bytes),
        };
        let for_log = |it: &Member| signed(it.volumes.data.slack_bytes);
        let for_packs = self.of_tightest(|it| signed(it.volumes.of_packs().slack_bytes));
        let tightest = (self.of_tightest(for_log)).min(self.free_of_older.map_or(i64::MAX, signed));
        let majority = self.of_majority(for_log);
        Rates {
            jobs: rate(tightest, tightest.min(for_packs)),
            others: rate(majority, majority),
        }
    }

    fn of_tightest(&self, figure: impl Fn(&Member) -> i64) -> i64 {
        self.members.iter().map(figure).min().unwrap_or(i64::MAX)
    }

    /// What the best majority of the reporting voters has, and each voter's disk would have if unshared.
    fn of_majority(&self, figure: impl Fn(&Member) -> i64) -> i64 {
        let voters = self.members.iter().filter(|it| it.votes);
        let mut figures = SmallVec::<[i64; 8]>::from_iter(voters.clone().map(&figure));
        figures.sort_unstable();
        let majority = figures.get(figures.len().saturating_sub(self.voters / 2 + 1));
        let unshared = voters.map(|it| figure(&it.unshared()));
        unshared.chain(majority.copied()).min().unwrap_or(i64::MAX)
    }
}

fn signed(bytes: u64) -> i64 {
    bytes.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEED: Need = Need {
        encoded: 90,
        reserved: 10,
        payloads: 200,
    };

    /// Of three voters, those with these capacities and foreign files have reported.
    fn disks(reported: &[(u64, u64)]) -> Disks {
        let member = |&(capacity_bytes, foreign_bytes): &(u64, u64)| Member {
            id: NodeId(capacity_bytes),
            votes: true,
            refuses_writes: false,
            volumes: Volumes {
                data: VolumeReport {
                    slack_bytes: capacity_bytes - 500,
                    reserve_bytes: 256,
                    floor_bytes: 20,
                    capacity_bytes,
                    foreign_bytes,
                },
                packs: None,
            },
        };
        let members = reported.iter().map(member).collect();
        Disks {
            members,
            voters: 3,
            free_of_older: None,
        }
    }

    fn spare(disks: &Disks) -> [i64; 3] {
        [Mark::Ceiling, Mark::FollowUps, Mark::Keys].map(|it| disks.spare(it, NEED).checkpoints)
    }

    #[test]
    fn a_disk_that_another_program_has_filled_stops_only_jobs() {
        let disks = disks(&[(500, 9_000), (1_000, 0), (2_000, 0)]);
        assert_eq!(spare(&disks), [-256, 372, 436]);
        assert_eq!(disks.stage_bytes(NEED), Some(4));
        let Rates { jobs, others } = disks.rates(16);
        let rates = [jobs, others].map(|it| (it.bytes_per_second, it.is_exhausted));
        assert_eq!(rates, [(2, true), (31, false)]);
    }

    #[test]
    fn data_is_discarded_only_for_a_majority_or_a_disk_that_is_too_small() {
        let (filled, ample) = ((500, 9_000), (2_000, 0));
        let lacks_room = |reported: &[_]| spare(&disks(reported).ignoring_minority(NEED))[0] < 0;
        assert!(!lacks_room(&[ample, filled, ample]) && !lacks_room(&[ample, filled]));
        assert!(lacks_room(&[filled, ample, filled]) && lacks_room(&[(500, 0), ample, ample]));
    }

    #[test]
    fn keys_stop_for_a_disk_that_is_too_small_or_that_the_majority_needs() {
        let too_small = disks(&[(500, 0), (1_000, 0), (2_000, 0)]);
        let needed = disks(&[(500, 9_000), (2_000, 0)]);
        for disks in [too_small, needed] {
            assert_eq!(spare(&disks), [-256, -128, -64]);
        }
        assert_eq!(spare(&disks(&[])), [i64::MAX; 3]);
    }
}
