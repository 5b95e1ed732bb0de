//! Checks that no barrier opens early.
//!
//! Each generation has all its parties, with different indexes, and each of them arrived before
//! anyone was released from that generation or a later one. A wait with an unknown outcome may
//! account for one missing party; a wait that timed out may not.

use std::collections::BTreeMap;

use crate::checkers::{Verdict, broken};

const NAME: &str = "full_barrier";

/// The number of parties of every barrier.
pub(crate) const PARTIES: u32 = 3;

/// The waits at each barrier.
#[derive(Debug, Default)]
pub(crate) struct Generations(BTreeMap<String, Waits>);

#[derive(Debug, Default)]
struct Waits {
    /// By generation.
    released: BTreeMap<u64, Vec<Party>>,
    /// When the waits with an unknown outcome began.
    unknown_us: Vec<u64>,
}

/// A wait that a barrier released.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Party {
    pub(crate) generation: u64,
    pub(crate) index: u32,
    pub(crate) called_us: u64,
    pub(crate) returned_us: u64,
}

impl Generations {
    pub(crate) fn released(&mut self, barrier: &str, party: Party) {
        let released = &mut self.waits(barrier).released;
        released.entry(party.generation).or_default().push(party);
    }

    /// A wait may or may not have been counted.
    pub(crate) fn unknown(&mut self, barrier: &str, called_us: u64) {
        self.waits(barrier).unknown_us.push(called_us);
    }

    pub(crate) fn verdict(&mut self) -> Verdict {
        let mut barriers = self.0.iter_mut();
        barriers.try_for_each(|(barrier, waits)| waits.verdict(barrier))
    }

    fn waits(&mut self, barrier: &str) -> &mut Waits {
        self.0.entry(barrier.to_owned()).or_default()
    }
}

impl Waits {
    /// Goes back in time, and explains each missing party with the latest wait that can.
    fn verdict(&mut self, barrier: &str) -> Verdict {
        self.unknown_us.sort_unstable();
        let mut unknown_us = self.unknown_us.iter().rev();
        let mut opened_us = u64::MAX;
        for parties in self.released.values().rev() {
            let returns = parties.iter().map(|party| party.returned_us);
            opened_us = returns.fold(opened_us, u64::min);
            let has_arrived = |index| {
                let mut known = parties.iter().filter(|party| party.index == index);
                match (known.next(), known.next()) {
                    (Some(party), None) => party.called_us <= opened_us,
                    (None, _) => unknown_us.any(|called_us| *called_us <= opened_us),
                    (Some(_), Some(_)) => false,
                }
            };
            if parties.iter().any(|party| party.index >= PARTIES) || !(0..PARTIES).all(has_arrived)
            {
                let what = format!("{barrier} was open at {opened_us} us for {parties:?}");
                return broken(NAME, what);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each party is a generation, an index and the time of its call. It returns 10 us later.
    fn accepts(parties: &[(u64, u32, u64)], unknown_us: &[u64]) -> bool {
        let mut generations = Generations::default();
        for &(generation, index, called_us) in parties {
            let party = Party {
                generation,
                index,
                called_us,
                returned_us: called_us + 10,
            };
            generations.released("b", party);
        }
        for called_us in unknown_us {
            generations.unknown("b", *called_us);
        }
        generations.verdict().is_ok()
    }

    #[test]
    fn finds_a_party_that_is_released_before_the_last_arrives() {
        assert!(accepts(&[(7, 0, 0), (7, 1, 1), (7, 2, 9)], &[]));
        assert!(!accepts(&[(7, 0, 0), (7, 1, 1), (7, 2, 11)], &[]));
    }

    #[test]
    fn an_unknown_wait_explains_one_missing_party_if_it_began_in_time() {
        let parties = [(7, 0, 0), (7, 2, 1), (9, 0, 20), (9, 1, 21)];
        assert!(accepts(&parties, &[5, 25]));
        for unknown_us in [&[][..], &[5], &[15, 25]] {
            assert!(!accepts(&parties, unknown_us));
        }
    }

    #[test]
    fn finds_a_party_too_many_and_a_generation_that_goes_back() {
        for index in [2, 3] {
            let parties = [(7, 0, 0), (7, 1, 0), (7, 2, 0), (7, index, 0)];
            assert!(!accepts(&parties, &[]));
        }
        assert!(accepts(&[(7, 0, 0), (9, 0, 20)], &[0; 4]));
        assert!(!accepts(&[(9, 0, 0), (7, 0, 20)], &[0; 4]));
    }
}
