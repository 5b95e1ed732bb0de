//! Finishes a restore from a snapshot, so that the new cluster repeats no token, timestamp or
//! session.
//!
//! The old cluster may have run on after the snapshot was taken. If the snapshot is at revision
//! 1,000, a client may hold the fencing token 1,500. A new cluster that continued at 1,001 would
//! issue tokens that storage systems reject as stale, and later issue 1,500 a second time. Nothing
//! in the snapshot says how far the old cluster got, or whether the same file has been restored
//! before.
//!
//! So the new cluster takes its first revision from the wall clock, at 65,536 revisions for each
//! second since 2020. On 1 January 2027, that gives about 14.5 trillion. A cluster uses fewer
//! revisions per second on average, so this number is above all that any earlier cluster has
//! issued, even one that was itself restored. [`first_revision`] covers snapshots that are ahead of
//! the clock.
//!
//! The first command after a restore therefore does the following:
//!
//! - It moves the revision forward in this way, unless the operator has chosen to keep the
//!   revisions. Session IDs continue from the clock's revision in either case.
//! - It moves the timestamps ahead of the clock.
//! - It ends all native sessions, and so releases their locks and claims. Their clients may have
//!   seen later state than the snapshot has. etcd's leases survive, as they do in etcd.
//! - It replaces the key that signs login tokens, and records the lost interval in the history.

use std::sync::Arc;

use conclave_proto::internal::FinishRestore;

use super::{Applied, State, legacy};
use crate::{
    apply_version::{
        AGED_TIMESTAMPS_SINCE, FLOORS_SINCE, HISTORY_GAPS_SINCE, HISTORY_SINCE,
        RESTORE_NUMBERING_SINCE, RESTORED_HOLDS_SINCE,
    },
    history::{Category, Event, RESTORED, Restore, Subject, event},
    ids::Revision,
    machine::{Cause, Machine},
    oracle,
    requests::Requests,
    session::{EndReason, Session},
};

/// Revisions from here on have 15 digits, which Lua's cjson rounds. Changing it needs a new apply
/// version.
pub const LARGE_REVISIONS_FROM: Revision = 100_000_000_000_000;

/// 2020-01-01, from which a restore derives revisions. Counting from 1970 would make them larger
/// than `LARGE_REVISIONS_FROM`. Changing it needs a new apply version.
const EPOCH_MS: u64 = 1_577_836_800_000;
/// The rate of revisions that a restore assumes: more than a cluster uses on average, yet low
/// enough to stay below [`LARGE_REVISIONS_FROM`] until 2068. Changing it needs a new apply version.
const REVISIONS_PER_S: u64 = 1 << 16;
/// The rate under apply version 4 and for snapshots descended from its restores. Stays below 2^53
/// for 270 years.
pub(super) const LARGE_REVISIONS_PER_S: u64 = 1 << 20;
/// The assumed age of a snapshot that is ahead of the wall clock, which implies a wrong clock. Too
/// low a guess could reissue tokens, while a high one only skips numbers. Changing it needs a new
/// apply version.
const ASSUMED_AGE_MS: u64 = 24 * 3_600_000;

impl<M: Machine> State<M> {
    /// Whether this state began with a restore or a forced start.
    pub fn is_restored(&self) -> bool {
        self.system.is_restoring || self.keyspace.restored_at() != 0
    }

