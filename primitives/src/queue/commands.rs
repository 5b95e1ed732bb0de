//! The commands and timers that change queues.
//!
//! They all run as methods of [`Commands`], which reads the index and collects writes to records.
//! This file has that type and the command that enqueues jobs, and each submodule adds others. A
//! command never changes the index, which follows once the writes are committed.

pub(super) mod batches;
pub(super) mod claims;
pub(super) mod finished_batches;
pub(super) mod firing;
pub(super) mod groups;
pub(super) mod losses;
pub(super) mod operator;
pub(super) mod parking;
pub(super) mod progress;
pub(super) mod replace;
pub(super) mod reports;
pub(super) mod results;
pub(super) mod retries;
pub(super) mod schedules;
pub(super) mod settings;
pub(super) mod stopping;
pub(super) mod turns;

use conclave_core::{
    apply_version::{
        JOB_STATUS_SINCE, ORDERED_DELETES_SINCE, QUEUE_POLICIES_SINCE, STRICT_KEYS_SINCE,
    },
    ids::{LogTime, SessionId},
    keyspace::with_encoding,
    machine::Context,
    payloads::Payload,
    planted,
    system::System,
};
use conclave_proto::internal::{
    Job, JobNumber as Newest, JobState, NewJob, QueuePut, job_state::State,
};

use self::{
    batches::BatchChanges, results::ResultChanges, retries::Retries, settings::with_defaults,
};
use super::{
    Rejection, Shortage,
    conflict::{Conflict, check_job},
    index::{Index, JobNumber, entry::Entry, group::Group, jobs_of_queue::QueueIndex},
    payload,
    space::{Gain, Growth},
    status::Status,
    stored, summary, suspects,
    totals::TotalsDeltas,
};

/// The execution context of a command.
pub(super) struct Commands<'a, 'b> {
    pub(super) index: &'a Index,
    pub(super) context: &'a mut Context<'b>,
    pub(super) totals: TotalsDeltas<'a>,
    pub(super) result_changes: ResultChanges,
    pub(super) batches: BatchChanges,
    /// The groups from which the command has removed the job that carried their [turn](turns).
    pub(super) groups_losing_turn: Vec<&'a Group>,
    /// Whether the command has written progress, which the index does not have yet.
    has_saved_progress: bool,
}

/// The numbers of the enqueued jobs, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Numbers {
    /// One number per job in the command.
    pub all: Vec<JobNumber>,
    /// The numbers of existing jobs that already had the same key, so no new job was enqueued.
    pub known: Vec<JobNumber>,
}

impl<'a, 'b> Commands<'a, 'b> {
    /// Runs a command or a timer.
    pub(super) fn run<R>(
        index: &'a Index,
        context: &'a mut Context<'b>,
        work: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let mut commands = Self {
            index,
            context,
            totals: TotalsDeltas::default(),
            result_changes: ResultChanges::default(),
            batches: BatchChanges::default(),
            groups_losing_turn: Vec::new(),
            has_saved_progress: false,
        };
        let result = work(&mut commands);
        commands.write_totals();
        commands.write_batches();
        commands.pass_on_turns();
        result
    }

    pub(super) fn put(&mut self, put: QueuePut) -> Result<Numbers, Rejection> {
        self.put_all(put.jobs, &mut Growth::default())
    }

