//! The members of the cluster: from the flags at a member's first start, and from then on from
//! its data directory.

use std::collections::BTreeSet;

use conclave_core::{
    ids::NodeId,
    limits::VOTERS_MAX,
    roster::{Roster, Seat, Suffrage},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::config::{address::Url, error::OptionsError};

/// The members of the cluster, and which of them this one is.
///
/// Ids are given once, at a member's first start, and do not change when addresses do. The first
/// ids are hashes of the peer address and the token. So members with the same `initial-cluster` and
/// token compute the same ids without talking to each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The cluster's id; never 0.
    pub cluster: u64,
    own: NodeId,
    /// With this member, even if it was removed.
    members: Vec<Member>,
    /// See [`Roster::version`].
    pub(crate) version: u64,
    pub(crate) removed: BTreeSet<NodeId>,
}

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Its name, unique in the cluster; empty until a member that was added has started.
    pub name: String,
    /// The address at which the other members reach it.
    pub peer_url: Url,
    /// Whether it votes.
    pub suffrage: Suffrage,
    /// See [`Seat::incarnation`].
    pub incarnation: u64,
}

impl Member {
    /// `None` if the address cannot be read, which no member lets into a roster.
    pub(crate) fn of(id: NodeId, seat: &Seat) -> Option<Self> {
        Some(Self {
            id,
            name: seat.name.clone(),
            peer_url: Url::parse_peer("roster", &seat.peer_url).ok()?,
            suffrage: seat.suffrage,
            incarnation: seat.incarnation,
        })
    }

    pub(crate) fn seat(&self) -> Seat {
        Seat {
            name: self.name.clone(),
            peer_url: self.peer_url.recorded(),
            suffrage: self.suffrage,
            incarnation: self.incarnation,
        }
    }
}

impl Topology {
    /// The members that the flags of a new cluster list.
    pub(crate) fn new(
        own: &str,
        members: Vec<(String, Url)>,
        token: &str,
    ) -> Result<Self, OptionsError> {
        if members.len() > VOTERS_MAX {
            return Err(OptionsError::TooManyMembers {
                members: members.len(),
            });
        }
        let mut names = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for (name, url) in &members {
            if !names.insert(name) {
                return Err(OptionsError::DuplicateName { name: name.clone() });
            }
            if !addresses.insert(url.recorded()) {
                return Err(OptionsError::DuplicatePeerUrl { url: url.clone() });
            }
        }
        let members = members.into_iter().map(|(name, peer_url)| Member {
            id: member_id(&peer_url, token),
            name,
            peer_url,
            suffrage: Suffrage::Voter,
            incarnation: 0,
        });
        let mut members: Vec<Member> = members.collect();
        members.sort_by_key(|member| member.id);
        if members.windows(2).any(|pair| pair[0].id == pair[1].id) {
            return Err(OptionsError::IdCollision);
        }
        let cluster = cluster_id(&members, token);
        let is_own = |member: &&Member| member.name == own;
        let Some(own) = members.iter().find(is_own).map(|member| member.id) else {
            return Err(OptionsError::NotInCluster {
                name: own.to_owned(),
            });
        };
        Ok(Self {
            cluster,
            own,
            members,
            version: 0,
            removed: BTreeSet::new(),
        })
    }

    /// The members of a roster, as one of them sees them, or one that was removed. `own` keeps its
    /// name, and says whether members talk over TLS.
    pub(crate) fn of(cluster: u64, own: &Member, roster: &Roster) -> Self {
        let seats = roster.seats.iter();
        let mut members: Vec<_> = seats.filter_map(|(id, it)| Member::of(*id, it)).collect();
        if let Err(place) = members.binary_search_by_key(&own.id, |member| member.id) {
            members.insert(place, own.clone());
        }
        let mut topology = Self {
            cluster,
            own: own.id,
            members,
            version: roster.version,
            removed: roster.removed.clone(),
        };
        topology.rename(&own.name);
        topology.turn_to_tls(own.peer_url.is_tls());
        topology
    }

    /// The same cluster with another roster.
    pub(crate) fn with(&self, roster: &Roster) -> Self {
        Self::of(self.cluster, self.own(), roster)
    }

    pub(crate) fn roster(&self) -> Roster {
        Roster {
            version: self.version,
            seats: self.seated().map(|it| (it.id, it.seat())).collect(),
            removed: self.removed.clone(),
        }
    }

    /// All members, without this one if it was removed.
    pub(crate) fn seated(&self) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .filter(|it| !self.removed.contains(&it.id))
    }

    /// This member.
    pub fn own(&self) -> &Member {
        self.member(self.own).expect("a topology has its own id")
    }

    /// Whether both have the same members at the same places, with whatever ids.
    pub(crate) fn is_same_list(&self, other: &Self) -> bool {
        self.members.len() == other.members.len()
            && self.members.iter().all(|member| {
                let is_same = |it: &Member| member.peer_url.is_same_place(&it.peer_url);
                other.members.iter().any(is_same)
            })
    }

    /// Notes whether the members talk over TLS, which is a setting and no part of their addresses.
    pub(crate) fn turn_to_tls(&mut self, is_tls: bool) {
        for member in &mut self.members {
            member.peer_url = member.peer_url.with_tls(is_tls);
        }
    }

    /// Gives this member another name.
    pub(crate) fn rename(&mut self, name: &str) {
        let own = self.own;
        let is_own = |member: &&mut Member| member.id == own;
        if let Some(member) = self.members.iter_mut().find(is_own) {
            member.name = name.to_owned();
        }
    }

    /// All members in order of id.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// All members but this one.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.own)
    }

    /// The member with this id, if there is one.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// A hash of the given parts that must never change: directories without a list of members are
/// recognized by it. Never 0, which means "nobody".
fn stable_id<'a>(parts: impl Iterator<Item = &'a [u8]>) -> u64 {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
        bytes.extend_from_slice(part);
    }
    xxh3_64(&bytes).max(1)
}

/// The same with and without TLS, so that a cluster that had no list of members can turn to it.
fn member_id(peer_url: &Url, token: &str) -> NodeId {
    let url = peer_url.recorded();
    NodeId(stable_id([url.as_bytes(), token.as_bytes()].into_iter()))
}

fn cluster_id(members: &[Member], token: &str) -> u64 {
    let ids: Vec<[u8; 8]> = members
        .iter()
        .map(|member| member.id.0.to_le_bytes())
        .collect();
    stable_id(
        ids.iter()
            .map(<[u8; 8]>::as_slice)
            .chain([token.as_bytes()]),
    )
}
