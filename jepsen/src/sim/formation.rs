//! Servers that found, join and leave clusters by the rules of
//! [`conclave_core::cluster_formation`], while an [`operator`] makes ordinary mistakes with their
//! disks, lists and DNS records.
//!
//! The rules and the changes of a roster are the real code. Raft, which the main [`world`] runs, is
//! reduced to its promise: a change takes effect if a majority of the voters is reachable. A run is
//! therefore cheap.
//!
//! IDs prove nothing here, since default settings, restores and copied disks repeat them. So the
//! simulator knows the true [`History`] of every disk, which no server does, and [`checks`] judges
//! by that. [`applicant`] and [`member`] have the steps of a server, [`machine`] its state, and
//! [`network`] says whom it reaches.
//!
//! [`world`]: super::world

mod applicant;
mod checks;
pub(crate) mod command;
mod machine;
mod member;
mod network;
mod operator;
mod recovery;

use std::fmt;

use conclave_core::{cluster_formation::Listed, roster::Roster};

use self::{
    machine::{Data, Machine, Phase},
    operator::Fault,
};
use crate::{checkers::Verdict, output::say, rng::Rng};

/// The runs that each seed of the main simulator adds.
const RUNS_PER_SEED: usize = 50;
const EVENTS: usize = 400;
/// Machines of production. Each has the address with its own number.
const MACHINES: usize = 5;
/// The machines of a second environment, which have a list of their own.
const STAGING: [usize; 3] = [5, 6, 7];
/// One more machine has the settings of one in production, as its replacement would.
const TWIN: usize = 8;

/// Runs a number of seeds that follow from one.
pub(crate) fn run(seed: u64) -> Verdict {
    let mut rng = Rng::new(seed);
    (0..RUNS_PER_SEED).try_for_each(|_| {
        let seed = rng.next();
        Site::new(seed, false).run().map_err(|mut violation| {
            violation.what += &format!("; see `formation --seeds 1 --start {seed} --trace`");
            violation
        })
    })
}

/// A sequence of writes, which is what makes a cluster the same one. A sole voter's copied disk
/// begins another, since nothing keeps the two in step.
#[derive(Clone, Debug)]
struct History {
    roster: Roster,
    is_staging: bool,
    /// The last fencing token that it has issued.
    token: u64,
    /// If servers have founded it, the highest number of voters that it has had.
    voters_max: Option<usize>,
    /// The data directories that its rosters have named.
    incarnations: Vec<u64>,
}

#[derive(Debug)]
struct Site {
    rng: Rng,
    traces: bool,
    /// Counts the steps and the faults.
    clock: u64,
    machines: Vec<Machine>,
    /// The machines that take part in this run.
    active: Vec<usize>,
    histories: Vec<History>,
    /// The addresses that a server of production reads from its list when it starts.
    list: Vec<usize>,
    /// The length of the shortest list so far.
    listed_min: usize,
    /// Whether the servers of staging have the names of those in production.
    shares_names: bool,
    /// Whether the twin has replaced the machine whose settings it has.
    is_replaced: bool,
    /// The hash of the newest backup, from which the IDs of a manual restore follow.
    backup: u64,
    /// Copies of disks, with the last token of each.
    images: Vec<(Data, u64)>,
    record: checks::Record,
}

impl Site {
    fn new(seed: u64, traces: bool) -> Self {
        let mut rng = Rng::new(seed);
        let listed_min = 1 + rng.index(MACHINES);
        let twin_address = if rng.chance(500_000) {
            0
        } else {
            rng.index(listed_min)
        };
        let addresses = (0..TWIN).chain([twin_address]);
        Self {
            traces,
            clock: 0,
            machines: addresses.map(Machine::new).collect(),
            active: Vec::from_iter(0..MACHINES),
            histories: Vec::new(),
            list: Vec::from_iter(0..listed_min),
            listed_min,
            shares_names: rng.chance(500_000),
            is_replaced: false,
            backup: rng.next(),
            images: Vec::new(),
            record: checks::Record::default(),
            rng,
        }
    }

    fn run(&mut self) -> Verdict {
        // Each run has its own kinds of faults, since some would hide the effects of others.
        let count = self.rng.between(1, 6);
        let kinds =
            Vec::from_iter((0..count).map(|_| Fault::ALL[self.rng.index(Fault::ALL.len())]));
        let rate = self.rng.between(10_000, 150_000);
        self.prepare(&kinds);
        for _ in 0..EVENTS {
            let machine = self.active[self.rng.index(self.active.len())];
            if self.rng.chance(rate) {
                let kind = kinds[self.rng.index(kinds.len())];
                self.disturb(kind, machine)?;
            } else if !self.machines[machine].is_paused {
                self.step(machine)?;
            }
        }
        self.check_recovery()
    }

    /// Lets a machine's server take one step. Anything may happen between two steps.
    fn step(&mut self, machine: usize) -> Verdict {
        self.clock += 1;
        if self.machines[machine].notices_another_directory() {
            self.machines[machine].process = None;
        }
        match self.machines[machine].process.as_ref().map(|it| &it.phase) {
            None => self.start(machine),
            Some(Phase::Asking) => self.ask_next(machine)?,
            Some(Phase::Acting(step)) => self.act(machine, step.clone())?,
            Some(Phase::Starting) => drop(self.look_for_a_rival(machine)?),
            Some(Phase::Member) => self.take_part(machine)?,
            Some(Phase::Idle) => {}
        }
        Ok(())
    }

    /// Gives these machines the time for a number of rounds.
    fn settle(&mut self, machines: &[usize], rounds: usize) -> Verdict {
        let steps = rounds * (self.list.len() + 2) * machines.len();
        let mut turns = machines.iter().cycle().take(steps);
        turns.try_for_each(|it| self.step(*it))
    }

    fn entry(&self, address: usize) -> Listed {
        let number = if self.shares_names {
            address % MACHINES
        } else {
            address
        };
        Listed {
            name: number.to_string(),
            peer_url: address.to_string(),
        }
    }

    /// Adds a history of production or of staging, and returns its index.
    fn begin_history(&mut self, machine: usize, roster: &Roster, token: u64) -> usize {
        self.histories.push(History {
            roster: roster.clone(),
            is_staging: STAGING.contains(&machine),
            token,
            voters_max: None,
            incarnations: Vec::new(),
        });
        self.histories.len() - 1
    }

    fn trace(&self, machine: usize, event: fmt::Arguments<'_>) {
        if self.traces {
            say(&format!("{:4} machine {machine}: {event}\n", self.clock));
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_few_hundred_runs_break_no_invariant() {
        assert_eq!((1..=4).try_for_each(super::run), Ok(()));
    }
}
