//! Remembers why a group must wait: its pause and its rate.
//!
//! A queue allows each customer five jobs per second. If a customer's jobs arrive one by one, its
//! group is empty between them, so the recent starts cannot be stored in its jobs. A group therefore
//! has a record of its own, but only while there is something to remember: a pause, a token bucket
//! that is not full, or limits of its own.
//!
//! ```text
//! time     event                  record                         the group is served
//! 0 ms     job 1 is claimed       no token, due at 200 ms        no
//! 50 ms    job 1 is completed     unchanged                      no
//! 200 ms   the record is due      deleted: the bucket is full    yes
//! ```
//!
//! The index must not read the clock, or a rebuilt one would differ. So the record itself says whether
//! the group is paused or at its rate, and when it is *due* to be written again. Every write goes
//! through [`updated`], which derives those fields from the time.
//!
//! A change of the queue's group rate cannot rewrite 100,000 records in one command. Each record keeps
//! the rate that its bucket was computed for, and the change makes all of them due; see
//! [`Groups`](super::index::groups::Groups).

use conclave_core::{ids::LogTime, planted};
use conclave_proto::internal::{GroupRate, JobGroup, Queue};

use super::rate::{Bucket, Level};

/// The end of a pause that lasts until a resume.
pub(super) const UNTIL_RESUMED: LogTime = LogTime::MAX;

/// The rate that applies to a group: its own, or else that of its queue's settings.
pub(super) fn rate(record: &JobGroup, settings: Option<&Queue>) -> Option<GroupRate> {
    planted!(
        PreferTheRateOfTheQueue,
        settings?.group_rate.or(record.rate),
        record.rate.or_else(|| settings?.group_rate)
    )
}

/// The group's token bucket. Until it is full again, that has the rate which the record names.
pub(super) fn level(record: &JobGroup, settings: Option<&Queue>, now: LogTime) -> Option<Level> {
    let stored = record.bucket.map(|bucket| Level::stored(bucket, now));
    let full = || Some(Bucket::of_group(rate(record, settings)?)?.full(now));
    stored.filter(|level| !level.is_full()).or_else(full)
}

/// The record as of `now`, with its bucket at today's rate. `None` if it has nothing to remember.
pub(super) fn updated(
    record: JobGroup,
    settings: Option<&Queue>,
    now: LogTime,
) -> Option<JobGroup> {
    let bucket = rate(&record, settings).and_then(Bucket::of_group);
    let level = level(&record, settings, now).zip(bucket);
    let level = level.map(|(level, bucket)| level.converted(bucket));
    let level = level.filter(|level| !level.is_full());
    let paused_until = Some(record.paused_until_ms).filter(|until| *until > now);
    let is_idle = level.is_none() && paused_until.is_none() && !has_own_limits(&record);
    if is_idle && !planted!(KeepAnIdleRecord) {
        return None;
    }
    let pause_end = paused_until.filter(|until| *until != UNTIL_RESUMED);
    let bucket_change = level.map(|level| match level.tokens() {
        0 if !planted!(WaitForAFullBucket) => level.next_token(),
        _ => level.full_at(),
    });
    let rate_change = settings.and_then(|settings| settings.group_rate_change);
    Some(JobGroup {
        paused_until_ms: paused_until.unwrap_or(0),
        bucket: level.map(Level::to_stored),
        is_at_rate: level.is_some_and(|level| level.tokens() == 0),
        due_ms: pause_end
            .into_iter()
            .chain(bucket_change)
            .min()
            .unwrap_or(0),
        rate_change: rate_change.map_or(0, |change| change.number),
        ..record
    })
}

pub(super) fn has_own_limits(record: &JobGroup) -> bool {
    record.rate.is_some() || record.concurrency != 0
}

/// The time until a group that must wait is served again; `None` during a pause without an end.
pub(super) fn wait_left_ms(record: &JobGroup, now: LogTime) -> Option<u64> {
    let bucket = record.bucket.filter(|_| record.is_at_rate);
    let next_token = bucket.map_or(0, |bucket| Level::stored(bucket, now).next_token());
    let end = record.paused_until_ms.max(next_token);
    (end != UNTIL_RESUMED).then(|| end.saturating_sub(now))
}
