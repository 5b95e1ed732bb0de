//! Tests of jobs whose bodies are stored apart, and of how queues share the disk in apply version 7.

use conclave_core::{apply_version::SHARED_SPACE_SINCE, payloads::Payload};
use conclave_primitives::queue::{Rejection, Reply, Shortage, payload};
use conclave_proto::internal::{
    JobHeader, NewJob, Queue, QueueConfigure, QueueDisk, QueueFinish, QueuePut, QueueTake,
    queue_command::Command, queue_disk::Bound,
};

use crate::{harness::Driver, space::job};

const LIMIT: u64 = 4 << 20;

fn driver(bound: Bound) -> Driver {
    let mut driver = Driver::at_version(SHARED_SPACE_SINCE);
    driver.quota_bytes = 256 << 10;
    driver.queue_disk = Some(QueueDisk {
        limit_bytes: LIMIT,
        bound: bound.into(),
        inline_bytes_max: 256,
    });
    driver
}

impl Driver {
    fn live_payloads(&self) -> Vec<u64> {
        self.state.payloads().ids.iter().collect()
    }

    /// Puts jobs of 100 KB until one is rejected. Returns how many were not, and why.
    fn fill_disk(&mut self, queue: &str) -> (usize, Rejection) {
        let rejected = (0..100).find_map(|at| Some((at, self.try_put(job(queue, 100_000)).err()?)));
        rejected.expect("the disk fills")
    }

    /// Completes some jobs of a queue, each with a follow-up job.
    fn move_on(&mut self, from: &str, next: NewJob) -> Result<Reply, Rejection> {
        let acks = self.claim_all(from);
        let finish = QueueFinish {
            jobs: vec![next; acks.len()],
            acks,
            ..QueueFinish::default()
        };
        self.try_queue(Command::Finish(finish))
    }
}

#[test]
fn a_take_refers_to_the_payloads_and_counts_their_bytes() {
    let mut driver = driver(Bound::Setting);
    let headers = vec![JobHeader {
        name: "n".to_owned(),
        value: "v".repeat(256),
    }];
    let with_headers = NewJob {
        headers,
        ..job("q", 0)
    };
    let jobs = [
        job("q", 256),
        with_headers,
        job("q", 600_000),
        job("q", 600_000),
    ];
    for job in &jobs {
        driver.try_put(job.clone()).unwrap();
    }
    assert_eq!(driver.live_payloads(), [2, 3, 4]);
    let take = QueueTake {
        queue: "q".to_owned(),
        max: 10,
        ..QueueTake::default()
    };
    let Ok(Reply::Taken(taken)) = driver.try_queue(Command::Take(take)) else {
        panic!("there are jobs");
    };
    assert_eq!(taken.len(), 3);
    for (taken, put) in taken.into_iter().zip(jobs) {
        let mut job = taken.job.unwrap();
        let is_its = |it: &&Payload| Some(it.reference()) == payload::reference(taken.number, &job);
        let data = driver.payloads.iter().find(is_its).cloned();
        payload::attach(&mut job, data.map(Payload::into_data));
        assert_eq!(
            (job.body, job.headers, job.payload),
            (put.body, put.headers, None)
        );
    }
}

#[test]
fn a_rejected_put_leaves_no_payload_and_a_queues_own_limit_counts_payloads() {
    let mut driver = driver(Bound::Setting);
    let settings = Some(Queue {
        bytes_max: Some(1_500),
        ..Queue::default()
    });
    let queue = "q".to_owned();
    driver
        .try_queue(Command::Configure(QueueConfigure { queue, settings }))
        .unwrap();
    let jobs = vec![job("q", 1_000); 2];
    let rejected = driver.try_queue(Command::Put(QueuePut { jobs }));
    assert_eq!(
        rejected,
        Err(Rejection::Full(Shortage::OwnLimit, "q".to_owned()))
    );
    assert_eq!((driver.payloads.len(), driver.live_payloads()), (0, vec![]));
}

