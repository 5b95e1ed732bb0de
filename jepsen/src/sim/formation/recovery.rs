//! The end of a run: once an operator has followed the manual, the cluster must serve again.

use conclave_core::roster::Seat;

use super::{
    MACHINES, Site, TWIN,
    checks::LIVENESS,
    machine::{Data, Machine, OwnName, Phase},
};
use crate::checkers::{Verdict, broken};

/// Enough for every server to replace itself, one at a time.
const ROUNDS_MAX: usize = 30;

impl Site {
    /// Repairs the machines, and deletes all data but that of one history, if one can still serve.
    /// Its voters must then serve without the others, and all machines must join.
    pub(super) fn check_recovery(&mut self) -> Verdict {
        let machines = self.repair();
        let is_home = |machine: &Machine, data: &Data| self.is_at_home(machine, data);
        let kept = self.living(is_home).first().copied();
        for machine in 0..=TWIN {
            let is_kept = |it: &Data| {
                Some(it.history) == kept && self.is_at_home(&self.machines[machine], it)
            };
            if !self.machines[machine]
                .disk
                .data
                .as_ref()
                .is_some_and(is_kept)
            {
                self.wipe(machine);
            }
        }
        self.trace(0, format_args!("recovery keeps the history {kept:?}"));
        if let Some(history) = kept {
            self.check_survivors(&machines, history)?;
        }
        for _ in 0..ROUNDS_MAX {
            self.settle(&machines, 1)?;
            if machines.iter().all(|it| self.has_joined(*it)) {
                return Ok(());
            }
            // A member that learns of its removal only while it runs stays idle until its next start.
            for machine in self.machines.iter_mut().filter(|it| it.is_in(&Phase::Idle)) {
                machine.process = None;
            }
            self.add_unwanted(&machines);
        }
        let outside = Vec::from_iter(machines.iter().filter(|it| !self.has_joined(**it)));
        broken(LIVENESS, format!("{outside:?} have not joined"))
    }

    /// Runs `member add` for a server whose log asks for that, or empties its directory while no member
    /// serves.
    fn add_unwanted(&mut self, machines: &[usize]) {
        let is_unwanted = |it: &&usize| {
            let process = self.machines[**it].process.as_ref();
            process.is_some_and(|it| it.is_unwanted)
        };
        let unwanted = machines.iter().find(is_unwanted);
        let grantor = machines.iter().find(|it| self.has_joined(**it));
        match (unwanted, grantor) {
            (Some(it), Some(grantor)) => self.add(*grantor, self.machines[*it].address, false),
            (Some(it), None) => self.wipe(*it),
            (None, _) => {}
        }
    }

    /// Stops all, and corrects their DNS and lists. Returns the machines to start.
    fn repair(&mut self) -> Vec<usize> {
        self.list = Vec::from_iter(0..MACHINES);
        for index in 0..=TWIN {
            self.mount(index);
            let machine = &mut self.machines[index];
            (machine.process, machine.stale) = (None, None);
            (machine.is_paused, machine.is_cut_off) = (false, false);
            machine.has_own_spelling = false;
            if machine.own_name == OwnName::ListensOnLoopback {
                machine.own_name = OwnName::Loopback;
            }
        }
        let replaced = if self.is_replaced {
            self.machines[TWIN].address
        } else {
            TWIN
        };
        self.wipe(replaced);
        Vec::from_iter((0..MACHINES).map(|it| self.owner(it)))
    }

    /// Whether data is that of a removed member, or can act as its member on this machine.
    fn is_at_home(&self, machine: &Machine, data: &Data) -> bool {
        let (roster, node) = (&self.histories[data.history].roster, data.identity.node);
        let is_own = |it: &Seat| it.peer_url == machine.address.to_string();
        let lacks_news = roster.voters().eq([node]) && !data.identity.is_sole_voter();
        let mut rosters = [roster, &data.identity.roster].into_iter();
        rosters.all(|it| it.seats.get(&node).is_none_or(is_own)) && !lacks_news
    }

    /// The voters that have their data elect a leader, while all other machines stay off.
    fn check_survivors(&mut self, machines: &[usize], history: usize) -> Verdict {
        let roster = &self.histories[history].roster;
        let votes = |it: &usize| {
            self.machines[*it]
                .disk
                .data
                .as_ref()
                .is_some_and(|it| roster.is_voter(it.identity.node) && self.has_seat(it))
        };
        let voters = Vec::from_iter(machines.iter().copied().filter(votes));
        self.settle(&voters, 2)?;
        if voters
            .iter()
            .all(|it| self.machines[*it].is_in(&Phase::Member) && self.has_leader(*it))
        {
            Ok(())
        } else {
            broken(LIVENESS, format!("the voters {voters:?} do not resume"))
        }
    }

    /// Whether a machine's server is a voter or a learner of a cluster that serves.
    fn has_joined(&self, machine: usize) -> bool {
        self.machines[machine].is_in(&Phase::Member) && {
            let data = self.machines[machine].data();
            let (roster, node) = (&self.histories[data.history].roster, data.identity.node);
            (roster.is_voter(node) || self.is_learner(data.history, node))
                && data.voters_needed == 0
                && self.has_leader(machine)
        }
    }
}
