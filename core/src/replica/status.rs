//! A node's view of itself and the cluster, as of its last event loop iteration.

use std::sync::Arc;

use super::{Replica, Role};
use crate::{
    auth::Auth,
    ids::{Index, NodeId, Revision, Term},
    limits,
    machine::Machine,
    roster::Roster,
    watch,
};

/// A node's view of itself and the cluster, for status requests, metrics and leader hints.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    /// The current term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// This node's role.
    pub role: Role,
    /// The last applied entry.
    pub applied: Index,
    /// The last committed entry.
    pub committed: Index,
    /// The last entry of the log.
    pub last: Index,
    /// The last entry that each member has stored, sorted by member. Only on the leader.
    pub stored: Vec<(NodeId, Index)>,
    /// The current revision.
    pub revision: Revision,
    /// The lowest readable revision; 0 if nothing was compacted.
    pub compacted: Revision,
    /// Live sessions.
    pub sessions: usize,
    /// Live keys.
    pub keys: usize,
    /// The size of the state; see [`crate::state::State::bytes`].
    pub state_bytes: u64,
    /// The watch load on this node.
    pub watching: watch::Load,
    /// Whether this node waits for a state to serve from, or still catches up after a start.
    pub is_behind: bool,
    /// Why this node last dropped an invalid peer message.
    pub dropped_message: Option<&'static str>,
    /// The members that raised the NOSPACE alarm.
    pub out_of_space: Vec<NodeId>,
    /// How far each member's clock is ahead of the cluster's time, in ms. Only on the leader.
    pub clocks: Arc<Vec<(NodeId, i64)>>,
    /// The number of timestamps that this node has issued.
    pub timestamps: u64,
    /// Users and roles.
    pub auth: Arc<Auth>,
    /// The active apply version.
    pub apply_version: u32,
    /// Tells this cluster from all others; 0 before apply version 11.
    pub founding_id: u64,
    /// An operator's lower bound for timestamps.
    pub timestamps_floor: u64,
    /// The newest cluster configuration known to be committed.
    pub roster: Arc<Roster>,
    /// Whether this member was removed and should stop.
    pub is_removed: bool,
    /// The number of terms with a known leader since startup, and the last such term.
    pub leaders_seen: (u64, Term),
    /// Members that have served: id, name, client addresses.
    pub members: Arc<Vec<(NodeId, String, Vec<String>)>>,
}

impl Status {
    /// Whether the NOSPACE alarm is raised.
    pub fn is_out_of_space(&self) -> bool {
        !self.out_of_space.is_empty()
    }

    /// Whether a clock is known to be too far from the cluster's time. Either may be wrong.
    pub fn is_clock_wrong(&self) -> bool {
        let mut clocks = self.clocks.iter();
        clocks.any(|(_, ahead_ms)| is_wrong(*ahead_ms))
    }
}

/// Whether a clock offset is large enough to warn operators.
pub(super) fn is_wrong(ahead_ms: i64) -> bool {
    ahead_ms.unsigned_abs() >= limits::CLOCK_DIFFERENCE_MS
}

impl<M: Machine> Replica<M> {
    pub(super) fn update_status(&mut self) {
        let is_behind = self.is_behind() || self.recovery.is_catching_up(&self.base);
        let base = &mut self.base;
        let status = &mut base.status;
        let consensus = &base.consensus;
        let state = &base.state;
        let system = state.system();
        if system.publications() != base.published_seen {
            base.published_seen = system.publications();
            let members = system.members().iter();
            let members =
                members.map(|(id, member)| (*id, member.name.clone(), member.client_urls.clone()));
            status.members = Arc::new(members.collect());
        }
        if !Arc::ptr_eq(&status.auth, system.auth()) {
            status.auth = Arc::clone(system.auth());
        }
        if !Arc::ptr_eq(&status.roster, consensus.membership()) {
            status.roster = Arc::clone(consensus.membership());
        }
        status.apply_version = system.apply_version();
        status.founding_id = system.founding_id();
        status.timestamps_floor = system.timestamps_floor;
        status.term = consensus.term();
        status.leader = consensus.leader();
        let (seen, last) = status.leaders_seen;
        if status.leader.is_some() && status.term != last {
            status.leaders_seen = (seen + 1, status.term);
        }
        status.role = if self.recovery.is_admitted() {
            consensus.role()
        } else {
            Role::Joining
        };
        status.committed = consensus.committed();
        status.last = consensus.last_index();
        status.stored.clear();
        status.stored.extend(consensus.stored());
        status.stored.sort_unstable();
        // These three fields appear in responses, so they must not go back while the state is being
        // replaced.
        if !base.is_loading {
            status.applied = state.applied();
            status.revision = state.keyspace().revision();
            status.compacted = state.keyspace().compacted();
        }
        status.sessions = state.sessions().len();
        status.keys = state.keyspace().len();
        status.state_bytes = state.bytes();
        status.watching = self.watchers.load();
        status.is_behind = is_behind;
        if self.leading.current().is_none() && !status.clocks.is_empty() {
            status.clocks = Arc::default();
        }
        status.out_of_space = system.out_of_space().iter().copied().collect();
    }
}
