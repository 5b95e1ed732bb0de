//! Log recovery: reads the segments at startup and repairs the effects of a crash.
//!
//! [`read`] validates everything without writing; [`ScannedLog::repair`] then makes the result
//! durable. After a crash in between, recovery gives the same result, minus trailing unsynced
//! batches.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    EntryKind, Evicted, Inspection, Layout, LogEntry, LogError, Recovered,
    body::{self, FORMAT_VERSION, LogState, Malformed},
    record::{self, Link, Position, Record},
    segments::{Older, close, segment_name},
    sparse_index::SparseIndex,
};
use crate::{disk::Disk, ids::Index};

pub(super) const FIRST_SEGMENT: u64 = 1;

/// Which entries recovery keeps in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    All,
    Uncommitted,
}

/// A log that has been read and validated, but not yet repaired.
#[derive(Debug)]
pub(super) struct ScannedLog {
    /// The state after all records, excluding entries.
    pub(super) state: LogState,
    pub(super) entries: Vec<LogEntry>,
    /// The entries before `entries`.
    pub(super) evicted: Evicted,
    pub(super) sparse_index: SparseIndex,
    /// The link for the next record. `attested` is what the last record attests.
    pub(super) tail: Link,
    /// Whether the newest record is a mark.
    pub(super) is_marked: bool,
    /// The length of the newest segment's file.
    pub(super) length: u64,
    /// The earlier segments.
    pub(super) older: VecDeque<Older>,
    /// See [`Older::behind`], for the newest segment.
    pub(super) behind: Index,
    /// The index of the first of `entries`, or of the next entry if there are none.
    first: Index,
    newest: Segment,
    /// How the newest segment grows.
    pub(super) layout: Layout,
    /// The record that closes the previous segment, and whether it exists.
    closing: Option<(Link, bool)>,
    /// A trailing segment whose header was never completed.
    torn: Option<Segment>,
}

#[derive(Debug)]
pub(super) enum Contents {
    Nothing,
    /// A first segment whose creation was interrupted.
    HalfCreated,
    Log(Box<ScannedLog>),
}

impl Contents {
    pub(super) fn inspection(self) -> Option<Inspection> {
        match self {
            Self::Log(found) => Some(found.inspection()),
            Self::Nothing | Self::HalfCreated => None,
        }
    }
}

/// Reads and validates all segments without changing them.
pub(super) fn read(disk: &impl Disk, keep: Keep) -> Result<Contents, LogError> {
    let segment_numbers = segment_numbers(disk)?;
    let Some(&newest) = segment_numbers.last() else {
        return Ok(Contents::Nothing);
    };
    let mut found: Option<ScannedLog> = None;
    let mut torn = None;
    for &number in &segment_numbers {
        let segment = Segment::read(disk, number)?;
        match segment.record(0) {
            Some(record) => found = Some(ScannedLog::enter(found, segment, &record)?.keep(keep)),
            None if number == newest => torn = Some(segment),
            None => return Err(segment.damaged(0, "its header is corrupt")),
        }
    }
    if let Some(torn) = &torn {
        torn.check_never_completed(&segment_numbers)?;
    }
    let Some(mut found) = found else {
        return match torn {
            Some(torn) if newest > FIRST_SEGMENT => Err(torn.damaged(0, "its header is corrupt")),
            _ => Ok(Contents::HalfCreated),
        };
    };
    found.check_attested(torn.as_ref())?;
    if found.older.is_empty() && found.is_fresh() {
        // A new log is durable only after its first mark, and compaction never leaves only an
        // unattested header.
        return match found.newest.number {
            FIRST_SEGMENT => Ok(Contents::HalfCreated),
            _ => Err(found
                .newest
                .damaged(found.tail.at.offset, "its records are missing")),
        };
    }
    found.torn = torn;
    Ok(Contents::Log(Box::new(found)))
}

