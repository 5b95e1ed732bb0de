//! Ordered collections of numbers that are mostly consecutive, such as those of jobs.
//!
//! Each block of 64 numbers has one entry in a B-tree, with a bit for each number. So the tree is
//! shallow, it rarely changes, and an item's position within its block follows from its number.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    mem,
    ops::RangeInclusive,
};

/// The numbers in a block.
pub(crate) const BLOCK: u64 = u64::BITS as u64;

/// A number, alone or within a series.
pub trait Number: Ord + Copy {
    /// The first number of its block, and its offset from that.
    fn split(self) -> (Self, u32);

    /// The number at this offset from the first of a block.
    fn at(self, offset: u32) -> Self;
}

impl Number for u64 {
    fn split(self) -> (Self, u32) {
        (self - self % BLOCK, (self % BLOCK) as u32)
    }

    fn at(self, offset: u32) -> Self {
        self + Self::from(offset)
    }
}

impl<Series: Ord + Copy> Number for (Series, u64) {
    fn split(self) -> (Self, u32) {
        let (first, offset) = self.1.split();
        ((self.0, first), offset)
    }

    fn at(self, offset: u32) -> Self {
        (self.0, self.1.at(offset))
    }
}

/// A set of offsets within a block. It iterates over them in order.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Offsets(u64);

impl Offsets {
    fn contains(self, offset: u32) -> bool {
        self.0 >> offset & 1 == 1
    }

    /// How many offsets are lower.
    fn rank(self, offset: u32) -> usize {
        (self.0 & !(u64::MAX << offset)).count_ones() as usize
    }

    fn toggle(&mut self, offset: u32) {
        self.0 ^= 1 << offset;
    }

    fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn within(self, from: u32, to: u32) -> Self {
        Self(self.0 & u64::MAX << from & u64::MAX >> (u64::BITS - 1 - to))
    }
}

impl Iterator for Offsets {
    type Item = u32;

    fn next(&mut self) -> Option<u32> {
        let lowest = (!self.is_empty()).then(|| self.0.trailing_zeros())?;
        self.toggle(lowest);
        Some(lowest)
    }
}

impl DoubleEndedIterator for Offsets {
    fn next_back(&mut self) -> Option<u32> {
        let highest = self.0.checked_ilog2()?;
        self.toggle(highest);
        Some(highest)
    }
}

/// A set of numbers. Consecutive ones take less than a byte each.
#[derive(Clone, Debug, PartialEq)]
pub struct NumberSet<N = u64> {
    /// No block is empty.
    blocks: BTreeMap<N, Offsets>,
    len: usize,
}

impl<N: Number> NumberSet<N> {
    /// How many numbers it has.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no numbers.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds a number, unless it is present.
    pub fn insert(&mut self, number: N) {
        let (first, offset) = number.split();
        let block = self.blocks.entry(first).or_default();
        if !block.contains(offset) {
            block.toggle(offset);
            self.len += 1;
        }
    }

    /// Removes a number, if it is present.
    pub fn remove(&mut self, number: N) {
        let (first, offset) = number.split();
        if let Some(block) = self.blocks.get_mut(&first).filter(|it| it.contains(offset)) {
            block.toggle(offset);
            self.len -= 1;
            if block.is_empty() {
                self.blocks.remove(&first);
            }
        }
    }

    /// Whether it has this number.
    pub fn contains(&self, number: N) -> bool {
        let (first, offset) = number.split();
        self.blocks
            .get(&first)
            .is_some_and(|it| it.contains(offset))
    }

    /// The numbers that `other` lacks, in order. Takes one step per block, and one per result.
    pub fn difference(&self, other: &Self) -> impl Iterator<Item = N> {
        self.blocks.iter().flat_map(|(first, block)| {
            let theirs = other.blocks.get(first).map_or(0, |it| it.0);
            Offsets(block.0 & !theirs).map(|offset| first.at(offset))
        })
    }

    /// All numbers, in order.
    pub fn iter(&self) -> impl Iterator<Item = N> {
        let blocks = self.blocks.iter();
        blocks.flat_map(|(first, block)| block.map(|offset| first.at(offset)))
    }

