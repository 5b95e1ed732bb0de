//! The keys and values of a configuration, and which of its keys stand for lists.
//!
//! The list `admins: [ann, bob]` becomes the keys `admins/0` and `admins/1`. If it had three items
//! before, an import must delete `admins/2`. But a file that only sets the key `admins/0` must not, so
//! the keys alone do not say enough.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    ops::{Deref, DerefMut},
};

use bytes::Bytes;

use crate::kv::keys::KeyRange;

/// Keys, relative to a prefix, with their values. Use it as a [`BTreeMap`], or convert one with
/// `.into()`.
///
/// The entries of a [parsed](super::Format::parse) file also remember where it had lists, so that an
/// import replaces those as a whole. That plays no part in comparisons.
#[derive(Clone, Debug, Default, Eq)]
pub struct Entries {
    values: BTreeMap<Bytes, Bytes>,
    pub(super) lists: BTreeSet<Bytes>,
}

impl Entries {
    /// Creates a map without entries.
    pub fn new() -> Entries {
        Entries::default()
    }

    pub(super) fn with_prefix(&self, prefix: &[u8]) -> Entries {
        let full = |key: &Bytes| Bytes::from([prefix, key].concat());
        let values = self.iter().map(|(key, value)| (full(key), value.clone()));
        Entries {
            values: values.collect(),
            lists: self.lists.iter().map(full).collect(),
        }
    }

    /// For each list, a range with all the keys that it can have had.
    pub(super) fn list_ranges(&self) -> impl Iterator<Item = KeyRange> {
        // The colon follows the digits.
        let range = |list: &Bytes| KeyRange::between(list.clone(), [list, &b"/:"[..]].concat());
        self.lists.iter().map(range)
    }

    /// Whether a stored key belongs to an earlier version of one of the lists.
    pub(super) fn replaces(&self, key: &[u8]) -> bool {
        let is_item = |slash: usize| {
            let mut index = key[slash + 1..]
                .iter()
                .take_while(|it| **it != b'/')
                .peekable();
            self.lists.contains(&key[..slash])
                && index.peek().is_some()
                && index.all(u8::is_ascii_digit)
        };
        self.lists.contains(key) || (0..key.len()).any(|at| key[at] == b'/' && is_item(at))
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Entries) -> bool {
        self.values == other.values
    }
}

impl Deref for Entries {
    type Target = BTreeMap<Bytes, Bytes>;

    fn deref(&self) -> &Self::Target {
        &self.values
    }
}

impl DerefMut for Entries {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.values
    }
}

impl From<BTreeMap<Bytes, Bytes>> for Entries {
    fn from(values: BTreeMap<Bytes, Bytes>) -> Entries {
        let lists = BTreeSet::new();
        Entries { values, lists }
    }
}

impl<const N: usize> From<[(Bytes, Bytes); N]> for Entries {
    fn from(pairs: [(Bytes, Bytes); N]) -> Entries {
        BTreeMap::from(pairs).into()
    }
}

impl FromIterator<(Bytes, Bytes)> for Entries {
    fn from_iter<I: IntoIterator<Item = (Bytes, Bytes)>>(pairs: I) -> Entries {
        BTreeMap::from_iter(pairs).into()
    }
}

impl IntoIterator for Entries {
    type Item = (Bytes, Bytes);
    type IntoIter = btree_map::IntoIter<Bytes, Bytes>;

    fn into_iter(self) -> Self::IntoIter {
        self.values.into_iter()
    }
}

impl<'a> IntoIterator for &'a Entries {
    type Item = (&'a Bytes, &'a Bytes);
    type IntoIter = btree_map::Iter<'a, Bytes, Bytes>;

    fn into_iter(self) -> Self::IntoIter {
        self.values.iter()
    }
}
