//! What a server finds at an address, and how far it may trust that.
//!
//! An address does not prove who is there. Suppose that staging lists `s3.example`, and that a
//! stale DNS record still gives that name the address of a machine in production. A cluster
//! responds, but the servers of staging must neither join it nor wait for it.
//!
//! So a member sends its own list and its cluster configuration, and counts as silent unless one of
//! them has an entry of the asker's list; see [`View::is_related_to`].
//!
//! That entry may be the asker's own former member, which it then has removed. It goes on trusting
//! the cluster that it has asked for that; see [`Candidate::trusts`](super::Candidate::trusts).

use crate::{ids::NodeId, planted, roster::Roster};

/// The name of a member that was started without one.
pub const DEFAULT_NAME: &str = "default";

/// An entry of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The member's name.
    pub name: String,
    /// Its address, spelled as in a [`Roster`].
    pub peer_url: String,
}

/// What was found at a listed address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// No response, which says nothing about the disk there.
    Silent,
    /// A server that belongs to no cluster.
    Outsider(Outsider),
    /// A member.
    Member(View),
}

impl Presence {
    /// Whether a member that finds this at an address may grant a request to join as the member
    /// there.
    ///
    /// A machine that was replaced may boot again, and ask for the removal of its healthy successor.
    /// Silence is not enough either, since the successor may be restarting. `process` is that of
    /// the request.
    pub fn confirms_request_of(&self, process: u64) -> bool {
        matches!(self, Self::Outsider(it) if it.process == process) || planted!(GrantASeatUnchecked)
    }
}

/// The response of a server that belongs to no cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outsider {
    /// Random. A server never responds with the same one before and after being a member.
    pub process: u64,
    /// Its list.
    pub list: Vec<Listed>,
    /// Whether it has the data of a removed member.
    pub was_removed: bool,
}

/// What a member knows of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The cluster ID. Two clusters have the same one if they began with the same settings or disk.
    pub cluster: u64,
    /// The member that responds.
    pub node: NodeId,
    /// Random for each start.
    pub process: u64,
    /// Its list; empty without one.
    pub list: Vec<Listed>,
    /// The members.
    pub roster: Roster,
    /// Whether the cluster has a leader.
    pub leader: Leader,
    /// The number of voters that a new cluster awaits before it serves clients, and 0 afterwards.
    /// It is at least 1 while a starting member looks for rivals.
    pub voters_needed: usize,
}

/// The evidence that a cluster has a leader, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leader {
    /// The member knows none.
    Absent,
    /// There may be one. A learner has no election timeout after which it would forget a leader
    /// that has gone silent.
    Presumed,
    /// A voter has heard from one within its election timeout.
    Reported,
}

impl View {
    /// Whether the cluster may have a leader.
    pub fn has_leader(&self) -> bool {
        self.leader != Leader::Absent
    }

    /// Whether this can be the cluster that the server `name` means with its `list`.
    ///
    /// A member that sends no list gets the benefit of the doubt, because its cluster configuration
    /// may have the name or the address of its first start. If the server itself was added, and
    /// has not joined, it has no name in the cluster yet, so its address is enough.
    pub fn is_related_to(&self, name: &str, list: &[Listed]) -> bool {
        let mut seats = self.roster.seats.values();
        let is_seated = seats.any(|seat| {
            list.iter().any(|it| {
                let (has_name, has_address) = (seat.name == it.name, seat.peer_url == it.peer_url);
                let awaits_server = seat.is_vacant() && it.name == name;
                if self.list.is_empty() {
                    has_name || has_address || seat.name == DEFAULT_NAME
                } else {
                    has_address && (has_name || awaits_server)
                }
            })
        });
        is_seated || self.list.iter().any(|it| list.contains(it)) || planted!(TrustAnyAddress)
    }
}
