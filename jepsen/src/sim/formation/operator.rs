//! The faults: what happens to machines, and what an operator does to them.

use std::mem;

use conclave_core::{cluster_formation::Identity, ids::NodeId, roster::Roster};
use conclave_proto::internal::change_members::Change;

use super::{
    MACHINES, STAGING, Site, TWIN,
    machine::{Data, Disk, OwnName, Phase},
    network::LOCALHOST,
};
use crate::checkers::Verdict;

/// Both IDs of every cluster that was started with the default settings.
const DEFAULT_ID: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    Wipe,
    WipeAll,
    Pause,
    CutOff,
    Remove,
    AddALearner,
    /// Later starts get another list.
    Relist,
    /// A server gets a list that shares only its own entry with the others'. It is added by hand, and
    /// later loses its disk.
    Respell,
    LeaveOnlyARemovedMember,
    /// A server starts empty, with a list of only itself.
    StartAlone,
    /// A server starts empty, with a list that it heads.
    StartFirst,
    EvadeTheFounder,
    /// The twin runs, although the DNS does not name it.
    StartATwin,
    /// The DNS switches between the twin and its original. Both keep running.
    Replace,
    /// A machine has run once with the default settings.
    StartWithDefaults,
    /// A snapshot is restored on one machine, without `--initial-cluster`.
    RestoreAlone,
    /// It is restored for the whole list, but some machines may be forgotten.
    RestoreAll,
    Force,
    /// The machine gets a copy of a listed one's disk, and an entry on the list.
    Clone,
    /// The machine gets an earlier copy of its disk, or one is made.
    Revert,
    /// Its volume is mounted late, or it restarts without it.
    Mount,
    /// After a power cut, all start without their volumes.
    UnmountAll,
    /// One of its DNS records is missing, or leads to another machine, perhaps of staging.
    StaleRecord,
    /// It loses its disk. Once it has had its member removed, its cluster goes down, and one of its
    /// records leads to staging.
    MisleadAfterARemoval,
    /// Its hosts file gets another entry for its own name.
    OwnName,
}

impl Fault {
    pub(super) const ALL: [Self; 26] = [
        Self::Kill,
        Self::Wipe,
        Self::WipeAll,
        Self::Pause,
        Self::CutOff,
        Self::Remove,
        Self::AddALearner,
        Self::Relist,
        Self::Respell,
        Self::LeaveOnlyARemovedMember,
        Self::StartAlone,
        Self::StartFirst,
        Self::EvadeTheFounder,
        Self::StartATwin,
        Self::Replace,
        Self::StartWithDefaults,
        Self::RestoreAlone,
        Self::RestoreAll,
        Self::Force,
        Self::Clone,
        Self::Revert,
        Self::Mount,
        Self::UnmountAll,
        Self::StaleRecord,
        Self::MisleadAfterARemoval,
        Self::OwnName,
    ];

    pub(super) fn makes_records_stale(self) -> bool {
        [Self::StaleRecord, Self::MisleadAfterARemoval].contains(&self)
    }
}

impl Site {
    /// Adds the machines that these faults need.
    pub(super) fn prepare(&mut self, kinds: &[Fault]) {
        if kinds.iter().any(|kind| kind.makes_records_stale()) {
            self.active.extend(STAGING);
        }
        if kinds.contains(&Fault::StartATwin) || kinds.contains(&Fault::Replace) {
            self.active.push(TWIN);
        }
    }

