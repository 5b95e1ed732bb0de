//! The MVCC keyspace, with etcd's data model.
//!
//! A command writes to an [`Overlay`], which is committed or discarded atomically. A committed
//! command takes one main revision, within which its writes are numbered in order. Earlier
//! revisions stay readable until compacted.
//!
//! `live` holds the latest version of each existing key, so current reads never scan deleted keys.
//! `past` is a queue, indexed by key, of replaced and deleted versions with their end revisions. A
//! key's version at revision r is the one with the lowest end above r, if it existed by then.
//!
//! Compacting at r drops only the versions that ended by r, so r and later revisions stay readable.
//! Keys and values are reference-counted, so indexes hold handles rather than copies.

mod changes;
mod chunks;
mod cold;
mod copy;
mod counts;
mod events;
mod frozen;
mod hash;
mod key_map;
mod live;
mod order;
mod overlay;
mod past_versions;
mod range;
pub(crate) mod reach;
mod select;
mod session_keys;
pub mod txn;

use std::{cmp::Ordering, collections::BTreeMap, fmt};

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use self::{
    changes::{Changes, Entry, Kind},
    frozen::KeysCursor,
    past_versions::{Past, PastVersions},
    session_keys::SessionKeys,
};
use crate::{
    dense::Keyed,
    frozen::InProgress,
    ids::{Revision, SessionId, WaiterId},
    limits,
};

pub use copy::with_encoding;
pub(crate) use counts::Counts;
pub use events::{Event, Excerpt, Interest};
pub(crate) use frozen::FrozenKeys;
pub use frozen::Versions;
pub use hash::Hashed;
use hash::Hashing;
pub(crate) use hash::Scope;
pub(crate) use live::{Live, Loader};
pub(crate) use order::WriteOrder;
pub(crate) use overlay::DeletedRange;
pub use overlay::{Overlay, Writes};
pub use range::KeyRange;
pub use select::{Filter, Found, Piece, Selection};

/// The revision of a keyspace that was never written to.
pub const REVISION_FRESH: Revision = 1;

/// The prefix of internal keys. Clients can read them by explicit request, but not write them.
pub const RESERVED_PREFIX: &[u8] = b"_conclave/";
/// The first key after all internal ones.
const RESERVED_END: &[u8] = b"_conclave0";
/// A range that starts with this prefix includes internal keys.
const RESERVED: &[u8] = b"_conclave";

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// The revision that created the key. Reset when the key is deleted and recreated.
    pub create_revision: Revision,
    /// The revision that wrote this version.
    pub mod_revision: Revision,
    /// 1 on creation, incremented by each put.
    pub version: u64,
    /// The session that the key is bound to, if any. The key is deleted when the session ends.
    pub lease: Option<SessionId>,
}

impl Record {
    /// Its contribution to the state size: key, value and a fixed index overhead.
    pub fn bytes(&self) -> u64 {
        (self.key.len() + self.value.len()) as u64 + limits::RECORD_OVERHEAD_BYTES
    }
}

impl Keyed for Record {
    type Key = Bytes;

    fn key(&self) -> &Bytes {
        &self.key
    }
}

impl WaiterId {
    /// The id of the waiter stored in this record.
    pub fn of(record: &Record) -> Self {
        Self {
            revision: record.create_revision,
            key: record.key.clone(),
        }
    }
}

/// Why a keyspace cannot be read or compacted at a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RevisionError {
    /// The revision has been compacted.
    #[error("revision {asked} has been compacted; the oldest available is {compacted}")]
    Compacted {
        /// The requested revision.
        asked: Revision,
        /// The compacted revision.
        compacted: Revision,
    },
    /// The revision does not exist yet.
    #[error("revision {asked} is newer than the current revision {newest}")]
    Future {
        /// The requested revision.
        asked: Revision,
        /// The current revision.
        newest: Revision,
    },
}

/// A committed change to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The main revision of the command.
    pub revision: Revision,
    /// The zero-based position among that revision's changes.
    pub sub: u32,
    /// The previous version, if any.
    pub before: Option<Record>,
    /// The new version; `None` for a deletion.
    pub after: Option<Record>,
}

