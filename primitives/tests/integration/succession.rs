//! Tests of priorities and transfers. `model` has the random histories.

mod model;
mod penalty;

use bytes::Bytes;
use conclave_core::{
    history::Category,
    ids::SessionId,
    limits,
    machine::{Machine as _, Outcome},
};
use conclave_primitives::{
    contention::{Command, Detailed, Query, QueryResult, Reply},
    coordinator,
    name::contender_key,
};
use conclave_proto::internal::{
    DeleteRange, ElectCampaign, ElectTransfer, Put, Request, command::Body,
};

use crate::harness::{Driver, Step, ask};

const NAME: &str = "primary";
const TTL_MS: u64 = 10_000;

fn campaign(session: SessionId, value: &str, priority: u32) -> ElectCampaign {
    ElectCampaign {
        name: NAME.to_owned(),
        session_id: session.0,
        request: Some(request(1)),
        value: value.to_owned().into(),
        priority,
        ..ElectCampaign::default()
    }
}

fn request(number: u64) -> Request {
    Request {
        number,
        ..Request::default()
    }
}

fn key(session: SessionId) -> Bytes {
    contender_key(NAME, session, "").unwrap()
}

impl Driver {
    fn with_candidates<const N: usize>(all: [(&str, u32); N]) -> (Self, [SessionId; N]) {
        let mut driver = Self::at_version(7);
        let sessions = all.map(|(value, priority)| driver.add_candidate(value, priority));
        (driver, sessions)
    }

    fn add_candidate(&mut self, value: &str, priority: u32) -> SessionId {
        let session = self.session();
        self.contend(Command::ElectCampaign(campaign(session, value, priority)));
        session
    }

    /// Writes the key as etcd's `concurrency.Election` does.
    fn put_candidate(&mut self, session: SessionId, value: &str) -> Step {
        self.run(Body::Put(Put {
            key: key(session),
            value: value.to_owned().into(),
            lease: session.0,
            ..Put::default()
        }))
    }

    fn add_etcd_candidate(&mut self, value: &str) -> SessionId {
        let session = self.session();
        self.put_candidate(session, value);
        session
    }

    fn transfer(&mut self, token: u64, to: Option<&str>, within_ms: u64) -> Step {
        self.contend(Command::ElectTransfer(ElectTransfer {
            name: NAME.to_owned(),
            token,
            to: to.map(|it| it.to_owned().into()),
            within_ms,
        }))
    }

    /// The values of the candidates in order, with a lock-delay as `-`.
    fn order(&self) -> Vec<String> {
        let QueryResult::Elections { elections, .. } = ask(&self.state, listing()) else {
            panic!("no elections");
        };
        let candidates = elections.iter().flat_map(|it| &it.candidates);
        let values = candidates.map(|it| match it.delay_left_ms {
            Some(_) => "-".to_owned(),
            None => self
                .state
                .keyspace()
                .get(&it.key)
                .unwrap()
                .value
                .escape_ascii()
                .to_string(),
        });
        values.collect()
    }
}

fn listing() -> Query {
    Query::Elections {
        name: Some(NAME.to_owned()),
        after: String::new(),
        limit: 0,
    }
}

#[test]
fn a_retry_finds_the_wait_of_a_moved_candidate_and_then_its_new_term() {
    let (mut driver, [a, b]) = Driver::with_candidates([("a", 0), ("b", 0)]);
    let retry = |driver: &mut Driver| driver.contend(Command::ElectCampaign(campaign(b, "b", 0)));
    let Outcome::Waiting(before) = retry(&mut driver).outcome else {
        panic!("b does not wait");
    };
    let c = driver.add_candidate("c", 1);
    assert_eq!(driver.order(), ["a", "c", "b"]);
    assert!(matches!(retry(&mut driver).outcome, Outcome::Waiting(it) if it == before));
    driver.expire(a);
    driver.expire(c);
    let (key, token) = (key(b), driver.leader(NAME).unwrap().term);
    assert!(token > before.revision);
    let granted = Reply::Granted { key, token };
    assert_eq!(retry(&mut driver).response(), Ok(&granted));
}

#[test]
fn waiters_are_sorted_once_the_etcd_candidate_between_them_is_gone() {
    let (mut driver, _) = Driver::with_candidates([("a", 0), ("b", 0)]);
    let etcd = driver.add_etcd_candidate("etcd");
    driver.add_candidate("c", 1);
    assert_eq!(driver.order(), ["a", "b", "etcd", "c"]);
    driver.expire(etcd);
    assert_eq!(driver.order(), ["a", "c", "b"]);
}

#[test]
fn the_wait_of_a_moved_candidate_ends_if_its_key_gets_another_lease() {
    let (mut driver, [_, b, c]) = Driver::with_candidates([("a", 0), ("b", 0), ("c", 1)]);
    let step = driver.run(Body::Put(Put {
        key: key(b),
        lease: c.0,
        ..Put::default()
    }));
    assert_eq!(step.applied.resolved.len(), 1);
    let retry = driver.contend(Command::ElectCampaign(campaign(b, "b", 0)));
    assert_eq!(retry.response(), Err("PLACE_LOST"));
}

