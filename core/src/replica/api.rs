//! The inputs and outputs of a replica.

use std::sync::Arc;

use bytes::Bytes;
use conclave_proto::internal::{PeerMessage, command};

use super::{Answer, SessionEvent, compaction::Retention, install::Fetch};
use crate::{
    auth::Caller,
    ids::{Attachment, Index, NodeId, RequestNumber, Revision, SessionId},
    log::Batch,
    machine::Machine,
    roster::Roster,
    state::{State, query::Query},
    watch,
};

/// The settings of a replica.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member.
    pub node: NodeId,
    /// A random number for this start of the process.
    pub boot: u64,
    /// The seed for election timeouts.
    pub seed: u64,
    /// The time between two heartbeats of the leader, in milliseconds.
    pub heartbeat_ms: u64,
    /// The shortest election timeout, in milliseconds. The longest is twice that.
    pub election_ms: u64,
    /// This member's name, published to the others.
    pub name: String,
    /// Where clients reach this member, published to the others.
    pub client_urls: Vec<String>,
    /// What automatic compaction keeps while this member leads; `None`: everything.
    pub retention: Option<Retention>,
    /// The quota: while this member leads, it raises the alarm NOSPACE if the state is larger, in
    /// bytes by [`crate::state::State::bytes`].
    pub quota_bytes: u64,
    /// Bytes of events that may wait for one stream of watchers; see [`watch::Hub`].
    pub watch_queue_bytes: u64,
    /// While set, this member supports no higher apply version than the one in force, so that an
    /// operator can still go back to the previous binary.
    pub hold_upgrade: bool,
    /// The founders, or the newest [roster](super::Replica::roster) that was made durable.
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

/// An input of a turn.
#[derive(Debug)]
pub enum Input<M: Machine> {
    /// A message from another member. It may be lost, duplicated, late or out of order.
    Peer {
        /// The sender, as the transport has verified it.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// The connection to a member broke.
    PeerLost {
        /// Which member.
        peer: NodeId,
    },
    /// A command of a client of this node.
    Command {
        /// Identifies the answer.
        number: RequestNumber,
        /// What to do.
        body: command::Body,
        /// The session in whose name the client sent the command. If it is still alive when the
        /// command is applied, the session has been renewed as of the command's arrival.
        renews: Option<SessionId>,
        /// Who asks for it.
        caller: Caller,
    },
    /// A linearizable read for a client of this node.
    Read {
        /// Identifies the answer.
        number: RequestNumber,
        /// What to read.
        query: Query<M>,
        /// Who asks.
        caller: Caller,
    },
    /// A read of what this node has applied, which may lag behind what is committed. No other
    /// member is asked.
    LocalRead {
        /// Identifies the answer.
        number: RequestNumber,
        /// What to read.
        query: Query<M>,
        /// Who asks.
        caller: Caller,
    },
    /// A client of this node renews a session.
    Renew {
        /// Identifies the answer.
        number: RequestNumber,
        /// Who asks for it.
        caller: Caller,
        /// The session, and the attachment that renews it. An attachment older than the present one
        /// renews nothing.
        of: Attachment,
    },
    /// A request of a client that watches keys on this node.
    Watch(watch::Request),
    /// A client of this node asks how long a session has left, which only the leader
    /// knows.
    TimeLeft {
        /// Identifies the answer.
        number: RequestNumber,
        /// Which session.
        session: SessionId,
    },
    /// A client of this node asks for timestamps: unique, and higher than any that a client got
    /// before.
    Timestamps {
        /// Identifies the answer.
        number: RequestNumber,
        /// How many in a row; at least one.
        count: u64,
    },
    /// A client asks for a hash over all keys, as this node has them.
    Hash {
        /// Identifies the answer.
        number: RequestNumber,
        /// At which revision; `None` for now.
        revision: Option<Revision>,
    },
    /// The outcome of a [`Fetch`]: the state of a checkpoint that is durable and verified, or
    /// `None` if the attempt failed.
    Fetched(Option<Box<State<M>>>),
    /// Hand leadership over to any other member, if this node has it.
    Resign,
    /// Hand leadership over to this member, if this node has it.
    HandOver(NodeId),
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// This node does not lead and could not forward the request. Certainly not applied.
    #[error("no leader to serve the request")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The cluster is new, and not every member has published yet which commands it knows.
    /// Certainly not applied.
    #[error("a new cluster serves this once all its members have started")]
    NotAgreed,
    /// A queue is full. Certainly not applied.
    #[error("too many requests")]
    Overloaded,
    /// The leader, the connection to it or its term was lost before the answer came. The request
    /// may have been applied, or may yet be.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
    /// The node is stopping. Certainly not applied.
    #[error("the server is stopping")]
    ShuttingDown,
}

impl Failure {
    /// Whether the request may have been, or may yet be, applied.
    pub fn may_have_applied(self) -> bool {
        matches!(self, Self::OutcomeUnknown)
    }
}

/// The output of the first half of a turn, before anything is synced.
#[derive(Debug, Default)]
pub struct Begun {
    /// These may be sent at once.
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// This must be made durable after earlier batches, and by the time that
    /// [`Replica::save_by_us`](super::Replica::save_by_us) gives. Then the driver calls
    /// [`Replica::saved`](super::Replica::saved). Batches are numbered from 1, in the order in
    /// which they are returned.
    pub batch: Option<Batch>,
}

/// The output of the second half of a turn.
#[derive(Debug)]
pub struct Finished<M: Machine> {
    /// Messages to other members.
    pub messages: Vec<(NodeId, PeerMessage)>,
    /// Answers to this node's clients.
    pub answers: Vec<(RequestNumber, Result<Answer<M>, Failure>)>,
    /// Events for sessions, in order. Every node sees the same events, unless it installs a
    /// checkpoint.
    pub events: Vec<SessionEvent<M::Event>>,
    /// Events and replies for this node's watchers, in order.
    pub notices: watch::Notices,
    /// Fetch a checkpoint from another member, and report the outcome once as [`Input::Fetched`].
    pub fetch: Option<Fetch>,
    /// This member now has the state of the checkpoint that it fetched last, which reaches up to
    /// this entry. The checkpoint must be kept like one of its own. Sessions have missed the events
    /// between the old state and the new one, so listeners must ask again.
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
