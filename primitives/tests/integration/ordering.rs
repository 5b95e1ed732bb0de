//! Tests halting, group concurrency, fairness, batches, replacing, and attempts per job.

mod model;
mod operations;

use conclave_core::limits;
use conclave_primitives::queue::{Conflict, Rejection, Reply, Shortage, Status, Taken};
use conclave_proto::internal::{
    JobClaim, JobNack, JobSchedule, NewJob, Queue, QueueConfigure, QueueFinish, QueueOrdering,
    QueuePurge, QueuePut, QueueSchedule, QueueTake, queue_command::Command,
};

use crate::harness::Driver;

const QUEUE: &str = "q";

fn job() -> NewJob {
    NewJob {
        queue: QUEUE.to_owned(),
        ..NewJob::default()
    }
}

fn grouped(group: &str) -> NewJob {
    NewJob {
        group: group.to_owned(),
        ..job()
    }
}

fn staged(batch: &str, after: &[&str]) -> NewJob {
    NewJob {
        batch: batch.to_owned(),
        after: after.iter().map(|name| (*name).to_owned()).collect(),
        ..job()
    }
}

fn replacing(body: &'static str) -> NewJob {
    NewJob {
        key: "k".to_owned(),
        body: body.into(),
        replace: true,
        ..job()
    }
}

fn put(jobs: impl IntoIterator<Item = NewJob>) -> Command {
    let jobs = jobs.into_iter().collect();
    Command::Put(QueuePut { jobs })
}

fn configure(settings: Queue) -> Command {
    Command::Configure(QueueConfigure {
        queue: QUEUE.to_owned(),
        settings: Some(settings),
    })
}

fn ordered(halts: bool, concurrency: u32, fair: bool) -> Queue {
    Queue {
        ordering: Some(QueueOrdering {
            halt_on_dead: Some(halts),
            group_concurrency: Some(concurrency),
            fair: Some(fair),
            unordered: None,
        }),
        ..Queue::default()
    }
}

fn try_take(max: u32) -> Command {
    Command::Take(QueueTake {
        queue: QUEUE.to_owned(),
        max,
        wait_ms: Some(0),
        ..QueueTake::default()
    })
}

fn take(driver: &mut Driver, max: u32) -> Vec<Taken> {
    match driver.queue(try_take(max)) {
        Ok(Reply::Taken(taken)) => taken,
        other => panic!("{other:?}"),
    }
}

fn claim(taken: &Taken) -> JobClaim {
    JobClaim {
        number: taken.number,
        token: taken.token,
        ..JobClaim::default()
    }
}

fn ack(driver: &mut Driver, taken: &[Taken]) {
    let finish = QueueFinish {
        acks: taken.iter().map(claim).collect(),
        ..QueueFinish::default()
    };
    driver.queue(Command::Finish(finish)).unwrap();
}

fn bury(driver: &mut Driver, taken: &Taken) {
    let nack = JobNack {
        claim: Some(claim(taken)),
        dead: true,
        ..JobNack::default()
    };
    let finish = QueueFinish {
        nacks: vec![nack],
        ..QueueFinish::default()
    };
    driver.queue(Command::Finish(finish)).unwrap();
}

/// Runs a command that must be rejected without a change.
fn conflict(driver: &mut Driver, command: Command) -> Conflict {
    let before = driver.state.keyspace().revision();
    let rejection: Rejection = driver.queue(command).unwrap_err();
    assert_eq!(driver.state.keyspace().revision(), before);
    let Rejection::Conflict(conflict, _) = rejection else {
        panic!("{rejection:?}")
    };
    conflict
}

#[test]
fn groups_take_turns_however_many_jobs_a_request_claims() {
    for max in [1, 2, 3, 9] {
        let mut driver = Driver::at_version(6);
        driver.queue(configure(ordered(false, 9, true))).unwrap();
        let jobs = "aaaaabbcc".chars().map(|it| grouped(&it.to_string()));
        driver.queue(put(jobs)).unwrap();
        let taken = (0..9).flat_map(|_| take(&mut driver, max));
        let groups: String = taken.map(|it| it.job.unwrap().group).collect();
        assert_eq!(groups, "abcabcaaa", "{max} per request");
    }
}

#[test]
fn conflicting_settings_are_rejected_in_either_order() {
    let expiring = |waiting_ms_max, dead_ms_max| Queue {
        waiting_ms_max,
        dead_ms_max,
        ..Queue::default()
    };
    for other in [expiring(Some(1), None), expiring(None, Some(1))] {
        let halting = ordered(true, 1, false);
        for (first, second) in [(halting, other), (other, halting)] {
            let mut driver = Driver::at_version(6);
            driver.queue(configure(first)).unwrap();
            let found = conflict(&mut driver, configure(second));
            assert_eq!(found, Conflict::HaltWithExpiry);
        }
    }
    let both = configure(ordered(true, 2, false));
    let found = conflict(&mut Driver::at_version(6), both);
    assert_eq!(found, Conflict::HaltWithConcurrency);
}

