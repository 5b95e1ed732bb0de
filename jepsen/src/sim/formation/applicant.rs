//! The steps of a server that is not running as a member.

use conclave_core::{
    cluster_formation::{
        Candidate, Directory, Identity, Listed, Obstacle, Presence, Request, Step, View,
        voters_needed,
    },
    ids::NodeId,
    roster::Roster,
};
use conclave_proto::internal::{AddMember, change_members::Change};

use super::{
    STAGING, Site,
    checks::Witness,
    machine::{Data, Disk, OwnName, Phase, Process},
};
use crate::checkers::Verdict;

impl Site {
    /// Starts a machine's server, unless its settings are rejected.
    pub(super) fn start(&mut self, index: usize) {
        let list = self.list_of(index);
        let machine = &self.machines[index];
        if machine.disk.data.is_none() && !list.contains(&machine.address) {
            return;
        }
        let witness = Witness::new(self.clock);
        self.trace(index, format_args!("starts with {list:?}"));
        self.machines[index].process = Some(Process {
            entries: self.entries(index, &list),
            candidate: self.candidate(index, &list),
            list,
            phase: Phase::Asking,
            round: Vec::new(),
            position: 0,
            has_another_directory: false,
            is_unwanted: false,
            witness,
        });
        self.observe();
    }

    pub(super) fn candidate(&mut self, index: usize, list: &[usize]) -> Candidate {
        let machine = &self.machines[index];
        let (mut own, directory) = (self.entry(machine.address), machine.directory());
        if let (false, Directory::Member(it)) = (list.contains(&machine.address), &directory) {
            own.peer_url.clone_from(&it.roster.seats[&it.node].peer_url);
        }
        Candidate::new(own, self.entries(index, list), self.rng.next(), directory)
    }

    /// The addresses on the list of a machine's next start.
    pub(super) fn list_of(&self, index: usize) -> Vec<usize> {
        if STAGING.contains(&index) {
            return STAGING.to_vec();
        }
        let machine = &self.machines[index];
        let mut list = self.list.clone();
        if machine.has_own_spelling && !list.contains(&machine.address) {
            list.push(machine.address);
        }
        list
    }

    /// A list as the settings of a machine spell it.
    fn entries(&self, index: usize, list: &[usize]) -> Vec<Listed> {
        let machine = &self.machines[index];
        let spelled = |address: &usize| {
            let mut entry = self.entry(*address);
            if machine.has_own_spelling && *address != machine.address {
                entry.peer_url.insert_str(0, "ip-");
            }
            entry
        };
        list.iter().map(spelled).collect()
    }

    /// Asks one address, and decides after the last.
    pub(super) fn ask_next(&mut self, index: usize) -> Verdict {
        let machine = &self.machines[index];
        let position = machine.process().position;
        let address = machine.process().list[position];
        let assumes_own = address == machine.address && machine.own_name == OwnName::Loopback;
        let (presence, from) = if assumes_own {
            (machine.process().candidate.presence(), Some(index))
        } else {
            self.ask(index, address)
        };
        if from.is_none() {
            self.check_silence(index, address)?;
        }
        self.witness_response(index, position, &presence, from);
        let process = self.machines[index].process_mut();
        process.round.truncate(position);
        process.round.push((presence, from));
        process.position = (position + 1) % process.list.len();
        if process.position > 0 {
            return Ok(());
        }
        let round = Vec::from_iter(process.round.iter().map(|it| it.0.clone()));
        let step = process.candidate.decide(&round);
        self.check_decision(index, &step)?;
        self.machines[index].process_mut().phase = Phase::Acting(step);
        Ok(())
    }

    pub(super) fn act(&mut self, machine: usize, step: Step) -> Verdict {
        self.trace(machine, format_args!("{step:?}"));
        let process = self.machines[machine].process_mut();
        process.phase = Phase::Asking;
        process.is_unwanted = step == Step::Wait(Obstacle::Unwanted);
        match step {
            Step::Wait(_) => return Ok(()),
            Step::Request(cluster, request) => return self.request(machine, cluster, request),
            Step::Resume => {}
            Step::Found => self.found(machine)?,
            Step::Take(node, view) => self.take(machine, node, view)?,
        }
        self.run_as_member(machine);
        self.observe();
        Ok(())
    }

    /// Opens the log, and with it the newest roster.
    pub(super) fn run_as_member(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let needed = voters_needed(machine.process().list.len());
        (machine.disk.learner_of, machine.disk.removed_learner) = (None, None);
        let data = machine.data_mut();
        (data.lagging, data.voters_needed) = (None, data.voters_needed.min(needed));
        let asks_again = data.identity.is_sole_voter();
        let candidate = self.candidate(index, &self.machines[index].process().list.clone());
        let process = self.machines[index].process_mut();
        process.phase = if asks_again {
            Phase::Starting
        } else {
            Phase::Member
        };
        (process.candidate, process.has_another_directory) = (candidate, false);
        process.witness.vacated.clear();
    }

