//! An index from revisions to the keys they changed, used to produce events.

use std::cmp::Ordering;

use bytes::Bytes;

use super::{Record, chunks::Chunks, order::WriteOrder};
use crate::{ids::Revision, planted};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Sorts first: if a revision deletes and recreates a key, the deletion is the first event.
    Delete,
    Put,
}

/// An event, with just enough data to find its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) revision: Revision,
    /// Counts the revisions that changed keys. It may wrap around, since far fewer events fit in memory.
    nth: u32,
    pub(super) kind: Kind,
    /// Whether it is a put that created the key.
    pub(super) is_creation: bool,
    pub(super) key: Bytes,
}

impl Entry {
    pub(super) fn new(revision: Revision, kind: Kind, key: Bytes) -> Self {
        Self {
            revision,
            nth: 0,
            kind,
            is_creation: false,
            key,
        }
    }

    /// The event that wrote this version.
    pub(super) fn put(record: &Record) -> Self {
        Self {
            is_creation: record.create_revision == record.mod_revision,
            ..Self::new(record.mod_revision, Kind::Put, record.key.clone())
        }
    }

    /// Key order among the events of one revision.
    pub(super) fn cmp_by_key(&self, other: &Self) -> Ordering {
        (&self.key, self.kind).cmp(&(&other.key, other.kind))
    }
}

/// All events since the last compaction, by revision and then in write order. This is only an
/// index: the replicated state does not depend on which events remain here.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    complete_from: Revision,
    entries: Chunks<Entry>,
}

impl Changes {
    /// Rebuilds the events from all versions, ordered per key, past ones with their end revision.
    /// Deletions at the compacted revision may be lost. `orders` has the write order of revisions
    /// that did not write in key order.
    pub(super) fn restore<'a>(
        compacted: Revision,
        versions: impl Iterator<Item = (Option<Revision>, &'a Record)>,
        orders: &[WriteOrder],
    ) -> Self {
        let complete_from = if compacted == 0 { 0 } else { compacted + 1 };
        let mut entries = Vec::new();
        let mut versions = versions.peekable();
        while let Some((ended, record)) = versions.next() {
            if record.mod_revision >= complete_from {
                entries.push(Entry::put(record));
            }
            let next = versions.peek().map(|(_, next)| *next);
            let is_replaced = |next: &Record, ended| {
                next.key == record.key
                    && next.mod_revision == ended
                    && next.create_revision != ended
            };
            if let Some(ended) = ended.filter(|ended| *ended >= complete_from)
                && !next.is_some_and(|next| is_replaced(next, ended))
            {
                entries.push(Entry::new(ended, Kind::Delete, record.key.clone()));
            }
        }
        entries.sort_unstable_by(|a, b| {
            let by_revision = a.revision.cmp(&b.revision);
            by_revision.then_with(|| a.cmp_by_key(b))
        });
        let orders = planted!(ForgetTheOrderOfWrites, &[], orders);
        for order in orders {
            let first = entries.partition_point(|entry| entry.revision < order.revision);
            let events = &mut entries[first..];
            let last = events.partition_point(|entry| entry.revision == order.revision);
            order.restore(&mut events[..last]);
        }
        let mut changes = Self {
            complete_from,
            entries: Chunks::default(),
        };
        entries.into_iter().for_each(|entry| changes.push(entry));
        changes
    }

    /// Appends the write orders of revisions `from..=upto` to `orders`. Stops after about `max`
    /// events and returns the revision to continue from; `None` at the end.
    pub(super) fn note_orders(
        &self,
        from: Revision,
        upto: Revision,
        max: usize,
        orders: &mut Vec<WriteOrder>,
    ) -> Option<Revision> {
        let mut entries = self.since(from).peekable();
        let mut looked_at = 0;
        let mut events = Vec::new();
        while let Some(revision) = entries.peek().map(|entry| entry.revision)
            && revision <= upto
        {
            if looked_at >= max {
                return Some(revision);
            }
            while let Some(event) = entries.next_if(|entry| entry.revision == revision) {
                events.push(event);
            }
            orders.extend(WriteOrder::of(&events));
            looked_at += events.len();
            events.clear();
        }
        None
    }

