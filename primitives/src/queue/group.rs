//! The jobs of one group, which start in FIFO order.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use conclave_core::planted;

use super::{
    entry::{Entry, Rank},
    index::JobNumber,
    status::Status,
};

#[derive(Debug, Default, PartialEq)]
pub(super) struct Group {
    /// The jobs that have yet to start, with their group concurrency if they are ready.
    waiting: BTreeMap<JobNumber, Option<u32>>,
    claimed: BTreeSet<JobNumber>,
    /// The claimed jobs that allow no other claim, whatever the settings of later jobs.
    exclusive: usize,
    /// The dead jobs among `waiting`.
    halting: BTreeSet<JobNumber>,
    /// The rank under which the next job is among its queue's ready jobs.
    pub(super) listed: Option<Rank>,
}

impl Group {
    /// Whether a group includes this job of its name.
    pub(super) fn includes(entry: &Entry) -> bool {
        let is_ignored = entry.status.is_claimed() && planted!(PassOverAClaimedJob);
        !entry.group().is_empty() && (entry.status.is_live() || entry.is_halting()) && !is_ignored
    }

    pub(super) fn insert(&mut self, number: JobNumber, entry: &Entry) {
        let concurrency = entry.group_concurrency();
        if entry.status.is_claimed() {
            self.claimed.insert(number);
            self.exclusive += usize::from(concurrency == 1);
            return;
        }
        let ready = (entry.status == Status::Ready).then_some(concurrency);
        self.waiting.insert(number, ready);
        self.halting.extend(entry.is_halting().then_some(number));
    }

    pub(super) fn remove(&mut self, number: JobNumber, entry: &Entry) {
        if self.claimed.remove(&number) {
            self.exclusive -= usize::from(entry.group_concurrency() == 1);
        }
        self.waiting.remove(&number);
        self.halting.remove(&number);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.claimed.is_empty()
    }

    pub(super) fn claims(&self) -> usize {
        self.claimed.len()
    }

    /// The job that can start now, if any.
    pub(super) fn head(&self) -> Option<JobNumber> {
        self.startable_after(0, 0)
    }

    /// The job that can start once `started` more jobs have, of which `last` was the last.
    pub(super) fn startable_after(&self, last: JobNumber, started: usize) -> Option<JobNumber> {
        let number = self.waiting_after(last)?;
        let concurrency = self.waiting[&number]? as usize;
        let is_exceeded = concurrency > 1 && planted!(ExceedTheGroupConcurrency);
        let concurrency = concurrency + usize::from(is_exceeded);
        let claims = self.claimed.len() + started;
        (self.exclusive == 0 && claims < concurrency).then_some(number)
    }

    pub(super) fn waiting_after(&self, number: JobNumber) -> Option<JobNumber> {
        let mut later = self
            .waiting
            .range((Bound::Excluded(number), Bound::Unbounded));
        later.next().map(|(number, _)| *number)
    }

    /// The job that must start or end before this one can start.
    pub(super) fn ahead_of(&self, number: JobNumber) -> Option<JobNumber> {
        let first = self.waiting_after(0).filter(|first| *first != number);
        first.or_else(|| self.claimed.first().copied())
    }

    /// The first dead job that blocks the group.
    pub(super) fn halted_by(&self) -> Option<JobNumber> {
        self.halting.first().copied()
    }
}