/// The segment numbers, which must be consecutive.
fn segment_numbers(disk: &impl Disk) -> Result<Vec<u64>, LogError> {
    let names = disk.list().map_err(LogError::io("listing", "."))?;
    let mut segment_numbers = Vec::new();
    for file in names.into_iter().filter(|name| name.starts_with("log-")) {
        let number = file["log-".len()..].parse().unwrap_or(0);
        if number < FIRST_SEGMENT || segment_name(number) != file {
            return Err(LogError::Name { file });
        }
        segment_numbers.push(number);
    }
    segment_numbers.sort_unstable();
    // The oldest segments may have been compacted; the first remaining header summarizes them.
    let oldest = segment_numbers.first().copied().unwrap_or(FIRST_SEGMENT);
    for (&number, expected) in segment_numbers.iter().zip(oldest..) {
        if number != expected {
            return Err(LogError::Damaged {
                file: segment_name(expected),
                offset: 0,
                reason: "the file is missing, but a later segment exists",
            });
        }
    }
    Ok(segment_numbers)
}

impl ScannedLog {
    /// Continues with the next segment: validates its header and replays its records.
    fn enter(before: Option<Self>, segment: Segment, header: &Record) -> Result<Self, LogError> {
        let (state, layout) =
            body::header(segment.body(header)).map_err(|e| segment.malformed(0, e))?;
        let mut found = match before {
            Some(before) => before.continued(segment, header, &state)?,
            None => Self::first(segment, header, state)?,
        };
        found.layout = layout;
        found.follow(header);
        while let Some(record) = found.next_record() {
            found.replay(&record)?;
        }
        Ok(found)
    }

    fn first(segment: Segment, header: &Record, state: LogState) -> Result<Self, LogError> {
        let is_first = state.next == 1 && header.link.previous == 0;
        if segment.number == FIRST_SEGMENT && !is_first {
            return Err(segment.corrupt(0, "the first segment does not start the log"));
        }
        Ok(Self {
            first: state.next,
            behind: state.next,
            state,
            entries: Vec::new(),
            evicted: Evicted::default(),
            sparse_index: SparseIndex::default(),
            tail: header.link,
            is_marked: false,
            length: segment.bytes.len() as u64,
            older: VecDeque::new(),
            newest: segment,
            layout: Layout::default(),
            closing: None,
            torn: None,
        })
    }

    fn continued(
        mut self,
        segment: Segment,
        header: &Record,
        state: &LogState,
    ) -> Result<Self, LogError> {
        if (header.link.previous, header.link.attested) != (self.tail.previous, self.tail.at) {
            let reason = "the next segment does not continue from this one";
            return Err(self.newest.damaged(self.tail.at.offset, reason));
        }
        if *state != self.state {
            return Err(segment.corrupt(0, "its header does not match the preceding log state"));
        }
        self.older.push_back(Older {
            number: self.newest.number,
            length: self.length,
            behind: self.behind,
        });
        let closing = Link {
            attested: segment.at(header.end),
            ..self.tail
        };
        let found = self.newest.record(closing.at.offset);
        self.closing = Some((closing, found.is_some_and(|record| record.link == closing)));
        self.behind = state.next;
        self.length = segment.bytes.len() as u64;
        self.tail.at = segment.at(0);
        self.newest = segment;
        Ok(self)
    }

    /// The next record, if it continues the chain. A segment's closing record does not.
    fn next_record(&self) -> Option<Record> {
        let record = self.newest.record(self.tail.at.offset)?;
        let Link {
            previous, attested, ..
        } = record.link;
        let follows = previous == self.tail.previous && attested.segment <= self.newest.number;
        follows.then_some(record)
    }

    fn follow(&mut self, record: &Record) {
        self.tail = Link {
            at: self.newest.at(record.end),
            previous: record.checksum,
            attested: record.link.attested,
        };
    }

