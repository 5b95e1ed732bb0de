//! The in-memory Raft log that raft-rs reads.

use std::collections::VecDeque;

use protobuf::Message as _;
use raft::{
    GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{
        ConfState, Entry, EntryType, HardState as RaftHardState, Snapshot, SnapshotMetadata,
    },
};

use crate::{
    ids::{Index, Term},
    log::{EntryKind, HardState, LogEntry},
};

/// The entries after the newest compacted one.
pub(super) struct MemoryLog {
    pub(super) hard_state: RaftHardState,
    pub(super) conf_state: ConfState,
    /// The index and term of the entry before the first one; (0, 0) if the log is complete.
    pub(super) last_included: (Index, Term),
    /// The index and term of the newest durable checkpoint, offered to followers; (0, 0) for none.
    pub(super) offer: (Index, Term),
    /// The entry at index i has position i - 1 - the index of `last_included`.
    entries: VecDeque<Entry>,
    /// The indexes of configuration entries not yet taken, in order.
    changes: Vec<Index>,
}

impl MemoryLog {
    /// `before` is the last applied entry, or the one after which the log restarted; or (0, 0).
    pub(super) fn new(
        conf_state: ConfState,
        before: (Index, Term),
        hard_state: HardState,
        entries: Vec<LogEntry>,
    ) -> Self {
        let mut entries: VecDeque<Entry> = entries.into_iter().map(raft_entry).collect();
        // raft-rs needs the term of the entry before the first. If that entry is unknown, the log's
        // first one takes its place.
        let last_included = match entries.front().map(|first| (first.index, first.term)) {
            None => before,
            Some((1, _)) => (0, 0),
            Some((first, _)) if first == before.0 + 1 => before,
            Some(first) => {
                entries.pop_front();
                first
            }
        };
        let last = last_included.0 + entries.len() as u64;
        let hard_state = RaftHardState {
            term: hard_state.term,
            vote: hard_state.vote,
            commit: hard_state
                .commit
                .min(last)
                .max(before.0)
                .max(last_included.0),
            ..RaftHardState::default()
        };
        Self {
            hard_state,
            conf_state,
            changes: changes(&entries).collect(),
            last_included,
            offer: (0, 0),
            entries,
        }
    }

    pub(super) fn log_entries(&self) -> Vec<LogEntry> {
        self.entries.iter().map(log_entry).collect()
    }

    pub(super) fn append(&mut self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            let place = self
                .place(first.index)
                .expect("committed entries are immutable");
            self.entries.truncate(place);
            assert_eq!(self.entries.len(), place, "gap in the log");
            self.entries.extend(entries.iter().cloned());
            self.changes.retain(|index| *index < first.index);
            self.changes.extend(changes(entries));
        }
    }

    /// Takes the newest configuration entry up to an index.
    pub(super) fn take_change(&mut self, upto: Index) -> Option<&Entry> {
        let count = self.changes.partition_point(|index| *index <= upto);
        let newest = self.changes.drain(..count).next_back()?;
        self.entries.get(self.place(newest)?)
    }

    /// Drops entries up to an index, if the log holds it.
    pub(super) fn compact(&mut self, upto: Index) {
        if let Some(place) = self.place(upto)
            && let Some(newest) = self.entries.drain(..=place).next_back()
        {
            self.last_included = (newest.index, newest.term);
        }
    }

    fn last(&self) -> Index {
        self.last_included.0 + self.entries.len() as u64
    }

    /// The position of an existing or future entry; `None` if it was compacted.
    fn place(&self, index: Index) -> Option<usize> {
        let place = index.checked_sub(self.last_included.0 + 1)?;
        Some(usize::try_from(place).expect("indexes fit in usize"))
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let conf_state = self.conf_state.clone();
        Ok(RaftState::new(self.hard_state.clone(), conf_state))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        assert!(
            high <= self.last() + 1,
            "raft requested entries that it has not appended"
        );
        let compacted = raft::Error::Store(StorageError::Compacted);
        let (Some(low), Some(high)) = (self.place(low), self.place(high)) else {
            return Err(compacted);
        };
        let entries = self.entries.range(low..high);
        let count = fitting(entries.clone(), max_size.into().unwrap_or(u64::MAX));
        Ok(entries.take(count).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.last_included.0 {
            return Ok(self.last_included.1);
        }
        let place = self
            .place(index)
            .ok_or(raft::Error::Store(StorageError::Compacted))?;
        self.entries
            .get(place)
            .map(|entry| entry.term)
            .ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.last_included.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Describes the newest checkpoint, without its data; see `offers`.
    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<Snapshot> {
        let (index, term) = self.offer;
        if index == 0 || index < request_index.max(self.last_included.0) {
            let not_yet = StorageError::SnapshotTemporarilyUnavailable;
            return Err(raft::Error::Store(not_yet));
        }
        let mut metadata = SnapshotMetadata {
            index,
            term,
            ..SnapshotMetadata::default()
        };
        metadata.set_conf_state(self.conf_state.clone());
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        Ok(snapshot)
    }
}

fn changes<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> impl Iterator<Item = Index> {
    let is_change = |entry: &&Entry| entry.entry_type != EntryType::EntryNormal;
    entries.into_iter().filter(is_change).map(|it| it.index)
}

/// The number of entries that fit in `bytes_max`, but at least one.
pub(super) fn fitting<'a>(
    entries: impl ExactSizeIterator<Item = &'a Entry>,
    bytes_max: u64,
) -> usize {
    let count = entries.len();
    let mut bytes = 0;
    let mut entries = entries;
    let over = entries.position(|entry| {
        bytes += u64::from(entry.compute_size());
        bytes > bytes_max
    });
    over.map_or(count, |over| over.max(1))
}

