//! Tests queues against a naive model: a list of jobs and a list of waiters. The second queue has a
//! policy if the apply version supports it.

use std::{cmp::Reverse, collections::BTreeMap, mem};

use bytes::Bytes;
use conclave_core::{
    ids::SessionId,
    limits,
    machine::{Outcome, WaiterId},
    replica::AnswerBody,
    session::EndReason,
    state::Applied,
};
use conclave_primitives::{
    Coordinator, coordinator,
    queue::{JobNumber, Rejection, Reply, Shortage, Totals},
};
use conclave_proto::internal::{
    CloseSession, JobClaim, JobExtension, JobNack, JobResult, JobSnooze, NewJob, Queue,
    QueueCommand, QueueConfigure, QueueDelete, QueueFinish, QueuePolicy, QueuePurge, QueuePut,
    QueueRedrive, QueueReschedule, QueueTake, Request, command::Body, queue_command::Command,
};
use proptest::prelude::*;

use crate::harness::{Driver, EPOCH_MS};

const QUEUES: [&str; 2] = ["a", "a/b"];
const SESSIONS: usize = 3;
const BACKOFF_MS: u64 = 3;
const ATTEMPTS_MAX: u32 = 3;
const JOBS_MAX: usize = 8;
const WAITING_MS_MAX: u64 = 60;
const DEAD_MS_MAX: u64 = 25;
const KEY_KEPT_MS: u64 = 9;
const CONCURRENCY_MAX: usize = 3;
/// The refill time of one token in the token bucket.
const TOKEN_MS: u64 = 4;
const BURST_MAX: u64 = 2;
const ATTEMPT_TIMEOUT_MS: u64 = 16;
const RESULT_KEPT_MS: u64 = 12;

#[derive(Clone, Debug)]
enum Action {
    Put(Vec<JobSpec>),
    Take {
        max: usize,
        wait_ms: Option<u64>,
        timeout_ms: u64,
    },
    /// Reports on the claim `back` before the newest.
    Finish {
        back: usize,
        end: End,
        then: Vec<JobSpec>,
    },
    Pause(bool),
    Reschedule {
        number: JobNumber,
        delay_ms: u64,
        claimed: bool,
    },
    Redrive,
    /// The flag says whether a claimed job is deleted too.
    Delete(JobNumber, bool),
    Purge {
        dead_only: bool,
        whole: bool,
    },
    End(EndReason),
    Pass(u64),
}

#[derive(Clone, Copy, Debug)]
enum End {
    Done,
    Failed(Option<u64>),
    /// Failed permanently; not retried.
    FailedPermanently,
    Extended(u64),
    Released,
    Snoozed(u64),
}

/// A job to enqueue. A group or key of 0 means none.
#[derive(Clone, Copy, Debug)]
struct JobSpec {
    priority: i32,
    delay_ms: u64,
    group: u8,
    key: u8,
    keeps_key: bool,
    /// Whether the job is due at a wall-clock time rather than after a delay.
    has_due_time: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Status {
    /// Ready from this log time on.
    Waits(u64),
    /// Due at the wall-clock time that corresponds to this log time.
    Due(u64),
    Claimed {
        token: u64,
        until: Option<u64>,
        deadline: Option<u64>,
        session: SessionId,
    },
    /// Dead until it is deleted at this time.
    Dead(u64),
    /// Only its key is retained, until this time.
    Done(u64),
}

#[derive(Clone, Debug)]
struct Job {
    number: JobNumber,
    queue: &'static str,
    new: JobSpec,
    attempts: u32,
    status: Status,
    /// The job becomes dead if it is still waiting at this time.
    expires: u64,
    /// No test lasts until that lapses.
    is_suspect: bool,
}

#[derive(Clone, Debug, Default)]
struct History {
    totals: BTreeMap<&'static str, Totals>,
    /// The expiry and result of each finished job. Cancelled jobs have no result.
    kept: BTreeMap<JobNumber, (u64, Option<Bytes>)>,
}

#[derive(Clone, Debug)]
struct Wait {
    place: WaiterId,
    queue: &'static str,
    max: usize,
    timeout_ms: u64,
    until: Option<u64>,
    session: SessionId,
}

/// The job numbers in a response, or the rejection.
type QueueResult = Result<Vec<JobNumber>, Rejection>;
type Ended = Vec<(WaiterId, QueueResult)>;

struct World {
    driver: Driver,
    sessions: Vec<SessionId>,
    requests: u64,
    newest: JobNumber,
    jobs: Vec<Job>,
    waits: Vec<Wait>,
    paused: BTreeMap<&'static str, bool>,
    /// All claims so far.
    claims: Vec<JobClaim>,
    has_policies: bool,
    history: History,
    /// The token bucket's level, in milliseconds of refill.
    bucket_ms: u64,
    /// The rate-limited queue delivers no jobs until this time.
    throttled_until: Option<u64>,
}

impl World {
    fn new(version: u32) -> Self {
        let mut driver = Driver::at_version(version);
        let open = |_| driver.open("s", Bytes::new()).unwrap();
        let mut world = Self {
            sessions: (0..SESSIONS).map(open).collect(),
            driver,
            requests: 0,
            newest: 0,
            jobs: Vec::new(),
            waits: Vec::new(),
            paused: QUEUES.map(|queue| (queue, false)).into(),
            claims: Vec::new(),
            has_policies: version >= 5,
            history: History::default(),
            bucket_ms: BURST_MAX * TOKEN_MS,
            throttled_until: None,
        };
        for queue in QUEUES {
            world.pause(queue, 0, false);
        }
        world
    }

