//! How everything that is stored shares the quota and the disks.
//!
//! What counts is the *projected size*: the state, plus what the stored jobs will need, and without
//! the history of keys unless its retention is fixed. Each kind of write stops at its own *mark*:
//!
//! | who | part of the quota | leaves free on disk |
//! |---|---|---|
//! | new work; this mark is the *ceiling* | 15/16 | the reserve |
//! | follow-up jobs | 31/32 | half of it |
//! | keys and etcd's leases | all | a quarter |
//! | native sessions, locks, elections and slots | 1/16 more | nothing |
//!
//! Below the ceiling, one [threshold](Room::admits) stops the largest consumers first. Payloads
//! have a ceiling and a mark of their own.
//!
//! `measurement` turns a member's disks into a report, and `disks` turns all reports into spare
//! bytes. From those, the leader computes the marks of each entry, so applying reads no setting.

mod disks;
mod measurement;
mod room;
mod v7;

use conclave_proto::internal::Marks;

pub(crate) use self::disks::{Disks, Mark, Member, Spare};
pub use self::{
    measurement::{Measurement, Relief, Tightness, Volumes},
    room::Room,
    v7::Space,
};
use crate::{limits, machine::View, payloads::DiskRoom, planted};

/// The number of checkpoints while a new one is written.
pub(crate) const CHECKPOINTS: u64 = 3;
/// The share of locks beyond a small quota.
const LOCKS_BYTES_MIN: u64 = 4 << 20;
/// What a key or record takes in a checkpoint, beyond its name and value.
const ENCODED_OVERHEAD_BYTES: u64 = 48;

/// What a machine's index knows about its size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// What the size of the state omits: the index, and the space reserved for stored jobs.
    pub uncounted_bytes: u64,
    /// The records of jobs and their results, which are consumers of their own.
    pub job_bytes: u64,
    /// About the size of the records of their batches.
    pub batch_bytes: u64,
    /// The [payloads](crate::payloads) of jobs, which do not count towards the quota.
    pub payload_bytes: u64,
}

/// A consumer other than a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consumer {
    /// All records except those of jobs, such as counters and schedules.
    Records,
    /// Those and all keys, since the keys of a sequence look like any others.
    Keys,
}

/// The mark at which core stops a command's writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tier {
    /// None, since the command asks for [`Room`] itself. The NOSPACE alarm stops it.
    #[default]
    Work,
    /// That of keys, and the alarm.
    Keys,
    /// That of locks, whether or not the alarm is raised.
    Locks,
}

/// The limits of an entry, and their use before one of its commands.
#[derive(Clone, Copy, Debug)]
pub struct Shares<'a> {
    state: &'a View<'a>,
    footprint: &'a Footprint,
    marks: &'a Marks,
}

impl<'a> Shares<'a> {
    /// `None` if the entry that is being applied has no marks.
    #[inline]
    pub(crate) fn of(state: &'a View<'a>, footprint: &'a Footprint) -> Option<Self> {
        let marks = state.system.marks.as_ref()?;
        Some(Self {
            state,
            footprint,
            marks,
        })
    }

    /// The room for the projected size.
    #[inline]
    pub fn state(self) -> Room {
        let quota = self.quota();
        Room {
            used: self.projected_bytes(),
            ceiling: self.state.system.ceiling_bytes,
            follow_ups: or(self.marks.follow_ups_bytes, Mark::FollowUps.of_quota(quota)),
            hard_limit: quota.saturating_add(locks_share(quota) / 2),
            stage: self.marks.stage_bytes,
            factor: Room::STATE_FACTOR,
        }
    }

    /// The room for payloads.
    #[inline]
    pub fn payloads(self) -> Room {
        let ceiling = self.state.system.queue_disk.limit_bytes;
        Room {
            used: self.footprint.payload_bytes,
            ceiling,
            follow_ups: or(self.marks.follow_up_payloads_bytes, ceiling),
            hard_limit: u64::MAX,
            stage: self.marks.stage_bytes,
            factor: Room::PAYLOADS_FACTOR,
        }
    }

