//! The inputs and outputs of a replica.

use std::sync::Arc;

use bytes::Bytes;
use conclave_proto::internal::{PeerMessage, command};

use super::{Answer, SessionEvent, leader::Retention, recovery::Fetch};
use crate::{
    auth::Caller,
    ids::{Attachment, Index, NodeId, RequestNumber, Revision, SessionId},
    log::Batch,
    machine::Machine,
    roster::Roster,
    state::{State, query::Query},
    watch,
};

/// A replica's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member.
    pub node: NodeId,
    /// A random number that identifies this run of the process.
    pub boot: u64,
    /// The seed for election timeouts.
    pub seed: u64,
    /// The heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// The minimum election timeout, in milliseconds. The maximum is twice that.
    pub election_ms: u64,
    /// This member's name, published to the others.
    pub name: String,
    /// This member's client URLs, published to the others.
    pub client_urls: Vec<String>,
    /// The automatic compaction policy while this member leads; `None` disables it.
    pub retention: Option<Retention>,
    /// The state size ([`crate::state::State::bytes`]) above which this leader raises NOSPACE.
    pub quota_bytes: u64,
    /// Bytes of events that may be queued per watch stream; see [`watch::Hub`].
    pub watch_queue_bytes: u64,
    /// Pins this member to the active apply version, or to the lowest that is served, so that the
    /// binary can still be rolled back.
    pub hold_upgrade: bool,
    /// The initial or latest persisted [cluster configuration](super::Replica::roster).
    pub roster: Arc<Roster>,
    /// Random bytes. They sign login tokens if this member is the first leader after a restore.
    pub login_key: Bytes,
}

impl Config {
    pub(super) fn heartbeats_per_election(&self) -> usize {
        usize::try_from(self.election_ms / self.heartbeat_ms)
            .expect("validated to be a small number")
    }
}

/// An input to an event loop iteration.
#[derive(Debug)]
pub enum Input<M: Machine> {
    /// A message from another member. Messages may be lost, duplicated, delayed or reordered.
    Peer {
        /// The sender, as verified by the transport.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// The connection to a member broke.
    PeerLost {
        /// The member.
        peer: NodeId,
    },
    /// A member's connection broke and its address refuses new ones, so its process has probably
    /// died. A false hint is harmless.
    PeerDied {
        /// The member.
        peer: NodeId,
    },
    /// A command from a client of this node.
    Command {
        /// Identifies the response.
        number: RequestNumber,
        /// The operation.
        body: command::Body,
        /// The sending session. If still alive when the command is applied, it counts as renewed at
        /// the command's arrival.
        renews: Option<SessionId>,
        /// The caller's identity.
        caller: Caller,
    },
    /// A linearizable read for a client of this node.
    Read {
        /// Identifies the response.
        number: RequestNumber,
        /// What to read.
        query: Query<M>,
        /// The caller's identity.
        caller: Caller,
    },
    /// A read of this node's applied state, which may be stale. Contacts no other member.
    LocalRead {
        /// Identifies the response.
        number: RequestNumber,
        /// What to read.
        query: Query<M>,
        /// The caller's identity.
        caller: Caller,
    },
    /// A client of this node renews a session.
    Renew {
        /// Identifies the response.
        number: RequestNumber,
        /// The caller's identity.
        caller: Caller,
        /// The session and the renewing attachment. An outdated attachment renews nothing.
        of: Attachment,
    },
    /// A watch request from a client of this node.
    Watch(watch::Request),
    /// A query for a session's remaining TTL, which only the leader knows.
    TimeLeft {
        /// Identifies the response.
        number: RequestNumber,
        /// The session.
        session: SessionId,
    },
    /// A request for timestamps: unique, and above all previously returned ones.
    Timestamps {
        /// Identifies the response.
        number: RequestNumber,
        /// The number of consecutive timestamps; at least one.
        count: u64,
    },
    /// A request to hash this node's keys.
    Hash {
        /// Identifies the response.
        number: RequestNumber,
        /// The revision; `None` for the current one.
        revision: Option<Revision>,
    },
    /// The outcome of a [`Fetch`]: a durable, verified checkpoint's state, or `None` on failure.
    Fetched(Option<Box<State<M>>>),
    /// If leading, transfer leadership to any other member.
    Resign,
    /// If leading, transfer leadership to this member.
    HandOver(NodeId),
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// This node could not forward the request, or its leader was replaced before committing it.
    /// Definitely not applied.
    #[error("no leader to serve the request")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Not all members of a new cluster have published their version. Definitely not applied.
    #[error("a new cluster serves this request only after all its members have started")]
    NotAgreed,
    /// A queue is full. Definitely not applied.
    #[error("too many requests")]
    Overloaded,
    /// No response arrived in time, for example without a majority. The request may have been
    /// applied, or may be applied later.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
    /// The node is stopping. Definitely not applied.
    #[error("the server is stopping")]
    ShuttingDown,
}

impl Failure {
    /// Whether the request may have been, or may yet be, applied.
    pub fn may_have_applied(self) -> bool {
        matches!(self, Self::OutcomeUnknown)
    }
}

/// The output of the first half of an iteration, before anything is synced.
#[derive(Debug, Default)]
pub struct Begun {
    /// Messages that may be sent immediately.
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// Must be persisted in order, by [`Replica::save_by_us`](super::Replica::save_by_us), and then
    /// reported with [`Replica::saved`](super::Replica::saved). Batches are numbered from 1.
    pub batch: Option<Batch>,
}

/// The output of the second half of an iteration.
#[derive(Debug)]
pub struct Finished<M: Machine> {
    /// Messages to other members.
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// Responses to this node's clients.
    pub answers: Vec<(RequestNumber, Result<Answer<M>, Failure>)>,
    /// Session events, in order. All nodes see the same events, unless they install a checkpoint.
    pub events: Vec<SessionEvent<M::Event>>,
    /// Events and replies for this node's watchers, in order.
    pub notices: watch::Notices,
    /// Fetch a checkpoint from another member, and report the outcome once as [`Input::Fetched`].
    pub fetch: Option<Fetch>,
    /// The last fetched checkpoint, at this entry, was installed and must be retained like a local
    /// one. Sessions have missed the intervening events, so listeners must resynchronize.
    pub installed: Option<Index>,
}

impl<M: Machine> Default for Finished<M> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            answers: Vec::new(),
            events: Vec::new(),
            notices: Vec::new(),
            fetch: None,
            installed: None,
        }
    }
}