    /// The numbers in a range, in order. The range may be inverted, and is then empty.
    pub fn range(&self, range: RangeInclusive<N>) -> impl DoubleEndedIterator<Item = N> {
        let ((lowest, from), (highest, to)) = (range.start().split(), range.end().split());
        let blocks = (lowest <= highest).then(|| self.blocks.range(lowest..=highest));
        blocks
            .into_iter()
            .flatten()
            .flat_map(move |(first, block)| {
                let from = if *first == lowest { from } else { 0 };
                let to = if *first == highest { to } else { u64::BITS - 1 };
                block.within(from, to).map(|offset| first.at(offset))
            })
    }
}

impl<N> Default for NumberSet<N> {
    fn default() -> Self {
        Self {
            blocks: BTreeMap::new(),
            len: 0,
        }
    }
}

/// Items by number. Consecutive ones take no more memory than in an array.
#[derive(Clone, Debug, PartialEq)]
pub struct NumberMap<T, N = u64> {
    /// No block is empty.
    blocks: BTreeMap<N, Block<T>>,
    len: usize,
}

#[derive(Clone, Debug, PartialEq)]
struct Block<T> {
    offsets: Offsets,
    /// One per offset. Most are added at the back and removed at the front.
    items: VecDeque<T>,
}

impl<T> Block<T> {
    fn position(&self, offset: u32) -> Option<usize> {
        let offsets = self.offsets;
        offsets.contains(offset).then(|| offsets.rank(offset))
    }

    fn insert(&mut self, offset: u32, item: T) -> Option<T> {
        let at = self.offsets.rank(offset);
        if self.offsets.contains(offset) {
            return Some(mem::replace(&mut self.items[at], item));
        }
        self.offsets.toggle(offset);
        match self.items.len() {
            // Allocate for the first item only, since it may stay alone in its block.
            0 => self.items.reserve_exact(1),
            len if len < self.items.capacity() => {}
            len => self
                .items
                .reserve_exact(len.max(3).min(BLOCK as usize - len)),
        }
        if at == self.items.len() {
            self.items.push_back(item);
        } else {
            self.items.insert(at, item);
        }
        None
    }

    fn remove(&mut self, offset: u32) -> Option<T> {
        let item = match self.position(offset)? {
            0 => self.items.pop_front(),
            at => self.items.remove(at),
        };
        self.offsets.toggle(offset);
        let len = self.items.len();
        if len > 0 && self.items.capacity() > 4 * len + 2 {
            // Unlike `shrink_to_fit`, this makes the allocator release the memory.
            let mut exact = VecDeque::with_capacity(len);
            exact.append(&mut self.items);
            self.items = exact;
        }
        item
    }
}

impl<T, N: Number> NumberMap<T, N> {
    /// The number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The item with this number.
    pub fn get(&self, number: N) -> Option<&T> {
        let (first, offset) = number.split();
        let block = self.blocks.get(&first)?;
        block.items.get(block.position(offset)?)
    }

    /// The item with this number, for changing it.
    pub fn get_mut(&mut self, number: N) -> Option<&mut T> {
        let (first, offset) = number.split();
        let block = self.blocks.get_mut(&first)?;
        block.items.get_mut(block.position(offset)?)
    }

    /// Adds an item. Returns the one that it replaces.
    pub fn insert(&mut self, number: N, item: T) -> Option<T> {
        let (first, offset) = number.split();
        let block = self.blocks.entry(first).or_insert_with(|| Block {
            offsets: Offsets::default(),
            items: VecDeque::new(),
        });
        let replaced = block.insert(offset, item);
        self.len += usize::from(replaced.is_none());
        replaced
    }

    /// Removes the item with this number, and returns it.
    pub fn remove(&mut self, number: N) -> Option<T> {
        let (first, offset) = number.split();
        let Entry::Occupied(mut block) = self.blocks.entry(first) else {
            return None;
        };
        let item = block.get_mut().remove(offset)?;
        self.len -= 1;
        if block.get().offsets.is_empty() {
            block.remove();
        }
        Some(item)
    }

