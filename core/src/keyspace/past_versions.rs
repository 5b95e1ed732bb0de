//! Stores replaced and deleted versions until they are compacted.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
};

use bytes::Bytes;
use smallvec::SmallVec;

use super::{KeyRange, Record, chunks::Chunks};
use crate::ids::Revision;

/// How many versions are sampled to estimate how the bytes are distributed. More would be more
/// precise, but the event loop visits them all in one step.
const SAMPLES_MAX: usize = 4_096;

/// A queue of past versions. Adding one costs a key lookup, regardless of the number of versions.
///
/// A compaction makes old revisions unreadable immediately, but drops their versions incrementally
/// to avoid stalling the node. Both happen at the same entries on every node.
#[derive(Clone, Debug, Default)]
pub(super) struct PastVersions {
    compacted: Revision,
    /// Sorted by end revision, then key, so compactions always drop from the front.
    versions: Chunks<Past>,
    /// Each key's sequence numbers in `versions`, in order.
    of_keys: BTreeMap<Bytes, VecDeque<u64>>,
    bytes: u64,
}

/// A replaced or deleted version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Past {
    pub(super) ended: Revision,
    pub(super) record: Record,
}

impl PastVersions {
    /// Builds the history from (end revision, version) pairs. They are almost sorted by (key, end),
    /// so sorting is fast.
    pub(super) fn restore(compacted: Revision, mut past: Vec<(Revision, Record)>) -> Self {
        past.sort_by(|(ended, one), (later, other)| (&one.key, ended).cmp(&(&other.key, later)));
        // A stable sort preserves key order without comparing keys.
        let mut by_end: Vec<_> = (0..past.len()).collect();
        by_end.sort_by_key(|at| past[*at].0);
        let mut numbers = vec![0; past.len()];
        for (number, at) in (0..).zip(by_end) {
            numbers[at] = number;
        }
        let mut numbers = numbers.into_iter();
        // Sorted input builds the tree in one pass.
        let of_keys = past.chunk_by(|(_, one), (_, other)| one.key == other.key);
        let of_keys = of_keys.map(|of_key| {
            let numbers = numbers.by_ref().take(of_key.len()).collect();
            (of_key[0].1.key.clone(), numbers)
        });
        let of_keys = of_keys.collect();
        past.sort_by_key(|(ended, _)| *ended);
        let version = |(ended, record)| Past { ended, record };
        Self {
            compacted,
            bytes: past.iter().map(|(_, record)| record.bytes()).sum(),
            versions: past.into_iter().map(version).collect(),
            of_keys,
        }
    }

    /// The versions after (`key`, `ended`), in (key, end) order.
    pub(super) fn after(&self, key: &Bytes, ended: Revision) -> impl Iterator<Item = &Past> {
        let others = (Bound::Excluded(&key[..]), Bound::Unbounded);
        let others = self.of_keys.range::<[u8], _>(others);
        self.ended_from(self.of_keys.get(key), ended.saturating_add(1))
            .chain(others.flat_map(|(_, numbers)| self.ended_from(Some(numbers), 0)))
    }

    /// All versions, in order of (key, end).
    pub(super) fn all(&self) -> impl Iterator<Item = &Past> {
        let numbers = self.of_keys.values();
        numbers.flat_map(|numbers| self.ended_from(Some(numbers), 0))
    }

    /// The version of a key that a revision replaced or deleted.
    pub(super) fn ended_at(&self, key: &Bytes, revision: Revision) -> Option<&Record> {
        let (ended, record) = self.first_of(key, revision)?;
        (ended == revision).then_some(record)
    }

    /// The first version of a key that ended at `from` or later, with its end.
    pub(super) fn first_of(&self, key: &Bytes, from: Revision) -> Option<(Revision, &Record)> {
        let Past { ended, record } = self.ended_from(self.of_keys.get(key), from).next()?;
        Some((*ended, record))
    }