    fn found(&mut self, machine: usize) -> Verdict {
        self.check_overwriting(machine)?;
        self.check_founding(machine)?;
        let own = self.entry(self.machines[machine].address);
        let ids = (self.rng.next(), NodeId(self.rng.next()));
        let mut data = self.sole_voter(machine, ids, (own.name, own.peer_url), self.clock);
        data.voters_needed = voters_needed(self.machines[machine].process().list.len());
        self.histories[data.history].voters_max = Some(1);
        self.machines[machine].disk.data = Some(data);
        Ok(())
    }

    /// The data of a new cluster of one, with these IDs, this name and address, and this last token.
    pub(super) fn sole_voter(
        &mut self,
        machine: usize,
        (cluster, node): (u64, NodeId),
        seat: (String, String),
        token: u64,
    ) -> Data {
        let mut roster = Roster::default().with(node, |it| (it.name, it.peer_url) = seat);
        roster.version = 0;
        let history = self.begin_history(machine, &roster, token);
        let identity = Identity {
            cluster,
            node,
            roster,
        };
        Data::new(history, identity, self.rng.next())
    }

    fn take(&mut self, machine: usize, node: NodeId, view: View) -> Verdict {
        self.check_overwriting(machine)?;
        let mut round = self.machines[machine].process().round.iter();
        let is_source = |it: &Presence| matches!(it, Presence::Member(it) if (it.cluster, &it.roster) == (view.cluster, &view.roster));
        let position = round.position(|it| is_source(&it.0));
        let history = self.history_at(machine, position.expect("the view is from the round"));
        self.check_joining(machine, history)?;
        // A stale view may show a seat as vacant that a lost directory has taken. The cluster
        // rejects the new one, which then counts as removed.
        let incarnation = self.rng.next();
        let is_taken = self.histories[history]
            .roster
            .is_taken_from(node, incarnation);
        let identity = Identity {
            cluster: view.cluster,
            node: if is_taken { NodeId(0) } else { node },
            roster: view.roster,
        };
        let mut data = Data::new(history, identity, incarnation);
        data.voters_needed = view.voters_needed;
        self.machines[machine].disk = Disk {
            data: Some(data),
            ..Disk::default()
        };
        Ok(())
    }

    /// Sends a request to a member, which may have stopped since it responded.
    fn request(&mut self, machine: usize, cluster: u64, request: Request) -> Verdict {
        let disk = &mut self.machines[machine].disk;
        if let Request::Vacate { node, is_learner } = request {
            disk.learner_of = is_learner.then_some(cluster);
            disk.removed_learner.take_if(|it| it.1 != node);
        }
        let is_learner = disk.learner_of == Some(cluster);
        let Some(grantor) = self.grantor(machine, cluster) else {
            return Ok(());
        };
        let (address, process) = (
            self.machines[machine].address,
            self.machines[machine].process(),
        );
        let number = process.candidate.process();
        let found = self.dial(grantor, address).map(|it| self.presence(it));
        let is_confirmed = found
            .unwrap_or(Presence::Silent)
            .confirms_request_of(number);
        if !is_confirmed {
            return Ok(());
        }
        self.check_joining(machine, self.machines[grantor].data().history)?;
        match request {
            Request::Vacate { node, .. } => self.vacate(machine, grantor, node),
            Request::Add => {
                self.check_suffrage(machine, grantor, is_learner)?;
                self.add(grantor, address, is_learner);
                Ok(())
            }
        }
    }

    /// Chooses a running member as the server does.
    fn grantor(&mut self, machine: usize, cluster: u64) -> Option<usize> {
        let process = self.machines[machine].process();
        let grantors = process.round.iter().filter_map(|response| match response {
            (Presence::Member(it), Some(from)) if it.cluster == cluster && it.has_leader() => {
                Some((*from, it))
            }
            _ => None,
        });
        let grantors = Vec::from_iter(grantors);
        let (grantor, view) = *grantors.get(self.rng.index(grantors.len().max(1)))?;
        let is_same = |it: &View| (it.cluster, it.process) == (cluster, view.process);
        let runs = self.machines[grantor].is_in(&Phase::Member);
        (runs && matches!(self.presence(grantor), Presence::Member(it) if is_same(&it)))
            .then_some(grantor)
    }

    fn vacate(&mut self, machine: usize, grantor: usize, node: NodeId) -> Verdict {
        self.check_eviction(machine, grantor, node)?;
        let history = self.machines[grantor].data().history;
        let was_learner = self.is_learner(history, node);
        if self.change(grantor, node, &Change::Remove(true)) {
            let machine = &mut self.machines[machine];
            machine.process_mut().witness.vacated.push((history, node));
            if was_learner {
                machine.disk.removed_learner = Some((history, node));
            }
        }
        self.observe();
        Ok(())
    }

    /// The member on `grantor` adds one at an address.
    pub(super) fn add(&mut self, grantor: usize, address: usize, is_learner: bool) {
        let add = Change::Add(AddMember {
            peer_url: self.entry(address).peer_url,
            is_learner,
            learners_max: 1,
        });
        let node = NodeId(self.rng.next());
        self.change(grantor, node, &add);
    }
}
