//! Estimates the fixed latency of the members' syncs: how long an fsync takes however little it
//! writes.
//!
//! The window for bulk data shrinks when commands are delayed by more than 50 ms, which it takes
//! for a sign of a saturated link (see `flow/limit.rs`). But a command also waits for up to four
//! syncs. On disks that need 100 ms for each, the window would shrink to its minimum of 32 KiB and
//! throttle producers, although that makes no sync faster. So the window is [told this
//! latency](crate::flow::Window::allow_for_syncs), and tolerates it.
//!
//! Only a small sync measures the latency directly. A large one may be slow because the disk lacks
//! bandwidth, and then the window should shrink. So each sync only gives bounds. If 100 KB take
//! 30 ms, the latency is at most 30 ms. It is at least 20 ms, since even a slow disk writes 100 KB
//! in 10 ms.
//!
//! Each member keeps its estimate within the bounds from its latest second of syncs. Within those
//! bounds the estimate decays, so an estimate that is too high does not last. If it gets too low,
//! the window shrinks, and the smaller syncs raise it again. The members exchange their estimates,
//! and the window uses the voters' median.

use std::collections::BTreeMap;

use crate::{ids::NodeId, roster::Roster};

/// Disks are assumed to write at least 10 MB per second. The figure is low on purpose: on a disk
/// that is slower than assumed, a lack of bandwidth is mistaken for latency, and lets the window
/// grow.
const BYTES_PER_US_MIN: u64 = 10;
/// A sync of more bytes gives no lower bound. Otherwise, on a disk below the assumed bandwidth,
/// larger syncs would raise the estimate, which would allow yet larger syncs.
const PROOF_BYTES_MAX: u64 = 1 << 20;
/// The estimate loses 1/n per second of writing, and so halves in about 45 s. A busy member has no
/// small syncs to renew it, so a faster decay would shrink its window every few seconds.
const DECAYS_BY: u64 = 64;

/// The latency of each member's disk.
#[derive(Debug, Default)]
pub(super) struct Latencies {
    own_us: u64,
    others: BTreeMap<NodeId, u64>,
    majority_us: u64,
}

/// The part of a sync's time that writing this many bytes cannot explain.
pub(super) fn unexplained_us(took_us: u64, bytes: u64) -> u64 {
    if bytes <= PROOF_BYTES_MAX {
        took_us.saturating_sub(bytes / BYTES_PER_US_MIN)
    } else {
        0
    }
}

impl Latencies {
    /// Updates this member's estimate with the bounds from one second of syncs, and returns it.
    pub(super) fn update_own(&mut self, at_least_us: u64, at_most_us: u64) -> u64 {
        let decayed_us = self.own_us - self.own_us / DECAYS_BY;
        self.own_us = decayed_us.max(at_least_us).min(at_most_us);
        self.own_us
    }

    pub(super) fn receive(&mut self, from: NodeId, latency_us: u64) {
        self.others.insert(from, latency_us);
    }

    /// Finds the latency of the fastest majority. One slow disk must not enlarge the window, since
    /// that would lengthen the queues on the others' links. A silent member counts as 0.
    pub(super) fn update(&mut self, roster: &Roster, own: NodeId) {
        let latency_us = |id| {
            if id == own {
                self.own_us
            } else {
                self.others.get(&id).copied().unwrap_or(0)
            }
        };
        let mut all = Vec::from_iter(roster.voters().map(latency_us));
        all.sort_unstable();
        self.majority_us = all.get(all.len() / 2).copied().unwrap_or(0);
    }

    pub(super) fn majority_us(&self) -> u64 {
        self.majority_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(latencies: &mut Latencies, took_ms: u64, bytes: u64) -> u64 {
        let took_us = took_ms * 1_000;
        latencies.update_own(unexplained_us(took_us, bytes), took_us) / 1_000
    }

    #[test]
    fn small_syncs_set_the_estimate_and_large_ones_only_lower_it() {
        let mut own = Latencies::default();
        assert_eq!(after(&mut own, 200, 4_000_000), 0);
        assert_eq!(after(&mut own, 100, 20_000), 98);
        assert_eq!(after(&mut own, 200, 4_000_000), 96);
        assert_eq!(after(&mut own, 30, 4_000_000), 30);
        assert_eq!(after(&mut own, 100, 300_000), 70);
    }

    #[test]
    fn one_slow_disk_does_not_count() {
        let (mut all, roster) = (Latencies::default(), Roster::of_voters((1..=3).map(NodeId)));
        after(&mut all, 100, 0);
        all.update(&roster, NodeId(1));
        assert_eq!(all.majority_us(), 0);
        all.receive(NodeId(3), 70_000);
        all.update(&roster, NodeId(1));
        assert_eq!(all.majority_us(), 70_000);
    }
}
