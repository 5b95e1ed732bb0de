//! Tests that no job runs more often than it has attempts, and measures what that costs healthy jobs.
//! `docs/reference/queues.md` quotes the figures.

use std::{cell::RefCell, collections::BTreeMap};

use conclave_core::apply_version::STRICT_ATTEMPTS_SINCE;
use conclave_proto::internal::{JobNack, JobSnooze, NewJob, QueueFinish, queue_command::Command};
use proptest::prelude::*;

use super::{NOBODY, job, take};
use crate::harness::Driver;

/// A queue whose jobs have these attempts.
fn filled(attempts: impl IntoIterator<Item = u32>) -> Driver {
    let mut driver = Driver::at_version(STRICT_ATTEMPTS_SINCE);
    let new = |attempts_max| NewJob {
        attempts_max,
        ..job("a")
    };
    driver.put_jobs(attempts.into_iter().map(new).collect());
    driver
}

/// How many of 200 healthy jobs die on two workers with eight places each. Every `every`th job crashes
/// its worker, and has `bad_attempts` attempts.
fn healthy_deaths(attempts: u32, every: u64, bad_attempts: u32) -> usize {
    let is_bad = |number| number % every == 1;
    let jobs = 200 + 200 / (every - 1);
    let mut driver = filled((1..=jobs).map(|it| if is_bad(it) { bad_attempts } else { attempts }));
    while driver.round(2, 8, is_bad) > 0 {}
    let dead = driver.dead_among(jobs as usize);
    dead.into_iter().filter(|it| !is_bad(*it)).count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_job_that_crashes_its_worker_runs_exactly_as_often_as_it_has_attempts(
        attempts in prop::collection::vec(1..6_u32, 40),
        (workers, places) in (1..4_usize, 1..12_usize),
        bad in prop::collection::btree_set(1..=40_u64, 1..4),
    ) {
        let mut driver = filled(attempts.iter().copied());
        let mut runs = BTreeMap::<u64, u32>::new();
        loop {
            let ran = RefCell::new(Vec::new());
            // Every worker dies that has a bad job, but all of its jobs have started.
            let count = driver.round(workers, places, |it| {
                ran.borrow_mut().push(it);
                bad.contains(&it)
            });
            ran.take().into_iter().for_each(|it| *runs.entry(it).or_default() += 1);
            if count == 0 {
                break;
            }
        }
        for (number, max) in (1..).zip(attempts) {
            let is_dead = driver.dead_among(40).contains(&number);
            prop_assert!(runs[&number] <= max);
            prop_assert_eq!(is_dead, bad.contains(&number) || driver.job(number).is_some());
            prop_assert!(!is_dead || runs[&number] == max);
        }
    }
}

#[test]
fn a_job_that_has_lost_a_worker_is_its_only_suspect_in_its_last_attempt() {
    let mut driver = filled([3]);
    driver.round(1, 1, |_| true);
    assert_eq!(driver.limit_of(1), 0);
    let nack = JobNack {
        claim: driver.claim_for(NOBODY, take("a")).pop(),
        delay_ms: Some(0),
        ..JobNack::default()
    };
    let fail = QueueFinish {
        nacks: vec![nack],
        ..QueueFinish::default()
    };
    driver.queue(Command::Finish(fail)).unwrap();
    assert_eq!(driver.limit_of(1), 1);
    let snooze = JobSnooze {
        claim: driver.claim_for(NOBODY, take("a")).pop(),
        delay_ms: 1,
        ..JobSnooze::default()
    };
    let snooze = QueueFinish {
        snoozes: vec![snooze],
        ..QueueFinish::default()
    };
    driver.queue(Command::Finish(snooze)).unwrap();
    assert_eq!(driver.limit_of(1), 1);
}

#[test]
fn few_healthy_jobs_die_beside_crashing_ones() {
    let deaths = |every, bad_attempts: Option<u32>| {
        [2, 3, 5].map(|attempts| healthy_deaths(attempts, every, bad_attempts.unwrap_or(attempts)))
    };
    let found = [deaths(201, None), deaths(21, None), deaths(21, Some(25))];
    assert_eq!(found, [[0, 0, 0], [8, 14, 4], [4, 7, 2]]);
}

#[test]
fn the_jobs_of_a_lost_worker_run_singly_only_if_they_have_two_attempts() {
    let rounds = [2, 3, 5].map(|attempts| {
        let mut driver = filled([attempts; 100]);
        driver.round(1, 100, |_| true);
        (0..)
            .take_while(|_| driver.round(1, 100, |_| false) > 0)
            .count()
    });
    assert_eq!(rounds, [100, 1, 1]);
}
