//! The cluster configuration and the rules for membership changes.
//!
//! The leader validates a change and logs the complete new configuration. Configurations are
//! versioned and differ by one member at a time, so consecutive majorities overlap and a member may
//! adopt a committed one from any source: the highest version wins.

use std::collections::{BTreeMap, BTreeSet};

use conclave_proto::internal::{self, AddMember, change_members::Change};
pub use conclave_proto::internal::{change_members::Refusal, seat::Suffrage};

use crate::{ids::NodeId, limits};

/// A versioned list of the cluster's members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// The number of changes so far; 0 for the initial configuration.
    pub version: u64,
    /// The members.
    pub seats: BTreeMap<NodeId, Seat>,
    /// Former members. Their ids are never reused.
    pub removed: BTreeSet<NodeId>,
}

/// A cluster member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seat {
    /// The name it first started with; empty until then.
    pub name: String,
    /// The URL at which peers reach it.
    pub peer_url: String,
    /// Whether it votes.
    pub suffrage: Suffrage,
    /// The only data directory that may act as this member; 0 if none is recorded.
    pub incarnation: u64,
}

impl Seat {
    /// Whether it counts towards majorities.
    pub fn votes(&self) -> bool {
        self.suffrage == Suffrage::Voter
    }

    /// Whether it was added but no data directory has claimed it yet.
    pub fn is_vacant(&self) -> bool {
        !self.votes() && self.incarnation == 0
    }
}

