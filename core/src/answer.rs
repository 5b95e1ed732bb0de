//! Responses, session events and fatal errors.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    auth::{self, Auth, Denied},
    browse::Listing,
    ids::{Index, NodeId, Revision, SessionId, Term},
    keyspace::{
        Hashed, Piece, RevisionError,
        txn::{OperationReply, TxnError, TxnReply},
    },
    machine::Machine,
    requests::NotRun,
    roster::{self, Roster},
    session::{EndReason, SessionInfo},
};

/// The response to a request.
#[derive(Debug)]
pub struct Answer<M: Machine> {
    /// The keyspace revision at the time of the response.
    pub revision: Revision,
    /// The term at the time of the response.
    pub term: Term,
    /// Whether the request waited in a queue, as far as this member knows.
    pub has_waited: bool,
    /// The result.
    pub body: AnswerBody<M>,
}

/// See [`Answer`].
#[derive(Debug)]
pub enum AnswerBody<M: Machine> {
    /// Response to `Query::Barrier` and to commands that have no result.
    Done,
    /// A session was opened.
    SessionOpened {
        /// Its id.
        session: SessionId,
        /// Its TTL, clamped to the limits.
        ttl_ms: u64,
    },
    /// The client-chosen id belongs to a live session.
    SessionExists,
    /// A client attached to a session or queried its state.
    SessionAttached {
        /// The current attachment.
        attachment: u64,
        /// The highest request ID that the session has used.
        last_request: u64,
        /// The TTL of the session. Attaching does not renew it.
        ttl_ms: u64,
        /// The session's holdings and waits.
        holdings: M::QueryResult,
    },
    /// A session was renewed.
    Renewed {
        /// Its TTL. The session lives at least this long after the renewal was sent.
        ttl_ms: u64,
        /// Whether the session may have had an event within its last TTL. The client may have missed
        /// that, so the server can add the session's current grants and claims to its response.
        has_news: bool,
    },
    /// Response to `Input::TimeLeft` for a live session.
    TimeLeft {
        /// Its TTL.
        ttl_ms: u64,
        /// The time until it expires, unless renewed.
        left_ms: u64,
    },
    /// Response to `Query::Browse`.
    Listing(Listing),
    /// Response to `Input::Timestamps`.
    Timestamps {
        /// The first of the consecutive timestamps.
        first: u64,
    },
    /// Response to `AcceptClocks`: the cluster's wall-clock time.
    Date {
        /// Milliseconds since the Unix epoch.
        date_ms: u64,
    },
    /// The given session is not alive.
    SessionEnded(EndReason),
    /// The command did not run.
    NotRun(NotRun),
    /// Response to `Query::Session` for a live session.
    Session(SessionInfo),
    /// Response to `Query::Sessions`.
    Sessions {
        /// The latest log time, for computing ages.
        log_time_ms: u64,
        /// Sorted by id.
        sessions: Vec<(SessionId, SessionInfo)>,
        /// The cursor for the next page, if there may be more.
        next: Option<SessionId>,
    },
    /// Response to `Query::SessionIds`, sorted.
    SessionIds(Vec<SessionId>),
    /// Response to `Query::KeysOf`, sorted.
    Keys(Vec<Bytes>),
    /// For `Query::Alarms`: the members that raised the alarm. For a command that raises or clears
    /// it: the members for which it changed or was already raised.
    Alarms(Vec<NodeId>),
    /// Response to `Input::Hash`.
    Hashed(Result<Hashed, RevisionError>),
    /// Response to `Query::Range`, at the requested revision or else at [`Answer::revision`].
    Range(Result<Piece, RevisionError>),
    /// Response to `Query::Compare`.
    Compared(Result<bool, TxnError>),
    /// Response to a client's compaction request.
    Compacted(Result<(), RevisionError>),
    /// The caller is not authorized.
    Denied(Denied),
    /// Response to `Query::Auth`.
    Auth(Arc<Auth>),
    /// Response to a change of users or roles.
    AuthChanged(Result<(), auth::Refusal>),
    /// Response to a membership change: the resulting cluster configuration.
    Members(Result<Arc<Roster>, roster::Refusal>),
    /// Rejected because the state has reached its quota and the command would grow it.
    NoSpace,
    /// Response to a transaction.
    Txn(Result<TxnReply, TxnError>),
    /// Response to a put or delete.
    Operation(Result<OperationReply, TxnError>),
    /// Response to a state machine command.
    Machine(Result<M::Reply, M::Rejection>),
    /// Response to `Query::Machine`.
    Query(M::QueryResult),
}

impl<M: Machine> AnswerBody<M> {
    /// Whether the command was rejected and changed nothing.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(
            self,
            Self::SessionEnded(_)
                | Self::NotRun(_)
                | Self::NoSpace
                | Self::Denied(_)
                | Self::AuthChanged(Err(_))
                | Self::Members(Err(_))
                | Self::SessionExists
                | Self::Compacted(Err(_))
                | Self::Txn(Err(_))
                | Self::Operation(Err(_))
                | Self::Machine(Err(_))
        )
    }
}

/// An event for a session.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionEvent<E> {
    /// The session.
    pub session: SessionId,
    /// The revision of the change.
    pub revision: Revision,
    /// What happened.
    pub body: SessionEventBody<E>,
}

/// See [`SessionEvent`].
#[derive(Clone, Debug, PartialEq)]
pub enum SessionEventBody<E> {
    /// The session ended.
    SessionEnded(EndReason),
    /// A client attached to the session, fencing all older attachments.
    SessionAttached {
        /// The current attachment.
        attachment: u64,
    },
    /// A state machine event.
    Machine(E),
}

/// An error that stops the node.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The disk failed, or its data cannot be trusted.
    #[error("storage: {0}")]
    Storage(String),
    /// The cluster knows this member id with a different data directory.
    #[error(
        "member {node} is registered in the cluster with another data directory; restore that \
         directory, or replace the member: run `conclave member remove {node}`, move this \
         directory away, and start with --join"
    )]
    Replaced {
        /// This member.
        node: NodeId,
    },
    /// This member's state differs from the majority's after applying the same entries.
    #[error(
        "the state of member {node} diverged from the majority after entry {index}; restart it to \
         rebuild its state; if it stops again, keep its directory, leave it stopped, and report a \
         bug"
    )]
    Diverged {
        /// This member.
        node: NodeId,
        /// The entry after which the states were compared.
        index: Index,
    },
    /// This version does not fully understand an entry.
    #[error("entry {index} was written by a newer version: {what}")]
    Unknown {
        /// The entry.
        index: Index,
        /// What was not understood.
        what: String,
    },
}
