//! Determines the holders: the longest prefix of each queue that fits.
//!
//! A contender in that prefix is *admitted*. It stays so until its key is deleted, since contenders
//! join only at the end of the queue and modes only become weaker. The first contender is always
//! admitted, so only shared ones are indexed. An admitted contender holds the lock, unless it is a
//! lock-delay or its set is incomplete.

use std::collections::BTreeSet;

use bytes::Bytes;
use conclave_core::{
    ids::Revision,
    keyspace::{Change, Record},
    planted,
};

use super::{Contenders, Granted, QueueChanges, RemovedContender};
use crate::{
    contention::{
        mode::Mode,
        sets::{self, Set, Standing},
        ticket::Ticket,
    },
    invariant,
};

impl Contenders {
    pub(crate) fn mode(&self, ticket: &Ticket) -> Mode {
        self.sets
            .mode_of(&ticket.waiter.key, ticket.waiter.revision)
    }

    /// The set that a contender's key belongs to, unless it is a single exclusive one.
    pub(crate) fn set_of(&self, record: &Record) -> Option<&Set> {
        self.sets.of(&record.key, record.create_revision)
    }

    /// The standing of a queued contender.
    pub(crate) fn standing(&self, ticket: &Ticket) -> Standing {
        if let Some(set) = self.sets.of(&ticket.waiter.key, ticket.waiter.revision) {
            return set.standing;
        }
        match self.lines.first(ticket.name()) {
            Some((first, kind)) if first == ticket && kind.is_delay() => Standing::Lost,
            Some((first, _)) if first == ticket => Standing::Holds,
            _ => Standing::Waits,
        }
    }

    pub(crate) fn is_admitted(&self, ticket: &Ticket) -> bool {
        self.sharing.contains_key(ticket) || self.first(&ticket.lock()) == Some(ticket)
    }

    /// The first contender for a lock that has this token.
    pub(crate) fn find(&self, lock: &Bytes, token: Revision) -> Option<&Ticket> {
        self.lines.find(lock, token)
    }

