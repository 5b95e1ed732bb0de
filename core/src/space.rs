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

mod disk_room;
mod disks;
mod forecast;
mod history;
mod marks;
mod measurement;
mod room;
mod rules;
mod shares;
pub(crate) mod v7;

pub use self::{
    disk_room::DiskRoom,
    forecast::Forecast,
    history::EarlyCompaction,
    measurement::{Measurement, Relief, Tightness, Volumes},
    room::Room,
    rules::Rules,
    shares::Shares,
    v7::Space,
};
pub(crate) use self::{
    disks::{Disks, Mark, Member, Spare},
    history::is_in_the_way,
    marks::{Limits, Settings},
    rules::{rejects_lease, rejects_session, rejects_writes},
};
use crate::{limits, machine::View};

/// The number of checkpoints while a new one is written.
const CHECKPOINTS: u64 = 3;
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
fn encoded_bytes(bytes: u64, count: usize) -> u64 {
    bytes.saturating_sub(count as u64 * (limits::RECORD_OVERHEAD_BYTES - ENCODED_OVERHEAD_BYTES))
}

/// The size of the state without the history that can be compacted.
#[inline]
fn kept_bytes(state: &View<'_>, counts_history: bool) -> u64 {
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
fn is_short(used: u64, ceiling: u64) -> bool {
    used > ceiling - ceiling / 8
}