/// The multi-version key-value store.
#[derive(Clone)]
pub struct Keyspace {
    revision: Revision,
    /// See [`Self::reset_to_revision`]; 0 if the cluster was never restored.
    restored_at: Revision,
    /// The latest version of every existing key.
    live: Live,
    live_bytes: u64,
    /// Replaced and deleted versions, except those created and ended in the same revision.
    past: PastVersions,
    /// Which keys each revision changed.
    changes: Changes,
    session_keys: SessionKeys,
    digest: u64,
    cursor: InProgress<KeysCursor>,
    hashing: InProgress<Hashing>,
}

impl Keyspace {
    /// An empty keyspace, at revision 1.
    pub fn new() -> Self {
        Self {
            revision: REVISION_FRESH,
            restored_at: 0,
            live: Live::default(),
            live_bytes: 0,
            past: PastVersions::default(),
            changes: Changes::default(),
            session_keys: SessionKeys::default(),
            digest: 0,
            cursor: InProgress::default(),
            hashing: InProgress::default(),
        }
    }

    /// The current revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The number of existing keys.
    pub fn len(&self) -> usize {
        self.live.len()
    }

    /// Whether no key exists.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A key's latest version, if the key exists.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        self.live.get(key)
    }

    /// The compacted revision, which is the lowest readable one; 0 before the first compaction.
    pub fn compacted(&self) -> Revision {
        self.past.compacted()
    }

    /// The total size, by [`Record::bytes`].
    pub fn bytes(&self) -> u64 {
        self.live_bytes + self.history_bytes()
    }

    /// The number of live keys and past versions.
    pub(crate) fn version_count(&self) -> usize {
        self.len() + self.past.len()
    }

    /// The size of replaced and deleted versions, by [`Record::bytes`].
    pub fn history_bytes(&self) -> u64 {
        self.past.bytes()
    }

    /// The compaction revision that retains the last `count` revisions that changed keys. `None` if
    /// the entire history is newer.
    pub(crate) fn before_newest(&self, count: u64) -> Option<Revision> {
        self.changes.before_newest(count)
    }

    /// The revision at which a compaction drops about half of the history's bytes.
    pub(crate) fn middle_of_history(&self) -> Option<Revision> {
        self.past.middle()
    }

    /// About how many bytes a compaction at this revision drops.
    pub(crate) fn history_bytes_until(&self, revision: Revision) -> u64 {
        self.past.bytes_until(revision)
    }

    /// Checks that the keyspace can be read at `revision`.
    pub fn check_readable(&self, revision: Revision) -> Result<(), RevisionError> {
        let compacted = self.compacted();
        if revision < compacted {
            return Err(RevisionError::Compacted {
                asked: revision,
                compacted,
            });
        }
        self.check_reached(revision)
    }

    /// Makes revisions below `revision` unreadable. [`Self::sweep`] later drops their versions.
    pub fn compact(&mut self, revision: Revision) -> Result<(), RevisionError> {
        let compacted = self.compacted();
        if revision <= compacted {
            return Err(RevisionError::Compacted {
                asked: revision,
                compacted,
            });
        }
        self.check_reached(revision)?;
        self.past.compact(revision);
        self.changes.compact(revision);
        Ok(())
    }

    /// Drops up to `max` compacted versions.
    pub fn sweep(&mut self, max: usize) {
        self.changes.sweep(max);
        let mut cursor = self.cursor.0.as_mut();
        let mut hashing = self.hashing.0.as_mut();
        self.past.sweep(max, |ended, record| {
            if let Some(cursor) = &mut cursor {
                cursor.rescue(ended, record);
            }
            if let Some(hashing) = &mut hashing {
                hashing.rescue(ended, record);
            }
        });
    }

    /// Whether [`Self::sweep`] has finished all compactions up to this revision.
    pub(crate) fn is_swept(&self, revision: Revision) -> bool {
        self.past.is_swept(revision)
    }

    /// Whether [`Self::sweep`] has versions left to drop.
    pub fn has_superseded(&self) -> bool {
        self.past.has_superseded()
    }

    /// Iterates over a range in key order at `revision` (`None` for the current one), which must be
    /// readable; see [`Self::check_readable`].
    pub fn range(
        &self,
        range: &KeyRange,
        revision: Option<Revision>,
    ) -> impl Iterator<Item = &Record> {
        let at = revision.unwrap_or(self.revision);
        self.scan_versions(range, at)
            .filter_map(|(_, record)| record)
    }

    /// Reads the first chunk of a range at `revision`, which must be readable. Visits at most
    /// `steps` keys, including those that did not exist then. Returns at most `limit` records and
    /// only counts the rest.
    pub fn piece(
        &self,
        range: &KeyRange,
        revision: Revision,
        filter: &Filter,
        limit: usize,
        steps: usize,
    ) -> Piece {
        let mut piece = Piece::default();
        for (key, record) in self.scan_versions(range, revision) {
            if piece.steps == steps {
                piece.next = Some(key.clone());
                break;
            }
            piece.steps += 1;
            if let Some(record) = record {
                piece.add(record, filter, limit);
            }
        }
        piece
    }

    /// All live or historical keys within a range's bounds, in order, each with its version at `at`
    /// unless it had none or the range excludes it. The work per key is bounded.
    fn scan_versions(
        &self,
        range: &KeyRange,
        at: Revision,
    ) -> impl Iterator<Item = (&Bytes, Option<&Record>)> {
        let (from, to) = range.bounds();
        let live = self
            .live
            .range(from, to)
            .map(move |live| (&live.key, Some(live).filter(|live| live.mod_revision <= at)));
        let ended = (at < self.revision).then(|| self.past.ended_after(range, at));
        // A key has at most one version at a time, so at most one side has a record.
        let versions = merge_by(
            live,
            ended.into_iter().flatten(),
            |(key, _)| *key,
            |a, b| (a.0, a.1.or(b.1)),
        );
        versions.map(|(key, record)| (key, record.filter(|_| !range.excludes(key))))
    }

    /// The keys bound to a session, in order.
    pub fn keys_of(&self, session: SessionId) -> impl Iterator<Item = &Bytes> {
        self.session_keys.keys_of(session)
    }

    /// The lowest key from `from` on that is bound to a session, and is not internal.
    pub(crate) fn first_key_of(&self, session: SessionId, from: &[u8]) -> Option<&Bytes> {
        let key = self.session_keys.first_from(session, from)?;
        if key.starts_with(RESERVED_PREFIX) {
            return self.session_keys.first_from(session, RESERVED_END);
        }
        Some(key)
    }

    /// The number of keys bound to a session, without scanning them.
    pub fn keys_bound(&self, session: SessionId) -> usize {
        self.session_keys.count(session)
    }

    /// Begins a command.
    pub fn overlay(&self) -> Overlay<'_> {
        self.overlay_at(self.revision + 1)
    }

    /// Begins a command whose writes get this revision.
    pub(crate) fn overlay_at(&self, revision: Revision) -> Overlay<'_> {
        Overlay::new(self, revision)
    }

    /// Commits an overlay's writes, taking one main revision unless there are none. Returns the
    /// changes in write order.
    ///
    /// Panics if the writes were made on a different state of the keyspace.
    pub fn keep(&mut self, writes: Writes) -> Vec<Change> {
        let (changes, has_repeats) = writes.into_changes();
        let Some(first) = changes.first() else {
            return changes;
        };
        assert_eq!(
            first.revision,
            self.revision + 1,
            "the writes are based on a different keyspace revision"
        );
        self.revision = first.revision;
        let mut ended = SmallVec::with_capacity(changes.len());
        for change in &changes {
            if let Some(record) = self.apply(change) {
                ended.push(record);
            }
        }
        self.past.add(self.revision, ended);
        if has_repeats {
            self.index_net(&changes);
        } else {
            changes.iter().for_each(|change| {
                self.index(change, change.after.as_ref());
            });
        }
        changes
    }

    /// Like [`Self::keep`], but records no history or events.
    pub(crate) fn keep_newest(&mut self, writes: Writes) -> Vec<Change> {
        let (changes, _) = writes.into_changes();
        for change in &changes {
            self.revision = change.revision;
            let ended = self.apply(change);
            if let (Some(cursor), Some(ended)) = (&mut self.cursor.0, ended) {
                cursor.rescue(change.revision, &ended);
            }
            self.live.cool_behind(&change.key);
        }
        self.live.drop_views();
        changes
    }

    /// Frees the memory that reading [`cold`] records has taken.
    pub(crate) fn drop_views(&mut self) {
        self.live.drop_views();
    }

    /// The latest version of every existing key.
    pub(crate) fn live(&self) -> &Live {
        &self.live
    }

    /// Jumps to a higher revision after a restore and compacts there, since clients may have seen
    /// earlier changes that this keyspace never had.
    pub(crate) fn reset_to_revision(&mut self, revision: Revision) {
        (self.revision, self.restored_at) = (revision, revision);
        self.past.compact(revision);
        self.changes.compact(revision);
    }

    /// The cluster's first revision after its last restore; 0 if never restored.
    pub(crate) fn restored_at(&self) -> Revision {
        self.restored_at
    }

    /// Advances to a revision that changed only records.
    pub(crate) fn advance_to(&mut self, revision: Revision) {
        self.revision = revision;
    }

    /// A hash of the entire change history, equal on nodes that applied the same entries.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Starts a frozen view of all versions. `with_orders` includes each revision's write order.
    pub(crate) fn freeze(&mut self, with_orders: bool) {
        let cursor = KeysCursor::new(self, with_orders);
        self.cursor = InProgress(Some(cursor));
    }

    pub(crate) fn thaw(&mut self) {
        self.cursor = InProgress(None);
    }

    /// Reads `max` more versions of the frozen view. Returns the view when it is complete.
    pub(crate) fn read_frozen(&mut self, max: usize) -> Option<FrozenKeys> {
        let cursor = self.cursor.0.as_mut()?;
        self.live.drop_views();
        if !cursor.note_orders(&self.changes, max) || !cursor.walk(&self.live, &self.past, max) {
            return None;
        }
        self.cursor.0.take().map(KeysCursor::into_frozen)
    }

    /// Takes the part of the frozen view read so far, if a view is open. The final result omits it.
    pub(crate) fn take_read(&mut self) -> Option<Versions> {
        Some(self.cursor.0.as_mut()?.take_read())
    }

    pub(crate) fn restore(frozen: FrozenKeys) -> Self {
        let FrozenKeys {
            revision,
            restored_at,
            compacted,
            digest,
            live,
            past,
            orders,
        } = frozen;
        let live_bytes = live.iter().map(Record::bytes).sum();
        let live = Live::from(live);
        let past = PastVersions::restore(compacted, past);
        Self {
            revision,
            restored_at,
            session_keys: SessionKeys::restore(live.iter()),
            changes: Changes::restore(compacted, versions(&live, &past), &orders),
            live,
            live_bytes,
            past,
            digest,
            cursor: InProgress::default(),
            hashing: InProgress::default(),
        }
    }

    /// Like [`Self::restore`], for a store without history or events.
    pub(crate) fn restore_newest(live: Live, digest: u64) -> Self {
        let mut revision = 0;
        let mut live_bytes = 0;
        for record in live.scan(b"") {
            revision = revision.max(record.mod_revision);
            live_bytes += record.bytes();
        }
        Self {
            revision,
            session_keys: SessionKeys::restore(live.bound()),
            changes: Changes::restore(revision, std::iter::empty(), &[]),
            past: PastVersions::restore(revision, Vec::new()),
            live,
            live_bytes,
            digest,
            ..Self::new()
        }
    }

    /// Applies a change. Returns the version it ended, if historical reads can see it.
    fn apply(&mut self, change: &Change) -> Option<Record> {
        self.digest = chain(self.digest, change);
        self.bind(change);
        let replaced = match &change.after {
            Some(after) => self.live.insert(after.clone()),
            None => self.live.remove(&change.key[..]),
        };
        let size = |record: &Option<Record>| record.as_ref().map_or(0, Record::bytes);
        self.live_bytes = self.live_bytes + size(&change.after) - size(&replaced);
        debug_assert_eq!(
            replaced, change.before,
            "a change must be based on the previous version"
        );
        replaced.filter(|replaced| replaced.mod_revision < change.revision)
    }

    /// Adds the event for a change: the put of this version, or else a deletion.
    fn index(&mut self, change: &Change, put: Option<&Record>) {
        let deletion = || Entry::new(change.revision, Kind::Delete, change.key.clone());
        self.changes.push(put.map_or_else(deletion, Entry::put));
    }

    /// Indexes a command that wrote a key more than once. Readers see only each key's net change.
    fn index_net(&mut self, changes: &[Change]) {
        let last = changes.iter().enumerate();
        let last: BTreeMap<&Bytes, usize> = last.map(|(at, change)| (&change.key, at)).collect();
        for (at, change) in changes.iter().enumerate() {
            if last[&change.key] != at {
                continue;
            }
            let was_there = self.past.ended_at(&change.key, change.revision).is_some();
            let made = change.after.as_ref();
            let is_new = made.is_none_or(|made| made.create_revision == change.revision);
            if was_there && is_new {
                self.index(change, None);
            }
            if made.is_some() {
                self.index(change, made);
            }
        }
    }

    /// Updates the session-to-keys index.
    fn bind(&mut self, change: &Change) {
        let before = change.before.as_ref().and_then(|record| record.lease);
        let after = change.after.as_ref().and_then(|record| record.lease);
        if before == after {
            return;
        }
        if let Some(session) = before {
            self.session_keys.remove(session, &change.key);
        }
        if let Some(session) = after {
            self.session_keys.insert(session, change.key.clone());
        }
    }

    fn check_reached(&self, revision: Revision) -> Result<(), RevisionError> {
        if revision > self.revision {
            return Err(RevisionError::Future {
                asked: revision,
                newest: self.revision,
            });
        }
        Ok(())
    }
}

