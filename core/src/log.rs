//! The write-ahead log.
//!
//! # Format, version 1
//!
//! A log is a sequence of segment files named `log-` plus a 20-digit number, consecutive from 1,
//! although the oldest may have been compacted. A segment is a chain of records, starting with a
//! header and followed by zeros. Integers are little-endian, and records are 8-byte aligned.
//!
//! | record | bytes | |
//! |---|---|---|
//! | 0 | 4 | `CLog` |
//! | 4 | 4 | body length |
//! | 8 | 16 | this record's position: segment, file offset |
//! | 24 | 8 | checksum of the previous record, across segments; 0 for the very first |
//! | 32 | 16 | attested position: segment, offset |
//! | 48 | n | body |
//! | 48+n | 0-7 | zero |
//! | then | 8 | checksum: 64-bit XXH3 of all preceding bytes, seeded with the segment number |
//!
//! | header body | bytes | |
//! |---|---|---|
//! | 0 | 1 | 1 |
//! | 1 | 4 | format version; the rest may differ in other versions |
//! | 5 | 16 | layout: segment size, preallocation step |
//! | 21 | 24 | identity: cluster, node, incarnation |
//! | 45 | 24 | hard state: term, vote, commit |
//! | 69 | n | membership |
//! | then | 8 | first index of the log; 1 unless it was restarted |
//! | then | 8 | index after the last entry |
//! | then | 8 | if the first index is not 1: the term of the entry before it |
//!
//! | batch body | bytes | |
//! |---|---|---|
//! | 0 | 1 | 2 |
//! | 1 | 1 | flags for the parts that follow: 1 hard state, 2 membership, 4 last included entry |
//! | then | 24 | hard state: term, vote, commit |
//! | then | n | membership record |
//! | then | 16 | last included entry: index, term |
//! | then | n | entries up to the end: index (8), term (8), kind (1; 0 normal, 1 membership), length (4), data |
//!
//! | membership record | bytes | |
//! |---|---|---|
//! | 0 | 1 | 1 if admitted, else 0 |
//! | 1 | 4 | number of incarnations |
//! | 5 | 16 each | node, incarnation |
//! | then | 4 | number of voters |
//! | then | 8 each | node |
//!
//! # Stale and misplaced records
//!
//! A record's checksum covers its position and the previous record's checksum, so a leftover or
//! copied record has the wrong position or breaks the chain.
//!
//! # Torn writes and corruption
//!
//! Both a torn write and corruption of a durable record cause a checksum mismatch. The attested
//! position distinguishes them: everything before it was synced when the record was written.
//!
//! If the chain ends before a position that any record attests, durable data was lost and
//! [`Log::open`] fails with [`LogError::Damaged`]. Otherwise the data after the end was never
//! acknowledged and is dropped.
//!
//! No record attests the newest batch, so its corruption looks like a torn write. An idle node
//! therefore writes a mark, which is an empty batch ([`Log::mark`]), or one with only a new commit
//! index. If the mark itself is corrupted, the log opens with the previous commit index.
//!
//! # The last included entry
//!
//! Installing a received checkpoint restarts the log: all entries are dropped, and it continues
//! after the checkpoint's last entry. This is part of a batch, so it is atomic across crashes.
//!
//! # Segments
//!
//! A header summarizes all earlier segments, except for their entries. Rolling to a new segment
//! takes these steps:
//!
//! 1. The previous segment is synced.
//! 2. The header is written and synced, along with the directory. An earlier crash leaves a last
//!    segment without a header, which recovery removes.
//! 3. The previous segment is closed with an empty batch, outside the chain, that attests the new
//!    header. If the new segment is later missing or corrupt at its start, this proves it existed.
//! 4. Batches follow the header.
//!
//! [`Log::compact`] removes the oldest segment once checkpoints cover all its entries and a later
//! header is attested. It removes one at a time, so a crash never leaves a gap. The log then starts
//! at the index in the oldest remaining header.
//!
//! # Reading while the log is open
//!
//! An index in memory has the position of about every 256 KiB of entries. [`Log::locate`] looks
//! entries up in it, and another thread can then read them.
//!
//! # Preallocation
//!
//! Files are zero-filled one step ahead, by the write that reaches the end of a step, since an
//! overwrite is cheaper to sync than growth. A large write leaves a hole instead: the few syncs that
//! fit into a step would not repay writing it twice. A segment shorter than its header and attested
//! records imply was truncated.
//!
//! The space for the current segment and the next one is also reserved, without changing any file's
//! length. So the log goes on for at least one segment after something else has filled the disk.

