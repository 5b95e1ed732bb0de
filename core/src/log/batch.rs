//! The content of the log: batches of entries, and of what a node must remember besides them.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::ids::{Index, NodeId, Term};

/// The data that one turn makes durable, with one write and one sync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The hard state, if it has changed.
    pub hard_state: Option<HardState>,
    /// The membership record, if it has changed.
    pub membership: Option<Membership>,
    /// An entry, with its term, after which the log begins anew. All other entries are dropped. A
    /// durable checkpoint must include it.
    pub last_included: Option<(Index, Term)>,
    /// New entries. Each replaces all earlier entries from its index on.
    pub entries: Vec<LogEntry>,
}

impl Batch {
    /// Whether the log begins anew with it.
    pub fn begins_anew(&self) -> bool {
        self.last_included.is_some()
    }

    /// Whether there is nothing to make durable.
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
    /// The node that got this node's vote in that term; 0 for none.
    pub vote: u64,
    /// The highest index that is known to be committed.
    pub commit: Index,
}

/// The membership record: what a node must remember of the other members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Whether this node may vote, since enough other members know its directory's incarnation.
    pub admitted: bool,
    /// The incarnations of other members, in order of id. The first one that this node saw of a
    /// member stays.
    pub incarnations: BTreeMap<NodeId, u64>,
    /// The voters, in order of id.
    pub voters: Vec<NodeId>,
}

impl Membership {
    /// Whether another member than this one can lead.
    pub fn has_other_voters(&self, own: NodeId) -> bool {
        self.voters.iter().any(|voter| *voter != own)
    }
}

/// One entry of Raft's log.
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
    /// A change of membership.
    Membership,
}
