//! The jobs of one group, and which of them starts next.
//!
//! Ordered jobs start in FIFO order. Unordered ones start by rank once they are ready, and block
//! nothing before that. If a group has both kinds, they share only its concurrency and its turn.
//!
//! Each job carries the group concurrency that its queue had when it was enqueued. A concurrency in the
//! group's [record](group_record) takes the place of those, except in jobs whose queue had set
//! `halt_on_dead`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use conclave_core::{ids::Revision, planted};
use conclave_proto::internal::{JobGroup, StoppingClaim, job_state::Turn};

use super::{
    Entries, JobNumber,
    entry::{Arrival, Entry, Rank},
};
use crate::queue::{group_record, status::Status};

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Group {
    /// The ordered jobs that have yet to start, with their group concurrency if they are ready.
    waiting: BTreeMap<JobNumber, Option<u32>>,
    /// The unordered jobs that are ready, with their group concurrency.
    ready_unordered: BTreeMap<Rank, u32>,
    claimed: BTreeSet<JobNumber>,
    /// The claims, including stopping ones, that allow no other claim, whatever the settings of later jobs.
    exclusive: u32,
    /// Those of them that allow none whatever the group's own concurrency.
    always_exclusive: u32,
    /// The tokens and jobs of the claims that have ended but keep their places.
    stopping: BTreeSet<(Revision, JobNumber)>,
    /// How many of its jobs are dead.
    dead: usize,
    /// The dead jobs among `waiting`.
    halting: BTreeSet<JobNumber>,
    /// The jobs that neither can start nor block others: dead ones that do not halt the group, and
    /// unordered ones that are not due. They are listed because one of them may carry the turn.
    inactive: BTreeSet<JobNumber>,
    /// The latest turn in the states of its jobs; see [`crate::queue::commands::turns`].
    turn: Option<Turn>,
    /// The job that starts next unless the group must wait, with its rank in the queue.
    head: Option<Rank>,
    /// With its size.
    record: Option<Box<(JobGroup, u64)>>,
}

/// The jobs of a group that one request has started. The index does not have those claims yet.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::queue) struct Started {
    pub(super) jobs: usize,
    /// The last ordered job that it has started, and the last unordered one.
    last_ordered: JobNumber,
    last_unordered: Option<Rank>,
}

/// Which collection of a [`Group`] contains a job.
enum Subset {
    Waiting,
    ReadyUnordered,
    Claimed,
    Inactive,
}

impl Subset {
    fn of(entry: &Entry) -> Self {
        match (entry.status, entry.is_unordered()) {
            (Status::Claimed(_), _) => Self::Claimed,
            (Status::Dead(_), _) if !entry.halts() => Self::Inactive,
            (_, false) => Self::Waiting,
            (Status::Ready, true) => Self::ReadyUnordered,
            (_, true) => Self::Inactive,
        }
    }
}

impl Started {
    /// Adds the job that [`Group::startable`] has returned.
    pub(in crate::queue) fn and(mut self, number: JobNumber, entry: &Entry) -> Self {
        self.jobs += 1;
        if entry.is_unordered() {
            self.last_unordered = Some(entry.rank(number));
        } else {
            self.last_ordered = number;
        }
        self
    }
}

impl Group {
    /// Whether a group includes this job of its name.
    pub(in crate::queue) fn includes(entry: &Entry) -> bool {
        let is_ignored = entry.status.is_claimed() && planted!(PassOverAClaimedJob);
        !entry.group().is_empty() && !matches!(entry.status, Status::Done(_)) && !is_ignored
    }

    /// The number of its jobs.
    pub(in crate::queue) fn len(&self) -> usize {
        self.waiting.len() + self.ready_unordered.len() + self.claimed.len() + self.inactive.len()
    }

