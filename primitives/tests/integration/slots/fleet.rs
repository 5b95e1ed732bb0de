//! Tests of what apply version 8 adds to slots: penalties, transfers and drains.

mod limits;

use conclave_core::{
    ids::SessionId,
    keyspace::KeyRange,
    limits::{BENCH_MS_MAX, DRAIN_KEPT_MS, SLOT_JOINS_GATHERED_MS},
    machine::Machine as _,
};
use conclave_primitives::{
    contention::{Command, Event, slots},
    coordinator, is_well_formed,
};
use conclave_proto::internal::{
    ElectTransfer, LockForceRelease, Put, SlotsDrain, SlotsJoin, SlotsLeave, command::Body,
};
use proptest::{collection::vec, prelude::*};

use super::{NAME, join};
use crate::harness::{Driver, leading::notices};

const PENALTY_MS: u64 = 20_000;
const VALUES: [&str; 5] = ["a", "b", "c", "d", "e"];

struct Fleet {
    driver: Driver,
    count: u32,
    grants: usize,
}

impl Fleet {
    fn new(version: u32, count: u32, hosts: usize) -> Self {
        let driver = Driver::at_version(version);
        let mut fleet = Self {
            driver,
            count,
            grants: 0,
        };
        for value in &VALUES[..hosts] {
            fleet.join(value);
        }
        fleet.settle();
        fleet
    }

    fn join(&mut self, value: &'static str) -> SessionId {
        let session = self.driver.session();
        let join = SlotsJoin {
            value: value.into(),
            ..join(session, self.count)
        };
        self.run(Command::SlotsJoin(join)).unwrap();
        session
    }

