//! Identifiers and positions: plain integers on the wire, distinct types here.

use std::fmt;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A position in the keyspace's history. The first write is revision 2. Strictly increasing.
pub type Revision = u64;

/// A Raft term.
pub type Term = u64;

/// A position in the Raft log, starting at 1.
pub type Index = u64;

/// Milliseconds of log time, which is elapsed time rather than wall-clock time. See `clock`.
pub type LogTime = u64;

/// A member of the cluster; never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl NodeId {
    /// Stands for a member that the caller did not name.
    pub(crate) const UNKNOWN: Self = Self(0);
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// A session, which is also an etcd lease; never 0. Clients may choose lease ids, so an id may be
/// negative and may be reused after the session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub i64);

impl SessionId {
    /// No session has this id.
    pub const NONE: Self = Self(0);
}

impl fmt::Display for SessionId {
    /// Lowercase hex, signed if negative, as etcd clients write it into keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        write!(f, "{sign}{:x}", self.0.unsigned_abs())
    }
}

/// A client's attachment to a session. Attachments are numbered from 1; 0 means 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The session.
    pub session: SessionId,
    /// The attachment number.
    pub number: u64,
}

impl Attachment {
    /// Matches the current attachment. For clients that do not attach, such as etcd lease clients.
    pub fn present(session: SessionId) -> Self {
        Self {
            session,
            number: u64::MAX,
        }
    }
}

/// Identifies a request from a node's own clients. Increasing, and unique within a process.
pub type RequestNumber = u64;

/// Identifies a waiting request, such as a lock acquire, by its key in the wait queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId {
    /// The revision that created the key. Other keys of the same transaction share it.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
}

impl WaiterId {
    /// A hash of the key and revision.
    pub(crate) fn fingerprint(&self) -> u64 {
        xxh3_64_with_seed(&self.key, self.revision)
    }
}
