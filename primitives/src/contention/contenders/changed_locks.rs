//! Remembers who was at the front of each lock's queue before a command changed it.
//!
//! The index applies a command's changes key by key, but clients must see only the net effect.
//! Suppose that A holds a lock, B and C wait, and one transaction deletes the keys of A and B:
//!
//! ```text
//! before the command   A B C
//! A's key is deleted     B C     B is at the front, but never holds the lock
//! B's key is deleted       C
//! ```
//!
//! Judging by the current front would tell B that it has lost a grant, when only its wait has
//! ended. So the front is saved before the first change to a lock. A removed contender was the
//! holder only if it is that old front. After the last change, the new front gets a grant only if
//! it differs from the old one, so a holder is not granted its lock again whenever a waiter joins.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Contenders;
use crate::contention::ticket::Ticket;

/// The locks that one command has changed, each with its [front](Contenders::front) before the
/// command.
#[derive(Default)]
pub(super) struct ChangedLocks {
    /// Most commands change one lock, which then takes no allocation.
    first: Option<(Bytes, Option<Ticket>)>,
    others: BTreeMap<Bytes, Option<Ticket>>,
}

impl ChangedLocks {
    /// Must be called before each change to a lock. Returns the lock's front before the command.
    pub(super) fn note(&mut self, lock: &Bytes, contenders: &Contenders) -> Option<&Ticket> {
        let front = || contenders.front(lock).cloned();
        match self.first.get_or_insert_with(|| (lock.clone(), front())) {
            (first, before) if first == lock => before.as_ref(),
            _ => self
                .others
                .entry(lock.clone())
                .or_insert_with(front)
                .as_ref(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Visits the locks, sorted by name.
    pub(super) fn in_order(mut self, mut visit: impl FnMut(&Bytes, Option<&Ticket>)) {
        if let Some((lock, before)) = self.first.as_ref().filter(|_| self.others.is_empty()) {
            return visit(lock, before.as_ref());
        }
        self.others.extend(self.first);
        for (lock, before) in &self.others {
            visit(lock, before.as_ref());
        }
    }
}
