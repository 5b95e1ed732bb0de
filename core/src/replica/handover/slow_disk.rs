//! Moves leadership away from a slow disk, which delays every write and read in the cluster.
//!
//! Members report how long their syncs take. Acknowledgements cannot show it, since those
//! outside the fastest quorum are delayed on purpose.

use std::{collections::BTreeMap, mem};

use conclave_proto::internal::{SyncTime, peer_message::Message};

use super::latency::{self, Latencies};
use crate::{
    ids::{Index, NodeId},
    limits,
    machine::Machine,
    planted,
    replica::base::Base,
};

/// The period over which sync times are averaged: long enough for several syncs of a slow disk, and
/// short enough to react within seconds.
const WINDOW_US: u64 = 1_000_000;
/// A disk is slow after this many slow windows in a row, not counting those without syncs. A brief
/// stall is not worth a change of leader.
const SLOW_WINDOWS: u32 = 4;
/// After this long without a sync, nothing is known about the disk. It keeps the verdict between
/// occasional writes, but not for a disk that may long have recovered.
const FORGET_AFTER_US: u64 = 60_000_000;
/// A successor's syncs must be this many times faster, so that leadership does not move among disks
/// that are all about as slow.
const FASTER_TIMES: u64 = 4;
/// The delay between two transfers by one member, in case leading is what makes a disk slow.
const COOLDOWN_US: u64 = 30_000_000;
/// How often the warning is repeated, so that it stays in recent logs without flooding them.
const WARN_EVERY_US: u64 = 60_000_000;

/// This member's sync times, and those that its followers report.
#[derive(Debug, Default)]
pub(crate) struct SyncTimes {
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
    latencies: Latencies,
}

#[derive(Debug, Default)]
struct Window {
    /// When it ends; `None` before its first sync.
    ends_us: Option<u64>,
    sum_us: u128,
    sum_of_squares: u128,
    /// Like that, with one factor reduced to the [unexplained](latency::unexplained_us) time.
    sum_of_unexplained: u128,
}

impl Window {
    /// The mean, weighted by duration: the sync time that a write is likely to meet. A plain mean
    /// would hide a disk that stalls on some of its syncs.
    fn typical_us(&self) -> u64 {
        self.mean(self.sum_of_squares)
    }

    fn mean(&self, weighted_sum: u128) -> u64 {
        let mean = weighted_sum.checked_div(self.sum_us).unwrap_or(0);
        u64::try_from(mean).unwrap_or(u64::MAX)
    }
}

impl SyncTimes {
    /// If a window has ended, returns the disk's latency.
    fn close_window(&mut self, now_us: u64) -> Option<u64> {
        if now_us >= self.forget_us {
            self.slow_windows = 0;
        }
        if self.window.ends_us.is_none_or(|ends_us| now_us < ends_us) {
            return None;
        }
        self.forget_us = now_us + FORGET_AFTER_US;
        let window = mem::take(&mut self.window);
        self.recent_us = window.typical_us();
        if self.recent_us >= limits::SLOW_SYNC_US {
            self.slow_windows = self.slow_windows.saturating_add(1);
        } else {
            self.slow_windows = 0;
            self.followers.clear();
        }
        let unexplained_us = window.mean(window.sum_of_unexplained);
        Some(self.latencies.update_own(unexplained_us, self.recent_us))
    }

    /// How long a majority takes to sync even a small write.
    pub(crate) fn latency_us(&self) -> u64 {
        self.latencies.majority_us()
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.slow_windows >= SLOW_WINDOWS
    }

    pub(crate) fn receive(&mut self, from: NodeId, report: SyncTime) {
        self.followers.insert(from, report.typical_us);
        self.latencies.receive(from, report.latency_us);
    }

    pub(crate) fn record(&mut self, took_us: u64, bytes: u64, now_us: u64) {
        self.window.ends_us.get_or_insert(now_us + WINDOW_US);
        self.window.sum_us += u128::from(took_us);
        self.window.sum_of_squares += u128::from(took_us).pow(2);
        let unexplained_us = latency::unexplained_us(took_us, bytes);
        self.window.sum_of_unexplained += u128::from(took_us) * u128::from(unexplained_us);
    }

    /// Reports this member's sync times to the others. The leader returns a member to hand over to.
    pub(super) fn tick<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leads: bool,
        is_behind: bool,
    ) -> Option<NodeId> {
        let was_slow = self.is_slow();
        let latency_us = self.close_window(base.now.boot_us);
        self.latencies.update(base.roster(), base.config.node);
        let latency_us = latency_us?;
        let committed = mem::replace(&mut self.committed, base.consensus.committed());
        // A member whose state lags would serve nothing for a while, however fast its disk is.
        let lags = is_behind || base.state.applied() < committed;
        let typical_us = if lags { u64::MAX } else { self.recent_us };
        base.broadcast(&Message::SyncTime(SyncTime {
            typical_us,
            latency_us,
        }));
        let successor = leads
            .then(|| self.choose_successor(base, committed))
            .flatten();
        self.log(was_slow, leads, base.now.boot_us);
        successor
    }

    /// A successor must have the entries up to `committed`, since a transfer blocks all writes
    /// until it has caught up.
    fn choose_successor<M: Machine>(&mut self, base: &Base<M>, committed: Index) -> Option<NodeId> {
        if !self.is_slow() || base.now.boot_us < self.next_transfer_us {
            return None;
        }
        let is_fit = |(id, typical_us): &(&NodeId, &u64)| {
            **typical_us <= self.recent_us / FASTER_TIMES
                && base.roster().is_voter(**id)
                && base.consensus.matched(**id) >= committed
        };
        let fastest = self.followers.iter().filter(is_fit).min_by_key(|it| it.1);
        let (&to, &their_us) = fastest.filter(|_| !planted!(IgnoreASlowDisk))?;
        tracing::warn!(
            %to,
            sync_ms = self.recent_us / 1_000,
            their_sync_ms = their_us / 1_000,
            "this leader's disk is slow; transferring leadership to a member with a faster one"
        );
        self.next_transfer_us = base.now.boot_us + COOLDOWN_US;
        Some(to)
    }

    fn log(&mut self, was_slow: bool, is_leader: bool, now_us: u64) {
        let sync_ms = self.recent_us / 1_000;
        if self.is_slow() && now_us >= self.next_warning_us {
            self.next_warning_us = now_us + WARN_EVERY_US;
            tracing::warn!(sync_ms, is_leader, "the disk is slow to sync the log");
        } else if was_slow && !self.is_slow() {
            tracing::info!(sync_ms, "the disk is fast again");
        }
    }
}