#[test]
fn an_impossible_transfer_changes_nothing() {
    let mut driver = Driver::at_version(7);
    let rejects = |driver: &mut Driver, token, to, reason| {
        let revision = driver.state.keyspace().revision();
        assert_eq!(driver.transfer(token, to, 0).response(), Err(reason));
        assert_eq!(driver.state.keyspace().revision(), revision);
    };
    rejects(&mut driver, 0, None, "NOT_TRANSFERABLE");
    let etcd = driver.add_etcd_candidate("etcd");
    driver.add_candidate("a", 0);
    rejects(&mut driver, 0, None, "NOT_TRANSFERABLE");
    driver.expire(etcd);
    rejects(&mut driver, 0, None, "NO_SUCCESSOR");
    for value in ["b", "c", "twin", "twin"] {
        driver.add_candidate(value, 0);
    }
    driver.add_etcd_candidate("etcd");
    driver.add_candidate("last", 9);
    for to in ["nobody", "twin", "etcd", "last"] {
        rejects(&mut driver, 0, Some(to), "NO_SUCCESSOR");
    }
    rejects(&mut driver, 1, None, "NOT_HOLDER");
    assert!(driver.transfer(0, Some("c"), 1_000).response().is_ok());
    for to in ["a", "b"] {
        rejects(&mut driver, 0, Some(to), "TRANSFER_IN_PROGRESS");
    }
}

#[test]
fn a_cooperative_transfer_has_no_gap_even_at_the_quota() {
    let (mut driver, [a, ..]) = Driver::with_candidates([("a", 0), ("b", 5), ("c", 0)]);
    let term = driver.leader(NAME).unwrap().term;
    driver.raise_alarm();
    assert!(driver.transfer(term, Some("c"), 1_000).response().is_ok());
    assert_eq!(driver.order(), ["a", "c", "b"]);
    driver.resign(NAME, a, term);
    assert_eq!(driver.leader(NAME).unwrap().value, "c");
    assert_eq!(driver.actions(Category::Terms), ["transfer", "released"]);
}

#[test]
fn a_new_stream_learns_of_the_request_to_step_down() {
    let (mut driver, [a, _]) = Driver::with_candidates([("a", 0), ("b", 0)]);
    driver.transfer(0, None, 5_000);
    driver.pass(1_000);
    for query in [Query::GrantsOf(a), listing()] {
        let query = coordinator::Query::Detailed(Detailed(query));
        let found = driver.state.machine().query(driver.state.view(), query);
        let coordinator::QueryResult::Detailed(details) = found else {
            panic!("no details");
        };
        let left = Vec::from_iter(details.step_downs.iter().map(|it| it.within_ms));
        assert_eq!(left, [Some(4_000)]);
    }
}

#[test]
fn a_leader_that_was_forced_out_ends_its_lock_delay_by_campaigning_again() {
    let (mut driver, [a, _]) = Driver::with_candidates([("a", 0), ("b", 0)]);
    driver.transfer(0, None, 0);
    driver.pass(1);
    assert_eq!(driver.order(), ["-", "b"]);
    driver.contend(Command::ElectCampaign(ElectCampaign {
        request: Some(request(2)),
        ..campaign(a, "a", 0)
    }));
    assert_eq!(driver.order(), ["b", "a"]);
    // Any user who may write can cause this, and so must not evict administrative calls.
    assert_eq!(driver.actions(Category::Terms), ["transfer", "forced"]);
    assert!(
        !driver
            .actions(Category::Administration)
            .contains(&"forced".to_owned())
    );
}

#[test]
fn a_lock_delay_ends_even_at_the_time_of_the_former_wait_deadline() {
    let mut driver = Driver::at_version(7);
    let session = driver.session();
    driver.contend(Command::ElectCampaign(ElectCampaign {
        wait_ms: Some(TTL_MS + 1),
        ..campaign(session, "a", 0)
    }));
    driver.add_candidate("b", 0);
    driver.transfer(0, None, 0);
    driver.pass(1);
    driver.pass(TTL_MS + 1);
    assert_eq!(driver.order(), ["b"]);
}

#[test]
fn deleting_all_keys_ends_a_transfer() {
    let (mut driver, _) = Driver::with_candidates([("a", 0), ("b", 0), ("c", 1)]);
    driver.transfer(0, Some("b"), 1_000);
    let step = driver.run(Body::DeleteRange(DeleteRange {
        key: format!("{NAME}/").into(),
        end: format!("{NAME}0").into(),
        previous: false,
    }));
    assert_eq!(step.applied.resolved.len(), 2);
    assert_eq!(driver.state.machine().next_due(), None);
}

#[test]
fn only_an_election_that_needs_sorting_has_a_limit() {
    let mut driver = Driver::at_version(7);
    let session = driver.session();
    let numbered = |number: u64, priority| {
        Command::ElectCampaign(ElectCampaign {
            owner: number.to_string(),
            request: Some(request(number)),
            ..campaign(session, &number.to_string(), priority)
        })
    };
    let max = limits::RANKED_CANDIDATES_MAX as u64;
    driver.run_all((1..max).map(|it| coordinator::command(numbered(it, 0))));
    driver.contend(numbered(max, 1));
    assert_eq!(driver.order()[..3], ["1", &max.to_string(), "2"]);
    let full = Err("TOO_MANY_CANDIDATES");
    assert_eq!(driver.contend(numbered(max + 1, 0)).response(), full);

    for _ in 0..2 {
        let leader = driver.leader(NAME).unwrap();
        driver.run(Body::DeleteRange(DeleteRange {
            key: leader.key,
            ..DeleteRange::default()
        }));
    }
    driver.run_all((max + 2..max + 9).map(|it| coordinator::command(numbered(it, 0))));
    assert_eq!(driver.order().len() as u64, max + 5);
    assert_eq!(driver.contend(numbered(max + 9, 1)).response(), full);
    assert_eq!(driver.transfer(0, Some("9"), 0).response(), full);
    assert!(driver.transfer(0, None, 0).response().is_ok());
}