    /// Enqueues jobs, skipping those with duplicate keys.
    pub(super) fn put_all(
        &mut self,
        jobs: Vec<NewJob>,
        growth: &mut Growth,
    ) -> Result<Numbers, Rejection> {
        // Even a snapshot without jobs may predate job numbers that the old cluster issued.
        let before = self
            .newest()
            .max(self.context.restored_after(0).unwrap_or(0));
        let mut newest = before;
        let mut numbers = Numbers {
            all: Vec::with_capacity(jobs.len()),
            known: Vec::new(),
        };
        self.join_batches(&jobs, before);
        for mut job in jobs {
            check_job(&job)?;
            let holder = self.with_key(&job.queue, &job.key, growth);
            let superseded = holder.filter(|number| self.is_superseded(*number, &job));
            let known = holder.filter(|_| superseded.is_none());
            if job.lacks_body && (known.is_none() || job.replace) {
                return Err(Rejection::Full(Shortage::FreeSpace, job.queue));
            }
            if let Some(number) = known {
                self.check_duplicate(number, &job, growth)?;
                if job.replace {
                    self.replace(number, self.job(job, growth), growth)?;
                }
                numbers.all.push(number);
                numbers.known.push(number);
                continue;
            }
            let joined_late = self.hold(&mut job)? && self.has_version(ORDERED_DELETES_SINCE);
            newest += 1;
            if !job.key.is_empty() {
                let key = (job.queue.clone(), job.key.clone());
                growth.keys.insert(key, newest);
            }
            let mut job = self.job(job, growth);
            job.joined_late = joined_late;
            numbers.all.push(newest);
            if numbers.all.len() > 1 && planted!(PutOnlyTheFirstJob) {
                continue;
            }
            self.add(newest, &mut job, superseded, growth)?;
        }
        self.check_whole_put(growth)?;
        if newest > before {
            self.context
                .records
                .put_message(stored::NEWEST, &Newest { newest }, None);
        }
        Ok(numbers)
    }

    /// Fails if job `number`, which has the key of a new job, cannot stand in for that: it is dead, is in
    /// another group, or would run before a batch that the new one awaits.
    fn check_duplicate(
        &self,
        number: JobNumber,
        job: &NewJob,
        growth: &Growth,
    ) -> Result<(), Rejection> {
        if !self.has_version(STRICT_KEYS_SINCE) || growth.is_unattended {
            return Ok(());
        }
        let existing = || {
            let record = self.context.records.get(&stored::job_key(number));
            stored::job(record.expect("a job that holds a key has a record"))
        };
        let is_new = |batch: &String| self.is_unfinished(batch) && !self.waits_for(number, batch);
        if !job.replace && Status::of(&self.state(number)).is_dead() {
            Err(Conflict::KeyOfDeadJob.about(&number.to_string()))
        } else if job.replace && existing().group != job.group {
            Err(Conflict::ReplaceInOtherGroup.about(&job.queue))
        } else if job.after.iter().any(is_new) {
            Err(Conflict::DuplicateWithOtherBatch.about(&job.queue))
        } else {
            Ok(())
        }
    }

    /// Stores a new job, in place of the one that it supersedes, if there is room.
    fn add(
        &mut self,
        number: JobNumber,
        job: &mut Job,
        superseded: Option<JobNumber>,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        let payload = self.detach_payload(number, job);
        with_encoding(job, |value| {
            // Check for room first, since a schedule's timer must fail before it writes.
            let added = i64::from(superseded.is_none());
            self.make_room_for(job, added, value.len(), growth)?;
            if let Some(number) = superseded {
                self.delete_one(number, growth);
                let gain = Gain {
                    jobs: 1,
                    ..Gain::default()
                };
                growth.add(&job.queue[..].into(), gain);
            }
            self.context
                .records
                .put_joined(&stored::job_key(number), value, None);
            if let Some(payload) = payload {
                self.context.keep_payload(payload);
            }
            Ok(())
        })
    }

    /// Moves the contents out of a new job unless they are small, but leaves what its
    /// [summary] will need.
    fn detach_payload(&self, number: JobNumber, job: &mut Job) -> Option<Payload> {
        let room = self.context.disk_room();
        if !room.stores_apart(payload::contents_bytes(&job.body, &job.headers)) {
            return None;
        }
        if self.has_version(JOB_STATUS_SINCE)
            && or(
                job.result_kept_ms,
                self.index.policy(&job.queue).result_kept_ms(),
            ) != 0
        {
            job.body_start = summary::body_start(&job.body);
        }
        Some(payload::detach(number, job))
    }

