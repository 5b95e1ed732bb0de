//! An ordered collection of items with keys, in which numbered keys are addressed directly.
//!
//! A *numbered* key is a short prefix without a zero byte, followed by 8 bytes that start with one:
//! a big-endian number, as in the records of jobs. Such keys sort by prefix and then by number, so
//! finding one compares no bytes.

use std::ops::{Bound, Deref, RangeBounds};

use bytes::Bytes;

use super::merge_by;
use crate::{
    dense::{DenseMap, Keyed},
    numbered::NumberMap,
};

const PREFIX_BYTES_MAX: usize = size_of::<u128>();

/// A numbered key: its prefix, padded with zeros, and its number.
pub(super) type Address = (u128, u64);

/// Items with distinct keys, in key order.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct KeyMap<T: Keyed<Key = Bytes>> {
    pub(super) numbered: NumberMap<T, Address>,
    others: DenseMap<T>,
}

impl<T: Keyed<Key = Bytes>> KeyMap<T> {
    pub(super) fn len(&self) -> usize {
        self.numbered.len() + self.others.len()
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&T> {
        match address(key) {
            Some(address) => self.numbered.get(address),
            None => self.others.get(key),
        }
    }

    /// Returns the item that it replaces.
    pub(super) fn insert(&mut self, item: T) -> Option<T> {
        match address(item.key()) {
            Some(address) => self.numbered.insert(address, item),
            None => self.others.insert(item),
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<T> {
        match address(key) {
            Some(address) => self.numbered.remove(address),
            None => self.others.remove(key),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.range(Bound::Unbounded, Bound::Unbounded)
    }

    /// The items between two bounds, in order.
    pub(super) fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> impl Iterator<Item = &T> {
        let numbered = within(from, to, |start| self.numbered.starting_at(start));
        let others = self.others.range(from, to);
        merge_by(others, numbered, |item| T::key(item), |item, _| item)
    }
}

/// The items with numbered keys between two bounds. `starting_at` lists them in order, from an address
/// or a little before it.
pub(super) fn within<T: Keyed<Key = Bytes>, I: Iterator<Item: Deref<Target = T>>>(
    from: Bound<&[u8]>,
    to: Bound<&[u8]>,
    starting_at: impl FnOnce(Address) -> I,
) -> impl Iterator<Item = I::Item> {
    let start = match from {
        Bound::Included(key) | Bound::Excluded(key) => address_near(key),
        Bound::Unbounded => (0, 0),
    };
    starting_at(start)
        .skip_while(move |item| !contains((from, Bound::Unbounded), T::key(item)))
        .take_while(move |item| contains((Bound::Unbounded, to), T::key(item)))
}

fn contains(bounds: (Bound<&[u8]>, Bound<&[u8]>), key: &[u8]) -> bool {
    RangeBounds::<[u8]>::contains(&bounds, key)
}

/// Inlined, since callers often know the prefix at compile time.
#[inline(always)]
pub(super) fn address(key: &[u8]) -> Option<Address> {
    let (prefix, number @ [0, ..]) = key.split_last_chunk::<8>()? else {
        return None;
    };
    let mut bytes = [0; PREFIX_BYTES_MAX];
    bytes.get_mut(..prefix.len())?.copy_from_slice(prefix);
    let text_bytes: u8 = bytes.iter().map(|byte| u8::from(*byte != 0)).sum();
    (usize::from(text_bytes) == prefix.len())
        .then(|| (u128::from_be_bytes(bytes), u64::from_be_bytes(*number)))
}

/// An address such that all numbered keys below it are below `key`, and at most one other is.
fn address_near(key: &[u8]) -> Address {
    let (prefix, number) = key.split_at(memchr::memchr(0, key).unwrap_or(key.len()));
    let number = match prefix.len() {
        ..=PREFIX_BYTES_MAX => u64::from_be_bytes(padded(number)),
        _ => u64::MAX,
    };
    (u128::from_be_bytes(padded(prefix)), number)
}

/// The first bytes, followed by zeros if there are too few.
fn padded<const LEN: usize>(bytes: &[u8]) -> [u8; LEN] {
    let mut padded = [0; LEN];
    let len = bytes.len().min(LEN);
    padded[..len].copy_from_slice(&bytes[..len]);
    padded
}

impl<T: Keyed<Key = Bytes>> Default for KeyMap<T> {
    fn default() -> Self {
        Self {
            numbered: NumberMap::default(),
            others: DenseMap::default(),
        }
    }
}

impl<T: Keyed<Key = Bytes>> From<Vec<T>> for KeyMap<T> {
    /// Takes O(n) time if the items are sorted. Of items with equal keys, the first is kept.
    fn from(mut items: Vec<T>) -> Self {
        let mut numbered = NumberMap::default();
        for item in items.extract_if(.., |item| address(item.key()).is_some()) {
            if let Some(address) = address(item.key()).filter(|it| numbered.get(*it).is_none()) {
                numbered.insert(address, item);
            }
        }
        Self {
            numbered,
            others: items.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    /// Numbered keys, and others that differ from them by little.
    fn key() -> impl Strategy<Value = Bytes> {
        let (longest, too_long) = ("0123456789abcdef", "0123456789abcdefg");
        let prefix = select(vec!["", "a", "a/", "a/b", "a\0", "b", longest, too_long]);
        let number = select(vec![
            0_u64,
            1,
            63,
            64,
            256,
            (1 << 56) - 1,
            1 << 56,
            u64::MAX,
        ]);
        let length = select(vec![0, 1, 7, 8, 8, 8, 8, 9]);
        (prefix, number, length).prop_map(|(prefix, number, length)| {
            let rest = [&number.to_be_bytes()[..], &[0]].concat();
            [prefix.as_bytes(), &rest[..length]].concat().into()
        })
    }

    fn bound() -> impl Strategy<Value = Bound<Bytes>> {
        prop_oneof![
            Just(Bound::Unbounded),
            key().prop_map(Bound::Included),
            key().prop_map(Bound::Excluded)
        ]
    }

    fn borrowed(bound: &Bound<Bytes>) -> Bound<&[u8]> {
        bound.as_ref().map(|key| &key[..])
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_b_tree(
            first in vec(key(), 0..200),
            steps in vec((any::<bool>(), key(), bound(), bound()), 0..100),
        ) {
            let first = Vec::from_iter(first.into_iter().zip(1_000..));
            let mut model = BTreeMap::from_iter(first.iter().cloned().rev());
            let mut map = KeyMap::from(first);
            for (step, (inserts, key, from, to)) in (0..).zip(steps) {
                assert_eq!(map.get(&key).map(|it| &it.1), model.get(&key));
                let (found, expected) = if inserts {
                    (map.insert((key.clone(), step)), model.insert(key, step))
                } else {
                    (map.remove(&key), model.remove(&key))
                };
                assert_eq!(found.map(|it| it.1), expected);
                let bounds = (borrowed(&from), borrowed(&to));
                let all = model.iter().map(|(key, value)| (key.clone(), *value));
                let expected = all.clone().filter(|(key, _)| contains(bounds, key));
                assert!(map.range(bounds.0, bounds.1).cloned().eq(expected));
                assert!(map.iter().cloned().eq(all));
                assert_eq!(map.len(), model.len());
            }
        }
    }
}
