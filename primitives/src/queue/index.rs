//! The index over the records of all queues, which spares a claim from reading every job.
//!
//! [`Index`] has an `entry` for each job, by its number. Each queue also has an index of its own,
//! in `jobs_of_queue`, which sorts the numbers of its jobs by what can happen to them next.
//! `queues_by_name` finds that index. The `batches`, the retained `results`, the saved `progress`,
//! the `waits` and the `timers` span all queues.
//!
//! Only the next job of a group is indexed as ready. So a claim costs O(log n) however many
//! jobs are queued, and a stalled group does not block others.

pub(super) mod batches;
pub(super) mod claim_order;
pub(super) mod entry;
pub(super) mod group;
pub(super) mod groups;
pub(super) mod jobs_of_queue;
pub(super) mod progress;
pub(super) mod queues_by_name;
pub(super) mod ready;
pub(super) mod results;
pub(super) mod timers;
pub(super) mod waiters;
pub(super) mod waits;

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use conclave_core::{
    ids::{LogTime, Revision, SessionId},
    keyspace::{Change, Record},
    machine::WaiterId,
    numbered::{NumberMap, NumberSet},
    planted,
    records::Records,
    space::Footprint,
};
use conclave_proto::internal::{Horizon, JobSchedule, Queue, QueuePolicy};

use self::{
    batches::Batches,
    entry::Entry,
    group::Group,
    jobs_of_queue::QueueIndex,
    progress::Progress,
    queues_by_name::QueuesByName,
    results::Results,
    timers::{Timer, Timers},
    waits::Waits,
};
use super::{
    cost, payload,
    per_queue::QueueHash,
    status::Status,
    stored::{
        self, BATCH_ENDS, BATCHES, FINISHED_BATCHES, GROUPS, JOBS, PROGRESS, QUEUES, RESULTS,
        SCHEDULES, STATES, STOPPING, THROTTLES, TOTALS, WAITS,
    },
    suspects::{SuspectLoad, SuspectsBySession},
};

/// A job's number, never reused within the cluster.
pub type JobNumber = u64;

pub(super) type Entries = NumberMap<Entry>;

/// A schedule with fewer known run times needs more. Even at one run per second, the remaining ones
/// outlast a change of leader.
pub(super) const RUN_TIMES_MIN: usize = 8;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Index {
    jobs: Entries,
    /// The jobs that have a payload.
    pub(super) payloads: NumberSet,
    pub(super) batches: Batches,
    pub(super) queues: QueuesByName,
    waits: Waits,
    pub(super) timers: Timers,
    /// Schedules that need more run times.
    short_schedules: BTreeSet<String>,
    /// Schedules by the last run time that they reached.
    reached: BTreeSet<(u64, String)>,
    pub(super) results: Results,
    pub(super) progress: Progress,
    suspects: SuspectsBySession,
}

/// The effect of a record change on waiting clients.
pub(super) enum Effect {
    WaitEnded(WaiterId),
    /// The job's claim has ended, or the job is dead or done.
    Changed(JobNumber),
    /// The job was deleted, and had this status.
    Removed(JobNumber, Status),
}

impl Index {
    pub(super) fn rebuild(records: &Records) -> Self {
        let mut index = Self::default();
        for record in records.scan(JOBS) {
            let state = records.peek(&stored::state_key(stored::number(&record.key)));
            // Add the state together with the job: a dead job may have the same key as a live one.
            index.add_job(&record, state.as_deref());
        }
        index.suspects.changed.clear();
        for prefix in [
            QUEUES,
            WAITS,
            SCHEDULES,
            THROTTLES,
            TOTALS,
            RESULTS,
            BATCHES,
            BATCH_ENDS,
            PROGRESS,
            GROUPS,
            STOPPING,
            FINISHED_BATCHES,
        ] {
            records.scan(prefix).for_each(|record| index.write(&record));
        }
        index
    }

