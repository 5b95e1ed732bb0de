//! A naive model of one ordered queue: a list of jobs, in which a held job names the batches that
//! it awaits, and one counter for all moments that decide turns.

use std::{cmp::Reverse, collections::BTreeMap};

use conclave_core::limits::BATCH_REMEMBERED_MS;
use conclave_primitives::queue::JobNumber;
use conclave_proto::internal::{BatchCounts, JobClaim, NewJob};

use super::groups::Groups;

pub(super) const ATTEMPTS_MAX: u32 = 2;
pub(super) const SNOOZE_MS: u64 = 1_030;
/// The TTL of the worker's session, and so how long a cancelled claim keeps its place.
pub(super) const STOPPING_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) halts: bool,
    pub(super) concurrency: u32,
    pub(super) is_unordered: bool,
    /// 0 means no limit.
    pub(super) waiting_ms_max: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Ack,
    Fail,
    Bury,
    Release,
    SnoozeGroup,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Status {
    Waiting,
    Claimed { claim: JobClaim, is_replaced: bool },
    Dead,
}

#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) number: JobNumber,
    /// `after` has only the batches that it still awaits.
    pub(super) new: NewJob,
    pub(super) status: Status,
    pub(super) attempts: u32,
    pub(super) awaited: BTreeMap<String, BatchCounts>,
    pub(super) enqueued_ms: u64,
    /// Those of its queue when it was enqueued.
    settings: Settings,
    halts_by_default: bool,
    /// The moment of its put, or of its last replacement during a claim.
    since: u64,
    due_ms: u64,
    expires_ms: u64,
    /// All batches that it has awaited.
    held_for: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Batch {
    /// The members that have left it.
    left: BatchCounts,
    was_awaited: bool,
    /// The moment of the last put that awaited it.
    awaited_at: u64,
    /// Once it has finished: the last time at which it is remembered.
    until_ms: Option<u64>,
}

/// A cancelled claim that keeps its place in a group.
#[derive(Clone, Debug)]
pub(super) struct Stopping {
    pub(super) claim: JobClaim,
    group: String,
    settings: Settings,
    until_ms: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Model {
    pub(super) jobs: Vec<Job>,
    pub(super) settings: Settings,
    pub(super) is_fair: bool,
    /// Whether the rules of apply version 11 hold.
    pub(super) is_strict: bool,
    /// Whether the queue ever sets `halt_on_dead`.
    pub(super) sets_halt: bool,
    pub(super) stopping: Vec<Stopping>,
    /// The moment of the latest put.
    put_at: u64,
    pub(super) now_ms: u64,
    pub(super) groups: Groups,
    newest: JobNumber,
    moment: u64,
    /// The moment of each group's last claim.
    turns: BTreeMap<String, u64>,
    batches: BTreeMap<String, Batch>,
}

impl Job {
    pub(super) fn claim(&self) -> Option<JobClaim> {
        match self.status {
            Status::Claimed { claim, .. } => Some(claim),
            _ => None,
        }
    }

    pub(super) fn is_halting(&self) -> bool {
        let halts = self.settings.halts || self.halts_by_default;
        self.status == Status::Dead && halts && !self.new.group.is_empty()
    }

    /// Whether it has a place in its group.
    fn counts(&self) -> bool {
        self.status != Status::Dead || self.is_halting()
    }

    /// Whether it can do the work of a new job with its key.
    fn stands_in_for(&self, new: &NewJob, unfinished: &[String]) -> bool {
        let mut awaited = new.after.iter().filter(|it| unfinished.contains(it));
        if new.replace {
            new.group == self.new.group
        } else {
            self.status != Status::Dead && awaited.all(|it| self.new.after.contains(it))
        }
    }

    fn restart(&mut self) {
        (self.status, self.attempts) = (Status::Waiting, 0);
    }

    fn own_rank(&self) -> (Reverse<i32>, u64, JobNumber) {
        (Reverse(self.new.priority), self.since, self.number)
    }
}

impl Model {
    pub(super) fn new(settings: Settings, is_fair: bool) -> Self {
        Self {
            jobs: Vec::new(),
            settings,
            is_fair,
            is_strict: false,
            sets_halt: true,
            stopping: Vec::new(),
            put_at: 0,
            now_ms: 0,
            groups: Groups::default(),
            newest: 0,
            moment: 0,
            turns: BTreeMap::new(),
            batches: BTreeMap::new(),
        }
    }

