//! The Raft log that raft-rs reads. Only its newest entries are in memory; see `eviction`.

use std::collections::{BTreeMap, VecDeque};

use protobuf::Message as _;
use raft::{
    GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{
        ConfState, Entry, EntryType, HardState as RaftHardState, Snapshot, SnapshotMetadata,
    },
};

use crate::{
    ids::{Index, NodeId, Term},
    limits::ENTRY_OVERHEAD_BYTES,
    log::{EntryKind, Evicted, HardState, LogEntry},
};

/// The entries after the newest compacted one: first the evicted ones, then the resident ones.
#[derive(Default)]
pub(super) struct MemoryLog {
    pub(super) hard_state: RaftHardState,
    pub(super) conf_state: ConfState,
    /// The index and term of the entry before the first one; (0, 0) if the log is complete.
    pub(super) last_included: (Index, Term),
    /// The index and term of the newest durable checkpoint, offered to followers; (0, 0) for none.
    pub(super) offer: (Index, Term),
    pub(super) evicted: Evicted,
    resident: VecDeque<Resident>,
    /// Consecutive evicted entries that were read back, by the member that needs them.
    pub(super) reloaded: BTreeMap<NodeId, Vec<Entry>>,
    /// The configuration entries not yet taken, in order.
    changes: Vec<Entry>,
}

struct Resident {
    entry: Entry,
    /// The memory of all earlier entries, from an arbitrary origin.
    bytes_before: u64,
}

impl Resident {
    fn bytes_after(&self) -> u64 {
        self.bytes_before + (self.entry.data.len() + ENTRY_OVERHEAD_BYTES) as u64
    }
}

impl MemoryLog {
    /// `before` is the last applied entry, or the one after which the log restarted; or (0, 0).
    pub(super) fn new(
        before: (Index, Term),
        hard_state: HardState,
        mut evicted: Evicted,
        entries: Vec<LogEntry>,
    ) -> Self {
        let first = evicted
            .indexes()
            .next()
            .or_else(|| entries.first().map(|it| it.index));
        let mut log = Self {
            hard_state: RaftHardState {
                term: hard_state.term,
                vote: hard_state.vote,
                commit: hard_state.commit,
                ..RaftHardState::default()
            },
            last_included: match first {
                Some(first) if first != before.0 + 1 => (first - 1, 0),
                _ => before,
            },
            changes: evicted.changes.drain(..).map(raft_entry).collect(),
            evicted,
            ..Self::default()
        };
        log.append(entries.into_iter().map(raft_entry));
        // raft-rs needs the term of the entry before the first. If that entry is unknown, the log's
        // first one takes its place.
        if let (1.., 0) = log.last_included {
            log.compact(log.last_included.0 + 1);
        }
        log
    }

    /// Drops all entries, and continues after this one.
    pub(super) fn restart_after(&mut self, last_included: (Index, Term)) {
        *self = Self {
            hard_state: self.hard_state.clone(),
            last_included,
            ..Self::default()
        };
    }

    /// Adds consecutive entries, which replace those from the first one's index on.
    pub(super) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut entries = entries.into_iter().peekable();
        let Some(first) = entries.peek().map(|first| first.index) else {
            return;
        };
        let position = self.position(first);
        let position = position.expect("committed entries are immutable");
        self.resident.truncate(position);
        assert_eq!(self.resident.len(), position, "gap in the log");
        self.changes.retain(|change| change.index < first);
        for entry in entries {
            if entry.entry_type != EntryType::EntryNormal {
                self.changes.push(entry.clone());
            }
            let bytes_before = self.resident.back().map_or(0, Resident::bytes_after);
            self.resident.push_back(Resident {
                entry,
                bytes_before,
            });
        }
    }

    /// Takes the newest configuration entry up to an index.
    pub(super) fn take_change(&mut self, upto: Index) -> Option<Entry> {
        let count = self.changes.partition_point(|change| change.index <= upto);
        self.changes.drain(..count).next_back()
    }

    /// Drops entries up to an index, if the log holds it.
    pub(super) fn compact(&mut self, upto: Index) {
        if let Ok(term) = self.term(upto) {
            let count = self.position(upto + 1).unwrap_or(0);
            self.resident.drain(..count);
            self.evicted.compact(upto);
            self.last_included = (upto, term);
        }
    }

    /// Evicts the oldest entries, up to an index, until the rest fit in `bytes_max`.
    pub(super) fn evict(&mut self, upto: Index, bytes_max: u64) {
        while self.resident_bytes() > bytes_max
            && self.first_resident() <= upto
            && let Some(oldest) = self.resident.pop_front()
        {
            self.evicted.push(oldest.entry.index, oldest.entry.term);
        }
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        self.bytes_from(self.first_resident()).unwrap_or(0)
    }

    /// The memory of the entries from this one on; `None` unless all are resident.
    pub(super) fn bytes_from(&self, index: Index) -> Option<u64> {
        let first = self.resident.get(self.position(index)?);
        let ends = first.zip(self.resident.back());
        Some(ends.map_or(0, |(first, last)| last.bytes_after() - first.bytes_before))
    }

    /// An entry that is resident or reloaded.
    pub(super) fn entry(&self, index: Index) -> Option<&Entry> {
        match self.position(index) {
            Some(position) => self.resident.get(position).map(|it| &it.entry),
            None => self.reloaded_from(index)?.first(),
        }
    }

    fn reloaded_from(&self, index: Index) -> Option<&[Entry]> {
        let mut reloaded = self.reloaded.values();
        reloaded.find_map(|entries| starting_at(entries, index))
    }

    pub(super) fn first_resident(&self) -> Index {
        self.evicted.indexes().end.max(self.last_included.0 + 1)
    }

    pub(super) fn last(&self) -> Index {
        self.first_resident() + self.resident.len() as u64 - 1
    }

    /// The position of a resident or future entry; `None` if it was evicted or compacted.
    fn position(&self, index: Index) -> Option<usize> {
        let position = index.checked_sub(self.first_resident())?;
        Some(usize::try_from(position).expect("indexes fit in usize"))
    }
}

