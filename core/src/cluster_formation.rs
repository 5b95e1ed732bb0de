//! The rules by which servers that share a list of members form one cluster, and return to it.
//!
//! A starting server asks all listed addresses, its own included, and passes each round of
//! responses to its [`Candidate`], which says what to do. It joins the cluster that any of them
//! belongs to. Only if all are empty does the first on the list found one.
//! `docs/internals/decisions/formation.md` explains why that is safe.
//!
//! Neither an address nor a disk is taken at face value: `presence` has the rules for who responds
//! at an address, and `rivals` those for a member whose data may not be the real cluster's.

mod presence;
mod rivals;

use std::collections::{BTreeMap, BTreeSet};

pub use self::{
    presence::{DEFAULT_NAME, Leader, Listed, Outsider, Presence, View},
    rivals::{Identity, Rivals},
};
use crate::{
    ids::NodeId,
    planted,
    roster::{Roster, Suffrage},
};

/// What a starting server finds on its own disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Directory {
    /// No data.
    Empty,
    /// The data of a member.
    Member(Identity),
    /// The data of this cluster and member, which is known to have been removed.
    Removed(u64, NodeId),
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
    /// Remove its former self.
    Vacate {
        /// The ID keeps a late request from removing its successor.
        node: NodeId,
        /// If so, the server must first note that on its disk. After the removal nobody else knows
        /// it, and a restart must not turn a learner into a voter.
        is_learner: bool,
    },
    /// Add a member at its address.
    Add,
}

/// Why a server waits. A `usize` is a position on the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Its own address does not lead to this process.
    OwnAddress,
    /// No cluster responds, but these servers might have one.
    Silent(Vec<usize>),
    /// One process responds at both of these addresses, so one of the two servers is unheard.
    SameProcess(usize, usize),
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
    /// It has the data of a sole voter, whose address the list gives to this other server.
    Copy(usize),
    /// It has the data of a sole voter, but the cluster has changed its members since.
    Outdated,
    /// An operator has removed it from the cluster, and has not added it again.
    Unwanted,
}

