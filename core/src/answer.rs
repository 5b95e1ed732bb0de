//! Answers to requests, events for sessions, and the reasons for which a node stops.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    auth::{self, Auth, Denied},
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

/// The answer to a request.
#[derive(Debug)]
pub struct Answer<M: Machine> {
    /// The revision of the keyspace at that time.
    pub revision: Revision,
    /// The term at that time.
    pub term: Term,
    /// Whether the request waited in a queue before, as far as this member knows.
    pub has_waited: bool,
    /// The result.
    pub body: AnswerBody<M>,
}

/// See [`Answer`].
#[derive(Debug)]
pub enum AnswerBody<M: Machine> {
    /// To `Query::Barrier`, and to commands without another result.
    Done,
    /// A session was opened.
    SessionOpened {
        /// Its id.
        session: SessionId,
        /// Its TTL, within the limits.
        ttl_ms: u64,
    },
    /// The id that the client chose belongs to a live session.
    SessionExists,
    /// A client attached to a session, or asked for its state.
    SessionAttached {
        /// The present attachment.
        attachment: u64,
        /// The highest number that any request of the session has had.
        last_request: u64,
        /// The TTL of the session. Attaching does not renew it.
        ttl_ms: u64,
        /// What the session holds and waits for.
        holdings: M::QueryResult,
    },
    /// A session was renewed.
    Renewed {
        /// Its TTL: it lives at least this long from when the renewal was sent.
        ttl_ms: u64,
    },
    /// To `Input::TimeLeft`: the session lives.
    TimeLeft {
        /// Its TTL.
        ttl_ms: u64,
        /// How long until it expires unless it is renewed.
        left_ms: u64,
    },
    /// To `Input::Timestamps`.
    Timestamps {
        /// The first of the consecutive timestamps.
        first: u64,
    },
    /// To `AcceptClocks`: the date of the cluster.
    Date {
        /// In milliseconds since 1970.
        date_ms: u64,
    },
    /// The session named is not alive.
    SessionEnded(EndReason),
    /// The command did not run, for this reason.
    NotRun(NotRun),
    /// To `Query::Session`: it lives.
    Session(SessionInfo),
    /// To `Query::Sessions`.
    Sessions {
        /// The newest log time, from which ages can be computed.
        log_time_ms: u64,
        /// In order of id.
        sessions: Vec<(SessionId, SessionInfo)>,
        /// The session after which the next query continues, if there may be more.
        next: Option<SessionId>,
    },
    /// To `Query::SessionIds`, in order.
    SessionIds(Vec<SessionId>),
    /// To `Query::KeysOf`, in order.
    Keys(Vec<Bytes>),
    /// To `Query::Alarms`: the members that raised it. To a command that raises or clears the
    /// alarm: the members for which it changed, or had been raised before.
    Alarms(Vec<NodeId>),
    /// To `Input::Hash`.
    Hashed(Result<Hashed, RevisionError>),
    /// To `Query::Range`, at the requested revision or else at [`Answer::revision`].
    Range(Result<Piece, RevisionError>),
    /// To `Query::Compare`.
    Compared(Result<bool, TxnError>),
    /// To a compaction that a client requested.
    Compacted(Result<(), RevisionError>),
    /// The caller may not do this.
    Denied(Denied),
    /// To `Query::Auth`.
    Auth(Arc<Auth>),
    /// To a change of users and roles.
    AuthChanged(Result<(), auth::Refusal>),
    /// To a change of members: the roster after it.
    Members(Result<Arc<Roster>, roster::Refusal>),
    /// Refused, because the state is at its quota and the command would grow it.
    NoSpace,
    /// To a transaction.
    Txn(Result<TxnReply, TxnError>),
    /// To a put or a delete.
    Operation(Result<OperationReply, TxnError>),
    /// To a machine's command.
    Machine(Result<M::Reply, M::Rejection>),
    /// To `Query::Machine`.
    Query(M::QueryResult),
}

impl<M: Machine> AnswerBody<M> {
    /// Whether this says that a command changed nothing.
    pub(crate) fn is_refusal(&self) -> bool {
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
    /// A client attached to the session, which ends all older attachments.
    SessionAttached {
        /// The present attachment.
        attachment: u64,
    },
    /// An event of the machine.
    Machine(E),
}

/// A reason to stop this node for good.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The disk failed, or its data cannot be trusted.
    #[error("storage: {0}")]
    Storage(String),
    /// The cluster knows this member's id with another data directory.
    #[error(
        "member {node} is known to the cluster with another data directory; \
         restore that directory, or replace the member: `conclave member remove {node}`, move \
         this directory away, and start with --join"
    )]
    Replaced {
        /// This member.
        node: NodeId,
    },
    /// After the same entries, a majority has another state than this member.
    #[error(
        "member {node} holds another state than a majority after entry {index}; start it again, \
         and it makes its state anew; if it stops again, keep its directory, leave it stopped, \
         and report it"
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