    /// Does nothing if an earlier leader has finished the restore.
    pub(super) fn finish_restore(&mut self, finish: FinishRestore, applied: &mut Applied<M>) {
        if !self.system.is_restoring {
            return;
        }
        let wall_ms = self.system.date_ms();
        let version = self.system.apply_version();
        let saved = self.keyspace.revision();
        let revision = first_revision(saved, wall_ms, version);
        if std::mem::take(&mut self.system.keeps_revisions) {
            self.keyspace.reset_to_revision(saved);
        } else {
            self.keyspace.reset_to_revision(revision);
        }
        let (end, floor) = (self.system.timestamps_end, self.system.timestamps_floor);
        let saved_ms = self.system.backup_ms;
        let age_ms = (1..=wall_ms)
            .contains(&saved_ms)
            .then(|| wall_ms - saved_ms);
        let age_ms = age_ms.filter(|_| version >= AGED_TIMESTAMPS_SINCE);
        self.system.timestamps_end = first_timestamp(end, floor, wall_ms, age_ms);
        // Session ids are derived from this count.
        self.system.sessions_opened = revision;
        if self.system.auth.is_enabled() {
            Arc::make_mut(&mut self.system.auth).key = finish.login_key;
        }
        // A cluster that is founded empty only borrows the numbering, and has lost no time.
        let is_new = saved == 1 && self.system.backup_ms == 0 && self.sessions.is_empty();
        if is_new && version >= FLOORS_SINCE {
            self.system.is_restoring = false;
            return self.system.history.begin(wall_ms);
        }
        let since_ms = self.note_lost_time(wall_ms);
        let native = self.sessions.iter().filter(|(_, it)| !survives_restore(it));
        for id in native.map(|(id, _)| id).collect::<Vec<_>>() {
            self.end_session(id, EndReason::Revoked, applied);
        }
        if version >= RESTORED_HOLDS_SINCE && (1..wall_ms).contains(&saved_ms) {
            self.let_machine_write(
                |machine, context| machine.after_restore(context, wall_ms - saved_ms),
                Cause::Unwanted,
                applied,
            );
        }
        self.system.is_restoring = false;
        if (HISTORY_SINCE..HISTORY_GAPS_SINCE).contains(&version) {
            self.system.history.begin(wall_ms);
        }
        let restored = Event {
            since_ms,
            ..event(Subject::Cluster, "", RESTORED)
        };
        self.record(Category::Administration, restored);
    }

    /// Records in the history that the events between the snapshot and `until_ms` may be lost.
    /// Returns the start of that interval, or 0 if it is not known.
    fn note_lost_time(&mut self, until_ms: u64) -> u64 {
        let since_ms = std::mem::take(&mut self.system.backup_ms);
        if self.system.apply_version() >= HISTORY_GAPS_SINCE {
            self.system
                .history
                .add_restore(Restore { since_ms, until_ms })
        } else {
            0
        }
    }
}

/// How long it takes until a restore would continue above this revision or job number. It is 0
/// unless a cluster has outrun the rate that restores assume, or was restored with wrong clocks.
pub fn revisions_ahead_ms(highest: u64, wall_ms: u64) -> u64 {
    (EPOCH_MS + highest / revisions_per_s(highest) * 1_000).saturating_sub(wall_ms)
}

/// The rate that a restore assumes for a cluster that has reached this revision.
fn revisions_per_s(revision: Revision) -> u64 {
    if revision >= LARGE_REVISIONS_FROM {
        LARGE_REVISIONS_PER_S
    } else {
        REVISIONS_PER_S
    }
}

/// Returns the first timestamp after a restore. `saved` is the end of the snapshot's reserved
/// timestamps. The old cluster's have risen no faster than the clock since, so a known age of the
/// snapshot bounds them, and puts a second restore above the first. Otherwise a `floor` from the
/// operator replaces the guess of how far they got, unless `saved` shows that the floor is too low.
fn first_timestamp(saved: u64, floor: u64, wall_ms: u64, age_ms: Option<u64>) -> u64 {
    let lead = oracle::first_of(oracle::LEAD_MS_MAX);
    let by_clock = oracle::first_of(wall_ms) + lead;
    if let Some(age_ms) = age_ms {
        let aged = saved.saturating_add(oracle::first_of(age_ms));
        floor.max(aged).max(by_clock)
    } else if floor != 0 && floor.saturating_add(lead) >= saved {
        floor.max(saved).max(by_clock)
    } else {
        beyond(saved, by_clock, oracle::first_of(ASSUMED_AGE_MS))
    }
}

/// Returns the first revision after restoring a snapshot whose revision is `saved`.
///
/// The result must exceed all revisions of the old cluster. It should also grow with time, so that
/// a second restore of the same snapshot starts above the first. `by_clock` is the revision that
/// the wall clock gives, and `margin` is one day's worth of revisions.
///
/// 1. Normally the snapshot is behind the clock, and `by_clock` meets both needs.
/// 2. If the snapshot is ahead, some clock was wrong or the cluster outran the assumed rate. The
///    snapshot is then assumed to be a day old, so the result must be at least `saved + margin`.
///    That sum does not grow with time. If the snapshot is at most a day ahead,
///    `by_clock + 2 * margin` does, and is high enough.
/// 3. If the snapshot is further ahead, adding `by_clock` to that sum makes it grow with time. This
///    skips years' worth of revisions, which is why the second case exists.
///
/// A second restore can still start lower if the clock has meanwhile come so close to the snapshot
/// that another case applies.
fn first_revision(saved: Revision, wall_ms: u64, apply_version: u32) -> Revision {
    if apply_version < RESTORE_NUMBERING_SINCE {
        return legacy::first_revision_v4(saved, wall_ms);
    }
    let (by_clock, margin) = by_clock_and_margin(wall_ms, revisions_per_s(saved));
    match saved.checked_sub(by_clock) {
        None => by_clock,
        Some(ahead) if ahead <= margin => by_clock + 2 * margin,
        Some(_) => saved + by_clock + margin,
    }
}

