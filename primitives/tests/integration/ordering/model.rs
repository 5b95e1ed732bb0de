//! A naive model of one ordered queue: a list of jobs, in which a held job names the batches that
//! it awaits. The driver restores the state from a checkpoint after every command.

use std::{cmp::Reverse, collections::BTreeSet};

use bytes::Bytes;
use conclave_core::{ids::SessionId, machine::Outcome, replica::AnswerBody};
use conclave_primitives::{
    coordinator,
    queue::{Conflict, JobNumber, Query, QueryResult, Reply, Taken, Which},
};
use conclave_proto::internal::{
    JobClaim, JobNack, NewJob, Queue, QueueCommand, QueueDelete, QueueFinish, QueueRedrive,
    queue_command::Command,
};
use proptest::prelude::*;

use super::{QUEUE, claim, configure, job, ordered, put, try_take};
use crate::harness::Driver;

const ATTEMPTS_MAX: u32 = 2;
const BATCHES: [&str; 3] = ["x", "y", "z"];

#[derive(Clone, Debug)]
enum Action {
    Put(Vec<NewJob>),
    Take(u32),
    /// Ends one of the claims, and enqueues jobs in the same command.
    Finish(usize, End, Vec<NewJob>),
    Configure {
        halts: bool,
        concurrency: u32,
    },
    Cancel(usize),
    Redrive,
    LoseWorker,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Ack,
    Fail,
    Bury,
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Status {
    Waiting,
    Claimed { claim: JobClaim, is_replaced: bool },
    Dead,
}

#[derive(Clone, Debug)]
struct Job {
    number: JobNumber,
    /// `after` has only the batches that it still awaits.
    new: NewJob,
    status: Status,
    attempts: u32,
    halts: bool,
    concurrency: usize,
}

#[derive(Clone, Debug, Default)]
struct Model {
    jobs: Vec<Job>,
    newest: JobNumber,
    halts: bool,
    concurrency: usize,
}

impl Job {
    fn claim(&self) -> Option<JobClaim> {
        match self.status {
            Status::Claimed { claim, .. } => Some(claim),
            _ => None,
        }
    }

    /// Whether it blocks its group.
    fn counts(&self) -> bool {
        self.status != Status::Dead || self.halts
    }

    fn restart(&mut self) {
        (self.status, self.attempts) = (Status::Waiting, 0);
    }
}

impl Model {
    fn may_start(&self, job: &Job) -> bool {
        let is_peer = |it: &&Job| !job.new.group.is_empty() && it.new.group == job.new.group;
        let peers = self.jobs.iter().filter(is_peer).filter(|it| it.counts());
        let (claimed, waiting): (Vec<_>, Vec<_>) = peers.partition(|it| it.claim().is_some());
        job.status == Status::Waiting
            && job.new.after.is_empty()
            && waiting.iter().all(|it| it.number >= job.number)
            && claimed.len() < job.concurrency
            && claimed.iter().all(|it| it.concurrency > 1)
    }

    fn next(&self) -> Option<JobNumber> {
        let startable = self.jobs.iter().filter(|job| self.may_start(job));
        let next = startable.min_by_key(|job| (Reverse(job.new.priority), job.number));
        next.map(|job| job.number)
    }

    fn holder(&self, key: &str) -> Option<usize> {
        let keeps_key = |job: &Job| job.counts() || job.new.replace;
        let holds = |job: &Job| !key.is_empty() && job.new.key == key && keeps_key(job);
        self.jobs.iter().position(holds)
    }

    fn put(&mut self, new: &NewJob) -> JobNumber {
        let Some(at) = self.holder(&new.key) else {
            self.newest += 1;
            self.jobs.push(Job {
                number: self.newest,
                new: new.clone(),
                status: Status::Waiting,
                attempts: 0,
                halts: self.halts && !new.group.is_empty(),
                concurrency: self.concurrency,
            });
            return self.newest;
        };
        let job = &mut self.jobs[at];
        if new.replace {
            (job.new.body, job.new.attempts_max) = (new.body.clone(), new.attempts_max);
            job.new.replace = true;
            match &mut job.status {
                Status::Claimed { is_replaced, .. } => *is_replaced = true,
                _ => job.restart(),
            }
        }
        job.number
    }

    fn end(&mut self, number: JobNumber, end: End) {
        let at = self.jobs.iter().position(|it| it.number == number).unwrap();
        let job = &mut self.jobs[at];
        let max = match job.new.attempts_max {
            0 => ATTEMPTS_MAX,
            max => max,
        };
        match end {
            _ if matches!(
                job.status,
                Status::Claimed {
                    is_replaced: true,
                    ..
                }
            ) =>
            {
                job.restart()
            }
            End::Ack => drop(self.jobs.remove(at)),
            End::Fail if job.attempts < max => job.status = Status::Waiting,
            End::Fail | End::Bury => job.status = Status::Dead,
            End::Release => (job.status, job.attempts) = (Status::Waiting, job.attempts - 1),
        }
    }

