//! Maps of counts that omit zeros, so that an updated index equals a rebuilt one.

use std::collections::{BTreeMap, btree_map::Entry};

pub(super) fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, of: K) {
    match counts.entry(of) {
        Entry::Occupied(count) if *count.get() == 1 => drop(count.remove()),
        Entry::Occupied(mut count) => *count.get_mut() -= 1,
        Entry::Vacant(_) => unreachable!("counted on insertion"),
    }
}
