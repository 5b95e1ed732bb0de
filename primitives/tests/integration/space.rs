//! Tests of how queues, counters and sequences share the quota.

mod follow_ups;
mod marks;
mod results;
mod timers;

use conclave_core::{
    apply_version::MARKS_SINCE,
    flow::Flow,
    machine::{Machine as _, Outcome},
    replica::AnswerBody,
    space::Space,
};
use conclave_primitives::{
    coordinator::{self, Guarded},
    queue::{Rejection, Reply, Shortage},
};
use conclave_proto::internal::{
    CounterAdd, CounterCommand, JobClaim, JobNack, JobResult, JobSchedule, NewJob, NoSpace, Queue,
    QueueCommand, QueueConfigure, QueueFinish, QueuePut, QueueRedrive, QueueSchedule, QueueTake,
    SequenceCommand, SequenceNext, command::Body, counter_command, queue_command::Command,
    sequence_command,
};

use crate::harness::Driver;

const QUOTA: u64 = 256 << 10;

fn driver() -> Driver {
    let mut driver = Driver::at_version(MARKS_SINCE);
    driver.quota_bytes = QUOTA;
    driver
}

pub(crate) fn job(queue: &str, bytes: usize) -> NewJob {
    NewJob {
        queue: queue.to_owned(),
        body: vec![0; bytes].into(),
        ..NewJob::default()
    }
}

fn of_queue(command: Command) -> QueueCommand {
    QueueCommand {
        command: Some(command),
        ..QueueCommand::default()
    }
}

impl Driver {
    pub(crate) fn try_queue(&mut self, command: Command) -> Result<Reply, Rejection> {
        let step = self.run(coordinator::command(of_queue(command)));
        match step.outcome.map(|it| it.body) {
            Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply)))) => Ok(reply),
            Outcome::Done(AnswerBody::Machine(Err(coordinator::Rejection::Queue(why)))) => Err(why),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn try_put(&mut self, job: NewJob) -> Result<Reply, Rejection> {
        self.try_queue(Command::Put(QueuePut { jobs: vec![job] }))
    }

    /// Puts jobs until one is rejected for lack of space. Returns how many were not.
    fn fill(&mut self, job: impl Fn(usize) -> NewJob) -> usize {
        let is_full = |at: &usize| match self.try_put(job(*at)) {
            Ok(_) => false,
            Err(why) => why == Rejection::Full(Shortage::SharedSpace, job(*at).queue),
        };
        (0..1_000).find(is_full).expect("the quota fills")
    }

    pub(crate) fn claim_all(&mut self, queue: &str) -> Vec<JobClaim> {
        self.claim(queue, 1_000)
    }

    fn claim(&mut self, queue: &str, max: u32) -> Vec<JobClaim> {
        let take = QueueTake {
            queue: queue.to_owned(),
            max,
            wait_ms: Some(0),
            ..QueueTake::default()
        };
        let Ok(Reply::Taken(taken)) = self.try_queue(Command::Take(take)) else {
            panic!("claims always work");
        };
        let claims = taken.iter().map(|it| JobClaim {
            number: it.number,
            token: it.token,
            ..JobClaim::default()
        });
        claims.collect()
    }

    fn fail_all(&mut self, queue: &str, error: &str) {
        let nacks = self.claim_all(queue).into_iter().map(|claim| JobNack {
            claim: Some(claim),
            error: error.to_owned(),
            dead: true,
            delay_ms: None,
        });
        let finish = QueueFinish {
            nacks: nacks.collect(),
            ..QueueFinish::default()
        };
        self.try_queue(Command::Finish(finish)).unwrap();
    }

    fn is_admitted(&mut self, command: impl Into<Guarded>) -> bool {
        match self
            .run(coordinator::command(command))
            .outcome
            .map(|it| it.body)
        {
            Outcome::Done(AnswerBody::Machine(Ok(_))) => true,
            Outcome::Done(AnswerBody::NoSpace) => false,
            other => panic!("{other:?}"),
        }
    }

    fn assert_below_the_ceiling(&self) {
        assert!(self.state.bytes() <= Space::ceiling(QUOTA, 0));
    }
}

fn add(name: String) -> CounterCommand {
    CounterCommand {
        name,
        command: Some(counter_command::Command::Add(CounterAdd::default())),
        ..CounterCommand::default()
    }
}

fn next(_: usize) -> SequenceCommand {
    SequenceCommand {
        name: "sequence".to_owned(),
        command: Some(sequence_command::Command::Next(SequenceNext {
            value: vec![0; 1_000].into(),
            lease: 0,
        })),
        ..SequenceCommand::default()
    }
}

fn schedule(at: usize) -> QueueCommand {
    of_queue(Command::Schedule(QueueSchedule {
        name: at.to_string(),
        queue: String::new(),
        schedule: Some(JobSchedule {
            job: Some(job("scheduled", 0)),
            every_ms: 1_000,
            ..JobSchedule::default()
        }),
    }))
}

