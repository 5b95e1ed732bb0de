//! The steps of a running member.

use conclave_core::{
    cluster_formation::{Presence, Rivals},
    ids::NodeId,
    roster::{Roster, Suffrage},
};
use conclave_proto::internal::change_members::Change;

use super::{Site, machine::Phase};
use crate::checkers::{Verdict, Violation};

impl Site {
    /// A member looks at one listed address, dials a peer, hears from the leader, and serves a client.
    pub(super) fn take_part(&mut self, machine: usize) -> Verdict {
        let is_sole = self.machines[machine].data().identity.is_sole_voter();
        if is_sole && self.look_for_a_rival(machine)? {
            return Ok(());
        }
        self.greet(machine)?;
        if !self.has_leader(machine) {
            return Ok(());
        }
        let name = self.entry(self.machines[machine].address).name;
        let data = self.machines[machine].data_mut();
        let (roster, node) = (&self.histories[data.history].roster, data.identity.node);
        if data.identity.roster.version < roster.version {
            data.identity.roster.clone_from(roster);
        }
        if roster.voters().count() >= data.voters_needed {
            data.voters_needed = 0;
        }
        let next = match roster.seats.get(&node) {
            Some(seat) if seat.is_vacant() => roster.with(node, |it| {
                (it.name, it.incarnation) = (name, data.incarnation)
            }),
            Some(_) if !roster.is_taken_from(node, data.incarnation) => {
                return self.serve(machine);
            }
            _ => {
                self.leave(machine);
                return Ok(());
            }
        };
        self.commit(machine, next);
        Ok(())
    }

    /// Becomes a voter if it is meant to, or else grants a lock.
    fn serve(&mut self, machine: usize) -> Verdict {
        let data = self.machines[machine].data();
        let (roster, node) = (&self.histories[data.history].roster, data.identity.node);
        if roster.seats[&node].suffrage == Suffrage::Staging {
            self.commit(
                machine,
                roster.with(node, |it| it.suffrage = Suffrage::Voter),
            );
        } else if data.voters_needed == 0 {
            self.histories[data.history].token += 1;
            self.check_write(machine)?;
        }
        Ok(())
    }

    /// A member that has lost its seat stays idle until its next start.
    fn leave(&mut self, machine: usize) {
        self.trace(machine, format_args!("has lost its seat"));
        let identity = &mut self.machines[machine].data_mut().identity;
        if identity.roster.seats.contains_key(&identity.node) {
            identity.node = NodeId(0);
        }
        self.apply_again(machine, Rivals::default());
        self.machines[machine].process_mut().phase = Phase::Idle;
    }

    fn apply_again(&mut self, machine: usize, rivals: Rivals) {
        let candidate = self.candidate(machine, &self.machines[machine].process().list.clone());
        let process = self.machines[machine].process_mut();
        (process.candidate, process.phase) = (candidate.remembering(rivals), Phase::Asking);
        process.position = 0;
        self.observe();
    }

    /// A sole voter that leads asks one listed address. Returns whether it has stopped.
    pub(super) fn look_for_a_rival(&mut self, machine: usize) -> Result<bool, Violation> {
        let process = self.machines[machine].process();
        let (position, has_started) = (process.position, process.phase == Phase::Member);
        let (presence, from) = self.ask(machine, process.list[position]);
        self.witness_response(machine, position, &presence, from);
        let process = self.machines[machine].process_mut();
        process.position = (position + 1) % process.list.len();
        if process.position == 0 {
            process.phase = Phase::Member;
        }
        let (Presence::Member(view), Some(from)) = (presence, from.filter(|it| *it != machine))
        else {
            return Ok(false);
        };
        if self.machines[machine]
            .data()
            .identity
            .yields_to(&view, has_started)
        {
            self.stop_for(machine, from, Rivals::at(position, view.cluster))?;
            return Ok(true);
        }
        self.compare_rosters(machine, from)
    }

