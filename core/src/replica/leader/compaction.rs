//! Automatic compaction. The leader decides and proposes an entry, so only its policy matters.

use std::collections::VecDeque;

use conclave_proto::internal::{Compact, command};

use super::Leader;
use crate::{
    ids::{Index, LogTime, NodeId, Revision},
    keyspace::Keyspace,
    limits,
    machine::Machine,
    replica::base::own,
    space::{self, EarlyCompaction},
};

/// The minimum interval between warnings of early compactions, which recur while space is short.
const WARN_EVERY_US: u64 = 60_000_000;

/// The history retention policy: whatever `revisions` or `ms` retains, up to `bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// How many of the latest revisions that changed keys are retained.
    pub revisions: u64,
    /// How long revisions stay readable, in ms of log time. A new leader restarts the count.
    pub ms: u64,
    /// Above this history size ([`crate::keyspace::Record::bytes`]), the older half is dropped
    /// regardless of the other rules. Unless it is `u64::MAX`, history is also dropped to stay
    /// within the quota and a majority of the disks.
    pub bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            revisions: limits::REVISIONS_KEPT,
            ms: limits::HISTORY_KEPT_MS,
            bytes: limits::HISTORY_BYTES_KEPT,
        }
    }
}

impl Retention {
    /// Whether history may be dropped for space, however recent it is.
    pub(crate) fn yields_to_space(&self) -> bool {
        self.bytes < u64::MAX
    }
}

/// The leader's samples of the revision over time.
#[derive(Debug, Default)]
pub(super) struct Compactor {
    /// Pairs of log time and current revision, oldest first.
    seen: VecDeque<(LogTime, Revision)>,
    next_ms: LogTime,
    /// The newest entry that compacts.
    entry: Index,
    next_warning_us: u64,
}

impl Compactor {
    /// The revision to compact at, if due. Checks once per second, or less with long retention.
    fn due(
        &mut self,
        retention: &Retention,
        keyspace: &Keyspace,
        now: LogTime,
    ) -> Option<Revision> {
        if now < self.next_ms {
            return None;
        }
        let pause_ms = (retention.ms / limits::COMPACTION_SAMPLES).max(1_000);
        self.next_ms = now.saturating_add(pause_ms);
        self.seen.push_back((now, keyspace.revision()));
        // Compacted versions count as history until they are dropped.
        let is_large = keyspace.history_bytes() > retention.bytes && !keyspace.has_superseded();
        let too_much = is_large.then(|| keyspace.middle_of_history()).flatten();
        let revision = self
            .newest_unretained(retention, keyspace, now)
            .max(too_much);
        revision.filter(|at| *at > keyspace.compacted())
    }

    /// The revision to compact at when space is short: the least that the policy allows and that
    /// frees `excess` bytes.
    fn for_space(
        &mut self,
        retention: &Retention,
        keyspace: &Keyspace,
        now: LogTime,
        excess: u64,
    ) -> Option<Revision> {
        let choices = if retention.yields_to_space() {
            [keyspace.middle_of_history(), Some(keyspace.revision())]
        } else if excess == 0 {
            [None, None]
        } else {
            [self.newest_unretained(retention, keyspace, now), None]
        };
        let mut choices = choices.into_iter().flatten();
        choices.find(|at| *at > keyspace.compacted() && keyspace.history_bytes_until(*at) >= excess)
    }

    /// The newest revision that neither `revisions` nor `ms` retains.
    fn newest_unretained(
        &mut self,
        retention: &Retention,
        keyspace: &Keyspace,
        now: LogTime,
    ) -> Option<Revision> {
        let is_old = |(at, _): &(LogTime, Revision)| now.saturating_sub(*at) >= retention.ms;
        while self.seen.get(1).is_some_and(is_old) {
            self.seen.pop_front();
        }
        let old = match retention.ms {
            0 => keyspace.revision(),
            _ => self.seen.front().filter(|seen| is_old(seen))?.1,
        };
        Some(old.min(keyspace.before_newest(retention.revisions)?))
    }
}

