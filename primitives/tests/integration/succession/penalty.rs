//! Tests of what apply versions 8 and 9 change in elections.

use conclave_core::{ids::SessionId, limits::BENCH_MS_MAX, machine::Outcome, replica::AnswerBody};
use conclave_primitives::contention::Command;
use conclave_proto::internal::{
    ElectCampaign, ElectResign, LockCancel, OpenSession, command::Body,
};

use super::{NAME, TTL_MS, campaign};
use crate::harness::{Driver, leading::notices};

impl Driver {
    /// The main site leads, and has been started a second time.
    fn with_restarted_leader() -> (Self, [SessionId; 3]) {
        let mut driver = Self::at_version(8);
        let all = [("main", 9), ("backup", 0), ("main", 9)];
        let sessions = all.map(|(value, priority)| driver.add_candidate(value, priority));
        assert_eq!(driver.order(), ["main", "backup", "main"]);
        (driver, sessions)
    }

    fn add_preempting(&mut self) -> SessionId {
        let session = self.session();
        self.contend(Command::ElectCampaign(ElectCampaign {
            preempt_after_ms: Some(1),
            ..campaign(session, "main", 9)
        }));
        session
    }

    fn is_preempted_after(&mut self, ms: u64) -> bool {
        !notices(&self.pass(ms)).is_empty()
    }
}

#[test]
fn the_backup_leads_after_a_crash_and_is_preempted_only_after_the_penalty() {
    let (mut driver, [crashed, _, restarted]) = Driver::with_restarted_leader();
    driver.expire(crashed);
    assert_eq!(driver.order(), ["backup", "main"]);
    driver.expire(restarted);
    driver.add_preempting();
    assert!(!driver.is_preempted_after(2 * TTL_MS) && driver.is_preempted_after(1));
    driver.pass(BENCH_MS_MAX);
    assert!(driver.state.records().is_empty());
}

#[test]
fn two_leaders_that_fail_in_turn_do_not_keep_the_backup_from_leading() {
    let mut driver = Driver::at_version(8);
    let all = [("one", 9), ("two", 9), ("backup", 0)];
    let [one, two, _] = all.map(|(value, priority)| driver.add_candidate(value, priority));
    for (session, value) in [(one, "one"), (two, "two")] {
        driver.contend(Command::ElectResign(ElectResign {
            name: NAME.to_owned(),
            session_id: session.0,
            token: driver.leader(NAME).unwrap().term,
            failed: true,
            ..ElectResign::default()
        }));
        driver.close(session);
        driver.add_candidate(value, 9);
    }
    assert_eq!(driver.order(), ["backup", "one", "two"]);
}

#[test]
fn a_replacement_with_the_same_value_leads_next_however_the_leader_stops() {
    for way in 0..3 {
        let (mut driver, [old, _, new]) = Driver::with_restarted_leader();
        driver.raise_alarm();
        let step = match way {
            0 => driver.resign(NAME, old, driver.leader(NAME).unwrap().term),
            1 => driver.close(old),
            _ => driver.contend(Command::LockCancel(LockCancel {
                name: NAME.to_owned(),
                session_id: old.0,
                hold: 1,
                ..LockCancel::default()
            })),
        };
        assert_eq!(notices(&step.applied).is_empty(), way != 1);
        assert_eq!(driver.leader(NAME).unwrap().session, Some(new));
        assert!(driver.state.records().is_empty());
    }
}

#[test]
fn empty_values_and_apply_version_7_penalize_nobody() {
    for (version, value) in [(8, ""), (7, "main")] {
        let mut driver = Driver::at_version(version);
        let all = [(value, 9), ("backup", 0), (value, 9)];
        let [first, ..] = all.map(|(value, priority)| driver.add_candidate(value, priority));
        driver.expire(first);
        assert_eq!(driver.order(), [value, "backup"]);
        assert!(driver.state.records().is_empty());
    }
}

#[test]
fn a_transfer_to_the_leader_prevents_preemption() {
    for version in [7, 8] {
        let mut driver = Driver::at_version(version);
        driver.add_candidate("backup", 0);
        driver.transfer(0, Some("backup"), 0).response().unwrap();
        driver.add_preempting();
        assert_eq!(driver.is_preempted_after(2), version == 7);
    }
}

#[test]
fn a_successor_waits_for_the_whole_ttl_of_a_leader_that_was_forced_out() {
    for (version, delay_ms) in [(7, 60_000), (8, 180_000)] {
        let mut driver = Driver::at_version(version);
        let opened = driver.run(Body::OpenSession(OpenSession {
            ttl_ms: 180_000,
            ..OpenSession::default()
        }));
        let Outcome::Done(AnswerBody::SessionOpened { session, .. }) =
            opened.outcome.map(|it| it.body)
        else {
            panic!("no session");
        };
        driver.contend(Command::ElectCampaign(campaign(session, "old", 0)));
        driver.add_candidate("new", 0);
        driver.transfer(0, None, 0);
        driver.pass(1);
        driver.pass(delay_ms);
        assert_eq!(driver.order(), ["-", "new"]);
        driver.pass(1);
        assert_eq!(driver.order(), ["new"]);
    }
}

#[test]
fn the_main_site_keeps_its_priority_after_one_expiry_but_not_after_two() {
    let mut driver = Driver::at_version(9);
    let mut main = driver.add_candidate("main", 9);
    driver.add_candidate("backup", 0);
    for order in [["main", "backup"], ["backup", "main"]] {
        let next = driver.add_candidate("main", 9);
        driver.expire(std::mem::replace(&mut main, next));
        assert_eq!(driver.order(), order);
    }
}