    fn step(&mut self, queue: &'static str, session: usize, action: &Action) {
        // A requeued job may already have expired.
        self.pass(0);
        match action {
            Action::Put(new) => {
                let put = Command::Put(QueuePut {
                    jobs: self.schemas(queue, new),
                });
                let (outcome, applied) = self.run(session, put);
                let expected = self.put(queue, new);
                assert_eq!(done(outcome), expected);
                self.assert_handed_over(applied, Vec::new());
            }
            Action::Take {
                max,
                wait_ms,
                timeout_ms,
            } => self.take(queue, session, (*max, *wait_ms, *timeout_ms)),
            Action::Finish { back, end, then } => self.finish(queue, session, *back, *end, then),
            Action::Pause(paused) => self.pause(queue, session, *paused),
            Action::Reschedule {
                number,
                delay_ms,
                claimed,
            } => self.reschedule(session, *number, *delay_ms, *claimed),
            Action::Redrive => self.redrive(queue, session),
            Action::Delete(number, claimed) => self.delete(session, *number, *claimed),
            Action::Purge { dead_only, whole } => self.purge(queue, session, *dead_only, *whole),
            Action::End(reason) => self.end_session(session, *reason),
            Action::Pass(ms) => self.pass(*ms),
        }
        if self.has_policies {
            self.assert_history();
        }
    }

    fn assert_history(&mut self) {
        for queue in QUEUES {
            let totals = self.driver.queue_info(queue).unwrap().totals;
            assert_eq!(totals, *self.totals(queue), "{queue}");
        }
        for number in 1..=self.newest {
            let kept = self.driver.job(number).and_then(|job| job.finished);
            let kept = kept.map(|it| (it.until_ms, (!it.cancelled).then_some(it.result)));
            let expected = self
                .history
                .kept
                .get(&number)
                .filter(|it| it.0 > self.driver.now);
            assert_eq!(kept.as_ref(), expected, "job {number}");
        }
    }

    fn totals(&mut self, queue: &'static str) -> &mut Totals {
        self.history.totals.entry(queue).or_default()
    }

    fn is_limited(&self, queue: &str) -> bool {
        self.has_policies && queue == QUEUES[1]
    }

    fn keep(&mut self, queue: &str, number: JobNumber, result: Option<Bytes>) {
        if self.is_limited(queue) {
            let until = self.after(RESULT_KEPT_MS);
            self.history.kept.insert(number, (until, result));
        }
    }

    fn cancel(&mut self, may_keep: bool, is_it: impl Fn(&Job) -> bool) -> Vec<JobNumber> {
        let deleted: Vec<_> = self.jobs.extract_if(.., |job| is_it(job)).collect();
        for job in deleted
            .iter()
            .filter(|job| !job.is_dead() && !job.is_done())
        {
            self.totals(job.queue).cancelled += 1;
            if job.is_claimed() {
                let until = self.after(limits::CANCELLED_CLAIM_KEPT_MS);
                self.history.kept.insert(job.number, (until, None));
            } else if may_keep {
                self.keep(job.queue, job.number, None);
            }
        }
        deleted.iter().map(|job| job.number).collect()
    }

    /// How many more jobs the concurrency limit and the rate limit each allow.
    fn allowed(&self, queue: &str) -> (usize, usize) {
        if !self.is_limited(queue) {
            return (usize::MAX, usize::MAX);
        }
        let claimed = self
            .jobs
            .iter()
            .filter(|job| job.queue == queue && job.is_claimed());
        (
            CONCURRENCY_MAX - claimed.count(),
            (self.bucket_ms / TOKEN_MS) as usize,
        )
    }

