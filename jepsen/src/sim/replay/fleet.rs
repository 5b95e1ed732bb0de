//! Reports a replayed entry to the checker of penalties.
//!
//! Slots move only at the start of an entry. So the list after the previous entry, and the events of
//! this one, give the exact state at each grant.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::{
    limits::SLOT_JOINS_GATHERED_MS,
    machine::Machine as _,
    replica::SessionEventBody,
    session::EndReason,
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator,
    contention::{self, Detailed, slots},
    coordinator::{Event, Query, QueryResult},
};
use conclave_proto::internal::primitive_command::Contention;

use crate::{
    checkers::{Verdict, Violation, penalty::Penalties},
    sim::workloads::leading::instance::{FLEET_ELECTION, FLEET_SLOTS},
};

#[derive(Debug, Default)]
pub(super) struct Fleet {
    checker: Penalties,
    /// The value of each session that has asked to join or campaign.
    values: BTreeMap<i64, Bytes>,
    /// The sessions of the members after the previous entry, and when the last one joined.
    members: BTreeSet<i64>,
    joined_ms: u64,
    /// The sessions and slots that have resigned in the current entry.
    resigned: Vec<(i64, u32)>,
}

impl Fleet {
    /// Notes a command of the current entry.
    pub(super) fn command(&mut self, command: &Contention) {
        match command {
            Contention::SlotsJoin(it) if it.name == FLEET_SLOTS => {
                self.values.insert(it.session_id, it.value.clone());
            }
            Contention::ElectCampaign(it) if it.name == FLEET_ELECTION => {
                self.values.insert(it.session_id, it.value.clone());
            }
            Contention::ElectResign(it) => self
                .resigned
                .extend(index_of(&it.name).map(|index| (it.session_id, index))),
            _ => {}
        }
    }

    /// Checks the entry whose commands were noted.
    pub(super) fn check(
        &mut self,
        state: &State<Coordinator>,
        applied: &Applied<Coordinator>,
    ) -> Verdict {
        if self.values.is_empty() {
            return Ok(());
        }
        let now_ms = state.system().log_time();
        let is_quiet = self.resigned.is_empty() & self.follow_events(applied, now_ms)?;
        for (session, index) in self.resigned.drain(..) {
            let value = &self.values[&session];
            *self.checker.failures.entry(value.clone()).or_default() +=
                u32::from(self.checker.let_go(value, index));
        }
        let page = list(state);
        let penalized = page.members.iter().filter(|it| it.bench.left_ms != 0);
        for value in penalized
            .map(|it| it.value.clone())
            .chain(penalized_candidates(state))
        {
            self.checker.penalized(&value)?;
        }
        self.adopt(&page, now_ms);
        let is_still = page.slots.iter().any(|it| it.stepping_down == 0);
        if is_quiet && is_still && now_ms >= self.joined_ms + SLOT_JOINS_GATHERED_MS {
            self.checker.at_rest()
        } else {
            Ok(())
        }
    }

    /// Returns whether all sessions of the fleet have lasted.
    fn follow_events(
        &mut self,
        applied: &Applied<Coordinator>,
        now_ms: u64,
    ) -> Result<bool, Violation> {
        let mut have_lasted = true;
        for event in &applied.events {
            let Some(value) = self.values.get(&event.session.0) else {
                continue;
            };
            match &event.body {
                SessionEventBody::SessionEnded(reason) => {
                    have_lasted = false;
                    let failures = self.checker.failures.entry(value.clone()).or_default();
                    match reason {
                        EndReason::Expired => *failures += 1,
                        _ if self.members.contains(&event.session.0) => *failures = 0,
                        _ => {}
                    }
                }
                SessionEventBody::Machine(Event::Contention(notice)) => {
                    match (notice, index_of(notice.name())) {
                        (contention::Event::SlotGranted(_), Some(index)) => {
                            self.checker.granted(value, index, now_ms)?
                        }
                        (contention::Event::StepDown(_), Some(index)) => {
                            _ = self.checker.let_go(value, index)
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
        Ok(have_lasted)
    }

    fn adopt(&mut self, page: &slots::Page, now_ms: u64) {
        let members = BTreeSet::from_iter(page.members.iter().map(|it| it.session.0));
        if !members.is_subset(&self.members) {
            self.joined_ms = now_ms;
        }
        self.members = members;
        self.checker.count = page.slots.first().map_or(0, |it| it.count as usize);
        self.checker.instances.clear();
        for member in &page.members {
            let it = self
                .checker
                .instances
                .entry(member.value.clone())
                .or_default();
            it.kept.extend(
                member
                    .slots
                    .iter()
                    .filter(|it| !member.stepping_down.contains(it)),
            );
            if member.bench.left_ms != 0 {
                it.penalty_until_ms = now_ms + member.bench.left_ms;
            }
        }
    }
}

fn index_of(name: &str) -> Option<u32> {
    name.strip_prefix(FLEET_SLOTS)?
        .strip_prefix('/')?
        .parse()
        .ok()
}

fn list(state: &State<Coordinator>) -> slots::Page {
    let query = slots::Query {
        name: Some(FLEET_SLOTS.to_owned()),
        ..slots::Query::default()
    };
    match state.machine().query(state.view(), Query::Slots(query)) {
        QueryResult::Slots(page) => page,
        _ => unreachable!("it asked for slots"),
    }
}

fn penalized_candidates(state: &State<Coordinator>) -> impl Iterator<Item = Bytes> {
    let query = Detailed(contention::Query::Elections {
        name: Some(FLEET_ELECTION.to_owned()),
        after: String::new(),
        limit: 0,
    });
    let QueryResult::Detailed(details) =
        state.machine().query(state.view(), Query::Detailed(query))
    else {
        unreachable!("it asked for details");
    };
    let penalized = details
        .candidacies
        .into_iter()
        .filter(|it| it.bench.left_ms != 0);
    penalized.filter_map(|it| it.value)
}