    fn run(&mut self, command: Command) -> Result<(), &'static str> {
        let result = self.driver.contend(command).response().map(drop);
        self.pass(0);
        result
    }

    fn pass(&mut self, ms: u64) {
        let notices = notices(&self.driver.pass(ms));
        self.grants += notices
            .iter()
            .filter(|it| matches!(it.1, Event::SlotGranted(_)))
            .count();
    }

    fn page(&self) -> slots::Page {
        let query = coordinator::Query::Slots(slots::Query {
            name: Some(NAME.to_owned()),
            ..slots::Query::default()
        });
        match self
            .driver
            .state
            .machine()
            .query(self.driver.state.view(), query)
        {
            coordinator::QueryResult::Slots(page) => page,
            other => panic!("no slots: {other:?}"),
        }
    }

    fn member(&self, value: &str) -> slots::Member {
        self.page()
            .members
            .into_iter()
            .find(|it| it.value == value)
            .unwrap()
    }

    fn shares(&self) -> Vec<usize> {
        self.page()
            .members
            .iter()
            .map(|it| it.slots.len())
            .collect()
    }

    fn resign(&mut self, index: u32) {
        let name = format!("{NAME}/{index}");
        if let Some(owner) = self.driver.leader(&name) {
            let step = self
                .driver
                .resign(&name, owner.session.unwrap(), owner.term);
            step.response().unwrap();
            self.pass(0);
        }
    }

    fn cooperate(&mut self) {
        for _ in 0..=3 * self.count {
            match self
                .page()
                .members
                .iter()
                .find_map(|it| it.stepping_down.first())
            {
                Some(index) => self.resign(*index),
                None => return,
            }
        }
        panic!("slots circulate: {:?}", self.page());
    }

    fn settle(&mut self) {
        self.pass(SLOT_JOINS_GATHERED_MS + 1);
        self.cooperate();
    }

    fn leave(&mut self, session: SessionId, drain: bool) {
        let leave = SlotsLeave {
            name: NAME.to_owned(),
            session_id: session.0,
            drain,
            ..SlotsLeave::default()
        };
        self.run(Command::SlotsLeave(leave)).unwrap();
    }

    fn force(&mut self, index: u32) -> Result<(), &'static str> {
        self.run(Command::LockForceRelease(LockForceRelease {
            name: format!("{NAME}/{index}"),
            reason: "stuck".to_owned(),
            ..LockForceRelease::default()
        }))
    }

    fn transfer(&mut self, index: u32, to: Option<&'static str>) -> Result<(), &'static str> {
        self.run(Command::ElectTransfer(ElectTransfer {
            name: format!("{NAME}/{index}"),
            token: 0,
            to: to.map(Into::into),
            within_ms: 5_000,
        }))
    }

    fn drain(&mut self, value: &'static str, resume: bool) -> Result<(), &'static str> {
        let (name, value) = (NAME.to_owned(), value.into());
        self.run(Command::SlotsDrain(SlotsDrain {
            name,
            value,
            resume,
        }))
    }

    fn act(&mut self, (kind, at): (u8, usize)) {
        let members = self.page().members;
        let member = members.get(at % members.len().max(1)).map(|it| it.session);
        let (value, index) = (VALUES[at % VALUES.len()], at as u32 % self.count);
        match (kind, member) {
            (0..=2, _) | (_, None) => drop(self.join(value)),
            (3, Some(member)) => self.leave(member, at % 2 == 0),
            (4, Some(member)) => drop(self.driver.expire(member)),
            (5, Some(member)) => drop(self.driver.close(member)),
            (6, _) => self.resign(index),
            (7, _) => drop(self.force(index)),
            (8 | 9, _) => drop(self.transfer(index, (kind == 8).then_some(value))),
            (10 | 11, _) => drop(self.drain(value, kind == 10)),
            (12, _) => self.check_at_rest(),
            _ => self.pass(at as u64 * 200),
        }
        self.pass(0);
    }

    /// Those who stay own all slots that are not blocked, and the fit ones have even shares.
    fn check_at_rest(&mut self) {
        self.settle();
        if self.driver.state.system().apply_version() > 8 {
            return self.check_instances();
        }
        let page = self.page();
        let (going, mut sharing): (Vec<_>, Vec<_>) = page
            .members
            .iter()
            .partition(|it| it.is_draining || it.is_drained);
        let is_alone = |it: &&slots::Member| {
            page.members
                .iter()
                .filter(|other| other.value == it.value)
                .count()
                == 1
        };
        assert!(going.iter().all(|it| it.slots.is_empty()));
        if sharing.iter().any(|it| it.bench.left_ms == 0) {
            sharing.retain(|it| it.bench.left_ms == 0);
        } else if sharing.iter().any(is_alone) {
            sharing.retain(is_alone);
        }
        let shares = sharing.iter().map(|it| it.slots.len());
        if let Some((least, most)) = shares.clone().min().zip(shares.max()) {
            assert!(most - least <= 1, "{page:?}");
            assert_eq!(page.slots[0].owned + page.blocked.len() as u32, self.count);
        }
        assert!(
            self.driver
                .state
                .records()
                .range(&KeyRange::prefix(b""))
                .all(is_well_formed)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn slots_come_to_rest_and_failures_are_forgotten(version in 8..=9_u32, count in 1..14_u32, actions in vec((0..15_u8, 0..130_usize), 1..50)) {
        let mut fleet = Fleet::new(version, count, 2);
        for action in actions {
            fleet.act(action);
        }
        fleet.check_at_rest();
        fleet.pass(2 * BENCH_MS_MAX + 1);
        fleet.check_at_rest();
        assert!(fleet.page().members.iter().all(|it| it.bench.left_ms == 0));
        fleet.pass(DRAIN_KEPT_MS);
        assert_eq!(fleet.driver.state.next_due(), None);
    }
}

#[test]
fn a_host_in_a_crash_loop_gets_no_slots() {
    let mut fleet = Fleet::new(8, 6, 3);
    for _ in 0..3 {
        fleet.join("c");
        fleet.settle();
    }
    fleet.driver.expire(fleet.member("c").session);
    fleet.settle();
    assert_eq!(fleet.shares(), [3, 3, 0, 0, 0]);
    assert_eq!(fleet.page().slots[0].benched, 3);
    // Neither stopping the host nor a slot that fails everywhere revives its dead sessions.
    fleet.driver.close(fleet.page().members[4].session);
    for value in ["a", "b"] {
        fleet.resign(fleet.member(value).slots[0]);
    }
    fleet.settle();
    assert_eq!(fleet.shares(), [3, 3, 0, 0]);
}

#[test]
fn the_first_expiry_after_a_long_run_is_no_failure() {
    let mut fleet = Fleet::new(8, 6, 2);
    fleet.pass(BENCH_MS_MAX);
    fleet.driver.expire(fleet.member("b").session);
    fleet.join("b");
    fleet.settle();
    assert_eq!(fleet.shares(), [3, 3]);
}

#[test]
fn a_restart_after_an_expiry_is_a_failure_too() {
    let mut fleet = Fleet::new(8, 6, 2);
    fleet.driver.expire(fleet.member("b").session);
    fleet.pass(BENCH_MS_MAX - 1);
    fleet.join("b");
    fleet.settle();
    assert_eq!(fleet.shares(), [6, 0]);
    fleet.pass(PENALTY_MS);
    fleet.cooperate();
    assert_eq!(fleet.shares(), [3, 3]);
}

#[test]
fn each_relapse_doubles_the_penalty_even_at_the_quota() {
    let mut fleet = Fleet::new(8, 6, 2);
    fleet.driver.run(Body::Put(Put {
        key: "large".into(),
        value: vec![0; 5 << 20].into(),
        ..Put::default()
    }));
    fleet.driver.quota_bytes = 1;
    assert_eq!(fleet.drain("a", false), Err("NO_SPACE"));
    for seconds in [20, 40, 80, 160, 320, 600, 600] {
        let slots = fleet.member("a").slots;
        fleet.force(slots[0]).unwrap();
        assert_eq!(
            fleet.member("a").bench.reason,
            format!("lost slot {} by force", slots[0])
        );
        fleet.pass(1_000);
        fleet.resign(slots[1]);
        assert_eq!(fleet.member("a").bench.left_ms, seconds * 1_000);
        fleet.pass(seconds * 1_000);
        fleet.cooperate();
        assert_eq!(fleet.shares(), [1, 5]);
        fleet.settle();
        // The dropped slots are the other's newest, so they do not return.
        assert!(!fleet.member("a").slots.contains(&slots[1]));
    }
}

#[test]
fn the_only_instance_gets_its_slot_back() {
    let mut fleet = Fleet::new(8, 2, 1);
    fleet.resign(1);
    assert_eq!(fleet.member("a").bench.reason, "gave up slot 1");
    assert_eq!(fleet.shares(), [2]);
}

#[test]
fn a_rolling_deployment_with_reused_values_penalizes_nobody_and_moves_no_more_than_before() {
    for (count, way) in [
        (16, 0),
        (16, 1),
        (17, 2),
        (24, 0),
        (3, 0),
        (3, 1),
        (20, 3),
        (16, 3),
    ] {
        let [before, then, now] = [7, 8, 9].map(|version| {
            let mut fleet = Fleet::new(version, count, 5);
            for at in 0..5 {
                let value = VALUES[if way == 1 { 4 - at } else { at }];
                let old = fleet.member(value).session;
                if way != 3 {
                    fleet.join(value);
                }
                if way == 2 {
                    fleet.settle();
                }
                fleet.leave(old, true);
                fleet.cooperate();
                fleet.driver.close(old);
                if way == 3 {
                    fleet.join(value);
                }
                fleet.settle();
                assert_eq!(fleet.page().slots[0].benched, 0);
            }
            fleet.grants
        });
        assert!(
            then.max(now) <= before,
            "{count} slots, way {way}: {then} and {now} grants instead of {before}"
        );
    }
}

#[test]
fn a_transferred_slot_stays_with_its_successor() {
    let mut fleet = Fleet::new(8, 6, 3);
    let index = fleet.member("a").slots[0];
    assert_eq!(fleet.transfer(index, Some("x")), Err("NO_SUCCESSOR"));
    fleet.transfer(index, Some("a")).unwrap();
    assert_eq!(fleet.page().slots[0].stepping_down, 0);
    for to in [Some("c"), Some("c"), None] {
        fleet.transfer(index, to).unwrap();
    }
    assert_eq!(
        fleet.transfer(index, Some("b")),
        Err("TRANSFER_IN_PROGRESS")
    );
    fleet.settle();
    assert!(fleet.member("c").slots.contains(&index));
    assert_eq!(
        (fleet.shares(), fleet.page().slots[0].benched),
        (vec![2, 2, 2], 0)
    );
    assert_eq!(Fleet::new(8, 1, 1).transfer(0, None), Err("NO_SUCCESSOR"));
}

#[test]
fn an_owner_that_misses_the_deadline_is_penalized_and_waited_for() {
    let mut fleet = Fleet::new(8, 2, 2);
    let index = fleet.member("a").slots[0];
    fleet.transfer(index, None).unwrap();
    fleet.pass(5_001);
    fleet.pass(10_000);
    let blocked = &fleet.page().blocked[0];
    assert_eq!((blocked.index, blocked.delay_left_ms), (index, Some(1)));
    fleet.settle();
    assert_eq!(fleet.shares(), [0, 2]);
}

#[test]
fn a_drain_lasts_until_it_is_resumed() {
    let mut fleet = Fleet::new(8, 4, 2);
    assert_eq!(fleet.drain("x", false), Err("INVALID_VALUE"));
    fleet.drain("b", false).unwrap();
    assert_eq!(fleet.drain("a", false), Err("NO_SUCCESSOR"));
    fleet.cooperate();
    fleet.driver.close(fleet.member("b").session);
    fleet.pass(2 * BENCH_MS_MAX);
    assert_eq!(fleet.page().drained_absent, ["b"]);
    let crashed = fleet.join("b");
    fleet.settle();
    assert_eq!(fleet.shares(), [4, 0]);
    fleet.driver.expire(crashed);
    fleet.join("b");
    fleet.drain("b", true).unwrap();
    fleet.settle();
    assert_eq!(fleet.shares(), [2, 2]);
}