    /// Handles a claim that ended without a report.
    fn lose(&mut self, at: usize) {
        let Job {
            number, attempts, ..
        } = self.jobs[at];
        let backoff = BACKOFF_MS << (attempts - 1);
        let spread = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54;
        let delay_ms = match attempts {
            1 => 0,
            _ => backoff + backoff * spread / 1024,
        };
        self.fail(at, Some(delay_ms));
        let is_at_version_8 = self.driver.state.system().apply_version() >= 8;
        self.jobs[at].is_suspect = is_at_version_8 && attempts >= 2;
    }

    fn fail(&mut self, at: usize, delay_ms: Option<u64>) {
        let Job {
            queue, attempts, ..
        } = self.jobs[at];
        self.totals(queue).failed += 1;
        self.jobs[at].is_suspect = false;
        let delay_ms = delay_ms.unwrap_or(BACKOFF_MS << (attempts - 1));
        if attempts >= ATTEMPTS_MAX {
            self.die(at);
        } else {
            self.jobs[at].status = Status::Waits(self.after(delay_ms));
        }
    }

    fn die(&mut self, at: usize) {
        self.totals(self.jobs[at].queue).dead += 1;
        self.jobs[at].status = Status::Dead(self.after(DEAD_MS_MAX));
    }

    fn redrive(&mut self, queue: &'static str, session: usize) {
        let redrive = Command::Redrive(QueueRedrive {
            queue: queue.to_owned(),
            ..QueueRedrive::default()
        });
        let (outcome, applied) = self.run(session, redrive);
        let redriven = (0..self.jobs.len())
            .filter(|at| {
                let job = &self.jobs[*at];
                job.queue == queue && job.is_dead() && self.requeue(*at, 0)
            })
            .count();
        assert_eq!(done(outcome), Ok(vec![redriven as u64]));
        self.assert_handed_over(applied, Vec::new());
    }

    fn is_at_version_7(&self) -> bool {
        self.driver.state.system().apply_version() >= 7
    }

    fn delete(&mut self, session: usize, number: JobNumber, claimed: bool) {
        let claimed = claimed && self.has_policies;
        let delete = Command::Delete(QueueDelete {
            numbers: vec![number],
            claimed,
            dead_only: false,
            found_at: 0,
        });
        let (outcome, applied) = self.run(session, delete);
        let spares_done = claimed && self.is_at_version_7();
        let is_spared =
            |job: &Job| (spares_done && job.is_done()) || (!claimed && job.is_claimed());
        let is_it = |job: &Job| job.number == number && !is_spared(job);
        assert_eq!(done(outcome), Ok(self.cancel(true, is_it)));
        self.assert_handed_over(applied, Vec::new());
    }

    fn purge(&mut self, queue: &'static str, session: usize, dead_only: bool, whole: bool) {
        let purge = Command::Purge(QueuePurge {
            queue: queue.to_owned(),
            dead_only: dead_only && !whole,
            with_settings: whole,
            ..QueuePurge::default()
        });
        let has = |is_claimed| {
            let mut jobs = self.jobs.iter().filter(|job| job.queue == queue);
            jobs.any(|job| job.is_claimed() == is_claimed)
        };
        // The claimed jobs then go in a step of their own.
        if whole && self.is_at_version_7() && has(true) && has(false) {
            let (_, applied) = self.run(session, purge.clone());
            self.cancel(false, |job| job.queue == queue && !job.is_claimed());
            self.assert_handed_over(applied, Vec::new());
        }
        let (outcome, applied) = self.run(session, purge);
        let is_purged = |job: &Job| {
            let may = !job.is_claimed() && (!dead_only || job.is_dead());
            job.queue == queue && (whole || may)
        };
        let deleted = self.cancel(false, is_purged).len() as u64;
        assert_eq!(done(outcome), Ok(vec![deleted]));
        self.assert_handed_over(applied, Vec::new());
        if whole {
            *self.totals(queue) = Totals::default();
            if self.is_limited(queue) {
                (self.bucket_ms, self.throttled_until) = (BURST_MAX * TOKEN_MS, None);
            }
            self.pause(queue, session, false);
        }
    }

    fn reschedule(&mut self, session: usize, number: JobNumber, delay_ms: u64, claimed: bool) {
        let reschedule = Command::Reschedule(QueueReschedule {
            numbers: vec![number],
            delay_ms,
            due_ms: 0,
            claimed,
            dead_only: false,
            ..QueueReschedule::default()
        });
        let (outcome, applied) = self.run(session, reschedule);
        let is_it = |job: &Job| job.number == number && (claimed || !job.is_claimed());
        let found = self.jobs.iter().position(is_it);
        let found = found.filter(|at| self.requeue(*at, delay_ms));
        let rescheduled: Vec<_> = found.map(|_| number).into_iter().collect();
        assert_eq!(done(outcome), Ok(rescheduled));
        self.assert_handed_over(applied, Vec::new());
    }