    pub(super) fn update(&mut self, change: &Change) -> Option<Effect> {
        if let Some(before) = &change.before {
            self.suspects.remove(before);
        }
        match (&change.before, &change.after) {
            (_, Some(after)) if after.key.starts_with(STATES) => {
                return self.set_state(after);
            }
            (Some(before), Some(after)) if before.key.starts_with(JOBS) => {
                self.rewrite_job(before, after);
            }
            (Some(_), Some(after)) if after.key.starts_with(WAITS) => {
                self.set_wait(after, &stored::wait(after));
            }
            (Some(before), Some(after)) => {
                if [SCHEDULES, PROGRESS, FINISHED_BATCHES, STOPPING]
                    .iter()
                    .any(|it| before.key.starts_with(it))
                {
                    self.erase(before);
                }
                self.write(after);
            }
            (None, Some(record)) => self.write(record),
            (Some(record), None) => return self.erase(record),
            (None, None) => {}
        }
        None
    }

    pub(super) fn suspect_load(&self, session: SessionId) -> Option<SuspectLoad> {
        self.suspects
            .of(session)
            .filter(|_| !planted!(HandOverASecondSuspect))
    }

    fn write(&mut self, record: &Record) {
        let key = &record.key;
        if key.starts_with(JOBS) {
            self.add_job(record, None);
        } else if let Some(name) = stored::name_after(TOTALS, key) {
            self.queues.change(name, |queue| {
                queue.totals_revision = Some(record.mod_revision)
            });
        } else if key.starts_with(RESULTS) {
            let finished = stored::finished(record);
            self.timers
                .set_result(stored::number(key), finished.until_ms, true);
            self.results.insert(QueueHash::of(&finished.queue), record);
        } else if let Some(name) = stored::name_after(BATCHES, key) {
            self.batches
                .set_since(name, Some(stored::batch(record).since));
        } else if key.starts_with(WAITS) {
            self.add_wait(record);
        } else if let Some((revision, name)) = stored::batch_end_of(key) {
            let end = stored::batch_end(record);
            self.batches.set_end(name, revision, Some(end));
        } else if let Some(name) = stored::name_after(SCHEDULES, key) {
            self.add_schedule(name.to_owned(), &stored::schedule(record));
        } else if let Some(name) = stored::name_after(THROTTLES, key) {
            let timer = Timer::Throttle(name.into());
            self.timers
                .of_workers
                .insert((stored::throttled_until(record), timer));
            self.queues.change(name, |queue| queue.is_throttled = true);
        } else if let Some(name) = stored::name_after(QUEUES, key) {
            let settings = stored::settings(record);
            self.change_group_timers(name, |queue, _| queue.set_settings(Some(settings)));
        } else if let Some((name, group)) = stored::group_of(key) {
            self.change_group_timers(name, |queue, jobs| {
                queue.set_group_record(group, Some(record), jobs);
            });
        } else if key.starts_with(PROGRESS) {
            self.progress.insert(record);
        } else if let Some(claim) = stored::stopping_of(key) {
            self.set_stopping(claim, record, true);
        } else if let Some(name) = stored::name_after(FINISHED_BATCHES, key) {
            let (until_ms, name) = (stored::finished_batch(record).until_ms, Arc::from(name));
            self.timers
                .finished_batches
                .insert((until_ms, Arc::clone(&name)));
            self.results.insert_batch(name, record);
        }
    }

