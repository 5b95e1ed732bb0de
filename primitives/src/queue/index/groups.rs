//! The groups of one queue: which of their jobs are ready, what they count for, and their timers.
//!
//! A group is here while it has jobs, a [record](crate::queue::group_record) or a worker that is
//! [stopping](crate::queue::commands::stopping). Its next job is among the queue's ready jobs unless the
//! group must wait, so a claim never has to skip a group.
//!
//! **Timers.** Suppose that an operator corrects a group rate from `1/d` to `1/s`. The records that
//! were computed for the old rate must not stay as they are for a day. Each record has the number of
//! the latest change that it knows, and the timers are sorted by that number and then by time. Those
//! with an older number thus come first, and count as due from the time of the change.
//!
//! **Space.** A claim must always work, although it may create its group's record. So while the queue
//! has a group rate, each group with jobs reserves the space for one.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use conclave_core::{ids::LogTime, planted};
use conclave_proto::internal::{JobGroup, Queue, RateChange};

use super::{Entries, entry::Entry, group::Group, ready::Ready};
use crate::queue::{cost, rate::Bucket};

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Groups {
    /// Boxed, since a map allocates room for eleven values at once.
    by_name: BTreeMap<Arc<str>, Box<Group>>,
    counts: GroupCounts,
    /// By the number of a change of the rate, and then by time.
    timers: BTreeSet<(u64, LogTime, Arc<str>)>,
    /// Whether the queue has a group rate, and the latest change of that.
    has_rate: bool,
    rate_change: RateChange,
    /// The total size of the records.
    pub(in crate::queue) record_bytes: u64,
}

/// Sums over a queue's groups.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::queue) struct GroupCounts {
    pub(in crate::queue) with_jobs: u64,
    pub(in crate::queue) halted: u64,
    pub(in crate::queue) paused: u64,
    /// Those whose next job waits only for their rate.
    pub(in crate::queue) at_rate: u64,
    /// Those without jobs that have a pause or limits of their own.
    pub(in crate::queue) only_configured: u64,
    /// The [cost](cost::of_group_record) of the records that exist, and of those that do not.
    recorded_cost: u64,
    pub(in crate::queue) unrecorded_cost: u64,
}

impl GroupCounts {
    /// Adds a group whose record costs this much, or with a `sign` of -1 removes it.
    #[inline]
    fn add(&mut self, group: &Group, record_cost: u64, sign: i64) {
        let add = |sum: &mut u64, value: u64| {
            *sum = sum.wrapping_add_signed(sign * value.cast_signed());
        };
        let has_jobs = !group.is_empty();
        add(&mut self.with_jobs, has_jobs.into());
        add(&mut self.halted, group.halted_by().is_some().into());
        if group.record().is_none() {
            return add(&mut self.unrecorded_cost, record_cost * u64::from(has_jobs));
        }
        add(&mut self.recorded_cost, record_cost);
        add(&mut self.paused, group.is_paused().into());
        add(&mut self.at_rate, group.waits_for_rate().into());
        let is_only_configured = !has_jobs && group.is_configured();
        add(&mut self.only_configured, is_only_configured.into());
    }
}

impl Groups {
    /// Modifies a group of this queue, and keeps its next job among the `ready` ones if that may start.
    pub(super) fn change(
        &mut self,
        queue: &str,
        name: &str,
        ready: &mut Ready,
        entries: &Entries,
        change: impl FnOnce(&mut Group),
    ) {
        let group = match self.by_name.get_mut(name) {
            Some(group) => group,
            None => self.by_name.entry(name.into()).or_default(),
        };
        let record_cost = cost::of_group_record(queue, name);
        self.counts.add(group, record_cost, -1);
        if let Some(rank) = group.listed() {
            ready.remove(rank);
        }
        change(group);
        group.find_head(entries);
        self.counts.add(group, record_cost, 1);
        if let Some(rank) = group.listed() {
            let limit = entries.get(rank.number).map_or(0, Entry::suspect_limit);
            ready.insert(rank, limit);
        }
        if group.is_unused() {
            self.by_name.remove(name);
        }
    }

    /// Replaces the timer of a group's present record by that of its next one.
    pub(super) fn set_timer(&mut self, name: &str, next: Option<&JobGroup>) {
        let name = Arc::from(name);
        let timer = |record: &JobGroup| {
            (record.due_ms != 0).then(|| (record.rate_change, record.due_ms, Arc::clone(&name)))
        };
        if let Some(present) = self.get(&name).and_then(Group::record).and_then(timer) {
            self.timers.remove(&present);
        }
        self.timers.extend(next.and_then(timer));
    }

    pub(super) fn adopt(&mut self, settings: Option<&Queue>) {
        let rate = settings.and_then(|settings| settings.group_rate);
        self.has_rate = rate.and_then(Bucket::of_group).is_some();
        let change = settings.and_then(|settings| settings.group_rate_change);
        self.rate_change = change.unwrap_or_default();
    }

    /// The group whose record is due first.
    pub(in crate::queue) fn first_due(&self) -> Option<&str> {
        self.timers.first().map(|(_, _, name)| &**name)
    }

    /// When that is.
    pub(super) fn next_due(&self) -> Option<LogTime> {
        let &(known_change, due, _) = self.timers.first()?;
        let is_outdated = known_change < self.rate_change.number;
        Some(if is_outdated && !planted!(KeepTheOldGroupRate) {
            due.min(self.rate_change.time_ms)
        } else {
            due
        })
    }

    /// A group that has jobs or a record.
    pub(in crate::queue) fn get(&self, name: &str) -> Option<&Group> {
        self.by_name.get(name).map(Box::as_ref)
    }

    /// All those after this name, sorted by name.
    pub(in crate::queue) fn after(&self, name: &str) -> impl Iterator<Item = (&str, &Group)> {
        let behind = (Bound::Excluded(name), Bound::Unbounded);
        let behind = self.by_name.range::<str, _>(behind);
        behind.map(|(name, group)| (&**name, &**group))
    }

    /// Whether no group has jobs or a record.
    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.counts.with_jobs == 0 && self.counts.recorded_cost == 0
    }

    pub(in crate::queue) fn counts(&self) -> &GroupCounts {
        &self.counts
    }

    /// Whether the queue has a group rate.
    pub(in crate::queue) fn has_rate(&self) -> bool {
        self.has_rate
    }

    /// Whether any group can have a rate.
    pub(in crate::queue) fn may_have_rates(&self) -> bool {
        self.has_rate || self.record_bytes != 0
    }

    /// Whether the space for this group's record is counted even if that does not exist.
    pub(in crate::queue) fn reserves_record(&self, name: &str) -> bool {
        self.has_rate
            && self
                .get(name)
                .is_some_and(|it| !it.is_empty() || it.record().is_some())
    }

    /// What the groups add to the projected size beyond their records.
    #[inline]
    pub(super) fn uncounted_bytes(&self) -> u64 {
        if self.is_empty() {
            return 0;
        }
        let counts = &self.counts;
        let reserved = counts.unrecorded_cost * u64::from(self.has_rate);
        let reserved = planted!(ReserveNothingForGroups, 0, reserved);
        let beyond_records = counts.recorded_cost.saturating_sub(self.record_bytes);
        counts.with_jobs * cost::GROUP_BYTES + reserved + beyond_records
    }
}