    pub(super) fn is_due(&self, job: &Job) -> bool {
        job.status == Status::Waiting && job.due_ms <= self.now_ms
    }

    pub(super) fn may_start(&self, job: &Job) -> bool {
        self.is_ready(job) && self.groups.has_token(&job.new.group)
    }

    /// Whether it waits at most for its group's rate.
    pub(super) fn is_ready(&self, job: &Job) -> bool {
        self.is_first(job) && !self.groups.get(&job.new.group).is_paused()
    }

    /// Whether no other job holds it back.
    pub(super) fn is_first(&self, job: &Job) -> bool {
        let is_peer = |it: &&Job| !job.new.group.is_empty() && it.new.group == job.new.group;
        let peers = self.jobs.iter().filter(is_peer).filter(|it| it.counts());
        let (claimed, waiting): (Vec<_>, Vec<_>) = peers.partition(|it| it.claim().is_some());
        let is_in_turn = |job: &Job| {
            let is_earlier = |it: &&Job| !it.settings.is_unordered && it.number < job.number;
            self.is_due(job) && (job.settings.is_unordered || !waiting.iter().any(is_earlier))
        };
        let is_ahead = |it: &&Job| is_in_turn(it) && it.own_rank() < job.own_rank();
        let own = self.groups.get(&job.new.group).own_concurrency;
        let stopping = self.stopping.iter().filter(|it| it.group == job.new.group);
        let running = claimed.iter().map(|it| it.settings);
        let running = Vec::from_iter(running.chain(stopping.map(|it| it.settings)));
        let has_room = if own == 0 || job.settings.halts {
            running.len() < job.settings.concurrency as usize
                && running.iter().all(|it| it.concurrency > 1)
        } else {
            running.len() < own as usize && running.iter().all(|it| !it.halts)
        };
        is_in_turn(job) && job.new.after.is_empty() && !waiting.iter().any(is_ahead) && has_room
    }

    /// Whether the exception to the order of deletes may apply.
    pub(super) fn has_no_safe_order(&self) -> bool {
        let has_own = |job: &Job| self.groups.get(&job.new.group).own_concurrency != 0;
        let grouped = || self.jobs.iter().filter(|it| !it.new.group.is_empty());
        grouped().filter(|it| it.settings.is_unordered).any(|job| {
            let mut peers = grouped().filter(|it| it.new.group == job.new.group);
            let limit = |job: &Job| (job.settings.concurrency, job.settings.halts && has_own(job));
            peers.any(|it| limit(it) != limit(job))
        })
    }

    pub(super) fn next(&self) -> Option<JobNumber> {
        let rank = |job: &&Job| {
            let (priority, since, number) = job.own_rank();
            let turn = self.turns.get(&job.new.group).copied();
            (priority, since.max(turn.unwrap_or(0)), number)
        };
        let startable = self.jobs.iter().filter(|job| self.may_start(job));
        startable.min_by_key(rank).map(|job| job.number)
    }

    fn position(&self, number: JobNumber) -> usize {
        self.jobs.iter().position(|it| it.number == number).unwrap()
    }

    pub(super) fn claim(&mut self, claim: JobClaim) -> &Job {
        let at = self.position(claim.number);
        let (job, is_replaced) = (&mut self.jobs[at], false);
        job.attempts += 1;
        job.status = Status::Claimed { claim, is_replaced };
        self.moment += 1;
        self.groups.spend(&job.new.group);
        if self.is_fair && !job.new.group.is_empty() {
            self.turns.insert(job.new.group.clone(), self.moment);
        }
        job
    }

    fn holder(&self, key: &str) -> Option<usize> {
        let keeps_key = |job: &Job| job.counts() || job.new.replace;
        let holds = |job: &Job| !key.is_empty() && job.new.key == key && keeps_key(job);
        self.jobs.iter().position(holds)
    }

    /// When a job with this delay is due, and when it expires.
    fn times(&self, delay_ms: u64) -> (u64, u64) {
        let due_ms = self.now_ms + delay_ms;
        match self.settings.waiting_ms_max {
            0 => (due_ms, u64::MAX),
            max => (due_ms, due_ms + max),
        }
    }

