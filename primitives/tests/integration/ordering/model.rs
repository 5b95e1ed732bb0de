//! Compares one ordered queue with a model. The driver restores the state from a checkpoint after
//! every command.

mod groups;
mod rules;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::{
    apply_version::{APPLY_VERSION_LATEST, APPLY_VERSION_SERVED_MIN, FINISHED_BATCHES_SINCE},
    ids::SessionId,
    keyspace::KeyRange,
    limits::BATCH_REMEMBERED_MS,
    machine::{Machine as _, Outcome},
    replica::AnswerBody,
};
use conclave_primitives::{
    coordinator,
    queue::{
        self, BatchQuery, Conflict, GroupQuery, JobNumber, Query, QueryResult, Rejection, Reply,
        Taken, Which,
    },
};
use conclave_proto::internal::{
    BatchCounts, JobClaim, JobNack, JobSnooze, NewJob, Queue, QueueCommand, QueueConfigureGroup,
    QueueDelete, QueueFinish, QueueOrdering, QueuePurge, QueueRedrive, queue_command::Command,
};
use proptest::prelude::*;

use self::{
    groups::{Groups, Rate, as_group_rate},
    rules::{ATTEMPTS_MAX, End, Job, Model, SNOOZE_MS, STOPPING_MS, Settings, Status},
};
use super::{QUEUE, claim, configure, job, put, try_take};
use crate::harness::Driver;

const BATCHES: [&str; 3] = ["x", "y", "z"];
const GROUPS: [&str; 3] = ["a", "b", "c"];
/// The time between two actions. It ends all backoffs, and no other time is a multiple of it.
const STEP_MS: u64 = 100;

#[derive(Clone, Debug)]
enum Action {
    Put(Vec<NewJob>),
    Take(u32),
    /// Ends one of the claims, and enqueues jobs in the same command.
    Finish(usize, End, Vec<NewJob>),
    Configure(Settings),
    /// Cancels the jobs whose positions have a bit, in one command.
    Cancel(u32),
    /// The same, one job per command.
    CancelInSteps(u32),
    /// Purges one job per step, with or without the claimed ones.
    Purge(bool),
    Redrive,
    LoseWorker,
    SetGroupRate(Option<Rate>),
    ChangeGroup(&'static str, GroupChange),
    /// The worker reports on one of its cancelled claims.
    Confirm(usize, End),
    Wait(u64),
}

#[derive(Clone, Copy, Debug)]
enum GroupChange {
    /// For this long, or else until a resume.
    Pause(Option<u64>),
    Resume,
    Rate(Option<Rate>),
    Concurrency(u32),
}

struct World {
    driver: Driver,
    model: Model,
    worker: SessionId,
    bodies: u64,
}

impl World {
    fn new(version: u32, settings: Settings, is_fair: bool, sets_halt: bool) -> Self {
        let mut driver = Driver::at_version(version);
        let mut world = Self {
            worker: driver.open("s", Bytes::new()).unwrap(),
            driver,
            model: Model::new(settings, is_fair),
            bodies: 0,
        };
        world.model.is_strict = version >= FINISHED_BATCHES_SINCE;
        world.model.sets_halt = sets_halt;
        world.configure(settings);
        world
    }

    fn step(&mut self, action: Action) {
        let claims = Vec::from_iter(self.model.jobs.iter().filter_map(Job::claim));
        match action {
            Action::Put(jobs) => self.put(None, jobs),
            Action::Take(max) => drop(self.take(max)),
            Action::Finish(_, _, _) if claims.is_empty() => {}
            Action::Finish(at, end, jobs) => self.put(Some((claims[at % claims.len()], end)), jobs),
            Action::Configure(settings) => self.configure(settings),
            Action::Cancel(bits) => self.cancel(self.chosen(bits)),
            Action::CancelInSteps(_) | Action::Purge(_) if self.model.has_no_safe_order() => {}
            Action::CancelInSteps(bits) => self.cancel_in_steps(self.chosen(bits)),
            Action::Purge(with_settings) => self.purge(with_settings),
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
            Action::SetGroupRate(rate) => {
                let settings = Queue {
                    group_rate: Some(as_group_rate(rate)),
                    ..Queue::default()
                };
                self.driver.queue(configure(settings)).unwrap();
                self.model.groups.rate = rate;
                self.pass(0);
            }
            Action::ChangeGroup(name, change) => self.change_group(name, change),
            Action::Confirm(..) if self.model.stopping.is_empty() => {}
            Action::Confirm(at, end) => {
                let claim = self
                    .model
                    .stopping
                    .remove(at % self.model.stopping.len())
                    .claim;
                self.as_worker(finish(claim, end, Vec::new()));
            }
            Action::Wait(ms) => self.pass(ms),
        }
        self.pass(STEP_MS);
        self.check();
    }

