//! The rules of release 0.1.5 for forming a cluster, kept unchanged for programs that use them.
//!
//! The server follows [`crate::cluster_formation`] instead, which also recognizes copied and
//! outdated data directories, and needs other types for that.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    ids::NodeId,
    roster::{Roster, Suffrage},
};

/// An entry of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The member's name.
    pub name: String,
    /// Its address, spelled as in a [`Roster`].
    pub peer_url: String,
}

/// What a starting server finds on its own disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// No data.
    Empty,
    /// The data of this cluster and member.
    Member(u64, NodeId),
    /// The same, but the member is known to have been removed.
    Removed(u64, NodeId),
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
    /// The cluster ID.
    pub cluster: u64,
    /// The members.
    pub roster: Roster,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// The number of voters that a new cluster awaits before it serves clients, and 0 afterwards.
    pub voters_needed: usize,
}

/// What a starting server does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Run as the member that the directory belongs to.
    Resume,
    /// Found a cluster alone.
    Found,
    /// Send a request to a member of this cluster, and then begin another round.
    Request(u64, Request),
    /// Run as this vacant member, with a new directory.
    Take(NodeId, View),
    /// Begin another round.
    Wait(Obstacle),
}

/// A change of the members that a server may ask for on its own behalf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Remove its former self. The ID keeps a late request from removing its successor.
    Vacate(NodeId),
    /// Add a member at its address.
    Add {
        /// Whether it must not become a voter.
        is_learner: bool,
    },
}

/// Why a server waits. A `usize` is a position on the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Its own address does not lead to this process.
    OwnAddress,
    /// No cluster responds, but these servers might have one.
    Silent(Vec<usize>),
    /// No cluster responds, but this server has the data of a removed member.
    Removed(usize),
    /// This server has another list, and so might choose another founder.
    OtherList(usize),
    /// A cluster that it has heard of has members at these addresses, which are not listed.
    Unlisted(BTreeSet<String>),
    /// All are empty, and the founder has yet to act.
    Founder,
    /// These clusters respond, and none or several of them have a leader.
    Clusters(BTreeSet<u64>),
    /// This cluster has no leader.
    NoLeader(u64),
    /// This member has either its name or its address.
    Conflict(NodeId, Listed),
    /// It has data, but this server belongs to this other cluster, which was seen with a leader.
    Rival(usize, u64),
}

/// The number of voters without which the cluster of a list does not begin to serve. Otherwise a
/// founder would acknowledge writes that vanish with its one disk.
pub fn voters_needed(listed: usize) -> usize {
    listed / 2 + 1
}

/// A server that has yet to start as a member.
#[derive(Debug)]
pub struct Candidate {
    own: Listed,
    list: Vec<Listed>,
    process: u64,
    directory: Directory,
    /// The processes of the last round in which all were empty.
    empty: Vec<u64>,
    unlisted: BTreeSet<String>,
    /// Other clusters that had a leader, by the position of a server that still belongs to them.
    rivals: BTreeMap<usize, u64>,
    was_learner: bool,
}

impl Candidate {
    /// `process` must be random; see [`Outsider::process`].
    pub fn new(own: Listed, list: Vec<Listed>, process: u64, directory: Directory) -> Self {
        Self {
            own,
            list,
            process,
            directory,
            empty: Vec::new(),
            unlisted: BTreeSet::new(),
            rivals: BTreeMap::new(),
            was_learner: false,
        }
    }

    /// This server's response to others; `None` while it takes itself for a member.
    pub fn outsider(&self) -> Option<Outsider> {
        (!matches!(self.directory, Directory::Member(..))).then(|| Outsider {
            process: self.process,
            list: self.list.clone(),
            was_removed: self.directory != Directory::Empty,
        })
    }

    /// Notes that a member with this roster has dialled this server.
    pub fn greeted(&mut self, roster: &Roster) {
        let mut seats = roster.seats.values();
        if seats.any(|it| it.peer_url == self.own.peer_url) {
            self.note_unlisted(roster);
        }
    }

    fn note_unlisted(&mut self, roster: &Roster) {
        let is_unlisted = |url: &&String| self.list.iter().all(|it| it.peer_url != **url);
        let urls = roster.seats.values().map(|it| &it.peer_url);
        self.unlisted.extend(urls.filter(is_unlisted).cloned());
    }

    /// Decides on the responses of all listed addresses, in the order of the list. A round must
    /// begin after the previous one has ended.
    pub fn decide(&mut self, round: &[Presence]) -> Step {
        let clusters = clusters_in(round);
        for view in clusters.values() {
            self.note_unlisted(&view.roster);
        }
        let roster = |cluster| clusters.get(&cluster).map(|it| &it.roster);
        match self.directory {
            Directory::Member(cluster, node)
                if roster(cluster).is_some_and(|it| it.removed.contains(&node)) =>
            {
                self.directory = Directory::Removed(cluster, node);
            }
            Directory::Member(cluster, _) => return self.resume(cluster, round, &clusters),
            // A removed member that its cluster still lists resumes, since it may be the only one to
            // know that its removal was committed.
            Directory::Removed(cluster, node)
                if roster(cluster).is_some_and(|it| it.seats.contains_key(&node)) =>
            {
                return Step::Resume;
            }
            Directory::Removed(..) | Directory::Empty => {}
        }
        let step = if !self.has_reached_itself(round) {
            Err(Obstacle::OwnAddress)
        } else if clusters.is_empty() {
            self.found(round)
        } else {
            choose(clusters).and_then(|view| self.join(view))
        };
        step.unwrap_or_else(Step::Wait)
    }