mod batch;
mod body;
mod error;
mod evicted;
mod record;
mod recovery;
mod segments;
mod sparse_index;

use std::{collections::VecDeque, mem, ops::Range};

pub use self::{
    batch::{Batch, EntryKind, HardState, LogEntry, Membership},
    error::LogError,
    evicted::Evicted,
    segments::Layout,
    sparse_index::Location,
};
use self::{
    body::LogState,
    record::{Link, Position},
    recovery::{Contents, FIRST_SEGMENT, Keep},
    segments::{Older, Padding, Tail, close, remove, segment_name, sync},
    sparse_index::SparseIndex,
};
use crate::{
    disk::Disk,
    ids::{Index, NodeId, Term},
};

/// The capacity that the encoding buffer retains between batches. It fits a command of the default
/// maximum size, while a rare larger batch does not keep its memory.
const BUFFER_BYTES_KEPT: usize = 2 << 20;

/// Identifies a data directory. Immutable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster it belongs to.
    pub cluster: u64,
    /// The member it belongs to.
    pub node: NodeId,
    /// A random number, chosen when the directory was created.
    pub incarnation: u64,
}

/// A log's contents when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The identity of the directory.
    pub identity: Identity,
    /// The latest hard state.
    pub hard_state: HardState,
    /// The latest membership record.
    pub membership: Membership,
    /// The index of the first entry, or of the next one if the log is empty. 1 if never compacted.
    pub first: Index,
    /// The index and term of the entry after which the log last restarted; (0, 0) if never.
    pub last_included: (Index, Term),
    /// All entries, without gaps, from `first` on.
    pub entries: Vec<LogEntry>,
}

/// A log's contents, for read-only tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// What recovery would find.
    pub recovered: Recovered,
    /// The file names and lengths, oldest first.
    pub segments: Vec<(String, u64)>,
    /// The end offset of the last record in the last segment.
    pub end: u64,
    /// Trailing bytes that no later record attests. Recovery cannot detect their corruption. A
    /// final mark does not count, since it holds at most a commit index, which Raft can lose.
    pub unattested_bytes: u64,
}

/// A write-ahead log on a [`Disk`].
///
/// After a disk error, every call fails with [`LogError::Poisoned`]. Only reopening the log can
/// determine which batches since the last good sync are on disk.
#[derive(Debug)]
pub struct Log<D> {
    disk: D,
    layout: Layout,
    state: LogState,
    tail: Tail,
    /// Everything before this position is synced.
    synced: Position,
    /// Whether the newest record is a mark.
    is_marked: bool,
    /// All segments but the newest.
    older: VecDeque<Older>,
    sparse_index: SparseIndex,
    /// Bytes of records written since the log was opened.
    written_bytes: u64,
    buffer: Vec<u8>,
    /// Whether the next record begins a new segment, even if this one has room.
    ends_segment: bool,
    is_poisoned: bool,
}

impl<D: Disk> Log<D> {
    /// Durably creates the log for a new data directory, cleaning up after an interrupted `create`.
    ///
    /// Fails with [`LogError::Exists`] if there is already a log.
    pub fn create(
        mut disk: D,
        layout: Layout,
        identity: Identity,
        membership: Membership,
    ) -> Result<Self, LogError> {
        if identity.node.0 == 0 {
            return Err(LogError::Invalid {
                reason: "a node without an ID",
            });
        }
        match recovery::read(&disk, Keep::Uncommitted)? {
            Contents::Nothing => {}
            Contents::HalfCreated => remove(&mut disk, &segment_name(FIRST_SEGMENT))?,
            Contents::Log(_) => return Err(LogError::Exists),
        }
        let state = LogState {
            identity,
            hard_state: HardState::default(),
            membership,
            last_included: (0, 0),
            next: 1,
        };
        let at = Position {
            segment: FIRST_SEGMENT,
            offset: 0,
        };
        let link = Link {
            at,
            previous: 0,
            attested: at,
        };
        let tail = Tail::begin(&mut disk, layout, &link, &state, Padding::Written)?;
        let mut log = Self {
            disk,
            layout,
            state,
            synced: tail.end,
            tail,
            is_marked: false,
            older: VecDeque::new(),
            sparse_index: SparseIndex::default(),
            written_bytes: 0,
            buffer: Vec::new(),
            ends_segment: false,
            is_poisoned: false,
        };
        // After this mark, header corruption cannot be mistaken for an interrupted `create`.
        log.mark()?;
        Ok(log)
    }

