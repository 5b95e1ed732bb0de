//! Membership changes, on which the leader decides one at a time. The rules that do not depend on
//! liveness are in [`crate::roster`].

use std::collections::BTreeMap;

use conclave_proto::internal::{
    ChangeMembers, Command, Hello,
    change_members::{Change, Decision},
    command::Body,
};

use super::{Leader, Leadership};
use crate::{
    auth::Caller,
    ids::{Index, NodeId},
    log::EntryKind,
    machine::Machine,
    replica::{
        base::{Base, own},
        versions::warn_if_upgrade_ends,
    },
    roster::{Refusal, Roster, Suffrage},
};

/// A leader's view of its followers' health.
#[derive(Debug, Default)]
pub(super) struct Followers {
    /// When each was last heard from, unless its connection has since broken.
    heard_us: BTreeMap<NodeId, u64>,
    /// A member is in sync if it has this entry: the commit index at most an election timeout ago.
    mark: Index,
    next_mark_us: u64,
}

impl Leadership {
    pub(crate) fn is_alive<M: Machine>(&self, base: &Base<M>, node: NodeId) -> bool {
        let is_recent = |heard_us: &u64| base.now.boot_us < heard_us + base.election_us();
        node == base.config.node || self.followers.heard_us.get(&node).is_some_and(is_recent)
    }

    /// A member publishes itself only when it has applied the log up to its own addition.
    pub(crate) fn is_in_sync<M: Machine>(&self, base: &Base<M>, node: NodeId) -> bool {
        self.is_alive(base, node)
            && base.state.system().members().contains_key(&node)
            && base.consensus.matched(node) >= self.followers.mark
    }
}

impl<M: Machine> Leader<'_, M> {
    pub(crate) fn heard_from(&mut self, member: NodeId) {
        self.own
            .followers
            .heard_us
            .insert(member, self.base.now.boot_us);
    }

    pub(crate) fn lost(&mut self, member: NodeId) {
        self.own.followers.heard_us.remove(&member);
    }

    /// Decides on a membership change. A rejection also goes through the Raft log, which is how the
    /// client's member learns of it.
    pub(super) fn change_members(&mut self, mut command: Command) {
        let Some(Body::ChangeMembers(asked)) = &mut command.body else {
            return;
        };
        match self.decide(asked, &Caller::from_schema(command.caller.clone())) {
            Ok(next) if !next.is_voter(self.base.config.node) => {
                // This leader would no longer be a voter, so it resigns instead. The client retries
                // with the next leader.
                self.priorities.resign(self.base, Some(self.own));
                self.reject(vec![command]);
            }
            Ok(next) => {
                warn_if_upgrade_ends(self.base, &next);
                self.propose_membership(next, command);
            }
            Err(rejection) => {
                asked.decision = Some(Decision::Refused(rejection.into()));
                self.propose(vec![command]);
            }
        }
    }

    fn decide(&self, asked: &ChangeMembers, caller: &Caller) -> Result<Roster, Refusal> {
        let base = &*self.base;
        let node = NodeId(asked.node);
        let change = asked.change.as_ref();
        let change = change.ok_or(Refusal::NotFound)?;
        if !base.consensus.may_change_members() {
            return Err(Refusal::Busy);
        }
        let permit = base.state.system().auth().permit(caller);
        let permitted = permit.and_then(|permit| permit.administer());
        permitted.map_err(|_| Refusal::NotPermitted)?;
        let next = base.roster().changed(node, change)?;
        if matches!(change, Change::Promote(_)) && !self.own.is_in_sync(base, node) {
            return Err(Refusal::NotInSync);
        }
        let can_replace = |member| self.payloads.can_replace(base, member, node);
        if !next.seats.contains_key(&node) && !next.has_majority(can_replace) {
            tracing::warn!(
                member = %node,
                "cannot remove a member yet: it has job bodies that most of the others lack"
            );
            return Err(Refusal::NoMajority);
        }
        // A new address may be wrong, and fixing it requires a majority.
        let moves = matches!(change, Change::UpdatePeerUrl(_))
            && next.seats != base.roster().seats
            && next.voters().count() > 1;
        if next.has_majority(|it| self.own.is_alive(base, it) && !(moves && it == node)) {
            Ok(next)
        } else {
            Err(Refusal::NoMajority)
        }
    }

    /// `command` says what changes, and identifies the client awaiting the outcome, if any.
    fn propose_membership(&mut self, mut next: Roster, command: Command) {
        // No other member knows the incarnation of a sole founder.
        if let Some(member) = next.seats.get_mut(&self.base.config.node) {
            member.incarnation = self.base.incarnation;
        }
        let asked = match command.body {
            Some(Body::ChangeMembers(asked)) => asked,
            _ => ChangeMembers::default(),
        };
        let body = Some(Body::ChangeMembers(ChangeMembers {
            decision: Some(Decision::Accepted(next.to_schema())),
            ..asked
        }));
        self.propose_as(EntryKind::Membership, vec![Command { body, ..command }]);
    }

    /// Assigns a member that has not yet joined to the first directory that claims it.
    pub(crate) fn assign_vacant_member(&mut self, node: NodeId, hello: &Hello) {
        if self.may_propose() && self.base.consensus.may_change_members() {
            let next = self.base.roster().with(node, |member| {
                member.incarnation = hello.incarnation;
                member.name.clone_from(&hello.name);
            });
            self.propose_membership(next, own_change(node, None));
        }
    }

    /// Promotes a staging member to voter once it has caught up.
    pub(crate) fn promote_staging(&mut self) {
        let base = &*self.base;
        let followers = &mut self.own.followers;
        if followers.next_mark_us <= base.now.boot_us {
            followers.mark = base.consensus.committed();
            followers.next_mark_us = base.now.boot_us + base.election_us();
        }
        let mut members = base.roster().seats.iter();
        let ready = members
            .find(|(id, it)| it.suffrage == Suffrage::Staging && self.own.is_in_sync(base, **id));
        if let Some((node, next)) = ready.map(|(id, _)| (*id, base.roster().promoted(*id)))
            && self.may_propose()
            && next.has_majority(|voter| self.own.is_alive(base, voter))
        {
            self.propose_membership(next, own_change(node, Some(Change::Promote(true))));
        }
    }
}

/// A change that no client has asked for. Without `change`, it admits the first data directory of a
/// member that was added earlier.
fn own_change(NodeId(node): NodeId, change: Option<Change>) -> Command {
    own(Body::ChangeMembers(ChangeMembers {
        node,
        change,
        decision: None,
    }))
}