    /// Requeues a job. Returns whether that was possible.
    fn requeue(&mut self, at: usize, delay_ms: u64) -> bool {
        let (from, expires) = (self.after(delay_ms), self.after(delay_ms + WAITING_MS_MAX));
        let Job { queue, new, .. } = self.jobs[at];
        match self.jobs[at].status {
            Status::Done(_) => return false,
            Status::Dead(_) if self.with_key(queue, new.key).is_some() => return false,
            Status::Dead(_) => self.jobs[at].attempts = 0,
            _ => {}
        }
        self.jobs[at].status = Status::Waits(from);
        self.jobs[at].expires = expires;
        self.jobs[at].is_suspect = false;
        true
    }

    /// The time `ms` from now, or 0 for immediately.
    fn after(&self, ms: u64) -> u64 {
        if ms == 0 { 0 } else { self.driver.now + ms + 1 }
    }

    fn with_key(&self, queue: &str, key: u8) -> Option<JobNumber> {
        if key == 0 {
            return None;
        }
        let has_it = |job: &&Job| job.queue == queue && job.new.key == key && !job.is_dead();
        self.jobs.iter().find(has_it).map(|job| job.number)
    }

    /// Enqueues all jobs or none. Returns all job numbers, followed by those of the duplicates.
    fn put(&mut self, queue: &'static str, new: &[JobSpec]) -> QueueResult {
        let before = (self.jobs.clone(), self.newest);
        let (mut numbers, mut known) = (Vec::new(), Vec::new());
        for new in new {
            if let Some(number) = self.with_key(queue, new.key) {
                numbers.push(number);
                known.push(number);
                continue;
            }
            if self.jobs.iter().filter(|job| job.queue == queue).count() >= JOBS_MAX {
                (self.jobs, self.newest) = before;
                let shortage = if self.is_at_version_7() {
                    Shortage::OwnLimit
                } else {
                    Shortage::Unknown
                };
                return Err(Rejection::Full(shortage, queue.to_owned()));
            }
            self.newest += 1;
            let (status, expires) = if new.has_due_time && new.delay_ms != 0 {
                (Status::Due(self.driver.now + new.delay_ms), u64::MAX)
            } else {
                (
                    Status::Waits(self.after(new.delay_ms)),
                    self.after(new.delay_ms + WAITING_MS_MAX),
                )
            };
            self.jobs.push(Job {
                number: self.newest,
                queue,
                new: *new,
                attempts: 0,
                status,
                expires,
                is_suspect: false,
            });
            numbers.push(self.newest);
        }
        self.totals(queue).put += self.newest - before.1;
        numbers.extend(known);
        Ok(numbers)
    }

    /// The jobs that a session may claim, in order.
    fn ready(&self, queue: &str, session: SessionId) -> Vec<JobNumber> {
        if self.paused[queue] {
            return Vec::new();
        }
        let live = || {
            let live = |job: &&Job| job.queue == queue && !job.is_dead() && !job.is_done();
            self.jobs.iter().filter(live)
        };
        let is_first = |job: &Job| {
            let group = job.new.group;
            let of_group = |other: &&Job| other.new.group == group;
            let mut group_of = live().filter(of_group);
            let first = group_of.clone().map(|job| job.number).min();
            group == 0 || (first == Some(job.number) && !group_of.any(Job::is_claimed))
        };
        let mut ready: Vec<_> = live()
            .filter(|job| job.status == Status::Waits(0) && is_first(job))
            .collect();
        ready.sort_unstable_by_key(|job| (Reverse(job.new.priority), job.number));
        let is_held =
            |job: &Job| matches!(job.status, Status::Claimed { session: by, .. } if by == session);
        let mut has_suspect = self.jobs.iter().any(|job| job.is_suspect && is_held(job));
        ready.retain(|job| !job.is_suspect || !mem::replace(&mut has_suspect, true));
        ready.into_iter().map(|job| job.number).collect()
    }

    fn claim(
        &mut self,
        queue: &str,
        (max, timeout_ms): (usize, u64),
        session: SessionId,
        token: u64,
    ) -> Vec<JobNumber> {
        let mut numbers = self.ready(queue, session);
        let (free, tokens) = self.allowed(queue);
        numbers.truncate(max.min(free).min(tokens));
        let deadline = self
            .is_limited(queue)
            .then(|| self.after(ATTEMPT_TIMEOUT_MS));
        if self.is_limited(queue) {
            self.bucket_ms -= numbers.len() as u64 * TOKEN_MS;
        }
        let until = (timeout_ms != 0).then_some(self.driver.now + timeout_ms + 1);
        for job in &mut self.jobs {
            if numbers.contains(&job.number) {
                job.attempts += 1;
                job.status = Status::Claimed {
                    token,
                    until,
                    deadline,
                    session,
                };
                let number = job.number;
                self.claims.push(JobClaim {
                    number,
                    token,
                    ..JobClaim::default()
                });
            }
        }
        numbers
    }

