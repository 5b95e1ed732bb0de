//! Buffers a command's writes on top of the keyspace.

use bytes::Bytes;
use prost::Message;

use super::{Change, KeyRange, Keyspace, Record, copy, key_map::KeyMap, merge_by};
use crate::ids::{Revision, SessionId};

/// Up to this many changes are searched without an index. Most commands have no more, and for so
/// few, a linear search is cheaper than building one.
const SCANNED_MAX: usize = 8;

/// The keyspace plus a command's writes, which are visible to its reads and committed atomically.
#[derive(Debug)]
pub struct Overlay<'a> {
    base: &'a Keyspace,
    /// The revision of this command's writes.
    revision: Revision,
    changes: Vec<Change>,
    /// The position of the last change of each changed key, once there are many changes.
    newest: Option<Box<KeyMap<(Bytes, usize)>>>,
    has_repeats: bool,
    /// What a client's deletes removed, for the history.
    pub(crate) deleted_ranges: Vec<DeletedRange>,
}

/// A key or range, in wire format, from which one operation deleted `count` keys.
#[derive(Debug, PartialEq)]
pub(crate) struct DeletedRange {
    pub(crate) key: Bytes,
    pub(crate) end: Bytes,
    pub(crate) count: usize,
}

/// An overlay's writes.
#[derive(Debug)]
pub struct Writes {
    changes: Vec<Change>,
    /// Whether some key may have been written more than once.
    has_repeats: bool,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(base: &'a Keyspace, revision: Revision) -> Self {
        Self {
            base,
            revision,
            changes: Vec::new(),
            newest: None,
            has_repeats: false,
            deleted_ranges: Vec::new(),
        }
    }