    fn erase(&mut self, record: &Record) -> Option<Effect> {
        let key = &record.key;
        if key.starts_with(JOBS) {
            return self.remove_job(record);
        } else if key.starts_with(RESULTS) {
            let finished = stored::finished(record);
            self.timers
                .set_result(stored::number(key), finished.until_ms, false);
            self.results.remove(QueueHash::of(&finished.queue), record);
        } else if let Some(name) = stored::name_after(BATCHES, key) {
            self.batches.set_since(name, None);
        } else if let Some(name) = stored::name_after(TOTALS, key) {
            self.queues
                .change(name, |queue| queue.totals_revision = None);
        } else if key.starts_with(SCHEDULES) {
            self.remove_schedule(record);
        } else if key.starts_with(WAITS) {
            return Some(self.remove_wait(record));
        } else if let Some(name) = stored::name_after(THROTTLES, key) {
            let timer = Timer::Throttle(name.into());
            self.timers
                .of_workers
                .remove(&(stored::throttled_until(record), timer));
            self.queues.change(name, |queue| queue.is_throttled = false);
        } else if let Some(name) = stored::name_after(QUEUES, key) {
            self.change_group_timers(name, |queue, _| queue.set_settings(None));
        } else if let Some((name, group)) = stored::group_of(key) {
            self.change_group_timers(name, |queue, jobs| {
                queue.set_group_record(group, None, jobs)
            });
        } else if let Some((revision, name)) = stored::batch_end_of(key) {
            self.batches.set_end(name, revision, None);
        } else if key.starts_with(PROGRESS) {
            self.progress.remove(record);
        } else if let Some(claim) = stored::stopping_of(key) {
            self.set_stopping(claim, record, false);
        } else if let Some(name) = stored::name_after(FINISHED_BATCHES, key) {
            let until_ms = stored::finished_batch(record).until_ms;
            self.timers
                .finished_batches
                .remove(&(until_ms, name.into()));
            self.results.remove_batch(record);
        }
        None
    }

    fn set_stopping(&mut self, claim: (Revision, JobNumber), record: &Record, is_stopping: bool) {
        let stopping = stored::stopping(record);
        let timer = (stopping.until_ms, Timer::Stopping(claim.0, claim.1));
        timers::set(&mut self.timers.of_workers, timer, is_stopping);
        self.queues.change(&stopping.queue, |queue| {
            queue.set_stopping(claim, (&stopping, record.bytes()), is_stopping, &self.jobs);
        });
    }

    /// Modifies a queue in a way that may change when the first of its groups is due.
    fn change_group_timers(&mut self, name: &str, change: impl FnOnce(&mut QueueIndex, &Entries)) {
        self.queues.change(name, |queue| {
            let before = queue.groups.next_due();
            change(queue, &self.jobs);
            self.timers
                .set_groups_due(&queue.name, before, queue.groups.next_due());
        });
    }

    fn add_job(&mut self, record: &Record, state: Option<&Record>) {
        let number = stored::number(&record.key);
        let job = stored::job(record);
        let decoded = state.map(stored::state);
        if let Some((record, state)) = state.zip(decoded.as_ref()) {
            self.suspects.insert(record, state);
        }
        if job.payload.is_some() {
            self.payloads.insert(number);
        }
        let jobs = &mut self.jobs;
        let timers = &mut self.timers;
        let batches = &mut self.batches;
        self.queues.change(&job.queue, |queue| {
            let mut entry = Entry::new(Arc::clone(&queue.name), &job, decoded.as_ref());
            entry.set_state_bytes(state.map_or(0, Record::bytes));
            timers.set_job(number, &entry, true);
            batches.insert(number, &entry);
            jobs.insert(number, entry);
            queue.admit(number, record.value.len() as u64, payload::bytes(&job));
            queue.insert(number, jobs);
        });
    }

    /// Accounts for a job that was replaced, or stripped down to retain its key.
    fn rewrite_job(&mut self, before: &Record, after: &Record) {
        let number = stored::number(&after.key);
        let job = stored::job(after);
        let mut dropped = 0;
        if let Some(entry) = self.jobs.get_mut(number) {
            dropped = entry.payload_bytes;
            entry.rewrite(&job);
        }
        debug_assert!(job.payload.is_none(), "a rewritten job has no payload");
        self.payloads.remove(number);
        self.queues.change(&job.queue, |queue| {
            queue.dismiss(number, before.value.len() as u64, dropped);
            queue.admit(number, after.value.len() as u64, 0);
        });
    }