    /// The lowest revision since which all events are known.
    pub(super) fn complete_from(&self) -> Revision {
        self.complete_from
    }

    pub(super) fn push(&mut self, entry: Entry) {
        let nth = self.entries.last().map_or(0, |last| {
            last.nth
                .wrapping_add(u32::from(last.revision < entry.revision))
        });
        self.entries.push(Entry { nth, ..entry });
    }

    /// The last revision that changed keys before the `count` latest ones, if still known.
    pub(super) fn before_newest(&self, count: u64) -> Option<Revision> {
        let newest = self.entries.last()?.nth;
        let age = |entry: &Entry| u64::from(newest.wrapping_sub(entry.nth));
        let first = self.entries.since(|entry| age(entry) > count).next()?;
        (age(first) == count).then_some(first.revision)
    }

    /// Marks events below `at` as obsolete.
    pub(super) fn compact(&mut self, at: Revision) {
        self.complete_from = self.complete_from.max(at);
    }

    /// Drops up to `max` obsolete events.
    pub(super) fn sweep(&mut self, max: usize) {
        for _ in 0..max {
            let first = self.entries.first();
            if first.is_none_or(|first| first.revision >= self.complete_from) {
                return;
            }
            self.entries.pop_first();
        }
    }

    /// All events at or after `revision`.
    pub(super) fn since(&self, revision: Revision) -> impl Iterator<Item = &Entry> {
        self.entries.since(move |entry| entry.revision < revision)
    }

    pub(super) fn of(&self, revision: Revision) -> impl Iterator<Item = &Entry> {
        self.since(revision)
            .take_while(move |entry| entry.revision == revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(revisions: u64) -> Changes {
        let mut changes = Changes::default();
        for revision in 2..2 + revisions {
            for key in ["b", "a"] {
                changes.push(Entry::new(revision, Kind::Put, key.into()));
            }
        }
        changes
    }

    fn len(changes: &Changes) -> usize {
        changes.since(0).count()
    }

    #[test]
    fn the_changes_of_a_revision_are_found_across_chunk_boundaries() {
        let changes = filled(2_000);
        for revision in [2, 255, 256, 257, 258, 259, 513, 2_001] {
            let found: Vec<_> = changes.of(revision).map(|entry| &entry.key[..]).collect();
            assert_eq!(found, [b"b", b"a"], "at {revision}");
        }
        assert_eq!(changes.of(1).count() + changes.of(2_002).count(), 0);
        assert_eq!(changes.since(2_000).count(), 4);
    }

    #[test]
    fn only_revisions_that_changed_keys_are_counted() {
        let mut changes = filled(10);
        changes.push(Entry::new(1_000, Kind::Put, "a".into()));
        let before = [0, 1, 10].map(|count| changes.before_newest(count));
        assert_eq!(before, [Some(1_000), Some(11), Some(2)]);
        assert_eq!(changes.before_newest(11), None);
        changes.compact(5);
        changes.sweep(usize::MAX);
        assert_eq!(changes.before_newest(7), Some(5));
        assert_eq!(changes.before_newest(8), None);
    }

    #[test]
    fn revisions_are_counted_across_the_end_of_their_numbers() {
        let mut changes = Changes::default();
        let nth = u32::MAX - 1;
        changes.entries.push(Entry {
            nth,
            ..Entry::new(2, Kind::Put, "a".into())
        });
        (3..7).for_each(|revision| changes.push(Entry::new(revision, Kind::Put, "a".into())));
        let before = [0, 3, 4, 5].map(|count| changes.before_newest(count));
        assert_eq!(before, [Some(6), Some(3), Some(2), None]);
    }

    #[test]
    fn compacted_changes_are_dropped_in_small_steps() {
        let mut changes = filled(2_000);
        changes.sweep(usize::MAX);
        assert_eq!(len(&changes), 4_000);
        changes.compact(1_000);
        assert_eq!(changes.complete_from(), 1_000);
        changes.sweep(3);
        assert_eq!(len(&changes), 3_997);
        changes.sweep(usize::MAX);
        // All events since revision 1,000 are left.
        assert_eq!(len(&changes), 2 * (2_002 - 1_000));
        assert_eq!(changes.of(1_000).count(), 2);
    }
}
