//! Injects a random fault about once per second during the fault phase.

use super::{
    context::{Event, Reply, SimContext},
    node::Node,
    settings::NetworkConditions,
    tally::Fault,
};

/// The kinds of faults, with their weights. A kind's position is its bit in
/// [`super::settings::Settings::left_out`].
const KINDS: &[(Kind, u64)] = &[
    (Kind::Split, 8),
    (Kind::IsolateLeader, 8),
    (Kind::OneWay, 6),
    (Kind::Storm, 4),
    (Kind::LosePeer, 6),
    (Kind::Crash, 8),
    (Kind::CrashLeader, 8),
    (Kind::CrashAll, 2),
    (Kind::Pause, 5),
    (Kind::PauseLeader, 8),
    (Kind::PauseAll, 3),
    (Kind::SlowDisk, 5),
    (Kind::FailSync, 5),
    (Kind::LoseConnection, 6),
    (Kind::CutClient, 5),
];

#[derive(Clone, Copy, Debug)]
enum Kind {
    Split,
    IsolateLeader,
    OneWay,
    Storm,
    LosePeer,
    Crash,
    CrashLeader,
    CrashAll,
    Pause,
    PauseLeader,
    PauseAll,
    SlowDisk,
    FailSync,
    LoseConnection,
    CutClient,
}

/// Injects one fault, and schedules the next.
pub(crate) fn inject(nodes: &mut [Node], actors: usize, context: &mut SimContext) {
    if !context.faults_active() {
        return;
    }
    let gap_us = context.settings.fault_gap_us;
    let next_us = context.now_us + context.rng.between(gap_us / 2, gap_us * 3 / 2);
    context.schedule(next_us, Event::InjectFault);
    let Some(kind) = choose(context) else { return };
    context.trace(format_args!("fault: {kind:?}"));
    match kind {
        Kind::Split | Kind::IsolateLeader | Kind::OneWay => partition(kind, nodes, actors, context),
        Kind::Storm => storm(context),
        Kind::LosePeer => lose_peer(nodes, context),
        Kind::Crash | Kind::CrashLeader | Kind::CrashAll => crash(kind, nodes, context),
        Kind::Pause | Kind::PauseLeader | Kind::PauseAll => pause(kind, nodes, context),
        Kind::SlowDisk => {
            context.tally.fault(Fault::SlowSync);
            let node = context.any_server();
            nodes[node].slow_down(context.rng.between(5, 300));
            let until_us = context.now_us + context.rng.between(100_000, 4_000_000);
            context.schedule(until_us, Event::DiskRecovers { node });
        }
        Kind::FailSync => {
            // Counted when the sync fails.
            let node = context.any_server();
            nodes[node].fail_next_sync();
        }
        Kind::LoseConnection => {
            context.tally.fault(Fault::ConnectionLost);
            let actor = context.rng.index(actors);
            for node in nodes {
                node.disconnect(actor, context);
            }
        }
        Kind::CutClient => {
            context.tally.fault(Fault::ClientCut);
            let since = context.network.begin();
            let actor = context.rng.index(actors);
            for node in 0..nodes.len() {
                if context.rng.chance(700_000) {
                    context.network.cut_client(actor, node);
                }
            }
            end_later(since, context);
        }
    }
}

fn choose(context: &mut SimContext) -> Option<Kind> {
    let left_out = context.settings.left_out;
    let enabled = || {
        KINDS
            .iter()
            .enumerate()
            .filter(move |(bit, _)| left_out & (1 << bit) == 0)
    };
    let total: u64 = enabled().map(|(_, (_, weight))| weight).sum();
    if total == 0 {
        return None;
    }
    // Only then does a member often lead while it replays an old shortage of space.
    if context.settings.has_small_quota() && context.rng.chance(150_000) {
        return Some(Kind::CrashAll);
    }
    let mut drawn = context.rng.below(total);
    for (_, (kind, weight)) in enabled() {
        if drawn < *weight {
            return Some(*kind);
        }
        drawn -= weight;
    }
    None
}

fn leader(nodes: &[Node], context: &mut SimContext) -> usize {
    let leader = nodes
        .iter()
        .position(|node| node.is_leader() && !node.is_paused());
    leader.unwrap_or_else(|| context.any_server())
}

fn end_later(since: u64, context: &mut SimContext) {
    let until_us = if context.rng.chance(800_000) {
        context.now_us + context.rng.between(100_000, 2_500_000)
    } else {
        context.now_us + context.rng.between(2_500_000, 8_000_000)
    };
    context.schedule(until_us, Event::NetworkHeals { since });
}

