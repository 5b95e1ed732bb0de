//! The token bucket of a group, between two bounds.
//!
//! A rate changes from 1/s to 5/s, and the next log entry follows 300 ms later. Only that entry is
//! certain to convert the group's bucket, so either rate may apply until then. This bucket therefore
//! counts the fewest and the most tokens that can be missing. While the rate stays, the two are equal,
//! and then a start that finds no token is the last of a span with more starts than the rate allows.

/// The part of a token that covers the server's rounding to nanoseconds.
const ROUNDING: f64 = 1e-6;

/// No field is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    pub(crate) starts: u32,
    pub(crate) period_ms: u64,
    pub(crate) burst: u32,
}

#[derive(Debug)]
pub(super) struct Tokens {
    /// The rates that may apply, with the newest last. `None` is no limit.
    rates: Vec<Option<Rate>>,
    least_missing: f64,
    most_missing: f64,
}

impl Tokens {
    pub(super) fn full(rate: Option<Rate>) -> Self {
        Self {
            rates: vec![rate],
            least_missing: 0.0,
            most_missing: 0.0,
        }
    }

    /// Begins an entry, this long after the previous one.
    pub(super) fn refill(&mut self, ms: u64) {
        let gain = |rate: &Rate| ms as f64 * f64::from(rate.starts) / rate.period_ms as f64;
        let gains = || self.rates.iter().flatten().map(gain);
        self.least_missing -= gains().reduce(f64::max).unwrap_or(0.0);
        self.most_missing -= gains().reduce(f64::min).unwrap_or(0.0);
        self.rates.drain(..self.rates.len() - 1);
        self.limit_to_bursts();
    }

    pub(super) fn set_rate(&mut self, rate: Option<Rate>) {
        self.rates.push(rate);
        self.limit_to_bursts();
    }

    /// Counts a start, and returns whether there may have been a token for it.
    pub(super) fn spend(&mut self) -> bool {
        let allows = |rate: Rate| self.least_missing <= f64::from(rate.burst - 1);
        if !self.rates.iter().any(|rate| rate.is_none_or(allows)) {
            return false;
        }
        self.least_missing += 1.0 - ROUNDING;
        self.most_missing += 1.0 + ROUNDING;
        self.limit_to_bursts();
        true
    }

    /// Whether it certainly has a token.
    pub(super) fn has_one(&self) -> bool {
        let allows = |rate: &Rate| self.most_missing <= f64::from(rate.burst - 1);
        self.rates.iter().flatten().all(allows)
    }

    /// Whether it is certainly full.
    pub(super) fn is_full(&self) -> bool {
        self.most_missing == 0.0
    }

    /// Spent tokens stay spent, but only up to the burst. Without a limit, none are.
    fn limit_to_bursts(&mut self) {
        let bursts = || self.rates.iter().map(|it| it.map_or(0, |rate| rate.burst));
        let smallest = f64::from(bursts().min().unwrap_or(0)) * (1.0 - ROUNDING);
        let largest = f64::from(bursts().max().unwrap_or(0)) * (1.0 + ROUNDING);
        self.least_missing = self.least_missing.clamp(0.0, smallest);
        self.most_missing = self.most_missing.clamp(0.0, largest);
    }
}