#[test]
fn a_payload_dies_when_its_job_is_replaced_or_keeps_only_its_key() {
    let mut driver = driver(Bound::Setting);
    let keyed = |queue: &str| NewJob {
        key: "k".to_owned(),
        key_kept_ms: 60_000,
        replace: true,
        ..job(queue, 1_000)
    };
    driver.try_put(keyed("replaced")).unwrap();
    driver.try_put(keyed("done")).unwrap();
    driver.try_put(keyed("replaced")).unwrap();
    assert_eq!(
        (driver.payloads.len(), driver.live_payloads()),
        (2, vec![2])
    );
    driver.move_on("done", job("next", 0)).unwrap();
    assert_eq!(driver.live_payloads(), [0; 0]);
}

#[test]
fn the_largest_queue_stops_first_and_may_still_move_to_a_smaller_one() {
    for (bound, shortage) in [
        (Bound::Setting, Shortage::DiskLimit),
        (Bound::FreeSpace, Shortage::FreeSpace),
    ] {
        let mut driver = driver(bound);
        let full = |queue: &str| Rejection::Full(shortage, queue.to_owned());
        assert_eq!(driver.fill_disk("large"), (40, full("large")));
        driver.try_put(job("small", 10_000)).unwrap();
        assert_eq!(
            driver.move_on("small", job("large", 10_000)),
            Err(full("large"))
        );
        driver.move_on("large", job("next", 100_000)).unwrap();
    }
}

#[test]
fn a_full_disk_rejects_even_small_jobs_but_lets_them_drain() {
    let mut driver = driver(Bound::Setting);
    driver.try_put(job("first", 10)).unwrap();
    driver.queue_disk.as_mut().unwrap().set_bound(Bound::Full);
    let full = Rejection::Full(Shortage::FreeSpace, "other".to_owned());
    assert_eq!(driver.try_put(job("other", 10)), Err(full));
    driver.move_on("first", job("a longer name", 10)).unwrap();
}

#[test]
fn a_job_that_keeps_its_key_makes_room_for_its_follow_up() {
    let mut driver = driver(Bound::Setting);
    let keyed = NewJob {
        key: "k".to_owned(),
        key_kept_ms: 60_000,
        ..job("first", 50_000)
    };
    driver.try_put(keyed).unwrap();
    driver.queue_disk.as_mut().unwrap().limit_bytes = 1;
    driver.move_on("first", job("next", 1_000)).unwrap();
}

#[test]
fn on_a_full_disk_a_pipeline_goes_on_only_while_its_next_stage_drains() {
    let mut driver = driver(Bound::FreeSpace);
    driver.queue_disk.as_mut().unwrap().limit_bytes = 10 * LIMIT;
    for _ in 0..20 {
        driver.try_put(job("first", 1 << 20)).unwrap();
    }
    driver.queue_disk.as_mut().unwrap().set_bound(Bound::Full);
    let mut claims = Vec::from_iter((0..6).flat_map(|_| driver.claim_all("first")));
    let mut move_to = |queue: &str| {
        let finish = QueueFinish {
            jobs: vec![job(queue, 1 << 20)],
            acks: vec![claims.pop().unwrap()],
            ..QueueFinish::default()
        };
        driver.try_queue(Command::Finish(finish)).err()
    };
    for _ in 0..4 {
        assert_eq!(move_to("next"), None);
    }
    for queue in ["next", "first"] {
        let full = Rejection::Full(Shortage::FreeSpace, queue.to_owned());
        assert_eq!(move_to(queue), Some(full));
    }
}

#[test]
fn a_job_without_its_body_is_never_stored_but_may_be_a_duplicate() {
    let mut driver = driver(Bound::Setting);
    let keyed = |key: &str, lacks_body, replace| NewJob {
        key: key.to_owned(),
        lacks_body,
        replace,
        ..job("q", if lacks_body { 0 } else { 1_000 })
    };
    driver.try_put(keyed("known", false, true)).unwrap();
    driver.try_put(keyed("known", true, false)).unwrap();
    for job in [keyed("new", true, false), keyed("known", true, true)] {
        let full = Rejection::Full(Shortage::FreeSpace, "q".to_owned());
        assert_eq!(driver.try_put(job).err(), Some(full));
    }
    assert_eq!(driver.live_payloads(), [1]);
}