    fn redrive(&mut self) {
        for at in 0..self.jobs.len() {
            let holder = self.holder(&self.jobs[at].new.key);
            if self.jobs[at].status == Status::Dead && holder.is_none_or(|it| it == at) {
                self.jobs[at].restart();
            }
        }
    }

    /// Ends a command: nobody awaits a batch without jobs any longer.
    fn release(&mut self) {
        let unfinished: BTreeSet<_> = self.jobs.iter().map(|it| it.new.batch.clone()).collect();
        for job in &mut self.jobs {
            job.new.after.retain(|name| unfinished.contains(name));
        }
    }

    /// Whether some jobs wait for each other.
    fn has_cycle(&self) -> bool {
        let mut rest = self.clone();
        while let Some(at) = rest.jobs.iter().position(|it| it.new.after.is_empty()) {
            rest.jobs.remove(at);
            rest.release();
        }
        !rest.jobs.is_empty()
    }
}

struct World {
    driver: Driver,
    model: Model,
    worker: SessionId,
    is_fair: bool,
    bodies: u64,
}

impl World {
    fn new(is_fair: bool) -> Self {
        let mut driver = Driver::at_version(7);
        let settings = Queue {
            attempts_max: Some(ATTEMPTS_MAX),
            backoff_ms: Some(1),
            ..ordered(false, 1, is_fair)
        };
        driver.queue(configure(settings)).unwrap();
        Self {
            worker: driver.open("s", Bytes::new()).unwrap(),
            driver,
            model: Model {
                concurrency: 1,
                ..Model::default()
            },
            is_fair,
            bodies: 0,
        }
    }

    fn step(&mut self, action: Action) {
        let claims = Vec::from_iter(self.model.jobs.iter().filter_map(Job::claim));
        match action {
            Action::Put(jobs) => self.put(None, jobs),
            Action::Take(max) => self.take(max),
            Action::Finish(_, _, _) if claims.is_empty() => {}
            Action::Finish(at, end, jobs) => self.put(Some((claims[at % claims.len()], end)), jobs),
            Action::Configure { halts, concurrency } => {
                let settings = ordered(halts, concurrency, self.is_fair);
                self.driver.queue(configure(settings)).unwrap();
                (self.model.halts, self.model.concurrency) = (halts, concurrency as usize);
            }
            Action::Cancel(at) if at < self.model.jobs.len() => {
                let numbers = vec![self.model.jobs.remove(at).number];
                let claimed = true;
                self.driver
                    .queue(Command::Delete(QueueDelete { numbers, claimed }))
                    .unwrap();
            }
            Action::Cancel(_) => {}
            Action::Redrive => {
                let redrive = QueueRedrive {
                    queue: QUEUE.to_owned(),
                    ..QueueRedrive::default()
                };
                self.driver.queue(Command::Redrive(redrive)).unwrap();
                self.model.redrive();
            }
            Action::LoseWorker => {
                self.driver.expire(self.worker);
                self.worker = self.driver.open("s", Bytes::new()).unwrap();
                for claim in claims {
                    self.model.end(claim.number, End::Fail);
                }
            }
        }
        self.model.release();
        // Ends all backoffs, and releases held jobs.
        self.driver.pass(100);
        self.check();
    }

    fn put(&mut self, report: Option<(JobClaim, End)>, mut jobs: Vec<NewJob>) {
        for job in &mut jobs {
            self.bodies += 1;
            job.body = self.bodies.to_string().into();
        }
        let mut model = self.model.clone();
        if let Some((claim, end)) = report {
            model.end(claim.number, end);
        }
        let numbers = Vec::from_iter(jobs.iter().map(|job| model.put(job)));
        let command = match report {
            Some((claim, end)) => finish(claim, end, jobs),
            None => put(jobs),
        };
        match self.driver.queue(command) {
            Ok(Reply::Numbers(found)) => assert_eq!(found.all, numbers),
            Ok(other) => assert_eq!(other, Reply::Finished(Vec::new())),
            // The rule may reject more than real cycles.
            Err(why) => return assert_eq!(why.conflict().unwrap().0, Conflict::Cycle),
        }
        self.model = model;
    }

    fn take(&mut self, max: u32) {
        let announced = self.announced(max);
        let taken = self.claim(max);
        assert!(taken.iter().map(|it| it.number).eq(announced));
        for one in &taken {
            let at = self
                .model
                .jobs
                .iter()
                .position(|it| it.number == one.number);
            let at = at.unwrap();
            assert!(self.model.may_start(&self.model.jobs[at]), "{one:?}");
            // The model leaves the turns of a fair queue open.
            assert!(self.is_fair || self.model.next() == Some(one.number));
            let job = &mut self.model.jobs[at];
            job.attempts += 1;
            job.status = Status::Claimed {
                claim: claim(one),
                is_replaced: false,
            };
            assert_eq!(one.attempt, job.attempts);
            assert_eq!(one.job.as_ref().unwrap().body, job.new.body);
        }
        assert!(taken.len() == max as usize || self.model.next().is_none());
    }

