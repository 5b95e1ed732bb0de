//! Read-only queries of the state.

use conclave_proto::internal::Compare;

use crate::{
    browse::Browse,
    ids::{Revision, SessionId},
    keyspace::{Filter, KeyRange},
    machine::Machine,
};

/// A client's query.
#[derive(Debug)]
pub enum Query<M: Machine> {
    /// Reads nothing: the response only confirms the leader and that this node is up to date.
    Barrier,
    /// A session, or why it ended.
    Session(SessionId),
    /// Live sessions, sorted by id.
    Sessions {
        /// Start after this id; `None` for the beginning.
        after: Option<SessionId>,
        /// The maximum number to return.
        limit: usize,
    },
    /// The ids of all live sessions.
    SessionIds,
    /// The keys bound to a session.
    KeysOf(SessionId),
    /// The members that raised the NOSPACE alarm.
    Alarms,
    /// All users and roles.
    Auth,
    /// A range of keys, limited to what one event loop iteration can read.
    Range {
        /// The key range.
        range: KeyRange,
        /// The revision; `None` for the current one.
        revision: Option<Revision>,
        /// Which records to return.
        filter: Filter,
        /// The maximum number to return.
        limit: usize,
    },
    /// A page of keys and folders.
    Browse(Browse),
    /// Whether all these comparisons hold, as in a transaction.
    Compare(Vec<Compare>),
    /// Waits, with a timeout, until compactions up to this revision have freed their memory.
    Swept(Revision),
    /// A state machine query.
    Machine(M::Query),
}
