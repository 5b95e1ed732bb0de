//! Tests of slots, against a model that knows only the events that members receive.

mod fleet;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::{
    history::Category,
    ids::SessionId,
    keyspace::KeyRange,
    limits::{self, SLOT_JOINS_GATHERED_MS},
    machine::Machine as _,
    state::Applied,
};
use conclave_primitives::{
    Coordinator,
    contention::{Command, Event, Query, QueryResult, slots},
    coordinator, is_well_formed,
};
use conclave_proto::internal::{
    AttachSession, DeleteRange, ElectResign, LockForceRelease, Put, SlotsJoin, SlotsLeave,
    command::Body,
};
use proptest::{collection::vec, prelude::*};

use crate::harness::{Driver, ask, leading::notices};

const NAME: &str = "shards";

fn join(session: SessionId, count: u32) -> SlotsJoin {
    SlotsJoin {
        name: NAME.to_owned(),
        session_id: session.0,
        count,
        value: session.to_string().into(),
        ..SlotsJoin::default()
    }
}

#[derive(Clone, Copy, Debug)]
struct Owner {
    session: SessionId,
    token: u64,
    is_stepping_down: bool,
}

struct Model {
    driver: Driver,
    count: u32,
    members: Vec<SessionId>,
    draining: BTreeSet<SessionId>,
    owners: BTreeMap<u32, Owner>,
    highest_token: u64,
    grants: usize,
}

impl Model {
    fn new(count: u32) -> Self {
        Self {
            driver: Driver::at_version(7),
            count,
            members: Vec::new(),
            draining: BTreeSet::new(),
            owners: BTreeMap::new(),
            highest_token: 0,
            grants: 0,
        }
    }

    fn take(&mut self, applied: &Applied<Coordinator>) {
        for (session, notice) in notices(applied) {
            let index = notice.name().rsplit('/').next().unwrap().parse().unwrap();
            match notice {
                Event::SlotGranted(grant) => {
                    assert!(self.members.contains(&session) && !self.draining.contains(&session));
                    assert!(index < self.count && grant.token > self.highest_token);
                    self.highest_token = grant.token;
                    self.grants += 1;
                    let owner = Owner {
                        session,
                        token: grant.token,
                        is_stepping_down: false,
                    };
                    assert!(self.owners.insert(index, owner).is_none(), "two owners");
                }
                Event::StepDown(request) => {
                    let owner = self.owners.get_mut(&index).unwrap();
                    assert_eq!((owner.session, owner.token), (session, request.token));
                    assert!(!owner.is_stepping_down && request.within_ms.is_none());
                    owner.is_stepping_down = true;
                }
                _ => assert!(!self.owners.contains_key(&index), "taken from its owner"),
            }
        }
    }

    fn run(&mut self, command: Command) {
        let step = self.driver.contend(command);
        assert!(step.response().is_ok(), "{:?}", step.response());
        self.take(&step.applied);
    }

    /// Runs the timers that are due by then, so that none comes before the next command.
    fn pass(&mut self, mut ms: u64) {
        while ms > 0
            || self
                .driver
                .state
                .next_due()
                .is_some_and(|due| due <= self.driver.now)
        {
            let applied = self.driver.pass(std::mem::take(&mut ms));
            self.take(&applied);
        }
    }

    fn join(&mut self) -> SessionId {
        let session = self.driver.session();
        self.members.push(session);
        self.run(Command::SlotsJoin(join(session, self.count)));
        self.pass(0);
        session
    }

    fn forget(&mut self, session: SessionId) {
        self.members.retain(|it| *it != session);
        self.draining.remove(&session);
        self.owners.retain(|_, it| it.session != session);
    }

    fn leave(&mut self, session: SessionId, drain: bool) {
        if drain {
            self.draining.insert(session);
        } else {
            self.forget(session);
        }
        self.run(Command::SlotsLeave(SlotsLeave {
            name: NAME.to_owned(),
            session_id: session.0,
            drain,
            ..SlotsLeave::default()
        }));
        self.pass(0);
    }

