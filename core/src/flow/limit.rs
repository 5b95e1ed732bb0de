//! A delay-based congestion controller, which sets the size of the window for bulk data.
//!
//! A window that is too small leaves a fast or distant link idle. One that is too large builds a
//! queue on a slow link, and every lock request waits behind that queue. The right size is not
//! known in advance, so it is found from the latency of the commands, much as in TCP Vegas or
//! LEDBAT. The lowest recent latency stands for an idle link, and whatever a command takes beyond
//! that is its *delay*.
//!
//! For example, the window is 1,024 KiB and full, and the lowest recent latency is 10 ms:
//!
//! | commands take | delay | the window |
//! |---|---|---|
//! | 30 ms | 20 ms | grows by a quarter per round trip |
//! | 90 ms, once | 80 ms | stays, since a disk or CPU may just have paused |
//! | 90 ms, for a whole round trip | 80 ms | shrinks to 256 KiB |
//! | 300 ms, once | 290 ms | shrinks to 256 KiB at once |
//!
//! A command is *late* if its delay exceeds 50 ms. The window grows while it is full and commands
//! are not late. It shrinks to a quarter if they are late for a round trip, or if one delay reaches
//! 250 ms. Slow disks raise those two times (see `replica/handover/latency.rs`).
//!
//! See also `docs/internals/decisions/isolation.md`.

use crate::planted;

/// The smallest window. Two followers receive this in 26 ms at 20 Mbit/s, so even such a link stays
/// within `DELAY_US_MAX`.
const BYTES_MIN: u64 = 32 << 10;
/// The window before any latency is known. It starts near the minimum, since growing on a fast link
/// takes only round trips, while too large a window delays locks on a slow one.
const BYTES_INITIAL: u64 = 64 << 10;
/// The queueing delay from which the window shrinks, and so about what bulk data may add to a
/// lock's latency. With much less, ordinary jitter would keep the window small.
const DELAY_US_MAX: u64 = 50_000;
/// A single delay of this length shrinks the window. A shorter one does so only if a command that
/// started afterwards is late too. Otherwise each pause of a disk or CPU would shrink the window,
/// which takes long to regrow over a distant link.
const DELAY_US_CERTAIN: u64 = 250_000;
/// The window shrinks to 1/n of its size. Halving it would leave so much data queued that the
/// lowest latency would creep up, and hide the delay.
const SHRINKS_BY: u64 = 4;
/// A full window grows by 1/n per round trip while no command is late. Faster growth would
/// overshoot further before the delay shows.
const GROWS_BY: u64 = 4;
/// The highest latency that counts as that of an idle link. Without this cap, a lasting queue would
/// become the baseline, and the window would not shrink.
const LOWEST_US_MAX: u64 = 500_000;
/// If this many syncs take longer than `DELAY_US_MAX`, they are the tolerated delay instead. A command
/// waits for the sync in progress and its own, on two members, whatever the size of the window.
const SYNCS_TOLERATED: u64 = 4;
/// The lowest latency is remembered for one to two such periods, since disks and routes change.
const PERIOD_US: u64 = 5_000_000;

#[derive(Debug)]
pub(super) struct Limit {
    bytes: u64,
    bytes_max: u64,
    /// The lowest latency of the current and the previous period.
    lowest_us: [u64; 2],
    period_ends_us: u64,
    /// When the window last shrank. Commands that started earlier say nothing about its current
    /// size.
    shrunk_us: u64,
    /// When the first of the current run of late commands ended.
    late_since_us: Option<u64>,
}