fn partition(kind: Kind, nodes: &[Node], actors: usize, context: &mut SimContext) {
    let since = context.network.begin();
    let count = nodes.len();
    let mut side = vec![false; count];
    match kind {
        Kind::Split => {
            context.tally.fault(Fault::Split);
            for part in &mut side {
                *part = context.rng.chance(500_000);
            }
        }
        Kind::OneWay => {
            context.tally.fault(Fault::OneWay);
            let node = if context.rng.chance(500_000) {
                leader(nodes, context)
            } else {
                context.any_server()
            };
            side[node] = true;
        }
        _ => {
            context.tally.fault(Fault::LeaderIsolated);
            let node = leader(nodes, context);
            side[node] = true;
        }
    }
    // One way: the chosen node can only receive, or only send.
    let (there, back) = match kind {
        Kind::OneWay if context.rng.chance(500_000) => (true, false),
        Kind::OneWay => (false, true),
        _ => (true, true),
    };
    for from in (0..count).filter(|node| side[*node]) {
        for to in (0..count).filter(|node| !side[*node]) {
            if there {
                context.network.cut(from, to);
            }
            if back {
                context.network.cut(to, from);
            }
            if context.rng.chance(300_000) {
                let at_us = context.now_us + context.rng.below(1_000_000);
                for (node, peer) in [(from, to), (to, from)] {
                    context.schedule(at_us, Event::PeerLost { node, peer });
                }
            }
        }
    }
    // Some clients reach only one side, others all nodes.
    for actor in 0..actors {
        if context.rng.chance(400_000) {
            let theirs = context.rng.chance(500_000);
            for node in (0..count).filter(|node| side[*node] != theirs) {
                context.network.cut_client(actor, node);
            }
        }
    }
    end_later(since, context);
}

/// Cuts a node off from the others, for longer than it waits for a leader after a start.
pub(crate) fn isolate(node: usize, context: &mut SimContext) {
    let since = context.network.begin();
    for other in (0..context.settings.nodes).filter(|other| *other != node) {
        context.network.cut(node, other);
        context.network.cut(other, node);
    }
    context.schedule(context.now_us + 3_000_000, Event::NetworkHeals { since });
}

fn storm(context: &mut SimContext) {
    context.tally.fault(Fault::Storm);
    let since = context.network.begin();
    let lost = context.rng.between(0, 300_000);
    let doubled = context.rng.between(0, 300_000);
    let late = context.rng.between(0, 400_000);
    let late_us = context.rng.between(10_000, 2_000_000);
    let delay_us = context.rng.between(300, 20_000);
    context.network.storm(NetworkConditions {
        lost,
        doubled,
        late,
        delay_us,
        late_us,
    });
    end_later(since, context);
}

fn lose_peer(nodes: &mut [Node], context: &mut SimContext) {
    context.tally.fault(Fault::PeerLost);
    let one = context.any_server();
    let other = context.other_server(one);
    if one == other {
        return;
    }
    nodes[one].peer_lost(other, context);
    if context.rng.chance(700_000) {
        nodes[other].peer_lost(one, context);
    }
    // Some nodes, even a majority, believe that it has died.
    for node in nodes.iter_mut().filter(|node| node.index() != other) {
        if context.rng.chance(500_000) {
            context.tally.fault(Fault::FalseHint);
            node.peer_died(other, context);
        }
    }
}

fn victims(kind: Kind, nodes: &[Node], context: &mut SimContext) -> Vec<usize> {
    match kind {
        Kind::CrashAll | Kind::PauseAll => (0..nodes.len()).collect(),
        Kind::CrashLeader | Kind::PauseLeader => vec![leader(nodes, context)],
        _ => vec![context.any_server()],
    }
}

fn crash(kind: Kind, nodes: &mut [Node], context: &mut SimContext) {
    let victims = victims(kind, nodes, context);
    context.tally.fault(match kind {
        Kind::Crash => Fault::Crash,
        Kind::CrashLeader => Fault::CrashOfLeader,
        _ => Fault::CrashOfAll,
    });
    for victim in victims {
        nodes[victim].crash(context);
        let back_us = if context.rng.chance(700_000) {
            context.now_us + context.rng.between(10_000, 800_000)
        } else {
            context.now_us + context.rng.between(800_000, 5_000_000)
        };
        context.schedule(back_us, Event::Start { node: victim });
    }
}

fn pause(kind: Kind, nodes: &mut [Node], context: &mut SimContext) {
    let victims = victims(kind, nodes, context);
    context.tally.fault(match kind {
        Kind::Pause => Fault::Pause,
        Kind::PauseLeader => Fault::PauseOfLeader,
        _ => Fault::PauseOfAll,
    });
    let span_us = if context.rng.chance(700_000) {
        context.rng.between(50_000, 1_000_000)
    } else {
        context.rng.between(1_000_000, 4_000_000)
    };
    for victim in victims {
        let wobble_us = context.rng.below(20_000);
        let until_us = context.now_us + span_us + wobble_us;
        nodes[victim].pause(until_us, context);
    }
}

impl Node {
    /// Breaks a client's connections to this node. Its calls continue, but get no response.
    fn disconnect(&self, actor: usize, context: &mut SimContext) {
        context.break_streams(self.index(), Some(actor));
        for id in self.calls_of(actor) {
            context.send_reply(self.index(), actor, id, Reply::Broken);
        }
    }
}
