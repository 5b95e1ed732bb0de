//! The reader of 0.1.1, kept for programs that use it.
#![expect(deprecated, reason = "this module defines it")]

use std::{fmt, io};

use ::fjall::Keyspace;

use super::{FjallCheckpoints, ReadGuard, Slot, plain};

/// A checkpoint whose records can be read in any order. It is not removed while this exists.
#[deprecated(since = "0.1.3", note = "use `CheckpointStore::read`")]
pub struct OpenCheckpoint<'a> {
    // Dropped before the guard, which may close the database.
    records: Keyspace,
    guard: ReadGuard<'a>,
}

impl fmt::Debug for OpenCheckpoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slot = self.guard.slot;
        f.debug_tuple("OpenCheckpoint").field(&slot).finish()
    }
}

impl OpenCheckpoint<'_> {
    /// All records, in order.
    pub fn records(&self) -> impl Iterator<Item = io::Result<impl AsRef<[u8]>>> {
        self.records.iter().map(|it| it.value().map_err(plain))
    }

    /// The record at a position, counted from 0.
    pub fn record(&self, position: u64) -> io::Result<impl AsRef<[u8]>> {
        let record = self.records.get(position.to_be_bytes()).map_err(plain)?;
        record.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl FjallCheckpoints {
    /// Opens a checkpoint for reading.
    #[deprecated(since = "0.1.3", note = "use `CheckpointStore::read`")]
    pub fn reading(&self, slot: Slot) -> io::Result<OpenCheckpoint<'_>> {
        let (guard, records) = self.open_records(slot)?;
        Ok(OpenCheckpoint { records, guard })
    }
}