impl Default for Keyspace {
    fn default() -> Self {
        Self::new()
    }
}

impl PartialEq for Keyspace {
    fn eq(&self, other: &Self) -> bool {
        let Self {
            revision,
            restored_at,
            live,
            live_bytes,
            past,
            session_keys,
            digest,
            // Derived from the versions.
            changes: _,
            cursor: _,
            hashing: _,
        } = self;
        let counts = (*revision, *restored_at, *live_bytes, *digest);
        counts
            == (
                other.revision,
                other.restored_at,
                other.live_bytes,
                other.digest,
            )
            && *live == other.live
            && *past == other.past
            && *session_keys == other.session_keys
    }
}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyspace")
            .field("revision", &self.revision)
            .field("live", &self.live.len())
            .field("past", &self.past.len())
            .field("compacted", &self.compacted())
            .field("digest", &format_args!("{:016x}", self.digest))
            .finish()
    }
}

/// All versions by key, then oldest first. Past versions include their end revision.
fn versions<'a>(
    live: &'a Live,
    past: &'a PastVersions,
) -> impl Iterator<Item = (Option<Revision>, &'a Record)> {
    let mut live = live.iter().peekable();
    let mut past = past.all().peekable();
    std::iter::from_fn(move || {
        let is_past = match (past.peek(), live.peek()) {
            (Some(past), Some(live)) => past.record.key <= live.key,
            (past, _) => past.is_some(),
        };
        if is_past {
            past.next()
                .map(|Past { ended, record }| (Some(*ended), record))
        } else {
            live.next().map(|record| (None, record))
        }
    })
}

