//! An in-memory checkpoint store that can simulate crashes.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;

use super::{CheckpointStore, Slot};
use crate::ids::Index;

/// A simulated store. Clones share state, so a test can crash a store it has handed out. It is
/// deterministic: the caller decides what survives a crash, and is always queried in the same
/// order.
#[derive(Clone, Debug, Default)]
pub struct SimCheckpoints {
    stored: Arc<Mutex<BTreeMap<Slot, Stored>>>,
}

#[derive(Clone, Debug, Default)]
struct Stored {
    records: Vec<Bytes>,
    is_durable: bool,
}

impl SimCheckpoints {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts writing a checkpoint. It is not durable until [`SimCheckpoints::sync`].
    pub fn begin(&mut self, slot: Slot, records: impl Iterator<Item = Bytes>) {
        let stored = Stored {
            records: records.collect(),
            is_durable: false,
        };
        self.stored().insert(slot, stored);
    }

    /// Appends records to a started checkpoint.
    pub fn append(&mut self, slot: Slot, records: impl Iterator<Item = Bytes>) {
        if let Some(stored) = self.stored().get_mut(&slot) {
            stored.records.extend(records);
        }
    }

    /// The total size of all checkpoints.
    pub fn used_bytes(&self) -> u64 {
        let stored = self.stored();
        let records = stored.values().flat_map(|it| &it.records);
        records.map(|it| it.len() as u64).sum()
    }

    /// Makes a started checkpoint durable.
    pub fn sync(&mut self, slot: Slot) {
        if let Some(stored) = self.stored().get_mut(&slot) {
            stored.is_durable = true;
        }
    }

    /// Simulates a power failure. Unsynced checkpoints lose some or all records; the rest persists.
    pub fn crash(&mut self, keep: &mut dyn FnMut() -> bool) {
        self.stored().retain(|_, stored| {
            if stored.is_durable {
                return true;
            }
            stored.is_durable = true;
            stored.records.retain(|_| keep());
            keep()
        });
    }

    /// Corrupts a durable checkpoint. Panics if it does not exist.
    pub fn damage(&mut self, slot: Slot, change: impl FnOnce(&mut Vec<Bytes>)) {
        let mut stored = self.stored();
        change(
            &mut stored
                .get_mut(&slot)
                .expect("the checkpoint to corrupt exists")
                .records,
        );
    }

    fn stored(&self) -> MutexGuard<'_, BTreeMap<Slot, Stored>> {
        // Only `damage` can panic under the lock, and then the test fails anyway.
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CheckpointStore for SimCheckpoints {
    fn list(&self) -> io::Result<Vec<Index>> {
        let stored = self.stored();
        let slots = stored.keys();
        let named = slots.filter_map(|slot| match slot {
            Slot::At(at) => Some(*at),
            Slot::Incoming => None,
        });
        Ok(named.collect())
    }

    fn read(&self, slot: Slot, take: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<()> {
        let stored = self.stored().get(&slot).cloned();
        for record in stored.ok_or(io::ErrorKind::NotFound)?.records {
            if !take(&record) {
                break;
            }
        }
        Ok(())
    }

    fn write(&mut self, slot: Slot, records: &mut dyn Iterator<Item = Bytes>) -> io::Result<()> {
        self.begin(slot, records);
        self.sync(slot);
        Ok(())
    }

    fn adopt(&mut self, at: Index) -> io::Result<()> {
        let mut stored = self.stored();
        let incoming = stored.remove(&Slot::Incoming);
        stored.insert(Slot::At(at), incoming.ok_or(io::ErrorKind::NotFound)?);
        Ok(())
    }

    fn remove(&mut self, slot: Slot) -> io::Result<()> {
        self.stored().remove(&slot);
        Ok(())
    }
}
