//! The invariants, judged by the true history of each disk.
//!
//! They excuse only what no server can detect: a rival that it cannot reach, a list that names no
//! survivor, volumes that are not mounted, and two machines that both seem to have one address.

use std::collections::BTreeMap;

use conclave_core::{
    cluster_formation::{Obstacle, Presence, Request, Step},
    ids::NodeId,
};

use super::{
    MACHINES, STAGING, Site, TWIN,
    machine::{Data, Machine, OwnName, Phase},
    operator::Fault,
};
use crate::checkers::{Verdict, broken};

const ONE_CLUSTER: &str = "one_cluster";
const KEEPS_DATA: &str = "keeps_data";
const TOKENS_RISE: &str = "tokens_rise";
const KEEPS_LEARNERS: &str = "keeps_learners";
const STAYS_REMOVED: &str = "stays_removed";
pub(super) const LIVENESS: &str = "liveness";

/// What has happened in a run.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// Whether production may have two histories through no fault of its servers.
    may_be_split: bool,
    /// Whether the twin and its original may both have been taken for the owner of their address.
    is_ambiguous: bool,
    has_had_stale_records: bool,
    /// When the last fault occurred.
    disturbed_at: u64,
    /// The highest token that production has issued.
    token: u64,
    /// The number of locks that each history has granted.
    pub(super) writes: BTreeMap<usize, u64>,
}

impl Record {
    pub(super) fn note(&mut self, fault: Fault, now: u64) {
        self.disturbed_at = now;
        self.is_ambiguous |= fault == Fault::Replace;
        self.has_had_stale_records |= fault.makes_records_stale();
    }
}

/// What has been true during the life of a process.
#[derive(Debug, Default)]
pub(super) struct Witness {
    started_at: u64,
    /// All listed disks were empty at once.
    saw_all_empty: bool,
    /// Its list left out all members of a cluster or another founder, or data appeared from nowhere.
    is_misled: bool,
    /// A member that it does not list has dialled it.
    pub(super) is_greeted: bool,
    /// That was before its last decision.
    was_warned: bool,
    /// The history of the last response from each position.
    histories: BTreeMap<usize, usize>,
    /// The positions at which another history has served, and is still at home.
    rivals: Vec<usize>,
    /// It has had a response from a member of another history, which it cannot tell to be unrelated.
    has_met_another: bool,
    /// A member has shown it that its directory is an old copy.
    is_outdated: bool,
    /// The histories that have removed a member at its request, each with that member.
    pub(super) vacated: Vec<(usize, NodeId)>,
    /// It has asked for the removal of a member, with or without success.
    has_asked_to_vacate: bool,
}

impl Witness {
    pub(super) fn new(started_at: u64) -> Self {
        Self {
            started_at,
            ..Self::default()
        }
    }
}

/// What the servers have seen.
impl Site {
    /// The histories of production of which a majority of the voters has its data on these machines.
    pub(super) fn living(&self, is_home: impl Fn(&Machine, &Data) -> bool) -> Vec<usize> {
        let has_majority = |index: &usize| {
            let history = &self.histories[*index];
            let has_data = |node| {
                let is_member = |it: &Data| {
                    (it.history, it.identity.node) == (*index, node) && self.has_seat(it)
                };
                let mut machines = self.machines.iter();
                machines.any(|it| {
                    it.disk
                        .data
                        .as_ref()
                        .is_some_and(|data| is_member(data) && is_home(it, data))
                })
            };
            !history.is_staging && history.roster.has_majority(has_data)
        };
        let mut found = Vec::from_iter(
            self.machines
                .iter()
                .flat_map(|it| &it.disk.data)
                .map(|it| it.history),
        );
        found.sort_unstable();
        found.dedup();
        found.retain(has_majority);
        found
    }

    /// Whether data is that of a current member. Of two that have taken one seat, only one is.
    pub(super) fn has_seat(&self, data: &Data) -> bool {
        let (roster, node) = (&self.histories[data.history].roster, data.identity.node);
        roster.seats.contains_key(&node) && !roster.is_taken_from(node, data.incarnation)
    }

    fn is_member(&self, machine: usize, history: usize) -> bool {
        let data = self.machines[machine].disk.data.as_ref();
        data.is_some_and(|it| it.history == history && self.has_seat(it))
    }

