//! The checkpoint storage interface.
//!
//! [`FjallCheckpoints`](super::FjallCheckpoints) is the production implementation;
//! [`SimCheckpoints`](super::SimCheckpoints) is in memory and can simulate crashes.

use std::io;

use bytes::Bytes;

use crate::ids::Index;

/// The name of a stored checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// The checkpoint that ends with this entry.
    At(Index),
    /// A checkpoint received from another member. Unusable until the log continues from it.
    Incoming,
}

impl From<Index> for Slot {
    fn from(at: Index) -> Self {
        Self::At(at)
    }
}

/// Stores checkpoints, each named by its last entry. Contents are untrusted: readers verify them.
pub trait CheckpointStore {
    /// Lists all checkpoints except the incoming one, complete or not, in ascending order.
    fn list(&self) -> io::Result<Vec<Index>>;
    /// Passes a checkpoint's records to `take` in write order, until it returns false.
    fn read(&self, slot: Slot, take: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<()>;
    /// Durably writes a checkpoint, replacing the one in this slot. After a failure or crash, the
    /// slot may be empty or incomplete.
    fn write(&mut self, slot: Slot, records: &mut dyn Iterator<Item = Bytes>) -> io::Result<()>;
    /// Renames the incoming checkpoint to `at`, replacing any existing one. Durable on return; a
    /// crash leaves the slot in its old or new state.
    fn adopt(&mut self, at: Index) -> io::Result<()>;
    /// Removes a checkpoint. Does nothing if it is missing or being read.
    fn remove(&mut self, slot: Slot) -> io::Result<()>;
}
