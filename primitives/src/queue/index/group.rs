//! The jobs of one group, and which of them starts next.
//!
//! Ordered jobs start in FIFO order. Unordered ones start by rank once they are ready, and block
//! nothing before that. If a group has both kinds, they share only its concurrency and its turn.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use conclave_core::planted;
use conclave_proto::internal::job_state::Turn;

use super::{
    Entries, JobNumber,
    entry::{Arrival, Entry, Rank},
};
use crate::queue::status::Status;

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Group {
    /// The ordered jobs that have yet to start, with their group concurrency if they are ready.
    waiting: BTreeMap<JobNumber, Option<u32>>,
    /// The unordered jobs that are ready, with their group concurrency.
    ready_unordered: BTreeMap<Rank, u32>,
    claimed: BTreeSet<JobNumber>,
    /// The claimed jobs that allow no other claim, whatever the settings of later jobs.
    exclusive: usize,
    /// The dead jobs among `waiting`.
    halting: BTreeSet<JobNumber>,
    /// The jobs that neither can start nor block others: dead ones that do not halt the group, and
    /// unordered ones that are not due. They are listed because one of them may carry the turn.
    inactive: BTreeSet<JobNumber>,
    /// The latest turn in the states of its jobs; see [`crate::queue::commands::turns`].
    turn: Option<Turn>,
    /// The rank under which the next job is among its queue's ready jobs.
    pub(in crate::queue) listed: Option<Rank>,
}

/// The jobs of a group that one request has started. The index does not have those claims yet.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::queue) struct Started {
    jobs: usize,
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
        match Subset::of(entry) {
            Subset::Claimed => {
                self.claimed.insert(number);
                self.exclusive += usize::from(concurrency == 1);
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
        match Subset::of(entry) {
            Subset::Claimed => {
                self.claimed.remove(&number);
                self.exclusive -= usize::from(entry.group_concurrency() == 1);
            }
            Subset::Waiting => {
                self.waiting.remove(&number);
                self.halting.remove(&number);
            }
            Subset::ReadyUnordered => drop(self.ready_unordered.remove(&entry.rank(number))),
            Subset::Inactive => drop(self.inactive.remove(&number)),
        }
    }

    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.waiting.len() + self.ready_unordered.len() + self.claimed.len() + self.inactive.len()
            == 0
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

    pub(in crate::queue) fn turn(&self) -> Option<Turn> {
        self.turn
    }

    /// The own rank of the job that can start once these have, if any.
    pub(in crate::queue) fn startable(&self, started: Started, entries: &Entries) -> Option<Rank> {
        let (rank, concurrency) = self.next(started, entries)?;
        let is_exceeded = concurrency > 1 && planted!(ExceedTheGroupConcurrency);
        let concurrency = concurrency as usize + usize::from(is_exceeded);
        let claims = self.claimed.len() + started.jobs;
        (self.exclusive == 0 && claims < concurrency).then_some(rank)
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
        ahead.or_else(|| self.claimed.first().copied())
    }

    /// The first dead job that blocks the group's ordered jobs.
    pub(in crate::queue) fn halted_by(&self) -> Option<JobNumber> {
        self.halting.first().copied()
    }
}
