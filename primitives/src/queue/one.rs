//! The index over the jobs of one queue.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use conclave_core::{
    ids::{LogTime, Revision},
    limits, planted,
};
use conclave_proto::internal::{Queue, QueuePolicy};

use super::{
    index::JobNumber,
    status::{Counts, Stage, Status},
};

/// How many priorities are examined to find a queue's oldest ready job.
const PRIORITIES_SCANNED_MAX: usize = 64;

/// The index entry of a job.
#[derive(Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) queue: Arc<str>,
    pub(super) priority: i32,
    pub(super) status: Status,
    /// `None` for most jobs.
    pub(super) extras: Option<Box<Extras>>,
}

/// Rarely used job fields. Empty or 0 means unset.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Extras {
    pub(super) group: String,
    pub(super) key: String,
    /// The job dies if it is still waiting at this log time.
    pub(super) expires: LogTime,
    pub(super) failures: u32,
    pub(super) deaths: u32,
}

impl Entry {
    pub(super) fn key(&self) -> &str {
        self.extras.as_ref().map_or("", |extras| &extras.key)
    }

    fn group(&self) -> &str {
        self.extras.as_ref().map_or("", |extras| &extras.group)
    }

    /// When the job dies if it is still waiting; 0 means never.
    pub(super) fn expires(&self) -> LogTime {
        self.extras.as_ref().map_or(0, |extras| extras.expires)
    }

    pub(super) fn failures_and_deaths(&self) -> (u64, u64) {
        let extras = self.extras.as_ref();
        extras.map_or((0, 0), |it| (it.failures.into(), it.deaths.into()))
    }

    /// When the job's status next changes by timer.
    pub(super) fn due(&self) -> Option<LogTime> {
        let expires = match self.status.is_waiting() {
            true => Some(self.expires()).filter(|expires| *expires != 0),
            false => None,
        };
        self.status.end().into_iter().chain(expires).min()
    }
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct QueueIndex {
    /// `None` if the queue was never configured.
    pub(super) settings: Option<Queue>,
    jobs: BTreeSet<JobNumber>,
    ready: BTreeSet<(Reverse<i32>, JobNumber)>,
    groups: BTreeMap<String, Group>,
    /// Jobs by key, excluding dead jobs.
    keys: BTreeMap<String, JobNumber>,
    /// The jobs of each [`Stage`].
    stages: [BTreeSet<JobNumber>; 4],
    /// The waits that can get jobs.
    pub(super) waits: BTreeSet<Revision>,
    parked: BTreeSet<Revision>,
    counts: Counts,
    /// The total size of the job records.
    pub(super) bytes: u64,
    /// Whether the queue is throttled until a later entry.
    pub(super) rests: bool,
    /// The last result of `is_matched`, and so whether the queue is in `Index::matched`.
    pub(super) was_matched: bool,
    /// Sums over the current jobs.
    pub(super) failures: u64,
    pub(super) deaths: u64,
    /// When the totals record last changed, if there is one.
    pub(super) totals_revision: Option<Revision>,
}

/// The live jobs of a group in FIFO order, with their priority if they are ready.
#[derive(Debug, Default, PartialEq)]
struct Group {
    members: BTreeMap<JobNumber, Option<i32>>,
    claimed: usize,
}

impl Group {
    /// The first job, if it is ready and no other job of the group is claimed.
    fn head(&self) -> Option<(Reverse<i32>, JobNumber)> {
        let (number, ready) = self.members.first_key_value()?;
        let priority = ready.filter(|_| self.claimed == 0)?;
        Some((Reverse(priority), *number))
    }
}

impl QueueIndex {
    pub(super) fn insert(&mut self, number: JobNumber, entry: &Entry) {
        *self.counts.of(entry.status) += 1;
        self.jobs.insert(number);
        let (failures, deaths) = entry.failures_and_deaths();
        self.failures += failures;
        self.deaths += deaths;
        if let Some(stage) = entry.status.stage() {
            self.stages[stage as usize].insert(number);
        }
        if entry.status.is_dead() {
            return;
        }
        let forgets_keys = planted!(ForgetTheKeysOfJobs);
        if !entry.key().is_empty() && !forgets_keys {
            self.keys.insert(entry.key().to_owned(), number);
        }
        if !entry.status.is_live() {
            return;
        }
        let ready = (entry.status == Status::Ready).then_some(entry.priority);
        if entry.status.is_claimed() && planted!(PassOverAClaimedJob) {
            return;
        }
        if !entry.group().is_empty() {
            self.change_group(entry.group(), |group| {
                group.members.insert(number, ready);
                group.claimed += usize::from(entry.status.is_claimed());
            });
        } else if let Some(priority) = ready {
            self.ready.insert((Reverse(priority), number));
        }
    }

