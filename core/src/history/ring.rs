//! A sequence of events, encoded in blocks. Copies and checkpoints share the full blocks, so
//! their cost does not depend on the number of events.

use std::{collections::VecDeque, iter};

use bytes::Bytes;
use memchr::memmem;
use prost::Message as _;

use super::Event;

/// A block is full once it has this size. Events are evicted by the block, so it is small next to a
/// category, while smaller ones would give each copy more handles to clone. Changing it needs a new
/// apply version.
const BLOCK_BYTES: usize = 16 << 10;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Ring {
    /// Oldest first.
    full: VecDeque<Bytes>,
    full_bytes: usize,
    newest: Vec<u8>,
    pub(super) complete_since_ms: u64,
}

impl Ring {
    pub(super) fn bytes(&self) -> usize {
        self.full_bytes + self.newest.len()
    }

    /// Appends encoded events.
    pub(super) fn push(&mut self, encoded: &[u8]) {
        self.newest.extend_from_slice(encoded);
        if self.newest.len() >= BLOCK_BYTES {
            self.full_bytes += self.newest.len();
            self.full.push_back(Bytes::copy_from_slice(&self.newest));
            self.newest.clear();
        }
    }

    /// The first event of the oldest full block.
    pub(super) fn oldest(&self) -> Option<Event> {
        let first = split(self.full.front()?).next().and_then(decode);
        Some(first.unwrap_or_default())
    }

    /// Drops the oldest full block.
    pub(super) fn drop_oldest(&mut self) {
        let oldest = self.full.pop_front().unwrap_or_default();
        self.full_bytes -= oldest.len();
        let last = split(&oldest).last().and_then(decode);
        let dropped_ms = last.map_or(0, |event| event.time_ms);
        self.complete_since_ms = self.complete_since_ms.max(dropped_ms);
    }

    /// All blocks, oldest first.
    pub(super) fn blocks(&self) -> impl Iterator<Item = Bytes> {
        let newest = (!self.newest.is_empty()).then(|| Bytes::copy_from_slice(&self.newest));
        self.full.iter().cloned().chain(newest)
    }

    /// Appends one of those blocks. `None` unless it consists of whole events.
    pub(super) fn restore(&mut self, block: &[u8]) -> Option<()> {
        let framed = |event: &[u8]| prost::length_delimiter_len(event.len()) + event.len();
        let is_whole = split(block).map(framed).sum::<usize>() == block.len();
        is_whole.then(|| self.push(block))
    }

    pub(super) fn newest_first<'a>(
        &'a self,
        before: u64,
        needle: &'a [u8],
    ) -> impl Iterator<Item = Event> + 'a {
        let is_earlier = move |event: &Event| event.number < before;
        let has_needle = move |bytes: &&[u8]| memmem::find(bytes, needle).is_some();
        let full = self.full.iter().rev().map(|block| &block[..]);
        iter::once(&self.newest[..])
            .chain(full)
            .filter(has_needle)
            .filter(move |block| split(block).next().and_then(decode).iter().any(is_earlier))
            .flat_map(|block| Vec::from_iter(split(block)).into_iter().rev())
            .filter(has_needle)
            .filter_map(decode)
            .filter(is_earlier)
    }
}

/// The encoded events of a block, oldest first.
fn split(mut block: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let length = prost::decode_length_delimiter(&mut block).ok()?;
        block.split_off(..length)
    })
}

fn decode(encoded: &[u8]) -> Option<Event> {
    Event::decode(encoded).ok()
}
