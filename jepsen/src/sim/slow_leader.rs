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

pub(crate) fn begin(nodes: &mut [Node], context: &mut SimContext) {
    // A member that has left a slow disk before may still be in its cooldown.
    let is_fit = |node: &&mut Node| node.is_leader() && !node.had_slow_disk();
    let Some(leader) = nodes.iter_mut().find(is_fit) else {
        return;
    };
    context.tally.fault(Fault::SlowLeaderDisk);
    // Below the election timeout, so that only a transfer changes the leader.
    leader.delay_syncs(context.rng.between(60_000, 200_000));
    let (node, term) = (leader.index(), context.term);
    context.schedule(
        context.now_us + LASTS_US,
        Event::SlowLeaderEnds { node, term },
    );
}

pub(crate) fn end(node: &mut Node, term: u64, context: &mut SimContext) {
    node.delay_syncs(0);
    if node.is_leader() && context.term == term {
        context.checks.leads_on_slow_disk(node.index());
    }
}
