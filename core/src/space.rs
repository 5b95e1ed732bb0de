//! Decides whether something may be stored: how jobs, keys and locks share the quota and the disks.
//!
//! A queue without workers grows until something stops it. If that were a full disk, or one limit for
//! all, it would take the other queues and the locks down with it. So writes stop one kind after the
//! other as space runs out: large queues first, then all new jobs, then keys, and locks last.
//!
//! # An example
//!
//! Three members have a quota of 1,024 MiB, and a disk of 8,000 MiB each. Keys take 100 MiB, the queue
//! `mail` 10 MiB, and the queue `video` grows. New jobs must stay below the *ceiling* of 960 MiB.
//!
//! 1. **`video` stops at 744 MiB.** That leaves 106 MiB of *room* below the ceiling, for which the
//!    threshold further down allows no larger queue. `mail`, keys and locks go on.
//! 2. **Keys grow to 196 MiB, and `mail` stops too**, since no more room is left than its own size.
//!    A new, empty queue still gets a few jobs. From 206 MiB on, none does.
//! 3. **Keys stop at 270 MiB**, where the total reaches the quota. Locks have 64 MiB more.
//! 4. An operator purges `video`, and all goes on. Then **another program leaves only 50 MiB free on one
//!    disk**. That is less than its *reserve* of 256 MiB, so all queues reject new jobs. Keys go on,
//!    because the other two disks are a majority. Workers drain the queues, and nothing is discarded.
//! 5. **A second disk gets as full**, and keys stop too. Locks still go on.
//!
//! # The rule
//!
//! Each kind of write stops at its own *mark*, which the quota or the disks set, whichever allows less:
//!
//! | what | part of the quota | must leave free | on which disks |
//! |---|---|---|---|
//! | new jobs, counters, schedules and keys of sequences; this mark is the ceiling | 15/16 | the reserve | those of all voters that are up |
//! | follow-up jobs, which a worker enqueues as it finishes a job | 31/32 | half of it | a majority |
//! | keys, barriers and etcd's leases | all | a quarter | a majority |
//! | native sessions, locks, elections and slots | 17/16 | | none: disks do not stop them |
//!
//! Below the ceiling, a queue may grow only up to the [threshold](Room::admits)
//! `max(room, 64 × room² / ceiling)`. Claiming and finishing jobs, deletes and releases always work.
//! A small put that leaves its key no larger passes its mark too. But once the state itself exceeds the
//! quota, the NOSPACE alarm stops every put of a key or job until an operator clears it. A disk never
//! raises that alarm.
//!
//! - **The quota** counts the *projected size*: the state, plus what stored jobs will need when they
//!   are claimed and fail. The history of keys is compacted to make way, so it does not count, unless the
//!   operator has fixed its retention. Then every put grows the state. A job's body above 256 bytes is a
//!   *payload* on disk, and those have a ceiling of their own, `--queue-disk-bytes`.
//! - **A disk** must hold the state with its history three times, for its checkpoints, and the payloads
//!   once. Only what is left then counts as free. The reserve is 256 MiB, or a quarter of a disk below 1 GiB.
//! - **A majority** means more than half of all voters. One that has been silent for ten seconds is down,
//!   and belongs neither to a majority with room nor to one without. No majority overrules a voter whose
//!   disk would be beyond the mark even without the files of other programs.
//! - **A learner's disk** limits nothing.
//! - **A rejected write can be repeated, but discarded data is gone.** So disks cause an early compaction
//!   only if the history is about to stop jobs or keys on a majority of them. Results, error texts and the
//!   jobs of schedules, which nobody could send again, stop at the ceiling and are then dropped. But for
//!   them, the files of other programs count only if they fill a majority of the disks.
//!
//! # The code
//!
//! `measurement` turns a member's disks into a report, and `disks` turns all reports into headroom.
//! From those, `marks` computes what the leader stamps on each entry, so applying reads no disk and no
//! setting. `rules` chooses how an entry is judged: by `shares` and `room`, or by the frozen `v7`.
//! Outside of applying, `forecast` keeps rejected bodies out of the log, `past_versions` decides
//! about early compaction, and `restrictions` explains it all to operators.

mod disk_room;
mod disks;
mod forecast;
mod marks;
mod measurement;
mod past_versions;
mod restrictions;
mod room;
mod rules;
mod shares;
pub(crate) mod v7;

pub use self::{
    disk_room::DiskRoom,
    forecast::Forecast,
    measurement::{Measurement, Relief, Tightness, Volumes},
    past_versions::EarlyCompaction,
    restrictions::{Cause, Effects, FullDisk, FullDisks, Restriction, Stopped},
    room::Room,
    rules::Rules,
    shares::Shares,
    v7::Space,
};
pub(crate) use self::{
    disks::{Disks, Headroom, Mark, Member},
    marks::{Limits, Settings},
    past_versions::is_in_the_way,
    rules::{rejects_lease, rejects_session, rejects_writes},
};
use crate::{limits, machine::View};

/// The number of checkpoints while a new one is written.
const CHECKPOINTS: u64 = 3;
/// The least by which locks may exceed the quota. The usual fraction of a tiny quota would fit too
/// few of them. Changing it needs a new apply version.
const LOCKS_BYTES_MIN: u64 = 4 << 20;
/// An estimate of what a key or record takes in a checkpoint, beyond its name and value. Using
/// `limits::RECORD_OVERHEAD_BYTES`, which stands for memory, would overstate the need for disk
/// space.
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
    if counts_history {
        state.bytes()
    } else {
        state.bytes() - state.keyspace.history_bytes()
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
