//! The record layout of queues.
//!
//! | key | value |
//! |---|---|
//! | `queue/NAME` | the settings of a queue, if it was configured |
//! | `job/NUMBER` | a job, as enqueued |
//! | `job-state/NUMBER` | the state of a job, once it has changed; bound to the claiming session |
//! | `job-progress/NUMBER` | the JSON text that a worker has saved for an unfinished or dead job |
//! | `job-wait/REVISION` | a request that waits for jobs, bound to its session |
//! | `job-rest/NAME` | the log time until which a queue is throttled |
//! | `job-schedule/NAME` | a recurring job |
//! | `job-rate/NAME` | when the token bucket of a queue is full again, in nanoseconds of log time |
//! | `job-group/NAME\0GROUP` | the pause, the own limits and the token bucket of a queue's group |
//! | `job-totals/NAME` | counters for the jobs that have left a queue |
//! | `job-result/NUMBER` | a retained finished job, with its result |
//! | `job-batch/NAME` | the progress of a batch that has unfinished jobs |
//! | `job-batch-end/REVISION NAME` | how a batch ended, until its waiters are released |
//! | `job-batch-finished/NAME` | the counts of a finished batch, while it is remembered |
//! | `job-stopping/TOKEN NUMBER` | a claim that has ended but keeps its place; bound to its session |
//! | `job-number` | the highest job number issued |
//!
//! Numbers, revisions and times are 8 bytes, big-endian.

use std::collections::BTreeSet;

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, Revision},
    keyspace::Record,
    limits,
    records::Records,
};
use conclave_proto::internal::{
    BatchEnd, FinishedBatch, FinishedJob, Job, JobBatch, JobGroup, JobNumber, JobSchedule,
    JobState, JobWaiter, Queue, QueueTotals, StoppingClaim, job_state::State,
};
use prost::Message;
use smallvec::SmallVec;

use crate::name::validate_name;

/// The prefix that all these keys share, except those of settings.
pub(super) const COMMON_PREFIX: &[u8] = b"job";
pub(super) const QUEUES: &[u8] = b"queue/";
pub(super) const JOBS: &[u8] = b"job/";
pub(super) const STATES: &[u8] = b"job-state/";
pub(super) const PROGRESS: &[u8] = b"job-progress/";
pub(super) const WAITS: &[u8] = b"job-wait/";
pub(super) const THROTTLES: &[u8] = b"job-rest/";
pub(super) const SCHEDULES: &[u8] = b"job-schedule/";
/// The first key after all schedules.
pub(super) const SCHEDULES_END: &[u8] = b"job-schedule0";
const RATES: &[u8] = b"job-rate/";
pub(super) const GROUPS: &[u8] = b"job-group/";
pub(super) const TOTALS: &[u8] = b"job-totals/";
pub(super) const RESULTS: &[u8] = b"job-result/";
pub(super) const BATCHES: &[u8] = b"job-batch/";
pub(super) const BATCH_ENDS: &[u8] = b"job-batch-end/";
pub(super) const FINISHED_BATCHES: &[u8] = b"job-batch-finished/";
pub(super) const STOPPING: &[u8] = b"job-stopping/";
pub(super) const NEWEST: &[u8] = b"job-number";

const WELL_FORMED: &str = "only this state machine writes these records";

pub(super) fn queue_key(name: &str) -> Bytes {
    [QUEUES, name.as_bytes()].concat().into()
}

pub(super) fn job_key(number: u64) -> [u8; JOBS.len() + 8] {
    number_key(JOBS, number)
}

pub(super) fn state_key(number: u64) -> [u8; STATES.len() + 8] {
    number_key(STATES, number)
}

pub(super) fn progress_key(number: u64) -> [u8; PROGRESS.len() + 8] {
    number_key(PROGRESS, number)
}

/// A key on the stack, since each job needs about ten of them.
fn number_key<const LEN: usize>(prefix: &[u8], number: u64) -> [u8; LEN] {
    let mut key = [0; LEN];
    let (head, tail) = key.split_at_mut(prefix.len());
    head.copy_from_slice(prefix);
    tail.copy_from_slice(&number.to_be_bytes());
    key
}

pub(super) fn wait_key(revision: Revision) -> [u8; WAITS.len() + 8] {
    number_key(WAITS, revision)
}

pub(super) fn throttle_key(queue: &str) -> Bytes {
    [THROTTLES, queue.as_bytes()].concat().into()
}

