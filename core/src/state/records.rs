//! Records without history: a second store for frequently changing data whose past is never read.
//!
//! Like a key, a record has a value and may be bound to a session, but only its latest version
//! exists and etcd clients never see it. Records count towards the state size and quota, and are
//! included in checkpoints and the digest.
//!
//! A command that writes only records still takes a revision, since revisions serve as tokens and
//! no two commands may share one.

use std::borrow::Cow;

use crate::{
    ids::{Revision, SessionId},
    keyspace::{Change, FrozenKeys, KeyRange, Keyspace, Live, Loader, Overlay, Record, Writes},
};

/// The record store.
#[derive(Clone, Debug, Default)]
pub struct Records(Keyspace);

impl Records {
    /// A record, if it exists.
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        self.0.get(key)
    }

    /// The records in a range, in order.
    pub fn range(&self, range: &KeyRange) -> impl Iterator<Item = &Record> {
        self.0.range(range, None)
    }

    /// The records with a prefix, in order. Use it to read a whole backlog: [`Self::range`] would
    /// take about 100 bytes for each job until the state next changes.
    pub fn scan(&self, prefix: &[u8]) -> impl Iterator<Item = Cow<'_, Record>> {
        self.0.live().scan(prefix)
    }

    /// Like [`Self::get`], for lookups during a [scan](Self::scan).
    pub fn peek(&self, key: &[u8]) -> Option<Cow<'_, Record>> {
        self.0.live().peek(key)
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Their total size, by [`Record::bytes`].
    pub fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    /// The records that are bound to a session, in order.
    pub fn of_session(&self, session: SessionId) -> impl Iterator<Item = &Record> {
        let bound = self.0.keys_of(session);
        bound.filter_map(|key| self.0.get(key))
    }

    /// Those of them with this prefix. The others are not looked up.
    pub fn of_session_under(
        &self,
        session: SessionId,
        prefix: &[u8],
    ) -> impl Iterator<Item = &Record> {
        let bound = self
            .0
            .keys_of(session)
            .filter(move |key| key.starts_with(prefix));
        bound.filter_map(|key| self.0.get(key))
    }

    /// The number of records bound to a session, without scanning them.
    pub fn bound_to(&self, session: SessionId) -> usize {
        self.0.keys_bound(session)
    }

    /// A hash of all changes, equal on nodes that applied the same entries; initially 0.
    pub(crate) fn digest(&self) -> u64 {
        self.0.digest()
    }

    /// Begins a command, whose writes get this revision.
    pub(crate) fn overlay(&self, revision: Revision) -> Overlay<'_> {
        self.0.overlay_at(revision)
    }

    /// Commits an overlay's writes and returns the changes in write order.
    pub(crate) fn keep(&mut self, writes: Writes) -> Vec<Change> {
        self.0.keep_newest(writes)
    }

    pub(crate) fn drop_views(&mut self) {
        self.0.drop_views();
    }

    pub(crate) fn freeze(&mut self) {
        self.0.freeze(false);
    }

    pub(crate) fn thaw(&mut self) {
        self.0.thaw();
    }

    /// Reads `max` more records of the frozen view. Returns the view when it is complete.
    pub(crate) fn read_frozen(&mut self, max: usize) -> Option<FrozenRecords> {
        let FrozenKeys { live, digest, .. } = self.0.read_frozen(max)?;
        let live = Loader::from_iter(live).finish();
        Some(FrozenRecords { live, digest })
    }

    /// Takes the part of the frozen view read so far, if a view is open. The final result omits it.
    pub(crate) fn take_read(&mut self) -> Option<Vec<Record>> {
        Some(self.0.take_read()?.live)
    }

    pub(crate) fn restore(frozen: FrozenRecords) -> Self {
        let FrozenRecords { live, digest } = frozen;
        Self(Keyspace::restore_newest(live, digest))
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct FrozenRecords {
    pub(crate) live: Live,
    pub(crate) digest: u64,
}

impl PartialEq for Records {
    fn eq(&self, other: &Self) -> bool {
        let all = KeyRange::prefix(b"");
        self.digest() == other.digest() && self.range(&all).eq(other.range(&all))
    }
}