    fn may_found(&self, index: usize) -> bool {
        let machine = &self.machines[index];
        let is_first = machine
            .process
            .as_ref()
            .is_some_and(|it| it.list[0] == machine.address);
        machine.disk.data.is_none() && is_first
    }

    /// Updates the witnesses of founders after a change of the disks, the processes or the members.
    pub(super) fn observe(&mut self) {
        let twins = [self.machines[TWIN].address, TWIN];
        self.record.is_ambiguous |= self.active.contains(&TWIN)
            && twins
                .iter()
                .any(|it| self.machines[*it].own_name != OwnName::Dns);
        for machine in self.production() {
            if !self.may_found(machine) {
                continue;
            }
            let list = &self.machines[machine].process().list;
            // Nobody can tell which of two machines responds at the twin's address.
            let certain = list
                .iter()
                .filter(|it| !self.record.is_ambiguous || **it != twins[0]);
            let are_empty = certain
                .clone()
                .all(|it| self.machines[*it].disk.data.is_none());
            let misses = |history: &usize| !certain.clone().any(|it| self.is_member(*it, *history));
            let is_misled = self.living(|_, _| true).iter().any(misses)
                || (0..MACHINES).any(|it| self.may_found(it) && !list.contains(&it));
            let witness = &mut self.machines[machine].process_mut().witness;
            witness.saw_all_empty |= are_empty;
            witness.is_misled |= is_misled;
        }
    }

    /// Data has come to a machine by a way that the rules do not cover, perhaps just after a founder
    /// had asked it.
    pub(super) fn witness_new_data(&mut self) {
        self.record.may_be_split = true;
        for process in self.machines.iter_mut().flat_map(|it| &mut it.process) {
            process.witness.is_misled = true;
        }
    }

    /// Notes what is behind the response that a server has got from a position of its list.
    pub(super) fn witness_response(
        &mut self,
        machine: usize,
        position: usize,
        presence: &Presence,
        from: Option<usize>,
    ) {
        let Some(from) = from else {
            return;
        };
        let own = self.machines[machine].disk.data.as_ref();
        let theirs = self.machines[from]
            .disk
            .data
            .as_ref()
            .filter(|_| matches!(presence, Presence::Member(_)));
        let is_another = own
            .zip(theirs)
            .is_some_and(|(own, theirs)| own.history != theirs.history);
        let is_rival = is_another && self.is_rival(machine, from);
        let serves = is_rival && self.serves(from);
        let is_confusable = STAGING.contains(&machine) == STAGING.contains(&from);
        let history = theirs.map(|it| it.history);
        let witness = &mut self.machines[machine].process_mut().witness;
        witness.histories.extend(history.map(|it| (position, it)));
        witness.has_met_another |= is_another && is_confusable;
        witness.rivals.retain(|it| *it != position || is_rival);
        witness.rivals.extend(serves.then_some(position));
    }

    /// The history of the member that has last responded from a position of a server's list.
    pub(super) fn history_at(&self, machine: usize, position: usize) -> usize {
        self.machines[machine].process().witness.histories[&position]
    }

    /// A member that knows a sole voter's directory has shown it its roster.
    pub(super) fn witness_roster(&mut self, machine: usize, from: usize) {
        let (own, theirs) = (self.machines[machine].data(), self.machines[from].data());
        let is_later = own.history != theirs.history
            && theirs.identity.roster.version > own.identity.roster.version;
        let is_outdated = is_later && own.identity.is_sole_voter();
        self.machines[machine].process_mut().witness.is_outdated |= is_outdated;
    }

    /// Whether the data on one machine is a sole voter's, and that on another has other IDs than
    /// its fellow members. Both must have data, of different histories.
    fn is_rival(&self, machine: usize, other: usize) -> bool {
        let (own, theirs) = (
            &self.machines[machine].data().identity,
            &self.machines[other].data().identity,
        );
        let is_fellow = (own.cluster == theirs.cluster && own.node != theirs.node)
            && (own.roster.seats.contains_key(&theirs.node)
                || own.roster.removed.contains(&theirs.node));
        own.is_sole_voter() && !is_fellow && STAGING.contains(&machine) == STAGING.contains(&other)
    }

    /// Whether a voter runs on a machine, and grants locks.
    fn serves(&self, machine: usize) -> bool {
        self.machines[machine].is_in(&Phase::Member) && {
            let Data {
                identity,
                voters_needed,
                ..
            } = self.machines[machine].data();
            identity.roster.is_voter(identity.node)
                && *voters_needed == 0
                && self.has_leader(machine)
        }
    }
}

