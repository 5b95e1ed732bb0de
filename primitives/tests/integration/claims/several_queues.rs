//! Tests of takes that name several queues.

use conclave_core::{apply_version::APPLY_VERSION_SERVED_MIN, ids::SessionId, limits};
use conclave_primitives::{coordinator, queue::Rejection};
use conclave_proto::internal::{
    GroupRate, NewJob, Queue, QueueCommand, QueueConfigure, QueueOrdering, QueuePolicy, QueuePut,
    QueueTake, command::Body, queue_command::Command,
};
use proptest::prelude::*;

use super::{NOBODY, claims, job, numbers, take};
use crate::harness::{Driver, Step};

const QUEUES: [&str; 3] = ["a", "b", "c"];
/// Two such bodies fit into a response, and three do not.
const LARGE_BYTES: usize = 400_000;

fn take_from(queues: &[impl AsRef<str>], max: u32) -> QueueTake {
    QueueTake {
        more_queues: queues[1..]
            .iter()
            .map(|it| it.as_ref().to_owned())
            .collect(),
        max,
        ..take(queues[0].as_ref())
    }
}

fn wait_in(queues: &[impl AsRef<str>]) -> QueueTake {
    QueueTake {
        wait_ms: None,
        ..take_from(queues, 9)
    }
}

fn body(take: QueueTake) -> Body {
    coordinator::command(QueueCommand {
        command: Some(Command::Take(take)),
        ..QueueCommand::default()
    })
}

fn hundred_queues(prefix: usize) -> Vec<String> {
    (0..100).map(|at| format!("{prefix}-{at}")).collect()
}

/// The jobs of each wait that a command has ended.
fn served(step: Step) -> Vec<Vec<u64>> {
    let resolved = step.applied.resolved.into_iter();
    let jobs = resolved.map(|wait| numbers(claims(&wait.result.unwrap())));
    jobs.collect()
}

impl Driver {
    fn put_into(&mut self, queues: &[&str]) -> Step {
        let jobs = queues.iter().map(|queue| job(queue)).collect();
        self.send(NOBODY, Command::Put(QueuePut { jobs }))
    }

    fn waits_in(&self, queue: &str) -> usize {
        self.queue_info(queue).map_or(0, |queue| queue.waits)
    }

    fn set(&mut self, queue: &str, settings: Queue) {
        let configure = QueueConfigure {
            queue: queue.to_owned(),
            settings: Some(settings),
        };
        self.queue(Command::Configure(configure)).unwrap();
    }
}

#[test]
fn each_queue_serves_its_oldest_wait_and_a_wait_is_served_once() {
    let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
    for queues in [&["b"][..], &["a", "b", "c"], &["c"]] {
        assert_eq!(driver.claim_for(NOBODY, wait_in(queues)), []);
    }
    assert_eq!(QUEUES.map(|queue| driver.waits_in(queue)), [1, 2, 2]);
    let step = driver.put_into(&["a", "b", "c"]);
    assert_eq!(served(step), [[1], [2], [3]]);
    assert_eq!(QUEUES.map(|queue| driver.waits_in(queue)), [0, 0, 0]);
}

#[test]
fn a_queue_at_its_rate_does_not_keep_a_wait_from_the_others() {
    let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
    let policy = QueuePolicy {
        rate_max: Some(1),
        ..QueuePolicy::default()
    };
    let settings = Queue {
        policy: Some(policy),
        ..Queue::default()
    };
    driver.set("a", settings);
    driver.put_into(&["a", "a"]);
    assert_eq!(numbers(driver.claim_for(NOBODY, wait_in(&QUEUES))), [1]);
    assert_eq!(driver.claim_for(NOBODY, wait_in(&QUEUES)), []);
    assert_eq!(served(driver.put_into(&["c"])), [[3]]);
}

#[test]
fn a_repeated_name_claims_no_job_twice() {
    let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
    let session = driver.session();
    driver.claim_for(session, wait_in(&["a", "a"]));
    driver.expire(session);
    driver.put_into(&["a", "b"]);
    let taken = driver.claim_for(NOBODY, take_from(&["a", "b", "a"], 9));
    assert_eq!(numbers(taken), [1, 2]);
}

#[test]
fn one_crowded_queue_rejects_the_wait_but_not_the_jobs_of_another() {
    let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
    driver.run_all(vec![body(wait_in(&["b"])); limits::QUEUE_WAITS_MAX]);
    let rejected = driver.queue(Command::Take(wait_in(&QUEUES)));
    assert_eq!(rejected, Err(Rejection::TooManyWaits));
    driver.put_into(&["c"]);
    assert_eq!(numbers(driver.claim_for(NOBODY, wait_in(&QUEUES))), [1]);
}

