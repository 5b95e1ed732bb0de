//! Moves leadership away from a slow disk, which delays every write and read in the cluster.
//!
//! Followers report how long their syncs take. Their acknowledgements cannot show it, since those
//! outside the fastest quorum are delayed on purpose.

use std::{collections::BTreeMap, mem};

use conclave_proto::internal::{SyncTime, peer_message::Message};

use super::Replica;
use crate::{
    ids::{Index, NodeId},
    limits,
    machine::Machine,
    planted,
};

/// The period over which sync times are averaged.
const WINDOW_US: u64 = 1_000_000;
/// A disk is slow after this many slow windows in a row, not counting those without syncs.
const SLOW_WINDOWS: u32 = 4;
/// After this long without a sync, nothing is known about the disk.
const FORGET_AFTER_US: u64 = 60_000_000;
/// A successor's syncs must be this many times faster.
const FASTER_TIMES: u64 = 4;
/// The delay between two transfers by one member, in case leading is what makes a disk slow.
const COOLDOWN_US: u64 = 30_000_000;
/// How often the warning is repeated.
const WARN_EVERY_US: u64 = 60_000_000;

/// This member's sync times, and those that its followers report.
#[derive(Debug, Default)]
pub(super) struct SyncTimes {
    window: Window,
    /// The result of the last window.
    recent_us: u64,
    slow_windows: u32,
    forget_us: u64,
    /// The commit index at the end of the last window.
    committed: Index,
    /// Each follower's latest report since the windows before the slow ones.
    followers: BTreeMap<NodeId, u64>,
    next_transfer_us: u64,
    next_warning_us: u64,
}

#[derive(Debug, Default)]
struct Window {
    /// When it ends; `None` before its first sync.
    ends_us: Option<u64>,
    sum_us: u128,
    sum_of_squares: u128,
}

impl Window {
    /// The mean, weighted by duration: the sync time that a write is likely to meet. A plain mean
    /// would hide a disk that stalls on some of its syncs.
    fn typical_us(&self) -> u64 {
        let typical = self.sum_of_squares.checked_div(self.sum_us).unwrap_or(0);
        u64::try_from(typical).unwrap_or(u64::MAX)
    }
}

impl SyncTimes {
    /// Returns whether a window has ended.
    fn close_window(&mut self, now_us: u64) -> bool {
        if now_us >= self.forget_us {
            self.slow_windows = 0;
        }
        if self.window.ends_us.is_none_or(|ends_us| now_us < ends_us) {
            return false;
        }
        self.forget_us = now_us + FORGET_AFTER_US;
        self.recent_us = mem::take(&mut self.window).typical_us();
        if self.recent_us >= limits::SLOW_SYNC_US {
            self.slow_windows = self.slow_windows.saturating_add(1);
        } else {
            self.slow_windows = 0;
            self.followers.clear();
        }
        true
    }

    fn is_slow(&self) -> bool {
        self.slow_windows >= SLOW_WINDOWS
    }

    pub(super) fn receive(&mut self, from: NodeId, report: SyncTime) {
        self.followers.insert(from, report.typical_us);
    }
}

impl<M: Machine> Replica<M> {
    /// Reports how long the driver took to write and sync some batches.
    pub fn sync_took(&mut self, took_us: u64) {
        let window = &mut self.sync_times.window;
        window.ends_us.get_or_insert(self.now.boot_us + WINDOW_US);
        window.sum_us += u128::from(took_us);
        window.sum_of_squares += u128::from(took_us).pow(2);
    }

    /// Whether this member's syncs have been slow for several seconds of writing.
    pub fn is_disk_slow(&self) -> bool {
        self.sync_times.is_slow()
    }

    /// Reports this member's sync times to the leader, or acts on them as the leader.
    pub(super) fn check_disk(&mut self) {
        let was_slow = self.is_disk_slow();
        if !self.sync_times.close_window(self.now.boot_us) {
            return;
        }
        let committed = mem::replace(&mut self.sync_times.committed, self.consensus.committed());
        match self.consensus.leader() {
            Some(_) if self.leadership.is_some() => self.leave_slow_disk(committed),
            Some(leader) => self.report_sync_time(leader, committed),
            None => {}
        }
        self.log_disk(was_slow);
    }

    fn report_sync_time(&mut self, leader: NodeId, committed: Index) {
        // A member whose state lags would serve nothing for a while, however fast its disk is.
        let typical_us = match self.is_behind() || self.state.applied() < committed {
            true => u64::MAX,
            false => self.sync_times.recent_us,
        };
        (self.outbox).send(leader, Message::SyncTime(SyncTime { typical_us }));
    }

    /// A successor must have the entries up to `committed`, since a transfer blocks all writes
    /// until it has caught up.
    fn leave_slow_disk(&mut self, committed: Index) {
        let times = &self.sync_times;
        if !times.is_slow() || self.now.boot_us < times.next_transfer_us {
            return;
        }
        let is_fit = |(id, typical_us): &(&NodeId, &u64)| {
            **typical_us <= times.recent_us / FASTER_TIMES
                && self.roster().is_voter(**id)
                && self.consensus.matched(**id) >= committed
        };
        let fastest = times.followers.iter().filter(is_fit).min_by_key(|it| it.1);
        let Some((&to, &their_us)) = fastest.filter(|_| !planted!(IgnoreASlowDisk)) else {
            return;
        };
        tracing::warn!(
            %to,
            sync_ms = times.recent_us / 1_000,
            their_sync_ms = their_us / 1_000,
            "this leader's disk is slow; transferring leadership to a member with a faster one"
        );
        self.sync_times.next_transfer_us = self.now.boot_us + COOLDOWN_US;
        self.leave_to(to);
    }

    fn log_disk(&mut self, was_slow: bool) {
        let times = &mut self.sync_times;
        let sync_ms = times.recent_us / 1_000;
        if times.is_slow() && self.now.boot_us >= times.next_warning_us {
            times.next_warning_us = self.now.boot_us + WARN_EVERY_US;
            let is_leader = self.leadership.is_some();
            tracing::warn!(sync_ms, is_leader, "the disk is slow to sync the log");
        } else if was_slow && !times.is_slow() {
            tracing::info!(sync_ms, "the disk is fast again");
        }
    }
}
