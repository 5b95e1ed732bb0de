//! Replicated session state: the live sessions and their request deduplication tables. Expiry is
//! decided by the leader (see `replica/leader/liveness.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Bound,
};

use crate::{
    frozen::InProgress,
    ids::{LogTime, Revision, SessionId, WaiterId},
    limits,
    requests::{Answered, Requests, Slot},
};

/// The key in [`Session::metadata`] under which a member stores the client's address.
pub const ADDRESS_KEY: &str = "_conclave/address";

/// Why a session is not alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// Its client did not renew it in time.
    Expired,
    /// Its client closed it.
    Closed,
    /// Its lease was revoked through the etcd API.
    Revoked,
    /// It never existed, or ended too long ago to be on record.
    Unknown,
}

/// A secret chosen by the client when it opens a session. It authorizes attaching, and lets a
/// retried open find the same session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret([u8; limits::SECRET_BYTES]);

impl Secret {
    /// `None` if the length is wrong.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// A live session.
#[derive(Clone, Debug, PartialEq)]
pub struct Session {
    /// How long it lives without a renewal.
    pub ttl_ms: u64,
    /// The display name.
    pub name: String,
    /// Client-defined metadata.
    pub metadata: BTreeMap<String, String>,
    /// The keyspace revision when it was opened.
    pub opened_revision: Revision,
    /// The log time at which it was opened.
    pub opened_at: LogTime,
    /// The secret, if the client gave one.
    pub secret: Option<Secret>,
    /// The user that opened it or took it over, if any.
    pub owner: Option<String>,
    /// Its request deduplication table.
    pub requests: Requests,
}

/// The fields of a [`Session`] that lists show.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "same fields as `Session`")]
pub struct SessionInfo {
    pub ttl_ms: u64,
    pub name: String,
    pub metadata: BTreeMap<String, String>,
    pub opened_revision: Revision,
    pub opened_at: LogTime,
    /// The current attachment number, starting at 1.
    pub attachment: u64,
    /// The number of keys bound to it.
    pub keys: usize,
}

impl Session {
    /// The data that lists show.
    pub fn info(&self, keys: usize) -> SessionInfo {
        SessionInfo {
            ttl_ms: self.ttl_ms,
            name: self.name.clone(),
            metadata: self.metadata.clone(),
            opened_revision: self.opened_revision,
            opened_at: self.opened_at,
            attachment: self.requests.attachment(),
            keys,
        }
    }

    /// Whether the native API opened it. An etcd lease has none of these.
    pub fn is_native(&self) -> bool {
        self.secret.is_some() || !self.name.is_empty() || !self.metadata.is_empty()
    }

    /// Its contribution to the state size.
    pub fn bytes(&self) -> u64 {
        let metadata = self.metadata.iter();
        let metadata = metadata.map(|(key, value)| key.len() + value.len());
        let owner = self.owner.as_ref().map_or(0, String::len);
        let info = (self.name.len() + owner + metadata.sum::<usize>()) as u64;
        info + self.requests.bytes() + limits::SESSION_OVERHEAD_BYTES
    }
}

/// All live sessions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sessions {
    live: BTreeMap<SessionId, Session>,
    by_secret: BTreeMap<Secret, SessionId>,
    /// The session and request ID of each waiter.
    waiting: BTreeMap<WaiterId, (SessionId, u64)>,
    bytes: u64,
    cursor: InProgress<Box<SessionsCursor>>,
}

/// A frozen view of all sessions in progress. Unread sessions are copied on write.
#[derive(Clone, Debug, Default)]
struct SessionsCursor {
    frozen: Sessions,
    /// The last session that was read.
    at: Option<SessionId>,
    /// Sessions opened since the view began, which it excludes.
    opened: BTreeSet<SessionId>,
}

impl SessionsCursor {
    fn take(&mut self, id: SessionId, session: &Session) {
        if self.frozen.get(id).is_none() && !self.opened.contains(&id) {
            self.frozen.insert(id, session.clone());
        }
    }
}

impl Sessions {
    /// A live session.
    pub fn get(&self, id: SessionId) -> Option<&Session> {
        self.live.get(&id)
    }

    /// The live session that was opened with this secret.
    pub(crate) fn opened_with(&self, secret: Secret) -> Option<SessionId> {
        self.by_secret.get(&secret).copied()
    }

