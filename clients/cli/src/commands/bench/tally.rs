//! Benchmark statistics.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use conclave_client::Error;
use hdrhistogram::Histogram;
use serde_json::Value;
use tokio::time::Instant;

use crate::common::{
    failure::{Failure, GENERAL},
    output::{self, Format},
};

/// The statistics of a run, shared by all its clients.
#[derive(Debug)]
pub(super) struct RunStats {
    /// The start of the run. Operations that began earlier are measured from here.
    start: Instant,
    /// The end of the run. Operations that finish later are not counted.
    end: Instant,
    latencies: RefCell<Histogram<u64>>,
    /// Operations completed in each full second.
    seconds: RefCell<Vec<u64>>,
    errors: Cell<u64>,
    pub(super) violations: Cell<u64>,
}

/// The observed state of one lock.
#[derive(Debug)]
pub(super) struct Observed {
    last_token: Cell<u64>,
    is_held: Cell<bool>,
    given_up_at: Cell<Instant>,
    /// Handoff latencies, from the start of a release until the next grant.
    hand_offs: RefCell<Histogram<u64>>,
}

#[derive(Debug)]
struct Summary {
    ops: u64,
    ops_s: f64,
    /// Operations in the slowest full second.
    ops_s_min: u64,
    p50_us: u64,
    p99_us: u64,
    max_us: u64,
}

impl RunStats {
    pub(super) fn new(start: Instant, time: Duration) -> RunStats {
        let seconds = usize::try_from(time.as_secs()).expect("the seconds fit in usize");
        RunStats {
            start,
            end: start + time,
            latencies: histogram(),
            seconds: RefCell::new(vec![0; seconds]),
            errors: Cell::new(0),
            violations: Cell::new(0),
        }
    }

    pub(super) fn end(&self) -> Instant {
        self.end
    }

    pub(super) fn is_over(&self) -> bool {
        Instant::now() >= self.end
    }

    pub(super) fn record(&self, began: Instant) {
        let now = Instant::now();
        if now > self.end {
            return;
        }
        let latency = now.duration_since(began.max(self.start));
        self.latencies
            .borrow_mut()
            .saturating_record(micros(latency));
        let second = usize::try_from(now.duration_since(self.start).as_secs());
        let mut seconds = self.seconds.borrow_mut();
        if let Some(count) = second.ok().and_then(|second| seconds.get_mut(second)) {
            *count += 1;
        }
    }

    pub(super) fn count(counter: &Cell<u64>) {
        counter.set(counter.get() + 1);
    }

    /// Counts a failed operation; prints only the first error.
    pub(super) fn failed(&self, error: &Error) {
        if self.errors.get() == 0 {
            output::report_line(&format!("an operation failed: {error}"));
        }
        RunStats::count(&self.errors);
    }

    /// Prints the results. `of` describes the workload in JSON; `done` names the operations in
    /// text. Returns exit code 0 only if some operations succeeded and there were no violations.
    pub(super) fn report(&self, mut of: Value, done: &str, format: Format) -> Result<u8, Failure> {
        let Summary {
            ops,
            ops_s,
            ops_s_min,
            p50_us,
            p99_us,
            max_us,
        } = self.figures();
        let seconds = self.end.duration_since(self.start).as_secs_f64();
        let errors = self.errors.get();
        let violations = self.violations.get();
        match format {
            Format::Json => {
                of["seconds"] = seconds.into();
                of["ops"] = ops.into();
                of["ops_s"] = ops_s.into();
                of["ops_s_min"] = ops_s_min.into();
                of["p50_us"] = p50_us.into();
                of["p99_us"] = p99_us.into();
                of["max_us"] = max_us.into();
                of["errors"] = errors.into();
                of["violations"] = violations.into();
                output::json(&of)?;
            }
            Format::Table => output::text(&format!(
                "{ops} {done} in {seconds} s, {ops_s} per second, {ops_s_min} in the worst \
                 second\nlatency: p50 {p50_us} us, p99 {p99_us} us, max {max_us} us\nerrors \
                 {errors}, violations {violations}\n"
            ))?,
        }
        Ok(if ops > 0 && violations == 0 {
            0
        } else {
            GENERAL
        })
    }

    fn figures(&self) -> Summary {
        let latencies = self.latencies.borrow();
        let seconds = self.end.duration_since(self.start).as_secs_f64();
        let ops = latencies.len();
        Summary {
            ops,
            ops_s: (ops as f64 / seconds).round(),
            ops_s_min: self.seconds.borrow().iter().copied().min().unwrap_or(ops),
            p50_us: latencies.value_at_percentile(50.0),
            p99_us: latencies.value_at_percentile(99.0),
            max_us: latencies.max(),
        }
    }
}

impl Observed {
    pub(super) fn new() -> Observed {
        Observed {
            last_token: Cell::new(0),
            is_held: Cell::new(false),
            given_up_at: Cell::new(Instant::now()),
            hand_offs: histogram(),
        }
    }

    /// Records a grant. Returns whether it is valid: the lock was free and the token increased.
    pub(super) fn granted(&self, token: u64) -> bool {
        let waited = micros(self.given_up_at.get().elapsed());
        self.hand_offs.borrow_mut().saturating_record(waited);
        let is_alone = !self.is_held.replace(true);
        let grows = token > self.last_token.replace(token);
        is_alone && grows
    }

    /// Records that the holder has started to release the lock, or has lost it.
    pub(super) fn record_release(&self) {
        self.is_held.set(false);
        self.given_up_at.set(Instant::now());
    }

    /// Handoff p50 and p99, in microseconds.
    pub(super) fn hand_offs(&self) -> (u64, u64) {
        let hand_offs = self.hand_offs.borrow();
        (
            hand_offs.value_at_percentile(50.0),
            hand_offs.value_at_percentile(99.0),
        )
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Microseconds up to a day, to three significant digits.
fn histogram() -> RefCell<Histogram<u64>> {
    RefCell::new(Histogram::new_with_max(86_400_000_000, 3).expect("the bounds are valid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn double_grants_and_non_increasing_tokens_are_violations() {
        let observed = Observed::new();
        assert!(observed.granted(5));
        assert!(!observed.granted(6), "two at once");
        observed.record_release();
        assert!(observed.granted(7));
        observed.record_release();
        assert!(!observed.granted(7), "the same token again");
    }

    #[test]
    fn operations_that_end_after_the_benchmark_do_not_count() {
        let start = Instant::now() - Duration::from_secs(10);
        let tally = RunStats::new(start, Duration::from_secs(5));
        tally.record(start);
        assert_eq!(tally.figures().ops, 0);
        let tally = RunStats::new(start, Duration::from_secs(1_000));
        tally.record(start);
        let figures = tally.figures();
        assert_eq!((figures.ops, figures.ops_s_min), (1, 0));
    }

    #[test]
    fn latency_excludes_time_before_the_benchmark() {
        let start = Instant::now();
        let tally = RunStats::new(start, Duration::from_secs(1_000));
        tally.record(start - Duration::from_secs(500));
        assert!(tally.figures().max_us < 500_000_000);
    }
}