    fn replay(&mut self, record: &Record) -> Result<(), LogError> {
        let offset = record.link.at.offset;
        let batch = body::batch(self.newest.body(record))
            .map_err(|malformed| self.newest.malformed(offset, malformed))?;
        let next = self
            .state
            .check(&batch)
            .map_err(|reason| self.newest.corrupt(offset, reason))?;
        if record.link.attested > record.link.at {
            return Err(self
                .newest
                .corrupt(offset, "the record marks later data as durable"));
        }
        self.sparse_index
            .add(&batch, self.state.next, record.link.at, record.end);
        let attests_all = record.link.attested == record.link.at;
        self.is_marked = batch.is_empty() || attests_all && self.state.is_expendable(&batch);
        self.state.advance(&batch, next);
        self.behind = self.behind.max(next);
        if let Some((last_included, _)) = batch.last_included {
            self.entries.clear();
            self.evicted = Evicted::default();
            self.first = last_included + 1;
        }
        for entry in batch.entries {
            // The entry may replace entries in compacted segments. `check` ruled out a gap.
            self.first = self.first.min(entry.index);
            self.evicted.truncate(entry.index);
            self.entries.truncate((entry.index - self.first) as usize);
            self.entries.push(entry);
        }
        self.follow(record);
        Ok(())
    }

    /// Evicts the entries that are not to be kept.
    fn keep(mut self, keep: Keep) -> Self {
        if keep == Keep::All {
            return self;
        }
        // A slice would keep its whole segment in memory.
        let copy = |entry: &LogEntry| LogEntry {
            data: Bytes::copy_from_slice(&entry.data),
            ..*entry
        };
        let commit = self.state.hard_state.commit;
        let committed = self.entries.partition_point(|entry| entry.index <= commit);
        for entry in self.entries.drain(..committed) {
            self.evicted.push(entry.index, entry.term);
            if entry.kind == EntryKind::Membership {
                self.evicted.changes.push(copy(&entry));
            }
        }
        self.first += committed as u64;
        self.entries = self.entries.iter().map(copy).collect();
        self
    }

    /// Fails if a record past the end attests more than was found, or if the file is truncated.
    fn check_attested(&self, torn: Option<&Segment>) -> Result<(), LogError> {
        let end = self.tail.at;
        let behind = record::scan(&self.newest.bytes, end);
        let in_torn = torn.into_iter().flat_map(Segment::records);
        for Record { link, .. } in behind.chain(in_torn) {
            if link.attested.segment > end.segment {
                return Err(LogError::Damaged {
                    file: segment_name(link.attested.segment),
                    offset: 0,
                    reason: match torn {
                        Some(_) => "its header is corrupt",
                        None => "the file is missing, but a record refers to it",
                    },
                });
            }
            // A record exactly at the end that attests everything before it but does not continue
            // the chain was written after different records.
            if link.attested > end || (link.attested == end && link.at == end) {
                let reason = "a later record marks this data as durable";
                return Err(self.newest.damaged(end.offset, reason));
            }
        }
        let attested = match self.closing {
            Some((closing, true)) => self.tail.attested.max(closing.attested),
            _ => self.tail.attested,
        };
        if attested.segment == end.segment && self.length < self.layout.length(attested.offset) {
            let reason = "it is shorter than its synced length";
            return Err(self.newest.damaged(self.length, reason));
        }
        Ok(())
    }

    /// Makes the recovered data durable and removes the rest.
    ///
    /// Rewrites everything after the attested position instead of only syncing it: if a sync failed
    /// in the previous process, the kernel considers those pages clean although they are not on
    /// disk.
    pub(super) fn repair(&mut self, disk: &mut impl Disk) -> Result<(), LogError> {
        if let Some(torn) = self.torn.take() {
            disk.remove(&torn.name)
                .map_err(LogError::io("removing", &torn.name))?;
        }
        let Link {
            at: end, attested, ..
        } = self.tail;
        let from = if attested.segment == end.segment {
            attested.offset
        } else {
            0
        };
        let mut bytes = self.newest.bytes.slice(from as usize..).to_vec();
        bytes.truncate((end.offset - from) as usize);
        // The file may end anywhere if the disk was full.
        self.length = self.layout.length(self.length);
        bytes.resize((self.length - from) as usize, 0);
        let name = &self.newest.name;
        disk.write(name, from, &bytes)
            .map_err(LogError::io("writing", name))?;
        disk.sync(name).map_err(LogError::io("syncing", name))?;
        disk.sync_directory()
            .map_err(LogError::io("syncing", "."))?;
        match &self.closing {
            Some((closing, _)) => close(disk, closing),
            None => Ok(()),
        }
    }

