//! Says what the marks reject at the moment, and which limit is the cause.
//!
//! Applying knows only that a command is beyond a mark. An operator needs more: that keys are
//! rejected, say, because the disks of `a` and `b` lack 200 MiB. Every member has the disks' reports, so
//! it can work that out for the status, the log and the text of an error. No decision depends on it.

use super::{
    CHECKPOINTS, Disks, EarlyCompaction, Limits, Mark, Member, kept_bytes, locks_share,
    past_versions,
};
use crate::ids::NodeId;

/// The threshold always leaves some room. With less than this, it admits no job even to a new queue.
const ROOM_BYTES_MIN: u64 = 5 << 10;

/// How much a limit stops. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stopped {
    /// The largest queues have stopped growing, or are about to.
    LargeQueues,
    /// All new jobs whose bodies would be payloads.
    LargeJobs,
    /// All new work.
    Jobs,
    /// Keys and etcd's leases.
    Keys,
    /// Native locks, elections and slots.
    Locks,
}

/// A limit for space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The quota.
    Quota,
    /// The operator's limit for payloads.
    QueueDiskBytes,
    /// The members' disks.
    Disks(FullDisks),
}

/// The disks that stop something, and what would help besides more space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FullDisks {
    /// The disks.
    pub disks: Vec<FullDisk>,
    /// The cluster's jobs and keys take more than they lack.
    pub deleting_helps: bool,
    /// So does the history of keys alone.
    pub compacting_helps: bool,
    /// Keys are stopped, and some voter has not reported, which might complete a majority with room.
    pub lacks_voters: bool,
    /// Jobs would go on if the members with these disks were stopped.
    pub stopping_helps: bool,
}

/// A disk that stops something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullDisk {
    /// Whose it is.
    pub member: NodeId,
    /// How much more it needs to be below the ceiling again; 0 if it is.
    pub lacking_bytes: u64,
    /// It is the volume of the payloads, and not that of the data directory.
    pub is_of_payloads: bool,
    /// It counts as full because a write has failed, although it has free space.
    pub refuses_writes: bool,
}

/// What one limit stops.
pub type Restriction = (Stopped, Cause);

/// What a lack of space does to the cluster, as one member sees it.
#[derive(Clone, Debug, Default)]
pub struct Effects {
    /// The most severe comes first.
    pub now: Vec<Restriction>,
    /// The limit for which results, error texts and scheduled runs may be discarded, if any.
    pub discards_for: Option<Cause>,
    /// This member's latest, if that is recent.
    pub compaction: Option<EarlyCompaction>,
}

/// Keeps the limits that stop something, and puts the most severe first.
fn in_order<const N: usize>(all: [Option<Restriction>; N]) -> Vec<Restriction> {
    let mut all = Vec::from_iter(all.into_iter().flatten());
    all.sort_by_key(|(stopped, _)| std::cmp::Reverse(*stopped));
    all
}

impl Limits<'_> {
    pub(crate) fn restrictions(&self) -> Vec<Restriction> {
        in_order([
            self.stopped_by_quota().map(|it| (it, Cause::Quota)),
            self.stopped_by_disks()
                .map(|it| (it, Cause::Disks(self.full_disks()))),
            self.stopped_by_setting().zip(Some(Cause::QueueDiskBytes)),
        ])
    }

    fn stopped_by_quota(&self) -> Option<Stopped> {
        let quota = self.settings.quota;
        let projected = self.projected_bytes();
        if kept_bytes(&self.state, self.settings.counts_history)
            > quota.saturating_add(locks_share(quota))
        {
            Some(Stopped::Locks)
        } else if projected > quota || self.state.system.is_out_of_space() {
            Some(Stopped::Keys)
        } else if projected + ROOM_BYTES_MIN >= Mark::Ceiling.of_quota(quota) {
            Some(Stopped::Jobs)
        } else {
            self.is_quota_short().then_some(Stopped::LargeQueues)
        }
    }

    fn stopped_by_setting(&self) -> Option<Stopped> {
        let setting = self.settings.payloads.filter(|_| self.is_setting_short())?;
        let smallest = u64::from(setting.inline_bytes_max);
        Some(
            if self.footprint.payload_bytes + 3 * smallest > setting.limit_bytes {
                Stopped::LargeJobs
            } else {
                Stopped::LargeQueues
            },
        )
    }

    /// The first of these causes that a minority's foreign files do not explain.
    pub(crate) fn discards_for(&self, restrictions: &[Restriction]) -> Option<Cause> {
        let discards = |cause: &&Cause| match cause {
            Cause::Quota | Cause::QueueDiskBytes => true,
            Cause::Disks(_) => {
                let disks = self.disks.ignoring_minority(self.need);
                Limits::new((self.state, self.footprint), self.settings, &disks)
                    .is_free_space_short()
            }
        };
        restrictions
            .iter()
            .map(|(_, it)| it)
            .find(discards)
            .cloned()
    }

    fn stopped_by_disks(&self) -> Option<Stopped> {
        if self.disks_reject_keys() {
            Some(Stopped::Keys)
        } else if self.headroom.checkpoints <= (CHECKPOINTS * ROOM_BYTES_MIN).cast_signed() {
            Some(Stopped::Jobs)
        } else if self.headroom.payloads <= ROOM_BYTES_MIN.cast_signed() {
            Some(Stopped::LargeJobs)
        } else {
            self.is_free_space_short().then_some(Stopped::LargeQueues)
        }
    }

    fn full_disks(&self) -> FullDisks {
        let describe = |member: &Member| {
            let headroom = member.headroom(Mark::Ceiling, self.need);
            FullDisk {
                member: member.id,
                lacking_bytes: headroom.least().min(0).unsigned_abs(),
                is_of_payloads: headroom.payloads < headroom.checkpoints,
                refuses_writes: member.refuses_writes,
            }
        };
        let of_state = self.headroom.checkpoints == self.headroom.least();
        let history = u64::from(of_state) * past_versions::bytes_on_disk(self.state.keyspace);
        // Near the ceiling, this asks for at least as much as is left.
        let needed = self.headroom.least().unsigned_abs();
        let disks = Vec::from_iter(self.fullest().into_iter().map(describe));
        FullDisks {
            deleting_helps: self.need.checkpoints() + self.need.payloads > needed + history,
            compacting_helps: history > needed,
            lacks_voters: self.disks.members.len() < self.disks.voters && self.disks_reject_keys(),
            stopping_helps: self.goes_on_without(&disks),
            disks,
        }
    }

    /// Whether the other voters are a majority and all have room, and no other limit stops as much
    /// as these disks do.
    fn goes_on_without(&self, full: &[FullDisk]) -> bool {
        let have_room = |others: Disks| {
            let limits = Limits::new((self.state, self.footprint), self.settings, &others);
            limits.stopped_by_disks().is_none()
        };
        self.stopped_by_quota().max(self.stopped_by_setting()) < self.stopped_by_disks()
            && self.disks.without(full).is_some_and(have_room)
    }

    /// The members whose disks are beyond the ceiling, or else the one that comes closest.
    fn fullest(&self) -> Vec<&Member> {
        let all = self.disks.members.iter();
        let headroom = |it: &&Member| it.headroom(Mark::Ceiling, self.need).least();
        if self.headroom.least() <= 0 {
            Vec::from_iter(all.filter(|it| headroom(it) <= 0))
        } else {
            Vec::from_iter(all.min_by_key(headroom))
        }
    }
}