#[test]
fn conflicting_options_reject_the_whole_command() {
    let mut driver = Driver::at_version(6);
    let with = |mut job: NewJob, change: fn(&mut NewJob)| {
        change(&mut job);
        job
    };
    let many = ["a"; limits::JOB_AWAITED_MAX + 1];
    for (bad, expected) in [
        (staged("a", &["a"]), Conflict::OwnBatch),
        (staged("", &many), Conflict::TooManyBatches),
        (
            with(staged("", &["a"]), |it| it.group.push('g')),
            Conflict::AfterWithGroup,
        ),
        (
            with(staged("a", &[]), |it| it.key.push('k')),
            Conflict::BatchWithKey,
        ),
        (
            with(job(), |it| it.replace = true),
            Conflict::ReplaceWithoutKey,
        ),
        (
            with(replacing(""), |it| it.after.push("a".into())),
            Conflict::ReplaceWithAfter,
        ),
    ] {
        assert_eq!(
            conflict(&mut driver, put([staged("b", &[]), bad])),
            expected
        );
    }
    let schedule = Command::Schedule(QueueSchedule {
        name: "s".to_owned(),
        queue: String::new(),
        schedule: Some(JobSchedule {
            job: Some(staged("a", &[])),
            ..JobSchedule::default()
        }),
    });
    assert_eq!(conflict(&mut driver, schedule), Conflict::ScheduledBatch);
}

#[test]
fn a_cycle_is_rejected_within_a_command_and_across_commands() {
    let ring = [
        staged("b", &["a"]),
        staged("c", &["b"]),
        staged("a", &["c"]),
    ];
    let mut driver = Driver::at_version(6);
    assert_eq!(conflict(&mut driver, put(ring.clone())), Conflict::Cycle);
    let [first, second, last] = ring;
    driver
        .queue(put([staged("a", &[]), first, second]))
        .unwrap();
    assert_eq!(conflict(&mut driver, put([last])), Conflict::Cycle);
}

#[test]
fn many_waiters_are_released_over_several_entries_although_the_name_is_reused() {
    const WAITERS: usize = 2 * limits::TIMERS_PER_ENTRY_MAX + 1;
    let mut driver = Driver::at_version(6);
    driver.pass(1);
    driver.queue(put([staged("a", &[])])).unwrap();
    driver
        .queue(put(vec![staged("", &["a"]); WAITERS]))
        .unwrap();
    let held = |driver: &Driver| {
        let settings = driver.queue_info(QUEUE).unwrap().settings;
        settings.obstacles.unwrap().held
    };
    let member = take(&mut driver, 9);
    ack(&mut driver, &member);
    assert_eq!(held(&driver), WAITERS as u64);
    driver
        .queue(put([staged("", &["a"]), staged("a", &[])]))
        .unwrap();
    assert_eq!(held(&driver), limits::TIMERS_PER_ENTRY_MAX as u64 + 2);
    driver.pass(0);
    driver.pass(0);
    assert_eq!(held(&driver), 1, "the waiter of the new batch");
}

#[test]
fn a_dead_member_never_expires_and_keeps_its_waiter_held() {
    let mut driver = Driver::at_version(6);
    let settings = Queue {
        dead_ms_max: Some(5),
        ..Queue::default()
    };
    driver.queue(configure(settings)).unwrap();
    driver
        .queue(put([staged("a", &[]), staged("", &["a"])]))
        .unwrap();
    let member = take(&mut driver, 9);
    bury(&mut driver, &member[0]);
    driver.pass(100);
    assert_eq!(driver.job(1).unwrap().status, Status::Dead(0));
    assert_eq!(
        driver.job(2).unwrap().job.obstacles.unwrap().held_for,
        ["a"]
    );
}

#[test]
fn a_purge_lets_no_job_overtake_a_dead_one_between_its_steps() {
    let mut driver = Driver::at_version(6);
    driver.queue(configure(ordered(true, 1, false))).unwrap();
    driver
        .queue(put(vec![grouped("a"); limits::JOBS_PURGED_MAX + 2]))
        .unwrap();
    let first = take(&mut driver, 1);
    bury(&mut driver, &first[0]);
    let mut purge = QueuePurge {
        queue: QUEUE.to_owned(),
        ..QueuePurge::default()
    };
    for left in [2, 0] {
        let step = driver.queue(Command::Purge(purge.clone())).unwrap();
        let Reply::Stepped { after, up_to, .. } = step else {
            panic!("{step:?}");
        };
        assert_eq!(after == up_to, left == 0);
        assert_eq!(driver.queue_info(QUEUE).unwrap().counts.sum(), left);
        assert_eq!(take(&mut driver, 1), []);
        (purge.after, purge.up_to) = (after, up_to);
    }
}

