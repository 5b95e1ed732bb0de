//! Stores the records of a backlog in little more memory than their bytes.
//!
//! A waiting job of 100 bytes has a key and a value of about 135 bytes. As a [`Record`] with an
//! allocation of its own, it takes 265. A million such jobs are hardly ever read until their turn comes.
//!
//! So the records of 64 consecutive numbers can be *cold*: their bytes are in one buffer, and each has
//! 16 bytes more. Readers need `Record`s, so a block builds them when it is read, and keeps this *view*
//! until [`Cold::drop_views`]. A removed record stays in the buffer. Once half of them are removed, the
//! block hands back the others, so it never takes much more memory than they would.

use std::{
    collections::BTreeMap,
    sync::{Mutex, OnceLock, PoisonError},
};

use bytes::Bytes;

use super::{Record, copy, key_map::Address};
use crate::{ids::Revision, numbered::Number as _};

/// Larger values gain little, and a block of them would take long to copy.
const VALUE_BYTES_MAX: usize = 512;
/// So many views may stay, about 400 KiB, so that a queue's next jobs are not rebuilt for each claim.
const VIEWS_KEPT: usize = 64;

/// Cold records by their address.
#[derive(Debug, Default)]
pub(super) struct Cold {
    /// By the first address of each.
    blocks: BTreeMap<Address, Block>,
    len: usize,
    /// The blocks that have a view.
    viewed: Mutex<Vec<Address>>,
}

#[derive(Clone, Debug)]
struct Block {
    /// The key and the value of each slot.
    bytes: Bytes,
    /// All keys of a block have the same length.
    key_bytes: usize,
    /// In order.
    slots: Box<[Slot]>,
    /// A record for each slot.
    view: OnceLock<Box<[Record]>>,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// The only revision that has written the record.
    revision: Revision,
    /// Where its value ends in the block's bytes.
    end: u32,
    /// Its number, from the first of the block.
    offset: u8,
    is_removed: bool,
}

/// Whether a slot can describe this record.
pub(super) fn fits(record: &Record) -> bool {
    (record.version, record.lease) == (1, None)
        && record.create_revision == record.mod_revision
        && record.value.len() <= VALUE_BYTES_MAX
}

impl Cold {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn has_block(&self, first: Address) -> bool {
        self.blocks.contains_key(&first)
    }

    /// Adds a new block of records that [`fits`] accepts, in order, each with its offset.
    pub(super) fn insert_block(&mut self, first: Address, records: &[(u32, Record)]) {
        self.len += records.len();
        self.blocks.insert(first, Block::new(records));
    }

    pub(super) fn get(&self, address: Address) -> Option<&Record> {
        let (first, offset) = self.locate(address)?;
        let block = self.blocks.get(&first)?;
        let position = block.position(offset)?;
        Some(&self.view(first, block)[position])
    }

    /// Like [`Self::get`], but builds no view.
    pub(super) fn peek(&self, address: Address) -> Option<Record> {
        let (first, offset) = self.locate(address)?;
        let block = self.blocks.get(&first)?;
        Some(block.record(block.position(offset)?))
    }

    /// Removes a block, if it exists, and passes its records to `take_back`.
    pub(super) fn remove_block(&mut self, first: Address, take_back: impl FnMut(Record)) {
        if let Some(block) = self.blocks.remove(&first) {
            self.len -= block.positions().count();
            block.records().map(copied).for_each(take_back);
        }
    }

    /// Returns the record, and passes those that are no longer cold to `take_back`.
    pub(super) fn remove(
        &mut self,
        address: Address,
        take_back: impl FnMut(Record),
    ) -> Option<Record> {
        let (first, offset) = self.locate(address)?;
        let block = self.blocks.get_mut(&first)?;
        let position = block.position(offset)?;
        let record = block.record(position);
        block.slots[position].is_removed = true;
        self.len -= 1;
        if 2 * block.positions().count() <= block.slots.len() {
            self.remove_block(first, take_back);
        }
        Some(record)
    }