    fn pass(&mut self, ms: u64) {
        self.model.pass(ms);
        self.driver.pass(ms);
    }

    fn configure(&mut self, mut settings: Settings) {
        settings.halts &= self.model.sets_halt;
        let ordering = QueueOrdering {
            halt_on_dead: self.model.sets_halt.then_some(settings.halts),
            group_concurrency: Some(settings.concurrency),
            fair: Some(self.model.is_fair),
            unordered: Some(settings.is_unordered),
        };
        let all = Queue {
            attempts_max: Some(ATTEMPTS_MAX),
            backoff_ms: Some(1),
            waiting_ms_max: Some(settings.waiting_ms_max),
            ordering: Some(ordering),
            ..Queue::default()
        };
        self.driver.queue(configure(all)).unwrap();
        self.model.settings = settings;
    }

    fn change_group(&mut self, name: &str, change: GroupChange) {
        let mut command = QueueConfigureGroup {
            queue: QUEUE.to_owned(),
            group: name.to_owned(),
            ..QueueConfigureGroup::default()
        };
        let groups = &mut self.model.groups;
        match change {
            GroupChange::Pause(ms) => {
                (command.paused, command.pause_ms) = (Some(true), ms);
                if ms != Some(0) {
                    groups.pause(name, ms.unwrap_or(u64::MAX));
                }
            }
            GroupChange::Resume => {
                command.paused = Some(false);
                groups.get_mut(name).pause_left_ms = 0;
            }
            GroupChange::Rate(rate) => {
                command.rate = Some(as_group_rate(rate));
                groups.get_mut(name).own_rate = rate;
            }
            GroupChange::Concurrency(max) => {
                command.concurrency = Some(max);
                groups.get_mut(name).own_concurrency = max;
            }
        }
        self.driver.queue(Command::ConfigureGroup(command)).unwrap();
    }

    fn put(&mut self, report: Option<(JobClaim, End)>, mut jobs: Vec<NewJob>) {
        for job in &mut jobs {
            self.bodies += 1;
            job.body = self.bodies.to_string().into();
            job.reject_unknown_batches = self.model.is_strict && self.bodies.is_multiple_of(2);
        }
        let mut model = self.model.clone();
        if let Some((claim, end)) = report {
            model.end(claim.number, end);
        }
        let numbers = model.put(&jobs);
        let command = match report {
            Some((claim, end)) => finish(claim, end, jobs),
            None => put(jobs),
        };
        match self.driver.queue(command) {
            Ok(Reply::Numbers(found)) => assert_eq!(Some(found.all), numbers),
            Ok(other) => assert_eq!(other, Reply::Finished(Vec::new())),
            Err(Rejection::Conflict(..)) if numbers.is_none() => return,
            // The rule may reject more than real cycles.
            Err(why) => return assert!(matches!(why, Rejection::Conflict(Conflict::Cycle, _))),
        }
        self.model = model;
    }

    fn chosen(&self, bits: u32) -> Vec<JobNumber> {
        let jobs = self.model.jobs.iter().zip(0..u32::BITS);
        let chosen = jobs.filter(|(_, at)| bits & (1 << at) != 0);
        chosen.map(|(job, _)| job.number).collect()
    }

    fn cancel(&mut self, numbers: Vec<JobNumber>) {
        for number in &numbers {
            self.model.cancel(*number);
        }
        let delete = QueueDelete {
            numbers,
            claimed: true,
            dead_only: false,
            found_at: 0,
        };
        self.driver.queue(Command::Delete(delete)).unwrap();
    }

    fn cancel_in_steps(&mut self, mut numbers: Vec<JobNumber>) {
        self.take_all_but(&[]);
        numbers.sort_by_key(|number| self.driver.job(*number).unwrap().deletion_rank());
        for number in &numbers {
            self.cancel(vec![*number]);
            self.take_all_but(&numbers);
        }
    }

