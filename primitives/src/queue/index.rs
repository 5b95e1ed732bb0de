//! The index over queue records: the status of each job, and the waiting requests.
//!
//! Only the next job of a group is indexed as ready. So a claim costs O(log n) however many
//! jobs are queued, and a stalled group does not block others.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Bound,
    sync::Arc,
};

use conclave_core::{
    dense::DenseMap,
    ids::{LogTime, Revision},
    keyspace::{Change, KeyRange, Record},
    limits,
    machine::WaiterId,
    records::Records,
    space::Footprint,
};
use conclave_proto::internal::{Horizon, JobSchedule, Queue, QueuePolicy};

use super::{
    batch_index::Batches,
    cost,
    entry::Entry,
    group::Group,
    queue_index::QueueIndex,
    results::Results,
    status::Status,
    stored::{
        self, BATCH_ENDS, BATCHES, JOBS, QUEUES, RESULTS, SCHEDULES, STATES, THROTTLES, TOTALS,
        WAITS,
    },
};

/// A job's number, never reused within the cluster.
pub type JobNumber = u64;

pub(super) type Entries = DenseMap<(JobNumber, Entry)>;

/// A schedule with fewer known run times needs more.
pub(super) const RUN_TIMES_MIN: usize = 8;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Index {
    jobs: Entries,
    pub(super) batches: Batches,
    /// Boxed, since the nodes of a map are often half empty.
    queues: BTreeMap<Arc<str>, Box<QueueIndex>>,
    /// The sum over all queues.
    footprint: Footprint,
    /// The waits of all queues.
    waits: u64,
    timers: BTreeSet<(LogTime, Timer)>,
    wall_timers: BTreeSet<(u64, WallClockTimer)>,
    /// Queues that have both ready jobs and waiting requests. `fire` hands these jobs over right
    /// after the command, so this is empty between commands.
    matched: BTreeSet<Arc<str>>,
    /// The waits of requests without an ID, by tag.
    tagged: BTreeMap<u64, Revision>,
    /// Schedules that need more run times.
    short_schedules: BTreeSet<String>,
    /// Schedules by the last run time that they reached.
    reached: BTreeSet<(u64, String)>,
    /// Queues with only their totals left, by when those last changed.
    idle: BTreeSet<(Revision, Arc<str>)>,
    pub(super) results: Results,
}

/// The effect of a record change on waiting clients.
pub(super) enum Effect {
    WaitEnded(WaiterId),
    /// The job's claim has ended, or the job is dead or done.
    Changed(JobNumber),
    /// The job was deleted, and had this status.
    Removed(JobNumber, Status),
}

/// A log-time timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A job's current status expires.
    Job(JobNumber),
    /// A wait times out.
    Wait(Revision),
    /// A throttled queue resumes handing out jobs.
    Rest(Arc<str>),
    /// The retention of a finished job expires.
    Result(JobNumber),
}

/// A wall-clock timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WallClockTimer {
    /// A job becomes ready.
    Job(JobNumber),
    /// A schedule enqueues a job.
    Schedule(String),
}

impl Index {
    pub(super) fn rebuild(records: &Records) -> Self {
        let mut index = Self::default();
        for record in records.range(&KeyRange::prefix(JOBS)) {
            let state = records.get(&stored::state_key(stored::number(&record.key)));
            // Add the state together with the job: a dead job may have the same key as a live one.
            index.add_job(record, state);
        }
        for prefix in [
            QUEUES, WAITS, SCHEDULES, THROTTLES, TOTALS, RESULTS, BATCHES, BATCH_ENDS,
        ] {
            let range = KeyRange::prefix(prefix);
            records
                .range(&range)
                .for_each(|record| index.create(record));
        }
        index
    }

    pub(super) fn update(&mut self, change: &Change) -> Option<Effect> {
        match (&change.before, &change.after) {
            (_, Some(after)) if after.key.starts_with(STATES) => {
                return self.set_state(after);
            }
            (Some(before), Some(after)) if before.key.starts_with(JOBS) => {
                self.rewrite_job(before, after);
            }
            (Some(before), Some(after)) => {
                if before.key.starts_with(SCHEDULES) {
                    self.remove_schedule(before);
                }
                self.write(after);
            }
            (None, Some(record)) => self.create(record),
            (Some(record), None) => return self.erase(record),
            (None, None) => {}
        }
        None
    }

    fn create(&mut self, record: &Record) {
        self.waits += u64::from(record.key.starts_with(WAITS));
        self.write(record);
    }