    /// Enqueues the jobs of one command; `None` if it must be rejected.
    pub(super) fn put(&mut self, jobs: &[NewJob]) -> Option<Vec<JobNumber>> {
        self.moment += 1;
        let start = self.moment;
        self.put_at = start;
        for new in jobs.iter().filter(|it| !it.batch.is_empty()) {
            let batch = self.batches.entry(new.batch.clone()).or_default();
            if batch.until_ms.take().is_some() && batch.was_awaited {
                *batch = Batch::default();
            }
        }
        let members = self.jobs.iter().map(|it| &it.new).chain(jobs);
        let unfinished = Vec::from_iter(members.map(|it| it.batch.clone()));
        let numbers = jobs.iter().map(|new| match self.holder(&new.key) {
            Some(at) if self.is_strict && !self.jobs[at].stands_in_for(new, &unfinished) => None,
            Some(at) if new.replace => Some(self.replace(at, new, start)),
            Some(at) => Some(self.jobs[at].number),
            None => self.add(new.clone(), &unfinished),
        });
        numbers.collect()
    }

    fn halts_by_default(&self, new: &NewJob) -> bool {
        let Settings {
            concurrency,
            is_unordered,
            waiting_ms_max,
            ..
        } = self.settings;
        let has_tenants = self.is_fair
            || self.groups.rate.is_some()
            || self.groups.get(&new.group).own_concurrency != 0;
        let is_excluded = concurrency > 1 || is_unordered || waiting_ms_max != 0;
        !(self.sets_halt || has_tenants || is_excluded) && new.batch.is_empty()
    }

    fn add(&mut self, mut new: NewJob, unfinished: &[String]) -> Option<JobNumber> {
        let is_meant = |it: &Batch| {
            let is_over = it.was_awaited && it.until_ms.is_some() && it.awaited_at != self.put_at;
            new.reject_unknown_batches || !is_over
        };
        let is_known = |name: &String| {
            unfinished.contains(name)
                || self.is_strict && self.batches.get(name).is_some_and(is_meant)
        };
        if new.reject_unknown_batches && !new.after.iter().all(is_known) {
            return None;
        }
        new.after = Vec::from_iter(new.after.iter().filter(|it| is_known(it)).cloned());
        for name in &new.after {
            let batch = self.batches.get_mut(name).unwrap();
            (batch.was_awaited, batch.awaited_at) = (true, self.put_at);
        }
        self.newest += 1;
        self.moment += 1;
        let (due_ms, expires_ms) = self.times(new.delay_ms);
        self.jobs.push(Job {
            number: self.newest,
            halts_by_default: self.halts_by_default(&new),
            held_for: new.after.clone(),
            new,
            status: Status::Waiting,
            attempts: 0,
            awaited: BTreeMap::new(),
            enqueued_ms: self.now_ms,
            settings: self.settings,
            since: self.moment,
            due_ms,
            expires_ms,
        });
        Some(self.newest)
    }

    fn replace(&mut self, at: usize, new: &NewJob, moment: u64) -> JobNumber {
        let (times, job) = (self.times(new.delay_ms), &mut self.jobs[at]);
        (job.new.body, job.new.attempts_max) = (new.body.clone(), new.attempts_max);
        (job.due_ms, job.expires_ms) = times;
        job.new.replace = true;
        match &mut job.status {
            Status::Claimed { is_replaced, .. } => {
                (*is_replaced, job.since, job.expires_ms) = (true, moment, u64::MAX);
            }
            _ => job.restart(),
        }
        job.number
    }

