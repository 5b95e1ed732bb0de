//! A monotonic clock that pauses during stalls.
//!
//! Waits, deadlines and expiry use log time, which the leader advances. Each event loop iteration
//! adds the elapsed CLOCK_BOOTTIME, capped at two heartbeat intervals, so a leader that was
//! suspended, swapped out or stuck in a sync does not expire everything when it resumes. The loop
//! runs at least twice per heartbeat, so the cap applies only to stalls. Entries carry log time,
//! and followers continue from the last entry they applied. Log time may therefore run late, also
//! while there is no leader, but never early.

use std::mem;

use crate::{ids::LogTime, planted};

/// The time, read by the driver at the start of each event loop iteration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// CLOCK_BOOTTIME in microseconds: monotonic, and advances during suspend.
    pub boot_us: u64,
    /// Wall-clock time in milliseconds since the Unix epoch. May be wrong or jump.
    pub date_ms: u64,
}

/// A node's log time clock.
#[derive(Debug)]
pub(crate) struct Clock {
    last_boot_us: u64,
    elapsed_us: u64,
    heartbeat_us: u64,
    /// Whether the last step was longer than a heartbeat.
    was_long: bool,
}

impl Clock {
    /// A clock that continues from this log time.
    pub(crate) fn new(now: Now, heartbeat_us: u64, log_time: LogTime) -> Self {
        let mut clock = Self {
            last_boot_us: now.boot_us,
            elapsed_us: 0,
            heartbeat_us,
            was_long: false,
        };
        clock.follow(log_time);
        clock
    }

    /// Advances the clock. Returns true on a stall: a step longer than a heartbeat after a shorter
    /// one. A node whose steps are all long is slow, not stalled.
    pub(crate) fn advance(&mut self, now: Now) -> bool {
        let step_us_max = 2 * self.heartbeat_us;
        let step = now.boot_us.saturating_sub(self.last_boot_us);
        if planted!(ClockOverStall) {
            self.elapsed_us += step.saturating_sub(step_us_max);
        }
        self.elapsed_us += step.min(step_us_max);
        self.last_boot_us = now.boot_us.max(self.last_boot_us);
        let is_long = step > self.heartbeat_us;
        let was_long = mem::replace(&mut self.was_long, is_long);
        is_long && !was_long
    }

    /// Moves the clock forward to `log_time`, if it is behind.
    pub(crate) fn raise(&mut self, log_time: LogTime) {
        self.elapsed_us = self.elapsed_us.max(log_time.saturating_mul(1_000));
    }

    /// Sets the clock to `log_time`, even backwards. For non-leaders.
    pub(crate) fn follow(&mut self, log_time: LogTime) {
        self.elapsed_us = log_time.saturating_mul(1_000);
    }

    /// In microseconds, for node-local deadlines.
    pub(crate) fn micros(&self) -> u64 {
        self.elapsed_us
    }

    /// In log time, rounded down.
    pub(crate) fn log_time(&self) -> LogTime {
        self.elapsed_us / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(boot_us: u64) -> Now {
        Now {
            boot_us,
            date_ms: 0,
        }
    }

    #[test]
    fn a_stall_advances_the_clock_by_at_most_one_step() {
        let mut clock = Clock::new(at(1_000), 250, 0);
        assert!(!clock.advance(at(1_100)));
        assert_eq!(clock.micros(), 100);
        assert!(clock.advance(at(900_000)));
        assert_eq!(clock.micros(), 600);
        assert!(!clock.advance(at(900_300)), "this one takes long, too");
        assert!(!clock.advance(at(900_310)));
        assert!(clock.advance(at(901_000)));
    }

    #[test]
    fn the_clock_never_goes_back() {
        let mut clock = Clock::new(at(1_000), 500, 0);
        clock.advance(at(900));
        clock.advance(at(1_010));
        assert_eq!(clock.micros(), 10);
    }

    #[test]
    fn the_clock_continues_from_the_time_in_the_log() {
        let mut clock = Clock::new(at(0), 1_000_000, 0);
        clock.raise(7_000);
        clock.advance(at(2_500));
        assert_eq!((clock.log_time(), clock.micros()), (7_002, 7_002_500));
        clock.raise(5);
        assert_eq!(clock.log_time(), 7_002);
        clock.follow(5);
        assert_eq!(clock.log_time(), 5);
    }
}
