//! Combines the voters' disk reports into one figure per mark: how much more may be stored.
//!
//! Every member stores the same data, but their disks differ. If the fullest disk decided
//! everything, a runaway log file on one machine would stop the whole cluster. If a majority
//! decided everything, the cluster's own data could outgrow the smallest disk. So there are three
//! ways to combine the reports:
//!
//! - **New jobs use the minimum** of all voters (`of_tightest`).
//! - **Keys and follow-up jobs use a quorum**: the most that a majority of the voters has room for
//!   (`of_majority`). No voter's disk may be too small for that even without other programs' files.
//! - **Data that would be discarded**, such as results, is judged as if the fullest minority of the
//!   voters had no files of other programs (`ignoring_minority`).
//!
//! For example, the state needs 500 MiB on each disk. New jobs must leave 256 MiB free, and keys
//! 64 MiB. Another program has filled the disk of member A. The *headroom* is what is left below a
//! mark, in MiB:
//!
//! | | A | B | C | cluster | cluster while B is down |
//! |---|---|---|---|---|---|
//! | capacity | 500 | 1,000 | 2,000 | | |
//! | headroom for new jobs | -256 | 244 | 1,244 | -256 | -256 |
//! | headroom for keys | -64 | 436 | 1,436 | 436 | -64 |
//! | headroom for results | ample | 244 | 1,244 | 244 | 1,244 |
//!
//! The last column shows why the last two ways both exist. While B is down, every commit needs A,
//! so keys must stop. A client can repeat a rejected write later, but a dropped result is gone for
//! good. So a member that is down can be the reason for rejecting writes, but never for discarding
//! data.
//!
//! A learner's disk limits nothing, since no majority is lost if it has to exit.

use conclave_proto::internal::VolumeReport;
use smallvec::SmallVec;

use super::{FullDisk, Need, Volumes};
use crate::{
    flow::{Rate, Rates},
    ids::NodeId,
    limits,
};

/// Bulk data may take 1/n of the free space per second through each member. Disks are measured once
/// per second, so even all voters together cannot fill one between two measurements.
const RATE_DIVISOR: u64 = 16;
/// Bulk data may always take 1/n of a log segment per second: 2 MiB. That exceeds a command of the
/// default maximum size, so queues can still drain on a nearly full disk.
const RATE_MIN_DIVISOR: u64 = 8;
/// While a disk has no room for follow-up jobs, they may enlarge only queues below 1/n of the
/// reserve: 4 MiB. That is enough for a queue with workers, and a queue without workers takes
/// little of the disk.
const SMALL_QUEUE_DIVISOR: u64 = 64;

/// The kinds of limit that disks can lower: for new jobs, for follow-up jobs, and for keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Ceiling,
    FollowUps,
    Keys,
}

impl Mark {
    /// The value of this mark if the disks have ample space.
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
pub(crate) struct Headroom {
    pub(crate) checkpoints: i64,
    pub(crate) payloads: i64,
}

impl Headroom {
    pub(super) fn least(self) -> i64 {
        self.checkpoints.min(self.payloads)
    }
}

/// A voter that is not behind, and has reported its disks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) volumes: Volumes<VolumeReport>,
    /// A volume counts as full because a write has failed, although it has free space.
    pub(crate) refuses_writes: bool,
}

impl Member {
    pub(super) fn headroom(&self, mark: Mark, need: Need) -> Headroom {
        let left = |volume: VolumeReport, needed: u64| {
            let taken = mark.kept_free(volume).saturating_add(needed);
            signed(volume.capacity_bytes) - signed(taken)
        };
        let state = need.checkpoints();
        let (checkpoints, payloads) = match self.volumes.packs {
            Some(packs) => (left(self.volumes.data, state), left(packs, need.payloads)),
            None => [left(self.volumes.data, state + need.payloads); 2].into(),
        };
        Headroom {
            checkpoints,
            payloads,
        }
    }

    /// This member as it would be if other programs had no files on its disks.
    fn unshared(&self) -> Self {
        let volumes = self.volumes.map(|it| VolumeReport {
            slack_bytes: it.slack_bytes.saturating_add(it.foreign_bytes),
            capacity_bytes: it.capacity_bytes.saturating_add(it.foreign_bytes),
            ..it
        });
        Self { volumes, ..*self }
    }
}

/// The voters' latest reports. One without a report sets no limit, and is not part of any majority.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    pub(crate) members: Vec<Member>,
    /// The number of voters, with or without a report.
    pub(crate) voters: usize,
}

impl Disks {
    /// What is left below a mark, for a state with this need.
    pub(crate) fn headroom(&self, mark: Mark, need: Need) -> Headroom {
        let of = |part: fn(Headroom) -> i64| match mark {
            Mark::Ceiling => self.of_tightest(|it| part(it.headroom(mark, need))),
            Mark::FollowUps | Mark::Keys => self.of_majority(|it| part(it.headroom(mark, need))),
        };
        Headroom {
            checkpoints: of(|it| it.checkpoints),
            payloads: of(|it| it.payloads),
        }
    }

