//! A point-in-time copy of the entire state.

use crate::{
    ids::{Index, Term},
    keyspace::{FrozenKeys, Versions},
    records::FrozenRecords,
    session::Sessions,
    system::System,
};

/// The replicated state after one entry. See [`State::freeze`](super::State::freeze).
#[derive(Debug)]
pub struct FrozenState {
    pub(crate) cluster: u64,
    pub(crate) applied: Index,
    pub(crate) term: Term,
    pub(crate) digest: u64,
    pub(crate) keyspace: FrozenKeys,
    pub(crate) records: FrozenRecords,
    pub(crate) sessions: Sessions,
    pub(crate) system: System,
}

/// A part of a [`FrozenState`], which is streamed so that it need not be in memory all at once. See
/// [`State::read_frozen_part`](super::State::read_frozen_part).
#[derive(Debug)]
pub enum Part {
    /// Some key versions and records.
    Versions(Versions),
    /// The remaining state. Always the last part.
    Rest(Box<FrozenState>),
}

impl Part {
    /// Returns the last part, which is the entire state if no other part was read.
    pub fn rest(self) -> Option<FrozenState> {
        match self {
            Self::Rest(frozen) => Some(*frozen),
            Self::Versions(_) => None,
        }
    }
}

impl FrozenState {
    /// The last entry that it includes.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The term of that entry.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The cluster that it belongs to.
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// The hash of the history up to that entry, equal on all members.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of key versions, including superseded ones.
    pub fn versions(&self) -> usize {
        self.keyspace.live.len() + self.keyspace.past.len()
    }

    /// The number of sessions.
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }
}
