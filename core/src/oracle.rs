//! The timestamp oracle. Timestamps are unique, and each is higher than any that a client received
//! before it was requested.
//!
//! A leader reserves a few seconds' worth through the log and issues only those, so no two leaders
//! issue the same one. It responds only once a quorum has confirmed its leadership since the
//! request arrived, so no later leader had issued any, and a later leader's are all higher.
//!
//! A timestamp is Unix time in milliseconds followed by a counter, so that its age is readable.
//! Ordering never depends on clocks. A leader issues them at most half as fast as the clock makes
//! room for them, so that no load takes them far ahead of it.

use crate::planted;

/// Bits of the counter, as in TiDB.
pub const COUNTER_BITS: u32 = 18;
/// How far ahead of the wall clock timestamps are reserved: 3 s. Less would need more log entries,
/// and a leader change skips up to this many.
const AHEAD: u64 = 3_000 << COUNTER_BITS;
/// The reservation size while timestamps are ahead of the wall clock, as for a new leader. With a
/// full [`AHEAD`], each leader change would push them further ahead.
const STEP: u64 = 16 << COUNTER_BITS;
/// Bounds how far timestamps lead the wall clock: `AHEAD`, plus seconds of clock skew. A restore
/// continues this far ahead of the clock, so changing it needs a new apply version.
pub(crate) const LEAD_MS_MAX: u64 = 10_000;
/// Timestamps issued per microsecond at most: just under 2^17 per millisecond, which is half of the
/// counter's range. No load can therefore take them far ahead of the clock.
const PER_US: u64 = 131;
/// The most timestamps that an idle leader saves up, and the most that may be awaited. It is a
/// second's worth, so the rate limit delays no request for longer than that.
pub(crate) const BURST: u64 = PER_US * 1_000_000;
/// The highest that an operator may raise timestamps above. It leaves room for 500 years of them
/// in the signed integers of Java and SQL.
pub const RAISE_MAX: u64 = 1 << 62;

/// The first timestamp of a millisecond.
pub fn first_of(wall_ms: u64) -> u64 {
    wall_ms.saturating_mul(1 << COUNTER_BITS)
}

/// How far a timestamp is ahead of the clock; 0 within the lead that restores allow for.
pub fn ahead_ms(timestamp: u64, wall_ms: u64) -> u64 {
    match (timestamp >> COUNTER_BITS).saturating_sub(wall_ms) {
        0..=LEAD_MS_MAX => 0,
        ahead_ms => ahead_ms,
    }
}

/// How many timestamps a leader may issue. It goes by elapsed time, so wrong clocks stop nothing.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// When the allowance was last empty, in units of the time for one timestamp.
    empty_at: u64,
}

impl RateLimiter {
    /// Starts without an allowance, since the previous leader may have used it up.
    pub(crate) fn new(now_us: u64) -> Self {
        let empty_at = now_us * PER_US;
        Self { empty_at }
    }

    pub(crate) fn allowance(&self, now_us: u64) -> u64 {
        (now_us * PER_US).saturating_sub(self.empty_at).min(BURST)
    }

    /// When the allowance covers `count`, which is at most [`BURST`].
    pub(crate) fn allows_at_us(&self, count: u64) -> u64 {
        (self.empty_at + count).div_ceil(PER_US)
    }

    pub(crate) fn spend(&mut self, count: u64, now_us: u64) {
        self.empty_at = now_us * PER_US - self.allowance(now_us) + count;
    }
}

/// The timestamps of one leader in one term.
#[derive(Debug)]
pub(crate) struct Oracle {
    next: u64,
    /// All timestamps before this one are reserved.
    end: u64,
}

impl Oracle {
    /// Called once the term's first entry is applied. `end` is the end of earlier reservations.
    pub(crate) fn new(end: u64) -> Self {
        // 0 means no timestamp.
        let end = end.max(1);
        if planted!(GiveOutAWindowAgain) {
            let next = end.saturating_sub(AHEAD);
            return Self { next, end };
        }
        Self { next: end, end }
    }

    /// Records that this leader's reservation was applied.
    pub(crate) fn reserved(&mut self, end: u64) {
        self.end = end;
    }

    /// Skips the timestamps below an operator's floor.
    pub(crate) fn raise(&mut self, floor: u64) {
        self.next = self.next.max(planted!(IgnoreTheFloor, 0, floor));
    }

    /// Issues `count` consecutive timestamps and returns the first; `None` if too few are reserved.
    pub(crate) fn issue(&mut self, count: u64, wall_ms: u64) -> Option<u64> {
        let first = self.first(wall_ms);
        let next = first.checked_add(count).filter(|next| *next <= self.end)?;
        self.next = next;
        Some(first)
    }

    /// The end of the next reservation, covering `count` plus headroom; `None` if enough are left.
    pub(crate) fn next_reservation(&self, count: u64, wall_ms: u64) -> Option<u64> {
        let next = self.first(wall_ms).saturating_add(count);
        let end = |ahead, step| next.saturating_add(step).max(first_of(wall_ms) + ahead);
        (end(AHEAD / 2, STEP / 2) > self.end).then(|| end(AHEAD, STEP))
    }

    fn first(&self, wall_ms: u64) -> u64 {
        self.next.max(first_of(wall_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_reserved_and_follow_the_wall_clock() {
        let mut oracle = Oracle::new(7);
        assert_eq!(oracle.issue(1, 0), None);
        let end = oracle.next_reservation(10, 0).unwrap();
        oracle.reserved(end);
        assert_eq!(oracle.next_reservation(10, 0), None);
        assert_eq!(oracle.issue(10, 0), Some(7));
        assert_eq!(oracle.issue(1, 0), Some(17));
        assert_eq!(oracle.issue(1, 5), Some(5 << COUNTER_BITS));
        assert_eq!(
            oracle.issue(1, 4),
            Some((5 << COUNTER_BITS) + 1),
            "clocks go back"
        );
        assert!(
            oracle.next_reservation(1, 1_600).is_some(),
            "half of it is over"
        );
        assert_eq!(oracle.issue(1, 4_000), None);
    }

    #[test]
    fn an_allowance_starts_empty_and_grows_for_one_second() {
        let mut rate_limiter = RateLimiter::new(7_000);
        assert_eq!(rate_limiter.allowance(7_000), 0);
        assert_eq!(rate_limiter.allows_at_us(1 << 17), 8_001);
        assert_eq!(rate_limiter.allowance(60_000_000), BURST);
        rate_limiter.spend(BURST - 5, 60_000_000);
        assert_eq!(rate_limiter.allowance(60_000_000), 5);
        assert_eq!(rate_limiter.allows_at_us(BURST), 61_000_000);
    }

    #[test]
    fn frequent_leader_changes_do_not_cause_drift() {
        let mut end = 0;
        for wall_ms in (0..100_000).step_by(100) {
            end = Oracle::new(end).next_reservation(1, wall_ms).unwrap();
            assert!(end < first_of(wall_ms + LEAD_MS_MAX), "at {wall_ms}");
        }
    }

    #[test]
    fn the_next_leader_starts_above_all_reserved_timestamps() {
        let mut oracle = Oracle::new(0);
        let end = oracle.next_reservation(1, 1_000).unwrap();
        oracle.reserved(end);
        let mut next = Oracle::new(end);
        next.reserved(next.next_reservation(1, 0).unwrap());
        assert_eq!(next.issue(1, 0), Some(end));
    }
}
