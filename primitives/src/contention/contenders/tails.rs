//! The tails of all queues: the tickets that are not at the head of their queue.
//!
//! Real waiters are few, and are looked at for each handoff. [Ordinary keys](super::ordinary) may be
//! millions, and are stored in less memory. A queue can have both, so reads merge the two in order.

use std::{
    collections::BTreeMap,
    iter,
    ops::Bound::{self, Excluded, Unbounded},
};

use super::ordinary::Ordinary;
use crate::contention::{ticket::Ticket, value::ContenderKind};

/// Tickets with their kinds, in order.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Tails {
    lock_keys: BTreeMap<Ticket, ContenderKind>,
    /// Their kind is [`ContenderKind::Other`].
    ordinary: Ordinary,
}

impl Tails {
    pub(super) fn kind(&self, ticket: &Ticket) -> Option<ContenderKind> {
        let ordinary = || {
            self.ordinary
                .contains(ticket)
                .then_some(ContenderKind::Other)
        };
        self.lock_keys.get(ticket).copied().or_else(ordinary)
    }

    /// The tickets from a bound on, in order, including those of later names.
    pub(super) fn starting_at(&self, from: Bound<&Ticket>) -> impl Iterator<Item = &Ticket> {
        let lock_keys = self.lock_keys.range((from, Unbounded));
        let ordinary = self.ordinary.starting_at(from);
        merge(lock_keys.map(|(ticket, _)| ticket), ordinary, Ticket::lt)
    }

    /// The tickets before this one, last first, including those of earlier names.
    pub(super) fn before(&self, ticket: Ticket) -> impl Iterator<Item = &Ticket> {
        let lock_keys = self.lock_keys.range(..&ticket).rev();
        let ordinary = self.ordinary.before(ticket);
        merge(lock_keys.map(|(ticket, _)| ticket), ordinary, Ticket::gt)
    }

    /// The contenders of sessions, and the lock-delays.
    pub(super) fn lock_keys(&self) -> impl Iterator<Item = (&Ticket, &ContenderKind)> {
        self.lock_keys.iter()
    }

    /// Adds a ticket that is not present.
    pub(super) fn insert(&mut self, (ticket, kind): (Ticket, ContenderKind)) {
        if kind.is_lock_key() {
            self.lock_keys.insert(ticket, kind);
        } else {
            self.ordinary.insert(ticket);
        }
    }

    pub(super) fn remove(&mut self, ticket: &Ticket) -> Option<ContenderKind> {
        let ordinary = || self.ordinary.remove(ticket).then_some(ContenderKind::Other);
        self.lock_keys.remove(ticket).or_else(ordinary)
    }

    /// Removes the first ticket after the head of a queue, and returns it.
    pub(super) fn take_next(&mut self, head: &Ticket) -> Option<(Ticket, ContenderKind)> {
        let ordinary = self.ordinary.first_after(head);
        let until_ordinary = (Excluded(head), ordinary.map_or(Unbounded, Excluded));
        let lock_key = self
            .lock_keys
            .extract_if(until_ordinary, |_, _| true)
            .next();
        if lock_key.is_some() {
            return lock_key;
        }
        let next = ordinary?.clone();
        self.ordinary.remove(&next);
        Some((next, ContenderKind::Other))
    }
}

/// Merges two sequences that are each in this order.
fn merge<'a>(
    one: impl Iterator<Item = &'a Ticket>,
    other: impl Iterator<Item = &'a Ticket>,
    is_before: fn(&Ticket, &Ticket) -> bool,
) -> impl Iterator<Item = &'a Ticket> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    iter::from_fn(move || {
        let next = one.next_if(|it| other.peek().is_none_or(|other| is_before(it, other)));
        next.or_else(|| other.next())
    })
}

impl FromIterator<(Ticket, ContenderKind)> for Tails {
    /// Fast if the tickets are sorted.
    fn from_iter<I: IntoIterator<Item = (Ticket, ContenderKind)>>(tickets: I) -> Self {
        let mut lock_keys = Vec::new();
        let mut ordinary = Ordinary::default();
        for (ticket, kind) in tickets {
            if kind.is_lock_key() {
                lock_keys.push((ticket, kind));
            } else {
                ordinary.insert(ticket);
            }
        }
        Self {
            lock_keys: lock_keys.into_iter().collect(),
            ordinary,
        }
    }
}
