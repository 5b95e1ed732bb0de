//! Timestamps that are unique for ever and grow in real time: each is higher than any that a client
//! received before this one was requested.
//!
//! The log records up to where timestamps may have been given out. A leader reserves a few seconds'
//! worth with an entry of its own, and gives out only what it reserved, so no two leaders give out
//! the same. It answers a request once a quorum has confirmed it since the request arrived. By then
//! no later leader has given out any, and all that a later one gives out are higher.
//!
//! A timestamp is a date in milliseconds since 1970 with a counter after it, so that people can see
//! its age. The order never depends on clocks.

use crate::planted;

/// Bits of the counter, as in TiDB.
const COUNTER_BITS: u32 = 18;
/// How far ahead of the date timestamps are reserved. A leader that ends leaves a gap of up to this
/// size.
const AHEAD: u64 = 3_000 << COUNTER_BITS;
/// How many are reserved while timestamps are ahead of the date, as they are for a new leader. With
/// a whole [`AHEAD`], each change of leaders would take them further from the date.
const STEP: u64 = 16 << COUNTER_BITS;
/// No timestamp is this far ahead of the date, even with clocks that differ by seconds. A restore
/// relies on that.
pub(crate) const LEAD_MS_MAX: u64 = 10_000;

/// The first timestamp of a millisecond.
pub(crate) fn first_of(date_ms: u64) -> u64 {
    date_ms << COUNTER_BITS
}

/// The timestamps of one leader in one term.
#[derive(Debug)]
pub(crate) struct Oracle {
    next: u64,
    /// All timestamps before this one are reserved.
    end: u64,
}

impl Oracle {
    /// For a leader that has applied the first entry of its term. `end` is the end of all earlier
    /// reservations.
    pub(crate) fn new(end: u64) -> Self {
        // 0 means no timestamp.
        let end = end.max(1);
        if planted!(GiveOutAWindowAgain) {
            let next = end.saturating_sub(AHEAD);
            return Self { next, end };
        }
        Self { next: end, end }
    }

    /// Notes that this leader's reservation is applied.
    pub(crate) fn reserved(&mut self, end: u64) {
        self.end = end;
    }

    /// Gives out `count` consecutive timestamps, and returns the first. `None`: more must be
    /// reserved first.
    pub(crate) fn give(&mut self, count: u64, date_ms: u64) -> Option<u64> {
        let first = self.first(date_ms);
        let next = first.checked_add(count).filter(|next| *next <= self.end)?;
        self.next = next;
        Some(first)
    }

    /// The end of the next reservation, for `count` requested timestamps and for those likely to
    /// follow. `None`: enough are left.
    pub(crate) fn wants(&self, count: u64, date_ms: u64) -> Option<u64> {
        let next = self.first(date_ms).saturating_add(count);
        let end = |ahead, step| next.saturating_add(step).max(first_of(date_ms) + ahead);
        (end(AHEAD / 2, STEP / 2) > self.end).then(|| end(AHEAD, STEP))
    }

    fn first(&self, date_ms: u64) -> u64 {
        self.next.max(first_of(date_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_come_from_the_reserved_range_and_follow_the_date() {
        let mut oracle = Oracle::new(7);
        assert_eq!(oracle.give(1, 0), None);
        let end = oracle.wants(10, 0).unwrap();
        oracle.reserved(end);
        assert_eq!(oracle.wants(10, 0), None);
        assert_eq!(oracle.give(10, 0), Some(7));
        assert_eq!(oracle.give(1, 0), Some(17));
        assert_eq!(oracle.give(1, 5), Some(5 << COUNTER_BITS));
        assert_eq!(
            oracle.give(1, 4),
            Some((5 << COUNTER_BITS) + 1),
            "clocks go back"
        );
        assert!(oracle.wants(1, 1_600).is_some(), "half of it is over");
        assert_eq!(oracle.give(1, 4_000), None);
    }

    #[test]
    fn quick_changes_of_leaders_do_not_take_timestamps_away_from_the_date() {
        let mut end = 0;
        for date_ms in (0..100_000).step_by(100) {
            end = Oracle::new(end).wants(1, date_ms).unwrap();
            assert!(end < first_of(date_ms + LEAD_MS_MAX), "at {date_ms}");
        }
    }

    #[test]
    fn the_next_leader_starts_above_all_reserved_timestamps() {
        let mut oracle = Oracle::new(0);
        let end = oracle.wants(1, 1_000).unwrap();
        oracle.reserved(end);
        let mut next = Oracle::new(end);
        next.reserved(next.wants(1, 0).unwrap());
        assert_eq!(next.give(1, 0), Some(end));
    }
}
