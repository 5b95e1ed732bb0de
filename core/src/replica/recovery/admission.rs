//! Admits a member with a new data directory to the cluster.
//!
//! A member that lost its directory has forgotten its votes and acknowledgements, so letting it
//! vote could lose committed entries. Each directory therefore has a random incarnation, and may
//! not vote or respond to Raft messages until enough other members have persisted it. Members store
//! the first incarnation they see for an id, so a replacement directory is always detected.
//!
//! This applies to founding members. For a member added later, the cluster configuration records
//! the first incarnation that contacts the leader.

use std::collections::BTreeSet;

use conclave_proto::internal::{Hello, HelloReply, peer_message::Message};

use super::Recovery;
use crate::{
    ids::NodeId,
    log::Membership,
    machine::Machine,
    replica::{Fatal, base::Base, saving::Saving},
    roster::{Roster, Seat},
};

/// The admission progress of a new directory.
#[derive(Debug)]
pub(super) struct AdmissionProgress {
    others: BTreeSet<NodeId>,
    known_by: BTreeSet<NodeId>,
    needed: usize,
    is_founder: bool,
}

impl AdmissionProgress {
    pub(super) fn unless_admitted(me: NodeId, record: &Membership) -> Option<Self> {
        (!record.admitted).then(|| Self::new(me, &record.voters))
    }

    fn new(me: NodeId, voters: &[NodeId]) -> Self {
        let others: BTreeSet<_> = voters
            .iter()
            .copied()
            .filter(|voter| *voter != me)
            .collect();
        let needed = needed(voters.len());
        Self {
            others,
            known_by: BTreeSet::new(),
            needed,
            is_founder: voters.contains(&me),
        }
    }

    /// The members that have not yet confirmed.
    fn unconfirmed(&self) -> impl Iterator<Item = NodeId> {
        self.others.difference(&self.known_by).copied()
    }

    fn known_by(&mut self, member: NodeId) {
        if self.others.contains(&member) {
            self.known_by.insert(member);
        }
    }

    fn is_complete(&self) -> bool {
        self.known_by.len() >= self.needed
    }
}

impl Recovery {
    pub(crate) fn is_admitted(&self) -> bool {
        self.admission.is_none()
    }

    /// Whether too few founders remain to admit this one. Membership changes only after all
    /// founders have served, so this is not the member's first directory.
    pub(crate) fn has_too_few_founders(&self, membership: &Roster) -> bool {
        self.admission.as_ref().is_some_and(|it| {
            it.is_founder && it.others.difference(&membership.removed).count() < it.needed
        })
    }

    /// Contacts the members that have not confirmed this directory, and joins once enough have.
    pub(crate) fn seek_admission<M: Machine>(&mut self, base: &mut Base<M>, saving: &mut Saving) {
        let Some(admission) = &self.admission else {
            return;
        };
        let node = base.config.node;
        let membership = base.roster();
        let is_own = |member: &Seat| member.incarnation == base.incarnation;
        let (is_admitted, peers): (_, Vec<_>) = if admission.is_founder {
            (admission.is_complete(), admission.unconfirmed().collect())
        } else {
            (
                membership.seats.get(&node).is_some_and(is_own),
                membership.others(node).collect(),
            )
        };
        if is_admitted {
            self.admission = None;
            saving.edit_membership().admitted = true;
            return;
        }
        let hello = Hello {
            incarnation: base.incarnation,
            name: base.config.name.clone(),
        };
        for peer in peers {
            base.outbox.send(peer, Message::Hello(hello.clone()));
        }
    }

    /// Takes a peer's reply to this member's hello. Fails if the peer knows another directory for
    /// this member.
    pub(crate) fn receive_hello_reply<M: Machine>(
        &mut self,
        base: &Base<M>,
        from: NodeId,
        reply: &HelloReply,
    ) -> Result<(), Fatal> {
        let Some(admission) = &mut self.admission else {
            return Ok(());
        };
        if reply.incarnation != base.incarnation {
            return Ok(());
        }
        if reply.known != base.incarnation {
            let node = base.config.node;
            return Err(Fatal::Replaced { node });
        }
        admission.known_by(from);
        Ok(())
    }
}

/// Whether the sender was added and has no directory yet, so that only the leader can admit it.
pub(crate) fn claims_vacant_seat(roster: &Roster, from: NodeId, hello: &Hello) -> bool {
    hello.incarnation != 0 && roster.seats.get(&from).is_some_and(Seat::is_vacant)
}

/// Tells the sender which directory this member knows for it. The caller must have checked that
/// [`claims_vacant_seat`] is false.
pub(crate) fn receive_hello<M: Machine>(
    base: &mut Base<M>,
    saving: &mut Saving,
    from: NodeId,
    hello: &Hello,
) {
    let incarnation = hello.incarnation;
    let Some(member) = base.roster().seats.get(&from).filter(|_| incarnation != 0) else {
        return;
    };
    if member.incarnation != 0 {
        let membership = base.roster().to_schema();
        return base.outbox.send(from, Message::Roster(membership));
    }
    let known = saving.membership().incarnations.get(&from).copied();
    if known.is_none() {
        saving
            .edit_membership()
            .incarnations
            .insert(from, incarnation);
    }
    let known = known.unwrap_or(incarnation);
    saving.send_when_durable(from, Message::HelloReply(HelloReply { incarnation, known }));
}

/// How many other members must know a new directory. Any two such sets overlap, so a second
/// directory with the same id is detected. Each also overlaps any majority holding an entry that
/// the first directory helped to commit.
fn needed(voters: usize) -> usize {
    let others = voters.saturating_sub(1);
    let majority = voters / 2 + 1;
    (voters - majority + 1).min(others)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_two_admission_quorums_overlap() {
        for voters in 2..=9 {
            let others = voters - 1;
            assert!(2 * needed(voters) > others, "{voters} voters");
            assert!(needed(voters) <= others, "{voters} voters");
        }
        assert_eq!(needed(1), 0);
        assert_eq!(needed(3), 2);
        assert_eq!(needed(5), 3);
    }

    #[test]
    fn only_other_voters_count_for_admission() {
        let voters = [NodeId(1), NodeId(2), NodeId(3)];
        let mut admission = AdmissionProgress::new(NodeId(1), &voters);
        admission.known_by(NodeId(1));
        admission.known_by(NodeId(9));
        admission.known_by(NodeId(2));
        assert!(!admission.is_complete());
        assert_eq!(admission.unconfirmed().collect::<Vec<_>>(), [NodeId(3)]);
        admission.known_by(NodeId(3));
        assert!(admission.is_complete());
    }
}