/// Returns the revision that the wall clock has reached at `per_s` revisions per second, and the
/// number of revisions in [`ASSUMED_AGE_MS`].
pub(super) fn by_clock_and_margin(wall_ms: u64, per_s: u64) -> (Revision, u64) {
    let in_ms = |ms: u64| ms.saturating_mul(per_s) / 1_000;
    (
        in_ms(wall_ms.saturating_sub(EPOCH_MS)),
        in_ms(ASSUMED_AGE_MS),
    )
}

/// Returns the number that the clock gives, or `saved + margin` if the snapshot has reached that
/// number.
pub(super) fn beyond(saved: u64, by_clock: u64, margin: u64) -> u64 {
    if by_clock > saved {
        by_clock
    } else {
        saved.saturating_add(margin)
    }
}

/// Leases survive, as in etcd. Other sessions must end: their clients may have seen later state.
///
/// Differs from [`Session::is_native`] for a session with only metadata or only requests. Frozen
/// apply versions restore by this rule.
fn survives_restore(session: &Session) -> bool {
    session.secret.is_none() && session.name.is_empty() && session.requests == Requests::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    const NOW_MS: u64 = EPOCH_MS + 7 * YEAR_MS;

    #[test]
    fn revisions_stay_short_unless_the_snapshot_or_the_log_has_large_ones() {
        assert!(first_revision(9, EPOCH_MS + 48 * YEAR_MS, 5) < LARGE_REVISIONS_FROM);
        let released = 231_475_249_152_000;
        assert_eq!(first_revision(9, NOW_MS, 4), released);
        assert_eq!(first_revision(LARGE_REVISIONS_FROM, NOW_MS, 5), released);
    }

    #[test]
    fn numbers_are_ahead_until_a_restore_would_pass_them() {
        assert_eq!(revisions_ahead_ms(1_000_000_000, NOW_MS), 0);
        for saved in [1, LARGE_REVISIONS_FROM] {
            let highest = first_revision(saved, NOW_MS + 60_000, 8);
            assert_eq!(revisions_ahead_ms(highest, NOW_MS), 60_000);
            assert_eq!(revisions_ahead_ms(highest, NOW_MS + 60_000), 0);
        }
    }

    #[test]
    fn a_plausible_floor_spares_a_snapshot_that_is_ahead_the_extra_day() {
        let hours = |hours: u64| oracle::first_of(NOW_MS + hours * 3_600_000);
        for (floor, first) in [(0, 26), (hours(1), 26), (hours(2) - 9, 2), (hours(3), 3)] {
            assert_eq!(first_timestamp(hours(2), floor, NOW_MS, None), hours(first));
        }
    }

    #[test]
    fn timestamps_that_were_raised_rise_with_the_age_of_the_snapshot() {
        let raised = oracle::first_of(NOW_MS + YEAR_MS);
        let after = |age_ms| first_timestamp(raised, 0, NOW_MS + age_ms, Some(age_ms));
        assert_eq!(after(1_000), raised + oracle::first_of(1_000));
        assert_eq!(after(2 * YEAR_MS), raised + oracle::first_of(2 * YEAR_MS));
    }

    #[test]
    fn a_later_restore_of_the_same_snapshot_begins_higher() {
        let a_little_ahead = first_revision(1, NOW_MS + 60_000, 5);
        for saved in [1, a_little_ahead, 1 << 45, LARGE_REVISIONS_FROM, 1 << 60] {
            let first = first_revision(saved, NOW_MS, 5);
            let second = first_revision(saved, NOW_MS + 1_000, 5);
            assert!(
                first > saved && second >= first + REVISIONS_PER_S,
                "{saved}"
            );
        }
    }
}