    fn write(&mut self, record: &Record) {
        let key = &record.key;
        if key.starts_with(JOBS) {
            self.add_job(record, None);
        } else if let Some(name) = stored::name_after(TOTALS, key) {
            self.change_queue(&name, |queue| {
                queue.totals_revision = Some(record.mod_revision)
            });
        } else if key.starts_with(RESULTS) {
            self.timers.insert(result_timer(record));
            self.results.insert(record);
        } else if let Some(name) = stored::name_after(BATCHES, key) {
            self.batches
                .set_since(&name, Some(stored::batch(record).since));
        } else if key.starts_with(WAITS) {
            let wait = stored::wait(record);
            let (revision, until) = (record.create_revision, wait.wait_until_ms);
            if until != 0 {
                self.timers.insert((until, Timer::Wait(revision)));
            }
            if wait.request > limits::REQUEST_NUMBER_MAX {
                self.tagged.insert(wait.request, revision);
            }
            self.change_queue(&wait.queue, |queue| {
                queue.set_wait(revision, wait.is_parked)
            });
        } else if let Some((revision, name)) = stored::batch_end_of(key) {
            let end = stored::batch_end(record);
            self.batches.set_end(name, revision, Some(end));
        } else if let Some(name) = stored::name_after(SCHEDULES, key) {
            self.add_schedule(name, &stored::schedule(record));
        } else if let Some(name) = stored::name_after(THROTTLES, key) {
            let timer = Timer::Rest(name.as_str().into());
            self.timers.insert((stored::throttled_until(record), timer));
            self.change_queue(&name, |queue| queue.is_throttled = true);
        } else if let Some(name) = stored::name_after(QUEUES, key) {
            let settings = stored::settings(record);
            self.change_queue(&name, |queue| queue.settings = Some(settings));
        }
    }

    fn erase(&mut self, record: &Record) -> Option<Effect> {
        let key = &record.key;
        if key.starts_with(JOBS) {
            return self.remove_job(record);
        } else if key.starts_with(RESULTS) {
            self.timers.remove(&result_timer(record));
            self.results.remove(record);
        } else if let Some(name) = stored::name_after(BATCHES, key) {
            self.batches.set_since(&name, None);
        } else if let Some(name) = stored::name_after(TOTALS, key) {
            self.change_queue(&name, |queue| queue.totals_revision = None);
        } else if key.starts_with(SCHEDULES) {
            self.remove_schedule(record);
        } else if key.starts_with(WAITS) {
            let wait = stored::wait(record);
            let revision = record.create_revision;
            let timer = (wait.wait_until_ms, Timer::Wait(revision));
            self.timers.remove(&timer);
            self.tagged.remove(&wait.request);
            self.waits -= 1;
            self.change_queue(&wait.queue, |queue| queue.remove_wait(revision));
            return Some(Effect::WaitEnded(WaiterId::of(record)));
        } else if let Some(name) = stored::name_after(THROTTLES, key) {
            let timer = Timer::Rest(name.as_str().into());
            self.timers
                .remove(&(stored::throttled_until(record), timer));
            self.change_queue(&name, |queue| queue.is_throttled = false);
        } else if let Some(name) = stored::name_after(QUEUES, key) {
            self.change_queue(&name, |queue| queue.settings = None);
        } else if let Some((revision, name)) = stored::batch_end_of(key) {
            self.batches.set_end(name, revision, None);
        }
        None
    }

    fn add_job(&mut self, record: &Record, state: Option<&Record>) {
        let (number, job) = (stored::number(&record.key), stored::job(record));
        let decoded = state.map(stored::state);
        let mut entry = Entry::new(self.name_of(&job.queue), job, decoded.as_ref());
        entry.set_state_bytes(state.map_or(0, Record::bytes));
        self.link(number, entry, Some(record.value.len() as u64));
    }

    /// Accounts for a job that was replaced, or stripped down to retain its key.
    fn rewrite_job(&mut self, before: &Record, after: &Record) {
        let (number, job) = (stored::number(&after.key), stored::job(after));
        if let Some((_, mut entry)) = self.jobs.remove(&number) {
            entry.rewrite(&job);
            self.jobs.insert((number, entry));
        }
        self.change_queue(&job.queue, |queue| {
            queue.bytes += after.value.len() as u64;
            queue.bytes -= before.value.len() as u64;
        });
    }

    fn remove_job(&mut self, record: &Record) -> Option<Effect> {
        let number = stored::number(&record.key);
        let (_, entry) = self.jobs.remove(&number)?;
        self.end_timers(number, &entry);
        self.batches.remove(number, &entry);
        self.change_jobs(&entry.queue, |queue, jobs| {
            queue.dismiss(number, record.value.len() as u64);
            queue.remove(number, &entry, jobs);
        });
        Some(Effect::Removed(number, entry.status))
    }

