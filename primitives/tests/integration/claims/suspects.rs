//! Tests of the limits on what lost workers cost healthy jobs.

use conclave_core::{ids::SessionId, limits::SUSPECT_COUNTS_MS};
use conclave_primitives::queue::Status;
use conclave_proto::internal::{
    HeldJobs, JobClaim, JobNack, JobSnooze, NewJob, QueueFinish, QueueReschedule, QueueTake,
    RaiseApplyVersion, command::Body, queue_command::Command,
};
use proptest::prelude::*;

use super::{NOBODY, ack, handed_over, job, numbers, take};
use crate::harness::Driver;

/// Longer than any backoff.
const DAY_MS: u64 = 86_400_000;

fn up_to(max: usize) -> QueueTake {
    QueueTake {
        max: max as u32,
        ..take("a")
    }
}

fn waiting() -> QueueTake {
    QueueTake {
        wait_ms: None,
        ..take("a")
    }
}

impl Driver {
    /// These jobs, of two attempts each, have been lost together twice.
    fn after_two_crashes(jobs: usize) -> Self {
        let mut driver = Self::at_version(9);
        driver.put_jobs(vec![job("a"); jobs]);
        for _ in 0..2 {
            driver.round(1, jobs, |_| true);
        }
        driver
    }

    /// Fills some workers, of which those with a bad job die. Returns how many jobs ran.
    pub(super) fn round(
        &mut self,
        workers: usize,
        places: usize,
        is_bad: impl Fn(u64) -> bool,
    ) -> usize {
        let sessions = Vec::from_iter((0..workers).map(|_| self.session()));
        let taken = Vec::from_iter(sessions.iter().map(|it| self.claim_for(*it, up_to(places))));
        for (session, acks) in sessions.into_iter().zip(taken.clone()) {
            if acks.iter().filter(|it| is_bad(it.number)).count() == 0 {
                self.send(
                    session,
                    Command::Finish(QueueFinish {
                        acks,
                        ..QueueFinish::default()
                    }),
                );
            }
            self.expire(session);
        }
        self.pass(DAY_MS);
        taken.concat().len()
    }

    pub(super) fn limit_of(&self, number: u64) -> u32 {
        self.job(number).unwrap().job.suspect_limit
    }

    pub(super) fn dead_among(&self, jobs: usize) -> Vec<u64> {
        let is_dead = |number: &u64| {
            self.job(*number)
                .is_some_and(|it| matches!(it.status, Status::Dead(_)))
        };
        (1..=jobs as u64).filter(is_dead).collect()
    }

    fn claim_for_a_second(
        &mut self,
        session: SessionId,
        max: usize,
        held: Option<HeldJobs>,
    ) -> Vec<JobClaim> {
        self.claim_for(
            session,
            QueueTake {
                timeout_ms: 1_000,
                held,
                ..up_to(max)
            },
        )
    }
}

/// Returns the dead jobs once the queue has drained.
fn drain(
    jobs: usize,
    attempts_max: u32,
    (workers, places): (usize, usize),
    bad: &[u64],
) -> Vec<u64> {
    let mut driver = Driver::at_version(9);
    driver.put_jobs(vec![
        NewJob {
            attempts_max,
            ..job("a")
        };
        jobs
    ]);
    while driver.round(workers, places, |it| bad.contains(&it)) > 0 {}
    driver.dead_among(jobs)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn one_bad_job_kills_no_other(attempts in 2..13_u32, fleet in (1..4_usize, 1..40_usize), bad in 1..=80_u64) {
        prop_assert_eq!(drain(80, attempts, fleet, &[bad]), [bad]);
    }

    #[test]
    fn jobs_that_two_kills_have_made_suspects_are_done_in_three_rounds(workers in 1..5_usize, places in 2..60_usize) {
        let mut driver = Driver::at_version(9);
        driver.put_jobs(vec![job("a"); workers * places]);
        let ran = [true, true, false, false, false].map(|kills| driver.round(workers, places, |_| kills));
        prop_assert!(ran[2] < workers * places);
        prop_assert_eq!(ran[2..].iter().sum::<usize>(), workers * places);
    }
}

#[test]
fn healthy_jobs_survive_on_the_largest_worker_and_among_several_bad_jobs() {
    assert_eq!(drain(1_000, 2, (1, 500), &[1]), [1]);
    assert_eq!(drain(60, 3, (1, 8), &[6, 16, 26, 36]), [6, 16, 26, 36]);
}

#[test]
fn a_job_with_one_attempt_runs_once() {
    assert_eq!(drain(3, 1, (1, 2), &[1]), [1, 2]);
}

