//! Finds entries in the segments, and reads them back.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;

use super::{
    Batch, LogEntry, LogError, body,
    record::{self, Position},
    segments::segment_name,
};
use crate::{disk::RangeReader, ids::Index, planted};

/// The size at which a span takes no further records. Finding an entry reads its whole span, while
/// smaller spans would enlarge the index, which needs 128 KiB per GiB of log.
const SPAN_BYTES: u64 = 256 << 10;

/// A sparse index of the log. Each span holds the entries from its first to the next span's first;
/// any further ones in its records have been overwritten.
#[derive(Debug, Default)]
pub(super) struct SparseIndex(VecDeque<Span>);

/// Consecutive records of one segment.
#[derive(Clone, Debug)]
struct Span {
    first: Index,
    segment: u64,
    offsets: Range<u64>,
}

/// Where some consecutive entries are stored; see [`Log::locate`](super::Log::locate).
#[derive(Debug)]
pub struct Location {
    /// Each span, with the entries to take from it.
    spans: Vec<(Span, Range<Index>)>,
}

impl SparseIndex {
    /// Adds the record from `at` to `end`. Before its batch, the log's next index was `next`.
    pub(super) fn add(&mut self, batch: &Batch, next: Index, at: Position, end: u64) {
        if batch.begins_anew() {
            self.0.clear();
        }
        let Some(first) = batch.entries.iter().map(|entry| entry.index).min() else {
            return;
        };
        while self.0.back().is_some_and(|span| span.first >= first) {
            self.0.pop_back();
        }
        let has_room = |span: &&mut Span| span.segment == at.segment && span.bytes() < SPAN_BYTES;
        match self.0.back_mut().filter(has_room) {
            Some(span) if first == next => span.offsets.end = end,
            _ => self.0.push_back(Span {
                first,
                segment: at.segment,
                offsets: at.offset..end,
            }),
        }
    }

    /// Forgets the oldest segment.
    pub(super) fn remove(&mut self, segment: u64) {
        self.0.retain(|span| span.segment != segment);
    }

    /// `indexes` must not exceed the end of the log.
    pub(super) fn locate(&self, indexes: Range<Index>, bytes_max: u64) -> Location {
        let after = self.0.partition_point(|span| span.first <= indexes.start);
        let mut spans = Vec::new();
        let mut bytes = 0;
        let mut from = indexes.start;
        for position in after.checked_sub(1).unwrap_or(self.0.len())..self.0.len() {
            if from >= indexes.end || bytes >= bytes_max {
                break;
            }
            let next = self.0.get(position + 1).map_or(Index::MAX, |it| it.first);
            let span = self.0[position].clone();
            let until = next.min(indexes.end);
            bytes += span.bytes();
            spans.push((span, from..until));
            from = until;
        }
        Location { spans }
    }
}

impl Location {
    /// Reads and verifies the entries. Blocks, and may run on any thread while the log is written.
    ///
    /// Fails with [`LogError::Io`] if the log has been compacted since.
    pub fn read(&self, reader: &RangeReader) -> Result<Vec<LogEntry>, LogError> {
        let mut entries: Vec<LogEntry> = Vec::new();
        for (span, wanted) in &self.spans {
            let next = entries.last().map_or(wanted.start, |last| last.index + 1);
            let wanted = planted!(ReadOverwrittenEntries, next..Index::MAX, wanted.clone());
            let found = span.read(reader)?.into_iter();
            entries.extend(found.filter(|entry| wanted.contains(&entry.index)));
        }
        Ok(entries)
    }
}

impl Span {
    fn bytes(&self) -> u64 {
        self.offsets.end - self.offsets.start
    }

    fn read(&self, reader: &RangeReader) -> Result<Vec<LogEntry>, LogError> {
        let file = segment_name(self.segment);
        let bytes = reader(&file, self.offsets.clone()).map_err(LogError::io("reading", &file))?;
        let bytes = Bytes::from(bytes);
        let segment = self.segment;
        let mut offset = self.offsets.start;
        let mut entries: Vec<LogEntry> = Vec::new();
        while offset < self.offsets.end {
            let record =
                record::parse_part(&bytes, self.offsets.start, Position { segment, offset });
            let decode =
                |it: record::Record| Some((body::batch(bytes.slice(it.body)).ok()?, it.end));
            let Some((batch, end)) = record.and_then(decode) else {
                let reason = "a record that was synced can no longer be read";
                return Err(LogError::Damaged {
                    file,
                    offset,
                    reason,
                });
            };
            for entry in batch.entries {
                // A batch may overwrite its own entries.
                entries.truncate(entries.partition_point(|it| it.index < entry.index));
                entries.push(entry);
            }
            offset = end;
        }
        Ok(entries)
    }
}
