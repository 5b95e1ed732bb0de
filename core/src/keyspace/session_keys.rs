//! An index from sessions to the live keys bound to them.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Bound,
};

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Record, key_map::KeyMap, merge_by};
use crate::ids::SessionId;

/// The maximum length of a session's list of recent keys. A session with few keys then needs no
/// tree, and the list stays short enough for a linear search.
const RECENT_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SessionKeys {
    /// Only sessions that have keys.
    sessions: BTreeMap<SessionId, Keys>,
}

/// A session's keys. Sessions usually release their newest key first, so recent keys are in a short
/// list: a briefly held lock never enters the map, however many others the session holds.
#[derive(Clone, Debug, Default)]
struct Keys {
    /// The most recent keys, oldest first.
    recent: SmallVec<[Bytes; 1]>,
    /// Boxed, since most sessions have few keys.
    rest: Option<Box<KeyMap<(Bytes, ())>>>,
}

impl SessionKeys {
    /// Builds the index from records sorted by key.
    pub(super) fn restore<'a>(live: impl Iterator<Item = &'a Record>) -> Self {
        let pairs = live.filter_map(|record| Some((record.lease?, record.key.clone())));
        let mut pairs: Vec<_> = pairs.collect();
        // A stable sort preserves key order without comparing keys.
        pairs.sort_by_key(|(session, _)| *session);
        let chunks = pairs.chunk_by(|(one, _), (other, _)| one == other);
        let keys = |chunk: &[(SessionId, Bytes)]| {
            let keys = chunk.iter().map(|(_, key)| key.clone());
            (chunk[0].0, Keys::restore(keys))
        };
        Self {
            sessions: chunks.map(keys).collect(),
        }
    }

    pub(super) fn keys_of(&self, session: SessionId) -> impl Iterator<Item = &Bytes> {
        let keys = self.sessions.get(&session);
        keys.into_iter().flat_map(Keys::in_order)
    }

    /// The lowest of a session's keys from `from` on.
    pub(super) fn first_from(&self, session: SessionId, from: &[u8]) -> Option<&Bytes> {
        let keys = self.sessions.get(&session)?;
        let recent = keys.recent.iter().filter(|key| key[..] >= *from);
        let rest = keys.rest.as_ref();
        let rest = rest.and_then(|rest| rest.range(Bound::Included(from), Bound::Unbounded).next());
        recent.chain(rest.map(|(key, ())| key)).min()
    }

    pub(super) fn count(&self, session: SessionId) -> usize {
        self.sessions.get(&session).map_or(0, Keys::len)
    }

    /// Binds a key that is currently unbound.
    pub(super) fn insert(&mut self, session: SessionId, key: Bytes) {
        self.sessions.entry(session).or_default().insert(key);
    }

    pub(super) fn remove(&mut self, session: SessionId, key: &Bytes) {
        if let Entry::Occupied(mut keys) = self.sessions.entry(session) {
            keys.get_mut().remove(key);
            if keys.get().len() == 0 {
                keys.remove();
            }
        }
    }
}

impl Keys {
    fn restore(keys: impl ExactSizeIterator<Item = Bytes>) -> Self {
        let mut restored = Self::default();
        if keys.len() <= RECENT_MAX {
            restored.recent = keys.collect();
        } else {
            let keys = Vec::from_iter(keys.map(|key| (key, ())));
            restored.rest = Some(Box::new(keys.into()));
        }
        restored
    }

    fn len(&self) -> usize {
        self.recent.len() + self.rest.as_ref().map_or(0, |rest| rest.len())
    }

    fn in_order(&self) -> impl Iterator<Item = &Bytes> {
        let mut recent: Vec<_> = self.recent.iter().collect();
        recent.sort_unstable();
        let rest = self.rest.iter().flat_map(|rest| rest.iter());
        merge_by(
            recent.into_iter(),
            rest.map(|(key, ())| key),
            |key| *key,
            |a, _| a,
        )
    }

    fn insert(&mut self, key: Bytes) {
        if self.recent.len() == RECENT_MAX {
            let rest = self.rest.get_or_insert_default();
            for older in self.recent.drain(..RECENT_MAX / 2) {
                rest.insert((older, ()));
            }
        }
        self.recent.push(key);
    }

    fn remove(&mut self, key: &Bytes) {
        match self.recent.iter().rposition(|recent| recent == key) {
            Some(at) => {
                self.recent.remove(at);
                if self.recent.len() <= RECENT_MAX / 4 && self.recent.capacity() > RECENT_MAX / 2 {
                    self.recent.grow(RECENT_MAX / 2);
                }
            }
            None => drop(self.rest.as_mut().and_then(|rest| rest.remove(key))),
        }
    }
}

impl PartialEq for Keys {
    fn eq(&self, other: &Self) -> bool {
        self.in_order().eq(other.in_order())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const SESSION: SessionId = SessionId(7);

    proptest! {
        #[test]
        fn the_keys_of_a_session_match_a_model_set(picked in prop::collection::vec(0u8..60, 0..400)) {
            let mut index = SessionKeys::default();
            let mut set = BTreeSet::new();
            for pick in picked {
                let key = Bytes::from(vec![pick]);
                if set.remove(&key) {
                    index.remove(SESSION, &key);
                } else {
                    index.insert(SESSION, key.clone());
                    set.insert(key);
                }
                prop_assert!(index.keys_of(SESSION).eq(&set));
                prop_assert_eq!(index.count(SESSION), set.len());
                let from = [pick / 2];
                let first = set.iter().find(|key| key[..] >= from[..]);
                prop_assert_eq!(index.first_from(SESSION, &from), first);
            }
            let restored = Keys::restore(Vec::from_iter(set.clone()).into_iter());
            prop_assert_eq!(index.sessions.len(), usize::from(!set.is_empty()));
            prop_assert!(index.sessions.into_values().all(|keys| keys == restored));
        }
    }
}
