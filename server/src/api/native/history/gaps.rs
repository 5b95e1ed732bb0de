//! Finds the intervals for which the history of events is incomplete, and the events that those
//! make uncertain.
//!
//! An operator who asks who held a lock at 03:00 must not get a confident but wrong answer. There
//! are two reasons why the history may not know:
//!
//! - **Events were dropped** for lack of space, or predate the history. That gap reaches from the
//!   beginning of time to the latest event that may be missing.
//! - **The cluster was restored.** What the old cluster did after the backup is lost.
//!
//! A restore also makes stored events misleading. Here, the backup is from 02:00:
//!
//! ```text
//!                01:55     02:00     02:01      05:00     06:00
//! what happened  A locks   backup    B locks    outage    restore
//! the history    A locks --------------------------------> A's session is revoked
//! the gap                  |-----------------------------|
//! ```
//!
//! The restored cluster records that A held the lock from 01:55 to 06:00, and knows nothing of B.
//! So the response attaches the gap to every event that a restore ended, or that lasted through
//! one, and its summary says what is unknown.
//!
//! Only the interval of a restore is stored. The uncertainty is derived when events are read, so it
//! also covers restores by older releases; see `docs/internals/decisions/history.md`.

use conclave_core::history::{Event, Restore, Subject};
use conclave_proto::v1::HistoryGap;

use super::filter::is_grant;

/// What a restore has made unknown about an event.
pub(super) struct Uncertainty {
    /// From the backup of the first restore that affects the event, to the last such restore.
    pub(super) gap: HistoryGap,
    /// Whether the restore itself ended the grant, session or attempt, so that the recorded end is
    /// not the real one.
    pub(super) is_end_unknown: bool,
}

/// All gaps, oldest first, given that events up to `dropped_ms` may have been dropped.
pub(super) fn all(dropped_ms: u64, restores: &[Restore]) -> Vec<HistoryGap> {
    let dropped = (dropped_ms != 0).then(|| HistoryGap {
        since_ms: 0,
        until_ms: dropped_ms,
        cause: "dropped".to_owned(),
    });
    let later = restores.iter().filter(|it| it.until_ms >= dropped_ms);
    let mut gaps = Vec::from_iter(dropped.into_iter().chain(later.map(|it| lost(it, it))));
    // A gap without a start contains all earlier ones.
    let first = gaps.iter().rposition(|it| it.since_ms == 0);
    gaps.split_off(first.unwrap_or(0))
}

/// `None` if no restore affects the event.
pub(super) fn uncertainty(event: &Event, restores: &[Restore]) -> Option<Uncertainty> {
    let affects = |it: &&Restore| is_ended_by(event, it) || lasts_through(event, it);
    let last = restores.iter().rfind(affects)?;
    Some(Uncertainty {
        gap: lost(restores.iter().find(affects)?, last),
        is_end_unknown: is_ended_by(event, last),
    })
}

/// Whether the restore itself caused the event. It revokes the native sessions, which ends their
/// grants and claims, and such events have its time and no caller.
fn is_ended_by(event: &Event, restore: &Restore) -> bool {
    let has_caller = !event.user.is_empty() || !event.address.is_empty();
    let is_revocation = event.action == "revoked" || event.attempt > 0 && event.action != "done";
    event.time_ms == restore.until_ms && is_revocation && !has_caller
}

/// Whether the event began before the restore, and did not end before it. That happens to a grant
/// with an etcd lease, which survives a restore, and to a schedule's run that is caught up later.
fn lasts_through(event: &Event, restore: &Restore) -> bool {
    let is_run = event.subject() == Subject::Schedule && event.since_ms != 0;
    // A current grant is not stored yet, and so has no number.
    let ends_later = event.number == 0 || event.time_ms >= restore.until_ms;
    (is_run || is_grant(event)) && event.since_ms < restore.until_ms && ends_later
}

fn lost(first: &Restore, last: &Restore) -> HistoryGap {
    HistoryGap {
        since_ms: first.since_ms,
        until_ms: last.until_ms,
        cause: "restore".to_owned(),
    }
}
