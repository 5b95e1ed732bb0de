//! Pipelines and cycles without room.

use conclave_core::apply_version::APPLY_VERSION_SERVED_MIN;
use conclave_proto::internal::{GroupRate, Marks, QueueDisk, queue_disk::Bound};

use super::*;

impl Driver {
    /// Finishes a queue's next job with these. Returns whether it had one, and that had room.
    fn follow(&mut self, queue: &str, jobs: Vec<NewJob>) -> bool {
        let (acks, mut finish) = (self.claim(queue, 1), QueueFinish::default());
        let mut release = finish.clone();
        (finish.acks, finish.jobs, release.releases) = (acks.clone(), jobs, acks.clone());
        let has_moved = !acks.is_empty() && self.try_queue(Command::Finish(finish)).is_ok();
        if !has_moved {
            self.try_queue(Command::Finish(release)).unwrap();
        }
        has_moved
    }

    /// Stamps what a leader does whose disks have nothing left.
    pub(super) fn fill_the_disks(&mut self) {
        self.ceiling_bytes = Some(1);
        self.queue_disk = Some(bodies(1, Bound::Full));
        self.marks = Some(Marks {
            follow_ups_bytes: 1,
            keys_bytes: 1,
            stage_bytes: 8_000,
            ..Marks::default()
        });
    }
}

pub(super) fn bodies(limit_bytes: u64, bound: Bound) -> QueueDisk {
    QueueDisk {
        limit_bytes,
        bound: bound.into(),
        inline_bytes_max: 256,
    }
}

#[test]
fn a_round_trip_goes_on_whatever_the_names_and_the_age_of_the_cluster() {
    for (other, has_groups) in [("a", false), ("payments", false), ("payments", true)] {
        let mut driver = driver();
        let job = |queue, at: usize| NewJob {
            group: if has_groups {
                at.to_string()
            } else {
                String::new()
            },
            ..job(queue, 1_000)
        };
        let count = driver.fill(|at| job("orders", at));
        // Now even the smaller of the two is above its threshold.
        driver.fill(|at| job("stuck", at));
        driver.pass(1 << 22);
        for at in count..2 * count {
            assert!(
                driver.follow("orders", vec![job(other, at)])
                    || driver.follow(other, vec![job("orders", at)]),
                "both wait, with {other}"
            );
        }
    }
}

#[test]
fn a_finished_job_makes_room_for_only_one_of_its_follow_ups() {
    for queues in [["next", "first"], ["first", "next"]] {
        let mut driver = driver();
        driver.fill(|_| job("first", 2_000));
        while driver.follow("first", queues.map(|it| job(it, 2_000)).into()) {}
        driver.try_put(job("small", 0)).unwrap();
    }
}

#[test]
fn on_full_disks_a_pipeline_that_adds_a_byte_goes_on_while_its_next_stage_drains() {
    for bytes in [100, 3_000] {
        let mut driver = driver();
        driver.queue_disk = Some(bodies(1 << 20, Bound::Setting));
        for _ in 0..40 {
            driver.try_put(job("first", bytes)).unwrap();
        }
        driver.fill_the_disks();
        driver.raise_alarm();
        let next = || vec![job("a longer name", bytes + 1)];
        assert!(!driver.follow("first", [next(), next()].concat()));
        let moved = (0..).take_while(|_| driver.follow("first", next())).count();
        assert!((3..10).contains(&moved), "{moved}");
        for _ in moved..40 {
            assert!(driver.follow("a longer name", vec![]) && driver.follow("first", next()));
        }
    }
}

#[test]
fn a_group_or_batch_that_lives_on_pays_for_nothing() {
    let labelled: [fn(usize) -> NewJob; 2] = [
        |at| NewJob {
            group: at.to_string(),
            ..job("q", 1_000)
        },
        |at| NewJob {
            batch: at.to_string(),
            ..job("q", 1_000)
        },
    ];
    for job_with in labelled {
        let mut driver = driver();
        let count = driver.fill(|_| job_with(0));
        assert!((1..count).any(|at| !driver.follow("q", vec![job_with(at)])));
        driver.try_put(job("small", 10_000)).unwrap();

        let mut driver = super::driver();
        let count = driver.fill(job_with);
        driver.marks.as_mut().unwrap().follow_ups_bytes = 1;
        let larger = |at| NewJob {
            body: vec![0; 1_200].into(),
            ..job_with(at)
        };
        assert!((0..count).any(|at| !driver.follow("q", vec![larger(at)])));
    }
}

#[test]
fn large_bodies_do_not_let_a_stuck_stage_take_the_quota() {
    let mut driver = driver();
    driver.queue_disk = Some(bodies(1 << 30, Bound::Setting));
    driver.try_put(job("uploads", 1 << 20)).unwrap();
    driver.fill(|_| job("stuck", 0));
    let uploads_and_moves = |_: &u32| {
        driver.try_put(job("uploads", 1 << 20)).unwrap();
        driver.follow("uploads", vec![job("stuck", 0)])
    };
    assert!((0..10).take_while(uploads_and_moves).count() < 3);
}

#[test]
fn beyond_its_mark_a_follow_up_job_may_gain_labels() {
    let mut driver = driver();
    driver.try_put(job("first", 100)).unwrap();
    driver.fill_the_disks();
    let mut next = job("next", 100);
    (next.key, next.group) = ("order-1".to_owned(), "customer-1".to_owned());
    assert!(driver.follow("first", vec![next]));
}

/// A full cluster in which each job of `first` has a group, and groups in `limited` have a rate.
fn full_with_a_group_rate(limited: &str) -> (Driver, usize) {
    let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
    driver.quota_bytes = QUOTA;
    let settings = Some(Queue {
        group_rate: Some(GroupRate {
            rate_max: Some(5),
            ..GroupRate::default()
        }),
        ..Queue::default()
    });
    let queue = limited.to_owned();
    let configure = Command::Configure(QueueConfigure { queue, settings });
    driver.try_queue(configure).unwrap();
    let count = driver.fill(|at| grouped("first", at));
    driver.fill(|at| grouped("next", 1_000 + at));
    (driver, count)
}

fn grouped(queue: &str, group: usize) -> NewJob {
    NewJob {
        group: group.to_string(),
        ..job(queue, 100)
    }
}

#[test]
fn a_group_rate_stops_no_pipeline_whose_buckets_refill() {
    for (limited, next) in [("next", "next"), ("first", "first")] {
        let (mut driver, count) = full_with_a_group_rate(limited);
        for at in count..count + 30 {
            assert!(
                driver.follow("first", vec![grouped(next, at)]),
                "job {at} for {next}"
            );
            assert!(next == "first" || driver.follow("next", Vec::new()));
            driver.pass(200);
        }
    }
}

#[test]
fn the_records_that_a_cycle_leaves_behind_stop_at_the_mark() {
    let (mut driver, count) = full_with_a_group_rate("first");
    driver.marks.as_mut().unwrap().follow_ups_bytes = QUOTA * 31 / 32;
    let moves = |at: &usize| driver.follow("first", vec![grouped("first", *at)]);
    let moved = (count..count + 100).take_while(moves).count();
    assert!((1..100).contains(&moved), "{moved}");
}
