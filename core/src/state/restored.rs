//! The first command on a state restored from a snapshot.
//!
//! The old cluster may have issued unknown tokens and timestamps after the snapshot, and the file
//! may have been restored before. So both continue from the wall clock, which advances faster.

use std::sync::Arc;

use conclave_proto::internal::FinishRestore;

use super::{Applied, State, legacy};
use crate::{
    apply_version::{
        FLOORS_SINCE, HISTORY_GAPS_SINCE, HISTORY_SINCE, RESTORE_NUMBERING_SINCE,
        RESTORED_HOLDS_SINCE,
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
        match std::mem::take(&mut self.system.keeps_revisions) {
            true => self.keyspace.reset_to_revision(saved),
            false => self.keyspace.reset_to_revision(revision),
        }
        let (end, floor) = (self.system.timestamps_end, self.system.timestamps_floor);
        self.system.timestamps_end = first_timestamp(end, floor, wall_ms);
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
        let saved_ms = self.system.backup_ms;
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

    /// The old cluster may have continued after the snapshot. Returns from when on, if that is known.
    fn note_lost_time(&mut self, until_ms: u64) -> u64 {
        let since_ms = std::mem::take(&mut self.system.backup_ms);
        match self.system.apply_version() >= HISTORY_GAPS_SINCE {
            true => self
                .system
                .history
                .add_restore(Restore { since_ms, until_ms }),
            false => 0,
        }
    }
}

/// How long it takes until a restore would continue above this revision or job number. It is 0
/// unless a cluster has outrun the rate that restores assume, or was restored with wrong clocks.
#[doc(hidden)]
pub fn revisions_ahead_ms(highest: u64, wall_ms: u64) -> u64 {
    (EPOCH_MS + highest / revisions_per_s(highest) * 1_000).saturating_sub(wall_ms)
}

/// The rate that a restore assumes for a cluster that has reached this revision.
fn revisions_per_s(revision: Revision) -> u64 {
    match revision >= LARGE_REVISIONS_FROM {
        true => LARGE_REVISIONS_PER_S,
        false => REVISIONS_PER_S,
    }
}

/// An operator's floor replaces the guess of how far the old cluster went, unless the snapshot
/// itself shows that it is too low.
fn first_timestamp(saved: u64, floor: u64, wall_ms: u64) -> u64 {
    let lead = oracle::first_of(oracle::LEAD_MS_MAX);
    let by_clock = oracle::first_of(wall_ms) + lead;
    match floor != 0 && floor.saturating_add(lead) >= saved {
        true => floor.max(saved).max(by_clock),
        false => beyond(saved, by_clock, oracle::first_of(ASSUMED_AGE_MS)),
    }
}

fn first_revision(saved: Revision, wall_ms: u64, apply_version: u32) -> Revision {
    if apply_version < RESTORE_NUMBERING_SINCE {
        return legacy::first_revision_v4(saved, wall_ms);
    }
    let (by_clock, leap) = by_clock_and_leap(wall_ms, revisions_per_s(saved));
    // Each case increases with time, so a second restore of the snapshot starts higher, unless the
    // wall clock has meanwhile approached or passed the snapshot.
    match saved.checked_sub(by_clock) {
        None => by_clock,
        Some(ahead) if ahead <= leap => by_clock + 2 * leap,
        Some(_) => saved + by_clock + leap,
    }
}

/// At this rate, the revision that the wall clock has reached, and the revisions of [`ASSUMED_AGE_MS`].
pub(super) fn by_clock_and_leap(wall_ms: u64, per_s: u64) -> (Revision, u64) {
    let in_ms = |ms: u64| ms.saturating_mul(per_s) / 1_000;
    (
        in_ms(wall_ms.saturating_sub(EPOCH_MS)),
        in_ms(ASSUMED_AGE_MS),
    )
}

pub(super) fn beyond(saved: u64, by_clock: u64, leap: u64) -> u64 {
    match by_clock > saved {
        true => by_clock,
        false => saved.saturating_add(leap),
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
            assert_eq!(first_timestamp(hours(2), floor, NOW_MS), hours(first));
        }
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
