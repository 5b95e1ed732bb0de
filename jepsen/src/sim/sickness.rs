//! Makes the log, the packs or the checkpoints of one node at a time uneven, hung or unreadable for
//! some seconds.

use std::ops::Range;

use super::{
    context::{Event, SimContext},
    node::Node,
    tally::Fault,
};

/// Some seeds begin with a time in which all logs are uneven.
pub(crate) const ALL_UNEVEN_US: Range<u64> = 1_500_000..9_000_000;
/// Longer than the cluster may go without renewals.
const LASTS_US: Range<u64> = 4_000_000..5_000_000;
const PAUSE_US: u64 = 1_500_000;
/// As on a spinning disk, or on busy network storage.
const UNEVEN_US: Range<u64> = 10_000..150_000;

/// What a node keeps on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Files {
    Log,
    Packs,
    Checkpoints,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Symptom {
    Uneven,
    Hung,
    Unreadable,
}

const KINDS: [(Files, Symptom, Fault); 9] = [
    (Files::Log, Symptom::Uneven, Fault::UnevenLog),
    (Files::Log, Symptom::Hung, Fault::HungLog),
    (Files::Log, Symptom::Unreadable, Fault::UnreadableLog),
    (Files::Packs, Symptom::Uneven, Fault::UnevenPacks),
    (Files::Packs, Symptom::Hung, Fault::HungPacks),
    (Files::Packs, Symptom::Unreadable, Fault::UnreadablePacks),
    (
        Files::Checkpoints,
        Symptom::Uneven,
        Fault::UnevenCheckpoints,
    ),
    (Files::Checkpoints, Symptom::Hung, Fault::HungCheckpoints),
    (
        Files::Checkpoints,
        Symptom::Unreadable,
        Fault::UnreadableCheckpoints,
    ),
];

/// The state of a node's disk. It outlasts restarts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Health {
    sickness: Option<(Files, Symptom)>,
    until_us: u64,
}

impl Health {
    /// How much longer an operation on these files takes if it begins now.
    pub(crate) fn delay_us(self, files: Files, context: &mut SimContext) -> u64 {
        match self.sickness.filter(|it| it.0 == files) {
            Some((_, Symptom::Uneven)) => context.rng.between(UNEVEN_US.start, UNEVEN_US.end),
            Some((_, Symptom::Hung)) => self.until_us.saturating_sub(context.now_us),
            Some((_, Symptom::Unreadable)) | None => 0,
        }
    }

    pub(crate) fn is_unreadable(self, files: Files) -> bool {
        self.sickness == Some((files, Symptom::Unreadable))
    }
}

/// Ends the current sickness, or begins the next if that ends before the other faults do.
pub(crate) fn step(nodes: &mut [Node], context: &mut SimContext) {
    if nodes.iter().any(|node| node.health().sickness.is_some()) {
        nodes
            .iter_mut()
            .for_each(|it| it.set_health(Health::default()));
        return context.schedule(context.now_us + PAUSE_US, Event::Sickness);
    }
    let is_everywhere = context.settings.all_uneven && context.now_us < ALL_UNEVEN_US.end;
    let (until_us, (files, symptom, fault)) = if is_everywhere {
        (ALL_UNEVEN_US.end, KINDS[0])
    } else {
        (
            context.now_us + context.rng.between(LASTS_US.start, LASTS_US.end),
            KINDS[context.rng.index(KINDS.len())],
        )
    };
    if until_us >= context.settings.heal_us {
        return;
    }
    let victim = if context.rng.chance(700_000) {
        context.leader.node
    } else {
        context.any_server()
    };
    context.trace(format_args!(
        "node {victim}: {files:?} {symptom:?} until {until_us}"
    ));
    context.tally.fault(fault);
    let sickness = Some((files, symptom));
    let victims = nodes
        .iter_mut()
        .filter(|it| is_everywhere || it.index() == victim);
    victims.for_each(|it| it.set_health(Health { sickness, until_us }));
    context.schedule(until_us, Event::Sickness);
}