    fn purge(&mut self, with_settings: bool) {
        self.take_all_but(&[]);
        let jobs = self.model.jobs.iter();
        let doomed = jobs.filter(|job| with_settings || job.claim().is_none());
        let doomed = Vec::from_iter(doomed.map(|job| job.number));
        let mut purge = QueuePurge {
            queue: QUEUE.to_owned(),
            with_settings,
            ..QueuePurge::default()
        };
        let mut left = doomed.clone();
        loop {
            let step = self.driver.queue_when_busy(Command::Purge(purge.clone()));
            let Ok(Reply::Stepped {
                changed: 0 | 1,
                after,
                up_to,
            }) = step
            else {
                panic!("{step:?}");
            };
            let is_gone = |number| {
                self.driver
                    .job(number)
                    .is_none_or(|it| it.finished.is_some())
            };
            for gone in left.extract_if(.., |number| is_gone(*number)) {
                self.model.cancel(gone);
            }
            self.take_all_but(&doomed);
            if after == up_to {
                break;
            }
            (purge.after, purge.up_to) = (after, up_to);
        }
        assert_eq!(left, []);
        if with_settings {
            self.model.groups = Groups::default();
        }
        self.configure(self.model.settings);
    }

    /// Plays idle workers, who must not get these jobs.
    fn take_all_but(&mut self, doomed: &[JobNumber]) {
        self.pass(0);
        for number in self.take(1_000) {
            assert!(!doomed.contains(&number), "job {number} has started");
        }
    }

    fn take(&mut self, max: u32) -> Vec<JobNumber> {
        let announced = self.announced(max);
        let taken = self.claim(max);
        assert!(taken.iter().map(|it| &it.number).eq(&announced));
        for one in &taken {
            assert_eq!(Some(one.number), self.model.next());
            let (job, found) = (self.model.claim(claim(one)), one.job.as_ref().unwrap());
            assert_eq!((one.attempt, &found.body), (job.attempts, &job.new.body));
            assert_eq!(awaited(found), job.awaited);
        }
        assert!(taken.len() == max as usize || self.model.next().is_none());
        announced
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
        match self.as_worker(try_take(max)) {
            Reply::Taken(taken) => taken,
            other => panic!("{other:?}"),
        }
    }