    pub(super) fn end(&mut self, number: JobNumber, end: End) {
        let at = self.position(number);
        let job = &mut self.jobs[at];
        let max = match job.new.attempts_max {
            0 => ATTEMPTS_MAX,
            max => max,
        };
        let is_replaced = matches!(job.status, Status::Claimed { is_replaced, .. } if is_replaced);
        if matches!(end, End::SnoozeGroup) && !job.new.group.is_empty() {
            self.groups.pause(&job.new.group, SNOOZE_MS);
            if job.settings.is_unordered {
                // The moment at which the jobs of the same command are enqueued.
                job.since = self.moment + 1;
            }
        } else if matches!(end, End::SnoozeGroup) && !is_replaced {
            job.due_ms = self.now_ms + SNOOZE_MS;
        }
        match end {
            _ if is_replaced => job.restart(),
            End::Ack => self.remove(number).done += 1,
            End::Fail if job.attempts < max => job.status = Status::Waiting,
            End::Fail | End::Bury => job.status = Status::Dead,
            End::Release | End::SnoozeGroup => {
                (job.status, job.attempts) = (Status::Waiting, job.attempts - 1)
            }
        }
    }

    pub(super) fn cancel(&mut self, number: JobNumber) {
        let job = &self.jobs[self.position(number)];
        let lacked_inputs = job.attempts == 0 && job.awaited.values().any(|it| it.is_incomplete);
        let is_incomplete = self.is_strict && (job.status != Status::Dead || lacked_inputs);
        if let Some(claim) = job
            .claim()
            .filter(|_| self.is_strict && !job.new.group.is_empty())
        {
            self.stopping.push(Stopping {
                claim,
                group: job.new.group.clone(),
                settings: job.settings,
                until_ms: self.now_ms + STOPPING_MS,
            });
        }
        let counts = self.remove(number);
        counts.cancelled += 1;
        counts.is_incomplete |= is_incomplete;
    }

    /// Returns the counts of the job's batch.
    fn remove(&mut self, number: JobNumber) -> &mut BatchCounts {
        let job = self.jobs.remove(self.position(number));
        &mut self.batches.entry(job.new.batch).or_default().left
    }

    pub(super) fn redrive(&mut self) {
        let times = self.times(0);
        for at in 0..self.jobs.len() {
            let (holder, job) = (self.holder(&self.jobs[at].new.key), &mut self.jobs[at]);
            if job.status == Status::Dead && holder.is_none_or(|it| it == at) {
                job.restart();
                (job.due_ms, job.expires_ms) = times;
            }
        }
    }

    /// Ends a command, and lets time pass.
    pub(super) fn pass(&mut self, ms: u64) {
        self.release();
        self.now_ms += ms;
        self.groups.pass(ms);
        self.stopping.retain(|it| self.now_ms <= it.until_ms);
        for job in &mut self.jobs {
            if job.status == Status::Waiting
                && job.held_for.is_empty()
                && job.expires_ms < self.now_ms
            {
                job.status = Status::Dead;
            }
        }
        self.release();
        self.batches
            .retain(|_, it| it.until_ms.is_none_or(|until_ms| self.now_ms <= until_ms));
    }

    fn release(&mut self) {
        let before = self.jobs.clone();
        let members = |name: &str| Vec::from_iter(before.iter().filter(|it| it.new.batch == name));
        let mut has_died = false;
        for job in self.jobs.iter_mut().filter(|it| !it.new.after.is_empty()) {
            for name in job.new.after.clone() {
                let members = members(&name);
                let is_over = |it: &&Job| job.new.even_if_failed && it.status == Status::Dead;
                if members.iter().all(is_over) {
                    let left = self.batches[&name].left;
                    let dead = members.len() as u64;
                    job.new.after.retain(|it| *it != name);
                    job.awaited.insert(name, BatchCounts { dead, ..left });
                }
            }
            let lacks_inputs = job.awaited.values().any(|it| it.is_incomplete);
            if job.new.after.is_empty() && lacks_inputs && !job.new.even_if_failed {
                (job.status, has_died) = (Status::Dead, true);
            }
        }
        self.batches.retain(|name, batch| {
            if members(name).is_empty() {
                batch
                    .until_ms
                    .get_or_insert(self.now_ms + BATCH_REMEMBERED_MS);
            }
            self.is_strict || batch.until_ms.is_none()
        });
        if has_died {
            self.release();
        }
    }

    /// Whether some jobs wait for each other.
    pub(super) fn has_cycle(&self) -> bool {
        let mut rest = self.clone();
        while let Some(at) = rest.jobs.iter().position(|it| it.new.after.is_empty()) {
            rest.jobs.remove(at);
            rest.release();
        }
        !rest.jobs.is_empty()
    }
}