    /// Whether the newest segment has only its header.
    pub(super) fn is_fresh(&self) -> bool {
        self.newest
            .record(0)
            .is_some_and(|header| header.end == self.tail.at.offset)
    }

    fn inspection(mut self) -> Inspection {
        let Link { at, attested, .. } = self.tail;
        let unattested_bytes = if self.is_marked {
            0
        } else if attested.segment == at.segment {
            at.offset - attested.offset
        } else {
            at.offset
        };
        let older = self.older.iter().map(|older| (older.number, older.length));
        let rows = older.chain([(self.newest.number, self.length)]);
        Inspection {
            segments: rows.map(|(n, length)| (segment_name(n), length)).collect(),
            end: at.offset,
            unattested_bytes,
            recovered: self.recovered(),
        }
    }

    pub(super) fn recovered(&mut self) -> Recovered {
        Recovered {
            identity: self.state.identity.clone(),
            hard_state: self.state.hard_state,
            membership: self.state.membership.clone(),
            first: self.first,
            last_included: self.state.last_included,
            entries: std::mem::take(&mut self.entries),
        }
    }
}

/// A segment's contents.
#[derive(Debug)]
struct Segment {
    number: u64,
    name: String,
    bytes: Bytes,
}

impl Segment {
    fn read(disk: &impl Disk, number: u64) -> Result<Self, LogError> {
        let name = segment_name(number);
        let bytes = disk.read(&name).map_err(LogError::io("reading", &name))?;
        Ok(Self {
            number,
            name,
            bytes: bytes.into(),
        })
    }

    fn at(&self, offset: u64) -> Position {
        Position {
            segment: self.number,
            offset,
        }
    }

    fn record(&self, offset: u64) -> Option<Record> {
        record::parse(&self.bytes, self.at(offset))
    }

    fn records(&self) -> impl Iterator<Item = Record> {
        record::scan(&self.bytes, self.at(0))
    }

    fn body(&self, record: &Record) -> Bytes {
        self.bytes.slice(record.body.clone())
    }

    /// Rejects a segment without a header, unless a crash during its creation explains it.
    fn check_never_completed(&self, segment_numbers: &[u64]) -> Result<(), LogError> {
        if let Some(number) = record::claimed_segment(&self.bytes)
            && segment_numbers.contains(&number)
        {
            return Err(self.damaged(0, "it is a copy of another segment"));
        }
        if !record::may_be_torn(&self.bytes) {
            return Err(self.damaged(0, "it does not start with a segment header"));
        }
        let begin = self.at(0);
        if self.records().any(|record| record.link.attested > begin) {
            return Err(self.damaged(0, "a later record marks its header as durable"));
        }
        Ok(())
    }

    fn damaged(&self, offset: u64, reason: &'static str) -> LogError {
        LogError::Damaged {
            file: self.name.clone(),
            offset,
            reason,
        }
    }

    fn corrupt(&self, offset: u64, reason: &'static str) -> LogError {
        LogError::Corrupt {
            file: self.name.clone(),
            offset,
            reason,
        }
    }

