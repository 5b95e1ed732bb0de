//! The locks that a command has changed, each with the contender that was at its front before.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Contenders;
use crate::contention::ticket::Ticket;

#[derive(Default)]
pub(super) struct ChangedLocks {
    /// Most commands change one lock, which then takes no allocation.
    first: Option<(Bytes, Option<Ticket>)>,
    others: BTreeMap<Bytes, Option<Ticket>>,
}

impl ChangedLocks {
    /// Call this before each change to a lock. Returns who was at its front before the first one.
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
