//! Maps of counts that omit zeros, so that an updated index equals a rebuilt one.

use std::{borrow::Borrow, collections::BTreeMap};

pub(super) fn decrement<K: Borrow<Q> + Ord, Q: Ord + ?Sized>(
    counts: &mut BTreeMap<K, usize>,
    of: &Q,
) {
    let count = counts.get_mut(of).expect("counted on insertion");
    *count -= 1;
    if *count == 0 {
        counts.remove(of);
    }
}
