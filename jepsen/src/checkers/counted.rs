//! Checks that each counter increment counts once, and that waits end neither early nor late.
//!
//! All clients add 1. Each increment therefore returns a unique sum, higher than any returned
//! before its call, and no sum exceeds the number of increments that were started.

use std::collections::BTreeSet;

use super::{Verdict, broken};

const NAME: &str = "counted";

/// Upper bound on server clock drift, in percent.
const CLOCK_DRIFT_PERCENT: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct Counted {
    begun: i64,
    sums: BTreeSet<i64>,
    /// The time and value of each new maximum in a response.
    reported: Vec<(u64, i64)>,
}

impl Counted {
    /// The highest value in any response.
    pub(crate) fn known(&self) -> i64 {
        self.reported.last().map_or(0, |(_, value)| *value)
    }

    /// A client starts an increment.
    pub(crate) fn begins(&mut self) {
        self.begun += 1;
    }

    /// An increment returned `sum`; `known` was the highest value when it was called.
    pub(crate) fn added(&mut self, now_us: u64, known: i64, sum: i64) -> Verdict {
        if !self.sums.insert(sum) {
            return broken(NAME, format!("two increments returned {sum}"));
        }
        if sum <= known {
            return broken(NAME, format!("an increment after {known} returned {sum}"));
        }
        self.is_possible(sum)?;
        self.report(now_us, sum);
        Ok(())
    }

    /// A wait for `at_least` returned `value`.
    pub(crate) fn reached(&mut self, now_us: u64, at_least: i64, value: i64) -> Verdict {
        if value < at_least {
            return broken(NAME, format!("a wait for {at_least} returned {value}"));
        }
        self.is_possible(value)?;
        self.report(now_us, value);
        Ok(())
    }

    /// A wait, first called at `called_us`, timed out after `wait_ms` by the servers' clocks.
    pub(crate) fn timed_out(&self, called_us: u64, wait_ms: u64, at_least: i64) -> Verdict {
        let timeout_us = wait_ms * 1_000 * (100 - CLOCK_DRIFT_PERCENT) / 100;
        let later = self
            .reported
            .partition_point(|(_, value)| *value < at_least);
        match self.reported.get(later) {
            Some((at_us, value)) if *at_us < called_us + timeout_us => broken(
                NAME,
                format!("a wait for {at_least} timed out, but {value} was reached in time"),
            ),
            _ => Ok(()),
        }
    }

    fn is_possible(&self, value: i64) -> Verdict {
        if value > self.begun {
            let begun = self.begun;
            return broken(
                NAME,
                format!("value is {value}, but only {begun} increments were started"),
            );
        }
        Ok(())
    }

    fn report(&mut self, now_us: u64, value: i64) {
        if value > self.known() {
            self.reported.push((now_us, value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_additions_that_are_lost_or_counted_twice() {
        let mut counted = Counted::default();
        for _ in 0..3 {
            counted.begins();
        }
        assert_eq!(counted.added(1, 0, 2), Ok(()));
        assert_eq!(counted.added(2, 0, 1), Ok(()));
        assert!(counted.added(3, 0, 2).is_err());
        assert!(counted.added(3, 0, 4).is_err());
        assert!(Counted::default().added(3, 5, 5).is_err());
    }

    #[test]
    fn finds_counter_waits_that_end_too_early_or_too_late() {
        let mut counted = Counted::default();
        for _ in 0..5 {
            counted.begins();
        }
        assert!(counted.reached(1, 3, 2).is_err());
        assert!(counted.reached(1, 3, 6).is_err());
        assert_eq!(counted.reached(1_000_000, 3, 4), Ok(()));
        assert_eq!(counted.timed_out(900_000, 100, 3), Ok(()));
        assert_eq!(counted.timed_out(900_000, 200, 5), Ok(()));
        assert!(counted.timed_out(900_000, 200, 3).is_err());
    }
}
