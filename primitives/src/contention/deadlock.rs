//! Finds deadlocks among parties: the contenders of a session that name the same party, or else
//! have that owner.
//!
//! A cycle of waits is not enough, since a semaphore's waiter needs only some holders to finish. So
//! the search first lets every party that does not wait release all its locks, until nothing
//! changes. Each remaining party waits for another remaining one, which leads to the cycles.
//!
//! Contenders beyond the search's budget are assumed to finish, so it reports no false cycle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use conclave_core::{ids::SessionId, limits, machine::View};

use super::{
    QueryResult,
    contenders::{Contenders, contends_as},
    listing::{Contender, listed},
    mode::Mode,
    rules::live,
    ticket::Ticket,
};
use crate::{
    name::{lock_of, owner_of},
    permissions::read_keys,
};

/// One edge of a deadlock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadlockWait {
    /// The lock.
    pub lock: String,
    /// The waiting contender.
    pub waiter: Contender,
    /// A holder or an earlier waiter, whose party is the next one in the cycle.
    pub blocker: Contender,
}

/// An entry of the search: the index of a queue, and a position in it.
type At = (usize, usize);

struct Entry<'a> {
    ticket: &'a Ticket,
    mode: Mode,
    /// As in a list.
    place: usize,
    party: usize,
}

#[derive(Default)]
struct Queue<'a> {
    entries: Vec<Entry<'a>>,
    /// The position of the first entry that has not been admitted.
    next: usize,
    /// The admitted entries that have not been released, and their permits.
    holders: BTreeSet<usize>,
    permits: u64,
}

#[derive(Default)]
struct Party {
    entries: Vec<At>,
    /// How many of them have not been admitted.
    waits: usize,
}

#[derive(Default)]
struct Search<'a> {
    queues: Vec<Queue<'a>>,
    parties: Vec<Party>,
    /// The keys examined, and whether there were more.
    examined: usize,
    is_truncated: bool,
}

/// Returns the deadlocks whose locks the caller may all read.
pub(crate) fn deadlocks(contenders: &Contenders, view: View<'_>) -> QueryResult {
    let mut search = Search::default();
    let locks = search.suspects(contenders, view);
    search.load(contenders, view, &locks);
    search.reduce();
    let entry = |(queue, at): At| &search.queues[queue].entries[at];
    let shown = |at| listed(contenders, view, entry(at).ticket, entry(at).place);
    let lock = |at| entry(at).ticket.lock_name();
    let mut deadlocks = Vec::new();
    let mut room = limits::LIST_WAITERS_MAX / 2;
    let mut is_truncated = search.is_truncated;
    for cycle in search.cycles() {
        let is_readable = |(at, _): &(At, At)| read_keys(&view.reader, &lock(*at)).is_ok();
        if !cycle.iter().all(is_readable) {
            continue;
        }
        let Some(left) = room.checked_sub(cycle.len()) else {
            is_truncated = true;
            continue;
        };
        room = left;
        let waits = cycle.into_iter().map(|(waiter, blocker)| DeadlockWait {
            lock: lock(waiter),
            waiter: shown(waiter),
            blocker: shown(blocker),
        });
        deadlocks.push(waits.collect());
    }
    QueryResult::Deadlocks {
        deadlocks,
        is_truncated,
        examined: search.examined,
    }
}

fn party_of(contenders: &Contenders, Ticket { waiter, .. }: &Ticket) -> String {
    match contenders.sets.of(&waiter.key, waiter.revision) {
        Some(set) if !set.party.is_empty() => set.party.clone(),
        _ => owner_of(&waiter.key),
    }
}

impl<'a> Search<'a> {
    /// The locks that have waiters, and a contender whose session also contends for another.
    fn suspects(&mut self, contenders: &Contenders, view: View<'_>) -> BTreeSet<Bytes> {
        let sessions = contenders.busy_sessions();
        let mut keys = sessions.flat_map(|session| view.keyspace.keys_of(session));
        let mut locks = BTreeSet::new();
        for key in keys.by_ref().take(limits::DEADLOCK_KEYS_MAX) {
            self.examined += 1;
            locks.extend(lock_of(key).filter(|lock| contenders.waiters(lock).next().is_some()));
        }
        self.is_truncated = keys.next().is_some();
        locks
    }