    /// A member does not help its cluster to a majority while another one serves in its place.
    fn resume(&mut self, own: u64, round: &[Presence], clusters: &BTreeMap<u64, View>) -> Step {
        for (position, presence) in round.iter().enumerate() {
            match presence {
                Presence::Member(it) if it.cluster != own && it.has_leader => {
                    self.rivals.insert(position, it.cluster);
                }
                // A restart or an election does not end a cluster.
                Presence::Member(it) if it.cluster != own => {}
                Presence::Silent => {}
                Presence::Member(_) | Presence::Outsider(_) => drop(self.rivals.remove(&position)),
            }
        }
        let serves_anyway = clusters.get(&own).is_some_and(|it| it.has_leader);
        match self.rivals.first_key_value().filter(|_| !serves_anyway) {
            Some((position, cluster)) => Step::Wait(Obstacle::Rival(*position, *cluster)),
            None => Step::Resume,
        }
    }

    /// Two servers with the same settings would otherwise both found, or evict each other.
    fn has_reached_itself(&self, round: &[Presence]) -> bool {
        let own = self.list.iter().zip(round).find(|it| *it.0 == self.own);
        matches!(own, Some((_, Presence::Outsider(it))) if it.process == self.process)
    }

    /// Responses are not simultaneous, and a cluster may move between them. But if each server is
    /// the same empty process in two rounds, all were empty at once between the two.
    fn found(&mut self, round: &[Presence]) -> Result<Step, Obstacle> {
        let empty = self.all_empty(round)?;
        if !self.unlisted.is_empty() {
            return Err(Obstacle::Unlisted(self.unlisted.clone()));
        }
        let is_unchanged = self.empty == empty;
        self.empty = empty;
        let is_first = self.list.first() == Some(&self.own);
        if is_first && is_unchanged {
            Ok(Step::Found)
        } else {
            Err(Obstacle::Founder)
        }
    }

    /// Returns the processes of all servers, if they are empty and agree on the list.
    fn all_empty(&self, round: &[Presence]) -> Result<Vec<u64>, Obstacle> {
        let silent = Vec::from_iter((0..round.len()).filter(|it| round[*it] == Presence::Silent));
        if !silent.is_empty() {
            return Err(Obstacle::Silent(silent));
        }
        let process = |(position, presence): (usize, &Presence)| match presence {
            Presence::Outsider(it) if it.was_removed => Some(Err(Obstacle::Removed(position))),
            Presence::Outsider(it) if it.list != self.list => {
                Some(Err(Obstacle::OtherList(position)))
            }
            Presence::Outsider(it) => Some(Ok(it.process)),
            Presence::Silent | Presence::Member(_) => None,
        };
        round.iter().enumerate().filter_map(process).collect()
    }

    fn join(&mut self, view: View) -> Result<Step, Obstacle> {
        let mut own_seat = None;
        for (node, seat) in &view.roster.seats {
            let (name, peer_url) = (seat.name.clone(), seat.peer_url.clone());
            match (name == self.own.name, peer_url == self.own.peer_url) {
                (false, false) => {}
                (has_name, true) if has_name || seat.is_vacant() => own_seat = Some((*node, seat)),
                _ => return Err(Obstacle::Conflict(*node, Listed { name, peer_url })),
            }
        }
        let request = match own_seat {
            Some((node, seat)) if seat.is_vacant() => return Ok(Step::Take(node, view)),
            Some((node, seat)) => {
                self.was_learner = seat.suffrage == Suffrage::Learner;
                Request::Vacate(node)
            }
            None => Request::Add {
                is_learner: self.was_learner,
            },
        };
        Ok(Step::Request(view.cluster, request))
    }
}

/// The newest that is known of each cluster.
fn clusters_in(round: &[Presence]) -> BTreeMap<u64, View> {
    let mut clusters = BTreeMap::new();
    for presence in round {
        if let Presence::Member(view) = presence {
            let known = clusters.entry(view.cluster).or_insert_with(|| view.clone());
            known.has_leader |= view.has_leader;
            known.voters_needed = known.voters_needed.min(view.voters_needed);
            if view.roster.version > known.roster.version {
                known.roster.clone_from(&view.roster);
            }
        }
    }
    clusters
}

/// The only cluster with a leader. Any other is left over from before a restore or a forced start.
fn choose(clusters: BTreeMap<u64, View>) -> Result<View, Obstacle> {
    let ids = BTreeSet::from_iter(clusters.keys().copied());
    let mut led = clusters.into_values().filter(|it| it.has_leader);
    match (led.next(), led.next(), ids.first()) {
        (Some(view), None, _) => Ok(view),
        (None, _, Some(cluster)) if ids.len() == 1 => Err(Obstacle::NoLeader(*cluster)),
        _ => Err(Obstacle::Clusters(ids)),
    }
}
