//! The jobs of a queue that can be claimed, by rank and by age.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    iter,
};

use conclave_core::numbered::NumberSet;

use super::{JobNumber, entry::Rank};

/// How many priorities are examined to find the oldest job. Queues usually have few, but each job
/// may have its own, and each costs a lookup.
const PRIORITIES_SCANNED_MAX: usize = 64;

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Ready {
    /// The jobs whose rank is their priority and their number.
    unmoved: NumberSet<(Reverse<i32>, JobNumber)>,
    /// The other jobs, apart from [suspects](crate::queue::suspects).
    moved: BTreeSet<Rank>,
    /// With their limits.
    suspects: BTreeMap<Rank, u32>,
    /// The jobs of those two sets, by age.
    other_numbers: NumberSet,
}

impl Ready {
    pub(in crate::queue) fn insert(&mut self, rank: Rank, suspect_limit: u32) {
        match (suspect_limit, rank.is_moved()) {
            (0, false) => return self.unmoved.insert((rank.priority, rank.number)),
            (0, true) => drop(self.moved.insert(rank)),
            (limit, _) => drop(self.suspects.insert(rank, limit)),
        }
        self.other_numbers.insert(rank.number);
    }

    pub(in crate::queue) fn remove(&mut self, rank: Rank) {
        let was_suspect = !self.suspects.is_empty() && self.suspects.remove(&rank).is_some();
        if was_suspect || rank.is_moved() {
            self.moved.remove(&rank);
            self.other_numbers.remove(rank.number);
        } else {
            self.unmoved.remove((rank.priority, rank.number));
        }
    }

    pub(in crate::queue) fn len(&self) -> usize {
        self.unmoved.len() + self.other_numbers.len()
    }

    pub(in crate::queue) fn suspects(&self) -> &BTreeMap<Rank, u32> {
        &self.suspects
    }

    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The jobs that are not suspects, in claim order.
    pub(in crate::queue) fn unsuspected(&self) -> impl Iterator<Item = Rank> {
        let unmoved = self.unmoved.iter();
        let unmoved = unmoved.map(|(priority, number)| Rank::unmoved(priority, number));
        merged(unmoved, self.moved.iter().copied())
    }

    /// The oldest job, unless that has a very low priority among many.
    pub(in crate::queue) fn oldest(&self) -> Option<JobNumber> {
        let last = (Reverse(i32::MIN), JobNumber::MAX);
        let firsts = iter::successors(self.unmoved.iter().next(), |(priority, _)| {
            let lower = (*priority, JobNumber::MAX)..=last;
            self.unmoved.range(lower).next()
        });
        let firsts = firsts
            .take(PRIORITIES_SCANNED_MAX)
            .map(|(_, number)| number);
        firsts.chain(self.other_numbers.iter().next()).min()
    }
}

/// Merges two sorted sequences.
fn merged<T: Ord>(
    one: impl Iterator<Item = T>,
    other: impl Iterator<Item = T>,
) -> impl Iterator<Item = T> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    iter::from_fn(move || {
        let earlier = other.next_if(|item| one.peek().is_none_or(|it| item < it));
        earlier.or_else(|| one.next())
    })
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::job_state::Turn;

    use super::*;

    #[test]
    fn any_turn_moves_a_job_behind_those_that_it_has_seen() {
        let rank = |number| Rank::unmoved(Reverse(0), number);
        for token in [0, 7] {
            let turn = Turn {
                newest: 9,
                token,
                position: 0,
            };
            let (moved, mut ready) = (rank(1).after(Some(turn)), Ready::default());
            let order = [rank(2), moved, rank(10)];
            order.into_iter().for_each(|rank| ready.insert(rank, 0));
            assert!(ready.unsuspected().eq(order));
            assert_eq!(ready.oldest(), Some(1));
        }
    }
}
