//! The tickets of ordinary keys, in about 15 bytes each plus the last part of the key.
//!
//! The key `config/a` contends for the lock `config`, whoever wrote it. So a directory with a million
//! ordinary keys is a queue with a million tickets, although hardly anybody will ask for that lock. They
//! cannot be indexed only once somebody does: an acquire must find the oldest of those keys at once, and
//! only a scan of them all could.
//!
//! So consecutive tickets of a name form a *run*. Only the first is a [`Ticket`], and the others are
//! encoded after it, without the name:
//!
//! ```text
//! (config/a, revision 7) -> [9, "c"] [9, "d"] [12, "b"]
//! ```
//!
//! A run is decoded when somebody iterates over it, and stays so until it changes.

use std::{
    collections::BTreeMap,
    iter,
    ops::{
        Bound::{self, Excluded, Included, Unbounded},
        RangeBounds as _,
    },
    sync::OnceLock,
};

use bytes::Bytes;
use conclave_core::ids::Revision;

use crate::contention::ticket::Ticket;

/// Longer runs save little more memory, and take longer to search.
const RUN_BYTES_MAX: usize = 512;
/// A key with more than this after its name begins a run, since a `Ticket` would be smaller than a copy.
const AFTER_NAME_BYTES_MAX: usize = 64;
/// So does a key that is longer than this in all, since decoding copies it whole.
const KEY_BYTES_MAX: usize = 256;
/// A length byte and a revision.
const HEADER_BYTES: usize = 1 + size_of::<Revision>();

/// A set of tickets.
#[derive(Debug, Default)]
pub(super) struct Ordinary {
    /// By the first ticket of each. `None` if that is the only one.
    runs: BTreeMap<Ticket, Option<Box<RunTail>>>,
}

/// The tickets of a run after its first, in order.
#[derive(Debug, Default)]
struct RunTail {
    encoded: Vec<u8>,
    decoded: OnceLock<Box<[Ticket]>>,
}

/// A ticket's revision, and its key after the name. These sort like the tickets of one name.
type Short<'a> = (Revision, &'a [u8]);

fn short(ticket: &Ticket) -> Short<'_> {
    let after_name = &ticket.waiter.key[ticket.name().len()..];
    (ticket.waiter.revision, after_name)
}

/// The ticket that has the same name as `first`.
fn expand(first: &Ticket, (revision, after_name): Short<'_>) -> Ticket {
    let key = Bytes::from([first.name(), after_name].concat());
    Ticket::new(key, &first.lock(), revision)
}

impl Ordinary {
    pub(super) fn contains(&self, ticket: &Ticket) -> bool {
        let run = self.runs.range(..=ticket).next_back();
        run.is_some_and(|(first, tail)| {
            let is_in_tail = |it: &RunTail| it.search(ticket).is_ok();
            first == ticket
                || first.name() == ticket.name() && tail.as_deref().is_some_and(is_in_tail)
        })
    }

    /// The first ticket after this one, whose name has no earlier ticket here.
    pub(super) fn first_after(&self, ticket: &Ticket) -> Option<&Ticket> {
        let (first, _) = self.runs.range((Excluded(ticket), Unbounded)).next()?;
        Some(first)
    }

    /// The tickets from a bound on, in order.
    pub(super) fn starting_at(&self, from: Bound<&Ticket>) -> impl Iterator<Item = &Ticket> {
        let start = match from {
            Included(ticket) | Excluded(ticket) => self.runs.range(..=ticket).next_back(),
            Unbounded => None,
        };
        let start = start.map_or(Unbounded, |(first, _)| Included(first));
        let tickets = self.runs.range((start, Unbounded)).flat_map(tickets_of);
        tickets.skip_while(move |ticket| !(from, Unbounded).contains(*ticket))
    }

    /// The tickets before this one, last first.
    pub(super) fn before(&self, ticket: Ticket) -> impl Iterator<Item = &Ticket> {
        let tickets = self.runs.range(..&ticket).flat_map(tickets_of).rev();
        tickets.skip_while(move |it| **it >= ticket)
    }

    /// Adds a ticket that is not present.
    pub(super) fn insert(&mut self, ticket: Ticket) {
        let run = self.runs.range_mut(..&ticket).next_back();
        let Some((_, run)) = run.filter(|(first, _)| first.name() == ticket.name()) else {
            self.runs.insert(ticket, None);
            return;
        };
        let mut tail = run.take().unwrap_or_default();
        let (Ok(at) | Err(at)) = tail.search(&ticket);
        if tail.has_room_for(&ticket) {
            tail.insert(at, short(&ticket));
            *run = Some(tail);
        } else {
            let later = tail.split_off(at);
            *run = unless_empty(tail);
            self.runs.insert(ticket, unless_empty(later));
        }
    }

