//! The threshold that decides whether a consumer may grow, and its exceptions for follow-up jobs.

use super::DiskRoom;
use crate::planted;

/// A consumer is small up to 1/n of the space. Follow-up jobs have about 1/32 of it beyond the
/// ceiling, so a few stages of a pipeline fit there. Changing it needs a new apply version.
const PARTS_SMALL: u64 = 128;

/// The limits for one resource, and its use before a command. In all methods, `total` is what the
/// whole command adds to that use.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub(super) used: u64,
    pub(super) ceiling: u64,
    pub(super) follow_ups: u64,
    /// The limit even for follow-up jobs that add little to a small queue. No disk lowers it.
    pub(super) hard_limit: u64,
    /// While some disk is beyond the mark for follow-up jobs, they may go only to a queue below this
    /// size, usually 4 MiB. That is enough for a pipeline's next stage if it has workers. Otherwise 0.
    pub(super) stage: u64,
    pub(super) factor: u64,
}

impl Room {
    /// The factor of the threshold in `admits`, with which a sole consumer stops at 88% of the
    /// ceiling. A higher one would leave less to other queues, and a lower one more unused.
    /// Changing it needs a new apply version.
    pub(super) const STATE_FACTOR: u64 = 64;
    /// The factor for payloads, with which a sole consumer stops at 15/16 of their limit. Keys and
    /// locks take none of that space, so less is left free. Changing it needs a new apply version.
    const PAYLOADS_FACTOR: u64 = 256;

    /// The room for payloads below this limit, with nothing more for follow-up jobs.
    #[inline]
    pub(super) fn of_payloads(limit: DiskRoom) -> Self {
        Self {
            used: limit.used_bytes(),
            ceiling: limit.limit_bytes(),
            follow_ups: limit.limit_bytes(),
            hard_limit: u64::MAX,
            stage: 0,
            factor: Self::PAYLOADS_FACTOR,
        }
    }

    /// Whether a consumer of `size` bytes may `gain` more. With the room that the command leaves,
    /// it may reach `max(room, factor * room² / ceiling)`.
    #[inline]
    pub fn admits(&self, size: u64, gain: i64, total: i64) -> bool {
        let size = planted!(StopAllQueues, self.used, size).saturating_add_signed(gain);
        let room = self.ceiling.saturating_sub(self.after(total));
        gain <= 0
            || size <= room
            || u128::from(size) * u128::from(self.ceiling)
                <= u128::from(room).pow(2).saturating_mul(self.factor.into())
    }

    /// Whether a consumer is so small that follow-up jobs may pass its threshold.
    pub fn is_small(&self, size: u64) -> bool {
        match self.stage {
            0 => size <= self.follow_ups.max(self.used) / PARTS_SMALL,
            stage => size < stage,
        }
    }

    /// Whether some disk is so full that only small consumers may write to it.
    pub fn is_only_for_small(&self) -> bool {
        self.stage != 0
    }

    /// Whether the command stays below the mark of follow-up jobs.
    pub fn admits_follow_ups(&self, total: i64) -> bool {
        self.after(total) <= self.follow_ups
    }

    /// Whether it leaves at least half of the locks' share.
    pub fn admits_moves(&self, total: i64) -> bool {
        self.after(total) <= self.hard_limit
    }

    fn after(&self, total: i64) -> u64 {
        self.used.saturating_add_signed(total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn empty(ceiling: u64, factor: u64) -> Room {
        Room {
            used: 0,
            ceiling,
            follow_ups: ceiling,
            hard_limit: ceiling,
            stage: 0,
            factor,
        }
    }

    /// Lets a new consumer grow until it is stopped, and returns the room in MiB.
    fn run_away(room: &mut Room) -> u64 {
        let before = room.used;
        while room.admits(room.used - before, 1 << 14, 1 << 14) {
            room.used += 1 << 14;
        }
        (room.ceiling - room.used + MIB / 2) / MIB
    }

    #[test]
    fn each_runaway_leaves_room_for_the_next() {
        let mut room = empty(1_920 * MIB, Room::STATE_FACTOR);
        assert_eq!([(); 4].map(|()| run_away(&mut room)), [225, 69, 33, 16]);
        assert_eq!(run_away(&mut empty(1_600 * MIB, Room::PAYLOADS_FACTOR)), 97);
    }

    #[test]
    fn a_large_consumer_grows_beside_a_larger_one() {
        let mut room = empty(1_920 * MIB, Room::STATE_FACTOR);
        room.used = 820 * MIB;
        run_away(&mut room);
        assert!(room.admits(820 * MIB, 1_000, 1_000));
    }

    #[test]
    fn extreme_ceilings_do_not_overflow() {
        assert!(empty(u64::MAX, Room::PAYLOADS_FACTOR).admits(u64::MAX, 1, 1));
        let none = empty(1, Room::STATE_FACTOR);
        assert!(!none.admits(0, 1, 1) && none.admits(MIB, 0, 1));
    }
}
