//! Limits how fast bulk data enters the log, so that a burst cannot fill a disk.
//!
//! The rules for space reject a command only when it is applied, and by then every member has
//! written it to its log. Disks are measured once per second, and the log shrinks only after a
//! checkpoint. Without a rate limit, even rejected commands could fill a disk between two
//! measurements.
//!
//! Each member therefore admits a sixteenth of the free space per second, but at least 2 MiB (see
//! `space/disks.rs`). With 160 MiB free, that is 10 MiB per second. Two token buckets enforce the
//! limit:
//!
//! - The first bucket *delays* commands. It holds one second's worth, so in the example, ten
//!   commands of 1 MiB start at once, and then one every 100 ms.
//! - The second bucket *rejects* commands. It applies only while the log is *exhausted*, which
//!   means that the disk has no room for another segment, and only to jobs and puts of keys above
//!   1 KiB. It holds as many bytes as the first, but refills 1,024 times more slowly: 2 MiB at
//!   once, and then 2 KiB per second.
//!
//! Delaying alone would not save an exhausted log, since 2 MiB per second would use up the rest of
//! it within seconds, and locks need that rest. Rejecting everything would be too strict, since a
//! large command may replace as much data as it adds.

use super::{Flow, SMALL_BYTES};

const SECOND_US: u64 = 1_000_000;
/// While the log is exhausted, large jobs and puts get 1/n of their rate. The exact value matters
/// little: after the initial burst, next to nothing must pass.
const EXHAUSTED_RATE_DIVISOR: u64 = 1_024;

/// How fast one member may add to the logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// For jobs, their reports and sequences.
    pub jobs: Rate,
    /// For all other bulk data.
    pub others: Rate,
}

/// The limit for one kind of data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub(crate) bytes_per_second: u64,
    /// Whether another log segment would take the space of the next checkpoint, without which the
    /// log cannot shrink.
    pub(crate) is_exhausted: bool,
}

impl Default for Rate {
    fn default() -> Self {
        Self {
            bytes_per_second: u64::MAX,
            is_exhausted: false,
        }
    }
}

/// A token bucket whose tokens are microseconds. A command costs the time that its bytes take at
/// the current rate, so the rate can change without converting the tokens.
#[derive(Debug, Default)]
struct Bucket {
    /// The time at which the bucket will be full again.
    full_us: u64,
}

impl Bucket {
    /// Whether a bucket of `size_us` has the tokens for a command. A command that costs more than
    /// the whole bucket passes once the bucket is full.
    fn has(&self, cost_us: u64, size_us: u64, now_us: u64) -> bool {
        self.full_us + cost_us.min(size_us) <= now_us + size_us
    }

    fn take(&mut self, cost_us: u64, now_us: u64) {
        self.full_us = self.full_us.max(now_us) + cost_us;
    }
}

#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    rates: Rates,
    pub(super) now_us: u64,
    /// Delays commands of all flows. A command takes no tokens while it waits, so a small one can
    /// pass while a large one waits for enough of them.
    all: Bucket,
    /// Rejects all but a few large commands while the log is exhausted. Ordinary puts of jobs are
    /// not affected, since they have [lost their bodies](crate::space::Forecast) by then.
    exhausted: Bucket,
}

impl RateLimiter {
    pub(super) fn set_rates(&mut self, rates: Rates) {
        self.rates = rates;
        if !rates.jobs.is_exhausted && !rates.others.is_exhausted {
            self.exhausted = Bucket::default();
        }
    }

    /// Whether a command need not wait.
    pub(super) fn allows(&self, flow: Flow, bytes: u64) -> bool {
        self.all
            .has(self.cost_us(flow, bytes), SECOND_US, self.now_us)
    }

    /// Whether a command must be rejected, to leave the rest of an exhausted log to locks.
    pub(super) fn rejects(&self, flow: Flow, bytes: u64) -> bool {
        let fits = |cost_us| {
            self.exhausted
                .has(cost_us, EXHAUSTED_RATE_DIVISOR * SECOND_US, self.now_us)
        };
        !self.exhausted_cost_us(flow, bytes).is_none_or(fits)
    }

    pub(super) fn spend(&mut self, flow: Flow, bytes: u64) {
        self.all.take(self.cost_us(flow, bytes), self.now_us);
        if let Some(cost_us) = self.exhausted_cost_us(flow, bytes) {
            self.exhausted.take(cost_us, self.now_us);
        }
    }

    fn cost_us(&self, flow: Flow, bytes: u64) -> u64 {
        bytes * SECOND_US / self.rate(flow).bytes_per_second.max(1)
    }

    fn exhausted_cost_us(&self, flow: Flow, bytes: u64) -> Option<u64> {
        let applies = matches!(flow, Flow::Queue(_) | Flow::Keys)
            && bytes > SMALL_BYTES as u64
            && self.rate(flow).is_exhausted;
        applies.then(|| EXHAUSTED_RATE_DIVISOR * self.cost_us(flow, bytes))
    }

    fn rate(&self, flow: Flow) -> Rate {
        match flow {
            Flow::Queue(_) | Flow::Report(_) | Flow::OnJob(_) => self.rates.jobs,
            Flow::Keys | Flow::Other => self.rates.others,
        }
    }
}