/// The part of consecutive entries that starts with this one, if they include it.
pub(super) fn starting_at(entries: &[Entry], index: Index) -> Option<&[Entry]> {
    let position = index.checked_sub(entries.first()?.index)?;
    let rest = entries.get(usize::try_from(position).ok()?..)?;
    (!rest.is_empty()).then_some(rest)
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
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        if let (Some(low), Some(high)) = (self.position(low), self.position(high)) {
            let entries = self.resident.range(low..high).map(|it| &it.entry);
            return Ok(limited(entries, bytes_max));
        }
        if low <= self.last_included.0 {
            return Err(StorageError::Compacted.into());
        }
        // raft-rs accepts this error, and fewer entries than requested, only for appends.
        let entries = self.reloaded_from(low);
        let entries = entries.ok_or(StorageError::LogTemporarilyUnavailable)?;
        let count = entries.partition_point(|entry| entry.index < high);
        Ok(limited(entries[..count].iter(), bytes_max))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.last_included.0 {
            return Ok(self.last_included.1);
        }
        let term = match self.position(index) {
            Some(position) => self
                .resident
                .get(position)
                .map(|it| it.entry.term)
                .ok_or(StorageError::Unavailable),
            None => self.evicted.term(index).ok_or(StorageError::Compacted),
        };
        Ok(term?)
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

fn limited<'a>(
    entries: impl ExactSizeIterator<Item = &'a Entry> + Clone,
    bytes_max: u64,
) -> Vec<Entry> {
    let count = fitting(entries.clone(), bytes_max);
    entries.take(count).cloned().collect()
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

pub(super) fn raft_entry(entry: LogEntry) -> Entry {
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
            applied,
            hard_state,
            Evicted::default(),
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
            assert!(log.term(expected - 2).is_err());
        }
        let nothing = memory_log(25, 26..26);
        assert_eq!((nothing.first_index().unwrap(), nothing.last()), (26, 25));
        assert_eq!(nothing.term(25).unwrap(), 3);
    }

    #[test]
    fn evicted_entries_keep_their_terms_and_are_available_once_reloaded() {
        let mut log = memory_log(0, 1..31);
        let entries = |log: &MemoryLog, low| {
            let entries = log.entries(low, 31, None, GetEntriesContext::empty(true));
            entries.map(|entries| entries.len())
        };
        log.evict(15, 0);
        assert_eq!(log.resident_bytes(), 15 * ENTRY_OVERHEAD_BYTES as u64);
        log.evict(30, 10 * ENTRY_OVERHEAD_BYTES as u64);
        assert_eq!((log.first_resident(), log.last()), (21, 30));
        assert_eq!([9, 10, 21].map(|it| log.term(it).unwrap()), [1, 2, 3]);
        assert_eq!(entries(&log, 21), Ok(10));
        let unavailable = StorageError::LogTemporarilyUnavailable;
        assert_eq!(entries(&log, 12), Err(unavailable.into()));
        let reloaded = log_entries(10..18).into_iter().map(raft_entry);
        log.reloaded.insert(NodeId(2), reloaded.collect());
        assert_eq!(entries(&log, 12), Ok(6));
        log.compact(12);
        assert_eq!(entries(&log, 12), Err(StorageError::Compacted.into()));
        assert_eq!((log.term(12).unwrap(), log.last()), (2, 30));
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
        log.append([entries[5].clone()]);
        assert_eq!(log.last(), 25);
        log.compact(25);
        assert_eq!((log.first_index().unwrap(), log.last()), (26, 25));
    }
}
