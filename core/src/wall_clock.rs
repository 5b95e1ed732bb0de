//! The cluster's wall-clock time, which decides when scheduled jobs are due. Durations use log
//! time.
//!
//! The leader stamps entries with a wall-clock time that never goes back. Its own clock may be
//! wrong, so it polls the other members and uses the time that a majority of clocks has reached.
//! That majority includes a correct clock, unless most are wrong. Until enough members respond, the
//! time advances from the last entry by elapsed time. If it is ahead of the clocks, it runs at half
//! speed until they catch up or an operator resets it.

use std::{cmp::Reverse, collections::BTreeMap};

use conclave_proto::internal::ClockReading;

use crate::{clock::Now, ids::NodeId, planted};

/// The interval between clock polls, once a peer has responded. Clocks drift slowly, so it mainly
/// bounds how late a jump is noticed.
const POLL_INTERVAL_US: u64 = 1_000_000;
/// The interval before the first response. Short, since a new cluster has no wall-clock time until
/// a majority of clocks is known.
const INITIAL_POLL_INTERVAL_US: u64 = 100_000;
/// Slower responses are ignored. A reading can be off by half of its round trip, which must stay
/// below `limits::CLOCK_DIFFERENCE_MS`.
const ROUND_TRIP_US_MAX: u64 = 1_000_000;
/// How long a reading stays valid. It outlasts many lost polls, but the clock of a member that is
/// gone eventually stops counting.
const READING_TTL_US: u64 = 60_000_000;

/// A jump of at least this much is logged, since it makes jobs due.
const JUMP_US: u64 = 60_000_000;

/// A member's view of the cluster's wall-clock time.
#[derive(Debug)]
pub(crate) struct WallClock {
    /// The latest wall-clock time, and the CLOCK_BOOTTIME at which it was read.
    wall_us: u64,
    at_us: u64,
    /// How far each peer's clock is ahead of CLOCK_BOOTTIME, and when that was measured.
    others: BTreeMap<NodeId, (i64, u64)>,
    next_ask_us: u64,
    /// The time is that of an old entry, so a jump forward is no surprise.
    is_resumed: bool,
}

impl WallClock {
    pub(crate) fn new(now: Now) -> Self {
        Self {
            wall_us: 0,
            at_us: now.boot_us,
            others: BTreeMap::new(),
            next_ask_us: 0,
            is_resumed: false,
        }
    }

    /// For a member that starts with a state of this time.
    pub(crate) fn starting_at(wall_ms: u64, now: Now) -> Self {
        let mut clock = Self::new(now);
        clock.resume(wall_ms, now);
        clock
    }

    /// Like [`WallClock::follow`], for an entry that may be old.
    pub(crate) fn resume(&mut self, wall_ms: u64, now: Now) {
        self.follow(wall_ms, now);
        self.is_resumed = true;
    }

    /// Continues from the wall-clock time of the latest entry.
    pub(crate) fn follow(&mut self, wall_ms: u64, now: Now) {
        self.wall_us = wall_ms.saturating_mul(1_000);
        self.at_us = now.boot_us;
        self.is_resumed = false;
    }

    /// Whether the time may lack a period in which this member was down.
    pub(crate) fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// The time last read or followed.
    pub(crate) fn newest_ms(&self) -> u64 {
        self.wall_us / 1_000
    }

    /// Sets the time to what a majority of clocks has reached, even backwards.
    pub(crate) fn accept(&mut self, now: Now, members: usize) -> u64 {
        if let Some(ahead_us) = self.ahead_us(now, members) {
            self.wall_us = now.boot_us.saturating_add_signed(ahead_us);
            self.at_us = now.boot_us;
        }
        self.read(now, members)
    }

    /// Whether the clocks of a majority of `members` are known.
    pub(crate) fn has_majority(&self, now: Now, members: usize) -> bool {
        self.ahead_us(now, members).is_some()
    }

    /// Forgets the clocks of members that no longer count.
    pub(crate) fn retain(&mut self, counts: impl Fn(NodeId) -> bool) {
        self.others.retain(|node, _| counts(*node));
    }

    /// A new cluster has no wall-clock time until a majority of clocks is known.
    fn is_known(&self) -> bool {
        self.wall_us > JUMP_US
    }

    /// How far each known clock is ahead of the cluster's time, in milliseconds.
    pub(crate) fn clocks(&self, own: NodeId, now: Now) -> Vec<(NodeId, i64)> {
        if !self.is_known() {
            return Vec::new();
        }
        let ahead_us = self.wall_us.cast_signed() - self.at_us.cast_signed();
        let own = (own, self::ahead_us(now.date_ms, now.boot_us));
        let others = self.fresh(now).map(|(id, clock_us)| (*id, clock_us));
        let clocks = others.chain([own]);
        let mut clocks: Vec<_> = clocks
            .map(|(id, clock_us)| (id, clock_us.saturating_sub(ahead_us) / 1_000))
            .collect();
        clocks.sort_unstable();
        clocks
    }