    /// Whether a disk, and not the quota, determines the ceiling of the projected size.
    pub fn is_bound_by_free_space(self) -> bool {
        self.state.system.ceiling_bytes < Mark::Ceiling.of_quota(self.quota())
    }

    /// Whether locks stay within their mark with these further bytes. What jobs have reserved does
    /// not count, so locks also go on beside a backlog that has reserved too much.
    #[inline]
    pub fn admits_locks(self, bytes: u64) -> bool {
        let size = kept_bytes(self.state, self.marks.counts_history);
        size + bytes <= self.quota().saturating_add(locks_share(self.quota()))
    }

    /// Whether keys may grow. The write that crosses their mark passes, and may raise the alarm.
    #[inline]
    pub(crate) fn admits_keys(self) -> bool {
        self.projected_bytes() <= or(self.marks.keys_bytes, self.quota())
            || planted!(LetKeysTakeTheReserve)
    }

    pub(crate) fn counts_history(self) -> bool {
        self.marks.counts_history
    }

    pub(crate) fn admits_other(self, consumer: Consumer, gain: u64) -> bool {
        let of_jobs = self.footprint.job_bytes + self.footprint.batch_bytes;
        let others = self.state.records.bytes().saturating_sub(of_jobs);
        let keyspace = self.state.keyspace;
        let size = match consumer {
            Consumer::Records => others,
            Consumer::Keys => others + keyspace.bytes() - keyspace.history_bytes(),
        };
        let gain = gain.cast_signed();
        self.state().admits(size, gain, gain) || planted!(LetSequencesFillTheQuota)
    }

    #[inline]
    fn projected_bytes(self) -> u64 {
        kept_bytes(self.state, self.marks.counts_history) + self.footprint.uncounted_bytes
    }

    fn quota(self) -> u64 {
        self.state.system.quota_bytes
    }
}

/// The use of space, by one member's settings and all members' disks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    /// The projected size, always without the history.
    pub projected_bytes: u64,
    /// Whether the quota stops the largest queues.
    pub is_quota_short: bool,
    /// Whether a disk or the limit for payloads does, or is about to.
    pub is_disk_short: bool,
    /// Whether disks keep keys from growing.
    pub disks_reject_keys: bool,
    /// The payloads and their limit.
    pub payloads: DiskRoom,
}

/// What a state needs on disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Need {
    /// About the size of a checkpoint, which has none of the overhead in memory.
    encoded: u64,
    /// What that grows by if all jobs are claimed and fail.
    reserved: u64,
    payloads: u64,
}

impl Need {
    pub(crate) fn of(state: &View<'_>, footprint: Footprint) -> Self {
        let count = state.keyspace.version_count() + state.records.len();
        Self {
            encoded: encoded_bytes(state.bytes(), count)
                + state.system.history.events().bytes() as u64,
            // The rest of a job's state is overhead in memory.
            reserved: footprint.uncounted_bytes / 8 * 3,
            payloads: footprint.payload_bytes,
        }
    }

    fn checkpoints(self) -> u64 {
        CHECKPOINTS * (self.encoded + self.reserved)
    }
}

/// About what this many records of this total size take in a checkpoint.
pub(crate) fn encoded_bytes(bytes: u64, count: usize) -> u64 {
    bytes.saturating_sub(count as u64 * (limits::RECORD_OVERHEAD_BYTES - ENCODED_OVERHEAD_BYTES))
}

/// The size of the state without the history that can be compacted.
#[inline]
pub(crate) fn kept_bytes(state: &View<'_>, counts_history: bool) -> u64 {
    match counts_history {
        true => state.bytes(),
        false => state.bytes() - state.keyspace.history_bytes(),
    }
}

/// How far locks may exceed a quota.
pub(crate) fn locks_share(quota: u64) -> u64 {
    (quota / limits::QUOTA_PARTS_FREE).max(LOCKS_BYTES_MIN)
}

/// Whether less than an eighth of a ceiling is left.
pub(crate) fn is_short(used: u64, ceiling: u64) -> bool {
    used > ceiling - ceiling / 8
}

fn or(stamped: u64, default: u64) -> u64 {
    if stamped == 0 { default } else { stamped }
}