    pub(in crate::queue) fn insert(&mut self, number: JobNumber, entry: &Entry) {
        if let Some(turn) = entry.group_turn()
            && self.turn.map(Arrival::of) < Some(Arrival::of(turn))
        {
            self.turn = Some(turn);
        }
        let concurrency = entry.group_concurrency();
        self.dead += usize::from(entry.status.is_dead());
        match Subset::of(entry) {
            Subset::Claimed => {
                self.claimed.insert(number);
                self.exclusive += u32::from(concurrency == 1);
                self.always_exclusive += u32::from(entry.is_always_exclusive());
            }
            Subset::Waiting => {
                let ready = (entry.status == Status::Ready).then_some(concurrency);
                self.waiting.insert(number, ready);
                self.halting.extend(entry.is_halting().then_some(number));
            }
            Subset::ReadyUnordered => {
                self.ready_unordered.insert(entry.rank(number), concurrency);
            }
            Subset::Inactive => drop(self.inactive.insert(number)),
        }
    }

    pub(in crate::queue) fn remove(&mut self, number: JobNumber, entry: &Entry) {
        self.dead -= usize::from(entry.status.is_dead());
        match Subset::of(entry) {
            Subset::Claimed => {
                self.claimed.remove(&number);
                self.exclusive -= u32::from(entry.group_concurrency() == 1);
                self.always_exclusive -= u32::from(entry.is_always_exclusive());
            }
            Subset::Waiting => {
                self.waiting.remove(&number);
                self.halting.remove(&number);
            }
            Subset::ReadyUnordered => drop(self.ready_unordered.remove(&entry.rank(number))),
            Subset::Inactive => drop(self.inactive.remove(&number)),
        }
        if self.is_empty() {
            self.turn = None;
        }
    }

    /// Whether it has no jobs.
    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether nothing is left to remember.
    pub(super) fn is_unused(&self) -> bool {
        self.is_empty() && self.record.is_none() && self.stopping.is_empty()
    }

    pub(super) fn set_stopping(
        &mut self,
        claim: (Revision, JobNumber),
        record: &StoppingClaim,
        is_stopping: bool,
    ) {
        if is_stopping {
            self.stopping.insert(claim);
            self.exclusive += u32::from(record.is_exclusive);
            self.always_exclusive += u32::from(record.is_always_exclusive);
        } else {
            self.stopping.remove(&claim);
            self.exclusive -= u32::from(record.is_exclusive);
            self.always_exclusive -= u32::from(record.is_always_exclusive);
        }
    }

    /// Replaces the record by one of this size, and returns the size of the old one.
    pub(super) fn set_record(&mut self, record: Option<JobGroup>, bytes: u64) -> u64 {
        let old_bytes = self.record.as_ref().map_or(0, |record| record.1);
        self.record = record.map(|record| Box::new((record, bytes)));
        old_bytes
    }

    pub(in crate::queue) fn record(&self) -> Option<&JobGroup> {
        self.record.as_ref().map(|record| &record.0)
    }

    pub(in crate::queue) fn is_paused(&self) -> bool {
        self.record().is_some_and(|it| it.paused_until_ms != 0)
    }

    /// Whether it has a pause or limits of its own.
    pub(in crate::queue) fn is_configured(&self) -> bool {
        self.is_paused() || self.record().is_some_and(group_record::has_own_limits)
    }

    /// Whether it is paused or has no token.
    pub(in crate::queue) fn must_wait(&self) -> bool {
        self.is_paused() || self.record().is_some_and(|it| it.is_at_rate)
    }

    /// Whether its next job waits only for a token.
    pub(in crate::queue) fn waits_for_rate(&self) -> bool {
        self.head.is_some() && self.must_wait() && !self.is_paused()
    }

    /// Must follow each change.
    pub(super) fn find_head(&mut self, entries: &Entries) {
        let head = self.startable(Started::default(), entries);
        self.head = head.map(|rank| rank.after(self.turn));
    }

    pub(in crate::queue) fn is_head(&self, number: JobNumber) -> bool {
        self.head.is_some_and(|rank| rank.number == number)
    }

    /// The rank under which the next job is among its queue's ready jobs.
    pub(super) fn listed(&self) -> Option<Rank> {
        self.head.filter(|_| !self.must_wait())
    }

    /// How many of its jobs are neither claimed nor dead.
    pub(in crate::queue) fn backlog(&self) -> usize {
        self.len() - self.claimed.len() - self.dead
    }

    pub(in crate::queue) fn dead(&self) -> usize {
        self.dead
    }