    pub(super) fn disturb(&mut self, fault: Fault, index: usize) -> Verdict {
        // Staging is only there to be confused with production.
        if STAGING.contains(&index)
            && ![Fault::Kill, Fault::Wipe, Fault::StaleRecord].contains(&fault)
        {
            return Ok(());
        }
        self.clock += 1;
        self.trace(index, format_args!("{fault:?}"));
        self.record.note(fault, self.clock);
        let machine = &mut self.machines[index];
        match fault {
            Fault::Kill => machine.process = None,
            Fault::Wipe => self.wipe(index),
            Fault::WipeAll => self.production().into_iter().for_each(|it| self.wipe(it)),
            Fault::Pause => machine.is_paused = self.rng.chance(300_000),
            Fault::CutOff => machine.is_cut_off = self.rng.chance(300_000),
            Fault::Remove => self.remove(index),
            Fault::AddALearner => self.add_a_learner(index),
            Fault::Relist => self.relist(),
            Fault::Respell => self.respell(index),
            Fault::LeaveOnlyARemovedMember => self.leave_only_a_removed_member(index)?,
            Fault::StartAlone => self.wipe_with_own_list(index % MACHINES, 1)?,
            Fault::StartFirst => self.wipe_with_own_list(index % MACHINES, MACHINES)?,
            Fault::EvadeTheFounder => self.evade_the_founder()?,
            Fault::StartATwin => self.wipe(TWIN),
            Fault::Replace => self.replace(),
            Fault::StartWithDefaults => self.begin_unnamed(index, DEFAULT_ID, 0),
            Fault::RestoreAlone => self.begin_unnamed(index, self.backup, self.clock),
            Fault::RestoreAll => self.restore_all(),
            Fault::Force => self.force(index),
            Fault::Clone => self.clone_to(index),
            Fault::Revert => self.revert(index),
            Fault::Mount if machine.unmounted.is_none() => self.unmount(index),
            Fault::Mount => self.mount(index),
            Fault::UnmountAll => self.unmount_all(index),
            Fault::StaleRecord => self.make_stale(index),
            Fault::MisleadAfterARemoval => self.mislead_after_a_removal(index)?,
            Fault::OwnName => self.change_own_name(index),
        }
        self.observe();
        Ok(())
    }

    /// The active machines of production.
    pub(super) fn production(&self) -> Vec<usize> {
        Vec::from_iter(
            self.active
                .iter()
                .copied()
                .filter(|it| !STAGING.contains(it)),
        )
    }

    pub(super) fn wipe(&mut self, machine: usize) {
        let machine = &mut self.machines[machine];
        (machine.disk, machine.process) = (Disk::default(), None);
    }

    /// Stops a machine, and replaces its data.
    fn install(&mut self, machine: usize, data: Data) {
        self.trace(machine, format_args!("gets {data:?}"));
        self.wipe(machine);
        self.machines[machine].disk.data = Some(data);
        self.witness_new_data();
    }

    fn remove(&mut self, machine: usize) {
        if self.machines[machine].is_in(&Phase::Member) {
            let node = self.machines[machine].data().identity.node;
            self.change(machine, node, &Change::Remove(true));
        }
    }

    /// Makes another machine a learner, and has it lose its disk or restart if it is one already.
    fn add_a_learner(&mut self, machine: usize) {
        let address = self.list[self.list.len() - 1];
        let learner = &self.machines[address].disk;
        match learner
            .data
            .as_ref()
            .map(|it| self.is_learner(it.history, it.identity.node))
        {
            Some(true) => self.wipe(address),
            None if learner.removed_learner.is_some() => self.machines[address].process = None,
            _ if machine != address && self.machines[machine].is_in(&Phase::Member) => {
                self.remove(address);
                self.wipe(address);
                if self.machines[machine].is_in(&Phase::Member) {
                    self.add(machine, address, true);
                }
            }
            _ => {}
        }
    }

    fn relist(&mut self) {
        let listed = 1 + self.rng.index(MACHINES);
        self.list = Vec::from_iter(0..listed);
        self.list.swap(0, self.rng.index(listed));
        self.listed_min = self.listed_min.min(listed);
    }

    /// The last machine is the one that the others are the least likely to list.
    fn respell(&mut self, machine: usize) {
        let last = MACHINES - 1;
        self.machines[last].has_own_spelling = true;
        if self.machines[last].disk.data.is_some() {
            self.wipe(last);
            return;
        }
        self.machines[last].process = None;
        if self.machines[machine].is_in(&Phase::Member) {
            self.add(machine, last, false);
        }
    }

    fn leave_only_a_removed_member(&mut self, machine: usize) -> Verdict {
        self.remove(machine);
        self.step(machine)?;
        let others = self.production().into_iter().filter(|it| *it != machine);
        others.for_each(|it| self.wipe(it));
        Ok(())
    }

