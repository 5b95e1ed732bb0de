//! An ordered collection for millions of large items.
//!
//! A B-tree that is filled in key order, as by job numbers, leaves almost half of each node empty.
//! Here the tree holds short vectors, which have little spare capacity.

use std::{
    borrow::Borrow,
    collections::BTreeMap,
    iter, mem,
    ops::Bound::{self, Excluded, Included, Unbounded},
};

/// Longer chunks save little more memory, and make insertions slower. Keys that are written in order
/// leave chunks of half this size, and 17 records almost fill one of the allocator's size classes.
const CHUNK_MAX: usize = 34;
/// A chunk grows by this many items at a time. Doubling would leave the spare capacity that this
/// collection exists to avoid, and growing by one would reallocate at every insertion.
const GROWTH: usize = 4;

/// An item that contains its key.
pub trait Keyed {
    /// Should be cheap to clone.
    type Key: Ord + Clone;

    /// The key.
    fn key(&self) -> &Self::Key;
}

impl<K: Ord + Clone, V> Keyed for (K, V) {
    type Key = K;

    fn key(&self) -> &K {
        &self.0
    }
}

/// Items with distinct keys, in key order. Lookups and changes take O(log n) time.
#[derive(Clone, Debug)]
pub struct DenseMap<T: Keyed> {
    /// No chunk is empty. Its items are at or above its key, and below the next chunk's.
    chunks: BTreeMap<T::Key, Vec<T>>,
    len: usize,
}

impl<T: Keyed> DenseMap<T> {
    /// The number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The item with this key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&T>
    where
        T::Key: Borrow<Q>,
    {
        let (_, chunk) = match self.chunks.len() {
            1 => self.chunks.first_key_value(),
            _ => self.chunks.range(up_to(key)).next_back(),
        }?;
        Some(&chunk[search(chunk, key).ok()?])
    }

    /// Adds an item. Returns the one that it replaces.
    pub fn insert(&mut self, item: T) -> Option<T> {
        let Some((_, chunk)) = self.chunks.range_mut(up_to(item.key())).next_back() else {
            // The new item is the lowest, so the first chunk needs its key.
            let first = self.chunks.pop_first().map(|(_, chunk)| chunk);
            self.chunks
                .insert(item.key().clone(), first.unwrap_or_default());
            return self.insert(item);
        };
        let at = match search(chunk, item.key()) {
            Ok(at) => return Some(mem::replace(&mut chunk[at], item)),
            Err(at) => at,
        };
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(GROWTH);
        }
        chunk.insert(at, item);
        self.len += 1;
        if chunk.len() >= CHUNK_MAX {
            let upper = chunk.split_off(CHUNK_MAX / 2);
            // Unlike `shrink_to_fit`, this makes the allocator release the memory.
            *chunk = reallocated(chunk);
            self.chunks.insert(upper[0].key().clone(), upper);
        }
        None
    }

    /// Removes the item with this key, and returns it.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<T>
    where
        T::Key: Borrow<Q>,
    {
        let (lowest, chunk) = self.chunks.range_mut(up_to(key)).next_back()?;
        let at = search(chunk, key).ok()?;
        let item = chunk.remove(at);
        self.len -= 1;
        if chunk.is_empty() {
            let lowest = lowest.clone();
            self.chunks.remove::<T::Key>(&lowest);
        } else if chunk.capacity() > 2 * chunk.len() + GROWTH {
            *chunk = reallocated(chunk);
        }
        Some(item)
    }

    /// All items, in order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.values().flatten()
    }

    /// The items between two bounds, in order.
    pub fn range<Q: Ord + ?Sized>(&self, from: Bound<&Q>, to: Bound<&Q>) -> impl Iterator<Item = &T>
    where
        T::Key: Borrow<Q>,
    {
        let (first, after) = match from {
            Included(key) | Excluded(key) => {
                let chunk = self.chunks.range(up_to(key)).next_back();
                let chunk = chunk.map_or(&[][..], |(_, chunk)| chunk);
                let is_excluded = matches!(from, Excluded(_));
                let at =
                    search(chunk, key).map_or_else(|at| at, |at| at + usize::from(is_excluded));
                (&chunk[at..], Excluded(key))
            }
            Unbounded => (&[][..], Unbounded),
        };
        // Most ranges end in their first chunk, and need no second search.
        let others = iter::once_with(move || self.chunks.range((after, Unbounded))).flatten();
        let mut chunks = iter::once(first).chain(others.map(|(_, chunk)| &chunk[..]));
        let is_within = move |item: &T| match to {
            Included(end) => item.key().borrow() <= end,
            Excluded(end) => item.key().borrow() < end,
            Unbounded => true,
        };
        let mut has_ended = false;
        let within = iter::from_fn(move || {
            let chunk = (!has_ended).then(|| chunks.next())??;
            has_ended = chunk.last().is_some_and(|last| !is_within(last));
            Some(if has_ended {
                &chunk[..chunk.partition_point(is_within)]
            } else {
                chunk
            })
        });
        within.flatten()
    }
}