    /// The admitted contenders for a lock, in order.
    pub(crate) fn admitted<'a>(
        &'a self,
        lock: &Bytes,
    ) -> impl Iterator<Item = &'a Ticket> + use<'a> {
        let last = self.last_admitted(lock);
        self.queue(lock)
            .take_while(move |ticket| Some(*ticket) <= last)
    }

    /// The contenders behind the admitted ones, in order.
    pub(crate) fn waiters(&self, lock: &Bytes) -> impl Iterator<Item = &Ticket> {
        let last = self.last_admitted(lock);
        last.into_iter().flat_map(|last| self.lines.behind(last))
    }

    /// Whether a new contender in this mode would be admitted behind the current ones, once they have freed
    /// these permits.
    pub(crate) fn has_room(&self, lock: &Bytes, mode: Mode, freed_permits: u32) -> bool {
        let taken = self
            .permits_taken(lock)
            .saturating_sub(freed_permits.into());
        let is_open = |last| self.lines.behind(last).next().is_none();
        self.last_sharing(lock).is_some_and(is_open) && mode.fits_behind(taken)
    }

    fn last_admitted(&self, lock: &Bytes) -> Option<&Ticket> {
        self.last_sharing(lock).or_else(|| self.first(lock))
    }

    fn last_sharing(&self, lock: &Bytes) -> Option<&Ticket> {
        let (last, _) = self.sharing.range(..Ticket::behind(lock)).next_back()?;
        (last.name() == lock).then_some(last)
    }

    fn permits_taken(&self, lock: &Bytes) -> u64 {
        self.permits.get(lock).copied().unwrap_or(0)
    }

    /// Asserts that nobody shares the lock that this exclusive contender is about to get.
    pub(super) fn check_alone(&self, ticket: &Ticket) {
        let is_alone = self.sharing.is_empty() || self.last_sharing(&ticket.lock()).is_none();
        let token = ticket.waiter.revision;
        invariant::check(is_alone, "an exclusive holder is the only holder", token);
    }

    /// Asserts that the contender at the front shares the lock that this one is about to share.
    fn check_shareable(&self, ticket: &Ticket) {
        let first = self.first(&ticket.lock());
        let is_shared = first.is_some_and(|first| self.mode(first).is_shared());
        let token = ticket.waiter.revision;
        invariant::check(is_shared, "only shared holders share a lock", token);
    }

    /// Admits the next contender if it is shared and fits. Returns its token.
    fn admit_next(&mut self, lock: &Bytes) -> Option<Revision> {
        let fits = |next: &&Ticket| self.mode(next).fits_behind(self.permits_taken(lock));
        let next = match self.last_sharing(lock) {
            Some(last) if planted!(LetReadersPassAWaiter) => self.lines.behind(last).find(fits),
            Some(last) => self.lines.behind(last).next().filter(fits),
            None if planted!(ShareWithAWriter) => self.queue(lock).take(2).find(fits),
            None => self.first(lock).filter(fits),
        };
        let next = next?.clone();
        self.check_shareable(&next);
        let token = next.waiter.revision;
        let permits = self.mode(&next).permits();
        if permits != 0 {
            *self.permits.entry(lock.clone()).or_default() += u64::from(permits);
        }
        self.sharing.insert(next, permits);
        Some(token)
    }

    /// Frees the permits of a deleted key.
    pub(super) fn stop_sharing(&mut self, ticket: &Ticket) {
        let Some(permits) = self.sharing.remove(ticket) else {
            return;
        };
        if let Some(taken) = self.permits.get_mut(ticket.name()) {
            *taken -= u64::from(permits);
            if *taken == 0 {
                self.permits.remove(ticket.name());
            }
        }
    }

    /// Admits all contenders for a lock that now fit, and grants the sets that this completes.
    pub(super) fn advance(&mut self, lock: &Bytes, granted: &mut Granted) {
        let mut next = self.first(lock).map(|first| first.waiter.revision);
        while let Some(token) = next {
            granted.extend(self.grant_if_complete(token));
            next = self.admit_next(lock);
        }
    }

    /// Returns the set's first ticket if it was waiting, and now holds.
    fn grant_if_complete(&mut self, token: Revision) -> Option<Ticket> {
        let set = self.sets.get(token)?;
        let needed = planted!(GrantPartOfASet, 1, set.members.len());
        let is_complete = set.standing == Standing::Waits
            && set.tickets().take(needed).all(|it| self.is_admitted(it));
        let first = is_complete.then(|| set.first().clone())?;
        for (ticket, _) in set.members.iter().filter(|(_, mode)| !mode.is_shared()) {
            self.check_alone(ticket);
        }
        self.sets.set_standing(token, Standing::Holds);
        let wait = self.lines.kind(&first).and_then(|kind| kind.end());
        self.stop_wait(&first, wait);
        Some(first)
    }

    /// Ends the wait or the grant of the set that this contender was removed from.
    pub(super) fn break_set(&mut self, ticket: Ticket, shift: &mut QueueChanges) {
        let token = ticket.waiter.revision;
        let Some(set) = self.sets.get(token) else {
            return;
        };
        // Take the set's session and not the key's, which the write that ends the set may already have
        // changed.
        let session = Some(set.session);
        let (ticket, held) = match set.standing {
            Standing::Waits => (set.first().clone(), false),
            Standing::Holds => (ticket, true),
            Standing::Lost => return,
        };
        self.sets.set_standing(token, Standing::Lost);
        if !held {
            self.sets.ended.insert(token);
        }
        shift.gone.push(RemovedContender {
            ticket,
            held,
            session,
            is_of_session: true,
            is_native: true,
        });
    }

    /// Marks a set for removal if it has no keys left.
    pub(super) fn end_set_if_empty(&mut self, token: Revision) {
        let is_empty = |set: &Set| !set.tickets().any(|it| self.lines.kind(it).is_some());
        if self.sets.get(token).is_some_and(is_empty) {
            self.sets.ended.insert(token);
        }
    }

    /// Applies the changes to records of sets. Returns the locks of downgraded ones.
    pub(super) fn update_sets(&mut self, records: &[Change]) -> Vec<Bytes> {
        let mut downgraded = Vec::new();
        for change in records {
            match (sets::token_of(&change.key), &change.after) {
                (Some(token), Some(record)) if token == change.revision => {
                    self.sets.insert(record, Standing::Waits);
                }
                // Only a downgrade writes the record later, and only for a holder.
                (Some(token), Some(record)) => {
                    self.sets.insert(record, Standing::Holds);
                    let tickets = self.sets.get(token).into_iter().flat_map(Set::tickets);
                    downgraded.extend(tickets.map(Ticket::lock));
                }
                _ => {}
            }
        }
        downgraded
    }

    /// Derives the standing of all sets, which begin as waiting, from their keys.
    pub(super) fn rebuild_holders(&mut self) {
        let mut locks = BTreeSet::new();
        for token in self.sets.tokens().collect::<Vec<_>>() {
            let tickets = || self.sets.get(token).into_iter().flat_map(Set::tickets);
            locks.extend(tickets().map(Ticket::lock));
            let contends = |it| self.lines.kind(it).is_some_and(|kind| !kind.is_delay());
            // A waiting set that loses a key is removed at once, so this one had been granted.
            if !tickets().all(contends) {
                self.sets.set_standing(token, Standing::Lost);
                self.end_set_if_empty(token);
            }
        }
        for lock in locks {
            self.advance(&lock, &mut Granted::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{contention::value::ContenderKind, invariant_failures};

    const LOCK: Bytes = Bytes::from_static(b"l");

    fn ticket(token: Revision) -> Ticket {
        Ticket::new(format!("l/{token}").into(), &LOCK, token)
    }

    /// An index with one exclusive contender, whose token is 5.
    fn contenders() -> Contenders {
        let mut contenders = Contenders::default();
        let kind = ContenderKind::Other;
        contenders.lines.insert(ticket(5), kind);
        contenders
    }

    /// Other tests may add to the count.
    fn assert_reported(action: impl FnOnce()) {
        let before = invariant_failures();
        action();
        assert!(invariant_failures() > before);
    }

    #[test]
    fn a_corrupt_index_is_reported_without_a_panic() {
        assert_reported(|| contenders().grant(&LOCK, Some(&ticket(6)), &mut Granted::new()));
        let mut shared = contenders();
        shared.sharing.insert(ticket(4), 0);
        assert_reported(|| shared.grant(&LOCK, None, &mut Granted::new()));
        assert_reported(|| contenders().check_shareable(&ticket(6)));
    }
}