pub(super) fn log_entry(entry: &Entry) -> LogEntry {
    let kind = match entry.entry_type {
        EntryType::EntryNormal => EntryKind::Normal,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => EntryKind::Membership,
    };
    LogEntry {
        index: entry.index,
        term: entry.term,
        kind,
        data: entry.data.clone(),
    }
}

fn raft_entry(entry: LogEntry) -> Entry {
    Entry {
        index: entry.index,
        term: entry.term,
        data: entry.data,
        entry_type: match entry.kind {
            EntryKind::Normal => EntryType::EntryNormal,
            EntryKind::Membership => EntryType::EntryConfChangeV2,
        },
        ..Entry::default()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;

    use super::*;

    pub(in crate::consensus) fn entries(sizes: &[usize]) -> Vec<Entry> {
        let entry = |(index, size): (u64, &usize)| Entry {
            index,
            term: index,
            data: vec![0; *size].into(),
            ..Entry::default()
        };
        (1..).zip(sizes).map(entry).collect()
    }

    #[test]
    fn the_first_entry_is_returned_even_if_it_exceeds_the_size_limit() {
        let entries = entries(&[100, 10, 10, 100]);
        assert_eq!(
            [1, 130, 1_000].map(|max| fitting(entries.iter(), max)),
            [1, 2, 4]
        );
        assert_eq!(fitting([].iter(), 1), 0);
    }

    fn log_entries(indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
        let entry = |index| LogEntry {
            index,
            term: index / 10 + 1,
            kind: EntryKind::Normal,
            data: Bytes::new(),
        };
        indexes.map(entry).collect()
    }

    fn memory_log(applied: Index, indexes: std::ops::Range<u64>) -> MemoryLog {
        let hard_state = HardState {
            commit: 7,
            ..HardState::default()
        };
        let applied = (applied, applied / 10 + 1);
        MemoryLog::new(
            ConfState::default(),
            applied,
            hard_state,
            log_entries(indexes),
        )
    }

    #[test]
    fn the_log_begins_right_after_the_checkpoint() {
        // The log begins right after the checkpoint's last entry, or before it.
        for (first, expected) in [(26, 26), (20, 21)] {
            let log = memory_log(25, first..31);
            assert_eq!(log.first_index().unwrap(), expected);
            assert_eq!(log.last_index().unwrap(), 30);
            assert_eq!(log.term(expected - 1).unwrap(), 3);
            assert_eq!(log.hard_state.commit, 25);
            assert!(log.term(expected - 2).is_err());
        }
        let nothing = memory_log(25, 26..26);
        assert_eq!((nothing.first_index().unwrap(), nothing.last()), (26, 25));
        assert_eq!(nothing.term(25).unwrap(), 3);
    }

    #[test]
    fn a_compacted_log_keeps_the_term_before_its_first_entry() {
        let mut log = memory_log(0, 1..31);
        log.compact(0);
        assert_eq!(log.first_index().unwrap(), 1);
        log.compact(19);
        log.compact(12);
        assert_eq!(log.first_index().unwrap(), 20);
        assert_eq!((log.term(19).unwrap(), log.term(20).unwrap()), (2, 3));
        let context = || GetEntriesContext::empty(false);
        let entries = log.entries(20, 31, None, context()).unwrap();
        assert_eq!(entries.len(), 11);
        assert!(log.entries(19, 31, None, context()).is_err());
        log.append(&entries[5..6]);
        assert_eq!(log.last(), 25);
        log.compact(25);
        assert_eq!((log.first_index().unwrap(), log.last()), (26, 25));
    }
}