    fn resign(&mut self, indexes: &[u32]) {
        let resignations = indexes.iter().map(|index| {
            let owner = self.owners.remove(index).unwrap();
            coordinator::command(Command::ElectResign(ElectResign {
                name: format!("{NAME}/{index}"),
                session_id: owner.session.0,
                token: owner.token,
                ..ElectResign::default()
            }))
        });
        let resignations = Vec::from_iter(resignations);
        self.driver.run_all(resignations);
        self.pass(0);
    }

    /// Lets all members cooperate, checks the shares, and returns the grants since the last call.
    fn settle(&mut self) -> usize {
        self.pass(SLOT_JOINS_GATHERED_MS);
        let asked = self.owners.iter().filter(|(_, it)| it.is_stepping_down);
        self.resign(&Vec::from_iter(asked.map(|(index, _)| *index)));
        assert_eq!(self.driver.state.next_due(), None);
        assert!(self.owners.values().all(|it| !it.is_stepping_down));
        let active = self.members.iter().filter(|it| !self.draining.contains(it));
        let shares = Vec::from_iter(active.map(|it| self.share(*it)));
        if let (Some(least), Some(most)) = (shares.iter().min(), shares.iter().max()) {
            assert!(most - least <= 1, "uneven shares: {shares:?}");
            assert_eq!(shares.iter().sum::<usize>(), self.count as usize);
        }
        self.check_listing();
        std::mem::take(&mut self.grants)
    }

    fn share(&self, session: SessionId) -> usize {
        self.owners
            .values()
            .filter(|it| it.session == session)
            .count()
    }

    fn check_listing(&self) {
        let query = coordinator::Query::Slots(slots::Query {
            name: Some(NAME.to_owned()),
            ..slots::Query::default()
        });
        let state = &self.driver.state;
        let coordinator::QueryResult::Slots(page) = state.machine().query(state.view(), query)
        else {
            panic!("no slots");
        };
        assert_eq!(
            Vec::from_iter(page.members.iter().map(|it| it.session)),
            self.members
        );
        for member in &page.members {
            let owned = self
                .owners
                .iter()
                .filter(|it| it.1.session == member.session);
            assert_eq!(member.slots, Vec::from_iter(owned.clone().map(|it| *it.0)));
            let asked = owned.filter(|it| it.1.is_stepping_down);
            assert_eq!(member.stepping_down, Vec::from_iter(asked.map(|it| *it.0)));
        }
        for index in 0..self.count {
            let leader = self.driver.leader(&format!("{NAME}/{index}"));
            let owner = self.owners.get(&index);
            let owner = owner.map(|it| (it.token, Bytes::from(it.session.to_string())));
            assert_eq!(leader.map(|it| (it.term, it.value)), owner);
        }
        assert!(
            state
                .records()
                .range(&KeyRange::prefix(b""))
                .all(is_well_formed)
        );
    }

    fn act(&mut self, (kind, at): (u8, usize)) {
        let member = self.members.get(at % self.members.len().max(1)).copied();
        let slot = self
            .owners
            .keys()
            .nth(at % self.owners.len().max(1))
            .copied();
        match (kind, member, slot) {
            (0..=2, ..) => drop(self.join()),
            (3 | 4, Some(member), _) => self.leave(member, kind == 3),
            (5, Some(member), _) => {
                self.forget(member);
                let step = self.driver.expire(member);
                self.take(&step.applied);
            }
            (6 | 7, _, Some(slot)) => self.resign(&[slot]),
            (8, _, Some(slot)) => {
                self.owners.remove(&slot);
                self.run(Command::LockForceRelease(LockForceRelease {
                    name: format!("{NAME}/{slot}"),
                    reason: "stuck".to_owned(),
                    ..LockForceRelease::default()
                }));
            }
            (9, ..) => drop(self.settle()),
            _ => self.pass(at as u64 * 100),
        }
        self.pass(0);
        self.check_listing();
    }