    fn take(
        &mut self,
        queue: &'static str,
        session: usize,
        (max, wait_ms, timeout_ms): (usize, Option<u64>, u64),
    ) {
        let take = Command::Take(QueueTake {
            queue: queue.to_owned(),
            max: max as u32,
            wait_ms,
            timeout_ms,
            ..QueueTake::default()
        });
        let id = self.sessions[session];
        let (free, tokens) = self.allowed(queue);
        let ready = !self.ready(queue, id).is_empty() && free.min(tokens) > 0;
        let (outcome, applied) = self.run(session, take);
        match outcome {
            Outcome::Waiting(place) => {
                assert!(!ready && wait_ms != Some(0));
                self.waits.push(Wait {
                    place,
                    queue,
                    max,
                    timeout_ms,
                    until: wait_ms.map(|ms| self.driver.now + ms + 1),
                    session: id,
                });
            }
            outcome => {
                let Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::Queue(
                    Reply::Taken(taken),
                )))) = outcome
                else {
                    panic!("{outcome:?}");
                };
                let token = taken.first().map_or(0, |taken| taken.token);
                let numbers = self.claim(queue, (max, timeout_ms), id, token);
                assert!(taken.iter().map(|taken| taken.number).eq(numbers));
            }
        }
        self.assert_handed_over(applied, Vec::new());
    }

    fn finish(
        &mut self,
        queue: &'static str,
        session: usize,
        back: usize,
        end: End,
        then: &[JobSpec],
    ) {
        let Some(at) = self.claims.len().checked_sub(back + 1) else {
            return;
        };
        let claim = self.claims[at];
        let of = Some(claim);
        let end = match end {
            End::Snoozed(_) if !self.has_policies => End::Released,
            end => end,
        };
        let mut finish = QueueFinish {
            jobs: self.schemas(queue, then),
            ..QueueFinish::default()
        };
        match end {
            End::Done if self.has_policies => finish.results.push(JobResult {
                claim: of,
                result: result(claim.number),
                dropped: false,
            }),
            End::Snoozed(delay_ms) => finish.snoozes.push(JobSnooze {
                claim: of,
                delay_ms,
                ..JobSnooze::default()
            }),
            End::Done => finish.acks.push(claim),
            End::Failed(delay_ms) => finish.nacks.push(JobNack {
                claim: of,
                error: "broken".to_owned(),
                delay_ms,
                dead: false,
            }),
            End::FailedPermanently => finish.nacks.push(JobNack {
                claim: of,
                dead: true,
                ..JobNack::default()
            }),
            End::Extended(timeout_ms) => finish.extensions.push(JobExtension {
                claim: of,
                timeout_ms,
            }),
            End::Released => finish.releases.push(claim),
        }
        let (outcome, applied) = self.run(session, Command::Finish(finish));
        let outcome = done(outcome);
        let is_claimed = |job: &Job| {
            let is_token =
                matches!(job.status, Status::Claimed { token, .. } if token == claim.token);
            job.number == claim.number && is_token
        };
        let found = self.jobs.iter().position(is_claimed);
        let expected = match found {
            None if then.is_empty() => Ok(vec![claim.number]),
            None => Err(Rejection::StaleClaims(vec![claim])),
            Some(at) => {
                let before = (self.jobs.clone(), self.history.clone());
                self.end_claim(at, end);
                let put = self.put(queue, then);
                if put.is_err() {
                    (self.jobs, self.history) = before;
                }
                put
            }
        };
        assert_eq!(outcome, expected);
        self.assert_handed_over(applied, Vec::new());
    }

    fn end_claim(&mut self, at: usize, end: End) {
        let now = self.driver.now;
        let Job { queue, number, .. } = self.jobs[at];
        match end {
            End::Done => {
                self.totals(queue).done += 1;
                self.keep(queue, number, Some(result(number)));
                let JobSpec { key, keeps_key, .. } = self.jobs[at].new;
                if key != 0 && keeps_key {
                    self.jobs[at].status = Status::Done(self.after(KEY_KEPT_MS));
                } else {
                    self.jobs.remove(at);
                }
            }
            End::Failed(delay_ms) => self.fail(at, delay_ms),
            End::FailedPermanently => {
                self.totals(queue).failed += 1;
                self.die(at);
            }
            End::Extended(timeout_ms) => {
                if let Status::Claimed { until, .. } = &mut self.jobs[at].status {
                    *until = Some(now + timeout_ms + 1);
                }
            }
            End::Released | End::Snoozed(0) => {
                self.jobs[at].attempts -= 1;
                self.jobs[at].status = Status::Waits(0);
            }
            End::Snoozed(delay_ms) => {
                self.jobs[at].is_suspect = false;
                self.jobs[at].attempts -= 1;
                self.jobs[at].status = Status::Waits(self.after(delay_ms));
            }
        }
    }

    fn pause(&mut self, queue: &'static str, session: usize, paused: bool) {
        let configure = Command::Configure(QueueConfigure {
            queue: queue.to_owned(),
            settings: Some(Queue {
                attempts_max: Some(ATTEMPTS_MAX),
                backoff_ms: Some(BACKOFF_MS),
                jobs_max: Some(JOBS_MAX as u64),
                paused: Some(paused),
                bytes_max: None,
                waiting_ms_max: Some(WAITING_MS_MAX),
                dead_ms_max: Some(DEAD_MS_MAX),
                policy: self.is_limited(queue).then(|| QueuePolicy {
                    attempt_timeout_ms: Some(ATTEMPT_TIMEOUT_MS),
                    result_kept_ms: Some(RESULT_KEPT_MS),
                    concurrency_max: Some(CONCURRENCY_MAX as u32),
                    rate_max: Some(1),
                    rate_period_ms: Some(TOKEN_MS),
                    burst_max: Some(BURST_MAX as u32),
                    ..QueuePolicy::default()
                }),
                ..Queue::default()
            }),
        });
        let (outcome, applied) = self.run(session, configure);
        assert_eq!(done(outcome), Ok(Vec::new()));
        self.paused.insert(queue, paused);
        self.assert_handed_over(applied, Vec::new());
    }

    fn end_session(&mut self, session: usize, reason: EndReason) {
        let id = self.sessions[session];
        let step = match reason {
            EndReason::Expired => self.driver.expire(id),
            _ => self.driver.run(Body::CloseSession(CloseSession {
                session_id: id.0,
                attachment: 0,
            })),
        };
        for at in 0..self.jobs.len() {
            if matches!(self.jobs[at].status, Status::Claimed { session, .. } if session == id) {
                self.lose(at);
            }
        }
        let why = Err(Rejection::SessionEnded(reason));
        let ended = self.waits.extract_if(.., |wait| wait.session == id);
        let ended = ended.map(|wait| (wait.place, why.clone())).collect();
        self.assert_handed_over(step.applied, ended);
        // Fire due timers now, so that they do not fire while the next session opens.
        self.pass(0);
        self.sessions[session] = self.driver.open("s", Bytes::new()).unwrap();
    }

    /// Advances time and fires the due timers in order.
    fn pass(&mut self, ms: u64) {
        let applied = self.driver.pass(ms);
        self.bucket_ms = (self.bucket_ms + ms).min(BURST_MAX * TOKEN_MS);
        let mut ended = Vec::new();
        let tokens = tokens(&applied);
        loop {
            let now = self.driver.now;
            let times = self.jobs.iter().enumerate().filter_map(|(at, job)| {
                let due = match job.status {
                    Status::Waits(0) => Some(job.expires),
                    Status::Waits(until) => Some(until.min(job.expires)),
                    Status::Claimed {
                        until, deadline, ..
                    } => until.into_iter().chain(deadline).min(),
                    Status::Dead(until) | Status::Done(until) => Some(until),
                    Status::Due(_) => None,
                };
                Some((0, due?, 0, job.number, at))
            });
            let due_by_wall_clock = self
                .jobs
                .iter()
                .enumerate()
                .filter_map(|(at, job)| match job.status {
                    Status::Due(due_ms) => Some((1, due_ms, 0, job.number, at)),
                    _ => None,
                });
            let waits = self.waits.iter().enumerate();
            let waits = waits.filter_map(|(at, it)| Some((0, it.until?, 1, it.place.revision, at)));
            // Log-time timers fire before wall-clock timers.
            let all = times
                .chain(waits)
                .chain(due_by_wall_clock)
                .chain(self.throttled_until.map(|until| (0, until, 2, 0, 0)));
            let first = all.filter(|(_, due, ..)| *due <= now).min();
            let Some((_, _, kind, _, at)) = first else {
                break;
            };
            match kind {
                0 => self.fire_timer(at),
                2 => self.throttled_until = None,
                _ => ended.push((self.waits.remove(at).place, Ok(Vec::new()))),
            }
            ended.extend(self.hand_over(&tokens));
        }
        assert_eq!(reported(applied), sorted(ended));
    }

    fn fire_timer(&mut self, at: usize) {
        let now = self.driver.now;
        let job = &mut self.jobs[at];
        match job.status {
            Status::Waits(_) if job.expires <= now => self.die(at),
            Status::Waits(_) | Status::Due(_) => job.status = Status::Waits(0),
            Status::Claimed {
                until,
                deadline: Some(deadline),
                ..
            } if until.is_none_or(|it| deadline <= it) => self.fail(at, None),
            Status::Claimed { .. } => self.lose(at),
            Status::Dead(_) | Status::Done(_) => drop(self.jobs.remove(at)),
        }
    }

    /// Delivers ready jobs to waiters, using the claim tokens that the real machine chose.
    fn hand_over(&mut self, tokens: &BTreeMap<WaiterId, u64>) -> Ended {
        let mut ended = Vec::new();
        for queue in QUEUES {
            while self.allowed(queue).0 > 0
                && (self.throttled_until.is_none() || !self.is_limited(queue))
                && let Some(at) = self.waits.iter().position(|wait| {
                    wait.queue == queue && !self.ready(queue, wait.session).is_empty()
                })
            {
                if self.allowed(queue).1 == 0 {
                    self.throttled_until = Some(self.driver.now + TOKEN_MS - self.bucket_ms);
                    break;
                }
                let wait = self.waits.remove(at);
                let token = tokens.get(&wait.place).copied().unwrap_or_default();
                let how = (wait.max, wait.timeout_ms);
                let numbers = self.claim(queue, how, wait.session, token);
                ended.push((wait.place, Ok(numbers)));
            }
        }
        ended
    }

    fn assert_handed_over(&mut self, applied: Applied<Coordinator>, mut ended: Ended) {
        ended.extend(self.hand_over(&tokens(&applied)));
        assert_eq!(reported(applied), sorted(ended));
    }

    fn schemas(&self, queue: &str, new: &[JobSpec]) -> Vec<NewJob> {
        let now = self.driver.now;
        new.iter().map(|new| schema(queue, *new, now)).collect()
    }

    fn run(
        &mut self,
        session: usize,
        command: Command,
    ) -> (Outcome<AnswerBody<Coordinator>>, Applied<Coordinator>) {
        self.requests += 1;
        let command = QueueCommand {
            session_id: self.sessions[session].0,
            request: Some(Request {
                number: self.requests,
                acknowledged: self.requests - 1,
                ..Request::default()
            }),
            command: Some(command),
        };
        let step = self.driver.run(coordinator::command(command));
        (step.outcome.map(|it| it.body), step.applied)
    }
}

