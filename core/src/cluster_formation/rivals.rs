//! Keeps a member from serving beside another cluster on its list.
//!
//! A cluster's only voter needs nobody's consent to grant a lock. Suppose that the service of three
//! machines ran once with its defaults, before each got the list `a, b, c`. Each then has the data
//! of a cluster of one, all with the same IDs, and Raft sees nothing wrong if all three serve.
//!
//! So a sole voter asks the listed servers, and waits while it has a *rival*: a process that has a
//! leader, and is none of its present or former fellow members. It asks at three times:
//!
//! 1. Before it starts, so that it does not disturb a rival that serves; see [`Rivals::note`].
//! 2. Once it leads, but before it serves. Of two that start together, at least one then finds the
//!    other; see [`Identity::yields_to`].
//! 3. Every second afterwards, since a partition may have hidden a rival.
//!
//! A member of a larger cluster asks only before it starts, and knows a rival only by its cluster
//! ID. Stopping it later could cost the real cluster its majority.

use std::collections::BTreeMap;

use super::{Leader, Listed, Obstacle, Presence, View};
use crate::{ids::NodeId, planted, roster::Roster};

/// The member that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its cluster ID.
    pub cluster: u64,
    /// Its member ID.
    pub node: NodeId,
    /// The newest cluster configuration that it knows.
    pub roster: Roster,
}

impl Identity {
    /// Whether no other member votes.
    pub fn is_sole_voter(&self) -> bool {
        self.roster.voters().eq([self.node])
    }

    /// Whether another process with this view belongs to another cluster.
    ///
    /// Only a sole voter can tell by the member ID. It has taken part in every change of its
    /// cluster configuration, whereas any other member may have missed an addition.
    pub fn is_foreign(&self, view: &View) -> bool {
        let Roster { seats, removed, .. } = &self.roster;
        let is_known = seats.contains_key(&view.node) || removed.contains(&view.node);
        let is_fellow = is_known && view.node != self.node || planted!(TrustAnEqualClusterId);
        view.cluster != self.cluster || self.is_sole_voter() && !is_fellow
    }

    /// Whether this member, which leads, must stop for another process with this view.
    ///
    /// If it `has_started` to serve, it ignores a rival that has not. That one is the one to stop,
    /// so a mistaken start does not take both down.
    pub fn yields_to(&self, view: &View, has_started: bool) -> bool {
        let counts = if has_started {
            view.voters_needed == 0 && !planted!(IgnoreALateRival)
        } else {
            !planted!(ServeWithoutASecondRound)
        };
        counts && view.leader == Leader::Reported && self.is_sole_voter() && self.is_foreign(view)
    }

    /// Whether this directory has lost writes, as when a machine is reverted to an old image, given
    /// that a peer which knows this very directory has a cluster configuration of this version.
    ///
    /// [`Identity::roster`] must be the newest in the log. No configuration can follow it without
    /// the sole voter.
    pub fn is_outdated_by(&self, version: u64) -> bool {
        self.is_sole_voter() && version > self.roster.version && !planted!(IgnoreANewerRoster)
    }

    /// The position of the listed server from which this sole voter's directory was copied, if the
    /// list gives its recorded address to another server than `own`.
    pub(super) fn original(&self, own: &Listed, list: &[Listed]) -> Option<usize> {
        let recorded = &self.roster.seats.get(&self.node)?.peer_url;
        let is_elsewhere = own.peer_url != *recorded && !planted!(ServeAsAClone);
        let position = list.iter().position(|it| it.peer_url == *recorded);
        position.filter(|_| is_elsewhere && self.is_sole_voter())
    }
}

/// The reasons not to serve that a member has found since its process started.
///
/// A rival that restarts, or stops for this member in turn, has no leader for a while. If this
/// member forgot it then, the two would take turns in granting the same locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rivals {
    /// Clusters that had a leader, by the position of a listed server that still belongs to them.
    clusters: BTreeMap<usize, u64>,
    is_outdated: bool,
}

impl Rivals {
    /// Those of a member that has stopped because of [`Identity::yields_to`].
    pub fn at(position: usize, cluster: u64) -> Self {
        Self {
            clusters: BTreeMap::from([(position, cluster)]),
            is_outdated: false,
        }
    }

    /// Those of a member that has stopped because of [`Identity::is_outdated_by`].
    pub fn outdated() -> Self {
        Self {
            clusters: BTreeMap::new(),
            is_outdated: true,
        }
    }

    /// Notes what a member that is not running has found at a position of its list.
    pub(super) fn note(&mut self, own: &Identity, position: usize, presence: &Presence) {
        match presence {
            Presence::Member(it) if own.is_foreign(it) && it.has_leader() => {
                self.clusters.insert(position, it.cluster);
            }
            Presence::Member(it) if own.is_foreign(it) && !planted!(ForgetARival) => {}
            Presence::Silent => {}
            Presence::Member(_) | Presence::Outsider(_) => drop(self.clusters.remove(&position)),
        }
    }

    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let first = self.clusters.first_key_value();
        let rival = first.map(|(position, cluster)| Obstacle::Rival(*position, *cluster));
        self.is_outdated.then_some(Obstacle::Outdated).or(rival)
    }
}