/// The number of voters without which the cluster of a list does not begin to serve. Otherwise a
/// founder would acknowledge writes that vanish with its one disk.
pub fn voters_needed(listed: usize) -> usize {
    planted!(ServeAsALoneFounder, 1, listed / 2 + 1)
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
    rivals: Rivals,
    /// The clusters that it has asked to remove its former member, each with that member.
    vacated: BTreeSet<(u64, NodeId)>,
    /// Whether it asks for a seat although it was removed.
    rejoins: bool,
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
            rivals: Rivals::default(),
            vacated: BTreeSet::new(),
            rejoins: false,
        }
    }

    /// With `rejoins`, a start is the operator's order to undo a removal.
    #[must_use]
    pub fn rejoining(self, rejoins: bool) -> Self {
        Self { rejoins, ..self }
    }

    /// For a member that has stopped because of these.
    #[must_use]
    pub fn remembering(self, rivals: Rivals) -> Self {
        Self { rivals, ..self }
    }

    /// See [`Outsider::process`].
    pub fn process(&self) -> u64 {
        self.process
    }

    /// This server's response to others.
    pub fn presence(&self) -> Presence {
        let process = self.process;
        let list = self.list.clone();
        match &self.directory {
            Directory::Member(own) => Presence::Member(View {
                cluster: own.cluster,
                node: own.node,
                process,
                list,
                roster: own.roster.clone(),
                leader: Leader::Absent,
                // A member that has not started yet has no say in whether its cluster serves.
                voters_needed: usize::MAX,
            }),
            directory => Presence::Outsider(Outsider {
                process,
                list,
                was_removed: *directory != Directory::Empty,
            }),
        }
    }

    /// Whether a member with this view can belong to the cluster that the list means. Any other must
    /// count as silent in a round.
    pub fn trusts(&self, view: &View) -> bool {
        let has_removed = |(cluster, node): &(u64, NodeId)| {
            *cluster == view.cluster && view.roster.removed.contains(node)
                || planted!(TrustAnyClusterAfterARemoval)
        };
        view.is_related_to(&self.own.name, &self.list) || self.vacated.iter().any(has_removed)
    }

    /// Notes that a member with this cluster configuration has dialled this server.
    pub fn greeted(&mut self, roster: &Roster) {
        let mut seats = roster.seats.values();
        if seats.any(|it| it.peer_url == self.own.peer_url) && !planted!(IgnoreAFormerPeer) {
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
        match &self.directory {
            // Note this member's removal, unless it is a sole voter. Nobody can remove one, so a
            // configuration that says so is not that of its cluster.
            Directory::Member(own)
                if !own.is_sole_voter()
                    && roster(own.cluster).is_some_and(|it| it.removed.contains(&own.node)) =>
            {
                self.directory = Directory::Removed(own.cluster, own.node);
            }
            Directory::Member(own) => {
                for (position, presence) in round.iter().enumerate() {
                    self.rivals.note(own, position, presence);
                }
                return self.resume(own, &clusters);
            }
            // A removed member that its cluster still lists resumes, since it may be the only one to
            // know that its removal was committed.
            Directory::Removed(cluster, node)
                if roster(*cluster).is_some_and(|it| it.seats.contains_key(node)) =>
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
        if let Ok(Step::Request(cluster, Request::Vacate { node, .. })) = step
            && !planted!(ForgetARemoval)
        {
            self.vacated.insert((cluster, node));
        }
        step.unwrap_or_else(Step::Wait)
    }

    /// A member does not help its cluster to a majority while another one serves in its place.
    fn resume(&self, own: &Identity, clusters: &BTreeMap<u64, View>) -> Step {
        let serves_anyway =
            !own.is_sole_voter() && clusters.get(&own.cluster).is_some_and(View::has_leader);
        let copy = own.original(&self.own, &self.list).map(Obstacle::Copy);
        let obstacle = copy.or_else(|| self.rivals.obstacle().filter(|_| !serves_anyway));
        obstacle.map_or(Step::Resume, Step::Wait)
    }

    /// Two servers with the same settings would otherwise both found, or evict each other.
    fn has_reached_itself(&self, round: &[Presence]) -> bool {
        let own = self.list.iter().zip(round).find(|it| *it.0 == self.own);
        matches!(own, Some((_, Presence::Outsider(it))) if it.process == self.process)
            || planted!(ActForATwin)
    }

    /// Responses are not simultaneous, and a cluster may move between them. But if each server is
    /// the same empty process in two rounds, all were empty at once between the two.
    fn found(&mut self, round: &[Presence]) -> Result<Step, Obstacle> {
        let empty = self.all_empty(round)?;
        if let Some((first, second)) = repeated(&empty).filter(|_| !planted!(CountAProcessTwice)) {
            return Err(Obstacle::SameProcess(first, second));
        }
        if !self.unlisted.is_empty() {
            return Err(Obstacle::Unlisted(self.unlisted.clone()));
        }
        let is_unchanged = planted!(IgnoreARestart, !self.empty.is_empty(), self.empty == empty);
        self.empty = empty;
        let is_first = self.list.first() == Some(&self.own) || planted!(LetAnyoneFound);
        if is_first && (is_unchanged || planted!(FoundAfterOneRound)) {
            Ok(Step::Found)
        } else {
            Err(Obstacle::Founder)
        }
    }

    /// Returns the processes of all servers, if they are empty and agree on the list.
    fn all_empty(&self, round: &[Presence]) -> Result<Vec<u64>, Obstacle> {
        let silent = Vec::from_iter((0..round.len()).filter(|it| round[*it] == Presence::Silent));
        if !silent.is_empty() && !planted!(TakeSilenceForEmpty) {
            return Err(Obstacle::Silent(silent));
        }
        let process = |(position, presence): (usize, &Presence)| match presence {
            Presence::Outsider(it) if it.was_removed && !planted!(TakeRemovedForEmpty) => {
                Some(Err(Obstacle::Removed(position)))
            }
            Presence::Outsider(it) if it.list != self.list && !planted!(IgnoreAnotherList) => {
                Some(Err(Obstacle::OtherList(position)))
            }
            Presence::Outsider(it) => Some(Ok(it.process)),
            Presence::Silent | Presence::Member(_) => None,
        };
        round.iter().enumerate().filter_map(process).collect()
    }

    fn join(&self, view: View) -> Result<Step, Obstacle> {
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
            Some((node, seat)) => Request::Vacate {
                node,
                is_learner: seat.suffrage == Suffrage::Learner && !planted!(ForgetALearner),
            },
            None if self.is_unwanted(&view) => return Err(Obstacle::Unwanted),
            None => Request::Add,
        };
        Ok(Step::Request(view.cluster, request))
    }

    /// Whether this cluster has removed the member whose data it has. A server that has just asked for
    /// the removal of a later self is in the middle of replacing that. A cluster that was restored since
    /// has forgotten the removal, so there its list decides.
    fn is_unwanted(&self, view: &View) -> bool {
        let Directory::Removed(cluster, node) = self.directory else {
            return false;
        };
        let has_asked = self.vacated.iter().any(|it| it.0 == cluster);
        let was_removed = if cluster == view.cluster {
            view.roster.removed.contains(&node)
        } else {
            !view.list.contains(&self.own)
        };
        was_removed && !has_asked && !self.rejoins && !planted!(RejoinAfterARemoval)
    }
}

/// The positions of the first two equal processes.
fn repeated(processes: &[u64]) -> Option<(usize, usize)> {
    processes.iter().enumerate().find_map(|(second, process)| {
        let first = processes[..second].iter().position(|it| it == process)?;
        Some((first, second))
    })
}

/// The best view of each cluster. A leader counts for more than a newer cluster configuration,
/// which may be that of a waiting server with the same cluster ID but another history.
fn clusters_in(round: &[Presence]) -> BTreeMap<u64, View> {
    let rank = |view: &View| (view.leader, view.roster.version);
    let mut clusters = BTreeMap::new();
    for presence in round {
        if let Presence::Member(view) = presence {
            let known = clusters.entry(view.cluster).or_insert_with(|| view.clone());
            let voters_needed = known.voters_needed.min(view.voters_needed);
            if rank(view) > rank(known) {
                known.clone_from(view);
            }
            known.voters_needed = voters_needed;
        }
    }
    clusters
}

/// The only cluster with a leader. Any other is left over from before a restore or a forced start.
fn choose(clusters: BTreeMap<u64, View>) -> Result<View, Obstacle> {
    let ids = BTreeSet::from_iter(clusters.keys().copied());
    let mut led = clusters.into_values().filter(View::has_leader);
    match (led.next(), led.next(), ids.first()) {
        (Some(view), None, _) => Ok(view),
        (None, _, Some(cluster)) if ids.len() == 1 => Err(Obstacle::NoLeader(*cluster)),
        _ => Err(Obstacle::Clusters(ids)),
    }
}