    fn announced(&self, max: u32) -> Vec<JobNumber> {
        match self.driver.ask_queues(Query::Jobs {
            queue: QUEUE.to_owned(),
            which: Which::Next,
            limit: max as usize,
            body_bytes_max: 0,
        }) {
            QueryResult::Jobs { jobs, .. } => jobs.iter().map(|it| it.number).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn claim(&mut self, max: u32) -> Vec<Taken> {
        let command = QueueCommand {
            session_id: self.worker.0,
            request: None,
            command: Some(try_take(max)),
        };
        let outcome = self.driver.run(coordinator::command(command)).outcome;
        match outcome.map(|it| it.body) {
            Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::Queue(Reply::Taken(it))))) => {
                it
            }
            other => panic!("{other:?}"),
        }
    }

    fn check(&self) {
        let jobs = &self.model.jobs;
        assert!(!self.model.has_cycle());
        let info = self.driver.queue_info(QUEUE).unwrap();
        assert_eq!(info.counts.sum(), jobs.len());
        let is_halting = |job: &&Job| job.status == Status::Dead && job.halts;
        let halted = BTreeSet::from_iter(jobs.iter().filter(is_halting).map(|it| &it.new.group));
        assert_eq!(
            info.settings.obstacles.unwrap().halted_groups,
            halted.len() as u64
        );
        for job in jobs {
            let found = self.driver.job(job.number).unwrap();
            let obstacles = found.job.obstacles.unwrap_or_default();
            assert_eq!(obstacles.held_for, job.new.after);
            let is_blocked = job.status == Status::Waiting && !self.model.may_start(job);
            assert_eq!(found.is_blocked, is_blocked);
            assert_eq!(
                obstacles.behind != 0,
                is_blocked && job.new.after.is_empty()
            );
        }
        for name in BATCHES {
            let QueryResult::Queues { queues, .. } = self.driver.ask_queues(Query::batch(name))
            else {
                panic!("no batch");
            };
            let left = queues
                .first()
                .map(|it| it.totals.put - it.totals.done - it.totals.cancelled);
            let members = jobs.iter().filter(|it| it.new.batch == name).count();
            assert_eq!(left.unwrap_or(0), members as u64);
        }
    }
}

fn finish(claim: JobClaim, end: End, jobs: Vec<NewJob>) -> Command {
    let mut finish = QueueFinish {
        jobs,
        ..QueueFinish::default()
    };
    match end {
        End::Ack => finish.acks.push(claim),
        End::Release => finish.releases.push(claim),
        End::Fail | End::Bury => finish.nacks.push(JobNack {
            claim: Some(claim),
            dead: matches!(end, End::Bury),
            ..JobNack::default()
        }),
    }
    Command::Finish(finish)
}

fn new_job() -> impl Strategy<Value = NewJob> {
    let label = |names: &'static [&str]| prop::sample::select(names).prop_map(str::to_owned);
    let labels = (
        label(&["", "a", "a", "b"]),
        label(&["", "", "k", "l"]),
        label(&["", "", "x", "y", "z"]),
    );
    let after =
        prop_oneof![2 => Just(Vec::new()), 1 => prop::sample::subsequence(&BATCHES[..], 1..3)];
    let all = (labels, after, 0..2_i32, 0..4_u32, any::<bool>());
    all.prop_map(
        |((group, key, batch), after, priority, attempts_max, replace)| {
            let batch = if key.is_empty() { batch } else { String::new() };
            let after = Vec::from_iter(
                after
                    .into_iter()
                    .filter(|it| *it != batch)
                    .map(str::to_owned),
            );
            NewJob {
                replace: replace && !key.is_empty() && after.is_empty(),
                group: if after.is_empty() {
                    group
                } else {
                    String::new()
                },
                key,
                batch,
                after,
                priority,
                attempts_max,
                ..job()
            }
        },
    )
}

fn action() -> impl Strategy<Value = Action> {
    let jobs = |count| prop::collection::vec(new_job(), count);
    let end = prop::sample::select(&[End::Ack, End::Ack, End::Fail, End::Bury, End::Release][..]);
    let settings =
        prop::sample::select(&[(true, 1), (true, 1), (false, 1), (false, 2), (false, 3)][..]);
    prop_oneof![
        4 => jobs(1..4).prop_map(Action::Put),
        6 => (1..5_u32).prop_map(Action::Take),
        6 => (0..9_usize, end, jobs(0..2)).prop_map(|(at, end, jobs)| Action::Finish(at, end, jobs)),
        2 => settings.prop_map(|(halts, concurrency)| Action::Configure { halts, concurrency }),
        1 => (0..6_usize).prop_map(Action::Cancel),
        1 => Just(Action::Redrive),
        1 => Just(Action::LoseWorker),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn ordered_queues_match_a_model(is_fair: bool, actions in prop::collection::vec(action(), 1..80)) {
        let mut world = World::new(is_fair);
        for action in actions {
            world.step(action);
        }
    }
}