pub(super) fn schedule_key(name: &str) -> Bytes {
    [SCHEDULES, name.as_bytes()].concat().into()
}

pub(super) fn rate_key(queue: &str) -> Bytes {
    [RATES, queue.as_bytes()].concat().into()
}

/// The name of a queue has no zero byte.
pub(super) fn group_key(queue: &str, group: &str) -> Vec<u8> {
    [GROUPS, queue.as_bytes(), b"\0", group.as_bytes()].concat()
}

/// The queue and the group, if this is such a key.
pub(super) fn group_of(key: &[u8]) -> Option<(&str, &str)> {
    name_after(GROUPS, key)?.split_once('\0')
}

pub(super) fn totals_key(queue: &str) -> SmallVec<[u8; 64]> {
    let mut key = SmallVec::from_slice(TOTALS);
    key.extend_from_slice(queue.as_bytes());
    key
}

pub(super) fn result_key(number: u64) -> Bytes {
    [RESULTS, &number.to_be_bytes()].concat().into()
}

pub(super) fn batch_key(name: &str) -> Bytes {
    [BATCHES, name.as_bytes()].concat().into()
}

pub(super) fn batch_end_key(revision: Revision, name: &str) -> Bytes {
    let key = [BATCH_ENDS, &revision.to_be_bytes(), name.as_bytes()];
    key.concat().into()
}

/// The revision and the batch, if this is such a key.
pub(super) fn batch_end_of(key: &[u8]) -> Option<(Revision, &str)> {
    let (revision, name) = key.strip_prefix(BATCH_ENDS)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*revision), str::from_utf8(name).ok()?))
}

pub(super) fn finished_batch_key(name: &str) -> Bytes {
    [FINISHED_BATCHES, name.as_bytes()].concat().into()
}

pub(super) fn stopping_key(token: Revision, number: u64) -> Vec<u8> {
    [STOPPING, &token.to_be_bytes(), &number.to_be_bytes()].concat()
}

/// The token and the job's number, if this is such a key.
pub(super) fn stopping_of(key: &[u8]) -> Option<(Revision, u64)> {
    let (token, number) = key.strip_prefix(STOPPING)?.split_first_chunk()?;
    let number = number.try_into().ok()?;
    Some((u64::from_be_bytes(*token), u64::from_be_bytes(number)))
}

/// The number at the end of a key.
pub(super) fn number(key: &[u8]) -> u64 {
    let digits = key.last_chunk().expect("these keys end with a number");
    u64::from_be_bytes(*digits)
}

/// All names are valid UTF-8; see [`is_well_formed`].
#[inline]
pub(super) fn name_after<'a>(prefix: &[u8], key: &'a [u8]) -> Option<&'a str> {
    str::from_utf8(key.strip_prefix(prefix)?).ok()
}

pub(super) fn throttled_until(record: &Record) -> LogTime {
    number(&record.value)
}

pub(super) fn settings(record: &Record) -> Queue {
    decoded(record)
}

pub(super) fn job(record: &Record) -> Job {
    shared(record)
}

pub(super) fn state(record: &Record) -> JobState {
    decoded(record)
}

pub(super) fn progress(record: &Record) -> &str {
    str::from_utf8(&record.value).expect(WELL_FORMED)
}

pub(super) fn wait(record: &Record) -> JobWaiter {
    decoded(record)
}

pub(super) fn group(record: &Record) -> JobGroup {
    decoded(record)
}

pub(super) fn schedule(record: &Record) -> JobSchedule {
    shared(record)
}

pub(super) fn totals(record: &Record) -> QueueTotals {
    decoded(record)
}

pub(super) fn finished(record: &Record) -> FinishedJob {
    shared(record)
}

pub(super) fn batch(record: &Record) -> JobBatch {
    decoded(record)
}

pub(super) fn batch_end(record: &Record) -> BatchEnd {
    decoded(record)
}

pub(super) fn finished_batch(record: &Record) -> FinishedBatch {
    decoded(record)
}

pub(super) fn stopping(record: &Record) -> StoppingClaim {
    decoded(record)
}

pub(super) fn newest(record: Option<&Record>) -> u64 {
    record.map_or(0, |record| decoded::<JobNumber>(record).newest)
}

/// The highest job number so far.
pub fn newest_job(records: &Records) -> u64 {
    newest(records.get(NEWEST))
}

