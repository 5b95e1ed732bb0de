//! The log's contents: batches of entries, hard state and membership.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::ids::{Index, NodeId, Term};

/// The data that one event loop iteration persists, with one write and one sync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The hard state, if it has changed.
    pub hard_state: Option<HardState>,
    /// The membership record, if it has changed.
    pub membership: Option<Membership>,
    /// The index and term of the entry after which the log restarts, dropping all existing entries.
    /// A durable checkpoint must include that entry.
    pub last_included: Option<(Index, Term)>,
    /// New entries. Each replaces all earlier entries from its index on.
    pub entries: Vec<LogEntry>,
}

impl Batch {
    /// Whether this batch restarts the log.
    pub fn begins_anew(&self) -> bool {
        self.last_included.is_some()
    }

    /// Whether there is nothing to persist.
    pub fn is_empty(&self) -> bool {
        let Self {
            hard_state,
            membership,
            last_included,
            entries,
        } = self;
        hard_state.is_none()
            && membership.is_none()
            && last_included.is_none()
            && entries.is_empty()
    }
}

/// Raft's hard state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current term.
    pub term: Term,
    /// The candidate this node voted for in that term; 0 for none.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: Index,
}

/// The membership record: what a node persists about the other members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Whether this node may vote, because enough other members know its incarnation.
    pub admitted: bool,
    /// The first incarnation seen for each other member.
    pub incarnations: BTreeMap<NodeId, u64>,
    /// The voters, sorted by id.
    pub voters: Vec<NodeId>,
}

impl Membership {
    /// Whether any other member can lead.
    pub fn has_other_voters(&self, own: NodeId) -> bool {
        self.voters.iter().any(|voter| *voter != own)
    }
}

/// A Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its position in the log.
    pub index: Index,
    /// The term in which it was proposed.
    pub term: Term,
    /// What kind of entry `data` is.
    pub kind: EntryKind,
    /// An encoded `internal::Entry`, or empty.
    pub data: Bytes,
}

/// The kinds of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// Commands.
    Normal,
    /// A membership change.
    Membership,
}
