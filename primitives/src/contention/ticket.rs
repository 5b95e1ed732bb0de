//! A contender's position in the queue of a lock or election.
//!
//! As in a ticket lock, each contender draws an increasing number when it arrives, and the lowest
//! number is served. Here that number is the create revision of the contender's key, which also
//! becomes its fencing token. A *ticket* is that revision together with the key. The key names the
//! lock, and breaks the tie between contenders that one transaction has created.

use std::cmp::Ordering;

use bytes::Bytes;
use conclave_core::{ids::Revision, keyspace::Record, machine::WaiterId};

/// A position in a queue. Tickets sort by name, and within a name by arrival.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// The contender's key and the token it has or will have.
    pub(crate) waiter: WaiterId,
    /// The length of the name, which is a prefix of the key.
    name_bytes: u16,
}

impl Ticket {
    pub(super) fn of(record: &Record, lock: &Bytes) -> Self {
        Self::new(record.key.clone(), lock, record.create_revision)
    }

    pub(super) fn new(key: Bytes, lock: &Bytes, create_revision: Revision) -> Self {
        let name_bytes = u16::try_from(lock.len()).unwrap_or(u16::MAX);
        Self {
            waiter: WaiterId {
                revision: create_revision,
                key,
            },
            name_bytes,
        }
    }

    /// Sorts after every ticket of a name, since no key has this revision.
    pub(super) fn behind(lock: &Bytes) -> Self {
        Self::new(lock.clone(), lock, Revision::MAX)
    }

    /// The lock or election name. Shares the key's memory.
    pub(crate) fn lock(&self) -> Bytes {
        self.waiter.key.slice(..usize::from(self.name_bytes))
    }

    pub(crate) fn lock_name(&self) -> String {
        String::from_utf8_lossy(self.name()).into_owned()
    }

    pub(super) fn name(&self) -> &[u8] {
        &self.waiter.key[..self.name_bytes.into()]
    }
}

impl Ord for Ticket {
    fn cmp(&self, other: &Self) -> Ordering {
        let names = self.name().cmp(other.name());
        names.then_with(|| self.waiter.cmp(&other.waiter))
    }
}

impl PartialOrd for Ticket {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