    /// Returns whether it was present.
    pub(super) fn remove(&mut self, ticket: &Ticket) -> bool {
        let run = self.runs.range_mut(..=ticket).next_back();
        let Some((first, run)) = run.filter(|(first, _)| first.name() == ticket.name()) else {
            return false;
        };
        let mut tail = run.take().unwrap_or_default();
        if first != ticket {
            let found = tail.search(ticket).map(|at| tail.remove(at));
            *run = unless_empty(tail);
            return found.is_ok();
        }
        self.runs.remove(ticket);
        let next = tail.iter().next().map(|(_, it)| expand(ticket, it));
        if let Some(next) = next {
            tail.remove(0);
            self.runs.insert(next, unless_empty(tail));
        }
        true
    }
}

fn unless_empty(tail: Box<RunTail>) -> Option<Box<RunTail>> {
    (!tail.encoded.is_empty()).then_some(tail)
}

fn tickets_of<'a>(
    (first, tail): (&'a Ticket, &'a Option<Box<RunTail>>),
) -> impl DoubleEndedIterator<Item = &'a Ticket> {
    let decoded = tail.iter().flat_map(|tail| {
        let decode = || tail.iter().map(|(_, it)| expand(first, it)).collect();
        tail.decoded.get_or_init(decode)
    });
    iter::once(first).chain(decoded)
}

impl PartialEq for Ordinary {
    /// Equal sets may be divided into different runs.
    fn eq(&self, other: &Self) -> bool {
        self.starting_at(Unbounded).eq(other.starting_at(Unbounded))
    }
}

impl RunTail {
    /// Each with its position in the encoding.
    fn iter(&self) -> impl Iterator<Item = (usize, Short<'_>)> {
        let mut rest = &self.encoded[..];
        iter::from_fn(move || {
            let at = self.encoded.len() - rest.len();
            let (&[len, revision @ ..], after) = rest.split_first_chunk::<HEADER_BYTES>()?;
            let after_name;
            (after_name, rest) = after.split_at(len.into());
            Some((at, (Revision::from_le_bytes(revision), after_name)))
        })
    }

    /// The position of a ticket of this run's name, or else where it belongs.
    fn search(&self, ticket: &Ticket) -> Result<usize, usize> {
        let wanted = short(ticket);
        match self.iter().find(|(_, it)| *it >= wanted) {
            Some((at, found)) if found == wanted => Ok(at),
            Some((at, _)) => Err(at),
            None => Err(self.encoded.len()),
        }
    }

    fn has_room_for(&self, ticket: &Ticket) -> bool {
        let (_, after_name) = short(ticket);
        after_name.len() <= AFTER_NAME_BYTES_MAX
            && ticket.waiter.key.len() <= KEY_BYTES_MAX
            && self.encoded.len() + HEADER_BYTES + after_name.len() <= RUN_BYTES_MAX
    }

    fn insert(&mut self, at: usize, (revision, after_name): Short<'_>) {
        let encoded = self.edit();
        let bytes = HEADER_BYTES + after_name.len();
        // Grow to a power of two, so that a full run has no spare capacity.
        encoded.reserve_exact((encoded.len() + bytes).next_power_of_two() - encoded.len());
        encoded.push(after_name.len() as u8);
        encoded.extend_from_slice(&revision.to_le_bytes());
        encoded.extend_from_slice(after_name);
        encoded[at..].rotate_right(bytes);
    }

    fn remove(&mut self, at: usize) {
        let encoded = self.edit();
        encoded.drain(at..at + HEADER_BYTES + usize::from(encoded[at]));
        self.release_capacity();
    }

    fn split_off(&mut self, at: usize) -> Box<Self> {
        let encoded = self.edit().split_off(at);
        self.release_capacity();
        let decoded = OnceLock::new();
        Box::new(Self { encoded, decoded })
    }

    fn edit(&mut self) -> &mut Vec<u8> {
        self.decoded.take();
        &mut self.encoded
    }

    fn release_capacity(&mut self) {
        if self.encoded.capacity() > 2 * self.encoded.len() {
            // Unlike `shrink_to_fit`, this makes the allocator release the memory.
            self.encoded = self.encoded.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    /// Some keys are too long to be encoded, and a few of the others fill a run.
    fn ticket() -> impl Strategy<Value = Ticket> {
        let parts = (
            select(vec![
                "a".to_owned(),
                "a/b".to_owned(),
                "n".repeat(KEY_BYTES_MAX - 58),
            ]),
            1..8_u64,
            select(vec![0, 1, 55, 60, 63, 64]),
        );
        parts.prop_map(|(name, revision, len)| {
            let key = format!("{name}/{}", "k".repeat(len));
            Ticket::new(key.into(), &name.into(), revision)
        })
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_b_tree(steps in vec((ticket(), ticket()), 0..150)) {
            let (mut set, mut model) = (Ordinary::default(), BTreeSet::new());
            for (ticket, bound) in steps {
                assert_eq!(set.contains(&ticket), model.contains(&ticket));
                let was_present = model.remove(&ticket);
                assert_eq!(set.remove(&ticket), was_present);
                if !was_present {
                    set.insert(ticket.clone());
                    model.insert(ticket);
                }
                for from in [Included(&bound), Excluded(&bound)] {
                    assert!(set.starting_at(from).eq(model.range((from, Unbounded))));
                }
                assert!(set.before(bound.clone()).eq(model.range(..bound).rev()));
            }
        }
    }
}