impl Roster {
    /// An initial configuration, without names or addresses.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            seats: voters.into_iter().map(|id| (id, Seat::default())).collect(),
            ..Self::default()
        }
    }

    /// The voting members, sorted by id.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.seats.iter().filter(|(_, member)| member.votes());
        voters.map(|(id, _)| *id)
    }

    /// Whether this node is a voting member.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.seats.get(&node).is_some_and(Seat::votes)
    }

    /// All members but one, learners included.
    pub fn others(&self, own: NodeId) -> impl Iterator<Item = NodeId> {
        self.seats.keys().copied().filter(move |id| *id != own)
    }

    /// Whether this member id belongs to another data directory.
    pub fn is_taken_from(&self, node: NodeId, incarnation: u64) -> bool {
        let member = self.seats.get(&node);
        member.is_some_and(|member| member.incarnation != 0 && member.incarnation != incarnation)
    }

    /// Whether a majority of the voters satisfies `among`.
    pub fn has_majority(&self, among: impl Fn(NodeId) -> bool) -> bool {
        2 * self.voters().filter(|voter| among(*voter)).count() > self.voters().count()
    }

    /// The next configuration after an operator's change.
    pub fn changed(&self, node: NodeId, change: &Change) -> Result<Self, Refusal> {
        let member = || self.seats.get(&node).ok_or(Refusal::NotFound);
        match change {
            Change::Add(add) => self.added(node, add),
            Change::Remove(_) => member().and_then(|_| self.without(node)),
            Change::Promote(_) => match member()?.suffrage {
                Suffrage::Learner => self.check_room().map(|()| self.promoted(node)),
                Suffrage::Voter | Suffrage::Staging => Err(Refusal::NoLearner),
            },
            Change::UpdatePeerUrl(url) => {
                member()?;
                self.check_url(node, url)?;
                Ok(self.with(node, |member| member.peer_url.clone_from(url)))
            }
        }
    }

    /// The next configuration, with this member promoted to voter.
    pub(crate) fn promoted(&self, node: NodeId) -> Self {
        self.with(node, |member| member.suffrage = Suffrage::Voter)
    }

    /// The next configuration, with one member changed or added.
    pub fn with(&self, node: NodeId, change: impl FnOnce(&mut Seat)) -> Self {
        let mut next = self.next();
        change(next.seats.entry(node).or_default());
        next
    }

    fn next(&self) -> Self {
        Self {
            version: self.version + 1,
            ..self.clone()
        }
    }

    /// New members never start as voters, so a wrong address cannot lose the quorum.
    fn added(&self, node: NodeId, add: &AddMember) -> Result<Self, Refusal> {
        if node.0 == 0 || self.seats.contains_key(&node) || self.removed.contains(&node) {
            return Err(Refusal::IdTaken);
        }
        self.check_url(node, &add.peer_url)?;
        let suffrage = if !add.is_learner {
            self.check_room().map(|()| Suffrage::Staging)
        } else if self.learners() >= add.learners_max as usize {
            Err(Refusal::TooManyLearners)
        } else {
            Ok(Suffrage::Learner)
        }?;
        Ok(self.with(node, |member| {
            member.peer_url.clone_from(&add.peer_url);
            member.suffrage = suffrage;
        }))
    }

    fn without(&self, node: NodeId) -> Result<Self, Refusal> {
        if self.voters().eq([node]) {
            return Err(Refusal::LastVoter);
        }
        let mut next = self.next();
        next.seats.remove(&node);
        next.removed.insert(node);
        Ok(next)
    }

    fn learners(&self) -> usize {
        let members = self.seats.values();
        members
            .filter(|it| it.suffrage == Suffrage::Learner)
            .count()
    }

    fn check_room(&self) -> Result<(), Refusal> {
        if self.seats.len() - self.learners() < limits::VOTERS_MAX {
            Ok(())
        } else {
            Err(Refusal::TooManyVoters)
        }
    }

    fn check_url(&self, node: NodeId, url: &str) -> Result<(), Refusal> {
        if self.others(node).any(|id| self.seats[&id].peer_url == url) {
            Err(Refusal::UrlTaken)
        } else {
            Ok(())
        }
    }

    /// Encodes the configuration for the log, checkpoints and messages.
    pub fn to_schema(&self) -> internal::Roster {
        let members = self.seats.iter().map(|(id, member)| internal::Seat {
            node: id.0,
            name: member.name.clone(),
            peer_url: member.peer_url.clone(),
            suffrage: member.suffrage.into(),
            incarnation: member.incarnation,
        });
        internal::Roster {
            version: self.version,
            seats: members.collect(),
            removed: self.removed.iter().map(|id| id.0).collect(),
        }
    }

    /// Decodes a configuration. Returns `None` if it is invalid, for example without voters.
    pub fn from_schema(membership: internal::Roster) -> Option<Self> {
        let members = membership.seats.into_iter().map(|given| {
            let member = Seat {
                suffrage: Suffrage::try_from(given.suffrage).ok()?,
                name: given.name,
                peer_url: given.peer_url,
                incarnation: given.incarnation,
            };
            (given.node != 0).then_some((NodeId(given.node), member))
        });
        let membership = Self {
            version: membership.version,
            seats: members.collect::<Option<_>>()?,
            removed: membership.removed.into_iter().map(NodeId).collect(),
        };
        (membership.voters().count() > 0).then_some(membership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(membership: &Roster, node: u64, url: &str, is_learner: bool) -> Result<Roster, Refusal> {
        let add = AddMember {
            peer_url: url.to_owned(),
            is_learner,
            learners_max: 1,
        };
        membership.changed(NodeId(node), &Change::Add(add))
    }

    #[test]
    fn a_removed_member_frees_its_address_but_not_its_id() {
        let two = add(&Roster::of_voters([NodeId(1)]), 2, "b", false).unwrap();
        assert_eq!(add(&two, 3, "b", false), Err(Refusal::UrlTaken));
        let remove = |node| two.changed(NodeId(node), &Change::Remove(true));
        assert_eq!(remove(1), Err(Refusal::LastVoter));
        assert_eq!(remove(3), Err(Refusal::NotFound));
        let one = remove(2).unwrap();
        assert_eq!(add(&one, 2, "b", false), Err(Refusal::IdTaken));
        let again = add(&one, 3, "b", false).unwrap();
        assert_eq!(again.version, 3);
        assert_eq!(Roster::from_schema(again.to_schema()), Some(again));
    }

    #[test]
    fn staging_members_count_towards_the_voter_limit() {
        let full = add(&Roster::of_voters((1..=6).map(NodeId)), 7, "g", false).unwrap();
        assert_eq!(add(&full, 8, "h", false), Err(Refusal::TooManyVoters));
        let more = add(&full, 8, "h", true).unwrap();
        assert_eq!(add(&more, 9, "i", true), Err(Refusal::TooManyLearners));
        let promote = |node| more.changed(NodeId(node), &Change::Promote(true));
        assert_eq!(promote(7), Err(Refusal::NoLearner));
        assert_eq!(promote(8), Err(Refusal::TooManyVoters));
    }
}
