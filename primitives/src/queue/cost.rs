//! What jobs, groups and queues add to the [projected size](conclave_core::space).
//!
//! The figures approximate memory use; see `primitives/tests/size.rs`. They decide which commands
//! are rejected, so changing one needs a new apply version.

use conclave_core::{limits::RECORD_OVERHEAD_BYTES, planted};

use super::stored::{BATCHES, GROUPS, JOBS, STATES, STOPPING};

/// The index of a queue with jobs or settings.
pub(super) const QUEUE_BYTES: u64 = 1_280;
/// The index of a group.
pub(super) const GROUP_BYTES: u64 = 512;
/// The record of a group at its largest, with its index and timer, but without the names.
const GROUP_RECORD_BYTES: u64 = RECORD_OVERHEAD_BYTES + GROUPS.len() as u64 + 1 + 96 + 256;
/// The index of a batch.
pub(super) const BATCH_BYTES: u64 = 512;
/// The index of a schedule, and the run times that it will get.
pub(super) const SCHEDULE_BYTES: u64 = 1_024;
/// The record of a request that waits for jobs.
pub(super) const WAIT_BYTES: u64 = 512;
/// The entry of a wait for several queues in one of them, without the queue's name.
pub(super) const WAIT_ENTRY_BYTES: u64 = 32;
/// A job's record, without its value.
pub(super) const JOB_BYTES: u64 = RECORD_OVERHEAD_BYTES + JOBS.len() as u64 + 8;
/// The start of an error text, for which there is always space.
pub(super) const ERROR_BYTES: usize = 64;
/// The state of a job that was claimed and has failed.
const STATE_BYTES: u64 = RECORD_OVERHEAD_BYTES + (STATES.len() + 8 + 64 + ERROR_BYTES) as u64;
/// The index of a job with any label, and that of each key or awaited batch.
const LABELS_BYTES: u64 = 128;
const LABEL_BYTES: u64 = 96;
/// The counts that a job's state gets for an awaited batch.
const OUTCOME_BYTES: u64 = 16;

/// The space that is still reserved for a job whose state record has this size.
pub(super) fn reserved(state_bytes: u64) -> u64 {
    planted!(ReserveNothingForJobs, 0, STATE_BYTES).saturating_sub(state_bytes)
}

/// The record of a group. Its key has both names, and the index has the group's twice.
pub(super) fn of_group_record(queue: &str, group: &str) -> u64 {
    GROUP_RECORD_BYTES + (queue.len() + 3 * group.len()) as u64
}

/// The record of a claim that keeps its place, with its index and timer.
pub(super) fn of_stopping(queue: &str, group: &str) -> u64 {
    RECORD_OVERHEAD_BYTES + (STOPPING.len() + 16 + 128 + queue.len() + 2 * group.len()) as u64
}

/// A wait for a first queue and some more.
pub(super) fn of_wait(first: &str, more: &[String]) -> u64 {
    if more.is_empty() {
        return WAIT_BYTES;
    }
    let entry = |name: &str| WAIT_ENTRY_BYTES + name.len() as u64;
    WAIT_BYTES + entry(first) + more.iter().map(|name| entry(name)).sum::<u64>()
}

/// The index and the record of a batch.
pub(super) fn of_batch(name: &str) -> u64 {
    BATCH_BYTES + of_batch_record(name)
}

/// The record alone, with the usual size of its counts.
pub(super) fn of_batch_record(name: &str) -> u64 {
    RECORD_OVERHEAD_BYTES + (BATCHES.len() + name.len()) as u64 + 8
}

/// The index of a job's labels.
pub(super) fn of_labels(group: &str, key: &str, batch: &str, after: &[String]) -> u64 {
    let indexed = |name: &str| match name.len() as u64 {
        0 => 0,
        bytes => LABEL_BYTES + 2 * bytes,
    };
    let awaited: u64 = after.iter().map(|name| indexed(name) + OUTCOME_BYTES).sum();
    match 2 * (group.len() + batch.len()) as u64 + indexed(key) + awaited {
        0 => 0,
        bytes => LABELS_BYTES + bytes,
    }
}