/// The checks.
impl Site {
    /// Whether a machine has the data of a member that is removed in all responses of this cluster.
    fn knows_of_its_removal(&self, machine: usize, cluster: u64) -> bool {
        let machine = &self.machines[machine];
        let data = machine.disk.data.as_ref();
        let Some(own) = data
            .map(|it| &it.identity)
            .filter(|it| it.cluster == cluster)
        else {
            return false;
        };
        machine.process().round.iter().all(|it| match &it.0 {
            Presence::Member(view) if view.cluster == cluster => {
                view.roster.removed.contains(&own.node)
            }
            _ => true,
        })
    }

    /// A member waits only if it has met another history of its own environment, and a removed one asks
    /// for no seat.
    pub(super) fn check_decision(&mut self, machine: usize, step: &Step) -> Verdict {
        let was_removed =
            matches!(step, Step::Request(it, _) if self.knows_of_its_removal(machine, *it));
        let process = self.machines[machine].process_mut();
        process.witness.has_asked_to_vacate |=
            matches!(step, Step::Request(_, Request::Vacate { .. }));
        process.witness.was_warned = process.witness.is_greeted;
        match step {
            Step::Wait(Obstacle::Rival(..))
                if !process.witness.has_met_another && !process.has_another_directory =>
            {
                broken(LIVENESS, format!("{machine} waits without a rival"))
            }
            Step::Request(_, Request::Add)
                if was_removed
                    && !process.witness.has_asked_to_vacate
                    && !process.has_another_directory =>
            {
                broken(STAYS_REMOVED, format!("{machine} undoes its removal"))
            }
            _ => Ok(()),
        }
    }

    /// A server that has had its former member removed does not take that cluster for an unrelated
    /// one. It has just counted an address as silent.
    pub(super) fn check_silence(&self, machine: usize, address: usize) -> Verdict {
        let Some(other) = self.dial(machine, address) else {
            return Ok(());
        };
        let (Presence::Member(view), Some(data)) =
            (self.presence(other), &self.machines[other].disk.data)
        else {
            return Ok(());
        };
        let mut vacated = self.machines[machine].process().witness.vacated.iter();
        if vacated
            .any(|(history, node)| *history == data.history && view.roster.removed.contains(node))
        {
            return broken(
                LIVENESS,
                format!("{machine} disowns the cluster that it has just left"),
            );
        }
        Ok(())
    }

    /// A sole voter stops only for another history.
    pub(super) fn check_stop(&mut self, machine: usize, other: usize) -> Verdict {
        let is_same = self.machines[machine].data().history == self.machines[other].data().history;
        let what = format!("{machine} stops for {other}");
        match (
            is_same,
            STAGING.contains(&machine) == STAGING.contains(&other),
        ) {
            (true, _) => broken(LIVENESS, what),
            (false, false) => broken(LIVENESS, what),
            (false, true) => Ok(()),
        }
    }

    /// A server writes no new data over data that it has not read.
    pub(super) fn check_overwriting(&mut self, index: usize) -> Verdict {
        let machine = &self.machines[index];
        if machine.process().has_another_directory && machine.disk.data.is_some() {
            broken(KEEPS_DATA, format!("{index} overwrites its volume"))
        } else {
            Ok(())
        }
    }

    /// No cluster is founded beside one that can serve, or in spite of data on a listed disk.
    pub(super) fn check_founding(&mut self, founder: usize) -> Verdict {
        if STAGING.contains(&founder) {
            return Ok(());
        }
        let process = self.machines[founder].process();
        let (witness, asked) = (&process.witness, process.round.iter().flat_map(|it| it.1));
        let is_deceived = |it: usize| self.machines[it].process.is_none();
        let twin = self.machines[TWIN].address;
        let may_miss_a_twin =
            self.machines[founder].address == twin || self.record.has_had_stale_records;
        let is_deceived = self.record.is_ambiguous && may_miss_a_twin
            || self.record.may_be_split && asked.into_iter().any(is_deceived);
        if !witness.saw_all_empty && !is_deceived {
            let what = format!("{founder} founded a cluster, but a listed server always had data");
            return broken(KEEPS_DATA, what);
        }
        if is_deceived || witness.is_misled && !witness.was_warned {
            self.witness_new_data();
        } else if let Some(history) = self.living(|_, _| true).first() {
            let what = format!("{founder} founded a cluster beside history {history}");
            return broken(ONE_CLUSTER, what);
        }
        Ok(())
    }

