//! Checks the order of an election's waiters, and that no leader is forced out early.

use std::cmp::Reverse;

use conclave_client::Contender;

use crate::checkers::{
    Verdict, broken,
    succession::{BEST, EARLY},
};

/// The time that every transfer gives the leader. A preemption gives it more.
pub(crate) const WITHIN_US: u64 = 1_000_000;

/// The calls that may have started a transfer.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// When each began, and when it ended if its outcome is known.
    calls: Vec<(u64, Option<u64>)>,
}

impl Transfers {
    pub(crate) fn called(&mut self, at_us: u64) {
        self.calls.push((at_us, None));
    }

    /// The last call got a response, so it cannot affect a later campaign.
    pub(crate) fn returned(&mut self, at_us: u64) {
        if let Some((_, returned_us)) = self.calls.last_mut() {
            *returned_us = Some(at_us);
        }
    }

    /// A candidate that campaigned at `since_us` learns that it was forced out.
    pub(crate) fn forced_out(&self, term: u64, since_us: u64, at_us: u64) -> Verdict {
        let mut calls = self.calls.iter();
        let first = calls.find(|(_, returned_us)| returned_us.is_none_or(|it| it >= since_us));
        let by_transfer = first.map(|(called_us, _)| since_us.max(*called_us) + WITHIN_US);
        let by_preemption = since_us + conclave_core::limits::TRANSFER_WITHIN_MS_DEFAULT * 900;
        // Clocks drift by at most 5 %.
        let due_us = by_transfer.map_or(by_preemption, |it| by_preemption.min(it - WITHIN_US / 10));
        if at_us < due_us {
            broken(EARLY, format!("term {term} ended before {due_us} us"))
        } else {
            Ok(())
        }
    }
}

/// The value of a candidate, which shows its priority independently of the servers.
pub(crate) fn value_of(priority: u32, session: i64) -> String {
    format!("{priority}-{session:x}")
}

/// A chosen waiter is next, and those behind the last etcd candidate are in order of priority.
pub(crate) fn check_order(candidates: &[Contender]) -> Verdict {
    let waiters = candidates.get(1..).unwrap_or_default();
    let rank = |it: &Contender| {
        let priority = it.value.as_ref().and_then(|value| value.first().copied());
        (!it.chosen, Reverse(priority))
    };
    let tail = waiters.rsplit(|it| !it.candidate).next();
    let is_sorted = tail.is_none_or(|tail| tail.is_sorted_by_key(rank));
    if is_sorted && !waiters.iter().skip(1).any(|it| it.chosen) {
        Ok(())
    } else {
        broken(BEST, format!("the waiters are unsorted: {candidates:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `None` is an etcd candidate.
    fn listed(priorities: &[Option<u32>]) -> Vec<Contender> {
        let candidates = priorities.iter().map(|priority| Contender {
            candidate: priority.is_some(),
            value: priority.map(|it| value_of(it, 1).into()),
            ..Contender::default()
        });
        candidates.collect()
    }

    #[test]
    fn finds_a_better_candidate_that_stays_behind() {
        check_order(&listed(&[Some(0), Some(1), None, Some(3), Some(2)])).unwrap();
        let mut candidates = listed(&[Some(0), Some(1), Some(2)]);
        assert_eq!(check_order(&candidates).unwrap_err().checker, BEST);
        candidates[1].chosen = true;
        check_order(&candidates).unwrap();
    }

    #[test]
    fn finds_a_leader_that_is_forced_out_early_or_without_a_transfer() {
        let mut transfers = Transfers::default();
        transfers.called(100);
        transfers.returned(200);
        transfers.forced_out(1, 0, 100 + WITHIN_US).unwrap();
        assert!(transfers.forced_out(1, 0, WITHIN_US / 2).is_err());
        assert!(transfers.forced_out(2, 300, 2 * WITHIN_US).is_err());
        // A call with an unknown outcome may arrive at any time.
        transfers.called(250);
        transfers.forced_out(2, 300, 2 * WITHIN_US).unwrap();
    }
}