    fn remove_job(&mut self, record: &Record) -> Option<Effect> {
        let number = stored::number(&record.key);
        let entry = self.jobs.remove(number)?;
        if entry.payload_bytes != 0 {
            self.payloads.remove(number);
        }
        self.timers.set_job(number, &entry, false);
        self.batches.remove(number, &entry);
        self.queues.change(&entry.queue, |queue| {
            queue.dismiss(number, record.value.len() as u64, entry.payload_bytes);
            queue.remove(number, &entry, &self.jobs);
        });
        Some(Effect::Removed(number, entry.status))
    }

    fn set_state(&mut self, record: &Record) -> Option<Effect> {
        let number = stored::number(&record.key);
        let state = &stored::state(record);
        let jobs = &mut self.jobs;
        let timers = &mut self.timers;
        let batches = &mut self.batches;
        let entry = jobs.get(number)?;
        self.suspects.insert(record, state);
        let name = Arc::clone(&entry.queue);
        let before = entry.status;
        let status = Status::of(state);
        timers.set_job(number, entry, false);
        batches.remove(number, entry);
        self.queues.change(&name, |queue| {
            queue.remove(number, jobs.get(number).expect("found above"), jobs);
            let entry = jobs.get_mut(number).expect("found above");
            entry.set_state(state);
            entry.set_state_bytes(record.bytes());
            timers.set_job(number, entry, true);
            batches.insert(number, entry);
            queue.insert(number, jobs);
        });
        let has_ended = before.is_claimed() && !status.is_claimed() || !status.is_live();
        has_ended.then_some(Effect::Changed(number))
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
        let next = next_try_ms(schedule).filter(|_| !waits_for_more);
        self.timers
            .schedules
            .extend(next.map(|due_ms| (due_ms, name)));
    }

    fn remove_schedule(&mut self, record: &Record) {
        let Some(name) = stored::name_after(SCHEDULES, &record.key) else {
            return;
        };
        self.short_schedules.remove(name);
        let name = name.to_owned();
        let schedule = stored::schedule(record);
        self.reached.remove(&(schedule.reached_ms, name.clone()));
        if let Some(due_ms) = next_try_ms(&schedule) {
            self.timers.schedules.remove(&(due_ms, name));
        }
    }

    /// A queue with both ready jobs and waiting requests, and the wait to serve.
    pub(super) fn first_match(&self) -> Option<(&str, Revision)> {
        let queue = self.queues.first_matched()?;
        Some((&queue.name, queue.next_wait()?))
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

    pub(super) fn queue(&self, name: &str) -> Option<&QueueIndex> {
        self.queues.get(name)
    }

    pub(super) fn footprint(&self) -> Footprint {
        let queues = self.queues.footprint();
        let batches = self.batches.len() as u64 * cost::BATCH_BYTES;
        let schedules = self.reached.len() as u64 * cost::SCHEDULE_BYTES;
        let waits = self.waits.uncounted_bytes();
        Footprint {
            uncounted_bytes: queues.uncounted_bytes + batches + schedules + waits,
            job_bytes: queues.job_bytes + self.results.bytes() + self.progress.bytes(),
            batch_bytes: self.batches.record_bytes,
            payload_bytes: queues.payload_bytes,
        }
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
        self.jobs.get(number)
    }

    pub(super) fn group_of(&self, entry: &Entry) -> Option<&Group> {
        self.queue(&entry.queue)?.group(entry.group())
    }

    pub(super) fn find(&self, number: JobNumber) -> Option<(&str, Status)> {
        let entry = self.entry(number)?;
        Some((&entry.queue, entry.status))
    }

    /// Whether a job is ready but held, in a paused group, or blocked by other jobs of its group.
    pub(super) fn is_blocked(&self, number: JobNumber) -> bool {
        let entry = self.entry(number);
        let entry = entry.filter(|entry| entry.status == Status::Ready);
        let is_next = |entry: &Entry| Some(self.queue(&entry.queue)?.is_next(number, entry));
        entry.and_then(is_next) == Some(false)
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

/// When a schedule next tries to enqueue its job.
fn next_try_ms(schedule: &JobSchedule) -> Option<u64> {
    Some(schedule.retry_ms.max(*schedule.dates.first()?))
}