#[test]
fn a_purge_deletes_a_waiter_before_its_batch() {
    let mut driver = Driver::at_version(6);
    driver
        .queue(put([
            staged("a", &[]),
            staged("", &["a"]),
            staged("a", &[]),
        ]))
        .unwrap();
    let purge = Command::Purge(QueuePurge {
        queue: QUEUE.to_owned(),
        ..QueuePurge::default()
    });
    let step = |changed, after| {
        Ok(Reply::Stepped {
            changed,
            after,
            up_to: 3,
        })
    };
    assert_eq!(driver.queue(purge.clone()), step(1, 0));
    assert_eq!(driver.job(2), None);
    assert_eq!(driver.queue(purge), step(2, 3));
}

#[test]
fn a_replacement_leaves_no_dead_job_whose_redrive_would_undo_it() {
    let mut driver = Driver::at_version(6);
    driver.queue(put([replacing("old")])).unwrap();
    let taken = take(&mut driver, 1);
    bury(&mut driver, &taken[0]);
    driver.queue(put([replacing("new")])).unwrap();
    let taken = take(&mut driver, 9);
    assert_eq!(taken[0].job.as_ref().unwrap().body, "new");
    ack(&mut driver, &taken);
    assert_eq!(driver.job(1), None);
}

#[test]
fn a_replacement_takes_the_room_of_a_retained_key() {
    let mut driver = Driver::at_version(6);
    let settings = Queue {
        jobs_max: Some(1),
        ..Queue::default()
    };
    driver.queue(configure(settings)).unwrap();
    let retained = NewJob {
        key_kept_ms: 1_000,
        ..replacing("old")
    };
    driver.queue(put([retained])).unwrap();
    let taken = take(&mut driver, 1);
    ack(&mut driver, &taken);
    let full = Err(Rejection::Full(Shortage::Unknown, QUEUE.to_owned()));
    assert_eq!(driver.queue(put([replacing("new"), job()])), full);
    driver.queue(put([replacing("new")])).unwrap();
    assert_eq!(take(&mut driver, 1)[0].number, 2);
}

#[test]
fn a_held_job_does_not_expire_after_it_is_replaced() {
    let mut driver = Driver::at_version(6);
    let settings = Queue {
        waiting_ms_max: Some(10),
        ..Queue::default()
    };
    driver.queue(configure(settings)).unwrap();
    let waiter = NewJob {
        key: "k".to_owned(),
        ..staged("", &["a"])
    };
    driver
        .queue(put([staged("a", &[]), waiter, replacing("new")]))
        .unwrap();
    driver.pass(100);
    assert_eq!(driver.job(2).unwrap().status, Status::Ready);
}

#[test]
fn neither_a_held_job_nor_a_pending_replacement_waits_too_long() {
    let mut driver = Driver::at_version(6);
    let settings = Queue {
        waiting_ms_max: Some(10),
        ..Queue::default()
    };
    driver.queue(configure(settings)).unwrap();
    driver
        .queue(put([
            staged("a", &[]),
            replacing("old"),
            staged("", &["a"]),
        ]))
        .unwrap();
    let running = take(&mut driver, 9);
    driver.queue(put([replacing("new")])).unwrap();
    driver.pass(100);
    ack(&mut driver, &running);
    assert!(take(&mut driver, 9).iter().map(|it| it.number).eq([2, 3]));
}

#[test]
fn a_released_job_keeps_its_delay() {
    let mut driver = Driver::at_version(6);
    let delayed = NewJob {
        delay_ms: 50,
        ..staged("", &["a"])
    };
    driver.queue(put([staged("a", &[]), delayed])).unwrap();
    let member = take(&mut driver, 9);
    ack(&mut driver, &member);
    driver.pass(10);
    assert_eq!(take(&mut driver, 9), []);
    driver.pass(50);
    assert_eq!(take(&mut driver, 9).len(), 1);
}

#[test]
fn a_replacement_brings_its_delay_and_takes_over_a_retained_key() {
    let mut driver = Driver::at_version(6);
    let keeping = |body, delay_ms| NewJob {
        key_kept_ms: 1_000,
        delay_ms,
        ..replacing(body)
    };
    driver.queue(put([keeping("one", 0)])).unwrap();
    let first = take(&mut driver, 1);
    driver.queue(put([keeping("two", 50)])).unwrap();
    ack(&mut driver, &first);
    assert_eq!(take(&mut driver, 1), []);
    driver.pass(51);
    let second = take(&mut driver, 1);
    assert_eq!((second[0].number, second[0].attempt), (1, 1));
    ack(&mut driver, &second);
    driver.queue(put([keeping("three", 0)])).unwrap();
    let third = take(&mut driver, 1).remove(0);
    assert_eq!((third.number, third.job.unwrap().body), (2, "three".into()));
    assert_eq!(driver.job(1), None);
}