    /// A server starts empty, with a list that it heads, and that has at most `length` entries.
    fn wipe_with_own_list(&mut self, machine: usize, length: usize) -> Verdict {
        let usual = self.list.clone();
        let others = Vec::from_iter(usual.iter().copied().filter(|it| *it != machine));
        self.list = [&[machine], &others[..]].concat();
        self.list.truncate(length);
        self.listed_min = self.listed_min.min(self.list.len());
        self.wipe(machine);
        self.step(machine)?;
        self.list = usual;
        self.settle(&others, 1)
    }

    /// Moves the cluster away from each server just before the first on the list asks it. Chance
    /// alone would take too long to do that.
    fn evade_the_founder(&mut self) -> Verdict {
        let list = self.list.clone();
        self.remove(list[0]);
        self.wipe(list[0]);
        self.step(list[0])?;
        for _ in 0..2 * list.len() + 3 {
            if let Some(asked) = self.machines[list[0]]
                .asks_next()
                .filter(|it| *it != list[0])
            {
                self.settle(&list[1..], 4)?;
                self.remove(asked);
                self.wipe(asked);
                self.step(asked)?;
            }
            self.step(list[0])?;
        }
        Ok(())
    }

    /// Like most machines in a cloud, both have their own name in their hosts file.
    fn replace(&mut self) {
        let original = self.machines[TWIN].address;
        let owner = self.owner(original);
        self.machines[owner].process = None;
        self.is_replaced = !self.is_replaced;
        for machine in [original, TWIN] {
            self.machines[machine].own_name = OwnName::Hosts;
        }
    }

    /// Gives a machine a cluster of one, with the default name and address, and both IDs from `id`.
    fn begin_unnamed(&mut self, machine: usize, id: u64, token: u64) {
        let seat = ("default".to_owned(), LOCALHOST.to_owned());
        let data = self.sole_voter(machine, (id, NodeId(id)), seat, token);
        self.install(machine, data);
    }

    fn restore_all(&mut self) {
        if self.rng.chance(300_000) {
            self.backup = self.rng.next();
        }
        let node = |address: usize| NodeId(self.backup ^ (address as u64) << 8);
        let mut roster = Roster::of_voters(self.list.iter().map(|it| node(*it)));
        let members = Vec::from_iter(self.list.iter().map(|it| (*it, node(*it))));
        for (address, node) in &members {
            let entry = self.entry(*address);
            roster
                .seats
                .entry(*node)
                .and_modify(|it| (it.name, it.peer_url) = (entry.name, entry.peer_url));
        }
        let cluster = self.backup ^ self.list.len() as u64;
        let history = self.begin_history(0, &roster, self.clock);
        for (address, node) in members {
            if self.rng.chance(800_000) {
                let identity = Identity {
                    cluster,
                    node,
                    roster: roster.clone(),
                };
                let data = Data::new(history, identity, self.rng.next());
                self.install(self.owner(address), data);
            }
        }
    }

    /// A forced start asks nobody before it leads, and takes the listed address, if there is one.
    fn force(&mut self, machine: usize) {
        let Some(Data { identity, .. }) = &self.machines[machine].disk.data else {
            return;
        };
        let own = self.entry(self.machines[machine].address);
        let is_listed = self
            .list_of(machine)
            .contains(&self.machines[machine].address);
        let recorded = identity
            .roster
            .seats
            .get(&identity.node)
            .filter(|_| !is_listed);
        let seat = (
            own.name,
            recorded.map_or(own.peer_url, |it| it.peer_url.clone()),
        );
        let ids = (self.rng.next(), NodeId(self.rng.next()));
        let data = self.sole_voter(machine, ids, seat, self.clock);
        self.install(machine, data);
        self.start(machine);
        self.run_as_member(machine);
    }

    /// No image is taken in the instant in which `members.json` lags behind the log.
    fn image(&self, machine: usize) -> Option<(Data, u64)> {
        let mut data = self.machines[machine].disk.data.clone()?;
        data.lagging = None;
        data.copied_from = data.copied_from.or(Some(self.machines[machine].address));
        let token = self.histories[data.history].token;
        Some((data, token))
    }

