//! Keeps the log from growing faster than the members can measure their disks and shrink it.

use super::{Flow, SMALL_BYTES};

const SECOND_US: u64 = 1_000_000;
/// Large commands with new data get 1/n of their rate while the log has no room. That is next to
/// nothing after an initial burst, so the last of the log is left to locks.
const PARTS_EXHAUSTED: u64 = 1_024;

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
    /// Another segment of the log would take the room of the checkpoint that can shrink it.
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

/// A token bucket, in which tokens are time.
#[derive(Debug, Default)]
struct Bucket {
    full_us: u64,
}

impl Bucket {
    fn has(&self, cost_us: u64, size_us: u64, now_us: u64) -> bool {
        self.full_us + cost_us.min(size_us) <= now_us + size_us
    }

    fn take(&mut self, cost_us: u64, now_us: u64) {
        self.full_us = self.full_us.max(now_us) + cost_us;
    }
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    rates: Rates,
    pub(super) now_us: u64,
    /// A command waits for its own tokens, so a small one can pass while a large one saves up.
    all: Bucket,
    /// Lets a few large commands into an exhausted log, since they may replace as much as they add.
    /// New jobs are not among them: they have [lost their bodies](crate::space::Forecast) by then.
    exhausted: Bucket,
}

impl Pace {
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

    /// Whether it would only use up the last of the log, which locks need.
    pub(super) fn rejects(&self, flow: Flow, bytes: u64) -> bool {
        let fits = |cost_us| {
            self.exhausted
                .has(cost_us, PARTS_EXHAUSTED * SECOND_US, self.now_us)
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
        applies.then(|| PARTS_EXHAUSTED * self.cost_us(flow, bytes))
    }

    fn rate(&self, flow: Flow) -> Rate {
        match flow {
            Flow::Queue(_) | Flow::Report(_) | Flow::OnJob(_) => self.rates.jobs,
            Flow::Keys | Flow::Other => self.rates.others,
        }
    }
}