    /// The records in order, from the first of the block that has this address.
    pub(super) fn starting_near(&self, address: Address) -> impl Iterator<Item = &Record> {
        let blocks = self.blocks.range(address.split().0..);
        blocks.flat_map(|(first, block)| {
            let view = self.view(*first, block);
            block.positions().map(move |position| &view[position])
        })
    }

    /// Like [`Self::starting_near`], but builds no views.
    pub(super) fn scan_near(&self, address: Address) -> impl Iterator<Item = Record> {
        let blocks = self.blocks.range(address.split().0..);
        blocks.flat_map(|(_, block)| block.records())
    }

    /// Frees the memory that reads have taken, unless that is little.
    #[inline]
    pub(super) fn drop_views(&mut self) {
        let viewed = self.viewed.get_mut();
        let viewed = viewed.unwrap_or_else(PoisonError::into_inner);
        if viewed.len() > VIEWS_KEPT {
            for first in std::mem::take(viewed) {
                if let Some(block) = self.blocks.get_mut(&first) {
                    block.view.take();
                }
            }
        }
    }

    /// The block and the offset of an address. Most lookups are for newer jobs or other records, and
    /// end here without a search.
    #[inline]
    fn locate(&self, address: Address) -> Option<(Address, u32)> {
        let (first, offset) = address.split();
        let is_between =
            first <= *self.blocks.last_key_value()?.0 && first >= *self.blocks.first_key_value()?.0;
        is_between.then_some((first, offset))
    }

    fn view<'a>(&self, first: Address, block: &'a Block) -> &'a [Record] {
        block.view.get_or_init(|| {
            let mut viewed = self.viewed.lock().unwrap_or_else(PoisonError::into_inner);
            viewed.push(first);
            (0..block.slots.len()).map(|at| block.record(at)).collect()
        })
    }
}

impl Clone for Cold {
    fn clone(&self) -> Self {
        let blocks = self.blocks.clone();
        let viewed = blocks.iter().filter(|(_, it)| it.view.get().is_some());
        Self {
            viewed: Mutex::new(viewed.map(|(first, _)| *first).collect()),
            len: self.len,
            blocks,
        }
    }
}

impl Block {
    fn new(records: &[(u32, Record)]) -> Self {
        let sizes = records.iter().map(|(_, it)| it.key.len() + it.value.len());
        let mut bytes = Vec::with_capacity(sizes.sum());
        let slots = records.iter().map(|(offset, record)| {
            bytes.extend_from_slice(&record.key);
            bytes.extend_from_slice(&record.value);
            Slot {
                revision: record.create_revision,
                end: bytes.len() as u32,
                offset: *offset as u8,
                is_removed: false,
            }
        });
        Self {
            slots: slots.collect(),
            key_bytes: records.first().map_or(0, |(_, it)| it.key.len()),
            bytes: bytes.into(),
            view: OnceLock::new(),
        }
    }

    /// The slots that are not removed.
    fn positions(&self) -> impl Iterator<Item = usize> {
        (0..self.slots.len()).filter(|position| !self.slots[*position].is_removed)
    }

    fn records(&self) -> impl Iterator<Item = Record> {
        self.positions().map(|position| self.record(position))
    }

    fn position(&self, offset: u32) -> Option<usize> {
        let found = self
            .slots
            .binary_search_by_key(&offset, |slot| slot.offset.into());
        found.ok().filter(|at| !self.slots[*at].is_removed)
    }

    /// The record shares the block's buffer.
    fn record(&self, position: usize) -> Record {
        let start = self.slots[..position].last().map_or(0, |it| it.end) as usize;
        let slot = self.slots[position];
        let middle = start + self.key_bytes;
        Record {
            key: self.bytes.slice(start..middle),
            value: self.bytes.slice(middle..slot.end as usize),
            create_revision: slot.revision,
            mod_revision: slot.revision,
            version: 1,
            lease: None,
        }
    }
}

/// The same record, but it keeps no block in memory.
pub(super) fn copied(record: Record) -> Record {
    let (key, value) = copy::together(&record.key, &record.value);
    Record {
        key,
        value,
        ..record
    }
}