impl Job {
    fn is_dead(&self) -> bool {
        matches!(self.status, Status::Dead(_))
    }

    fn is_done(&self) -> bool {
        matches!(self.status, Status::Done(_))
    }

    fn is_claimed(&self) -> bool {
        matches!(self.status, Status::Claimed { .. })
    }
}

fn result(number: JobNumber) -> Bytes {
    number.to_string().into()
}

fn schema(queue: &str, new: JobSpec, now: u64) -> NewJob {
    let name = |number| match number {
        0 => String::new(),
        number => format!("{number}"),
    };
    NewJob {
        queue: queue.to_owned(),
        body: "work".into(),
        headers: Vec::new(),
        priority: new.priority,
        delay_ms: if new.has_due_time { 0 } else { new.delay_ms },
        due_ms: if new.has_due_time && new.delay_ms != 0 {
            EPOCH_MS + now + new.delay_ms
        } else {
            0
        },
        group: name(new.group),
        key: name(new.key),
        key_kept_ms: if new.keeps_key { KEY_KEPT_MS } else { 0 },
        ..NewJob::default()
    }
}

fn done(outcome: Outcome<AnswerBody<Coordinator>>) -> QueueResult {
    match outcome {
        Outcome::Done(AnswerBody::Machine(result)) => numbers(result),
        other => panic!("{other:?}"),
    }
}

