//! What can be read from the state.

use conclave_proto::internal::Compare;

use crate::{
    ids::{Revision, SessionId},
    keyspace::{Filter, KeyRange},
    machine::Machine,
};

/// What a client reads.
#[derive(Debug)]
pub enum Query<M: Machine> {
    /// Nothing: the answer only says that the leader is confirmed and this node is up to date.
    Barrier,
    /// A session, or why it ended.
    Session(SessionId),
    /// Live sessions, in order of id.
    Sessions {
        /// Only those after this id; `None`: from the first on.
        after: Option<SessionId>,
        /// At most so many.
        limit: usize,
    },
    /// The ids of all live sessions.
    SessionIds,
    /// The keys that are bound to a session.
    KeysOf(SessionId),
    /// The members that raised the alarm NOSPACE.
    Alarms,
    /// All users and roles.
    Auth,
    /// Keys, now or at an earlier revision: as many as one turn has time for.
    Range {
        /// Which keys.
        range: KeyRange,
        /// At which revision; `None` for now.
        revision: Option<Revision>,
        /// Which records to return.
        filter: Filter,
        /// At most so many, from the first on.
        limit: usize,
    },
    /// Whether all these comparisons hold, as in a transaction.
    Compare(Vec<Compare>),
    /// Answered when the versions that compactions up to this revision removed are dropped from
    /// memory, or when that takes too long.
    Swept(Revision),
    /// A query for the machine.
    Machine(M::Query),
}
