//! Which machine an address leads to, and what responds there.

use conclave_core::{
    cluster_formation::{Leader, Presence, View},
    ids::NodeId,
    roster::Roster,
};

use super::{
    Site, TWIN,
    machine::{OwnName, Phase},
};

/// The peer address of a server that was started with the default settings.
pub(super) const LOCALHOST: &str = "localhost";

impl Site {
    /// The machine that the DNS has for an address.
    pub(super) fn owner(&self, address: usize) -> usize {
        if self.is_replaced && self.machines[TWIN].address == address {
            TWIN
        } else {
            address
        }
    }

    /// The machine that `from` connects to at an address, if any.
    pub(super) fn dial(&self, from: usize, address: usize) -> Option<usize> {
        let machine = &self.machines[from];
        let to = match (machine.own_name, machine.stale) {
            (OwnName::Hosts | OwnName::ListensOnLoopback, _) if address == machine.address => from,
            (OwnName::Loopback, _) if address == machine.address => return None,
            (_, Some((stale, to))) if stale == address => to?,
            _ => self.owner(address),
        };
        let other = &self.machines[to];
        let is_open = other.own_name != OwnName::ListensOnLoopback
            && other.is_cut_off == machine.is_cut_off
            && !other.is_paused;
        (other.process.is_some() && (to == from || is_open)).then_some(to)
    }

    /// The same for the address of a member.
    pub(super) fn dial_member(&self, from: usize, roster: &Roster, node: NodeId) -> Option<usize> {
        self.dial(from, roster.seats.get(&node)?.peer_url.parse().ok()?)
    }

    /// The machine on which a member runs, if it and the member on `from` can talk.
    pub(super) fn fellow(&self, from: usize, roster: &Roster, node: NodeId) -> Option<usize> {
        let own = self.machines[from].data();
        if node == own.identity.node {
            return (!roster.is_taken_from(node, own.incarnation)).then_some(from);
        }
        let to = self.dial_member(from, roster, node)?;
        let theirs = self.machines[to].disk.data.as_ref()?;
        // A removed member learns of that when it dials.
        let is_dialled = !roster.seats.contains_key(&own.identity.node)
            || self.dial_member(to, roster, own.identity.node) == Some(from);
        let is_member =
            (theirs.history, theirs.identity.node) == (own.history, node) && self.has_seat(theirs);
        (self.machines[to].is_in(&Phase::Member) && is_member && is_dialled).then_some(to)
    }

    /// Whether the member on a machine is connected to a majority of this roster.
    pub(super) fn reaches_majority(&self, from: usize, roster: &Roster) -> bool {
        roster.has_majority(|node| self.fellow(from, roster, node).is_some())
    }

    /// Whether the member on a machine hears from a leader, or is one.
    pub(super) fn has_leader(&self, machine: usize) -> bool {
        let data = self.machines[machine].data();
        let roster = &self.histories[data.history].roster;
        // An old copy of a disk does not know that its member has become the sole voter.
        let lacks_news = roster.voters().eq([data.identity.node]) && !data.identity.is_sole_voter();
        self.reaches_majority(machine, roster) && !lacks_news
    }

    /// What `from` makes of the response at an address, and the machine that it came from.
    pub(super) fn ask(&self, from: usize, address: usize) -> (Presence, Option<usize>) {
        let asker = self.machines[from].process();
        let to = self.dial(from, address);
        match to.map_or(Presence::Silent, |to| self.presence(to)) {
            Presence::Silent => (Presence::Silent, None),
            Presence::Member(it) if !asker.candidate.trusts(&it) => (Presence::Silent, None),
            presence => (presence, to),
        }
    }

    /// The response of a machine's server.
    pub(super) fn presence(&self, machine: usize) -> Presence {
        let process = self.machines[machine].process();
        match process.phase {
            _ if self.machines[machine].notices_another_directory() => Presence::Silent,
            Phase::Starting | Phase::Member => Presence::Member(self.view(machine)),
            _ => process.candidate.presence(),
        }
    }

    fn view(&self, index: usize) -> View {
        let machine = &self.machines[index];
        let (process, data) = (machine.process(), machine.data());
        let (node, mut roster) = (data.identity.node, data.identity.roster.clone());
        // A member reports the names under which the others run, not those of their first starts.
        for (id, seat) in roster.seats.iter_mut().filter(|it| !it.1.is_vacant()) {
            let address = (*id == node).then_some(machine.address);
            if let Some(address) = address.or_else(|| seat.peer_url.parse().ok()) {
                seat.name = self.entry(address).name;
            }
        }
        View {
            cluster: data.identity.cluster,
            node,
            process: process.candidate.process(),
            list: process.entries.clone(),
            leader: match (self.has_leader(index), roster.is_voter(node)) {
                (true, true) => Leader::Reported,
                (true, false) => Leader::Presumed,
                (false, _) => Leader::Absent,
            },
            roster,
            voters_needed: data
                .voters_needed
                .max(usize::from(process.phase == Phase::Starting)),
        }
    }
}
