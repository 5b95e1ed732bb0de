//! The jobs of a queue that can be claimed, by rank and by age.

use std::{cmp::Reverse, collections::BTreeSet, iter};

use conclave_core::numbered::NumberSet;

use super::{entry::Rank, index::JobNumber};

/// How many priorities are examined to find the oldest job.
const PRIORITIES_SCANNED_MAX: usize = 64;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Ready {
    /// The jobs whose rank is their priority and their number.
    unmoved: NumberSet<(Reverse<i32>, JobNumber)>,
    /// The other jobs, by rank and by age.
    moved: BTreeSet<Rank>,
    moved_numbers: NumberSet,
}

impl Ready {
    pub(super) fn insert(&mut self, rank: Rank) {
        if rank.is_moved() {
            self.moved.insert(rank);
            self.moved_numbers.insert(rank.number);
        } else {
            self.unmoved.insert((rank.priority, rank.number));
        }
    }

    pub(super) fn remove(&mut self, rank: Rank) {
        if rank.is_moved() {
            self.moved.remove(&rank);
            self.moved_numbers.remove(rank.number);
        } else {
            self.unmoved.remove((rank.priority, rank.number));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.unmoved.len() + self.moved.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// In claim order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Rank> {
        let unmoved = self.unmoved.iter();
        let unmoved = unmoved.map(|(priority, number)| Rank::unmoved(priority, number));
        let (mut unmoved, mut moved) = (unmoved.peekable(), self.moved.iter().peekable());
        iter::from_fn(move || {
            let earlier = moved.next_if(|rank| unmoved.peek().is_none_or(|it| *rank < it));
            earlier.copied().or_else(|| unmoved.next())
        })
    }

    /// The oldest job, unless that has a very low priority among many.
    pub(super) fn oldest(&self) -> Option<JobNumber> {
        let last = (Reverse(i32::MIN), JobNumber::MAX);
        let firsts = iter::successors(self.unmoved.iter().next(), |(priority, _)| {
            let lower = (*priority, JobNumber::MAX)..=last;
            self.unmoved.range(lower).next()
        });
        let firsts = firsts
            .take(PRIORITIES_SCANNED_MAX)
            .map(|(_, number)| number);
        firsts.chain(self.moved_numbers.iter().next()).min()
    }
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
            order.into_iter().for_each(|rank| ready.insert(rank));
            assert!(ready.iter().eq(order));
            assert_eq!(ready.oldest(), Some(1));
        }
    }
}
