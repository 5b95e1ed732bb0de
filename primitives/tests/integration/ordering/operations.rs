//! Tests the rules of apply version 7 at sizes that the model does not reach, and that version 6
//! keeps its own.

use conclave_core::{apply_version::FINISHED_BATCHES_SINCE, limits};
use conclave_primitives::queue::{Conflict, Numbers, Reply};
use conclave_proto::internal::{
    JobResult, NewJob, Queue, QueueDelete, QueueFinish, QueueOrdering, QueuePurge, QueueRedrive,
    QueueReschedule, queue_command::Command,
};

use super::{
    QUEUE, ack, bury, claim, configure, conflict, grouped, job, ordered, put, replacing, staged,
    take,
};
use crate::harness::Driver;

fn delete(driver: &mut Driver, number: u64, (claimed, dead_only): (bool, bool)) -> bool {
    let delete = QueueDelete {
        numbers: vec![number],
        claimed,
        dead_only,
        found_at: 0,
    };
    driver.queue(Command::Delete(delete)) != Ok(Reply::Numbers(Numbers::default()))
}

fn unordered(is_on: bool) -> Command {
    configure(Queue {
        ordering: Some(QueueOrdering {
            unordered: Some(is_on),
            ..QueueOrdering::default()
        }),
        ..Queue::default()
    })
}

fn lenient(after: &[&str]) -> NewJob {
    NewJob {
        even_if_failed: true,
        ..staged("", after)
    }
}

#[test]
fn a_completed_job_can_be_deleted_but_not_cancelled() {
    for version in [6, 7] {
        let mut driver = Driver::at_version(version);
        let keyed = NewJob {
            key: "k".to_owned(),
            key_kept_ms: 1_000,
            result_kept_ms: 1_000,
            ..job()
        };
        driver.queue(put([keyed])).unwrap();
        let taken = take(&mut driver, 1);
        ack(&mut driver, &taken);
        assert_eq!(delete(&mut driver, 1, (true, false)), version == 6);
        assert!(!delete(&mut driver, 1, (false, true)));
        assert_eq!(delete(&mut driver, 1, (false, false)), version == 7);
        assert!(!driver.job(1).unwrap().finished.unwrap().cancelled);
    }
}

#[test]
fn a_job_is_redriven_by_its_number_only_once() {
    for (version, expected) in [(6, [true, true]), (7, [true, false])] {
        let mut driver = Driver::at_version(version);
        driver.queue(put([job()])).unwrap();
        let taken = take(&mut driver, 1);
        bury(&mut driver, &taken[0]);
        let mut redrive = || {
            let redrive = QueueReschedule {
                numbers: vec![1],
                dead_only: true,
                ..QueueReschedule::default()
            };
            driver.queue(Command::Reschedule(redrive)) != Ok(Reply::Numbers(Numbers::default()))
        };
        assert_eq!([redrive(), redrive()], expected);
    }
}

#[test]
fn a_job_that_is_replaced_during_its_run_goes_to_the_back() {
    for (version, expected) in [(6, 1), (7, 2)] {
        let mut driver = Driver::at_version(version);
        driver.queue(put([replacing("one"), job()])).unwrap();
        let taken = take(&mut driver, 1);
        driver.queue(put([replacing("two")])).unwrap();
        ack(&mut driver, &taken);
        assert_eq!(take(&mut driver, 1)[0].number, expected);
    }
}

#[test]
fn a_group_keeps_its_turn_when_its_next_job_is_cancelled() {
    for (version, expected) in [(6, 3), (7, 4)] {
        let mut driver = Driver::at_version(version);
        driver.queue(configure(ordered(false, 1, true))).unwrap();
        driver
            .queue(put(["a", "a", "a", "b"].map(grouped)))
            .unwrap();
        let taken = take(&mut driver, 1);
        ack(&mut driver, &taken);
        assert!(delete(&mut driver, 2, (true, false)));
        assert_eq!(take(&mut driver, 1)[0].number, expected);
    }
}

#[test]
fn a_purge_starts_no_job_behind_a_delayed_one() {
    let mut driver = Driver::at_version(7);
    let delayed = NewJob {
        delay_ms: 1_000,
        ..grouped("a")
    };
    driver.queue(put([delayed])).unwrap();
    let behind = vec![grouped("a"); limits::JOBS_PURGED_MAX];
    driver.queue(put(behind)).unwrap();
    let purge = QueuePurge {
        queue: QUEUE.to_owned(),
        ..QueuePurge::default()
    };
    driver.queue(Command::Purge(purge)).unwrap();
    assert_eq!(driver.queue_info(QUEUE).unwrap().counts.sum(), 1);
    assert_eq!(take(&mut driver, 1), []);
}

#[test]
fn a_redrive_between_releases_holds_no_waiter_again_and_changes_no_count() {
    const WAITERS: usize = 2 * limits::TIMERS_PER_ENTRY_MAX + 1;
    let mut driver = Driver::at_version(7);
    driver.pass(1);
    let first = [staged("a", &[]), staged("a", &[]), staged("", &["a"])];
    driver.queue(put(first)).unwrap();
    driver.queue(put(vec![lenient(&["a"]); WAITERS])).unwrap();
    let members = take(&mut driver, 9);
    ack(&mut driver, &members[..1]);
    bury(&mut driver, &members[1]);
    let redrive = QueueRedrive {
        queue: QUEUE.to_owned(),
        ..QueueRedrive::default()
    };
    driver.queue(Command::Redrive(redrive)).unwrap();
    let held = |driver: &Driver| {
        let settings = driver.queue_info(QUEUE).unwrap().settings;
        settings.obstacles.unwrap().held
    };
    assert!(held(&driver) > 1_000);
    let again = take(&mut driver, 1);
    ack(&mut driver, &again);
    driver.pass(0);
    assert_eq!(held(&driver), 0);
    let counts = |number| {
        let counts = driver.job(number).unwrap().job.awaited[0].counts.unwrap();
        (counts.done, counts.dead)
    };
    assert_eq!(counts(3), (2, 0));
    assert_eq!([4, 3 + WAITERS as u64].map(counts), [(1, 1); 2]);
}

