//! Elapsed time that stops during a stall.
//!
//! Waits, deadlines and expiry are measured in log time, which the leader advances. Each turn adds
//! the CLOCK_BOOTTIME since the previous turn, but at most two heartbeats. So if a leader was
//! suspended, swapped out or stuck in a sync, not every deadline has passed when it goes on. A turn
//! is due twice a heartbeat, so log time falls behind only if one takes more than two heartbeats.
//! Entries carry log time, and each follower continues from the newest entry that it applies. So
//! log time may run late, also while no member leads, but never early.

use std::mem;

use crate::{ids::LogTime, planted};

/// The time, read by the driver at the start of each turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// CLOCK_BOOTTIME in microseconds. It continues during suspend, and is never set.
    pub boot_us: u64,
    /// The date, in milliseconds since 1970: may be wrong, and may be set.
    pub date_ms: u64,
}

/// The clock of one node; see the module.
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

    /// Advances to the start of a turn. Returns whether the node has stalled, which means a step
    /// longer than a heartbeat after a shorter one. If every turn takes long, the node is slow, but
    /// not stalled.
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

    /// Sets the clock to `log_time`, even backwards. For members that do not lead.
    pub(crate) fn follow(&mut self, log_time: LogTime) {
        self.elapsed_us = log_time.saturating_mul(1_000);
    }

    /// In microseconds; for deadlines that stay on this node.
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