    /// The numbers of all items.
    pub fn numbers(&self) -> NumberSet<N> {
        let blocks = self.blocks.iter().map(|(first, it)| (*first, it.offsets));
        NumberSet {
            blocks: blocks.collect(),
            len: self.len,
        }
    }

    /// The highest number.
    pub fn last_number(&self) -> Option<N> {
        let (first, block) = self.blocks.last_key_value()?;
        Some(first.at(block.offsets.0.checked_ilog2()?))
    }

    /// The items from this number on, in order, with their numbers.
    pub(crate) fn entries_from(&self, number: N) -> impl Iterator<Item = (N, &T)> {
        let blocks = self.blocks.range(number.split().0..);
        let all = blocks.flat_map(|(first, block)| {
            let numbers = block.offsets.map(|offset| first.at(offset));
            numbers.zip(&block.items)
        });
        all.skip_while(move |(it, _)| *it < number)
    }

    /// The items from this number on, in order.
    pub fn starting_at(&self, number: N) -> impl Iterator<Item = &T> + use<'_, T, N> {
        let (lowest, offset) = number.split();
        let blocks = self.blocks.range(lowest..);
        blocks.flat_map(move |(first, block)| {
            let skipped = if *first == lowest { offset } else { 0 };
            block.items.range(block.offsets.rank(skipped)..)
        })
    }
}

impl<T, N> Default for NumberMap<T, N> {
    fn default() -> Self {
        Self {
            blocks: BTreeMap::new(),
            len: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn number() -> impl Strategy<Value = u64> {
        prop_oneof![0..300_u64, u64::MAX - 100..=u64::MAX]
    }

    proptest! {
        #[test]
        fn they_behave_like_a_b_tree(
            // Each step inserts or removes a run of numbers, and then reads a range.
            steps in vec((any::<bool>(), number(), 0..80_u64, number(), number()), 0..40),
        ) {
            let (mut set, mut map) = (NumberSet::default(), NumberMap::default());
            let mut model = BTreeMap::new();
            for (step, (inserts, start, count, from, to)) in (1..).zip(steps) {
                for number in start..=start.saturating_add(count) {
                    assert_eq!(map.get(number), model.get(&number));
                    assert_eq!(map.get_mut(number), model.get_mut(&number));
                    if inserts {
                        set.insert(number);
                        assert_eq!(map.insert(number, step), model.insert(number, step));
                    } else {
                        set.remove(number);
                        assert_eq!(map.remove(number), model.remove(&number));
                    }
                }
                let within = model.keys().copied().filter(|it| (from..=to).contains(it));
                assert!(set.range(from..=to).eq(within.clone()));
                assert!(set.range(from..=to).rev().eq(within.rev()));
                assert!(set.iter().eq(model.keys().copied()));
                assert!(map.starting_at(from).eq(model.range(from..).map(|(_, it)| it)));
                assert!(map.entries_from(from).eq(model.range(from..).map(|(n, it)| (*n, it))));
                assert_eq!(map.last_number(), model.keys().next_back().copied());
                assert_eq!(map.numbers(), set);
                assert_eq!(set.contains(from), model.contains_key(&from));
                let mut inner = NumberSet::default();
                set.range(from..=to).for_each(|it| inner.insert(it));
                let outer = set.iter().filter(|it| !(from..=to).contains(it));
                assert!(set.difference(&inner).eq(outer));
                assert_eq!((set.len(), map.len()), (model.len(), model.len()));
            }
        }
    }

    #[test]
    fn removed_items_free_their_memory() {
        let capacity = |map: &NumberMap<u8>| -> usize {
            map.blocks.values().map(|it| it.items.capacity()).sum()
        };
        for per_block in [5, 8, 64] {
            let mut map = NumberMap::default();
            let numbers = (0..6_400).filter(|number| number % 64 < per_block);
            numbers.clone().for_each(|number| _ = map.insert(number, 0));
            assert!(capacity(&map) < 2 * map.len());
            let done = numbers.filter(|number| number % 64 != 3);
            done.for_each(|number| _ = map.remove(number));
            assert!(capacity(&map) <= 3 * map.len(), "{}", capacity(&map));
        }
    }
}
