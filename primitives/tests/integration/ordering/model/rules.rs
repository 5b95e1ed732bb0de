//! A naive model of one ordered queue: a list of jobs, in which a held job names the batches that
//! it awaits, and one counter for all moments that decide turns.

use std::{cmp::Reverse, collections::BTreeMap};

use conclave_primitives::queue::JobNumber;
use conclave_proto::internal::{BatchCounts, JobClaim, NewJob};

use super::groups::Groups;

pub(super) const ATTEMPTS_MAX: u32 = 2;
pub(super) const SNOOZE_MS: u64 = 1_030;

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
    /// The moment of its put, or of its last replacement during a claim.
    since: u64,
    due_ms: u64,
    expires_ms: u64,
    was_held: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Model {
    pub(super) jobs: Vec<Job>,
    pub(super) settings: Settings,
    pub(super) is_fair: bool,
    pub(super) now_ms: u64,
    pub(super) groups: Groups,
    newest: JobNumber,
    moment: u64,
    /// The moment of each group's last claim.
    turns: BTreeMap<String, u64>,
    /// The members that have left each unfinished batch.
    left: BTreeMap<String, BatchCounts>,
}

impl Job {
    pub(super) fn claim(&self) -> Option<JobClaim> {
        match self.status {
            Status::Claimed { claim, .. } => Some(claim),
            _ => None,
        }
    }

    pub(super) fn is_halting(&self) -> bool {
        self.status == Status::Dead && self.settings.halts && !self.new.group.is_empty()
    }

    /// Whether it has a place in its group.
    fn counts(&self) -> bool {
        self.status != Status::Dead || self.is_halting()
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
            now_ms: 0,
            groups: Groups::default(),
            newest: 0,
            moment: 0,
            turns: BTreeMap::new(),
            left: BTreeMap::new(),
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
        let has_room = if own == 0 || job.settings.halts {
            claimed.len() < job.settings.concurrency as usize
                && claimed.iter().all(|it| it.settings.concurrency > 1)
        } else {
            claimed.len() < own as usize && claimed.iter().all(|it| !it.settings.halts)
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

    /// Enqueues the jobs of one command.
    pub(super) fn put(&mut self, jobs: &[NewJob]) -> Vec<JobNumber> {
        self.moment += 1;
        let (start, first) = (self.moment, self.jobs.len());
        let numbers = jobs.iter().map(|new| match self.holder(&new.key) {
            Some(at) if new.replace => self.replace(at, new, start),
            Some(at) => self.jobs[at].number,
            None => self.add(new),
        });
        let numbers = numbers.collect();
        let batches = Vec::from_iter(self.jobs.iter().map(|it| it.new.batch.clone()));
        for job in &mut self.jobs[first..] {
            job.new.after.retain(|name| batches.contains(name));
            job.was_held = !job.new.after.is_empty();
        }
        numbers
    }

    fn add(&mut self, new: &NewJob) -> JobNumber {
        self.newest += 1;
        self.moment += 1;
        let (due_ms, expires_ms) = self.times(new.delay_ms);
        self.jobs.push(Job {
            number: self.newest,
            new: new.clone(),
            status: Status::Waiting,
            attempts: 0,
            awaited: BTreeMap::new(),
            enqueued_ms: self.now_ms,
            settings: self.settings,
            since: self.moment,
            due_ms,
            expires_ms,
            was_held: false,
        });
        self.newest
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
        self.remove(number).cancelled += 1;
    }

    /// Returns the counts of the job's batch.
    fn remove(&mut self, number: JobNumber) -> &mut BatchCounts {
        let job = self.jobs.remove(self.position(number));
        self.left.entry(job.new.batch).or_default()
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
        for job in &mut self.jobs {
            if job.status == Status::Waiting && !job.was_held && job.expires_ms < self.now_ms {
                job.status = Status::Dead;
            }
        }
        self.release();
    }

    fn release(&mut self) {
        let before = self.jobs.clone();
        let members = |name: &str| Vec::from_iter(before.iter().filter(|it| it.new.batch == name));
        for job in &mut self.jobs {
            for name in job.new.after.clone() {
                let members = members(&name);
                let is_over = |it: &&Job| job.new.even_if_failed && it.status == Status::Dead;
                if members.iter().all(is_over) {
                    let left = self.left.get(&name).copied().unwrap_or_default();
                    let dead = members.len() as u64;
                    job.new.after.retain(|it| *it != name);
                    job.awaited.insert(name, BatchCounts { dead, ..left });
                }
            }
        }
        self.left.retain(|name, _| !members(name).is_empty());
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
