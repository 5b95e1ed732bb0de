//! The interface between core and the primitives: a [`Machine`] defines what commands do to the
//! keyspace.
//!
//! All state of a machine is keys, and records without history. What it keeps in memory is an index
//! derived from them. A command runs in two steps:
//!
//! 1. [`Machine::execute`] reads the index and writes to overlays, which are kept or dropped as a
//!    whole.
//! 2. If they were kept, [`Machine::settle`] updates the index from the changes and returns the
//!    waits that have ended.
//!
//! Core also calls `settle` when a session ends or a plain transaction writes. So one place decides
//! who holds what.
//!
//! Everything here must be deterministic: the same entries give the same state on every node. No
//! clock, no random numbers, no iteration in hash order.

use std::fmt;

use bytes::Bytes;
use conclave_proto::internal::{Guard, Request};

use crate::{
    RESTORE_NUMBERING_SINCE,
    auth::{Denied, Permit},
    ids::{LogTime, Revision, SessionId},
    keyspace::{Change, Keyspace, Overlay, Record, Writes},
    records::Records,
    requests::RequestStatus,
    session::{EndReason, Session, Sessions},
    system::{ForcedRelease, System},
};

pub use crate::ids::WaiterId;

/// The replicated state machine. See the module for the contract.
pub trait Machine: fmt::Debug + PartialEq + Sized {
    /// A decoded command.
    type Command: fmt::Debug;
    /// The result of a command that succeeded.
    type Reply: fmt::Debug + Clone + PartialEq;
    /// The result of a command that changed nothing.
    type Rejection: fmt::Debug + Clone + PartialEq;
    /// What `execute` tells `settle` about the reason for its changes.
    type Note: fmt::Debug;
    /// An event for a session.
    type Event: fmt::Debug + Clone + PartialEq;
    /// A question answered from state without changing it.
    type Query: fmt::Debug;
    /// The answer to a query.
    type QueryResult: fmt::Debug + Clone + PartialEq;

    /// Builds the index from keys and records alone. The result must equal the index that
    /// incremental updates lead to.
    fn rebuild(keyspace: &Keyspace, records: &Records) -> Self;

    /// Decodes a command. `None` if this version does not know all of it, unknown fields included:
    /// the node then stops.
    fn decode(bytes: Bytes) -> Option<Self::Command>;

    /// The lowest apply version in which members know this command. Until it is in force, no member
    /// accepts the command from a client.
    fn known_since(command: &Self::Command) -> u32;

    /// May a client give this command? Core has checked that it may use its session.
    fn permits(
        &self,
        permit: &Permit<'_>,
        state: View<'_>,
        command: &Self::Command,
    ) -> Result<(), Denied>;

    /// The sessions that a command names. Core checks that the caller may use them.
    fn sessions(command: &Self::Command) -> NamedSessions {
        NamedSessions {
            sender: Self::request(command).map(|(id, _)| id),
            lease: None,
        }
    }

    /// The session that a query is about. Core checks that the caller may use it.
    fn queried_session(_query: &Self::Query) -> Option<SessionId> {
        None
    }

    /// The guard of a command.
    fn guard(_command: &Self::Command) -> Option<&Guard> {
        None
    }

    /// May a client learn whether this guard holds?
    fn permits_guard(permit: &Permit<'_>, _guard: &Guard) -> Result<(), Denied> {
        permit.administer()
    }

    /// Does a client have the permission that it takes to bind this record to a session?
    fn permits_record(&self, permit: &Permit<'_>, _record: &Record) -> Result<(), Denied> {
        permit.administer()
    }

    /// May a client ask this?
    fn permits_query(
        &self,
        permit: &Permit<'_>,
        state: View<'_>,
        query: &Self::Query,
    ) -> Result<(), Denied>;

    /// The session that sent the command, and what makes the command safe to repeat. Core makes
    /// sure that a numbered command runs at most once.
    fn request(command: &Self::Command) -> Option<(SessionId, &Request)>;

    /// Encodes the answer to a numbered command for storage, in few bytes.
    fn keep(answer: &Result<Self::Reply, Self::Rejection>) -> Bytes;

    /// Decodes a stored answer.
    fn recall(kept: &Bytes) -> Result<Self::Reply, Self::Rejection>;

    /// Runs a command against `context`. On `Err`, its writes are dropped.
    fn execute(
        &self,
        context: &mut Context<'_>,
        command: Self::Command,
    ) -> Result<Executed<Self::Reply, Self::Note>, Self::Rejection>;

    /// Roughly how many keys and records the command changes, if it can be many.
    fn reach(_command: &Self::Command) -> usize {
        0
    }

    /// May this command be delayed for batching, until the next command of any client? Only the
    /// leader asks, and judges by the state that it has applied. A wrong answer delays the command
    /// by `limits::BATCHED_WITHIN_US` at most.
    fn can_wait(&self, _state: View<'_>, _command: &Self::Command) -> bool {
        false
    }

