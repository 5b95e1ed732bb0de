//! A node's view of itself and the cluster, as of the end of its last turn.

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
    /// Who leads, if known.
    pub leader: Option<NodeId>,
    /// This node's role.
    pub role: Role,
    /// The last applied entry.
    pub applied: Index,
    /// The last committed entry.
    pub committed: Index,
    /// The last entry of the log.
    pub last: Index,
    /// The newest revision.
    pub revision: Revision,
    /// The lowest revision that can be read; 0 if all can.
    pub compacted: Revision,
    /// Live sessions.
    pub sessions: usize,
    /// Live keys.
    pub keys: usize,
    /// The size of the state; see [`crate::state::State::bytes`].
    pub state_bytes: u64,
    /// The load from clients that watch keys on this node.
    pub watching: watch::Load,
    /// Whether this node waits for a state to serve from.
    pub is_behind: bool,
    /// Why this node last dropped a message that no correct member sends.
    pub dropped_message: Option<&'static str>,
    /// The members that raised the alarm NOSPACE.
    pub out_of_space: Vec<NodeId>,
    /// How far the clock of each member is ahead of the date, in milliseconds. Only a leader knows
    /// this.
    pub clocks: Arc<Vec<(NodeId, i64)>>,
    /// Timestamps that this node has given out.
    pub timestamps: u64,
    /// Users and roles.
    pub auth: Arc<Auth>,
    /// The apply version in force.
    pub apply_version: u32,
    /// The newest roster that is known to be committed.
    pub roster: Arc<Roster>,
    /// Whether this member was removed, and should stop.
    pub is_removed: bool,
    /// In how many terms this node has known a leader since its start, and the last of them.
    pub leaders_seen: (u64, Term),
    /// Members that have served: id, name, client addresses.
    pub members: Arc<Vec<(NodeId, String, Vec<String>)>>,
}

impl Status {
    /// Whether the alarm NOSPACE is raised.
    pub fn is_out_of_space(&self) -> bool {
        !self.out_of_space.is_empty()
    }

    /// Whether a clock is known to differ too much from the date. Either may be wrong.
    pub fn is_clock_wrong(&self) -> bool {
        let mut clocks = self.clocks.iter();
        clocks.any(|(_, ahead_ms)| is_wrong(*ahead_ms))
    }
}

/// Whether a clock is so far from the date that operators must hear of it.
pub(super) fn is_wrong(ahead_ms: i64) -> bool {
    ahead_ms.unsigned_abs() >= limits::CLOCK_DIFFERENCE_MS
}

impl<M: Machine> Replica<M> {
    pub(super) fn update_status(&mut self) {
        let system = self.state.system();
        if system.publications() != self.published_seen {
            self.published_seen = system.publications();
            let members = system.members().iter();
            let members =
                members.map(|(id, member)| (*id, member.name.clone(), member.client_urls.clone()));
            self.status.members = Arc::new(members.collect());
        }
        if !Arc::ptr_eq(&self.status.auth, system.auth()) {
            self.status.auth = Arc::clone(system.auth());
        }
        if !Arc::ptr_eq(&self.status.roster, self.roster()) {
            self.status.roster = Arc::clone(self.roster());
        }
        let (seen, last) = self.status.leaders_seen;
        if let Some((_, term)) = self.leader_and_term().filter(|(_, term)| *term != last) {
            self.status.leaders_seen = (seen + 1, term);
        }
        self.status.apply_version = system.apply_version();
        self.status.term = self.consensus.term();
        self.status.leader = self.consensus.leader();
        self.status.role = match self.admission {
            Some(_) => Role::Joining,
            None => self.consensus.role(),
        };
        self.status.applied = self.state.applied();
        self.status.committed = self.consensus.committed();
        self.status.last = self.consensus.last_index();
        self.status.revision = self.state.keyspace().revision();
        self.status.compacted = self.state.keyspace().compacted();
        self.status.sessions = self.state.sessions().len();
        self.status.keys = self.state.keyspace().len();
        self.status.state_bytes = self.state.bytes();
        self.status.watching = self.watchers.load();
        self.status.is_behind = self.is_behind();
        if self.leadership.is_none() && !self.status.clocks.is_empty() {
            self.status.clocks = Arc::default();
        }
        let out_of_space = self.state.system().out_of_space();
        self.status.out_of_space = out_of_space.iter().copied().collect();
    }
}