    /// The keyspace without the writes.
    pub fn base(&self) -> &'a Keyspace {
        self.base
    }

    /// The revision of this command's writes.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// A key, as this command sees it.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        match self.last_change(key) {
            Some(change) => change.after.as_ref(),
            None => self.base.get(key),
        }
    }

    #[inline]
    fn last_change(&self, key: &[u8]) -> Option<&Change> {
        match &self.newest {
            Some(newest) => newest.get(key).map(|(_, at)| &self.changes[*at]),
            None => self.changes.iter().rfind(|change| change.key == key),
        }
    }

    /// The last change of each key in a range, in key order.
    fn last_changes(&self, range: &KeyRange) -> impl Iterator<Item = &Change> {
        let (from, to) = range.bounds();
        let mut scanned = Vec::new();
        if self.newest.is_none() {
            let changes = self.changes.iter().rev();
            scanned.extend(changes.filter(|change| range.contains(&change.key)));
            scanned.sort_by_key(|change| &change.key);
            scanned.dedup_by_key(|change| &change.key);
        }
        let indexed = self.newest.iter().flat_map(move |it| it.range(from, to));
        let indexed = indexed.filter(|(key, _)| !range.excludes(key));
        indexed.map(|(_, at)| &self.changes[*at]).chain(scanned)
    }

    /// The live keys in a range, in order, as this command sees them.
    pub fn range(&self, range: &KeyRange) -> impl Iterator<Item = &Record> {
        let untouched = self
            .base
            .range(range, None)
            .filter(|record| self.last_change(&record.key).is_none());
        let written = self
            .last_changes(range)
            .filter_map(|change| change.after.as_ref());
        merge_by(
            untouched,
            written,
            |record| &record.key,
            |written, _| written,
        )
    }

    /// Writes a key and replaces its session binding with `lease`. Copies the key and value so that
    /// they do not pin the request's buffer.
    ///
    /// Panics if the key is empty.
    pub fn put(&mut self, key: Bytes, value: Bytes, lease: Option<SessionId>) {
        self.put_slices(&key, &value, lease);
    }

    /// [`Overlay::put`] for borrowed bytes.
    pub fn put_slices(&mut self, key: &[u8], value: &[u8], lease: Option<SessionId>) {
        self.put_copies(key, value, lease, copy::apart);
    }

    /// Like [`Overlay::put_slices`], but a new key may keep its first value in memory for as long as
    /// it exists. That saves an allocation for records that are rarely rewritten, or are tiny.
    pub fn put_joined(&mut self, key: &[u8], value: &[u8], lease: Option<SessionId>) {
        self.put_copies(key, value, lease, copy::together);
    }

    /// [`Overlay::put_joined`] for the encoding of a message.
    pub fn put_message(&mut self, key: &[u8], value: &impl Message, lease: Option<SessionId>) {
        copy::with_encoding(value, |value| self.put_joined(key, value, lease));
    }

    fn put_copies(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: Option<SessionId>,
        copy_new: fn(&[u8], &[u8]) -> (Bytes, Bytes),
    ) {
        assert!(!key.is_empty(), "key must not be empty");
        let revision = self.revision();
        let before = self.about_to_change(key);
        let (key, value) = match &before {
            Some(before) => (before.key.clone(), copy::joined(value, &[])),
            None => copy_new(key, value),
        };
        let (create_revision, version) = before.as_ref().map_or((revision, 0), |record| {
            (record.create_revision, record.version)
        });
        let after = Record {
            key: key.clone(),
            value,
            create_revision,
            mod_revision: revision,
            version: version + 1,
            lease,
        };
        self.write(key, before, Some(after));
    }

    /// The current version of a key that will be written.
    fn about_to_change(&mut self, key: &[u8]) -> Option<Record> {
        let Some(change) = self.last_change(key) else {
            return self.base.get(key).cloned();
        };
        let current = change.after.clone();
        self.has_repeats = true;
        current
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        self.remove(key).is_some()
    }

    /// Like [`Overlay::delete`], but returns the deleted record.
    pub fn remove(&mut self, key: &[u8]) -> Option<&Record> {
        let record = self.about_to_change(key)?;
        self.write(record.key.clone(), Some(record), None);
        self.changes.last()?.before.as_ref()
    }

    /// Deletes records that [`Self::range`] returned. There may be millions of them.
    pub(super) fn delete_found(&mut self, found: Vec<Record>) {
        let is_large = found.len() > self.changes.len().max(SCANNED_MAX);
        self.has_repeats |= found.iter().any(|it| it.mod_revision == self.revision);
        self.changes.reserve(found.len());
        for record in found {
            if is_large {
                self.push(record.key.clone(), Some(record), None);
            } else {
                self.write(record.key.clone(), Some(record), None);
            }
        }
        if is_large {
            self.index_all();
        }
    }

    /// Collects the writes in this empty vector, which saves allocating one.
    #[inline]
    pub(crate) fn reusing(self, changes: Vec<Change>) -> Self {
        debug_assert!(changes.is_empty() && self.changes.is_empty());
        Self { changes, ..self }
    }

    /// Makes room for this many further writes.
    pub(crate) fn reserve(&mut self, writes: usize) {
        self.changes.reserve_exact(writes);
    }

    /// All writes so far, in order.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Ends the borrow of the keyspace, so that [`Keyspace::keep`] can take the writes.
    #[inline]
    pub fn into_writes(self) -> Writes {
        Writes {
            has_repeats: self.has_repeats,
            changes: self.changes,
        }
    }

    /// Inlined, since the records are large, and can then be built in place.
    #[inline(always)]
    fn write(&mut self, key: Bytes, before: Option<Record>, after: Option<Record>) {
        if let Some(newest) = &mut self.newest {
            newest.insert((key.clone(), self.changes.len()));
        }
        self.push(key, before, after);
        if self.changes.len() > SCANNED_MAX && self.newest.is_none() {
            self.index_all();
        }
    }

    #[inline(always)]
    fn push(&mut self, key: Bytes, before: Option<Record>, after: Option<Record>) {
        let sub = u32::try_from(self.changes.len());
        self.changes.push(Change {
            revision: self.revision,
            sub: sub.expect("the number of writes in a command fits in u32"),
            before,
            after,
            key,
        });
    }

    /// Builds the index in one pass, which is much faster than key by key.
    fn index_all(&mut self) {
        let newest_first = self.changes.iter().enumerate().rev();
        let places = Vec::from_iter(newest_first.map(|(at, change)| (change.key.clone(), at)));
        self.newest = Some(Box::new(places.into()));
    }
}

impl Writes {
    /// Whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Whether the writes include a put.
    pub fn has_puts(&self) -> bool {
        self.changes.iter().any(|change| change.after.is_some())
    }

    /// By how much they enlarge the live keys.
    pub(crate) fn added_bytes(&self) -> i64 {
        let size = |record: &Option<Record>| record.as_ref().map_or(0, Record::bytes).cast_signed();
        let added = |change: &Change| size(&change.after) - size(&change.before);
        self.changes.iter().map(added).sum()
    }