impl Limit {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            bytes: planted!(FixTheWindow, bytes_max, BYTES_INITIAL),
            bytes_max,
            lowest_us: [u64::MAX; 2],
            period_ends_us: 0,
            shrunk_us: 0,
            late_since_us: None,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adapts the window to a command that started at `started_us` and has just ended.
    ///
    /// - `sync_us` is the fixed latency of a sync.
    /// - `pending` is the size of all commands under way, including this one.
    /// - `growth` is the size of this command if the window was full, and otherwise 0.
    pub(super) fn ended(
        &mut self,
        started_us: u64,
        now_us: u64,
        sync_us: u64,
        pending: u64,
        growth: u64,
    ) {
        let syncs_us = planted!(BlameTheLinks, 0, sync_us.saturating_mul(SYNCS_TOLERATED));
        let delay_us = self.observe(now_us.saturating_sub(started_us), now_us);
        // If the syncs explain more than the usual limit, the excess does not count as delay.
        let delay_us = delay_us.saturating_sub(syncs_us.saturating_sub(DELAY_US_MAX));
        if delay_us <= DELAY_US_MAX || planted!(FixTheWindow) {
            // The command was on time. A whole window of such commands ends per round trip, so
            // their contributions add up to 1/`GROWS_BY` of the window.
            self.late_since_us = None;
            self.bytes = (self.bytes + growth / GROWS_BY).min(self.bytes_max);
        } else if started_us >= self.shrunk_us {
            // The command was late, and the last shrinking has not yet accounted for it. If it
            // started after an earlier late command had ended, the delay has lasted a round trip.
            let since_us = *self.late_since_us.get_or_insert(now_us);
            if started_us >= since_us || delay_us >= DELAY_US_CERTAIN {
                (self.shrunk_us, self.late_since_us) = (now_us, None);
                // A window that was not full shrinks from the part that was in use.
                self.bytes = (self.bytes.min(pending) / SHRINKS_BY).max(BYTES_MIN);
            }
        }
    }

    /// Notes a latency, and returns by how much it exceeds the lowest recent one.
    fn observe(&mut self, latency_us: u64, now_us: u64) -> u64 {
        if now_us >= self.period_ends_us {
            self.period_ends_us = now_us + PERIOD_US;
            self.lowest_us = [u64::MAX, self.lowest_us[0]];
        }
        // A latency of 0 does not count as the lowest, since a command that ended in its first
        // iteration may have been rejected.
        if latency_us > 0 {
            self.lowest_us[0] = self.lowest_us[0].min(latency_us);
        }
        latency_us.saturating_sub(self.lowest_us.into_iter().fold(LOWEST_US_MAX, u64::min))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_or_long_delay_shrinks_the_window() {
        let mut limit = Limit::new(u64::MAX);
        let mut after = |started_ms: u64, now_ms: u64, growth| {
            limit.ended(started_ms * 1_000, now_ms * 1_000, 0, u64::MAX, growth);
            limit.bytes() >> 10
        };
        assert_eq!(after(0, 10, 3_840 << 10), 1_024);
        assert_eq!([after(10, 100, 4 << 10), after(20, 100, 0)], [1_024; 2]);
        assert_eq!([after(100, 110, 0), after(110, 200, 0)], [1_024; 2]);
        assert_eq!([after(200, 290, 0), after(210, 600, 0)], [256; 2]);
        assert_eq!(after(290, 600, 0), 64);
    }

    #[test]
    fn four_slow_syncs_are_tolerated_and_fast_ones_change_nothing() {
        let is_tolerated = |sync_ms: u64, delay_ms: u64| {
            let (mut limit, mut now_us) = (Limit::new(u64::MAX), 0);
            for took_ms in [10, 10 + delay_ms, 10 + delay_ms] {
                let ended_us = now_us + took_ms * 1_000;
                limit.ended(now_us, ended_us, sync_ms * 1_000, u64::MAX, 0);
                now_us = ended_us;
            }
            limit.bytes() == BYTES_INITIAL
        };
        for (sync_ms, tolerated_ms) in [(0, 50), (12, 50), (100, 400)] {
            assert!(is_tolerated(sync_ms, tolerated_ms), "{sync_ms}");
            assert!(!is_tolerated(sync_ms, tolerated_ms + 1), "{sync_ms}");
        }
    }
}