    /// Opens a log, whose new segments get this layout. Returns `None` if there is none, or only an
    /// interrupted [`Log::create`].
    ///
    /// Recovers everything that was synced. A suffix of the unsynced batches may be lost, but never
    /// part of a batch. Recovered data is durable on return. If the files cannot be the result of a
    /// crash, this fails without changing them.
    pub fn open(disk: D, layout: Layout) -> Result<Option<(Self, Recovered)>, LogError> {
        let opened = Self::recover(disk, layout, Keep::All)?;
        Ok(opened.map(|(log, recovered, _)| (log, recovered)))
    }

    /// Like [`Log::open`], but needs only the memory of two segments: the committed entries
    /// stay on disk, and [`Recovered`] begins after them.
    pub fn open_lazily(
        disk: D,
        layout: Layout,
    ) -> Result<Option<(Self, Recovered, Evicted)>, LogError> {
        Self::recover(disk, layout, Keep::Uncommitted)
    }

    fn recover(
        mut disk: D,
        layout: Layout,
        keep: Keep,
    ) -> Result<Option<(Self, Recovered, Evicted)>, LogError> {
        let Contents::Log(mut found) = recovery::read(&disk, keep)? else {
            return Ok(None);
        };
        found.repair(&mut disk)?;
        let recovered = found.recovered();
        let evicted = mem::take(&mut found.evicted);
        let end = found.tail.at;
        let log = Self {
            disk,
            layout,
            tail: Tail {
                name: segment_name(end.segment),
                layout: found.layout,
                end,
                previous: found.tail.previous,
                length: found.length,
                is_fresh: found.is_fresh(),
                behind: found.behind,
            },
            synced: end,
            is_marked: found.is_marked,
            older: found.older,
            sparse_index: found.sparse_index,
            written_bytes: 0,
            state: found.state,
            buffer: Vec::new(),
            ends_segment: false,
            is_poisoned: false,
        };
        Ok(Some((log, recovered, evicted)))
    }

    /// Reads a log like [`Log::open`], but changes nothing on disk.
    pub fn inspect(disk: &D) -> Result<Option<Inspection>, LogError> {
        Ok(recovery::read(disk, Keep::All)?.inspection())
    }

    /// Like [`Log::inspect`], but omits the committed entries, as [`Log::open_lazily`] does.
    pub fn inspect_lazily(disk: &D) -> Result<Option<Inspection>, LogError> {
        Ok(recovery::read(disk, Keep::Uncommitted)?.inspection())
    }

    /// Finds entries, which must be durable: from the first of `indexes` on, until they end or take
    /// at least `bytes_max`. Finds none if the first is not in the log.
    pub fn locate(&self, indexes: Range<Index>, bytes_max: u64) -> Location {
        let end = indexes.end.min(self.state.next);
        self.sparse_index.locate(indexes.start..end, bytes_max)
    }

    /// Writes a batch, which is not durable until [`Log::sync`]. An empty batch writes nothing.
    ///
    /// Fails with [`LogError::Invalid`], changing nothing, if recovery would reject the batch: it
    /// has a gap, an entry without a term, a last included entry before the commit index, or a
    /// commit index beyond the last entry.
    pub fn append(&mut self, batch: &Batch) -> Result<(), LogError> {
        let invalid = |reason| LogError::Invalid { reason };
        let next = self.state.check(batch).map_err(invalid)?;
        if batch.is_empty() {
            return self.attempt(|_| Ok(()));
        }
        record::begin(&mut self.buffer);
        body::put_batch(&mut self.buffer, batch);
        if !record::fits(&self.buffer) {
            return Err(invalid("a batch larger than 4 GiB"));
        }
        let at = self.attempt(Self::write_record)?;
        self.sparse_index
            .add(batch, self.state.next, at, self.tail.end.offset);
        self.is_marked = self.synced == at && self.state.is_expendable(batch);
        self.state.advance(batch, next);
        self.tail.behind = self.tail.behind.max(next);
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        Ok(())
    }