fn numbers(result: Result<coordinator::Reply, coordinator::Rejection>) -> QueueResult {
    match result {
        Ok(coordinator::Reply::Queue(Reply::Numbers(numbers))) => {
            Ok([numbers.all, numbers.known].concat())
        }
        Ok(coordinator::Reply::Queue(Reply::Finished(stale))) => {
            Ok(stale.iter().map(|claim| claim.number).collect())
        }
        Ok(coordinator::Reply::Queue(Reply::Stepped {
            changed,
            after,
            up_to,
        })) => {
            assert_eq!(after, up_to);
            Ok(vec![changed as u64])
        }
        Ok(coordinator::Reply::Queue(Reply::Taken(taken))) => {
            Ok(taken.iter().map(|taken| taken.number).collect())
        }
        Err(coordinator::Rejection::Queue(why)) => Err(why),
        other => panic!("no answer of a queue: {other:?}"),
    }
}

fn tokens(applied: &Applied<Coordinator>) -> BTreeMap<WaiterId, u64> {
    let token = |end: &conclave_core::state::Resolved<Coordinator>| match &end.result {
        Ok(coordinator::Reply::Queue(Reply::Taken(taken))) => {
            Some((end.place.clone(), taken.first()?.token))
        }
        _ => None,
    };
    applied.resolved.iter().filter_map(token).collect()
}