#[test]
fn a_bad_job_on_a_busy_queue_runs_ten_times_and_again_after_a_redrive() {
    let mut driver = Driver::at_version(9);
    driver.put_jobs(vec![job("a")]);
    for _ in 0..2 {
        for _ in 0..10 {
            assert!(driver.dead_among(1).is_empty());
            driver.put_jobs(vec![job("a")]);
            driver.round(1, 99, |it| it == 1);
        }
        assert_eq!(
            (driver.dead_among(1), driver.job(1).unwrap().attempts),
            (vec![1], 2)
        );
        let redrive = QueueReschedule {
            numbers: vec![1],
            ..QueueReschedule::default()
        };
        driver.queue(Command::Reschedule(redrive)).unwrap();
    }
}

#[test]
fn a_waiting_worker_gets_a_suspect_when_another_ends_or_has_run_for_ten_minutes() {
    let mut driver = Driver::after_two_crashes(5);
    let worker = driver.session();
    let first = driver.claim_for(worker, take("a"));
    assert_eq!(first.len(), 2);
    driver.pass(1_000);
    driver.claim_for(worker, waiting());
    assert_eq!(
        handed_over(&driver.send(worker, ack(first[0])).applied),
        [3]
    );
    driver.claim_for(worker, waiting());
    assert!(handed_over(&driver.pass(SUSPECT_COUNTS_MS - 1_000)).is_empty());
    assert_eq!(handed_over(&driver.pass(1)), [4]);
    driver.expire(worker);
    assert_eq!([2, 3, 4, 5].map(|it| driver.limit_of(it)), [1, 1, 1, 2]);
}

#[test]
fn only_a_report_that_shows_that_the_job_has_run_clears_its_mark() {
    let mut driver = Driver::after_two_crashes(8);
    let claims = driver.claim_for(NOBODY, take("a"));
    let snooze = |at: usize, delay_ms| JobSnooze {
        claim: Some(claims[at]),
        delay_ms,
        ..JobSnooze::default()
    };
    let finish = QueueFinish {
        releases: vec![claims[0]],
        snoozes: vec![snooze(1, 0), snooze(2, 1)],
        nacks: vec![JobNack {
            claim: Some(claims[3]),
            ..JobNack::default()
        }],
        ..QueueFinish::default()
    };
    driver.queue(Command::Finish(finish)).unwrap();
    assert_eq!([1, 2, 3, 4].map(|it| driver.limit_of(it)), [4, 4, 0, 0]);
}

#[test]
fn claims_in_a_live_session_are_lost_together_only_if_they_expire_together() {
    let mut driver = Driver::after_two_crashes(20);
    let (crashed, hung) = (driver.session(), driver.session());
    driver.claim_for_a_second(crashed, 4, None);
    let done = driver.claim_for_a_second(hung, 2, None)[1];
    driver.send(hung, ack(done));
    driver.claim_for_a_second(NOBODY, 6, None);
    driver.claim_for(hung, up_to(1));
    driver.pass(1_001);
    assert_eq!(driver.dead_among(20), [5]);
    assert_eq!([1, 4, 7, 12].map(|it| driver.limit_of(it)), [2, 2, 3, 3]);
}

#[test]
fn the_first_job_of_a_stream_learns_that_another_has_joined_it() {
    let mut driver = Driver::after_two_crashes(4);
    let only = driver.claim_for_a_second(NOBODY, 1, None).pop();
    let held = HeldJobs {
        jobs: 1,
        suspects: 1,
        suspect_limit: 2,
        only,
    };
    assert_eq!(
        numbers(driver.claim_for_a_second(NOBODY, 9, Some(held))),
        [2]
    );
    driver.claim_for_a_second(NOBODY, 1, None);
    driver.pass(1_001);
    assert_eq!(driver.dead_among(4), [3]);
}

#[test]
fn suspects_from_before_the_switch_run_singly_until_their_marks_lapse() {
    let mut driver = Driver::with_suspects(8, vec![job("a"); 4]);
    let (early, late) = (driver.session(), driver.session());
    driver.claim_for(early, take("a"));
    driver.run(Body::RaiseApplyVersion(RaiseApplyVersion { version: 9 }));
    assert!(driver.claim_for(early, take("a")).is_empty());
    assert_eq!(numbers(driver.claim_for(late, take("a"))), [2]);
    driver.pass(SUSPECT_COUNTS_MS);
    assert_eq!(numbers(driver.claim_for(early, take("a"))), [3, 4]);
}