    fn malformed(&self, offset: u64, malformed: Malformed) -> LogError {
        match malformed {
            Malformed::Content(reason) => self.corrupt(offset, reason),
            Malformed::Version(found) => LogError::Version {
                file: self.name.clone(),
                found,
                supported: FORMAT_VERSION,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::SimDisk,
        ids::NodeId,
        log::{Batch, EntryKind, HardState, Identity, Log, Membership},
    };

    fn identity() -> Identity {
        Identity {
            cluster: 1,
            node: NodeId(1),
            incarnation: 9,
        }
    }

    fn log(disk: &SimDisk) -> Log<SimDisk> {
        Log::create(
            disk.clone(),
            Layout::default(),
            identity(),
            Membership::default(),
        )
        .unwrap()
    }

    fn entries(indexes: impl IntoIterator<Item = u64>, term: u64) -> Batch {
        let entry = |index| LogEntry {
            index,
            term,
            kind: EntryKind::Normal,
            data: Bytes::from_static(b"data"),
        };
        Batch {
            entries: indexes.into_iter().map(entry).collect(),
            ..Batch::default()
        }
    }

    fn found(disk: &SimDisk) -> ScannedLog {
        match read(disk, Keep::All).unwrap() {
            Contents::Log(found) => *found,
            other => panic!("no log but {other:?}"),
        }
    }

    /// Appends a validly framed record with arbitrary content.
    fn forge(disk: &mut SimDisk, put: impl FnOnce(&mut Vec<u8>)) {
        let found = found(disk);
        let mut buffer = Vec::new();
        record::begin(&mut buffer);
        put(&mut buffer);
        record::seal(&mut buffer, &found.tail);
        disk.write(&found.newest.name, found.tail.at.offset, &buffer)
            .unwrap();
    }

    fn open_error(disk: &SimDisk) -> LogError {
        Log::open(disk.clone(), Layout::default()).expect_err("this is refused")
    }

    #[test]
    fn invalid_batches_with_a_correct_checksum_are_rejected() {
        let gap = entries([2], 1);
        let no_term = entries([1], 0);
        let zero = entries([0], 1);
        let uncommittable = Batch {
            hard_state: Some(HardState {
                term: 1,
                vote: 0,
                commit: 1,
            }),
            ..Batch::default()
        };
        for batch in [gap, no_term, zero, uncommittable] {
            let mut disk = SimDisk::new();
            log(&disk);
            forge(&mut disk, |buffer| body::put_batch(buffer, &batch));
            assert!(matches!(open_error(&disk), LogError::Corrupt { .. }));
        }
        let garbage: [&[u8]; 4] = [b"", b"\x07", b"\x02\x09", b"\x02\x00garbage"];
        for body in garbage {
            let mut disk = SimDisk::new();
            log(&disk);
            forge(&mut disk, |buffer| buffer.extend_from_slice(body));
            assert!(matches!(open_error(&disk), LogError::Corrupt { .. }));
        }
    }

    #[test]
    fn a_format_version_error_names_both_versions() {
        let mut disk = SimDisk::new();
        log(&disk);
        let mut header = Vec::new();
        record::begin(&mut header);
        body::put_header(&mut header, &found(&disk).state, Layout::default());
        header[49] = 2;
        let at = Position {
            segment: 1,
            offset: 0,
        };
        let link = Link {
            at,
            previous: 0,
            attested: at,
        };
        record::seal(&mut header, &link);
        disk.write(&segment_name(1), 0, &header).unwrap();
        let message = open_error(&disk).to_string();
        assert!(message.contains("version 2"), "{message}");
        assert!(message.contains("reads version 1"), "{message}");
    }

    #[test]
    fn a_record_copied_from_another_log_is_rejected() {
        let (mut one, other) = (SimDisk::new(), SimDisk::new());
        for (disk, term) in [(&one, 1), (&other, 2)] {
            let mut log = log(disk);
            log.append(&entries([1], term)).unwrap();
            log.sync().unwrap();
        }
        let end = found(&one).tail.at.offset;
        assert_eq!(end, found(&other).tail.at.offset);
        let (mut log, _) = Log::open(other.clone(), Layout::default())
            .unwrap()
            .unwrap();
        log.append(&entries([2], 3)).unwrap();
        let foreign = other.read(&segment_name(1)).unwrap();
        one.write(&segment_name(1), end, &foreign[end as usize..])
            .unwrap();
        assert!(matches!(open_error(&one), LogError::Damaged { offset, .. } if offset == end));
    }

    #[test]
    fn a_foreign_first_segment_is_rejected_and_not_overwritten() {
        let mut disk = SimDisk::new();
        disk.write(&segment_name(1), 0, b"another file").unwrap();
        assert!(matches!(open_error(&disk), LogError::Damaged { .. }));
        let creation = Log::create(
            disk.clone(),
            Layout::default(),
            identity(),
            Membership::default(),
        );
        creation.expect_err("it is not overwritten");
        assert_eq!(disk.read(&segment_name(1)).unwrap(), b"another file");
    }
}