#[test]
fn a_runaway_queue_stops_while_smaller_consumers_go_on() {
    for bytes in [0, 2_000] {
        let mut driver = driver();
        driver.fill(|_| job("runaway", bytes));
        assert!(driver.state.records().bytes() > QUOTA / 3);
        driver.try_put(job("small", 10)).unwrap();
        assert!(driver.is_admitted(add("counter".to_owned())));
        assert!(driver.is_admitted(next(0)));
        assert!(driver.is_admitted(schedule(0)));
        assert!(driver.try_put(job("runaway", bytes)).is_err());
    }
}

#[test]
fn a_runaway_with_batches_stops_no_queue_of_a_third_of_the_quota_and_no_counter() {
    let mut driver = driver();
    driver.try_put(job("outbox", QUOTA as usize / 3)).unwrap();
    driver.fill(|at| NewJob {
        batch: at.to_string(),
        ..job("runaway", 2_000)
    });
    driver.try_put(job("outbox", 10)).unwrap();
    assert!(driver.is_admitted(add("counter".to_owned())) && driver.is_admitted(schedule(0)));
}

#[test]
fn a_rejection_names_its_cause() {
    let mut driver = driver();
    let configure = QueueConfigure {
        queue: "q".to_owned(),
        settings: Some(Queue {
            jobs_max: Some(1),
            ..Queue::default()
        }),
    };
    driver.try_queue(Command::Configure(configure)).unwrap();
    driver.try_put(job("q", 0)).unwrap();
    for (job, cause, limit) in [
        (job("q", 0), "own_limit", None),
        (job("r", 230_000), "shared_space", Some("quota")),
    ] {
        let queue = job.queue.clone();
        let described = driver.try_put(job).unwrap_err().describe();
        assert_eq!(described.reason, "QUEUE_FULL");
        let mut expected = vec![("queue", queue), ("cause", cause.to_owned())];
        expected.extend(limit.map(|it| ("limit", it.to_owned())));
        assert_eq!(described.details, expected);
    }
}

#[test]
fn a_full_backlog_can_fail_and_keeps_both_ends_of_each_error() {
    let mut driver = driver();
    let error = format!("<{}>", "€".repeat(300));
    driver.try_put(job("early", 0)).unwrap();
    driver.fail_all("early", &error);
    assert_eq!(driver.job(1).unwrap().error, error);
    driver.fill(|_| job("mail", 0));
    driver.fail_all("mail", &error);
    let excerpt = format!("<{}...{}>", "€".repeat(7), "€".repeat(12));
    assert_eq!(driver.job(9).unwrap().error, excerpt);
    driver.assert_below_the_ceiling();
    driver.try_put(job("small", 0)).unwrap();
}

#[test]
fn dead_jobs_can_be_redriven_during_the_alarm() {
    let mut driver = driver();
    driver.try_put(job("q", 0)).unwrap();
    driver.fail_all("q", "failed");
    driver.run(Body::NoSpace(NoSpace {
        raised: true,
        member: 1,
    }));
    assert!(driver.is_admitted(of_queue(Command::Redrive(QueueRedrive {
        queue: "q".to_owned(),
        ..QueueRedrive::default()
    }))));
    assert_eq!(driver.claim_all("q").len(), 1);
}

#[test]
fn a_full_queue_drains_through_a_stage_with_larger_jobs_and_keeps_results() {
    let mut driver = driver();
    driver.fill(|_| job("first", 2_000));
    for claim in driver.claim_all("first") {
        let successor = NewJob {
            result_kept_ms: 1_000,
            ..job("second", 4_000)
        };
        let finish = QueueFinish {
            acks: vec![claim],
            jobs: vec![successor],
            ..QueueFinish::default()
        };
        driver.try_queue(Command::Finish(finish)).unwrap();
        let claim = driver.claim_all("second")[0];
        let finish = QueueFinish {
            results: vec![JobResult {
                claim: Some(claim),
                result: "result".into(),
                dropped: false,
            }],
            ..QueueFinish::default()
        };
        driver.try_queue(Command::Finish(finish)).unwrap();
        assert_eq!(
            driver.job(claim.number).unwrap().finished.unwrap().result,
            "result"
        );
    }
    assert_eq!(driver.queue_info("first").unwrap().counts.sum(), 0);
}

#[test]
fn a_full_queue_can_replace_a_job_with_its_successor() {
    let mut driver = driver();
    driver.fill(|_| job("cycle", 100));
    let claim = driver.claim_all("cycle")[0];
    let finish = |bytes| {
        Command::Finish(QueueFinish {
            acks: vec![claim],
            jobs: vec![job("cycle", bytes)],
            ..QueueFinish::default()
        })
    };
    assert!(driver.try_queue(finish(1_500)).is_err());
    driver.try_queue(finish(100)).unwrap();
}

