//! What members tell each other outside the log: the newest configuration, how much of the log all
//! of them have, and the digests of their states.

use std::sync::Arc;

use conclave_proto::internal::{self, Held, peer_message::Message};

use super::{Fatal, base::Base, divergence::Digests, recovery::Recovery, saving::Saving};
use crate::{
    ids::{Index, NodeId},
    machine::Machine,
    roster::Roster,
};

/// How long a removed member waits for a peer to confirm the removal. If it was the leader at the
/// commit, the others may have no other way to learn of it.
const REMOVAL_GRACE_US: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(super) struct Gossip {
    /// The version of the configuration that this member has sent to the others.
    announced: u64,
    /// The shutdown deadline, if it was removed.
    leaves_us: Option<u64>,
    /// The highest index known to be durable on all members. Never decreases.
    min_matched: Index,
    pub(super) digests: Digests,
}

impl Gossip {
    /// Propagates a new configuration to the other members and the log's membership record.
    pub(super) fn follow_membership<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        recovery: &Recovery,
        saving: &mut Saving,
    ) {
        let membership = Arc::clone(base.roster());
        let now_us = base.now.boot_us;
        if membership.removed.contains(&base.config.node) {
            let leaves_us = *self.leaves_us.get_or_insert(now_us + REMOVAL_GRACE_US);
            base.status.is_removed |= leaves_us <= now_us;
        }
        // Until a founder is admitted, the record lists the members it must contact.
        if self.announced == membership.version || !recovery.is_admitted() {
            return;
        }
        self.announced = membership.version;
        saving.edit_membership().voters = membership.voters().collect();
        base.wall_clock.retain(|node| membership.is_voter(node));
        base.broadcast(&Message::Roster(membership.to_schema()));
    }

    pub(super) fn min_matched(&self) -> Index {
        self.min_matched
    }

    /// Broadcasts the index that all members have, if it has advanced.
    pub(super) fn broadcast_min_matched<M: Machine>(&mut self, base: &mut Base<M>) {
        let index = base.consensus.min_matched();
        if index > self.min_matched {
            self.min_matched = index;
            base.broadcast(&Message::Held(Held { index }));
        }
    }

    pub(super) fn receive_min_matched<M: Machine>(&mut self, base: &Base<M>, index: Index) {
        // Ignore an index beyond this log. It is impossible, since an entry held by all members would
        // also be here.
        if index <= base.consensus.last_index() {
            self.min_matched = self.min_matched.max(index);
        }
    }
}

/// Adopts a peer's configuration, so that a member that was offline learns how to reach a newly
/// added leader, or that it was removed.
pub(super) fn receive_membership<M: Machine>(
    base: &mut Base<M>,
    recovery: &Recovery,
    from: NodeId,
    membership: internal::Roster,
) -> Result<(), Fatal> {
    let Some(membership) = Roster::from_schema(membership) else {
        return Ok(());
    };
    let node = base.config.node;
    let is_removed = membership.removed.contains(&node);
    base.status.is_removed |= is_removed && membership.seats.contains_key(&from);
    let is_replaced = membership.is_taken_from(node, base.incarnation)
        || recovery.has_too_few_founders(&membership);
    if is_replaced && !is_removed {
        return Err(Fatal::Replaced { node });
    }
    base.consensus.learn(&Arc::new(membership));
    Ok(())
}