    /// All live sessions, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.live.iter().map(|(id, session)| (*id, session))
    }

    /// Live sessions after this one, sorted by id.
    pub fn behind(&self, id: Option<SessionId>) -> impl Iterator<Item = (SessionId, &Session)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        let behind = self.live.range((from, Bound::Unbounded));
        behind.map(|(id, session)| (*id, session))
    }

    /// The number of live sessions.
    pub fn len(&self) -> usize {
        self.live.len()
    }

    /// Whether there are no live sessions.
    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    /// Their total size, by [`Session::bytes`].
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn into_iter(self) -> impl Iterator<Item = (SessionId, Session)> {
        self.live.into_iter()
    }

    pub(crate) fn freeze(&mut self) {
        self.cursor = InProgress(Some(Box::default()));
    }

    pub(crate) fn thaw(&mut self) {
        self.cursor = InProgress(None);
    }

    /// Reads up to `max` more sessions, decrementing `max`. Returns the view once complete.
    pub(crate) fn read_frozen(&mut self, max: &mut usize) -> Option<Self> {
        let cursor = self.cursor.0.as_mut()?;
        let from = cursor.at.map_or(Bound::Unbounded, Bound::Excluded);
        let mut ahead = self.live.range((from, Bound::Unbounded));
        for (id, session) in ahead.by_ref().take(*max) {
            cursor.take(*id, session);
            cursor.at = Some(*id);
            *max -= 1;
        }
        if ahead.next().is_some() {
            return None;
        }
        self.cursor.0.take().map(|cursor| cursor.frozen)
    }

    pub(crate) fn insert(&mut self, id: SessionId, session: Session) {
        if let Some(cursor) = &mut self.cursor.0 {
            cursor.opened.insert(id);
        }
        self.bytes += session.bytes();
        if let Some(secret) = session.secret {
            self.by_secret.insert(secret, id);
        }
        for (number, place) in session.requests.waiting() {
            self.waiting.insert(place.clone(), (id, number));
        }
        let before = self.live.insert(id, session);
        assert!(before.is_none(), "session ID {id} was assigned twice");
    }

    pub(crate) fn remove(&mut self, id: SessionId) -> Option<Session> {
        self.rescue(id);
        let removed = self.live.remove(&id)?;
        self.bytes -= removed.bytes();
        if let Some(secret) = removed.secret {
            self.by_secret.remove(&secret);
        }
        for (_, place) in removed.requests.waiting() {
            self.waiting.remove(place);
        }
        Some(removed)
    }

    /// Modifies a live session's requests. `change` must not touch waiting requests, which
    /// [`Self::wait`] and [`Self::resolve`] index.
    pub(crate) fn change<R>(
        &mut self,
        id: SessionId,
        change: impl FnOnce(&mut Requests) -> R,
    ) -> Option<R> {
        self.rescue(id);
        let requests = &mut self.live.get_mut(&id)?.requests;
        self.bytes -= requests.bytes();
        let result = change(requests);
        self.bytes += requests.bytes();
        Some(result)
    }

    /// Assigns an owner to an unowned session.
    pub(crate) fn set_owner(&mut self, id: SessionId, owner: String) {
        self.rescue(id);
        if let Some(session) = self.live.get_mut(&id) {
            self.bytes -= session.bytes();
            session.owner = Some(owner);
            self.bytes += session.bytes();
        }
    }

    /// Records that a request with an ID is now waiting.
    pub(crate) fn wait(&mut self, (id, number): (SessionId, u64), place: WaiterId) {
        self.waiting.insert(place.clone(), (id, number));
        self.change(id, |requests| requests.set(number, Slot::Waiting(place)));
    }

    /// Has the effect of [`Self::wait`] followed by [`Self::resolve`].
    pub(crate) fn skip_wait(
        &mut self,
        (id, number): (SessionId, u64),
        place: &WaiterId,
        completed: Answered,
    ) {
        self.waiting.remove(place);
        self.change(id, |it| it.set(number, Slot::Answered(completed)));
    }

    /// The session and request ID of a waiter.
    pub(crate) fn waits_at(&self, place: &WaiterId) -> Option<(SessionId, u64)> {
        self.waiting.get(place).copied()
    }

    /// Stores the response for a waiter's request, if that has an ID.
    pub(crate) fn resolve(&mut self, place: &WaiterId, completed: impl FnOnce() -> Answered) {
        if let Some((id, number)) = self.waiting.remove(place) {
            self.change(id, |requests| {
                requests.set(number, Slot::Answered(completed()));
            });
        }
    }

    /// Copies a session that is about to change into the frozen view.
    fn rescue(&mut self, id: SessionId) {
        if let Some(cursor) = &mut self.cursor.0
            && let Some(session) = self.live.get(&id)
        {
            cursor.take(id, session);
        }
    }
}