    /// The clocks of the members that responded recently.
    fn fresh(&self, now: Now) -> impl Iterator<Item = (&NodeId, i64)> {
        let is_fresh = move |since_us: u64| now.boot_us < since_us + READING_TTL_US;
        let others = self.others.iter();
        others.filter_map(move |(id, (ahead_us, since_us))| {
            is_fresh(*since_us).then_some((id, *ahead_us))
        })
    }

    /// The wall-clock time for the next entry, in a cluster of `members`.
    pub(crate) fn read(&mut self, now: Now, members: usize) -> u64 {
        let elapsed_us = now.boot_us.saturating_sub(self.at_us);
        let goes_on_us = self.wall_us.saturating_add(elapsed_us);
        let clocks_us = self
            .ahead_us(now, members)
            .map(|ahead_us| now.boot_us.saturating_add_signed(ahead_us));
        let is_steady = self.is_known() && !self.is_resumed;
        self.is_resumed &= clocks_us.is_none();
        if is_steady && clocks_us.is_some_and(|it| it > goes_on_us + JUMP_US) {
            let ahead_s = clocks_us.unwrap_or_default().abs_diff(goes_on_us) / 1_000_000;
            tracing::warn!(ahead_s, "cluster time jumps forward to match most clocks");
        }
        self.wall_us = match clocks_us {
            Some(clocks_us) if clocks_us >= goes_on_us => clocks_us,
            Some(_) => self.wall_us.saturating_add(elapsed_us / 2),
            None => goes_on_us,
        };
        self.at_us = now.boot_us;
        self.wall_us / 1_000
    }

    /// The largest offset from CLOCK_BOOTTIME that a majority of clocks has reached.
    fn ahead_us(&self, now: Now, members: usize) -> Option<i64> {
        let mut clocks: Vec<i64> = self.fresh(now).map(|(_, ahead_us)| ahead_us).collect();
        clocks.push(ahead_us(now.date_ms, now.boot_us));
        clocks.sort_unstable_by_key(|ahead_us| Reverse(*ahead_us));
        if planted!(BelieveTheClockThatIsAhead) {
            return clocks.first().copied();
        }
        clocks.get(members / 2).copied()
    }

    /// The request for the other members' clocks, if one is due.
    pub(crate) fn ask(&mut self, now: Now) -> Option<ClockReading> {
        if now.boot_us < self.next_ask_us {
            return None;
        }
        let is_known = !self.others.is_empty();
        self.next_ask_us = now.boot_us
            + if is_known {
                POLL_INTERVAL_US
            } else {
                INITIAL_POLL_INTERVAL_US
            };
        Some(ClockReading {
            asked_us: now.boot_us,
            date_ms: 0,
        })
    }

    /// Responds to a peer's clock request, or records its response.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        reading: ClockReading,
        now: Now,
    ) -> Option<ClockReading> {
        let ClockReading { asked_us, date_ms } = reading;
        if date_ms == 0 {
            return Some(ClockReading {
                asked_us,
                date_ms: now.date_ms.max(1),
            });
        }
        // The response may be late or meant for an earlier process.
        let took_us = now.boot_us.checked_sub(asked_us);
        if let Some(took_us) = took_us.filter(|took_us| *took_us <= ROUND_TRIP_US_MAX) {
            let ahead_us = ahead_us(date_ms, asked_us + took_us / 2);
            self.others.insert(from, (ahead_us, now.boot_us));
        }
        None
    }
}

