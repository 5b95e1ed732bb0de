//! Lists keys as a tree, or searches them, with bounded work.
//!
//! Unlike a range, a listing counts nothing, and skips folders and unreadable ranges with one seek.

use std::ops::Bound;

use bytes::Bytes;

use crate::{
    auth::Permit,
    keyspace::{KeyRange, Keyspace, RESERVED_PREFIX, Record},
    limits,
};

/// Searching this many bytes of a key costs about as much as visiting a key.
const BYTES_PER_STEP: usize = 64;

/// Selects keys.
#[derive(Clone, Debug, Default)]
pub struct Browse {
    /// The prefix of the keys. Internal keys are listed only if it is among them.
    pub prefix: Bytes,
    /// The first key to consider.
    pub from: Bytes,
    /// Whether keys with a further `/` after the prefix are grouped into folders.
    pub has_folders: bool,
    /// Text that the keys must contain, ignoring ASCII case.
    pub contains: Bytes,
    /// The maximum number of entries.
    pub limit: usize,
}

/// A listed key or folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The prefix of one or more readable keys, ending with `/`.
    Folder(Bytes),
    /// A key.
    Key(Record),
}

/// A page of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// Sorted by key.
    pub entries: Vec<Entry>,
    /// The `from` of the next page, if there may be one. It reveals no unreadable key.
    pub next: Option<Bytes>,
    /// The work done, in key lookups.
    pub(crate) steps: usize,
}

impl Browse {
    pub(crate) fn read(&self, keyspace: &Keyspace, reader: &Permit<'_>) -> Listing {
        let mut listing = Listing::default();
        let mut from = Some(self.from.clone().max(self.prefix.clone()));
        while let Some((start, end)) = from.and_then(|from| reader.readable_from(&from)) {
            if !start.starts_with(&self.prefix) {
                break;
            }
            if listing.steps >= limits::READ_STEPS_MAX {
                listing.next = Some(start);
                break;
            }
            listing.steps += limits::READ_STEPS_EACH;
            from = self.scan(keyspace, start, end, &mut listing);
        }
        listing
    }

    /// Lists keys of a readable range until it must seek. Returns where to, unless the page is done.
    fn scan(
        &self,
        keyspace: &Keyspace,
        start: Bytes,
        end: Option<Bytes>,
        listing: &mut Listing,
    ) -> Option<Bytes> {
        let range = KeyRange::prefix(&self.prefix).from(start);
        for record in keyspace.range(&range, None) {
            let key = &record.key;
            if end.as_ref().is_some_and(|end| key >= end) {
                return end;
            }
            if key.starts_with(RESERVED_PREFIX) && !self.prefix.starts_with(RESERVED_PREFIX) {
                return behind(RESERVED_PREFIX);
            }
            if listing.entries.len() >= self.limit || listing.steps >= limits::READ_STEPS_MAX {
                listing.next = Some(key.clone());
                return None;
            }
            listing.steps += 1 + key.len() / BYTES_PER_STEP;
            if let Some(folder) = self.folder_of(key) {
                let behind = behind(&folder);
                listing.entries.push(Entry::Folder(folder));
                return behind;
            }
            if self.matches(key) {
                listing.entries.push(Entry::Key(record.clone()));
            }
        }
        None
    }

    fn folder_of(&self, key: &Bytes) -> Option<Bytes> {
        let rest = key.get(self.prefix.len()..).filter(|_| self.has_folders)?;
        let slash = rest.iter().position(|byte| *byte == b'/')?;
        Some(key.slice(..=self.prefix.len() + slash))
    }

    fn matches(&self, key: &[u8]) -> bool {
        let is_wanted = |part: &[u8]| part.eq_ignore_ascii_case(&self.contains);
        self.contains.is_empty() || key.windows(self.contains.len()).any(is_wanted)
    }
}

/// The first key after all those with this prefix.
fn behind(prefix: &[u8]) -> Option<Bytes> {
    match KeyRange::prefix(prefix).end() {
        Bound::Excluded(end) => Some(end.clone()),
        Bound::Included(_) | Bound::Unbounded => None,
    }
}
