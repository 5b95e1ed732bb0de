//! Identities and positions. Plain numbers on the wire, distinct types here.

use std::fmt;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A position in the history of the keyspace. The first write makes 2; a
/// revision is never used twice and never goes down.
pub type Revision = u64;

/// A Raft term.
pub type Term = u64;

/// A position in the Raft log; the first entry has 1.
pub type Index = u64;

/// Milliseconds of log time: elapsed, not the date. See `clock`.
pub type LogTime = u64;

/// A member of the cluster; never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// A session, which is an etcd lease; never 0. Clients may choose the ids of leases, so an id may
/// be negative, and may be used again after the session's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub i64);

impl SessionId {
    /// No session has this id.
    pub const NONE: Self = Self(0);
}

impl fmt::Display for SessionId {
    /// In lowercase hex, as etcd's clients write it into keys, with a sign if negative.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        write!(f, "{sign}{:x}", self.0.unsigned_abs())
    }
}

/// One client's attachment to a session. Each client that attaches gets the next number, from 1; 0
/// means 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The session.
    pub session: SessionId,
    /// Which attachment to it.
    pub number: u64,
}

impl Attachment {
    /// The newest attachment, whatever its number: for clients that do not attach, such as those of
    /// etcd leases.
    pub fn present(session: SessionId) -> Self {
        Self {
            session,
            number: u64::MAX,
        }
    }
}

/// Identifies a request of a node's own clients. Unique within one start of the process, and
/// growing.
pub type RequestNumber = u64;

/// Identifies a waiting request, for example for a lock, by the key that is its place in the queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId {
    /// The revision that created the key. Other keys of the same transaction share it.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
}

impl WaiterId {
    /// A hash of both.
    pub(crate) fn fingerprint(&self) -> u64 {
        xxh3_64_with_seed(&self.key, self.revision)
    }
}
