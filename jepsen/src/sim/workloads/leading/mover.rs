//! An operator who takes grants away from [instances](super::instance), and later only watches.

use conclave_primitives::coordinator;
use conclave_proto::internal::{ElectTransfer, primitive_command::Contention};

use super::{call, dispatcher::force_release, end_of};
use crate::sim::{
    context::{CallBody, CallInfo, Reply, SimContext},
    link::Pending,
    workloads::pace::{Pace, Paced},
};

pub(super) const ELECTION: &str = "sites";
pub(super) const SLOTS: &str = "parts";
pub(super) const COUNT: u32 = 6;

/// The phases after the cluster's faults have stopped. First it recovers, and the operator goes on.
pub(super) const CALM_US: u64 = 5_000_000;
const WATCH_US: u64 = 12_000_000;
/// Healthy instances restart in an orderly way, which ends the penalties that this has caused.
pub(super) const REDEPLOY_US: u64 = 15_000_000;

#[derive(Debug)]
pub(crate) struct Mover(Pace<()>);

impl Mover {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self(Pace::new(actor, context))
    }
}

fn draw(context: &mut SimContext) -> Contention {
    let name = if context.rng.chance(500_000) {
        ELECTION.to_owned()
    } else {
        format!("{SLOTS}/{}", context.rng.below(COUNT.into()))
    };
    if context.faults_active() && context.rng.chance(500_000) {
        return force_release(name, 0, context);
    }
    Contention::ElectTransfer(ElectTransfer {
        name,
        within_ms: [0, 0, 500][context.rng.index(3)],
        ..ElectTransfer::default()
    })
}

impl Paced for Mover {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.0
    }

    fn begin(&mut self, context: &mut SimContext) {
        let healed_us = context.now_us.saturating_sub(context.settings.heal_us);
        if healed_us < WATCH_US {
            let body = CallBody::Command(coordinator::command(draw(context)));
            return call(&mut self.0, body, CallInfo::Meddling, context);
        }
        if healed_us >= REDEPLOY_US {
            for (name, count) in [(ELECTION, 1), (SLOTS, COUNT as usize)] {
                let verdict = context.checks.owners.sample(name, count, context.now_us);
                context.checks.note(verdict);
            }
        }
        self.0.idle(50_000, context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        if end_of(&mut self.0, reply, context).is_some() {
            let idle_us = context.rng.below(1_500_000);
            self.0.idle(idle_us, context);
        }
    }
}