    fn set_state(&mut self, record: &Record) -> Option<Effect> {
        let (number, state) = (stored::number(&record.key), &stored::state(record));
        let (_, mut entry) = self.jobs.remove(&number)?;
        let (before, status) = (entry.status, Status::of(state));
        self.end_timers(number, &entry);
        self.batches.remove(number, &entry);
        // Not through `change_queue`, which would remove the queue with its last job.
        let queue = self.queues.get_mut(&entry.queue);
        queue
            .expect("a job's queue is indexed")
            .remove(number, &entry, &self.jobs);
        entry.set_state(state);
        entry.set_state_bytes(record.bytes());
        self.link(number, entry, None);
        let has_ended = before.is_claimed() && !status.is_claimed() || !status.is_live();
        has_ended.then_some(Effect::Changed(number))
    }

    /// Adds a job to all indexes. A new one comes with the size of its record.
    fn link(&mut self, number: JobNumber, entry: Entry, bytes: Option<u64>) {
        self.set_timers(number, &entry);
        self.batches.insert(number, &entry);
        let name = Arc::clone(&entry.queue);
        self.jobs.insert((number, entry));
        self.change_jobs(&name, |queue, jobs| {
            let (_, entry) = jobs.get(&number).expect("just inserted");
            if let Some(bytes) = bytes {
                queue.admit(number, bytes);
            }
            queue.insert(number, entry, jobs);
        });
    }

    fn set_timers(&mut self, number: JobNumber, entry: &Entry) {
        if let Some(due) = entry.due() {
            self.timers.insert((due, Timer::Job(number)));
        }
        if let Some(due_ms) = entry.status.due_ms() {
            self.wall_timers
                .insert((due_ms, WallClockTimer::Job(number)));
        }
    }

    fn end_timers(&mut self, number: JobNumber, entry: &Entry) {
        if let Some(due) = entry.due() {
            self.timers.remove(&(due, Timer::Job(number)));
        }
        if let Some(due_ms) = entry.status.due_ms() {
            self.wall_timers
                .remove(&(due_ms, WallClockTimer::Job(number)));
        }
    }

    fn add_schedule(&mut self, name: String, schedule: &JobSchedule) {
        let (is_short, waits_for_more) = match schedule.horizon() {
            Horizon::Unknown => (true, false),
            Horizon::More => (
                schedule.dates.len() < RUN_TIMES_MIN,
                schedule.dates.len() == 1,
            ),
            Horizon::End => (false, false),
        };
        if is_short {
            self.short_schedules.insert(name.clone());
        }
        self.reached.insert((schedule.reached_ms, name.clone()));
        let next = schedule.dates.first().filter(|_| !waits_for_more);
        self.wall_timers
            .extend(next.map(|due_ms| (*due_ms, WallClockTimer::Schedule(name))));
    }

    fn remove_schedule(&mut self, record: &Record) {
        let Some(name) = stored::name_after(SCHEDULES, &record.key) else {
            return;
        };
        self.short_schedules.remove(&name);
        let schedule = stored::schedule(record);
        self.reached.remove(&(schedule.reached_ms, name.clone()));
        if let Some(due_ms) = schedule.dates.first() {
            self.wall_timers
                .remove(&(*due_ms, WallClockTimer::Schedule(name)));
        }
    }

    /// The name of a queue, shared with the index if the queue exists.
    fn name_of(&self, name: &str) -> Arc<str> {
        let known = self.queues.get_key_value(name);
        known.map_or_else(|| name.into(), |(name, _)| Arc::clone(name))
    }

    fn change_queue(&mut self, name: &str, change: impl FnOnce(&mut QueueIndex)) {
        self.change_jobs(name, |queue, _| change(queue));
    }

    /// Modifies a queue and updates `matched`. Creates the queue if needed and removes it if empty.
    fn change_jobs(&mut self, name: &str, change: impl FnOnce(&mut QueueIndex, &Entries)) {
        if !self.queues.contains_key(name) {
            self.queues.insert(name.into(), Box::default());
        }
        let queue = self.queues.get_mut(name).expect("just inserted");
        let was_idle = queue.was_idle;
        change(queue, &self.jobs);
        let now = queue.footprint();
        let (before, sum) = (
            mem::replace(&mut queue.was_footprint, now),
            &mut self.footprint,
        );
        sum.uncounted_bytes = sum.uncounted_bytes + now.uncounted_bytes - before.uncounted_bytes;
        sum.job_bytes = sum.job_bytes + now.job_bytes - before.job_bytes;
        let (is_idle, is_matched) = (queue.idle_since(), queue.is_matched());
        queue.was_idle = is_idle;
        let is_gone = queue.is_unused() && is_idle.is_none();
        if is_matched != queue.was_matched {
            queue.was_matched = is_matched;
            let name = self.name_of(name);
            match is_matched {
                true => self.matched.insert(name),
                false => self.matched.remove(&name),
            };
        }
        if was_idle != is_idle {
            let name = self.name_of(name);
            if let Some(since) = was_idle {
                self.idle.remove(&(since, Arc::clone(&name)));
            }
            self.idle.extend(is_idle.map(|since| (since, name)));
        }
        if is_gone {
            self.queues.remove(name);
        }
    }