    /// Makes everything appended durable.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.attempt(Self::sync_tail)
    }

    /// Whether a mark is due, since no later record attests the newest batch.
    pub fn wants_mark(&self) -> bool {
        !self.is_marked && !self.is_poisoned
    }

    /// Makes everything appended durable and attested. An idle node calls this.
    pub fn mark(&mut self) -> Result<(), LogError> {
        self.attempt(|log| {
            log.sync_tail()?;
            record::begin(&mut log.buffer);
            body::put_batch(&mut log.buffer, &Batch::default());
            log.write_record()?;
            log.sync_tail()
        })?;
        self.is_marked = true;
        Ok(())
    }

    /// The size on disk, including preallocated space.
    pub fn bytes(&self) -> u64 {
        self.old_bytes() + self.tail.length
    }

    /// The size of the segments before the current one, which compaction can delete.
    pub fn old_bytes(&self) -> u64 {
        self.older.iter().map(|segment| segment.length).sum()
    }

    /// Bytes of records written since the log was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The entry after which the log last restarted; 0 if never.
    pub fn last_included(&self) -> Index {
        self.state.last_included.0
    }

    /// The size of new segments.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.layout.segment_bytes
    }

    /// Reserves the space for the current segment and the next one, as far as the disk has it.
    pub(crate) fn reserve(&mut self) {
        self.disk
            .reserve(&self.tail.name, self.layout.reserved_bytes());
    }

    /// Begins a new segment with the next record, so that all entries so far can be compacted. Not
    /// if the disk is nearly full by then.
    pub(crate) fn end_segment(&mut self) {
        self.ends_segment = true;
    }

    /// Removes the oldest segment if it has no entries after `upto`, which a durable checkpoint
    /// must include. The newest segment is never removed.
    ///
    /// Returns whether it removed one. Each costs a directory sync, so a call removes at most one.
    pub fn compact(&mut self, upto: Index) -> Result<bool, LogError> {
        // The newest header must be attested, or its corruption would look like an uncreated log.
        let is_attested = !self.tail.is_fresh && self.synced == self.tail.end;
        let is_over = |oldest: &&Older| oldest.behind <= upto.saturating_add(1);
        let Some(oldest) = self.older.front().filter(is_over) else {
            return Ok(false);
        };
        if is_attested {
            let name = segment_name(oldest.number);
            self.sparse_index.remove(oldest.number);
            self.attempt(|log| remove(&mut log.disk, &name))?;
            self.older.pop_front();
            // Try again to reserve space, since the disk may have been too full until this removal.
            self.reserve();
        }
        Ok(is_attested)
    }

    /// Runs `work` unless the log is poisoned. A failure poisons it.
    fn attempt<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        if self.is_poisoned {
            return Err(LogError::Poisoned);
        }
        self.is_poisoned = true;
        let result = work(self)?;
        self.is_poisoned = false;
        Ok(result)
    }

    /// Writes the record in the buffer, in a new segment if the current one is full. Returns its
    /// position.
    fn write_record(&mut self) -> Result<Position, LogError> {
        let bytes = record::sealed_bytes(&self.buffer);
        let is_full = self.tail.end.offset + bytes > self.tail.layout.segment_bytes;
        let ends_early = mem::take(&mut self.ends_segment);
        let unsynced_bytes = self.tail.end.offset - self.synced.offset;
        let padding = self.layout.padding(unsynced_bytes + bytes);
        if !self.tail.is_fresh && (is_full || ends_early && self.can_replace_reserved()) {
            self.roll(padding)?;
        }
        let at = self.tail.end;
        self.tail
            .write(&mut self.disk, &mut self.buffer, self.synced, padding)?;
        self.written_bytes += bytes;
        Ok(at)
    }

    /// Whether the disk has room to reserve anew what ending a segment early gives up.
    fn can_replace_reserved(&mut self) -> bool {
        // Only trying shows whether the disk has an inode for the next segment.
        self.reserve();
        let needed = 2 * self.layout.reserved_bytes();
        let has_room = self.disk.free_bytes().is_none_or(|free| free >= needed);
        if !has_room {
            tracing::warn!("the disk is too full to erase the newest entries of the log");
        }
        has_room
    }

    /// Durably starts a new segment.
    fn roll(&mut self, padding: Padding) -> Result<(), LogError> {
        self.sync_tail()?;
        let link = Link {
            at: Position {
                segment: self.tail.end.segment + 1,
                offset: 0,
            },
            previous: self.tail.previous,
            attested: self.synced,
        };
        self.disk
            .reserve(&segment_name(link.at.segment), self.layout.reserved_bytes());
        let tail = Tail::begin(&mut self.disk, self.layout, &link, &self.state, padding)?;
        let closing = Link {
            at: self.tail.end,
            previous: self.tail.previous,
            attested: tail.end,
        };
        close(&mut self.disk, &closing)?;
        self.disk.release(&self.tail.name);
        self.older.push_back(Older {
            number: self.tail.end.segment,
            length: self.tail.length,
            behind: self.tail.behind,
        });
        self.synced = tail.end;
        self.tail = tail;
        // The space that was released may suffice for a spare.
        self.reserve();
        Ok(())
    }

    fn sync_tail(&mut self) -> Result<(), LogError> {
        if self.synced != self.tail.end {
            sync(&mut self.disk, &self.tail.name)?;
            self.synced = self.tail.end;
        }
        Ok(())
    }
}
