//! The jobs of a queue that can be claimed, by rank and by age.

use std::{collections::BTreeSet, iter};

use super::{entry::Rank, index::JobNumber};

/// How many priorities are examined to find the oldest job.
const PRIORITIES_SCANNED_MAX: usize = 64;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Ready {
    ranks: BTreeSet<Rank>,
    /// The jobs whose rank does not show their age.
    moved: BTreeSet<JobNumber>,
}

impl Ready {
    pub(super) fn insert(&mut self, rank: Rank) {
        self.ranks.insert(rank);
        if rank.is_moved() {
            self.moved.insert(rank.number);
        }
    }

    pub(super) fn remove(&mut self, rank: Rank) {
        self.ranks.remove(&rank);
        if rank.is_moved() {
            self.moved.remove(&rank.number);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ranks.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranks.is_empty()
    }

    /// In claim order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Rank> {
        self.ranks.iter().copied()
    }

    /// The oldest job, unless that has a very low priority among many.
    pub(super) fn oldest(&self) -> Option<JobNumber> {
        let firsts = iter::successors(self.ranks.first(), |rank| {
            self.ranks.range(rank.end_of_priority()..).next()
        });
        let firsts = firsts.take(PRIORITIES_SCANNED_MAX).map(|rank| rank.number);
        firsts.chain(self.moved.first().copied()).min()
    }
}
