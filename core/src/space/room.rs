//! The threshold that stops the largest queue first as space runs out.
//!
//! If all queues could grow up to one common ceiling, a queue without workers would take all the
//! space, and healthy queues would stop with it. A fixed share for each queue would waste most of
//! the space when there is only one. So the size that a *consumer*, such as a queue, may reach
//! depends on the *room*, which is the space that is still left below the ceiling:
//!
//! ```text
//! size <= max(room, 64 × room² / ceiling)
//! ```
//!
//! With a ceiling of 1,920 MiB, three queues that lose their workers one after the other stop like
//! this:
//!
//! | queue | stops at | room left | room left if the rule were `size <= 8 × room` |
//! |---|---|---|---|
//! | first | 1,695 MiB | 225 MiB | 213 MiB |
//! | second | 157 MiB | 69 MiB | 24 MiB |
//! | third | 36 MiB | 33 MiB | 3 MiB |
//!
//! The last column shows why the threshold is quadratic. A stuck queue never returns its space, so
//! under a linear rule each one would take 8/9 of what is left. Here the multiple of the room falls
//! with the room, down to 1. The first queue can use most of the space, and later ones still leave
//! some for healthy queues.
//!
//! Follow-up jobs may exceed the threshold, since a full pipeline could otherwise never drain.
//! [`Room`] has their limits too, and `primitives/src/queue/space/follow_ups.rs` has the rule that
//! uses them.

use super::DiskRoom;
use crate::planted;

/// A consumer is small up to 1/n of the space. Follow-up jobs may use about 1/32 of the space
/// beyond the ceiling, so a few small queues of a pipeline fit there. Changing it needs a new apply
/// version.
const SMALL_CONSUMER_DIVISOR: u64 = 128;

/// The limits for one resource, either the state or the payloads, and its use before a command. In
/// all methods, `total` is what the whole command adds to that use.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub(super) used: u64,
    pub(super) ceiling: u64,
    /// The mark for follow-up jobs.
    pub(super) follow_ups: u64,
    /// The limit even for follow-up jobs that add little to a small queue. No disk lowers it.
    pub(super) hard_limit: u64,
    /// While some disk is beyond the mark for follow-up jobs, only a queue below this size counts
    /// as small. It is usually 4 MiB, which is enough for a pipeline's next queue if that has
    /// workers. 0 while all disks have room for follow-up jobs.
    pub(super) small_below: u64,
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
            small_below: 0,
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
        match self.small_below {
            0 => size <= self.follow_ups.max(self.used) / SMALL_CONSUMER_DIVISOR,
            small_below => size < small_below,
        }
    }

    /// Whether some disk is so full that only small consumers may write to it.
    pub fn is_only_for_small(&self) -> bool {
        self.small_below != 0
    }

    /// Whether the command stays below the mark of follow-up jobs.
    pub fn admits_follow_ups(&self, total: i64) -> bool {
        self.after(total) <= self.follow_ups
    }

    /// Whether the command stays below the limit for moving jobs along a pipeline.
    ///
    /// A worker *moves* a job when it finishes the job and enqueues a follow-up job of about the
    /// same size. A move to a small queue may exceed even the mark for follow-up jobs, but must
    /// leave half of the space that locks have beyond the quota.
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
            small_below: 0,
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