    /// The changes in order, and whether some key may have been written more than once.
    pub(super) fn into_changes(self) -> (Vec<Change>, bool) {
        (self.changes, self.has_repeats)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn put(overlay: &mut Overlay<'_>, key: &'static str, value: &'static str) {
        overlay.put(key.into(), value.into(), None);
    }

    #[test]
    fn reads_in_an_overlay_see_its_earlier_writes() {
        let mut keyspace = Keyspace::new();
        let mut first = keyspace.overlay();
        put(&mut first, "a", "1");
        put(&mut first, "c", "1");
        let writes = first.into_writes();
        keyspace.keep(writes);

        let mut overlay = keyspace.overlay();
        assert_eq!(overlay.revision(), 3);
        assert!(overlay.delete(b"a"));
        put(&mut overlay, "b", "2");
        put(&mut overlay, "c", "2");
        let seen: Vec<_> = overlay
            .range(&KeyRange::prefix(b""))
            .map(|r| &r.value[..])
            .collect();
        assert_eq!(seen, [b"2", b"2"]);
        let found: Vec<_> = overlay.range(&KeyRange::prefix(b"b")).cloned().collect();
        overlay.delete_found(found);
        assert_eq!(overlay.range(&KeyRange::prefix(b"")).count(), 1);
        assert_eq!(overlay.get(b"a"), None);
        assert!(!overlay.delete(b"a") && !overlay.delete(b"b"));
        assert_eq!(overlay.get(b"c").unwrap().create_revision, 2);
        assert_eq!(keyspace.get(b"c").unwrap().value, "1");
    }

    proptest! {
        /// Covers short and indexed lists of changes, and the transition.
        #[test]
        fn an_overlay_behaves_like_a_map(
            first in vec(0..40_u8, 0..40),
            steps in vec((0..5_u8, 0..40_u8, 0..40_u8), 0..30),
        ) {
            let key = |n: u8| Bytes::from([&b"k"[..], &[0; 7][usize::from(n % 2)..], &[n]].concat());
            let (mut keyspace, mut model) = (Keyspace::new(), BTreeMap::new());
            let mut overlay = keyspace.overlay();
            for n in first {
                overlay.put(key(n), Bytes::new(), None);
                model.insert(key(n), Bytes::new());
            }
            let writes = overlay.into_writes();
            keyspace.keep(writes);
            let mut overlay = keyspace.overlay();
            for (step, (action, n, end)) in (0..).zip(steps) {
                let range = KeyRange::new(key(n), key(end));
                match action {
                    0 => assert_eq!(overlay.delete(&key(n)), model.remove(&key(n)).is_some()),
                    1 => {
                        overlay.delete_found(overlay.range(&range).cloned().collect());
                        model.retain(|key, _| !range.contains(key));
                    }
                    _ => {
                        overlay.put(key(n), vec![step].into(), None);
                        model.insert(key(n), vec![step].into());
                    }
                }
                assert_eq!(overlay.get(&key(end)).map(|it| &it.value), model.get(&key(end)));
                for range in [range, KeyRange::prefix(b"")] {
                    let seen = overlay.range(&range).map(|it| (&it.key, &it.value));
                    assert!(seen.eq(model.iter().filter(|(key, _)| range.contains(key))));
                }
                let keys = BTreeSet::from_iter(overlay.changes.iter().map(|it| &it.key));
                assert!(overlay.has_repeats || keys.len() == overlay.changes.len());
            }
        }
    }

    #[test]
    fn a_key_deleted_and_put_in_one_command_restarts_at_version_one() {
        let mut keyspace = Keyspace::new();
        let mut overlay = keyspace.overlay();
        put(&mut overlay, "a", "1");
        put(&mut overlay, "a", "2");
        assert_eq!(overlay.get(b"a").unwrap().version, 2);
        assert!(overlay.delete(b"a"));
        put(&mut overlay, "a", "3");
        let writes = overlay.into_writes();
        let changes = keyspace.keep(writes);

        assert_eq!(
            changes.iter().map(|change| change.sub).collect::<Vec<_>>(),
            [0, 1, 2, 3]
        );
        assert_eq!(changes[2].before.as_ref().unwrap().version, 2);
        assert_eq!(changes[3].before, None);
        let made = keyspace.get(b"a").unwrap();
        assert_eq!(
            (made.create_revision, made.mod_revision, made.version),
            (2, 2, 1)
        );
        assert_eq!(keyspace.revision(), 2);
    }
}
