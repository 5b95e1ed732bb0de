//! Membership changes: an operator that requests them, and their effect on machines and links.

use std::sync::Arc;

use conclave_client::requests::Outcome;
use conclave_core::{
    ids::NodeId,
    replica::AnswerBody,
    roster::{Roster, Suffrage},
};
use conclave_proto::internal::{
    AddMember, ChangeMembers, PeerMessage, change_members::Change, command::Body,
    peer_message::Message,
};

use super::{
    context::{CallBody, CallInfo, Event, Reply, SimContext},
    link::{Pending, outcome},
    node::{Node, id, index},
    tally::Operation,
    workloads::pace::{Pace, Paced},
};
use crate::checkers::{Verdict, broken, early_expiry::NODES_MAX};

/// An operator that grows and shrinks the cluster throughout the fault phase, ignoring faults.
#[derive(Debug)]
pub(crate) struct Resizer {
    pace: Pace<Operation>,
    /// The target cluster size.
    size: usize,
}

impl Resizer {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::within(actor, 500_000, context.settings.heal_us, context),
            size: context.servers.len(),
        }
    }

    fn choose(&mut self, context: &mut SimContext) -> (NodeId, Change, Operation) {
        let members = context.servers.len();
        if self.size == members {
            self.size = 1 + context.rng.index(6);
        }
        let membership = Arc::clone(context.checks.membership());
        let mut entries = membership.seats.iter();
        let learner = entries.find(|(_, member)| member.suffrage == Suffrage::Learner);
        if let Some((learner, _)) = learner.filter(|_| context.rng.chance(400_000)) {
            return (*learner, Change::Promote(true), Operation::MemberPromoted);
        }
        let peer_url = format!("http://h{}:2380", self.pace.fresh_value());
        if self.size > members && context.settings.nodes < NODES_MAX {
            let add = Change::Add(AddMember {
                peer_url,
                is_learner: context.rng.chance(300_000),
                learners_max: 2,
            });
            return (id(context.settings.nodes), add, Operation::MemberAdded);
        }
        let any = id(context.any_server());
        // A member without state cannot lead, so the others must remain a majority.
        let may_remove = context.without_state.is_none() && !may_lose_a_last_copy(context);
        if self.size < members && may_remove {
            (any, Change::Remove(true), Operation::MemberRemoved)
        } else {
            (
                any,
                Change::UpdatePeerUrl(peer_url),
                Operation::MemberUpdated,
            )
        }
    }
}

/// Whether a removal could take the last copy of a job's body with it.
///
/// A real leader rejects such a removal, since the members' disk reports say how many bodies each
/// lacks. Here only seeds with finite disks have those reports, so in others the operator abstains.
fn may_lose_a_last_copy(context: &SimContext) -> bool {
    context.settings.space.is_none() && !context.checks.replay.payloads.damaged.is_empty()
}

impl Paced for Resizer {
    type Call = Operation;

    fn pace(&mut self) -> &mut Pace<Operation> {
        &mut self.pace
    }

    fn must_be_served(&self) -> bool {
        false
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let (node, change, operation) = self.choose(context);
        let body = CallBody::Command(Body::ChangeMembers(ChangeMembers {
            node: node.0,
            change: Some(change),
            decision: None,
        }));
        self.pace.call(body, CallInfo::Other, operation, context);
    }

    fn ended(&mut self, operation: Operation, _: Pending, reply: Reply, context: &mut SimContext) {
        match outcome(reply) {
            (Outcome::Answered(response), _) => context.did(match response.body {
                AnswerBody::Members(Ok(_)) => operation,
                _ => Operation::MemberRejected,
            }),
            (Outcome::Refused(_), _) => context.did(Operation::NotUpgraded),
            (Outcome::NotApplied | Outcome::Unknown, hint) => {
                return self.pace.failed(hint, context);
            }
        }
        self.pace.link.served(context);
        // Changes in quick succession are the dangerous ones.
        let idle_us = if context.rng.chance(400_000) {
            context.rng.below(2_000)
        } else {
            context.rng.below(3_000_000)
        };
        self.pace.idle(idle_us, context);
    }
}

/// Starts a machine for an added member, and shuts down those of removed ones. Members exchange
/// their cluster configurations, as on each new connection.
pub(crate) fn reconcile(nodes: &mut Vec<Node>, context: &mut SimContext) {
    let next_us = context.now_us + context.rng.between(20_000, 600_000);
    context.schedule(next_us, Event::Members);
    let membership = Arc::clone(context.checks.membership());
    if membership.version == 0 {
        return;
    }
    if membership.seats.contains_key(&id(nodes.len())) {
        nodes.push(Node::new(nodes.len(), Arc::clone(&membership), context));
        context.settings.nodes = nodes.len();
    }
    context.servers = membership.seats.keys().copied().map(index).collect();
    for node in &mut *nodes {
        node.retire_if_removed(context);
    }
    for dialler in &*nodes {
        let Some(known) = membership_of(dialler) else {
            continue;
        };
        let from = dialler.index();
        for to in known.others(id(from)).map(index) {
            if let Some(theirs) = nodes.get(to).and_then(membership_of) {
                context.send_peer(from, to, greeting(known));
                context.send_peer(to, from, greeting(theirs));
            }
        }
    }
}

fn membership_of(node: &Node) -> Option<&Roster> {
    let replica = node.replica().filter(|_| !node.is_paused())?;
    Some(replica.roster())
}

fn greeting(membership: &Roster) -> PeerMessage {
    let message = Some(Message::Roster(membership.to_schema()));
    PeerMessage { message }
}

/// Checks that, some time after the last fault, every member added as a voter has been promoted.
pub(crate) fn all_are_promoted(membership: &Roster) -> Verdict {
    let mut entries = membership.seats.iter();
    match entries.find(|(_, member)| member.suffrage == Suffrage::Staging) {
        Some((id, _)) => broken("liveness", format!("member {id} was never promoted")),
        None => Ok(()),
    }
}
