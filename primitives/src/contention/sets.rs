//! The index of lock sets. A set is a request for several locks, or for one that is shared or
//! has a party.
//!
//! **Records.** The keys of a set look like those of exclusive contenders, and have the same create
//! revision. Their modes are in the record `lock-set/TOKEN`, which clients cannot write. So a key
//! has a mode only if a command of apply version 5 gave it one, whatever its value. The record
//! stays until the last key is gone, since lock-delays keep their modes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::{
    ids::{Revision, SessionId},
    keyspace::{KeyRange, Record},
    machine::Context,
    records::Records,
};
use conclave_proto::internal::LockSet;
use prost::Message as _;

use super::{
    counts::decrement,
    mode::{Mode, validate_locks},
    ticket::Ticket,
};
use crate::name::contender_key;

pub(super) const SETS: &[u8] = b"lock-set/";

/// Whether a contender waits for its lock, holds it, or has lost it.
///
/// A request for several locks is granted and lost as a whole, so all of its keys have the same
/// standing. This type is unrelated to the peer message `Standing`, which servers exchange while
/// they form a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It waits, for this lock or for another of its set.
    Waits,
    /// It holds the lock.
    Holds,
    /// Its grant was lost, and its key still blocks others.
    Lost,
}

/// A request for one or more locks.
#[derive(Debug, PartialEq)]
pub(crate) struct Set {
    /// One per lock, as requested. The first identifies the wait and has its deadline.
    pub(crate) members: Vec<(Ticket, Mode)>,
    pub(crate) standing: Standing,
    pub(crate) session: SessionId,
    /// The ID or tag of the request.
    request: u64,
    /// For the deadlock report; empty: the owner.
    pub(crate) party: String,
}

/// All sets.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Sets {
    by_token: BTreeMap<Revision, Set>,
    /// The tokens by session and request, so that a cancellation finds a set that has lost a key.
    by_request: BTreeSet<(SessionId, u64, Revision)>,
    /// The number of shared members per lock.
    shared: BTreeMap<Bytes, usize>,
    /// The sets that have no keys left, or lost one while waiting. `fire` removes their remains
    /// right after the command, so this is empty between commands.
    pub(super) ended: BTreeSet<Revision>,
}

impl Set {
    /// Decodes a set's record, as waiting. `None` for any other record.
    fn decode(record: &Record) -> Option<Self> {
        let token = token_of(&record.key)?;
        let stored = LockSet::decode(record.value.clone()).ok()?;
        validate_locks(&stored.locks, false).ok()?;
        let session = SessionId(stored.session_id);
        let members = stored.locks.iter().map(|lock| {
            let key = contender_key(&lock.name, session, &stored.owner).ok()?;
            let name = key.slice(..lock.name.len());
            Some((Ticket::new(key, &name, token), Mode::of(lock)))
        });
        Some(Self {
            members: members.collect::<Option<_>>()?,
            standing: Standing::Waits,
            session,
            request: stored.request,
            party: stored.party,
        })
    }

    /// The ticket that represents the set in responses.
    pub(crate) fn first(&self) -> &Ticket {
        &self.members[0].0
    }

    pub(crate) fn tickets(&self) -> impl Iterator<Item = &Ticket> {
        self.members.iter().map(|(ticket, _)| ticket)
    }

    fn mode_of(&self, key: &[u8]) -> Option<Mode> {
        let mut members = self.members.iter();
        let (_, mode) = members.find(|(ticket, _)| ticket.waiter.key == key)?;
        Some(*mode)
    }

    fn shared_locks(&self) -> impl Iterator<Item = Bytes> {
        let shared = self.members.iter().filter(|(_, mode)| mode.is_shared());
        shared.map(|(ticket, _)| ticket.lock())
    }
}

impl Sets {
    /// Indexes all records, as waiting sets.
    pub(super) fn rebuild(records: &Records) -> Self {
        let mut sets = Self::default();
        for record in records.range(&KeyRange::prefix(SETS)) {
            sets.insert(record, Standing::Waits);
        }
        sets
    }

    pub(crate) fn get(&self, token: Revision) -> Option<&Set> {
        self.by_token.get(&token)
    }

    pub(super) fn tokens(&self) -> impl Iterator<Item = Revision> {
        self.by_token.keys().copied()
    }

    /// The set that the key with this create revision belongs or belonged to.
    pub(crate) fn of(&self, key: &[u8], token: Revision) -> Option<&Set> {
        self.get(token).filter(|set| set.mode_of(key).is_some())
    }

    /// The set that this request created, if it has this key.
    pub(crate) fn of_request(&self, key: &[u8], session: SessionId, request: u64) -> Option<&Set> {
        let range = (session, request, Revision::MIN)..=(session, request, Revision::MAX);
        let mut found = self.by_request.range(range);
        found.find_map(|(_, _, token)| self.of(key, *token))
    }

    pub(crate) fn mode_of(&self, key: &[u8], token: Revision) -> Mode {
        let mode = self.get(token).and_then(|set| set.mode_of(key));
        mode.unwrap_or(Mode::Exclusive)
    }

    /// How many contenders hold or wait for a lock as shared.
    pub(crate) fn shared_count(&self, lock: &[u8]) -> usize {
        self.shared.get(lock).copied().unwrap_or(0)
    }

    pub(super) fn set_standing(&mut self, token: Revision, standing: Standing) {
        if let Some(set) = self.by_token.get_mut(&token) {
            set.standing = standing;
        }
    }

    /// Indexes a record, replacing its previous version.
    pub(super) fn insert(&mut self, record: &Record, standing: Standing) {
        let set = Set::decode(record).expect("written by this primitive");
        let token = set.first().waiter.revision;
        self.remove(token);
        for lock in set.shared_locks() {
            *self.shared.entry(lock).or_default() += 1;
        }
        self.by_request.insert((set.session, set.request, token));
        self.by_token.insert(token, Set { standing, ..set });
    }

    pub(super) fn remove(&mut self, token: Revision) {
        let Some(set) = self.by_token.remove(&token) else {
            return;
        };
        for lock in set.shared_locks() {
            decrement(&mut self.shared, lock);
        }
        self.by_request.remove(&(set.session, set.request, token));
        self.ended.remove(&token);
    }
}

/// The token in the key of a set's record; `None` for any other key.
pub(super) fn token_of(key: &[u8]) -> Option<Revision> {
    let token = key.strip_prefix(SETS)?.try_into().ok()?;
    Some(Revision::from_be_bytes(token))
}

fn key_of(token: Revision) -> Bytes {
    [SETS, &token.to_be_bytes()].concat().into()
}

pub(super) fn read(context: &Context<'_>, token: Revision) -> Option<LockSet> {
    let record = context.records.get(&key_of(token))?;
    Some(LockSet::decode(record.value.clone()).expect("written by this primitive"))
}

pub(super) fn write(context: &mut Context<'_>, token: Revision, set: &LockSet) {
    let value = set.encode_to_vec().into();
    context.records.put(key_of(token), value, None);
}

pub(super) fn delete(context: &mut Context<'_>, token: Revision) {
    context.records.delete(&key_of(token));
}

/// See [`crate::is_well_formed`].
pub(crate) fn is_well_formed(record: &Record) -> bool {
    let is_past = |set: Set| set.first().waiter.revision <= record.create_revision;
    record.lease.is_none() && Set::decode(record).is_some_and(is_past)
}
