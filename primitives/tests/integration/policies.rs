//! Tests of edge cases of backoff, results and totals. The model in `queues` covers the usual ones.

use std::collections::BTreeSet;

use bytes::Bytes;
use conclave_core::limits;
use conclave_primitives::queue::{Rejection, Reply};
use conclave_proto::internal::{
    JobClaim, JobNack, JobResult, NewJob, NoSpace, Queue, QueueConfigure, QueueFinish, QueuePolicy,
    QueuePut, QueueTake, command::Body, queue_command::Command,
};

use crate::harness::Driver;

const HOUR_MS: u64 = 3_600_000;
const ALARM: Body = Body::NoSpace(NoSpace {
    raised: true,
    member: 1,
});

fn configure(
    driver: &mut Driver,
    backoff_ms: u64,
    policy: Option<QueuePolicy>,
) -> Result<Reply, Rejection> {
    driver.queue(Command::Configure(QueueConfigure {
        queue: "q".into(),
        settings: Some(Queue {
            backoff_ms: Some(backoff_ms),
            policy,
            ..Queue::default()
        }),
    }))
}

fn job(queue: &str, key: &str, kept_ms: u64) -> NewJob {
    NewJob {
        queue: queue.into(),
        key: key.into(),
        key_kept_ms: HOUR_MS,
        result_kept_ms: kept_ms,
        ..NewJob::default()
    }
}

fn take(driver: &mut Driver, queue: &str) -> JobClaim {
    let take = QueueTake {
        queue: queue.into(),
        wait_ms: Some(0),
        ..QueueTake::default()
    };
    let Ok(Reply::Taken(taken)) = driver.queue(Command::Take(take)) else {
        panic!("no job");
    };
    JobClaim {
        number: taken[0].number,
        token: taken[0].token,
        ..JobClaim::default()
    }
}

fn claimed(driver: &mut Driver, job: NewJob) -> JobClaim {
    let queue = job.queue.clone();
    driver
        .queue(Command::Put(QueuePut { jobs: vec![job] }))
        .unwrap();
    take(driver, &queue)
}

/// Fails a claim and returns the job's backoff.
fn backoff(driver: &mut Driver, claim: JobClaim) -> u64 {
    let nack = JobNack {
        claim: Some(claim),
        ..JobNack::default()
    };
    let finish = QueueFinish {
        nacks: vec![nack],
        ..QueueFinish::default()
    };
    driver.queue(Command::Finish(finish)).unwrap();
    driver.job(claim.number).unwrap().left_ms.unwrap() - 1
}

fn ack(driver: &mut Driver, claims: &[JobClaim], bytes: usize) {
    let result = |claim: &JobClaim| JobResult {
        claim: Some(*claim),
        result: vec![7; bytes].into(),
        dropped: false,
    };
    let finish = QueueFinish {
        results: claims.iter().map(result).collect(),
        ..QueueFinish::default()
    };
    assert_eq!(
        driver.queue(Command::Finish(finish)),
        Ok(Reply::Finished(Vec::new()))
    );
}

/// The length of a stored result; `Some(None)` if it was dropped.
fn result(driver: &Driver, claim: JobClaim) -> Option<Option<usize>> {
    let finished = driver.job(claim.number)?.finished?;
    Some((!finished.result_dropped).then_some(finished.result.len()))
}

#[test]
fn a_long_backoff_is_capped_only_before_version_5() {
    for (version, expected) in [(4, HOUR_MS), (5, 6 * HOUR_MS)] {
        let mut driver = Driver::at_version(version);
        configure(&mut driver, 6 * HOUR_MS, None).unwrap();
        let claim = claimed(&mut driver, job("q", "", 0));
        assert_eq!(backoff(&mut driver, claim), expected);
    }
}