    fn as_worker(&mut self, command: Command) -> Reply {
        let command = QueueCommand {
            session_id: self.worker.0,
            request: None,
            command: Some(command),
        };
        let outcome = self.driver.run(coordinator::command(command)).outcome;
        match outcome.map(|it| it.body) {
            Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply)))) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn check(&self) {
        let (model, jobs) = (&self.model, &self.model.jobs);
        assert!(!model.has_cycle());
        let info = self.driver.queue_info(QUEUE).unwrap();
        assert_eq!(info.counts.sum(), jobs.len());
        let halting = jobs.iter().filter(|it| it.is_halting());
        let halted = BTreeSet::from_iter(halting.map(|it| &it.new.group));
        let obstacles = info.settings.obstacles.unwrap();
        assert_eq!(obstacles.halted_groups, halted.len() as u64);
        assert_eq!(obstacles.stopping, model.stopping.len() as u64);
        let oldest = jobs.iter().find(|job| model.may_start(job));
        let age_ms = oldest.map(|job| model.now_ms - job.enqueued_ms);
        assert_eq!(info.oldest_ready_ms, age_ms);
        for job in jobs {
            let found = self.driver.job(job.number).unwrap();
            assert_eq!(awaited(&found.job), job.awaited);
            assert_eq!(
                matches!(found.status, queue::Status::Dead(_)),
                job.status == Status::Dead
            );
            let obstacles = found.job.obstacles.unwrap_or_default();
            assert_eq!(obstacles.held_for, job.new.after);
            let is_blocked = model.is_due(job) && !model.is_ready(job);
            assert_eq!(found.is_blocked, is_blocked);
            let is_behind = is_blocked && job.new.after.is_empty() && !model.is_first(job);
            assert_eq!(obstacles.behind != 0, is_behind);
        }
        for name in BATCHES {
            let query = coordinator::Query::Batch(BatchQuery::new(name.to_owned()));
            let state = &self.driver.state;
            let coordinator::QueryResult::Batch(batch) = state.machine().query(state.view(), query)
            else {
                panic!("no batch");
            };
            let left = batch.map(|it| it.added - it.done - it.cancelled);
            let members = jobs.iter().filter(|it| it.new.batch == name).count();
            assert_eq!(left.unwrap_or(0), members as u64);
        }
        let ends = KeyRange::prefix(b"job-batch-end/");
        assert_eq!(self.driver.state.records().range(&ends).count(), 0);
        self.check_groups();
    }

    fn check_groups(&self) {
        let model = &self.model;
        assert_eq!(self.driver.group_records(), model.groups.records());
        let page = self.driver.group_page(GroupQuery {
            queue: QUEUE.to_owned(),
            limit: GROUPS.len(),
            ..GroupQuery::default()
        });
        assert_eq!(page.total, page.groups.len() as u64);
        for name in GROUPS {
            let jobs = Vec::from_iter(model.jobs.iter().filter(|job| job.new.group == name));
            let group = model.groups.get(name);
            let found = page.groups.iter().find(|info| info.name == name);
            assert_eq!(found.is_some(), !jobs.is_empty() || group.is_configured());
            let found = found.cloned().unwrap_or_default();
            let count = |status| jobs.iter().filter(|job| job.status == status).count() as u64;
            assert_eq!(found.waiting, count(Status::Waiting));
            assert_eq!(found.dead, count(Status::Dead));
            assert_eq!(found.paused, group.is_paused());
            let waits_for_rate = |job: &&Job| model.is_ready(job) && !model.may_start(job);
            assert_eq!(found.at_rate_limit, jobs.iter().any(waits_for_rate));
        }
        let queue = self.driver.queue_info(QUEUE).unwrap();
        let ready = model.jobs.iter().filter(|job| model.is_ready(job)).count();
        assert_eq!(queue.counts.ready, ready);
        assert_eq!(queue.at_rate_limit, ready > 0 && model.next().is_none());
        let paused = page.groups.iter().filter(|info| info.paused).count() as u64;
        assert_eq!(queue.settings.obstacles.unwrap().paused_groups, paused);
    }
}

fn awaited(job: &conclave_proto::internal::Job) -> BTreeMap<String, BatchCounts> {
    let named = job.awaited.iter().map(|it| {
        let name = job.after[it.position as usize].clone();
        (name, it.counts.unwrap())
    });
    named.collect()
}

fn finish(claim: JobClaim, end: End, jobs: Vec<NewJob>) -> Command {
    let mut finish = QueueFinish {
        jobs,
        ..QueueFinish::default()
    };
    match end {
        End::Ack => finish.acks.push(claim),
        End::Release => finish.releases.push(claim),
        End::SnoozeGroup => finish.snoozes.push(JobSnooze {
            claim: Some(claim),
            delay_ms: SNOOZE_MS,
            group: true,
            ..JobSnooze::default()
        }),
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
        label(&["", "a", "a", "b", "c"]),
        label(&["", "", "", "k", "l"]),
        label(&["", "", "x", "y", "z"]),
    );
    let after =
        prop_oneof![2 => Just(Vec::new()), 1 => prop::sample::subsequence(&BATCHES[..], 1..3)];
    let numbers = (
        0..2_i32,
        0..4_u32,
        prop::sample::select(&[0, 0, 0, 0, 230_u64][..]),
    );
    (labels, after, numbers, any::<bool>()).prop_map(|(labels, after, numbers, switch)| {
        let ((group, key, batch), (priority, attempts_max, delay_ms)) = (labels, numbers);
        let batch = if key.is_empty() { batch } else { String::new() };
        let after = after.into_iter().filter(|it| *it != batch);
        let after = Vec::from_iter(after.map(str::to_owned));
        NewJob {
            replace: switch && !key.is_empty() && after.is_empty(),
            even_if_failed: switch && !after.is_empty(),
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
            delay_ms,
            ..job()
        }
    })
}

fn settings() -> impl Strategy<Value = Settings> {
    let waiting_ms_max = prop::sample::select(&[0, 640_u64][..]);
    let all = (0..3_u8, 1..4_u32, any::<bool>(), waiting_ms_max);
    all.prop_map(
        |(kind, concurrency, is_unordered, waiting_ms_max)| Settings {
            halts: kind == 0,
            concurrency: if kind == 0 { 1 } else { concurrency },
            is_unordered: kind != 0 && is_unordered,
            waiting_ms_max: if kind == 0 { 0 } else { waiting_ms_max },
        },
    )
}