/// See [`crate::is_well_formed`].
pub(crate) fn is_well_formed(record: &Record) -> bool {
    let (key, value) = (&*record.key, &*record.value);
    let is_name = |name: &str| validate_name(name).is_ok();
    let is_key_of = |prefix| key.strip_prefix(prefix).is_some_and(|it| it.len() == 8);
    let named = |prefix| {
        key.strip_prefix(prefix)
            .is_some_and(|it| str::from_utf8(it).is_ok())
    };
    if is_key_of(JOBS) {
        Job::decode(value)
            .is_ok_and(|job| is_name(&job.queue) && job.after.len() <= limits::JOB_AWAITED_MAX)
    } else if is_key_of(STATES) {
        JobState::decode(value)
            .is_ok_and(|it| record.lease.is_none() || matches!(it.state, Some(State::Claimed(_))))
    } else if is_key_of(PROGRESS) {
        record.lease.is_none() && str::from_utf8(value).is_ok()
    } else if is_key_of(WAITS) {
        number(key) == record.create_revision && JobWaiter::decode(value).is_ok()
    } else if named(SCHEDULES) {
        JobSchedule::decode(value).is_ok_and(|it| it.job.is_some_and(|job| is_name(&job.queue)))
    } else if named(QUEUES) {
        Queue::decode(value).is_ok()
    } else if is_key_of(RESULTS) {
        FinishedJob::decode(value).is_ok()
    } else if named(BATCHES) {
        JobBatch::decode(value).is_ok()
    } else if named(FINISHED_BATCHES) {
        let is_finished = |it: JobBatch| it.done.checked_add(it.cancelled) == Some(it.added);
        FinishedBatch::decode(value).is_ok_and(|it| it.batch.is_some_and(is_finished))
    } else if stopping_of(key).is_some() {
        StoppingClaim::decode(value).is_ok_and(|it| is_name(&it.queue))
    } else if batch_end_of(key).is_some() {
        BatchEnd::decode(value).is_ok()
    } else if let Some((queue, group)) = group_of(key) {
        let has_valid_bucket =
            |it: JobGroup| it.bucket.is_none_or(|it| it.token_ns != 0 && it.burst != 0);
        is_name(queue)
            && !group.is_empty()
            && record.lease.is_none()
            && JobGroup::decode(value).is_ok_and(has_valid_bucket)
    } else if named(TOTALS) {
        QueueTotals::decode(value).is_ok()
    } else if named(THROTTLES) || named(RATES) {
        value.len() == 8
    } else {
        key == NEWEST && JobNumber::decode(value).is_ok()
    }
}

/// See [`crate::are_consistent`].
pub(crate) fn are_consistent(records: &Records) -> bool {
    let newest = newest_job(records);
    // A job above the highest number would be overwritten, and no end of a batch would cover it,
    // so that ending one would never finish. So that number must not vanish or wrap either.
    let last = records.scan(JOBS).last();
    let covers_jobs = last.is_none_or(|job| number(&job.key) <= newest)
        && records.get(NEWEST).is_none_or(|it| it.lease.is_none())
        && newest <= u64::MAX / 2;
    // A result that its job overwrites would leave a timer that is due for ever.
    let is_final = |result: &Record| {
        let job = number(&result.key);
        job <= newest && has_ended(records, job)
    };
    // Nothing would ever delete the progress of a job that has ended.
    let has_job = |progress: &Record| !has_ended(records, number(&progress.key));
    // The index finds a finished batch by its age.
    let mut ages = BTreeSet::new();
    let mut has_own_age = |it: &Record| ages.insert((it.mod_revision, finished_batch(it).position));
    covers_jobs
        && records.scan(FINISHED_BATCHES).all(|it| has_own_age(&it))
        && records.scan(RESULTS).all(|it| is_final(&it))
        && records.scan(PROGRESS).all(|it| has_job(&it))
}

/// Whether a job is gone, or stays only for its key.
fn has_ended(records: &Records, job: u64) -> bool {
    let state = records
        .peek(&state_key(job))
        .and_then(|it| state(&it).state);
    records.peek(&job_key(job)).is_none() || matches!(state, Some(State::DoneUntilMs(_)))
}

/// Faster than [`shared`] for a message without a body.
fn decoded<M: Message + Default>(record: &Record) -> M {
    let mut message = M::default();
    message.merge(&record.value[..]).expect(WELL_FORMED);
    message
}

/// The result shares the record's memory.
fn shared<M: Message + Default>(record: &Record) -> M {
    let mut message = M::default();
    message.merge(record.value.clone()).expect(WELL_FORMED);
    message
}