#[test]
fn a_cycle_through_two_queues_runs_without_any_room() {
    let mut driver = driver();
    driver.fill(|_| job("a", 0));
    // As after an upgrade with a backlog, which had reserved nothing.
    driver.quota_bytes /= 2;
    let mut claims = [driver.claim_all("a"), Vec::new()];
    let mut moved = [0, 0];
    for _ in 0..300 {
        let before = moved;
        for (from, name) in ["b", "a"].into_iter().enumerate() {
            let Some(claim) = claims[from].last() else {
                continue;
            };
            let finish = QueueFinish {
                acks: vec![*claim],
                jobs: vec![job(name, 0)],
                ..QueueFinish::default()
            };
            if driver.try_queue(Command::Finish(finish)).is_ok() {
                claims[from].pop();
                claims[1 - from].extend(driver.claim_all(name));
                moved[from] += 1;
            }
        }
        assert_ne!(moved, before, "both queues wait for each other");
    }
    assert!(moved[1] > 0);
}

#[test]
fn a_stage_without_workers_leaves_room_although_its_jobs_have_more_labels() {
    let mut driver = driver();
    driver.fill(|_| job("first", 20));
    for claim in driver.claim_all("first") {
        let successor = NewJob {
            group: claim.number.to_string(),
            key: claim.number.to_string(),
            ..job("stuck", 0)
        };
        let finish = QueueFinish {
            acks: vec![claim],
            jobs: vec![successor],
            ..QueueFinish::default()
        };
        if driver.try_queue(Command::Finish(finish)).is_err() {
            break;
        }
    }
    driver.try_put(job("small", 0)).unwrap();
}

#[test]
fn endless_names_stay_below_the_ceiling() {
    let mut driver = driver();
    driver.fill(|at| NewJob {
        group: "g".to_owned(),
        ..job(&format!("inbox/{at}"), 0)
    });
    let configure = |at: usize| {
        Command::Configure(QueueConfigure {
            queue: at.to_string(),
            settings: None,
        })
    };
    assert!((0..10).any(|at| driver.try_queue(configure(at)).is_err()));
    driver.assert_below_the_ceiling();
}

#[test]
fn counters_sequences_and_schedules_leave_room_for_a_queue() {
    let kinds: [fn(usize) -> Guarded; 3] = [
        |at| add(format!("{at:500}")).into(),
        |at| next(at).into(),
        |at| schedule(at).into(),
    ];
    for (kind, command) in kinds.into_iter().enumerate() {
        let mut driver = driver();
        assert!((0..1_000).any(|at| !driver.is_admitted(command(at))));
        driver.assert_below_the_ceiling();
        driver.try_put(job("small", 0)).unwrap();
        // Those that exist take no more space, except for sequences.
        assert_eq!(driver.is_admitted(command(0)), kind != 1);
    }
}

#[test]
fn waits_for_jobs_cannot_fill_the_quota() {
    let mut driver = driver();
    driver.quota_bytes = 1 << 20;
    let take = Command::Take(QueueTake {
        queue: "idle".to_owned(),
        ..QueueTake::default()
    });
    driver.run_all(vec![coordinator::command(of_queue(take.clone())); 4_000]);
    assert!(driver.state.bytes() < driver.quota_bytes * 7 / 8);
    assert_eq!(driver.try_queue(take), Err(Rejection::TooManyWaits));
}

#[test]
fn a_report_on_a_large_queue_moves_no_job_from_a_small_one() {
    let mut driver = driver();
    driver.fill(|_| job("large", 100));
    driver.fill(|_| job("stuck", 100));
    driver.try_put(job("small", 100)).unwrap();
    let (small, large) = (driver.claim_all("small")[0], driver.claim_all("large")[0]);
    let failure = JobNack {
        claim: Some(large),
        error: "long".repeat(100),
        ..JobNack::default()
    };
    let mut finish = |acks: Vec<_>, nacks| {
        driver.try_queue(Command::Finish(QueueFinish {
            jobs: vec![job("stuck", 100); acks.len()],
            acks,
            nacks,
            ..QueueFinish::default()
        }))
    };
    let full = Err(Rejection::Full(Shortage::SharedSpace, "stuck".to_owned()));
    assert_eq!(finish(vec![small], vec![failure]), full);
    assert_eq!(finish(vec![small, large], vec![]), full);
    finish(vec![large], vec![]).unwrap();
}

#[test]
fn the_reports_on_one_queue_share_a_flow_apart_from_its_puts() {
    let mut driver = driver();
    for queue in ["a", "a", "b"] {
        driver.try_put(job(queue, 1)).unwrap();
    }
    let [first, second, other, unknown, also_unknown] = [1, 2, 3, 4, 5].map(|number| {
        let result = JobResult {
            claim: Some(JobClaim {
                number,
                token: 1,
                ..JobClaim::default()
            }),
            result: "result".into(),
            ..JobResult::default()
        };
        let finish = of_queue(Command::Finish(QueueFinish {
            results: vec![result],
            ..QueueFinish::default()
        }));
        let flow = coordinator::Command::Queue(finish.into()).flow().unwrap();
        driver.state.machine().resolve_flow(flow)
    });
    assert_eq!((first, unknown), (second, also_unknown));
    assert!(![other, unknown, Flow::queue("a")].contains(&first));
}