fn reported(applied: Applied<Coordinator>) -> Ended {
    let resolved = applied.resolved.into_iter();
    sorted(
        resolved
            .map(|end| (end.place, numbers(end.result)))
            .collect(),
    )
}

fn sorted(mut ended: Ended) -> Ended {
    ended.sort_by(|(one, _), (other, _)| one.cmp(other));
    ended
}

fn new_job() -> impl Strategy<Value = JobSpec> {
    let delay_ms = prop_oneof![3 => Just(0), 1 => 1..9_u64];
    let label = || prop_oneof![2 => Just(0), 1 => 1..3_u8];
    let flags = any::<(bool, bool)>();
    let all = (-1..2_i32, delay_ms, label(), label(), flags);
    all.prop_map(
        |(priority, delay_ms, group, key, (keeps_key, has_due_time))| JobSpec {
            priority,
            delay_ms,
            group,
            key,
            keeps_key,
            has_due_time,
        },
    )
}

fn action() -> impl Strategy<Value = Action> {
    let wait_ms = prop_oneof![Just(None), Just(Some(0)), (1..30_u64).prop_map(Some)];
    let timeout_ms = prop_oneof![Just(0), 1..20_u64];
    let end = prop_oneof![
        4 => Just(End::Done),
        2 => prop::option::of(0..9_u64).prop_map(End::Failed),
        1 => Just(End::FailedPermanently),
        1 => (0..20_u64).prop_map(End::Extended),
        1 => Just(End::Released),
        1 => (0..9_u64).prop_map(End::Snoozed),
    ];
    let then = prop_oneof![2 => Just(Vec::new()), 1 => prop::collection::vec(new_job(), 1..3)];
    let reason = prop_oneof![Just(EndReason::Closed), Just(EndReason::Expired)];
    prop_oneof![
        6 => prop::collection::vec(new_job(), 1..4).prop_map(Action::Put),
        6 => (1..4_usize, wait_ms, timeout_ms).prop_map(|(max, wait_ms, timeout_ms)| {
            Action::Take { max, wait_ms, timeout_ms }
        }),
        6 => (0..4_usize, end, then).prop_map(|(back, end, then)| {
            Action::Finish { back, end, then }
        }),
        1 => any::<bool>().prop_map(Action::Pause),
        2 => (1..12_u64, 0..5_u64, any::<bool>()).prop_map(|(number, delay_ms, claimed)| {
            Action::Reschedule { number, delay_ms, claimed }
        }),
        1 => Just(Action::Redrive),
        1 => (1..12_u64, any::<bool>()).prop_map(|(number, claimed)| Action::Delete(number, claimed)),
        1 => any::<(bool, bool)>().prop_map(|(dead_only, whole)| Action::Purge { dead_only, whole }),
        1 => reason.prop_map(Action::End),
        3 => (0..15_u64).prop_map(Action::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn queues_match_a_model_with_a_list_of_jobs(
        version in prop::sample::select(vec![4, 5, 6, 7, 8, 8]),
        actions in prop::collection::vec(
            (prop::sample::select(QUEUES.to_vec()), 0..SESSIONS, action()),
            1..80,
        ),
    ) {
        let mut world = World::new(version);
        for (queue, session, action) in &actions {
            world.step(queue, *session, action);
        }
    }

    #[test]
    fn suspects_match_the_model(
        jobs in prop::collection::vec(new_job(), JOBS_MAX),
        actions in prop::collection::vec((0..SESSIONS, action()), 1..40),
    ) {
        let (mut world, queue) = (World::new(8), QUEUES[0]);
        world.step(queue, 0, &Action::Put(jobs));
        for _ in 0..2 {
            world.take(queue, 0, (JOBS_MAX, Some(0), 0));
            world.end_session(0, EndReason::Expired);
        }
        world.pass(5 * BACKOFF_MS);
        for (session, action) in &actions {
            world.step(queue, *session, action);
        }
    }
}
