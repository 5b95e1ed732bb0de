//! The set of live keys. Each key is stored only in its record, since keys dominate memory use.

use std::{borrow::Borrow, cmp::Ordering};

use super::Record;

/// A key's latest version, ordered by key.
#[derive(Clone, Debug)]
pub(super) struct Live(pub(super) Record);

impl Borrow<[u8]> for Live {
    fn borrow(&self) -> &[u8] {
        &self.0.key
    }
}

impl Ord for Live {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key.cmp(&other.0.key)
    }
}

impl PartialOrd for Live {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

// Compares only keys, to be consistent with `Ord`.
impl PartialEq for Live {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Live {}