    pub(super) fn remove(&mut self, number: JobNumber, entry: &Entry) {
        *self.counts.of(entry.status) -= 1;
        self.jobs.remove(&number);
        let (failures, deaths) = entry.failures_and_deaths();
        self.failures -= failures;
        self.deaths -= deaths;
        if let Some(stage) = entry.status.stage() {
            self.stages[stage as usize].remove(&number);
        }
        if entry.status.is_dead() {
            return;
        }
        if self.keys.get(entry.key()) == Some(&number) {
            self.keys.remove(entry.key());
        }
        if entry.group().is_empty() {
            self.ready.remove(&(Reverse(entry.priority), number));
        } else if entry.status.is_live() {
            self.change_group(entry.group(), |group| {
                if group.members.remove(&number).is_some() {
                    group.claimed -= usize::from(entry.status.is_claimed());
                }
            });
        }
    }

    /// Modifies a group, keeping only its head among the queue's ready jobs.
    fn change_group(&mut self, name: &str, change: impl FnOnce(&mut Group)) {
        if !self.groups.contains_key(name) {
            self.groups.insert(name.to_owned(), Group::default());
        }
        let group = self.groups.get_mut(name).expect("just inserted");
        let before = group.head();
        change(group);
        let after = group.head();
        if group.members.is_empty() {
            self.groups.remove(name);
        }
        if let Some(before) = before {
            self.ready.remove(&before);
        }
        self.ready.extend(after);
    }

    pub(super) fn set_wait(&mut self, wait: Revision, is_parked: bool) {
        self.remove_wait(wait);
        match is_parked {
            true => self.parked.insert(wait),
            false => self.waits.insert(wait),
        };
    }

    pub(super) fn remove_wait(&mut self, wait: Revision) {
        self.waits.remove(&wait);
        self.parked.remove(&wait);
    }

    /// Whether the queue must hand out jobs now.
    pub(super) fn is_matched(&self) -> bool {
        !self.rests && self.has_deliverable_jobs()
    }

    /// Whether there are ready jobs for waiting requests.
    pub(super) fn has_deliverable_jobs(&self) -> bool {
        !self.ready.is_empty()
            && !self.waits.is_empty()
            && !self.is_paused()
            && self.free_claims() > 0
    }

    /// How many more claims the concurrency limit allows.
    pub(super) fn free_claims(&self) -> usize {
        let max = self.policy().concurrency_max() as usize;
        let max = max * (1 + usize::from(planted!(DoubleTheConcurrency)));
        match max {
            0 => usize::MAX,
            max => max.saturating_sub(self.counts.claimed),
        }
    }

    pub(super) fn policy(&self) -> QueuePolicy {
        let policy = self.settings.as_ref().and_then(|settings| settings.policy);
        policy.unwrap_or_default()
    }

    /// When the totals last changed, if nothing else is left of the queue.
    pub(super) fn idle_since(&self) -> Option<Revision> {
        self.totals_revision.filter(|_| self.is_unused())
    }

    pub(super) fn is_unused(&self) -> bool {
        self.settings.is_none() && self.jobs.is_empty() && self.all_waits() == 0 && !self.rests
    }

    pub(super) fn is_paused(&self) -> bool {
        self.settings.is_some_and(|settings| settings.paused())
    }

    /// The jobs that can be claimed now, in order.
    pub(super) fn ready(&self) -> impl Iterator<Item = JobNumber> {
        self.ready.iter().map(|(_, number)| *number)
    }

    pub(super) fn with_key(&self, key: &str) -> Option<JobNumber> {
        self.keys.get(key).copied()
    }

    pub(super) fn counts(&self) -> Counts {
        let ready = self.ready.len();
        Counts {
            ready,
            blocked: self.counts.ready.saturating_sub(ready),
            ..self.counts
        }
    }

    /// Whether a ready job can be claimed, rather than being blocked by its group.
    pub(super) fn is_next(&self, number: JobNumber, priority: i32) -> bool {
        self.ready.contains(&(Reverse(priority), number))
    }

    /// The number of jobs of any status.
    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Whether the queue has the maximum number of waiting requests.
    pub(super) fn is_crowded(&self) -> bool {
        self.all_waits() >= limits::QUEUE_WAITS_MAX
    }

    fn all_waits(&self) -> usize {
        self.waits.len() + self.parked.len()
    }

    /// All jobs, or only those of one stage, after a number and in order.
    pub(super) fn jobs_after(
        &self,
        number: JobNumber,
        stage: Option<Stage>,
    ) -> impl Iterator<Item = JobNumber> {
        let jobs = stage.map_or(&self.jobs, |stage| &self.stages[stage as usize]);
        let behind = (Bound::Excluded(number), Bound::Unbounded);
        jobs.range(behind).copied()
    }

    /// The oldest ready job among the highest priorities.
    pub(super) fn oldest_ready(&self) -> Option<JobNumber> {
        let mut first = self.ready.first().copied();
        let mut oldest = None;
        for _ in 0..PRIORITIES_SCANNED_MAX {
            let Some((Reverse(priority), number)) = first else {
                break;
            };
            oldest = Some(oldest.map_or(number, |oldest: JobNumber| oldest.min(number)));
            let behind = (Reverse(priority), JobNumber::MAX);
            first = self.ready.range(behind..).next().copied();
        }
        oldest
    }
}
