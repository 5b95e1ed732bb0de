//! The interface of a primitive: a family of commands, with an index derived from keys and records.
//!
//! [`conclave_core::machine::Machine`] describes the contract and the terms that these traits use.

use std::fmt;

use bytes::Bytes;
use conclave_core::{
    auth::{Denied, Permit},
    flow::Flow,
    history::Recorder,
    ids::{LogTime, SessionId},
    keyspace::{Keyspace, Overlay, Record},
    machine::{Cause, Changes, Context, Executed, NamedSessions, Settled, View, WaiterId},
    records::Records,
    session::EndReason,
};
use conclave_proto::internal::Request;

/// A family of commands, implemented on its index.
pub trait Primitive: fmt::Debug + PartialEq + Sized {
    /// A command.
    type Command: fmt::Debug + PartialEq;
    /// The result of a successful command.
    type Reply: fmt::Debug + Clone + PartialEq;
    /// The result of a command that changed nothing, or of a wait that failed.
    type Rejection: fmt::Debug + Clone + PartialEq;
    /// The stored form of a response, returned to retried requests.
    type Kept;
    /// What `execute` passes to `settle`.
    type Note: fmt::Debug;
    /// An event for a session.
    type Event: fmt::Debug + Clone + PartialEq;

    /// Builds the index from these keys and records.
    fn rebuild(keyspace: &Keyspace, records: &Records) -> Self;

    /// The apply version that this command needs. Members reject it until that version is active.
    fn known_since(command: &Self::Command) -> u32;

    /// Whether the command frees resources, like a release. Such commands take priority, and an
    /// overloaded server does not reject them.
    fn frees(command: &Self::Command) -> bool;

    /// The flow of a command that carries users' data, however little. Other commands are limited
    /// only if they are large.
    fn flow(_command: &Self::Command) -> Option<Flow> {
        None
    }

    /// Checks that the caller may run this command.
    fn permits(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        command: &Self::Command,
    ) -> Result<(), Denied>;

    /// Every session that the command names. Core checks that the caller may use them.
    fn sessions(command: &Self::Command) -> NamedSessions;

    /// Checks that the caller may bind this record to a session. `None` for another primitive's.
    fn permits_record(&self, _permit: &Permit<'_>, _record: &Record) -> Option<Result<(), Denied>> {
        None
    }

    /// The session that sent the command, and the request metadata that makes it safe to retry.
    fn request(command: &Self::Command) -> Option<(SessionId, &Request)>;

    /// Converts the response to a command with a request ID into its stored form.
    fn keep(response: Result<&Self::Reply, &Self::Rejection>) -> Self::Kept;

    /// The inverse of [`Self::keep`]; `None` for a value that it cannot have produced.
    fn recall(kept: Self::Kept) -> Option<Result<Self::Reply, Self::Rejection>>;

    /// Runs a command. On `Err`, its writes are dropped.
    fn execute(
        &self,
        context: &mut Context<'_>,
        command: Self::Command,
    ) -> Result<Executed<Self::Reply, Self::Note>, Self::Rejection>;

    /// Handles a retry of the request that waits at `place`. Must not end any wait.
    fn retried(&self, _context: &mut Context<'_>, _command: &Self::Command, _place: &WaiterId) {}

    /// Whether the index depends on any of these changes. If not, `settle` is not called.
    fn is_affected(changes: &Changes) -> bool;

    /// Updates the index with changes from any source. Returns the resolved waits and the events.
    /// There is a recorder once the cluster has a history.
    fn settle(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Self::Note>,
        recorder: Option<&mut Recorder<'_>>,
    ) -> Settled<Self::Reply, Self::Rejection, Self::Event>;

    /// When the next timer is due.
    fn next_due(&self) -> Option<LogTime>;

    /// The wall-clock time of the next timer, in milliseconds since the Unix epoch.
    fn next_date(&self) -> Option<u64> {
        None
    }

    /// Runs the first due timer.
    fn fire(&self, context: &mut Context<'_>) -> Self::Note;

    /// Called when another client process takes over the session. Ends the waits of the requests
    /// whose IDs `ends` selects, and drops state that only the previous process could use.
    fn withdraw(&self, context: &mut Context<'_>, session: SessionId, ends: &dyn Fn(u64) -> bool);

    /// Ends one wait, if it belongs to this primitive and is still pending.
    fn end_wait(&self, context: &mut Context<'_>, place: &WaiterId);

    /// Roughly how many keys and records the command changes, if it can be many.
    fn reach(_command: &Self::Command) -> usize {
        0
    }

    /// Whether this command may be delayed for batching.
    fn can_wait(&self, _view: View<'_>, _command: &Self::Command) -> bool {
        false
    }

    /// Whether a client may be waiting for `settle` to resolve this wait.
    fn may_be_awaited(place: &WaiterId) -> bool;

    /// Runs just before a session ends.
    fn before_end(&self, _context: &mut Context<'_>, _session: SessionId, _reason: EndReason) {}

    /// The new value of a key that outlives its session; `None` deletes the key.
    fn outlives(&self, _record: &Record, _reason: EndReason, _now: LogTime) -> Option<Bytes> {
        None
    }

    /// Adds the writes that must accompany a transaction on plain keys.
    fn follow(&self, _overlay: &mut Overlay<'_>) {}
}

/// A kind of read-only request, implemented on the index that serves it. A primitive may have many.
pub trait Read<Query> {
    /// The response.
    type Result: fmt::Debug + Clone + PartialEq;

    /// Checks that the caller may run this query.
    fn permits_query(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        query: &Query,
    ) -> Result<(), Denied>;

    /// The session that the query is about. Core checks that the caller may use it.
    fn session(_query: &Query) -> Option<SessionId> {
        None
    }

    /// Runs a query in bounded time.
    fn query(&self, view: View<'_>, query: Query) -> Self::Result;

    /// The cost of the response, in key lookups.
    fn work(result: &Self::Result) -> usize;
}

/// Whether a record with one of these prefixes has changed.
#[inline]
pub(crate) fn writes_under<const N: usize>(changes: &Changes, prefixes: [&[u8]; N]) -> bool {
    let has_prefix = |key: &[u8]| prefixes.iter().any(|prefix| key.starts_with(prefix));
    changes.records.iter().any(|change| has_prefix(&change.key))
}

/// The earlier of two timers.
#[inline]
pub(crate) fn earlier(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}
