//! An operator who transfers the leadership of the election, or force-releases leaders and slots.

use conclave_primitives::{
    contention::{self, Rejection},
    coordinator,
};
use conclave_proto::internal::{ElectTransfer, LockForceRelease, primitive_command::Contention};

use super::{ELECTION, End, SLOTS, call, end_of, value_of};
use crate::{
    checkers::{TRANSFERS_AT_THE_QUOTA, broken},
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{Pending, has_no_space},
        tally::Operation,
        workloads::pace::{Pace, Paced},
    },
};

#[derive(Debug)]
pub(crate) struct Dispatcher {
    pace: Pace<()>,
    /// It handles the slots instead of the election.
    of_slots: bool,
}

pub(super) fn force_release(name: String, token: u64, context: &mut SimContext) -> Contention {
    Contention::LockForceRelease(LockForceRelease {
        name,
        reason: "taken by the operator".to_owned(),
        token,
        skip_delay: context.rng.chance(500_000),
    })
}

fn of_slots(context: &mut SimContext) -> Option<Contention> {
    let owners = context.checks.slots.owners();
    let (index, owner) = owners.iter().nth(context.rng.index(owners.len().max(1)))?;
    let (name, token) = (format!("{SLOTS}/{index}"), owner.token);
    (context.faults_active() && context.rng.chance(200_000))
        .then(|| force_release(name, token, context))
}

fn of_election(context: &mut SimContext) -> Option<Contention> {
    let (queue, rng) = (context.checks.succession.queue(), &mut context.rng);
    let (name, token) = (ELECTION.to_owned(), queue.first()?.token);
    if rng.chance(50_000) {
        return Some(force_release(name, token, context));
    }
    let to = value_of(queue[rng.index(queue.len())].session);
    Some(Contention::ElectTransfer(ElectTransfer {
        name,
        token: [0, token, token][rng.index(3)],
        to: rng.chance(700_000).then_some(to),
        within_ms: [0, 20, 100, 400, 2_000][rng.index(5)],
    }))
}

impl Dispatcher {
    pub(crate) fn new(actor: usize, of_slots: bool, context: &mut SimContext) -> Self {
        let pace = Pace::new(actor, context);
        Self { pace, of_slots }
    }
}

impl Paced for Dispatcher {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn must_be_served(&self) -> bool {
        false
    }

    fn begin(&mut self, context: &mut SimContext) {
        let command = if self.of_slots {
            of_slots(context)
        } else {
            of_election(context)
        };
        let Some(command) = command else {
            return self.pace.idle(400_000, context);
        };
        let body = CallBody::Command(coordinator::command(command));
        call(&mut self.pace, body, CallInfo::Meddling, context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        if has_no_space(&reply) {
            let what = "a transfer or forced release was rejected for lack of space".to_owned();
            context.checks.note(broken(TRANSFERS_AT_THE_QUOTA, what));
        }
        match end_of(&mut self.pace, reply, context) {
            Some(End::Succeeded(contention::Reply::Transferring(_))) => {
                context.did(Operation::Transferred);
                if context.checks.is_out_of_space() {
                    context.did(Operation::TransferredAtQuota);
                }
            }
            Some(End::Rejected(Rejection::NoTransfer(_))) => {
                context.did(Operation::TransferRejected)
            }
            Some(_) => {}
            None => return,
        }
        let idle_us = context.rng.below(1_000_000);
        self.pace.idle(idle_us, context);
    }
}