    fn load(&mut self, contenders: &'a Contenders, view: View<'_>, locks: &'a BTreeSet<Bytes>) {
        let mut known = BTreeMap::<(SessionId, String), usize>::new();
        let mut room = limits::DEADLOCK_KEYS_MAX;
        for lock in locks {
            let admitted = contenders.admitted(lock).map(|ticket| (0, ticket));
            let mut tickets = admitted.chain((1..).zip(contenders.waiters(lock)));
            let mut entries = Vec::new();
            for (place, ticket) in tickets.by_ref().take(room) {
                let key = &ticket.waiter.key;
                // Lock-delays and foreign keys are parties of their own.
                let new = self.parties.len();
                let party = match contends_as(live(view.keyspace.get(key))) {
                    Some(session) => {
                        let party = party_of(contenders, ticket);
                        *known.entry((session, party)).or_insert(new)
                    }
                    None => new,
                };
                self.parties.resize_with(new.max(party + 1), Party::default);
                let at = (self.queues.len(), entries.len());
                self.parties[party].entries.push(at);
                self.parties[party].waits += 1;
                entries.push(Entry {
                    ticket,
                    mode: contenders.mode(ticket),
                    place,
                    party,
                });
            }
            room -= entries.len();
            self.examined += entries.len();
            self.is_truncated |= tickets.next().is_some();
            self.queues.push(Queue {
                entries,
                ..Queue::default()
            });
        }
    }

    /// Admits every entry that could be, if parties release their locks once they have them all.
    fn reduce(&mut self) {
        let mut changed: VecDeque<usize> = (0..self.queues.len()).collect();
        while let Some(queue) = changed.pop_front() {
            while let Some(party) = self.queues[queue].admit() {
                let party = &mut self.parties[party];
                party.waits -= 1;
                if party.waits == 0 {
                    for (queue, at) in &party.entries {
                        self.queues[*queue].release(*at);
                        changed.push_back(*queue);
                    }
                }
            }
        }
    }

    /// The first wait of a party that is stuck, and what blocks it.
    fn edge(&self, party: usize) -> Option<(At, At)> {
        let mut entries = self.parties[party].entries.iter();
        let (queue, at) = *entries.find(|(queue, at)| *at >= self.queues[*queue].next)?;
        Some(((queue, at), (queue, self.queues[queue].blocker(at)?)))
    }

    /// Follows one edge from each stuck party. Returns the cycles as (waiter, blocker) pairs.
    fn cycles(&self) -> Vec<Vec<(At, At)>> {
        let party_at = |(queue, at): At| self.queues[queue].entries[at].party;
        let mut is_seen = vec![false; self.parties.len()];
        let mut cycles = Vec::new();
        for first in 0..self.parties.len() {
            let mut party = first;
            let mut path = Vec::new();
            while !std::mem::replace(&mut is_seen[party], true)
                && let Some((waiter, blocker)) = self.edge(party)
            {
                path.push((waiter, blocker));
                party = party_at(blocker);
            }
            let start = path.iter().position(|(it, _)| party_at(*it) == party);
            cycles.extend(start.map(|start| path.split_off(start)));
        }
        cycles
    }
}

impl Queue<'_> {
    /// Admits the next entry if it fits, and returns its party.
    fn admit(&mut self) -> Option<usize> {
        let entry = self.entries.get(self.next)?;
        let fits = self.holders.first().is_none_or(|first| {
            self.entries[*first].mode.is_shared() && entry.mode.fits_behind(self.permits)
        });
        fits.then(|| {
            self.holders.insert(self.next);
            self.permits += u64::from(entry.mode.permits());
            self.next += 1;
            entry.party
        })
    }

    fn release(&mut self, at: usize) {
        self.holders.remove(&at);
        self.permits -= u64::from(self.entries[at].mode.permits());
    }

    /// An entry that keeps the waiter at this position from being admitted.
    fn blocker(&self, at: usize) -> Option<usize> {
        let first = *self.holders.first()?;
        let mode = |at: usize| self.entries[at].mode;
        if !mode(first).is_shared() || !mode(at).is_shared() {
            return Some(first);
        }
        if at == self.next {
            // The next waiter in line is blocked only by holders that take permits.
            self.holders
                .iter()
                .copied()
                .find(|it| mode(*it).permits() != 0)
        } else {
            Some(self.next)
        }
    }
}
