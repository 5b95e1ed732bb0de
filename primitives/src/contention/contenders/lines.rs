//! The queues of all names, in the order of their tickets.
//!
//! Each name has one entry, with the head of its queue, so that an uncontended lock takes no other
//! lookup. The [tails](super::tails) of all queues are stored together, which costs a short queue
//! no allocation.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    iter, mem,
    ops::Bound::{Excluded, Included, Unbounded},
};

use bytes::Bytes;
use conclave_core::ids::Revision;

use super::tails::Tails;
use crate::contention::{ticket::Ticket, value::ContenderKind};

#[derive(Debug, Default, PartialEq)]
pub(super) struct Lines {
    /// The names with a contender of a session, or a lock-delay.
    locks: BTreeMap<Bytes, Head>,
    /// All other names. Any key with a `/` has a ticket, so there may be millions.
    directories: BTreeMap<Bytes, Head>,
    /// The tickets behind the heads.
    tails: Tails,
}

#[derive(Debug, PartialEq)]
struct Head {
    ticket: Ticket,
    kind: ContenderKind,
    /// How many tickets the name has in `tails`.
    behind: u32,
    /// How many of all its tickets make it a lock.
    lock_keys: u32,
}

impl Head {
    fn new(ticket: Ticket, kind: ContenderKind) -> Self {
        Self {
            ticket,
            kind,
            behind: 0,
            lock_keys: kind.is_lock_key().into(),
        }
    }

    /// Counts another ticket. Returns the later of the two, which belongs behind the head.
    fn add(&mut self, mut ticket: Ticket, mut kind: ContenderKind) -> (Ticket, ContenderKind) {
        self.behind += 1;
        self.lock_keys += u32::from(kind.is_lock_key());
        if ticket < self.ticket {
            mem::swap(&mut ticket, &mut self.ticket);
            mem::swap(&mut kind, &mut self.kind);
        }
        (ticket, kind)
    }
}

impl Lines {
    /// The first ticket of a name.
    pub(super) fn first(&self, name: &[u8]) -> Option<(&Ticket, ContenderKind)> {
        self.head(name).map(|head| (&head.ticket, head.kind))
    }

    /// All tickets of a name, in order.
    pub(super) fn of<'a>(&'a self, name: &[u8]) -> impl Iterator<Item = &'a Ticket> + use<'a> {
        self.head(name).into_iter().flat_map(|head| {
            let behind = iter::once_with(|| self.behind(&head.ticket)).flatten();
            iter::once(&head.ticket).chain(behind.take(head.behind as usize))
        })
    }

    /// How many tickets a name has.
    pub(super) fn len_of(&self, name: &[u8]) -> usize {
        self.head(name).map_or(0, |head| 1 + head.behind as usize)
    }

    /// The tickets of the same name that follow this one.
    pub(super) fn behind<'a>(&'a self, ticket: &'a Ticket) -> impl Iterator<Item = &'a Ticket> {
        let later = self.tails.starting_at(Excluded(ticket));
        later.take_while(|later| later.name() == ticket.name())
    }

    /// The tickets behind the head of a name, last first.
    pub(super) fn backwards<'a>(
        &'a self,
        name: &Bytes,
    ) -> impl Iterator<Item = &'a Ticket> + use<'a> {
        let behind = self.head(name).map_or(0, |head| head.behind as usize);
        self.tails.before(Ticket::behind(name)).take(behind)
    }

    /// The first ticket of a name that has this token.
    pub(super) fn find(&self, name: &Bytes, token: Revision) -> Option<&Ticket> {
        let found = match self.first(name)? {
            (first, _) if first.waiter.revision >= token => first,
            _ => {
                let from = Ticket::new(name.clone(), name, token);
                self.tails.starting_at(Included(&from)).next()?
            }
        };
        (found.name() == name && found.waiter.revision == token).then_some(found)
    }

    pub(super) fn kind(&self, ticket: &Ticket) -> Option<ContenderKind> {
        match self.first(ticket.name())? {
            (first, kind) if first == ticket => Some(kind),
            _ => self.tails.kind(ticket),
        }
    }

    /// The first ticket of each lock or election after this name, sorted by name.
    pub(super) fn firsts_after(&self, name: Bytes) -> impl Iterator<Item = &Ticket> {
        let later = self.locks.range((Excluded(name), Unbounded));
        later.map(|(_, head)| &head.ticket)
    }

    /// The tickets that may have a timer, in no particular order.
    pub(super) fn of_locks(&self) -> impl Iterator<Item = (&Ticket, &ContenderKind)> {
        let heads = self.locks.values().map(|head| (&head.ticket, &head.kind));
        heads.chain(self.tails.lock_keys())
    }

    /// Adds a ticket that is not present.
    pub(super) fn insert(&mut self, ticket: Ticket, kind: ContenderKind) {
        if kind.is_lock_key() {
            self.locks
                .extend(self.directories.remove_entry(ticket.name()));
        }
        let entry = match self.locks.entry(name_of(&ticket)) {
            Entry::Vacant(lock) if !kind.is_lock_key() => self.directories.entry(lock.into_key()),
            lock => lock,
        };
        match entry {
            Entry::Vacant(entry) => drop(entry.insert(Head::new(ticket, kind))),
            Entry::Occupied(head) => self.tails.insert(head.into_mut().add(ticket, kind)),
        }
    }

    pub(super) fn remove(&mut self, ticket: &Ticket) -> Option<ContenderKind> {
        let mut entry = match self.locks.entry(ticket.lock()) {
            Entry::Occupied(lock) => lock,
            Entry::Vacant(lock) => match self.directories.entry(lock.into_key()) {
                Entry::Occupied(directory) => directory,
                Entry::Vacant(_) => return None,
            },
        };
        let head = entry.get_mut();
        let kind = if head.ticket != *ticket {
            self.tails.remove(ticket)?
        } else if head.behind == 0 {
            return Some(entry.remove().kind);
        } else {
            let next = self.tails.take_next(ticket);
            let (next, next_kind) = next.expect("the head counts the tickets behind it");
            head.ticket = next;
            mem::replace(&mut head.kind, next_kind)
        };
        head.behind -= 1;
        head.lock_keys -= u32::from(kind.is_lock_key());
        if kind.is_lock_key() && head.lock_keys == 0 {
            let (name, head) = entry.remove_entry();
            self.directories.insert(name, head);
        }
        Some(kind)
    }

    fn head(&self, name: &[u8]) -> Option<&Head> {
        self.locks.get(name).or_else(|| self.directories.get(name))
    }
}