    /// May a client be waiting for `settle` to resolve this wait? If so, the leader sends the
    /// commit to all members at once, since the client may be connected to any of them.
    fn may_be_awaited(_place: &WaiterId) -> bool {
        true
    }

    /// The log time at which the next timer is due. A timer that is due at 0 fires right after the
    /// command that set it. So one change can bring about others, whoever made it.
    fn next_due(&self) -> Option<LogTime>;

    /// The date at which the next timer is due, in milliseconds since 1970.
    fn next_date(&self) -> Option<u64> {
        None
    }

    /// Checks that the grant which a write to plain keys depends on is held.
    fn check_guard(&self, context: &Context<'_>, guard: Guard) -> Result<(), Self::Rejection>;

    /// Runs the first due timer. Called only when `next_due` or `next_date` has passed, and must
    /// move it on.
    fn fire(&self, context: &mut Context<'_>) -> Self::Note;

    /// The new value of a key that stays when its session ends; the key is then bound to no
    /// session. `None` deletes the key.
    fn outlives(&self, record: &Record, reason: EndReason, now: LogTime) -> Option<Bytes>;

    /// The same for a record without history.
    fn record_outlives(&self, _record: &Record, _system: &System) -> Option<Bytes> {
        None
    }

    /// Another process of the client has taken the session over. Ends the waits of the requests
    /// whose numbers `ends` selects, and drops what only the previous process could use.
    fn withdraw(&self, context: &mut Context<'_>, session: SessionId, ends: &dyn Fn(u64) -> bool);

    /// Ends one wait, if it is still undecided.
    fn end_wait(&self, context: &mut Context<'_>, place: &WaiterId);

    /// The answer to a request that was withdrawn before it arrived.
    fn withdrawn() -> Self::Rejection;

    /// What a session holds and waits for.
    fn holdings(&self, state: View<'_>, session: SessionId) -> Self::QueryResult;

    /// Adds the writes that must accompany a transaction on plain keys.
    fn follow(&self, overlay: &mut Overlay<'_>);

    /// Updates the index with these changes, and returns the waits that this ends and the events
    /// that it causes.
    fn settle(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Self::Note>,
    ) -> Settled<Self::Reply, Self::Rejection, Self::Event>;

    /// Answers a query, in bounded time.
    fn query(&self, state: View<'_>, query: Self::Query) -> Self::QueryResult;

    /// What the answer cost, in key lookups.
    fn work(answer: &Self::QueryResult) -> usize;
}

/// The sessions that a command names.
#[derive(Clone, Copy, Debug, Default)]
pub struct NamedSessions {
    /// The session on whose behalf it runs.
    pub sender: Option<SessionId>,
    /// Another session that it binds a key to.
    pub lease: Option<SessionId>,
}

impl NamedSessions {
    /// For a command that names only its sender.
    pub fn sender(id: i64) -> Self {
        Self {
            sender: Some(SessionId(id)),
            lease: None,
        }
    }
}

/// What running a command led to: a reply `R`, and a note `N` for `settle`.
#[derive(Debug)]
pub struct Executed<R, N> {
    /// The result, or the wait that will give it.
    pub outcome: Outcome<R>,
    /// Passed on to `settle`.
    pub note: N,
}

/// A result, or the wait that will give it.
#[derive(Debug)]
pub enum Outcome<R> {
    /// The command is done.
    Done(R),
    /// The answer comes when `settle` resolves this wait, possibly for this very command.
    Waiting(WaiterId),
}

impl<R> Outcome<R> {
    /// Converts the result.
    pub fn map<T>(self, change: impl FnOnce(R) -> T) -> Outcome<T> {
        match self {
            Self::Done(result) => Outcome::Done(change(result)),
            Self::Waiting(place) => Outcome::Waiting(place),
        }
    }
}

/// What a command, a timer or the end of a session wrote, in order.
#[derive(Debug, Default)]
pub struct Changes {
    /// To keys.
    pub keys: Vec<Change>,
    /// To records without history.
    pub records: Vec<Change>,
}

impl Changes {
    /// Whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.records.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len() + self.records.len()
    }
}

/// Why keys and records changed.
#[derive(Debug)]
pub enum Cause<'a, N> {
    /// A transaction on plain keys.
    Txn,
    /// A session ended.
    SessionEnded(EndReason),
    /// A client attached to its session and no longer wants this request, or withdrew it.
    Unwanted,
    /// A command or timer of the machine.
    Machine(&'a N),
}

/// What follows from changes of keys and records: waits that end with a reply `R` or a rejection
/// `X`, and events `E`.
#[derive(Debug)]
pub struct Settled<R, X, E> {
    /// Waits that have ended, each with its result.
    pub resolved: Vec<(WaiterId, Result<R, X>)>,
    /// Events for sessions. Those for [`SessionId::NONE`] are for the server, and are not part of
    /// the digest.
    pub events: Vec<(SessionId, E)>,
}

impl<R, X, E> Default for Settled<R, X, E> {
    fn default() -> Self {
        Self {
            resolved: Vec::new(),
            events: Vec::new(),
        }
    }
}

/// What a query sees.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The keys.
    pub keyspace: &'a Keyspace,
    /// The records without history.
    pub records: &'a Records,
    /// The live sessions.
    pub sessions: &'a Sessions,
    /// The rest of the replicated state.
    pub system: &'a System,
    /// The log time by this member's clock, which goes on while there are no entries.
    pub now: LogTime,
    /// The permissions of the client that asks. Lists omit what it may not read.
    pub reader: Permit<'a>,
}

/// What a command reads and writes. All writes are kept or dropped together.
#[derive(Debug)]
pub struct Context<'a> {
    /// The keys, with this command's writes on top.
    pub overlay: Overlay<'a>,
    /// The records without history, with this command's writes on top.
    pub records: Overlay<'a>,
    state: View<'a>,
    staged: Staged,
}

#[derive(Debug)]
pub(crate) struct Written {
    pub(crate) keys: Writes,
    pub(crate) records: Writes,
}

impl Written {
    /// Whether anything was put, and not only deleted.
    pub(crate) fn has_puts(&self) -> bool {
        self.keys.has_puts() || self.records.has_puts()
    }
}

/// Effects of a command other than writes to keys and records.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    pub(crate) withdrawn: Option<(SessionId, u64)>,
    pub(crate) forced: Option<ForcedRelease>,
    pub(crate) gives_back: bool,
}

impl<'a> Context<'a> {
    pub(crate) fn new(state: View<'a>) -> Self {
        let overlay = state.keyspace.overlay();
        Self {
            records: state.records.overlay(overlay.revision()),
            overlay,
            state,
            staged: Staged::default(),
        }
    }

    pub(crate) fn into_parts(self) -> (Written, Staged) {
        let written = Written {
            keys: self.overlay.into_writes(),
            records: self.records.into_writes(),
        };
        (written, self.staged)
    }

    /// The state without this command's writes.
    pub fn view(&self) -> View<'a> {
        self.state
    }

    /// Log time of the entry being applied.
    pub fn now(&self) -> LogTime {
        self.state.system.log_time()
    }

    /// Date of the entry being applied, in milliseconds since 1970.
    pub fn date_ms(&self) -> u64 {
        self.state.system.date_ms()
    }

    /// The revision at which the cluster was restored, if that came after `written`. The old cluster
    /// may have gone on from what was written then, but has not counted that high.
    pub fn restored_after(&self, written: Revision) -> Option<Revision> {
        let restored_at = self.state.keyspace.restored_at();
        let applies = self.state.system.apply_version() >= RESTORE_NUMBERING_SINCE;
        (applies && written < restored_at).then_some(restored_at)
    }

    /// Whether records without history should not grow.
    pub fn lacks_room(&self) -> bool {
        self.state.system.lacks_room
    }

    /// The quota of the leader that proposed this entry; 0 before apply version 5.
    pub fn quota_bytes(&self) -> u64 {
        self.state.system.quota_bytes
    }

    /// Whether the entry being applied has done much work already. Work that can wait should then
    /// be left for later.
    pub fn is_busy(&self) -> bool {
        self.state.system.is_busy
    }

    /// A live session, or why it is not alive.
    pub fn session(&self, id: SessionId) -> Result<&'a Session, EndReason> {
        self.state
            .sessions
            .get(id)
            .ok_or_else(|| self.state.system.end_reason(id))
    }

    /// The forced release of a grant, if it is still on record.
    pub fn forced_release(&self, token: Revision) -> Option<&'a ForcedRelease> {
        self.state.system.forced_release(token)
    }

    /// The status of a numbered request of a live session.
    pub fn status(&self, session: SessionId, number: u64) -> Option<RequestStatus<'a>> {
        let session = self.state.sessions.get(session)?;
        Some(session.requests.status(number))
    }

    /// Withdraws a numbered request that has not arrived yet, so that it never runs. Returns false
    /// if the session has no room to record that.
    pub fn forestall(&mut self, session: SessionId, number: u64) -> bool {
        let live = self.state.sessions.get(session);
        let has_room = live.is_some_and(|live| live.requests.has_room_for(number));
        if has_room {
            self.staged.withdrawn = Some((session, number));
        }
        has_room
    }

    /// Marks the command as one that gives something back. It may then write although the quota is
    /// exceeded.
    pub fn gives_back(&mut self) {
        self.staged.gives_back = true;
    }

    /// Records a forced release, so that the former holder can learn of it later.
    pub fn record_forced_release(&mut self, record: ForcedRelease) {
        self.staged.forced = Some(record);
    }
}
