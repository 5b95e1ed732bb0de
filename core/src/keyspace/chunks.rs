//! A queue that allocates and frees in chunks, so that its items never move.

use std::{
    collections::VecDeque,
    ops::{Index, Range},
};

/// The number of items in a chunk. Larger chunks need fewer allocations, but the first and the last
/// may be almost empty.
const CHUNK: u64 = 512;

/// A chunked queue. A plain ring buffer would move millions of items at once to grow.
///
/// Items have stable sequence numbers, starting at 0.
#[derive(Clone, Debug)]
pub(super) struct Chunks<T> {
    /// Each holds `CHUNK` items, except possibly the first and last.
    chunks: VecDeque<VecDeque<T>>,
    first: u64,
    /// The next item's number.
    next: u64,
}

impl<T> Chunks<T> {
    /// Adds an item and returns its number.
    pub(super) fn push(&mut self, item: T) -> u64 {
        let number = self.next;
        if number.is_multiple_of(CHUNK) {
            self.chunks
                .push_back(VecDeque::with_capacity(CHUNK as usize));
        }
        let last = self.chunks.back_mut().expect("a chunk was just added");
        last.push_back(item);
        self.next += 1;
        number
    }

    pub(super) fn len(&self) -> usize {
        (self.next - self.first) as usize
    }

    pub(super) fn first(&self) -> Option<&T> {
        self.chunks.front()?.front()
    }

    pub(super) fn last(&self) -> Option<&T> {
        self.chunks.back()?.back()
    }

    pub(super) fn numbers(&self) -> Range<u64> {
        self.first..self.next
    }

    pub(super) fn pop_first(&mut self) -> Option<T> {
        let first = self.chunks.front_mut()?.pop_front()?;
        self.first += 1;
        if self.first.is_multiple_of(CHUNK) {
            self.chunks.pop_front();
        }
        Some(first)
    }

    /// All items from the first for which `is_before` is false. It must partition the queue.
    pub(super) fn since(&self, is_before: impl Fn(&T) -> bool) -> impl Iterator<Item = &T> {
        let chunk = self
            .chunks
            .partition_point(|chunk| chunk.back().is_some_and(&is_before));
        let skipped = self
            .chunks
            .get(chunk)
            .map_or(0, |chunk| chunk.partition_point(is_before));
        self.chunks.range(chunk..).flatten().skip(skipped)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flatten()
    }
}

/// Indexes by sequence number. Panics if there is no such item.
impl<T> Index<u64> for Chunks<T> {
    type Output = T;

    fn index(&self, number: u64) -> &T {
        let chunk = number / CHUNK - self.first / CHUNK;
        let before = match chunk {
            0 => self.first,
            _ => number / CHUNK * CHUNK,
        };
        &self.chunks[chunk as usize][(number - before) as usize]
    }
}

impl<T> Default for Chunks<T> {
    fn default() -> Self {
        Self {
            chunks: VecDeque::new(),
            first: 0,
            next: 0,
        }
    }
}

impl<T> FromIterator<T> for Chunks<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut chunks = Self::default();
        for item in items {
            chunks.push(item);
        }
        chunks
    }
}

impl<T: PartialEq> PartialEq for Chunks<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_found_and_removed_in_order_across_chunks() {
        let mut chunks: Chunks<u64> = (0..4 * CHUNK + 1).collect();
        for from in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 4 * CHUNK, 4 * CHUNK + 1] {
            let since: Vec<_> = chunks.since(|item| *item < from).copied().collect();
            assert_eq!(since, (from..4 * CHUNK + 1).collect::<Vec<_>>());
        }
        for expected in 0..CHUNK + 7 {
            assert_eq!(chunks.first(), Some(&expected));
            assert_eq!(chunks.pop_first(), Some(expected));
        }
        assert_eq!(chunks.push(4 * CHUNK + 1), 4 * CHUNK + 1);
        for number in CHUNK + 7..4 * CHUNK + 2 {
            assert_eq!(chunks[number], number);
        }
        assert_eq!(chunks.len(), chunks.iter().count());
        // Dropped items do not affect equality.
        let same: Chunks<u64> = (CHUNK + 7..4 * CHUNK + 2).collect();
        assert_eq!(chunks, same);
        while chunks.pop_first().is_some() {}
        assert_eq!((chunks.first(), chunks.iter().count()), (None, 0));
        // Numbering continues in a chunk that has lost its first items.
        let number = chunks.push(9);
        assert_eq!((number, chunks[number]), (4 * CHUNK + 2, 9));
    }
}