/// A name may outlive its first key, and must not keep a long one in memory.
fn name_of(ticket: &Ticket) -> Bytes {
    match ticket.waiter.key.len() - ticket.name().len() {
        ..=64 => ticket.lock(),
        _ => Bytes::copy_from_slice(ticket.name()),
    }
}

impl From<Vec<(Ticket, ContenderKind)>> for Lines {
    /// Fast if the tickets are nearly sorted, since each map is then built in one pass.
    fn from(mut tickets: Vec<(Ticket, ContenderKind)>) -> Self {
        tickets.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut heads = Vec::<(Bytes, Head)>::new();
        let tails = tickets
            .into_iter()
            .filter_map(|(ticket, kind)| match heads.last_mut() {
                Some((name, head)) if *name == ticket.name() => Some(head.add(ticket, kind)),
                _ => {
                    heads.push((name_of(&ticket), Head::new(ticket, kind)));
                    None
                }
            });
        let tails = tails.collect();
        let locks = heads.extract_if(.., |(_, head)| head.lock_keys > 0);
        Self {
            locks: locks.collect(),
            directories: heads.into_iter().collect(),
            tails,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    const NAMES: [&str; 3] = ["a", "a/b", "b"];

    #[test]
    fn a_name_does_not_keep_a_long_removed_key() {
        let (name, mut lines) = (Bytes::from("d"), Lines::default());
        let long = Bytes::from([&b"d/"[..], &[b'x'; 10_000]].concat());
        let first = Ticket::new(long.clone(), &name, 1);
        lines.insert(first.clone(), ContenderKind::Other);
        lines.insert(Ticket::new("d/x".into(), &name, 2), ContenderKind::Other);
        lines.remove(&first);
        drop(first);
        assert!(long.is_unique());
    }

    proptest! {
        #[test]
        fn they_behave_like_one_map(steps in vec((0..3_usize, 1..4_u64, 0..2_u8, any::<bool>()), 0..80)) {
            let (mut lines, mut model) = (Lines::default(), BTreeMap::new());
            for (name, token, suffix, is_lock_key) in steps {
                let name = Bytes::from(NAMES[name]);
                let key = [&name[..], b"/", &[suffix]].concat();
                let ticket = Ticket::new(key.into(), &name, token);
                assert_eq!(lines.kind(&ticket), model.get(&ticket).copied());
                let removed = lines.remove(&ticket);
                assert_eq!(removed, model.remove(&ticket));
                if removed.is_none() {
                    let kind = if is_lock_key {
                        ContenderKind::OfSession(token)
                    } else {
                        ContenderKind::Other
                    };
                    lines.insert(ticket.clone(), kind);
                    model.insert(ticket, kind);
                }
                let of = |name: &'static str| model.keys().filter(move |it| it.name() == name.as_bytes());
                for name in NAMES {
                    assert!(lines.of(name.as_bytes()).eq(of(name)));
                    assert_eq!(lines.len_of(name.as_bytes()), of(name).count());
                    let waiters = Vec::from_iter(of(name).skip(1));
                    assert!(lines.backwards(&name.into()).eq(waiters.into_iter().rev()));
                    let found = of(name).find(|it| it.waiter.revision == token);
                    assert_eq!(lines.find(&name.into(), token), found);
                }
                let locks = NAMES.into_iter().filter(|name| of(name).any(|it| model[it].is_lock_key()));
                assert!(lines.firsts_after(Bytes::new()).eq(locks.flat_map(|it| of(it).next())));
                assert_eq!(lines, Lines::from(Vec::from_iter(model.clone())));
            }
        }
    }
}
