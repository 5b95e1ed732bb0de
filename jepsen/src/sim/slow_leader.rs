//! Slows down the leader's disk once all other faults have stopped, and expects a new leader.

use super::{
    context::{Event, SimContext},
    node::Node,
    tally::Fault,
};

/// How long after the other faults the disk slows down.
pub(crate) const BEGINS_US: u64 = 1_500_000;
/// How long the leader may take to hand over.
const LASTS_US: u64 = 8_000_000;
/// A member judges its disk by four windows of a second with syncs, and a handover takes a moment.
const WINDOWS_MIN: u32 = 6;
/// Syncs that begin this far apart fall into different windows, although a window opens late and
/// closes only on a tick.
const WINDOW_US: u64 = 1_300_000;

/// A disk whose syncs take longer.
#[derive(Debug, Default)]
pub(crate) struct SlowDisk {
    delay_us: u64,
    /// Stays set once the disk is fast again.
    pub(crate) was_injected: bool,
    /// The number of windows with a sync.
    windows: u32,
    next_window_us: u64,
}

impl SlowDisk {
    /// Notes a sync, and returns its delay.
    pub(crate) fn sync(&mut self, now_us: u64) -> u64 {
        if now_us >= self.next_window_us {
            self.windows += 1;
            self.next_window_us = now_us + WINDOW_US;
        }
        self.delay_us
    }
}

pub(crate) fn begin(nodes: &mut [Node], context: &mut SimContext) {
    // A member that has left a slow disk before may still be in its cooldown.
    let is_fit = |node: &&mut Node| node.is_leader() && !node.had_slow_disk();
    let Some(leader) = nodes.iter_mut().find(is_fit) else {
        return;
    };
    // Below the election timeout, so that only a transfer changes the leader.
    leader.slow_disk = SlowDisk {
        delay_us: context.rng.between(60_000, 200_000),
        was_injected: true,
        ..SlowDisk::default()
    };
    let (node, term) = (leader.index(), context.term);
    context.schedule(
        context.now_us + LASTS_US,
        Event::SlowLeaderEnds { node, term },
    );
}

pub(crate) fn end(node: &mut Node, term: u64, context: &mut SimContext) {
    node.slow_disk.delay_us = 0;
    // A leader that rarely writes has not noticed yet.
    if node.slow_disk.windows < WINDOWS_MIN {
        return;
    }
    context.tally.fault(Fault::SlowLeaderDisk);
    if node.is_leader() && context.term == term {
        context.checks.leads_on_slow_disk(node.index());
    }
}