#[test]
fn the_backoff_doubles_up_to_its_maximum_and_jitter_only_shortens_it() {
    let mut driver = Driver::at_version(5);
    let policy = |jitter_percent| QueuePolicy {
        backoff_ms_max: Some(3_000),
        jitter_percent: Some(jitter_percent),
        ..QueuePolicy::default()
    };
    configure(&mut driver, 1_000, Some(policy(0))).unwrap();
    assert_eq!(
        configure(&mut driver, 3_001, None),
        Err(Rejection::BackoffAboveMax)
    );
    let mut claim = claimed(&mut driver, job("q", "", 0));
    for expected in [1_000, 2_000, 3_000, 3_000] {
        assert_eq!(backoff(&mut driver, claim), expected);
        driver.pass(expected + 1);
        claim = take(&mut driver, "q");
    }
    configure(&mut driver, 1_000, Some(policy(20))).unwrap();
    let waits = BTreeSet::from_iter((0..20).map(|_| {
        let claim = claimed(&mut driver, job("q", "", 0));
        backoff(&mut driver, claim)
    }));
    assert!(
        waits.len() > 10 && waits.iter().all(|ms| (800..=1_000).contains(ms)),
        "{waits:?}"
    );
}

#[test]
fn the_oldest_results_are_evicted_and_their_keys_stay() {
    let mut driver = Driver::at_version(5);
    driver.quota_bytes = 35_000 * limits::QUOTA_PARTS_RESULTS;
    let claims = ["a", "b", "c", "d", "e"].map(|key| claimed(&mut driver, job("q", key, HOUR_MS)));
    for claim in claims[..3].iter().rev() {
        ack(&mut driver, &[*claim], 10_000);
    }
    ack(&mut driver, &claims[3..], 10_000);
    let whole = Some(Some(10_000));
    assert_eq!(
        claims.map(|it| result(&driver, it)),
        [whole, None, None, whole, whole]
    );
    let again = driver.queue(Command::Put(QueuePut {
        jobs: vec![job("q", "b", 0)],
    }));
    assert!(matches!(again, Ok(Reply::Numbers(numbers)) if numbers.known == [claims[1].number]));

    let quota_bytes = std::mem::take(&mut driver.quota_bytes);
    let unstamped = claimed(&mut driver, job("q", "", HOUR_MS));
    ack(&mut driver, &[unstamped], 1);
    driver.quota_bytes = quota_bytes;
    let huge = claimed(&mut driver, job("q", "", HOUR_MS));
    ack(&mut driver, &[huge], 40_000);
    assert_eq!(
        [huge, claims[0]].map(|it| result(&driver, it)),
        [Some(None), whole]
    );
}

#[test]
fn at_the_quota_a_worker_starts_and_acknowledges_but_its_result_is_dropped() {
    let mut driver = Driver::at_version(5);
    driver.quota_bytes = limits::SESSION_OVERHEAD_BYTES * limits::QUOTA_PARTS_SESSIONS;
    let jobs = vec![job("q", "", HOUR_MS)];
    driver.queue(Command::Put(QueuePut { jobs })).unwrap();
    driver.run(ALARM);
    assert!(driver.open("worker", Bytes::new()).is_some());
    assert!(driver.open("beyond the reserve", Bytes::new()).is_none());
    let claim = take(&mut driver, "q");
    ack(&mut driver, &[claim], 10);
    assert_eq!(result(&driver, claim), Some(None));

    let mut released = Driver::at_version(4);
    released.run(ALARM);
    assert!(released.open("worker", Bytes::new()).is_none());
}

#[test]
fn only_the_totals_of_the_most_recent_idle_queues_are_kept() {
    let mut driver = Driver::at_version(5);
    let names = Vec::from_iter((0..limits::IDLE_QUEUES_MAX).map(|it| format!("q{it:04}")));
    let jobs = names.iter().map(|name| job(name, "", 0)).collect();
    driver.queue(Command::Put(QueuePut { jobs })).unwrap();
    let delete = conclave_proto::internal::QueueDelete {
        numbers: (1..=names.len() as u64).collect(),
        claimed: false,
        dead_only: false,
        found_at: 0,
    };
    driver.queue(Command::Delete(delete)).unwrap();
    for name in ["q0000", "new"] {
        let claim = claimed(&mut driver, job(name, "", 0));
        ack(&mut driver, &[claim], 0);
    }
    let put = |name| driver.queue_info(name).map(|queue| queue.totals.put);
    assert_eq!(
        ["q0000", "q0001", "q0999", "new"].map(put),
        [Some(2), None, Some(1), Some(1)]
    );
}