    fn job(&self, new: NewJob, growth: &Growth) -> Job {
        let new = if planted!(HalveTheDelay) {
            NewJob {
                delay_ms: new.delay_ms / 2,
                ..new
            }
        } else {
            new
        };
        let now = self.context.now();
        let queue = self
            .index
            .queue(&new.queue)
            .filter(|_| !new.group.is_empty());
        let ordering = queue.map(QueueIndex::ordering).unwrap_or_default();
        let halts_by_default = self.halts_by_default(&new, queue, growth);
        Job {
            expires_ms: self.expires(&new.queue, new.delay_ms, new.due_ms),
            queue: new.queue,
            body: new.body,
            headers: new.headers,
            priority: new.priority,
            group: new.group,
            key: new.key,
            put_ms: now,
            not_before_ms: self.after_or_zero(new.delay_ms),
            due_ms: new.due_ms,
            key_kept_ms: new.key_kept_ms,
            attempt_timeout_ms: new.attempt_timeout_ms,
            result_kept_ms: new.result_kept_ms,
            scheduled_ms: growth.scheduled_ms,
            schedule: if self.context.has_history() {
                growth.schedule.clone()
            } else {
                String::new()
            },
            batch: new.batch,
            even_if_failed: new.even_if_failed && !new.after.is_empty(),
            after: new.after,
            attempts_max: new.attempts_max,
            halt_on_dead: ordering.halt_on_dead() || halts_by_default,
            halts_by_default,
            group_concurrency: ordering.group_concurrency(),
            obstacles: None,
            is_replaceable: new.replace,
            unordered: ordering.unordered(),
            joined_late: false,
            payload: None,
            enqueued_ms: stored_date_ms(self.context.view().system),
            ..Job::default()
        }
    }

    /// Whether a job halts its group although its queue has not said so. A missed run of a schedule
    /// must not stop all later ones, and a batch reports its dead jobs itself.
    fn halts_by_default(&self, job: &NewJob, queue: Option<&QueueIndex>, growth: &Growth) -> bool {
        if job.group.is_empty() || !job.batch.is_empty() || !growth.schedule.is_empty() {
            return false;
        }
        let settings = queue.and_then(|it| it.settings).unwrap_or_default();
        let group = queue.and_then(|it| it.groups.get(&job.group));
        let has_own_concurrency = group
            .and_then(Group::record)
            .is_some_and(|it| it.concurrency != 0);
        let version = self.context.view().system.apply_version();
        settings::halts_by_default(&settings, version) && !has_own_concurrency
    }

    /// The highest job number issued.
    pub(super) fn newest(&self) -> JobNumber {
        stored::newest(self.context.records.get(stored::NEWEST))
    }

    /// When a job that starts waiting now expires; 0 means never. A job that is due at a wall-clock
    /// time never expires, since the corresponding log time is unknown.
    pub(super) fn expires(&self, queue: &str, delay_ms: u64, due_ms: u64) -> LogTime {
        match (self.index.settings(queue).waiting_ms_max(), due_ms) {
            (0, _) | (_, 1..) => 0,
            (max, 0) if planted!(LetAJobWaitTooLong) => after(self.context.now(), 2 * max),
            (max, 0) => after(self.context.now(), delay_ms.saturating_add(max)),
        }
    }

    /// The job with this key. Most dead jobs give theirs up; see [`Entry::keeps_key`].
    pub(super) fn with_key(&self, queue: &str, key: &str, growth: &Growth) -> Option<JobNumber> {
        if key.is_empty() {
            return None;
        }
        let taken = growth.keys.get(&(queue.to_owned(), key.to_owned()));
        let known = || self.index.queue(queue)?.with_key(key);
        // The index does not yet reflect jobs that the current command has ended.
        let has_it_still = |number: &JobNumber| {
            let job = self.context.records.get(&stored::job_key(*number));
            let keeps_key = self.index.entry(*number).is_some_and(Entry::keeps_key);
            job.is_some() && (keeps_key || !Status::of(&self.state(*number)).is_dead())
        };
        taken.copied().or_else(|| known().filter(has_it_still))
    }

    pub(super) fn delete_one(&mut self, number: JobNumber, growth: &mut Growth) {
        self.context.records.delete(&stored::state_key(number));
        self.clear_progress(number);
        let job = self.context.records.remove(&stored::job_key(number));
        let bytes = job.map_or(0, |job| job.value.len());
        if let Some(entry) = self.index.entry(number) {
            self.leave_group(entry);
            let gain = Gain {
                jobs: -1,
                bytes: -(bytes as i64),
                payload: -i64::from(entry.payload_bytes),
                overhead: -(entry.record_bytes() + entry.uncounted_bytes()).cast_signed(),
            };
            growth.add(&entry.queue, gain);
            let (failures, deaths) = entry.failures_and_deaths();
            let totals = self.totals.of(&&*entry.queue);
            totals.removed += 1;
            totals.failures += failures;
            totals.deaths += deaths;
        }
    }