/// Merges two sequences sorted by key. `join` combines items with equal keys.
fn merge_by<T>(
    left: impl Iterator<Item = T>,
    right: impl Iterator<Item = T>,
    key: impl Fn(&T) -> &Bytes,
    join: impl Fn(T, T) -> T,
) -> impl Iterator<Item = T> {
    let (mut left, mut right) = (left.peekable(), right.peekable());
    std::iter::from_fn(move || {
        let ordering = match (left.peek(), right.peek()) {
            (Some(a), Some(b)) => key(a).cmp(key(b)),
            (_, None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        match ordering {
            Ordering::Less => left.next(),
            Ordering::Greater => right.next(),
            Ordering::Equal => Some(join(left.next()?, right.next()?)),
        }
    })
}

/// Converts a revision or version to its wire type. Real values never approach the limit.
fn as_signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The history digest after `change`. Fixed widths and length prefixes keep the input unambiguous.
fn chain(digest: u64, change: &Change) -> u64 {
    let before = change.before.as_ref().map_or(0, |it| it.mod_revision);
    let place = [digest, change.revision, change.sub.into(), before].map(u64::to_le_bytes);
    let Some(after) = &change.after else {
        return hash_of([place.as_flattened(), &[], &change.key]);
    };
    let record = [
        after.create_revision,
        after.version,
        after.lease.map_or(0, |session| session.0.cast_unsigned()),
        after.value.len() as u64,
    ];
    let numbers = [place, record.map(u64::to_le_bytes)];
    let numbers = numbers.as_flattened().as_flattened();
    hash_of([numbers, &after.value, &change.key])
}

/// The hash of these parts in a row.
#[inline(always)]
fn hash_of(parts: [&[u8]; 3]) -> u64 {
    // Copying a short input costs less than setting up a hasher.
    let mut buffer = [0; 256];
    let len = parts.iter().map(|part| part.len()).sum();
    let Some(mut rest) = buffer.get_mut(..len) else {
        let mut hasher = Xxh3Default::new();
        parts.iter().for_each(|part| hasher.update(part));
        return hasher.digest();
    };
    for part in parts {
        let (filled, unfilled) = rest.split_at_mut(part.len());
        filled.copy_from_slice(part);
        rest = unfilled;
    }
    xxh3_64(&buffer[..len])
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: SessionId = SessionId(1);
    const TWO: SessionId = SessionId(2);

    fn put(keyspace: &mut Keyspace, key: &'static str, lease: Option<SessionId>) -> Vec<Change> {
        let mut overlay = keyspace.overlay();
        overlay.put(key.into(), "value".into(), lease);
        let writes = overlay.into_writes();
        keyspace.keep(writes)
    }

    fn delete(keyspace: &mut Keyspace, key: &str) -> Vec<Change> {
        let mut overlay = keyspace.overlay();
        overlay.delete(key.as_bytes());
        let writes = overlay.into_writes();
        keyspace.keep(writes)
    }

    fn versions_at(keyspace: &Keyspace, key: &'static str, at: Revision) -> Vec<u64> {
        let range = KeyRange::single(key.into());
        keyspace
            .range(&range, Some(at))
            .map(|record| record.version)
            .collect()
    }

    #[test]
    fn the_first_write_is_revision_two_and_a_no_op_takes_none() {
        let mut keyspace = Keyspace::new();
        assert_eq!(keyspace.revision(), 1);
        assert_eq!(delete(&mut keyspace, "a"), []);
        assert_eq!(keyspace.revision(), 1);
        let changes = put(&mut keyspace, "a", None);
        assert_eq!(
            (keyspace.revision(), changes[0].revision, changes[0].sub),
            (2, 2, 0)
        );
    }

    #[test]
    fn every_version_of_a_key_stays_readable_at_its_revisions() {
        let mut keyspace = Keyspace::new();
        put(&mut keyspace, "a", None); // 2
        put(&mut keyspace, "b", None); // 3
        put(&mut keyspace, "a", None); // 4
        delete(&mut keyspace, "a"); // 5
        put(&mut keyspace, "a", None); // 6
        let seen: Vec<_> = (1..=6).map(|at| versions_at(&keyspace, "a", at)).collect();
        assert_eq!(seen, [vec![], vec![1], vec![1], vec![2], vec![], vec![1]]);
        assert_eq!(keyspace.get(b"a").unwrap().create_revision, 6);
    }

    #[test]
    fn a_key_created_and_deleted_in_one_revision_leaves_no_history() {
        let mut keyspace = Keyspace::new();
        let mut overlay = keyspace.overlay();
        overlay.put("a".into(), "1".into(), None);
        overlay.delete(b"a");
        let writes = overlay.into_writes();
        assert_eq!(keyspace.keep(writes).len(), 2);
        assert_eq!(keyspace.revision(), 2);
        assert_eq!(versions_at(&keyspace, "a", 2), []);
        assert_eq!(keyspace.past.len(), 0);
    }

    #[test]
    fn a_frozen_view_preserves_write_order() {
        let mut keyspace = Keyspace::new();
        put(&mut keyspace, "a", None);
        let mut overlay = keyspace.overlay();
        for key in ["c", "b"] {
            overlay.put(key.into(), "1".into(), None);
        }
        overlay.delete(b"a");
        let writes = overlay.into_writes();
        keyspace.keep(writes);
        put(&mut keyspace, "c", None);
        let mut restored_keys = |with_orders| {
            keyspace.freeze(with_orders);
            let frozen = std::iter::repeat_with(|| keyspace.read_frozen(1)).find_map(|it| it);
            let restored = Keyspace::restore(frozen.unwrap());
            let events = restored.events_of(3).map(|event| event.key);
            events.collect::<Vec<_>>()
        };
        assert_eq!(restored_keys(true), ["c", "b", "a"]);
        assert_eq!(
            restored_keys(false),
            ["a", "b", "c"],
            "for members of version 1"
        );
    }

    #[test]
    fn a_key_belongs_to_the_session_of_its_last_put() {
        let mut keyspace = Keyspace::new();
        put(&mut keyspace, "a", Some(ONE));
        put(&mut keyspace, "b", Some(ONE));
        assert_eq!(keyspace.keys_bound(ONE), 2);
        put(&mut keyspace, "a", Some(TWO));
        put(&mut keyspace, "b", None);
        assert_eq!((keyspace.keys_bound(ONE), keyspace.keys_bound(TWO)), (0, 1));
        delete(&mut keyspace, "a");
        assert_eq!(keyspace.session_keys, SessionKeys::default());
    }

    #[test]
    #[should_panic(expected = "different keyspace revision")]
    fn writes_based_on_an_older_revision_panic() {
        let mut keyspace = Keyspace::new();
        let mut overlay = keyspace.overlay();
        overlay.put("a".into(), "1".into(), None);
        let stale = overlay.into_writes();
        put(&mut keyspace, "a", None);
        keyspace.keep(stale);
    }

    #[test]
    fn compacted_revisions_are_unreadable_at_once_and_dropped_later() {
        let mut keyspace = Keyspace::new();
        put(&mut keyspace, "a", None); // 2
        put(&mut keyspace, "b", None); // 3
        put(&mut keyspace, "a", None); // 4
        delete(&mut keyspace, "b"); // 5
        let full = keyspace.history_bytes();
        let (asked, newest) = (6, 5);
        let future = RevisionError::Future { asked, newest };
        assert_eq!(keyspace.compact(6), Err(future));
        assert_eq!(keyspace.check_readable(6), Err(future));

        assert_eq!(keyspace.compact(4), Ok(()));
        let (asked, compacted) = (3, 4);
        let gone = RevisionError::Compacted { asked, compacted };
        assert_eq!(keyspace.check_readable(3), Err(gone));
        assert_eq!(keyspace.compact(3), Err(gone));
        assert!(keyspace.compact(4).is_err() && keyspace.check_readable(4).is_ok());
        assert_eq!((keyspace.history_bytes(), keyspace.past.len()), (full, 2));

        keyspace.sweep(9);
        assert!(!keyspace.has_superseded());
        assert_eq!(
            (keyspace.past.len(), versions_at(&keyspace, "b", 4)),
            (1, vec![1])
        );
        assert!(keyspace.history_bytes() < full);
        keyspace.compact(5).unwrap();
        keyspace.sweep(9);
        assert_eq!((keyspace.past.len(), keyspace.history_bytes()), (0, 0));
        assert_eq!(versions_at(&keyspace, "a", 5), [2]);
    }

    #[test]
    fn the_hash_of_parts_does_not_depend_on_how_it_is_computed() {
        let bytes = Vec::from_iter((0..600_u32).map(|it| it as u8));
        for len in 40..bytes.len() {
            let mut hasher = xxhash_rust::xxh3::Xxh3::new();
            hasher.update(&bytes[..len]);
            let parts = [&bytes[..32], &bytes[32..40], &bytes[40..len]];
            assert_eq!(hash_of(parts), hasher.digest());
        }
    }

    #[test]
    fn different_histories_with_equal_keys_have_different_digests() {
        let (mut one, mut other) = (Keyspace::new(), Keyspace::new());
        assert_eq!(one.digest(), other.digest());
        put(&mut one, "a", None);
        put(&mut other, "a", Some(ONE));
        assert_ne!(one.digest(), other.digest());
        put(&mut one, "a", None);
        put(&mut other, "a", None);
        assert_eq!(one.get(b"a"), other.get(b"a"));
        assert_ne!(one.digest(), other.digest());
    }
}