    /// A running member gets the roster of the one on `from`. Returns whether it has stopped.
    fn compare_rosters(&mut self, machine: usize, from: usize) -> Result<bool, Violation> {
        let (own, Some(theirs)) = (
            self.machines[machine].data(),
            &self.machines[from].disk.data,
        ) else {
            return Ok(false);
        };
        let is_known = self.histories[theirs.history]
            .incarnations
            .contains(&own.incarnation);
        let version = theirs.identity.roster.version;
        let is_outdated = is_known && own.identity.is_outdated_by(version);
        if is_known {
            self.witness_roster(machine, from);
        }
        if is_outdated {
            self.stop_for(machine, from, Rivals::outdated())?;
        }
        Ok(is_outdated)
    }

    fn stop_for(&mut self, machine: usize, other: usize, rivals: Rivals) -> Verdict {
        self.trace(machine, format_args!("stops for {other}: {rivals:?}"));
        self.check_stop(machine, other)?;
        self.apply_again(machine, rivals);
        Ok(())
    }

    /// Dials one member of its roster.
    fn greet(&mut self, from: usize) -> Verdict {
        let roster = &self.machines[from].data().identity.roster;
        let node = roster.seats.keys().nth(self.rng.index(roster.seats.len()));
        let to = node.and_then(|it| self.dial_member(from, roster, *it));
        let Some(Ok([sender, receiver])) = to.map(|to| self.machines.get_disjoint_mut([from, to]))
        else {
            return Ok(());
        };
        let (address, has_data) = (receiver.address.to_string(), receiver.disk.data.is_some());
        let (roster, process) = (&sender.data().identity.roster, receiver.process_mut());
        match (&process.phase, to) {
            (Phase::Starting | Phase::Member, Some(to)) => {
                self.compare_rosters(to, from)?;
            }
            _ if !has_data => {
                process.candidate.greeted(roster);
                let is_unlisted =
                    |it: &String| process.entries.iter().all(|entry| entry.peer_url != *it);
                let mut urls = roster.seats.values().map(|it| &it.peer_url);
                process.witness.is_greeted |=
                    urls.clone().any(|it| *it == address) && urls.any(is_unlisted);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn is_learner(&self, history: usize, node: NodeId) -> bool {
        let seat = self.histories[history].roster.seats.get(&node);
        seat.is_some_and(|it| it.suffrage == Suffrage::Learner)
    }

    /// The member on `from` changes the roster. Returns whether that took effect.
    pub(super) fn change(&mut self, from: usize, node: NodeId, change: &Change) -> bool {
        let roster = &self.histories[self.machines[from].data().history].roster;
        let next = roster.changed(node, change);
        next.is_ok_and(|next| self.commit(from, next))
    }

    fn commit(&mut self, from: usize, mut next: Roster) -> bool {
        if !self.has_leader(from) || !self.reaches_majority(from, &next) {
            return false;
        }
        let index = self.machines[from].data().history;
        let last = self.histories[index].roster.clone();
        // The leader is a voter before and after. It records its own directory in the roster.
        let mut voters = last.voters().filter(|it| next.is_voter(*it));
        let Some(leader) = voters.find_map(|it| self.fellow(from, &last, it)) else {
            return false;
        };
        let data = self.machines[leader].data_mut();
        next.seats
            .entry(data.identity.node)
            .and_modify(|it| it.incarnation = data.incarnation);
        data.identity.roster.clone_from(&next);
        if self.rng.chance(20_000) {
            data.lagging = Some(last.clone());
            self.machines[leader].process = None;
        }
        self.trace(from, format_args!("history {index} has {next:?}"));
        let history = &mut self.histories[index];
        history
            .incarnations
            .extend(next.seats.values().map(|it| it.incarnation));
        history.voters_max = history.voters_max.map(|it| it.max(next.voters().count()));
        history.roster = next;
        true
    }
}