    /// Handles a job's log-time or wall-clock timer.
    pub(super) fn fire_job_timer(&mut self, number: JobNumber) {
        let mut before = self.state(number);
        let now = self.context.now();
        let (_, status) = self
            .index
            .find(number)
            .expect("a job with a timer is indexed");
        let retries = self.retries(number);
        let state = match status {
            Status::Dead(_) | Status::Done(_) => {
                return self.delete_one(number, &mut Growth::default());
            }
            Status::Claimed(_) if (1..=now).contains(&suspects::counts_until(&before)) => {
                before.losses.get_or_insert_default().counts_until_ms = 0;
                return self.rewrite_claimed(number, &before);
            }
            Status::Claimed(end) => match before.state {
                Some(State::Claimed(claim)) if claim.deadline_ms == end => {
                    self.keep_place(number);
                    retries.timed_out(before)
                }
                _ => return self.expire_claim(number, before, end),
            },
            _ if self.index.is_expired(number, now) => {
                retries.dead(before, "it waited for too long")
            }
            _ => JobState {
                state: Some(State::WaitsUntilMs(0)),
                suspect_until_ms: match before.suspect_until_ms {
                    until if until <= now => 0,
                    until => until,
                },
                ..before
            },
        };
        self.write(number, &state, None);
    }

    pub(super) fn retries(&self, number: JobNumber) -> Retries<'b> {
        Retries::of(self.index, number, self.context.view().system)
    }

    /// A job's queue, and the job with that queue's defaults applied.
    pub(super) fn effective_job(&self, number: JobNumber) -> Option<(&'a str, Job)> {
        let (queue, _) = self.index.find(number)?;
        let job = stored::job(self.context.records.get(&stored::job_key(number))?);
        Some((queue, with_defaults(job, self.index.policy(queue))))
    }

    pub(super) fn has_policies(&self) -> bool {
        self.has_version(QUEUE_POLICIES_SINCE)
    }

    pub(super) fn has_version(&self, since: u32) -> bool {
        self.context.view().system.apply_version() >= since
    }

    /// The log time `ms` from now. 0 stays 0, which means "immediately" or "never".
    pub(super) fn after_or_zero(&self, ms: u64) -> LogTime {
        if ms == 0 {
            0
        } else {
            after(self.context.now(), ms)
        }
    }

    pub(super) fn state(&self, number: JobNumber) -> JobState {
        let found = self.context.records.get(&stored::state_key(number));
        found.map(stored::state).unwrap_or_default()
    }

    /// Writes the state of an unclaimed job, which keeps the delay that it was enqueued with.
    pub(super) fn rewrite_unclaimed(&mut self, number: JobNumber, mut state: JobState) {
        state.state = state.state.or_else(|| match self.index.find(number) {
            Some((_, Status::Delayed(until))) => Some(State::WaitsUntilMs(until)),
            Some((_, Status::Due(due_ms))) => Some(State::DueMs(due_ms)),
            _ => None,
        });
        self.write(number, &state, None);
    }

    /// Writes the state of a job that stays claimed in the same session.
    pub(super) fn rewrite_claimed(&mut self, number: JobNumber, state: &JobState) {
        let claim = self.context.records.get(&stored::state_key(number));
        self.write(number, state, claim.and_then(|claim| claim.lease));
    }

    pub(super) fn write(
        &mut self,
        number: JobNumber,
        state: &JobState,
        session: Option<SessionId>,
    ) {
        self.context
            .records
            .put_message(&stored::state_key(number), state, session);
    }
}

/// The log time `ms` from now, plus one so that truncation to milliseconds cannot make it early.
pub(super) fn after(now: LogTime, ms: u64) -> LogTime {
    now.saturating_add(ms).saturating_add(1)
}

/// The wall-clock time to store in a job: 0 in an apply version that stores none.
#[inline]
pub(super) fn stored_date_ms(system: &System) -> u64 {
    if system.apply_version() >= JOB_STATUS_SINCE {
        system.date_ms()
    } else {
        0
    }
}

/// The setting, or the default if it is 0.
pub(super) fn or<T: Default + PartialEq>(setting: T, default: T) -> T {
    if setting == T::default() {
        default
    } else {
        setting
    }
}