    /// The size up to which follow-up jobs may enlarge a queue, if any disk is beyond their mark.
    pub(crate) fn small_queue_bytes(&self, need: Need) -> Option<u64> {
        let limit = |member: &Member| {
            let headroom = member.headroom(Mark::FollowUps, need);
            let bytes = member.volumes.of_packs().reserve_bytes / SMALL_QUEUE_DIVISOR;
            (headroom.least() < 0).then_some(bytes.max(1))
        };
        self.members.iter().filter_map(limit).min()
    }

    /// Returns the voters' disks as if other programs had no files on the fullest minority of them:
    /// one of three, or two of five.
    pub(crate) fn ignoring_minority(&self, need: Need) -> Self {
        let mut members = self.members.clone();
        members.sort_by_key(|it| it.headroom(Mark::Ceiling, need).least());
        for member in members.iter_mut().take(self.voters / 2) {
            *member = member.unshared();
        }
        Self { members, ..*self }
    }

    /// Returns the disks that still count once these voters are stopped. `None` if those are not
    /// known to be a majority.
    pub(super) fn without(&self, stopped: &[FullDisk]) -> Option<Self> {
        let mut members = self.members.clone();
        members.retain(|member| stopped.iter().all(|it| it.member != member.id));
        (members.len() > self.voters / 2).then_some(Self { members, ..*self })
    }

    /// How fast one member may add bulk data to the logs, which also store rejected commands.
    pub(crate) fn rates(&self, segment_bytes: u64) -> Rates {
        let slowest = segment_bytes / RATE_MIN_DIVISOR;
        let rate = |for_log: i64, for_all: i64| Rate {
            bytes_per_second: (for_all.unsigned_abs() / RATE_DIVISOR).max(slowest),
            is_exhausted: for_log < signed(segment_bytes),
        };
        let for_log = |it: &Member| signed(it.volumes.data.slack_bytes);
        let for_packs = self.of_tightest(|it| signed(it.volumes.of_packs().slack_bytes));
        let tightest = self.of_tightest(for_log);
        let majority = self.of_majority(for_log);
        Rates {
            jobs: rate(tightest, tightest.min(for_packs)),
            others: rate(majority, majority),
        }
    }

    fn of_tightest(&self, figure: impl Fn(&Member) -> i64) -> i64 {
        self.members.iter().map(figure).min().unwrap_or(i64::MAX)
    }

    /// Returns the highest value of `figure` that a majority of the voters reaches, or the lowest
    /// value if fewer have reported. It is capped at what each voter would have without other
    /// programs' files.
    fn of_majority(&self, figure: impl Fn(&Member) -> i64) -> i64 {
        let mut figures = SmallVec::<[i64; 8]>::from_iter(self.members.iter().map(&figure));
        figures.sort_unstable();
        let majority = figures.get(figures.len().saturating_sub(self.voters / 2 + 1));
        let unshared = self.members.iter().map(|it| figure(&it.unshared()));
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
        Disks { members, voters: 3 }
    }

    fn headroom(disks: &Disks) -> [i64; 3] {
        [Mark::Ceiling, Mark::FollowUps, Mark::Keys].map(|it| disks.headroom(it, NEED).checkpoints)
    }

    #[test]
    fn a_disk_that_another_program_has_filled_stops_only_jobs() {
        let disks = disks(&[(500, 9_000), (1_000, 0), (2_000, 0)]);
        assert_eq!(headroom(&disks), [-256, 372, 436]);
        assert_eq!(disks.small_queue_bytes(NEED), Some(4));
        let Rates { jobs, others } = disks.rates(16);
        let rates = [jobs, others].map(|it| (it.bytes_per_second, it.is_exhausted));
        assert_eq!(rates, [(2, true), (31, false)]);
    }

    #[test]
    fn data_is_discarded_only_for_a_majority_or_a_disk_that_is_too_small() {
        let (filled, ample) = ((500, 9_000), (2_000, 0));
        let lacks_room = |reported: &[_]| headroom(&disks(reported).ignoring_minority(NEED))[0] < 0;
        assert!(!lacks_room(&[ample, filled, ample]) && !lacks_room(&[ample, filled]));
        assert!(lacks_room(&[filled, ample, filled]) && lacks_room(&[(500, 0), ample, ample]));
    }

    #[test]
    fn a_voter_can_be_done_without_only_if_a_majority_of_others_has_reported() {
        let stopped = [FullDisk {
            member: NodeId(500),
            lacking_bytes: 256,
            is_of_payloads: false,
            refuses_writes: false,
        }];
        let rest = disks(&[(500, 9_000), (1_000, 0), (2_000, 0)]).without(&stopped);
        assert_eq!(headroom(&rest.unwrap())[0], 244);
        let rest = disks(&[(500, 9_000), (2_000, 0)]).without(&stopped);
        assert!(rest.is_none());
    }

    #[test]
    fn keys_stop_for_a_disk_that_is_too_small_or_that_the_majority_needs() {
        let too_small = disks(&[(500, 0), (1_000, 0), (2_000, 0)]);
        let needed = disks(&[(500, 9_000), (2_000, 0)]);
        for disks in [too_small, needed] {
            assert_eq!(headroom(&disks), [-256, -128, -64]);
        }
        assert_eq!(headroom(&disks(&[])), [i64::MAX; 3]);
    }
}