impl<M: Machine> Leader<'_, M> {
    /// Proposes a compaction if the retention policy requires one.
    pub(super) fn compact(&mut self) {
        let keyspace = self.base.state.keyspace();
        let now = self.base.clock.log_time();
        if let Some(retention) = &self.base.config.retention
            && let Some(revision) = self.own.compactor.due(retention, keyspace, now)
        {
            self.propose_compaction(revision);
        }
    }

    /// Drops history when the quota or most disks are nearly used up, if the retention policy allows it.
    /// Returns whether a compaction is under way that may bring the state within the quota.
    pub(super) fn compact_for_space(&mut self) -> bool {
        let (bytes, quota) = (self.base.state.bytes(), self.base.config.quota_bytes);
        let history = self.base.state.keyspace().history_bytes();
        let free = i128::from(quota) - i128::from(bytes);
        if space::is_in_the_way(history, free, quota / limits::QUOTA_PARTS_FREE) {
            return self.drop_history(bytes.saturating_sub(quota), Vec::new());
        }
        let state = &self.base.state;
        let disks = self.payloads.disks();
        if free < 0 && history > space::locks_share(quota) / 4 {
            // Drop history even if that cannot restore the quota: locks go on beyond the quota, and
            // their history must not grow for ever.
            self.drop_history(0, Vec::new());
        } else if let Some(members) = disks.filled_by_history(state.keyspace(), state.need()) {
            self.drop_history(0, members);
        }
        false
    }

    /// Drops some history, at least `excess` bytes, for the disks of these members or else for the
    /// quota. Returns whether a compaction is under way.
    fn drop_history(&mut self, excess: u64, members: Vec<NodeId>) -> bool {
        let state = &self.base.state;
        let compactor = &mut self.own.compactor;
        let keyspace = state.keyspace();
        if compactor.entry > state.applied() || keyspace.has_superseded() {
            return true;
        }
        let now = self.base.clock.log_time();
        let retention = self.base.config.retention.as_ref();
        // Once the alarm is raised, a retention that does not yield to space is left to its own checks.
        let retention =
            retention.filter(|it| it.yields_to_space() || !state.system().is_out_of_space());
        let revision = retention.and_then(|it| compactor.for_space(it, keyspace, now, excess));
        let Some(revision) = revision else {
            return false;
        };
        // A fixed retention gives up only what it would have dropped anyway.
        if retention.is_some_and(Retention::yields_to_space) {
            self.note_early_compaction(revision, members);
        }
        self.propose_compaction(revision);
        true
    }

    /// Nothing brings that history back, so the operator must learn why it has gone.
    fn note_early_compaction(&mut self, revision: Revision, members: Vec<NodeId>) {
        let at_us = self.base.now.boot_us;
        if at_us >= self.own.compactor.next_warning_us {
            self.own.compactor.next_warning_us = at_us + WARN_EVERY_US;
            let names = Vec::from_iter(members.iter().map(|it| self.base.name_of(*it)));
            let cause = if names.is_empty() {
                "the quota is nearly used up"
            } else {
                "the disks of most members are nearly full"
            };
            let members = Some(names.join(",")).filter(|it| !it.is_empty());
            tracing::warn!(
                revision,
                members,
                "compacting the history of keys early, since {cause}"
            );
        }
        if !members.is_empty() {
            self.base.early_compaction = Some(EarlyCompaction {
                revision,
                members,
                at_us,
            });
        }
    }

    /// If raft-rs rejects it, the next check retries.
    fn propose_compaction(&mut self, revision: Revision) {
        #[cfg(feature = "plants")]
        if crate::planted!(CompactLocally) {
            return self.base.state.compact_locally(revision);
        }
        let compact = own(command::Body::Compact(Compact { revision }));
        self.propose_once(vec![compact], |it| &mut it.compactor.entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: Retention = Retention {
        revisions: 3,
        ms: 10_000,
        bytes: 5_120,
    };

    fn write(keyspace: &mut Keyspace, value: Vec<u8>) {
        let mut overlay = keyspace.overlay();
        overlay.put("key".into(), value.into(), None);
        let writes = overlay.into_writes();
        keyspace.keep(writes);
    }

    /// Writes one revision per second and checks after each.
    fn run(retention: &Retention, keyspace: &mut Keyspace, seconds: u64) -> Vec<Option<Revision>> {
        let mut compactor = Compactor::default();
        let second = |second| {
            write(keyspace, Vec::new());
            let due = compactor.due(retention, keyspace, second * 1_000);
            assert_eq!(compactor.due(retention, keyspace, second * 1_000), None);
            due
        };
        (1..=seconds).map(second).collect()
    }

    #[test]
    fn old_revisions_are_compacted_and_the_newest_are_kept() {
        // In second s the newest revision is s + 1.
        let due = run(&RETENTION, &mut Keyspace::new(), 12);
        assert_eq!(due[..10], [None; 10]);
        assert_eq!(due[10..], [Some(2), Some(3)]);
        let many = Retention {
            revisions: 11,
            ..RETENTION
        };
        let due = run(&many, &mut Keyspace::new(), 13);
        assert_eq!(due[10..], [None, Some(2), Some(3)]);
        let newest = Retention { ms: 0, ..RETENTION };
        assert_eq!(run(&newest, &mut Keyspace::new(), 4)[3], Some(2));
    }

    #[test]
    fn auto_compaction_does_not_repeat_a_manual_compaction() {
        let mut keyspace = Keyspace::new();
        run(&RETENTION, &mut keyspace, 20);
        keyspace.compact(20).unwrap();
        assert_eq!(run(&RETENTION, &mut keyspace, 10), [None; 10]);
    }

    #[test]
    fn revisions_without_changes_cause_no_compaction() {
        let mut keyspace = Keyspace::new();
        write(&mut keyspace, Vec::new());
        write(&mut keyspace, Vec::new());
        keyspace.advance_to(1_000);
        let mut compactor = Compactor::default();
        let newest = Retention { ms: 0, ..RETENTION };
        assert_eq!(compactor.due(&newest, &keyspace, 1_000), None);
    }

    #[test]
    fn half_of_the_history_is_compacted_when_it_is_too_large() {
        let mut keyspace = Keyspace::new();
        write(&mut keyspace, vec![0; 5_000]); // 2
        write(&mut keyspace, Vec::new()); // 3
        write(&mut keyspace, Vec::new()); // 4
        let mut compactor = Compactor::default();
        assert_eq!(compactor.due(&RETENTION, &keyspace, 1_000), Some(3));
        keyspace.compact(3).unwrap();
        assert_eq!(compactor.due(&RETENTION, &keyspace, 2_000), None);
        keyspace.sweep(9);
        assert_eq!(compactor.due(&RETENTION, &keyspace, 3_000), None);
    }
}