fn up_to<Q: ?Sized>(key: &Q) -> (Bound<&Q>, Bound<&Q>) {
    (Unbounded, Included(key))
}

fn search<T: Keyed<Key: Borrow<Q>>, Q: Ord + ?Sized>(chunk: &[T], key: &Q) -> Result<usize, usize> {
    chunk.binary_search_by(|item| item.key().borrow().cmp(key))
}

/// Moves the items to a vector without spare capacity.
fn reallocated<T>(chunk: &mut Vec<T>) -> Vec<T> {
    let mut exact = Vec::with_capacity(chunk.len());
    exact.append(chunk);
    exact
}

impl<T: Keyed> Default for DenseMap<T> {
    fn default() -> Self {
        Self {
            chunks: BTreeMap::new(),
            len: 0,
        }
    }
}

impl<T: Keyed + PartialEq> PartialEq for DenseMap<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Keyed> From<Vec<T>> for DenseMap<T> {
    /// Takes O(n) time if the items are sorted. Of items with equal keys, the first is kept.
    fn from(mut items: Vec<T>) -> Self {
        items.sort_by(|a, b| a.key().cmp(b.key()));
        items.dedup_by(|a, b| a.key() == b.key());
        let len = items.len();
        let mut items = items.into_iter();
        let chunks = iter::from_fn(|| {
            let chunk = Vec::from_iter(items.by_ref().take(CHUNK_MAX / 2));
            Some((chunk.first()?.key().clone(), chunk))
        });
        let chunks = chunks.collect();
        Self { chunks, len }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds as _;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn bound() -> impl Strategy<Value = Bound<u8>> {
        let key = any::<u8>;
        prop_oneof![
            Just(Unbounded),
            key().prop_map(Included),
            key().prop_map(Excluded)
        ]
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_b_tree(
            first in vec(any::<u8>(), 0..100),
            // Each step inserts or removes a run of keys, and then reads a range.
            steps in vec((any::<bool>(), any::<u8>(), 1..60u8, bound(), bound()), 0..60),
        ) {
            let first = Vec::from_iter(first.into_iter().map(|key| (key, 0)));
            let mut model = BTreeMap::from_iter(first.clone());
            let mut dense = DenseMap::from(first);
            for (step, (inserts, start, count, from, to)) in (1..).zip(steps) {
                for key in start..=start.saturating_add(count) {
                    assert_eq!(dense.get(&key).map(|it| &it.1), model.get(&key));
                    let (found, expected) = if inserts {
                        (dense.insert((key, step)), model.insert(key, step))
                    } else {
                        (dense.remove(&key), model.remove(&key))
                    };
                    assert_eq!(found.map(|it| it.1), expected);
                }
                let all = model.iter().map(|(key, value)| (*key, *value));
                let expected = all.clone().filter(|(key, _)| (from, to).contains(key));
                assert!(dense.range(from.as_ref(), to.as_ref()).copied().eq(expected));
                assert!(dense.iter().copied().eq(all));
                assert_eq!(dense.len(), model.len());
            }
        }
    }

    #[test]
    fn little_capacity_is_wasted_in_any_order() {
        let orders: [fn(u16) -> u16; 3] = [|n| n, |n| u16::MAX - n, |n| n.wrapping_mul(40_503)];
        for order in orders {
            let mut dense = DenseMap::default();
            for n in 0..10_000 {
                dense.insert((order(n), ()));
            }
            let capacity: usize = dense.chunks.values().map(Vec::capacity).sum();
            assert!(capacity < 11_000, "{capacity}");
            assert!(dense.chunks.len() <= 10_000 / (CHUNK_MAX / 2));
        }
    }
}