#[test]
fn the_queues_that_waits_create_count_once_towards_their_space() {
    let admitted = |prefix: fn(usize) -> usize| {
        let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
        driver.quota_bytes = 1 << 20;
        driver.run_all((0..100).map(|at| body(wait_in(&hundred_queues(prefix(at))))));
        driver.state.records().scan(b"job-wait/").count()
    };
    assert_eq!(admitted(|_| 0), 100);
    assert!((1..10).contains(&admitted(|at| at)));
}

#[test]
fn one_entry_ends_only_some_waits_for_many_queues() {
    const WORKERS: usize = 400;
    let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
    let wait = QueueTake {
        max: 1,
        ..wait_in(&hundred_queues(0))
    };
    driver.run_all(vec![body(wait); WORKERS]);
    let first = served(driver.put_into(&["0-0"; WORKERS])).len();
    assert!((1..WORKERS / 2).contains(&first), "{first}");
    let later: usize = (0..9).map(|_| driver.pass(1).resolved.len()).sum();
    assert_eq!(first + later, WORKERS);
}

/// Queues with their jobs, some of which have lost workers.
#[derive(Clone, Debug)]
struct Backlog {
    settings: [Queue; 3],
    jobs: Vec<NewJob>,
    /// For each worker that is lost, how many jobs it has taken from each queue.
    crashes: Vec<[u32; 3]>,
}

impl Backlog {
    fn build(&self) -> (Driver, SessionId) {
        let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
        for (queue, settings) in QUEUES.into_iter().zip(self.settings) {
            driver.set(queue, settings);
        }
        driver.put_jobs(self.jobs.clone());
        for counts in &self.crashes {
            let session = driver.session();
            for (queue, max) in QUEUES.into_iter().zip(counts) {
                driver.claim_for(session, take_from(&[queue], *max));
            }
            driver.expire(session);
            driver.pass(3_600_000);
        }
        let worker = driver.session();
        (driver, worker)
    }

    /// What one take after another gets, until the next job would not fit into one response.
    fn taken_singly(&self, queues: &[&str], max: usize) -> Vec<u64> {
        let (mut driver, worker) = self.build();
        let mut taken = Vec::new();
        for queue in queues {
            while let [claim] = driver.claim_for(worker, take_from(&[queue], 1))[..] {
                taken.push(claim.number);
            }
        }
        let mut bytes = 0;
        let fits = |number: &u64| {
            bytes += self.jobs[*number as usize - 1].body.len();
            bytes <= limits::JOBS_TAKEN_BYTES_MAX
        };
        taken.into_iter().take(max).take_while(fits).collect()
    }
}

fn settings() -> impl Strategy<Value = Queue> {
    let limit = || prop_oneof![3 => Just(0), 1 => 1..4_u32];
    let switches = (prop::bool::weighted(0.1), any::<bool>());
    (switches, [limit(), limit(), limit(), limit()]).prop_map(|((paused, fair), limits)| {
        let [concurrency, burst, group_concurrency, group_burst] = limits;
        Queue {
            paused: Some(paused),
            policy: Some(QueuePolicy {
                concurrency_max: Some(concurrency),
                rate_max: Some(burst.min(1)),
                burst_max: Some(burst),
                ..QueuePolicy::default()
            }),
            ordering: Some(QueueOrdering {
                group_concurrency: Some(group_concurrency * 2),
                fair: Some(fair),
                ..QueueOrdering::default()
            }),
            group_rate: Some(GroupRate {
                rate_max: Some(group_burst.min(1)),
                burst_max: Some(group_burst),
                ..GroupRate::default()
            }),
            ..Queue::default()
        }
    })
}

fn backlog() -> impl Strategy<Value = Backlog> {
    let queue = prop::sample::select(&QUEUES[..]);
    let group = prop::sample::select(&["", "", "x", "y"][..]);
    let new_job =
        (queue, group, prop::bool::weighted(0.15)).prop_map(|(queue, group, is_large)| NewJob {
            group: group.to_owned(),
            body: vec![0; LARGE_BYTES * usize::from(is_large)].into(),
            attempts_max: 9,
            ..job(queue)
        });
    let jobs = prop::collection::vec(new_job, 1..16);
    let crashes = prop::collection::vec([1..4_u32, 1..4, 1..4], 0..4);
    ([settings(), settings(), settings()], jobs, crashes).prop_map(|(settings, jobs, crashes)| {
        Backlog {
            settings,
            jobs,
            crashes,
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_try_on_several_queues_gets_the_jobs_of_one_try_after_another(
        backlog in backlog(),
        queues in Just(QUEUES).prop_shuffle(),
        max in 1..14_u32,
    ) {
        let (mut driver, worker) = backlog.build();
        let together = numbers(driver.claim_for(worker, take_from(&queues, max)));
        assert_eq!(together, backlog.taken_singly(&queues, max as usize));
    }
}