    /// A queue with both ready jobs and waiting requests, and its oldest wait.
    pub(super) fn first_match(&self) -> Option<(&str, Revision)> {
        let name = self.matched.first()?;
        let first = self.queues.get(name)?.waits.first()?;
        Some((name, *first))
    }

    pub(super) fn first_timer(&self) -> Option<&(LogTime, Timer)> {
        self.timers.first()
    }

    pub(super) fn first_wall_timer(&self) -> Option<&(u64, WallClockTimer)> {
        self.wall_timers.first()
    }

    /// Finds the wait of a request without an ID by its tag.
    pub(super) fn tagged(&self, tag: u64) -> Option<Revision> {
        self.tagged.get(&tag).copied()
    }

    /// The schedules after this name that need more run times.
    pub(super) fn short_schedules(&self, after: &str) -> impl Iterator<Item = &str> {
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        self.short_schedules
            .range::<str, _>(behind)
            .map(String::as_str)
    }

    /// The schedules that have reached a run time after `wall_ms`.
    pub(super) fn schedules_ahead_of(&self, wall_ms: u64) -> impl Iterator<Item = &str> {
        let ahead = self
            .reached
            .range((wall_ms.saturating_add(1), String::new())..);
        ahead.map(|(_, name)| name.as_str())
    }

    /// The queues with only their totals left, least recently used first.
    pub(super) fn idle_queues(&self) -> impl ExactSizeIterator<Item = &str> {
        self.idle.iter().map(|(_, name)| &**name)
    }

    /// All queues after this name, sorted by name.
    pub(super) fn queues_after(&self, name: &str) -> impl Iterator<Item = (&str, &QueueIndex)> {
        let behind = (Bound::Excluded(name), Bound::Unbounded);
        let behind = self.queues.range::<str, _>(behind);
        behind.map(|(name, queue)| (&**name, &**queue))
    }

    pub(super) fn queue(&self, name: &str) -> Option<&QueueIndex> {
        self.queues.get(name).map(Box::as_ref)
    }

    pub(super) fn footprint(&self) -> Footprint {
        let batches = self.batches.len() as u64 * cost::BATCH_BYTES;
        let schedules = self.reached.len() as u64 * cost::SCHEDULE_BYTES;
        Footprint {
            uncounted_bytes: self.footprint.uncounted_bytes + batches + schedules,
            job_bytes: self.footprint.job_bytes + self.results.bytes(),
        }
    }

    pub(super) fn waits(&self) -> u64 {
        self.waits
    }

    /// A queue's settings, or the defaults if it does not exist.
    pub(super) fn settings(&self, name: &str) -> Queue {
        let settings = self.queues.get(name).and_then(|queue| queue.settings);
        settings.unwrap_or_default()
    }

    pub(super) fn policy(&self, name: &str) -> QueuePolicy {
        self.queue(name).map(QueueIndex::policy).unwrap_or_default()
    }

    pub(super) fn entries(&self) -> &Entries {
        &self.jobs
    }

    pub(super) fn entry(&self, number: JobNumber) -> Option<&Entry> {
        self.jobs.get(&number).map(|(_, entry)| entry)
    }

    pub(super) fn group_of(&self, entry: &Entry) -> Option<&Group> {
        self.queue(&entry.queue)?.group(entry.group())
    }

    pub(super) fn find(&self, number: JobNumber) -> Option<(&str, Status)> {
        let entry = self.entry(number)?;
        Some((&entry.queue, entry.status))
    }

    /// Whether a job is ready but held, or blocked by other jobs of its group.
    pub(super) fn is_blocked(&self, number: JobNumber) -> bool {
        let entry = self.entry(number);
        let entry = entry.filter(|entry| entry.status == Status::Ready);
        entry.is_some_and(|entry| !self.queues[&entry.queue].is_next(number, entry))
    }

    /// The key of a job; empty if it has none.
    pub(super) fn key_of(&self, number: JobNumber) -> &str {
        self.entry(number).map_or("", Entry::key)
    }

    /// Whether a job that is still waiting at `now` has expired.
    pub(super) fn is_expired(&self, number: JobNumber, now: LogTime) -> bool {
        let expires = self.entry(number).map_or(0, Entry::expires);
        expires != 0 && expires <= now
    }
}

fn result_timer(record: &Record) -> (LogTime, Timer) {
    let number = stored::number(&record.key);
    (stored::finished(record).until_ms, Timer::Result(number))
}