#[test]
fn results_that_fit_one_by_one_fit_in_one_report() {
    for version in [6, 7] {
        let mut driver = Driver::at_version(version);
        driver.quota_bytes = 16 << 20;
        let mut complete = |jobs: u32, bytes: usize| {
            let kept = NewJob {
                result_kept_ms: 1_000,
                ..job()
            };
            driver.queue(put(vec![kept; jobs as usize])).unwrap();
            let taken = take(&mut driver, jobs);
            let results = taken.iter().map(|it| JobResult {
                claim: Some(claim(it)),
                result: vec![0; bytes].into(),
                dropped: false,
            });
            let finish = QueueFinish {
                results: results.collect(),
                ..QueueFinish::default()
            };
            driver.queue(Command::Finish(finish)).unwrap();
            let last = driver.job(taken.last().unwrap().number).unwrap();
            last.finished.unwrap().result_dropped
        };
        for _ in 0..6 {
            complete(1_000, 0);
        }
        assert_eq!(complete(128, 5_500), version == 6);
    }
}

#[test]
fn the_new_options_have_conflicts_and_wait_for_the_upgrade() {
    let mut driver = Driver::at_version(7);
    driver.queue(configure(ordered(true, 1, false))).unwrap();
    let found = conflict(&mut driver, unordered(true));
    assert_eq!(found, Conflict::HaltWithUnordered);
    let found = conflict(&mut driver, put([lenient(&[])]));
    assert_eq!(found, Conflict::EvenIfFailedWithoutAfter);
}

#[test]
fn a_waiter_that_lacks_its_inputs_is_dead_with_the_reason_and_can_be_redriven() {
    for version in [FINISHED_BATCHES_SINCE - 1, FINISHED_BATCHES_SINCE] {
        let mut driver = Driver::at_version(version);
        driver
            .queue(put([staged("a", &[]), staged("", &["a"])]))
            .unwrap();
        delete(&mut driver, 1, (true, false));
        driver.pass(1);
        let error = driver.job(2).unwrap().error;
        assert_eq!(take(&mut driver, 1).len(), usize::from(error.is_empty()));
        if version == FINISHED_BATCHES_SINCE {
            assert_eq!(error, "jobs of the batch `a` were cancelled");
            let redrive = QueueRedrive {
                queue: QUEUE.to_owned(),
                ..QueueRedrive::default()
            };
            driver.queue(Command::Redrive(redrive)).unwrap();
            assert_eq!(take(&mut driver, 1)[0].number, 2);
        }
    }
}

#[test]
fn cancelling_a_pipeline_stage_by_stage_starts_none_of_them() {
    let mut driver = Driver::at_version(FINISHED_BATCHES_SINCE);
    let stages = [staged("a", &[]), staged("b", &["a"]), staged("", &["b"])];
    driver.queue(put(stages)).unwrap();
    for number in [1, 2] {
        assert!(delete(&mut driver, number, (true, false)));
        driver.pass(1);
        assert!(take(&mut driver, 1).is_empty());
    }
    let error = driver.job(3).unwrap().error;
    assert_eq!(error, "jobs of the batch `b` were cancelled");
}

#[test]
fn a_running_waiter_does_not_stand_in_for_that_of_the_next_round() {
    let mut driver = Driver::at_version(FINISHED_BATCHES_SINCE);
    let round = || {
        let waiter = NewJob {
            key: "report".to_owned(),
            ..staged("", &["a"])
        };
        put([staged("a", &[]), waiter])
    };
    driver.queue(round()).unwrap();
    driver.queue(round()).unwrap();
    let members = take(&mut driver, 2);
    ack(&mut driver, &members);
    driver.pass(1);
    assert_eq!(take(&mut driver, 2).len(), 1);
    assert_eq!(
        conflict(&mut driver, round()),
        Conflict::DuplicateWithOtherBatch
    );
}

#[test]
fn finished_batches_are_evicted_like_results_and_are_then_unknown() {
    let mut driver = Driver::at_version(FINISHED_BATCHES_SINCE);
    driver.quota_bytes = 16 << 20;
    let name = |number: usize| format!("{number:01000}");
    for round in 0..4 {
        let members = (round * 500..).take(500).map(|it| staged(&name(it), &[]));
        driver.queue(put(members)).unwrap();
        let taken = take(&mut driver, 1_000);
        ack(&mut driver, &taken);
    }
    let strict = |number| NewJob {
        reject_unknown_batches: true,
        ..staged("", &[&name(number)])
    };
    assert_eq!(
        conflict(&mut driver, put([strict(0)])),
        Conflict::UnknownBatch
    );
    driver.queue(put([strict(1_999)])).unwrap();
    driver.pass(limits::BATCH_REMEMBERED_MS + 1);
    // An entry fires only so many timers.
    driver.pass(0);
    assert_eq!(
        conflict(&mut driver, put([strict(1_999)])),
        Conflict::UnknownBatch
    );
}