fn ahead_us(wall_ms: u64, boot_us: u64) -> i64 {
    let wall_us = i64::try_from(wall_ms.saturating_mul(1_000)).unwrap_or(i64::MAX);
    wall_us.saturating_sub_unsigned(boot_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: u64 = 365 * 24 * 60 * 60 * 1_000;

    /// The time `boot_ms` after boot, on a host whose clock is off by `wrong_ms`.
    fn at(boot_ms: u64, wrong_ms: i64) -> Now {
        Now {
            boot_us: boot_ms * 1_000,
            date_ms: (YEAR_MS + boot_ms).saturating_add_signed(wrong_ms),
        }
    }

    fn hear(wall_clock: &mut WallClock, from: u64, boot_ms: u64, wrong_ms: i64) {
        let now = at(boot_ms, 0);
        let reading = ClockReading {
            asked_us: now.boot_us,
            date_ms: at(boot_ms, wrong_ms).date_ms,
        };
        assert_eq!(wall_clock.receive(NodeId(from), reading, now), None);
    }

    #[test]
    fn a_single_wrong_clock_is_ignored() {
        for wrong_ms in [0, 5_000_000, -5_000_000] {
            let mut wall_clock = WallClock::new(at(0, wrong_ms));
            wall_clock.follow(YEAR_MS, at(0, wrong_ms));
            assert_eq!(
                wall_clock.read(at(10, wrong_ms), 3),
                YEAR_MS + 10,
                "nobody answered"
            );
            hear(&mut wall_clock, 2, 20, 0);
            hear(&mut wall_clock, 3, 20, 0);
            assert_eq!(wall_clock.read(at(30, wrong_ms), 3), YEAR_MS + 30);
        }
    }

    #[test]
    fn time_catches_up_after_an_outage_once_two_clocks_agree() {
        let mut wall_clock = WallClock::new(at(0, 0));
        wall_clock.follow(YEAR_MS / 2, at(0, 0));
        assert_eq!(wall_clock.read(at(10, 0), 3), YEAR_MS / 2 + 10);
        hear(&mut wall_clock, 2, 20, 0);
        assert_eq!(wall_clock.read(at(20, 0), 3), YEAR_MS + 20);
    }

    #[test]
    fn two_wrong_clocks_of_five_are_ignored_while_two_are_unknown() {
        let mut wall_clock = WallClock::new(at(0, 0));
        wall_clock.follow(YEAR_MS, at(0, 0));
        hear(&mut wall_clock, 2, 0, 5_000_000);
        assert_eq!(wall_clock.read(at(10, 0), 5), YEAR_MS + 10);
        hear(&mut wall_clock, 3, 10, 5_000_000);
        assert_eq!(wall_clock.read(at(20, 0), 5), YEAR_MS + 20);
    }

    #[test]
    fn the_earlier_of_two_clocks_counts_and_a_sole_member_uses_its_own() {
        let mut wall_clock = WallClock::new(at(0, 0));
        wall_clock.follow(YEAR_MS, at(0, 0));
        hear(&mut wall_clock, 2, 0, 5_000_000);
        assert_eq!(wall_clock.read(at(10, 0), 3), YEAR_MS + 10);
        let mut alone = WallClock::new(at(0, 0));
        assert_eq!(
            alone.clocks(NodeId(1), at(0, 0)),
            [],
            "there is no date yet"
        );
        assert_eq!(alone.read(at(10, 0), 1), YEAR_MS + 10);
    }

    #[test]
    fn the_offset_of_each_clock_is_reported_and_the_majority_can_be_accepted() {
        let mut wall_clock = WallClock::new(at(0, 0));
        wall_clock.follow(YEAR_MS + 9_000, at(0, 0));
        hear(&mut wall_clock, 2, 0, 0);
        hear(&mut wall_clock, 3, 0, 10_000);
        let clocks = [(1, -9_000), (2, -9_000), (3, 1_000)].map(|(id, ms)| (NodeId(id), ms));
        assert_eq!(wall_clock.clocks(NodeId(1), at(0, 0)), clocks);
        assert_eq!(wall_clock.accept(at(10, 0), 3), YEAR_MS + 10);
        assert_eq!(wall_clock.read(at(20, 0), 3), YEAR_MS + 20);
        let clocks = [(1, 0), (2, 0), (3, 10_000)].map(|(id, ms)| (NodeId(id), ms));
        assert_eq!(wall_clock.clocks(NodeId(1), at(20, 0)), clocks);
    }

    #[test]
    fn time_ahead_of_the_clocks_slows_down_and_never_goes_back() {
        let mut wall_clock = WallClock::new(at(0, 0));
        wall_clock.follow(YEAR_MS + 100, at(0, 0));
        assert_eq!(wall_clock.read(at(100, 0), 1), YEAR_MS + 150);
        assert_eq!(wall_clock.read(at(200, 0), 1), YEAR_MS + 200);
        assert_eq!(wall_clock.read(at(300, 0), 1), YEAR_MS + 300);
    }

    #[test]
    fn slow_and_outdated_clock_readings_are_ignored() {
        let mut wall_clock = WallClock::new(at(0, 0));
        wall_clock.follow(YEAR_MS, at(0, 0));
        let late = ClockReading {
            asked_us: 0,
            date_ms: YEAR_MS,
        };
        wall_clock.receive(NodeId(2), late, at(5_000, 0));
        assert_eq!(wall_clock.read(at(5_000, 3_000), 3), YEAR_MS + 5_000);
        hear(&mut wall_clock, 2, 5_000, 9_000);
        assert_eq!(wall_clock.read(at(5_001, 9_000), 3), YEAR_MS + 14_001);
        let later_ms = 5_001 + READING_TTL_US / 1_000;
        assert_eq!(
            wall_clock.read(at(later_ms, 0), 3),
            YEAR_MS + later_ms + 9_000
        );
    }
}