fn action() -> impl Strategy<Value = Action> {
    let jobs = |count| prop::collection::vec(new_job(), count);
    let end = prop::sample::select(&[End::Ack, End::Ack, End::Fail, End::Bury, End::Release][..]);
    let few = any::<[u32; 3]>().prop_map(|[a, b, c]| a & b & c);
    let most = any::<[u32; 2]>().prop_map(|[a, b]| a | b);
    prop_oneof![
        16 => jobs(1..5).prop_map(Action::Put),
        20 => (1..4_u32).prop_map(Action::Take),
        24 => (0..9_usize, end, jobs(0..2)).prop_map(|(at, end, jobs)| Action::Finish(at, end, jobs)),
        4 => settings().prop_map(Action::Configure),
        4 => few.prop_map(Action::Cancel),
        1 => most.prop_map(Action::CancelInSteps),
        1 => any::<bool>().prop_map(Action::Purge),
        4 => Just(Action::Redrive),
        3 => Just(Action::LoseWorker),
    ]
}

/// The model has no suspects, so these actions lose no worker.
fn action_with_group_limits() -> impl Strategy<Value = Action> {
    let rate = || {
        let interval_ms = prop::sample::select(&[250, 500, 1_000_u64][..]);
        let rate =
            (interval_ms, 1..4_u32).prop_map(|(interval_ms, burst)| Rate { interval_ms, burst });
        prop::option::weighted(0.75, rate)
    };
    let pause_ms = prop::option::weighted(0.75, prop::sample::select(&[0, 150, 700_u64][..]));
    let change = prop_oneof![
        pause_ms.prop_map(GroupChange::Pause),
        Just(GroupChange::Resume),
        rate().prop_map(GroupChange::Rate),
        (0..4_u32).prop_map(GroupChange::Concurrency),
    ];
    let group = prop::sample::select(&GROUPS[..]);
    let keeps_worker = |action| match action {
        Action::LoseWorker => Action::Take(9),
        other => other,
    };
    prop_oneof![
        20 => action().prop_map(keeps_worker),
        1 => (0..9_usize).prop_map(|at| Action::Finish(at, End::SnoozeGroup, Vec::new())),
        2 => rate().prop_map(Action::SetGroupRate),
        4 => (group, change).prop_map(|(group, change)| Action::ChangeGroup(group, change)),
    ]
}

fn action_with_stops() -> impl Strategy<Value = Action> {
    let end = prop::sample::select(&[End::Ack, End::Fail, End::Release, End::SnoozeGroup][..]);
    let wait_ms = prop::sample::select(&[STOPPING_MS, BATCH_REMEMBERED_MS][..]);
    prop_oneof![
        40 => action_with_group_limits(),
        2 => any::<[u32; 2]>().prop_map(|[a, b]| Action::Cancel(a & b)),
        2 => (0..9_usize, end).prop_map(|(at, end)| Action::Confirm(at, end)),
        1 => (wait_ms, 0..5_u64).prop_map(|(ms, steps)| Action::Wait(ms - steps * STEP_MS)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn ordered_queues_match_a_model(
        settings in settings(),
        is_fair: bool,
        actions in prop::collection::vec(action(), 1..80),
    ) {
        let mut world = World::new(7, settings, is_fair, true);
        for action in actions {
            world.step(action);
        }
    }

    #[test]
    fn groups_with_rates_and_pauses_match_a_model(
        settings in settings(),
        is_fair: bool,
        actions in prop::collection::vec(action_with_group_limits(), 1..120),
    ) {
        let mut world = World::new(APPLY_VERSION_SERVED_MIN, settings, is_fair, true);
        for action in actions {
            world.step(action);
        }
    }

    #[test]
    fn halts_stopping_workers_and_finished_batches_match_a_model(
        settings in settings(),
        (is_fair, sets_halt) in (prop::bool::weighted(0.2), prop::bool::weighted(0.3)),
        actions in prop::collection::vec(action_with_stops(), 1..120),
    ) {
        let mut world = World::new(APPLY_VERSION_LATEST, settings, is_fair, sets_halt);
        for action in actions {
            world.step(action);
        }
    }
}