    /// A server joins only a cluster of its own environment.
    pub(super) fn check_joining(&mut self, machine: usize, history: usize) -> Verdict {
        if self.histories[history].is_staging == STAGING.contains(&machine) {
            return Ok(());
        }
        broken(
            ONE_CLUSTER,
            format!("{machine} joins the other environment"),
        )
    }

    /// No server removes a member whose data is on the machine that has its address.
    pub(super) fn check_eviction(&mut self, by: usize, grantor: usize, node: NodeId) -> Verdict {
        let (home, history) = (
            self.owner(self.machines[by].address),
            self.machines[grantor].data().history,
        );
        if self.is_member(home, history) && self.machines[home].data().identity.node == node {
            broken(KEEPS_DATA, format!("{by} evicts the member on {home}"))
        } else {
            Ok(())
        }
    }

    /// A server that has had its former learner removed comes back as a learner.
    pub(super) fn check_suffrage(
        &mut self,
        machine: usize,
        grantor: usize,
        is_learner: bool,
    ) -> Verdict {
        let (removed, history) = (
            self.machines[machine].disk.removed_learner,
            self.machines[grantor].data().history,
        );
        if removed.is_some_and(|it| it.0 == history) && !is_learner {
            broken(
                KEEPS_LEARNERS,
                format!("the learner on {machine} asks for a vote"),
            )
        } else {
            Ok(())
        }
    }

    /// Checks that the member on a machine may grant the lock that it has just granted.
    pub(super) fn check_write(&mut self, machine: usize) -> Verdict {
        let index = self.machines[machine].data().history;
        let history = &self.histories[index];
        if history.is_staging {
            return Ok(());
        }
        *self.record.writes.entry(index).or_default() += 1;
        let (token, listed) = (history.token, self.listed_min);
        if let Some(voters) = history.voters_max.filter(|it| 2 * it <= listed) {
            let what = format!("history {index} serves with {voters} of {listed} listed servers");
            return broken(KEEPS_DATA, what);
        }
        let process = self.machines[machine].process();
        if token <= self.record.token && !self.record.may_be_split || process.witness.is_outdated {
            return broken(
                TOKENS_RISE,
                format!("{machine} issues the old token {token}"),
            );
        }
        self.record.token = self.record.token.max(token);
        if self.machines[machine].data().identity.is_sole_voter() {
            self.check_sole_voter(machine)
        } else {
            Ok(())
        }
    }

    /// A sole voter serves neither as a clone, nor beside a rival that it could have found.
    fn check_sole_voter(&self, index: usize) -> Verdict {
        let machine = &self.machines[index];
        let (process, data) = (machine.process(), machine.data());
        let recorded = &data.identity.roster.seats[&data.identity.node].peer_url;
        let original = data
            .copied_from
            .filter(|it| *it != machine.address && it.to_string() == *recorded);
        // No server can recognize an address that its list spells in another way.
        let is_listed = |address| process.entries.contains(&self.entry(address));
        let what = if original.is_some_and(is_listed) && is_listed(machine.address) {
            "with a copy of another listed server's disk".to_owned()
        } else if let Some(position) = process.witness.rivals.first() {
            format!(
                "beside the cluster that it has found at {}",
                process.list[*position]
            )
        } else if let Some(other) = self
            .production()
            .into_iter()
            .find(|it| self.began_together(index, *it))
        {
            format!("beside {other}, which started at the same time")
        } else {
            return Ok(());
        };
        broken(ONE_CLUSTER, format!("{index} serves {what}"))
    }

    /// Whether two sole voters serve, which could reach each other ever since the first started.
    fn began_together(&self, one: usize, other: usize) -> bool {
        let finds = |from: usize, to: usize| {
            let (process, address) = (self.machines[from].process(), self.machines[to].address);
            process.witness.started_at > self.record.disturbed_at
                && process.list.contains(&address)
                && self.dial(from, address) == Some(to)
                && self.is_rival(from, to)
        };
        one != other && self.serves(other) && finds(one, other) && finds(other, one)
    }
}