    /// Checks that a join moves only the newcomer's share, and a leave only the leaver's slots.
    fn replace(&mut self, leaver: SessionId) {
        let newcomer = self.join();
        assert_eq!(self.settle(), self.share(newcomer));
        let share = self.share(leaver);
        self.leave(leaver, true);
        assert_eq!(self.settle(), share);
        self.leave(leaver, false);
        assert_eq!(self.settle(), 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn slots_follow_their_rules(count in 1..14_u32, actions in vec((0..12_u8, 0..30_usize), 1..40)) {
        let mut model = Model::new(count);
        for action in actions {
            model.act(action);
        }
        let member = model.join();
        model.settle();
        model.replace(member);
    }
}

#[test]
fn a_hundred_members_that_start_together_share_1024_slots_without_a_move() {
    let mut model = Model::new(1_024);
    for _ in 0..100 {
        model.join();
        model.pass(10);
    }
    assert_eq!(model.settle(), 1_024);
    for member in [0, 50].map(|at| model.members[at]) {
        model.replace(member);
    }
    assert_eq!(model.driver.actions(Category::Terms), [""; 0]);
    assert!(!model.driver.actions(Category::BriefGrants).is_empty());
}

#[test]
fn one_entry_grants_a_bounded_number_of_slots() {
    let mut model = Model::new(limits::SLOTS_MAX);
    model.join();
    let applied = model.driver.pass(SLOT_JOINS_GATHERED_MS);
    assert_eq!(applied.events.len(), limits::TIMERS_PER_ENTRY_MAX);
}

#[test]
fn a_bad_join_changes_nothing() {
    let mut model = Model::new(4);
    let (member, other) = (model.join(), model.driver.session());
    let with_name = |name: String| SlotsJoin {
        name,
        ..join(other, 4)
    };
    let long_value = SlotsJoin {
        value: vec![0; limits::SHORT_VALUE_BYTES_MAX + 1].into(),
        ..join(other, 4)
    };
    for (join, reason) in [
        (join(other, 0), "INVALID_COUNT"),
        (join(other, 5), "INVALID_COUNT"),
        (join(other, limits::SLOTS_MAX + 1), "INVALID_COUNT"),
        (join(member, 4), "ALREADY_CONTENDING"),
        (join(SessionId(1), 4), "SESSION_NOT_FOUND"),
        (with_name("n".repeat(1_020)), "INVALID_NAME"),
        (with_name("_conclave".to_owned()), "INVALID_NAME"),
        (long_value, "INVALID_VALUE"),
    ] {
        let revision = model.driver.state.keyspace().revision();
        let step = model.driver.contend(Command::SlotsJoin(join));
        assert_eq!(step.response(), Err(reason));
        assert_eq!(model.driver.state.keyspace().revision(), revision);
    }
    model.leave(member, false);
    model.count = 5;
    model.join();
    assert_eq!(model.settle(), 5);
}

#[test]
fn members_and_the_slots_of_a_session_are_limited() {
    let mut driver = Driver::at_version(7);
    let session = driver.session();
    let numbered = |owner: usize, name: &str, count| {
        Command::SlotsJoin(SlotsJoin {
            name: name.to_owned(),
            owner: owner.to_string(),
            ..join(session, count)
        })
    };
    let joins = (0..limits::SLOT_MEMBERS_MAX).map(|it| numbered(it, "a", 7));
    driver.run_all(joins.map(coordinator::command));
    let mut reason = |join| driver.contend(join).response().err();
    assert_eq!(reason(numbered(9_999, "a", 7)), Some("TOO_MANY_CANDIDATES"));
    assert_eq!(reason(numbered(0, "b", 1_025)), Some("TOO_MANY_LOCKS"));
    assert_eq!(reason(numbered(0, "b", 1_024)), None);
}

#[test]
fn a_join_counts_the_slots_that_are_not_yet_granted_towards_the_quota() {
    let mut driver = Driver::at_version(7);
    driver.quota_bytes = 5 << 20;
    let reasons = ["a", "a", "b"].map(|name| {
        let join = SlotsJoin {
            name: name.to_owned(),
            ..join(driver.session(), limits::SLOTS_MAX)
        };
        driver.contend(Command::SlotsJoin(join)).response().err()
    });
    assert_eq!(reasons, [None, None, Some("NO_SPACE")]);
}

#[test]
fn a_slot_that_a_forced_release_turns_into_a_lock_delay_has_no_owner() {
    let mut model = Model::new(1);
    let session = model.join();
    model.settle();
    model.driver.run(Body::Put(Put {
        key: format!("{NAME}/0/{session}").into(),
        // A lock's value, with a delay of 30 s.
        value: vec![0x20, 0xb0, 0xea, 0x01, 0x45, 0x7e, 0x1a, 0x9c, 0xc0].into(),
        lease: session.0,
        ..Put::default()
    }));
    model.act((8, 0));
    model.leave(session, true);
    model.join();
    model.pass(30_001);
    assert_eq!(model.settle(), 1);
}

#[test]
fn blocked_slots_count_towards_no_share() {
    let mut model = Model::new(4);
    for index in [2, 3] {
        model.driver.run(Body::Put(Put {
            key: format!("{NAME}/{index}/config").into(),
            ..Put::default()
        }));
    }
    model.join();
    model.pass(SLOT_JOINS_GATHERED_MS);
    model.join();
    model.pass(SLOT_JOINS_GATHERED_MS);
    assert!(model.owners[&1].is_stepping_down && !model.owners[&0].is_stepping_down);
}

#[test]
fn slots_move_at_the_quota() {
    let mut model = Model::new(4);
    let (first, second) = (model.join(), model.join());
    model.settle();
    model.driver.raise_alarm();
    model.leave(first, true);
    model.settle();
    assert_eq!(model.share(second), 4);
}

#[test]
fn a_slot_with_another_key_stays_unowned_until_that_is_gone() {
    let mut model = Model::new(2);
    let key = |name: &str| Bytes::from(format!("{NAME}/{name}/config"));
    for name in ["1", "00", "+0"] {
        model.driver.run(Body::Put(Put {
            key: key(name),
            ..Put::default()
        }));
    }
    model.join();
    model.pass(SLOT_JOINS_GATHERED_MS);
    assert_eq!(Vec::from_iter(model.owners.keys()), [&0]);
    model.driver.run(Body::DeleteRange(DeleteRange {
        key: key("1"),
        ..DeleteRange::default()
    }));
    assert_eq!(model.settle(), 2);
    let all = Query::Elections {
        name: None,
        after: String::new(),
        limit: 0,
    };
    let listed = ask(&model.driver.state, all);
    assert!(matches!(listed, QueryResult::Elections { elections, .. } if elections.is_empty()));
    let all = Query::Locks {
        name: None,
        after: String::new(),
        limit: 0,
    };
    let listed = ask(&model.driver.state, all);
    assert!(matches!(listed, QueryResult::Locks { locks, .. } if locks.is_empty()));
}

#[test]
fn a_process_that_attaches_to_a_session_is_no_member() {
    let mut model = Model::new(4);
    let secret = Bytes::from(vec![7; 16]);
    let session = model.driver.open("", secret.clone()).unwrap();
    model.members.push(session);
    model.run(Command::SlotsJoin(join(session, 4)));
    model.join();
    model.settle();
    model.forget(session);
    model.driver.run(Body::AttachSession(AttachSession {
        session_id: session.0,
        secret,
        replaces: 1,
        ..AttachSession::default()
    }));
    assert_eq!(model.settle(), 2);
}
