//! What the history does not know.
//!
//! Events state what the restored cluster did, which is not what happened: the old cluster went on
//! after the backup. Doubt is derived when reading, so it also covers restores by older releases.

use conclave_core::history::{Event, Restore, Subject};
use conclave_proto::v1::HistoryGap;

use super::filter::is_grant;

/// Why an event is uncertain.
pub(super) struct Uncertainty {
    pub(super) gap: HistoryGap,
    /// Whether the restore itself ended the grant, session or attempt.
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

/// A restore revokes the native sessions, which ends their grants and claims.
fn is_ended_by(event: &Event, restore: &Restore) -> bool {
    let has_caller = !event.user.is_empty() || !event.address.is_empty();
    let is_revocation = event.action == "revoked" || event.attempt > 0 && event.action != "done";
    event.time_ms == restore.until_ms && is_revocation && !has_caller
}

/// A grant with an etcd lease survives a restore, and a run that was due is caught up after it.
fn lasts_through(event: &Event, restore: &Restore) -> bool {
    let is_run = event.subject() == Subject::Schedule && event.since_ms != 0;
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