    /// The waiting job that is first in line, even if it cannot start yet.
    pub(in crate::queue) fn next_job(&self, entries: &Entries) -> Option<JobNumber> {
        let ready = self.next(Started::default(), entries);
        let mut ordered = self.waiting.keys().copied();
        let ordered = || ordered.find(|number| !self.halting.contains(number));
        ready.map(|(rank, _)| rank.number).or_else(ordered)
    }

    /// The group's own concurrency, if that applies to a job.
    pub(in crate::queue) fn own_concurrency(
        &self,
        is_always_exclusive: impl FnOnce() -> bool,
    ) -> Option<u32> {
        let own = self.record()?.concurrency;
        (own != 0 && !is_always_exclusive()).then_some(planted!(
            ExceedAnOwnConcurrency,
            own + 1,
            own
        ))
    }

    pub(in crate::queue) fn members(&self) -> impl Iterator<Item = JobNumber> {
        let others = self
            .waiting
            .keys()
            .chain(&self.claimed)
            .chain(&self.inactive);
        let ready_unordered = self.ready_unordered.keys().map(|rank| rank.number);
        ready_unordered.chain(others.copied())
    }

    pub(in crate::queue) fn claims(&self) -> usize {
        self.claimed.len()
    }

    /// What counts against its concurrency.
    pub(in crate::queue) fn places_taken(&self) -> usize {
        self.claimed.len() + self.stopping.len()
    }

    pub(in crate::queue) fn turn(&self) -> Option<Turn> {
        self.turn
    }

    /// The own rank of the job that can start once these have, if any.
    pub(in crate::queue) fn startable(&self, started: Started, entries: &Entries) -> Option<Rank> {
        let (rank, concurrency) = self.next(started, entries)?;
        let entry = || entries.get(rank.number);
        let own = self.own_concurrency(|| entry().is_some_and(Entry::is_always_exclusive));
        let (concurrency, exclusive) = match own {
            Some(own) => (own, self.always_exclusive),
            None => (concurrency, self.exclusive),
        };
        let is_exceeded = concurrency > 1 && planted!(ExceedTheGroupConcurrency);
        let concurrency = concurrency as usize + usize::from(is_exceeded);
        let claims = self.places_taken() + started.jobs;
        (exclusive == 0 && claims < concurrency).then_some(rank)
    }

    /// The ready job that is next once these have started, with its group concurrency.
    fn next(&self, started: Started, entries: &Entries) -> Option<(Rank, u32)> {
        let ordered = self
            .waiting_after(started.last_ordered)
            .and_then(|(number, ready)| {
                let concurrency = ready?;
                Some((entries.get(number)?.rank(number), concurrency))
            });
        if self.ready_unordered.is_empty() {
            return ordered;
        }
        let from = started
            .last_unordered
            .map_or(Bound::Unbounded, Bound::Excluded);
        let unordered = self.ready_unordered.range((from, Bound::Unbounded)).next();
        let unordered = unordered.map(|(rank, concurrency)| (*rank, *concurrency));
        ordered.into_iter().chain(unordered).min()
    }

    /// The next entry of `waiting`.
    pub(in crate::queue) fn waiting_after(
        &self,
        number: JobNumber,
    ) -> Option<(JobNumber, Option<u32>)> {
        let later = (Bound::Excluded(number), Bound::Unbounded);
        let first = self.waiting.range(later).next();
        first.map(|(number, ready)| (*number, *ready))
    }

    /// The job that must start or end before this ready one can start.
    pub(in crate::queue) fn ahead_of(
        &self,
        number: JobNumber,
        entries: &Entries,
    ) -> Option<JobNumber> {
        let is_ordered = self.waiting.contains_key(&number);
        let first = self.waiting.keys().next().copied().filter(|_| is_ordered);
        let next = self.next(Started::default(), entries);
        let mut ahead = first.into_iter().chain(next.map(|(rank, _)| rank.number));
        let ahead = ahead.find(|other| *other != number);
        let stopping = || self.stopping.first().map(|(_, number)| *number);
        ahead.or_else(|| self.claimed.first().copied().or_else(stopping))
    }

    /// The first dead job that blocks the group's ordered jobs.
    pub(in crate::queue) fn halted_by(&self) -> Option<JobNumber> {
        self.halting.first().copied()
    }
}