    fn install_image(&mut self, machine: usize, (mut data, token): (Data, u64)) {
        if data.identity.is_sole_voter() {
            let original = data.history;
            data.history = self.begin_history(machine, &data.identity.roster, token);
            let named = data.identity.roster.seats.values().map(|it| it.incarnation);
            self.histories[data.history].incarnations = named.collect();
            self.histories[data.history].voters_max = self.histories[original].voters_max;
        }
        self.install(machine, data);
    }

    fn clone_to(&mut self, machine: usize) {
        let original = self.list[self.rng.index(self.list.len())];
        if let Some(image) = self.image(original).filter(|_| original != machine) {
            self.install_image(machine, image);
            let address = self.machines[machine].address;
            self.list
                .extend(Some(address).filter(|it| !self.list.contains(it)));
            // It may have been shut down to take the image.
            self.machines[original]
                .process
                .take_if(|_| self.rng.chance(500_000));
        }
    }

    /// Goes back to the oldest image more often than to others, since that may be of a sole voter.
    fn revert(&mut self, machine: usize) {
        let address = Some(self.machines[machine].address);
        match self
            .images
            .iter()
            .position(|it| it.0.copied_from == address)
        {
            Some(at) if self.rng.chance(700_000) => {
                self.install_image(machine, self.images[at].clone())
            }
            Some(at) => drop(self.images.remove(at)),
            None => self.images.extend(self.image(machine)),
        }
    }

    fn unmount(&mut self, machine: usize) {
        let machine = &mut self.machines[machine];
        if machine.unmounted.is_none() {
            (machine.unmounted, machine.process) = (Some(mem::take(&mut machine.disk)), None);
        }
    }

    /// Alternates with the mount of one volume.
    fn unmount_all(&mut self, machine: usize) {
        if self.machines.iter().any(|it| it.unmounted.is_some()) {
            self.mount(machine);
        } else {
            self.production()
                .into_iter()
                .for_each(|it| self.unmount(it));
        }
    }

    pub(super) fn mount(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let Some(volume) = machine.unmounted.take() else {
            return;
        };
        machine.disk = volume;
        // A running member stops, or starts from the new directory.
        let runs = [Phase::Starting, Phase::Member]
            .iter()
            .any(|it| machine.is_in(it));
        match &mut machine.process {
            Some(process) if !runs => process.has_another_directory = true,
            process => *process = None,
        }
        self.witness_new_data();
    }

    fn make_stale(&mut self, machine: usize) {
        let list = if STAGING.contains(&machine) {
            &STAGING[..]
        } else {
            &self.list
        };
        let (address, to) = (list[self.rng.index(list.len())], self.rng.index(TWIN + 2));
        let stale = (address, Some(to).filter(|it| *it < TWIN && *it != address));
        // The record may be wrong in the DNS itself, or only in one machine's cache.
        let (stale, is_global) = (
            self.rng.chance(700_000).then_some(stale),
            self.rng.chance(500_000),
        );
        self.trace(
            machine,
            format_args!("resolves {stale:?}, like all others: {is_global}"),
        );
        for (index, other) in self.machines.iter_mut().enumerate() {
            if index == machine || is_global {
                other.stale = stale;
            }
        }
    }

    /// Chance alone would rarely strike between a server's two requests.
    fn mislead_after_a_removal(&mut self, machine: usize) -> Verdict {
        self.wipe(machine);
        self.settle(&[machine], 1)?;
        for other in self
            .production()
            .into_iter()
            .filter(|other| *other != machine)
        {
            self.machines[other].process = None;
        }
        let address = self.list[self.rng.index(self.list.len())];
        self.machines[machine].stale = Some((address, Some(STAGING[0])));
        self.settle(&[machine], 1)
    }

    fn change_own_name(&mut self, machine: usize) {
        let names = [
            OwnName::Dns,
            OwnName::Hosts,
            OwnName::Loopback,
            OwnName::Loopback,
            OwnName::ListensOnLoopback,
        ];
        self.machines[machine].own_name = names[self.rng.index(names.len())];
    }
}