    /// The versions among one key's `numbers` that ended at `from` or later.
    fn ended_from<'a>(
        &'a self,
        numbers: Option<&'a VecDeque<u64>>,
        from: Revision,
    ) -> impl Iterator<Item = &'a Past> {
        numbers.into_iter().flat_map(move |numbers| {
            let earlier = match from {
                0 => 0,
                from => numbers.partition_point(|number| self.versions[*number].ended < from),
            };
            let later = numbers.range(earlier..);
            later.map(|number| &self.versions[*number])
        })
    }

    /// The compacted revision, which is the lowest readable one; 0 before the first compaction.
    pub(super) fn compacted(&self) -> Revision {
        self.compacted
    }

    /// The number of versions, including those not yet swept.
    pub(super) fn len(&self) -> usize {
        self.versions.len()
    }

    /// Their size by [`Record::bytes`].
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The revision by which about half of the bytes had ended; `None` if the history is empty.
    pub(super) fn middle(&self) -> Option<Revision> {
        let bytes: u64 = self.samples().map(|past| past.record.bytes()).sum();
        let mut until = 0;
        let middle = self.samples().find(|past| {
            until += past.record.bytes();
            2 * until >= bytes
        });
        middle.map(|past| past.ended)
    }

    /// An estimate of the bytes that had ended by `at`; exact if that is all of them.
    pub(super) fn bytes_until(&self, at: Revision) -> u64 {
        let (mut until, mut all) = (0, 0);
        for past in self.samples() {
            all += u128::from(past.record.bytes());
            until = if past.ended <= at { all } else { until };
        }
        let bytes = (u128::from(self.bytes) * until).checked_div(all);
        bytes.and_then(|it| it.try_into().ok()).unwrap_or(0)
    }

    /// Evenly spaced versions, oldest first.
    fn samples(&self) -> impl Iterator<Item = &Past> {
        let numbers = self.versions.numbers();
        let some = numbers.step_by(self.len() / SAMPLES_MAX + 1);
        some.map(|number| &self.versions[number])
    }

    /// Adds the versions that revision `ended` replaced or deleted, one per key. `ended` must
    /// increase with each call.
    pub(super) fn add(&mut self, ended: Revision, mut records: SmallVec<[Record; 1]>) {
        // A restored state has this order, and must drop the same versions at the same entries.
        if !records.is_sorted_by_key(|record| &record.key) {
            records.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        }
        for record in records {
            self.bytes += record.bytes();
            let key = record.key.clone();
            let number = self.versions.push(Past { ended, record });
            self.of_keys.entry(key).or_default().push_back(number);
        }
    }

    /// Makes `at` the lowest readable revision.
    pub(super) fn compact(&mut self, at: Revision) {
        self.compacted = at;
    }

    /// Whether compacted versions remain to be swept.
    pub(super) fn has_superseded(&self) -> bool {
        !self.is_swept(self.compacted)
    }

    /// Whether all versions that ended by `at` are dropped.
    pub(super) fn is_swept(&self, at: Revision) -> bool {
        let first = self.versions.first();
        first.is_none_or(|first| first.ended > at)
    }

    /// Drops up to `max` compacted versions, calling `dropped` with each and its end revision.
    pub(super) fn sweep(&mut self, max: usize, mut dropped: impl FnMut(Revision, &Record)) {
        for _ in 0..max {
            if !self.has_superseded() {
                return;
            }
            let Past { ended, record } = self.versions.pop_first().expect("checked above");
            self.forget_first(&record.key);
            self.bytes -= record.bytes();
            dropped(ended, &record);
        }
    }

    /// Removes the number of a key's first version.
    fn forget_first(&mut self, key: &Bytes) {
        let numbers = self.of_keys.get_mut(key).expect("the key is indexed");
        numbers.pop_front();
        if numbers.is_empty() {
            self.of_keys.remove(key);
        } else if numbers.len() < numbers.capacity() / 4 {
            numbers.shrink_to(numbers.capacity() / 2);
        }
    }

    /// The keys in a range that have past versions, in order, each with the version (if any) that
    /// existed at `at` and has since ended.
    pub(super) fn ended_after(
        &self,
        range: &KeyRange,
        at: Revision,
    ) -> impl Iterator<Item = (&Bytes, Option<&Record>)> {
        let keys = self.of_keys.range::<[u8], _>(range.bounds());
        keys.map(move |(key, numbers)| {
            let there = self.ended_from(Some(numbers), at + 1).next();
            let there = there.map(|past| &past.record);
            (key, there.filter(|record| record.mod_revision <= at))
        })
    }
}

impl PartialEq for PastVersions {
    fn eq(&self, other: &Self) -> bool {
        (self.compacted, self.bytes) == (other.compacted, other.bytes)
            && self.versions == other.versions
            // The same versions may have different numbers.
            && self.all().eq(other.all())
    }
}
