//! The member's health: the conditions of its disk that other threads ask the node about.
//!
//! Some readers need several conditions that fit together. For example, a page of metrics shows both
//! whether the disk is slow and whether writes are postponed. Others need a read to be cheap, since
//! every put of jobs asks whether it should wait.
//!
//! **The whole [`Health`] is therefore stored in one atomic byte.** A read takes no lock, and returns
//! all conditions as they were published at one moment. Only the node's thread writes the byte, and
//! only if a condition has changed. A hang of that thread itself therefore does not show here.

use std::sync::atomic::{AtomicU8, Ordering};

const DISK_SLOW: u8 = 1 << 0;
const STALLED: u8 = 1 << 1;
const POSTPONES_WRITES: u8 = 1 << 2;
const CHECKPOINT_OVERDUE: u8 = 1 << 3;
const HOLDS_BACK_JOBS: u8 = 1 << 4;

/// What impairs a member, as of its last event loop iteration. By default, nothing does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Log syncs have been slow for several seconds of writing.
    pub is_disk_slow: bool,
    /// The member has applied none of its committed entries for two election timeouts.
    pub is_stalled: bool,
    /// The last checkpoint has failed, or a pack or a merge of packs waits for space.
    pub postpones_writes: bool,
    /// The checkpoint in progress is much slower than the log grows.
    pub is_checkpoint_overdue: bool,
    /// New jobs should wait until earlier ones are on disk.
    pub holds_back_jobs: bool,
}

impl Health {
    fn to_bits(self) -> u8 {
        let bit = |is_set: bool, mask: u8| if is_set { mask } else { 0 };
        bit(self.is_disk_slow, DISK_SLOW)
            | bit(self.is_stalled, STALLED)
            | bit(self.postpones_writes, POSTPONES_WRITES)
            | bit(self.is_checkpoint_overdue, CHECKPOINT_OVERDUE)
            | bit(self.holds_back_jobs, HOLDS_BACK_JOBS)
    }

    fn from_bits(bits: u8) -> Self {
        Self {
            is_disk_slow: bits & DISK_SLOW != 0,
            is_stalled: bits & STALLED != 0,
            postpones_writes: bits & POSTPONES_WRITES != 0,
            is_checkpoint_overdue: bits & CHECKPOINT_OVERDUE != 0,
            holds_back_jobs: bits & HOLDS_BACK_JOBS != 0,
        }
    }
}

/// The published [`Health`].
#[derive(Debug, Default)]
pub(super) struct AtomicHealth(AtomicU8);

impl AtomicHealth {
    pub(super) fn load(&self) -> Health {
        Health::from_bits(self.0.load(Ordering::Relaxed))
    }

    /// Changes some conditions, and returns the health before. Only for the node's thread: a second
    /// writer could undo a change.
    pub(super) fn update(&self, change: impl FnOnce(&mut Health)) -> Health {
        let before = self.load();
        let mut health = before;
        change(&mut health);
        if health != before {
            self.0.store(health.to_bits(), Ordering::Relaxed);
        }
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_is_set_and_cleared_without_changing_the_others() {
        let conditions: [fn(&mut Health) -> &mut bool; 5] = [
            |it| &mut it.is_disk_slow,
            |it| &mut it.is_stalled,
            |it| &mut it.postpones_writes,
            |it| &mut it.is_checkpoint_overdue,
            |it| &mut it.holds_back_jobs,
        ];
        let published = AtomicHealth::default();
        let mut expected = Health::default();
        for is_set in [true, false] {
            for condition in conditions {
                *condition(&mut expected) = is_set;
                published.update(|health| *condition(health) = is_set);
                assert_eq!(published.load(), expected);
            }
        }
    }
}
