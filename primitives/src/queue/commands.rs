//! The commands that enqueue jobs, and the operator commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, SessionId},
    limits,
    machine::Context,
    planted,
};
use conclave_proto::internal::{
    FinishedJob, Job, JobNumber as Newest, JobState, NewJob, QueueDelete, QueuePurge, QueuePut,
    QueueRedrive, QueueReschedule, job_state::State,
};
use prost::Message as _;

use super::{
    POLICIES_SINCE, Rejection, Reply,
    batches::{BatchChanges, Exit},
    conflict::check_job,
    entry::Entry,
    index::{Index, JobNumber},
    one::QueueIndex,
    replace::restarted,
    results::ResultChanges,
    retries::{Retries, TIMED_OUT},
    settings::{JOBS_MAX, with_defaults},
    status::{Stage, Status},
    stored,
    totals::TotalsDeltas,
};
use crate::name::validate_name;

/// The execution context of a command.
pub(super) struct Commands<'a, 'b> {
    pub(super) index: &'a Index,
    pub(super) context: &'a mut Context<'b>,
    pub(super) totals: TotalsDeltas<'a>,
    pub(super) turnover: ResultChanges,
    pub(super) batches: BatchChanges,
}

/// The numbers of the enqueued jobs, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Numbers {
    /// One number per job in the command.
    pub all: Vec<JobNumber>,
    /// The numbers of existing jobs that already had the same key, so no new job was enqueued.
    pub known: Vec<JobNumber>,
}

/// How a command changes the sizes of queues.
#[derive(Default)]
pub(super) struct Growth {
    /// Whether to ignore the size limits of queues.
    is_unlimited: bool,
    /// The run time for which a schedule enqueues the jobs.
    scheduled_ms: u64,
    /// The jobs and bytes that each queue has gained.
    by_queue: BTreeMap<String, (i64, i64)>,
    keys: BTreeMap<(String, String), JobNumber>,
}

impl Growth {
    pub(super) fn unlimited() -> Self {
        Self {
            is_unlimited: true,
            ..Self::default()
        }
    }

    pub(super) fn scheduled(scheduled_ms: u64) -> Self {
        Self {
            scheduled_ms,
            ..Self::default()
        }
    }

    /// Adds to a queue's gain, and returns its total so far.
    fn add(&mut self, queue: &str, jobs: i64, bytes: i64) -> (i64, i64) {
        if !self.by_queue.contains_key(queue) {
            self.by_queue.insert(queue.to_owned(), (0, 0));
        }
        let gained = self.by_queue.get_mut(queue).expect("just inserted");
        gained.0 += jobs;
        gained.1 += bytes;
        *gained
    }

    /// Whether the state does not grow.
    pub(super) fn is_none(&self) -> bool {
        let size =
            |(jobs, bytes): &(i64, i64)| jobs * limits::RECORD_OVERHEAD_BYTES.cast_signed() + bytes;
        self.by_queue.values().map(size).sum::<i64>() <= 0
    }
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
            totals: TotalsDeltas::new(),
            turnover: ResultChanges::default(),
            batches: BatchChanges::default(),
        };
        let result = work(&mut commands);
        commands.write_totals();
        commands.write_batches();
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
        let mut numbers = Numbers::default();
        self.join_batches(&jobs, before);
        for mut job in jobs {
            check_job(&job)?;
            let holder = self.with_key(&job.queue, &job.key, growth);
            let is_done =
                |number: &JobNumber| matches!(Status::of(&self.state(*number)), Status::Done(_));
            let superseded = holder.filter(|number| job.replace && is_done(number));
            if let Some(number) = holder.filter(|_| superseded.is_none()) {
                if job.replace {
                    self.replace(number, self.job(job, growth.scheduled_ms), growth)?;
                }
                numbers.all.push(number);
                numbers.known.push(number);
                continue;
            }
            self.hold(&mut job)?;
            newest += 1;
            if !job.key.is_empty() {
                let key = (job.queue.clone(), job.key.clone());
                growth.keys.insert(key, newest);
            }
            let job = self.job(job, growth.scheduled_ms);
            let value = Bytes::from(job.encode_to_vec());
            // This comes first, since a schedule's timer must fail before it writes.
            self.make_room(&job.queue, (1, value.len() as i64), growth)?;
            if let Some(number) = superseded {
                self.delete_one(number, growth);
            }
            numbers.all.push(newest);
            if numbers.all.len() > 1 && planted!(PutOnlyTheFirstJob) {
                continue;
            }
            self.context
                .records
                .put(stored::job_key(newest), value, None);
        }
        if self.context.lacks_room()
            && !growth.is_unlimited
            && !growth.is_none()
            && let Some((queue, _)) = growth.by_queue.first_key_value()
        {
            return Err(Rejection::Full(queue.clone()));
        }
        if newest > before {
            let value = Newest { newest }.encode_to_vec();
            let key = Bytes::from_static(stored::NEWEST);
            self.context.records.put(key, value.into(), None);
        }
        Ok(numbers)
    }

    fn job(&self, new: NewJob, scheduled_ms: u64) -> Job {
        let new = match planted!(HalveTheDelay) {
            true => NewJob {
                delay_ms: new.delay_ms / 2,
                ..new
            },
            false => new,
        };
        let now = self.context.now();
        let queue = self
            .index
            .queue(&new.queue)
            .filter(|_| !new.group.is_empty());
        let ordering = queue.map(QueueIndex::ordering).unwrap_or_default();
        Job {
            // A batch may take any time, and its waiters must outlast it.
            expires_ms: match new.after.is_empty() {
                true => self.expires(&new.queue, new.delay_ms, new.due_ms),
                false => 0,
            },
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
            scheduled_ms,
            batch: new.batch,
            after: new.after,
            attempts_max: new.attempts_max,
            halt_on_dead: ordering.halt_on_dead(),
            group_concurrency: ordering.group_concurrency(),
            obstacles: None,
        }
    }

    /// The highest job number issued.
    pub(super) fn newest(&self) -> JobNumber {
        stored::newest(self.context.records.get(stored::NEWEST))
    }

    /// When a job that starts waiting now expires; 0 means never. A job that is due at a wall-clock
    /// time never expires, since the corresponding log time is unknown.
    fn expires(&self, queue: &str, delay_ms: u64, due_ms: u64) -> LogTime {
        match (self.index.settings(queue).waiting_ms_max(), due_ms) {
            (0, _) | (_, 1..) => 0,
            (max, 0) => after(self.context.now(), delay_ms.saturating_add(max)),
        }
    }

    /// The job with this key. Dead jobs give up their keys, unless they halt their group.
    fn with_key(&self, queue: &str, key: &str, growth: &Growth) -> Option<JobNumber> {
        if key.is_empty() {
            return None;
        }
        let taken = growth.keys.get(&(queue.to_owned(), key.to_owned()));
        let known = || self.index.queue(queue)?.with_key(key);
        // The index does not yet reflect jobs that the current command has ended.
        let has_it_still = |number: &JobNumber| {
            let job = self.context.records.get(&stored::job_key(*number));
            let halts = self.index.entry(*number).is_some_and(Entry::halts);
            job.is_some() && (halts || !Status::of(&self.state(*number)).is_dead())
        };
        taken.copied().or_else(|| known().filter(has_it_still))
    }

    /// Counts more jobs and bytes, if the queue has room for them.
    pub(super) fn make_room(
        &self,
        queue: &str,
        (added, bytes): (i64, i64),
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        let settings = self.index.settings(queue);
        let index = self.index.queue(queue);
        let jobs = index.map_or(0, QueueIndex::len) as u64;
        let old_bytes = index.map_or(0, |index| index.bytes);
        let (more, more_bytes) = growth.add(queue, added, bytes);
        let jobs_max = or(settings.jobs_max(), JOBS_MAX);
        let bytes_max = or(settings.bytes_max(), u64::MAX);
        let is_over = |old: u64, more: i64, max| more > 0 && old.saturating_add_signed(more) > max;
        let is_full = is_over(jobs, more, jobs_max) || is_over(old_bytes, more_bytes, bytes_max);
        match is_full && !growth.is_unlimited {
            true => Err(Rejection::Full(queue.to_owned())),
            false => Ok(()),
        }
    }

    /// Returns the rescheduled jobs. A dead job stays dead if another job has taken its key.
    pub(super) fn reschedule(&mut self, reschedule: QueueReschedule) -> Vec<JobNumber> {
        let QueueReschedule {
            numbers,
            delay_ms,
            due_ms,
            claimed,
        } = reschedule;
        let mut rescheduled = distinct(numbers);
        let mut growth = Growth::default();
        rescheduled.retain(|number| {
            let found = self.index.find(*number);
            let may = found.is_some_and(|(_, status)| claimed || !status.is_claimed());
            may && self.requeue(*number, (delay_ms, due_ms), &mut growth)
        });
        rescheduled
    }

    /// Requeues a job, resetting its attempts if it was dead. Returns whether it succeeded.
    fn requeue(
        &mut self,
        number: JobNumber,
        (delay_ms, due_ms): (u64, u64),
        growth: &mut Growth,
    ) -> bool {
        let Some((queue, status)) = self.index.find(number) else {
            return false;
        };
        let before = match status {
            Status::Done(_) => return false,
            Status::Dead(_) => {
                let key = self.index.key_of(number);
                if self
                    .with_key(queue, key, growth)
                    .is_some_and(|it| it != number)
                {
                    return false;
                }
                let key = (queue.to_owned(), key.to_owned());
                growth.keys.insert(key, number);
                let JobState {
                    failures,
                    deaths,
                    released,
                    turn,
                    ..
                } = self.state(number);
                JobState {
                    failures,
                    deaths,
                    released,
                    turn,
                    ..JobState::default()
                }
            }
            _ => restarted(self.state(number)),
        };
        let state = JobState {
            state: Some(match (due_ms, delay_ms) {
                (0, 0) => State::WaitsUntilMs(0),
                (0, delay_ms) => State::WaitsUntilMs(after(self.context.now(), delay_ms)),
                (due_ms, _) => State::DueMs(due_ms),
            }),
            expires_ms: match self.index.entry(number).is_some_and(Entry::is_held) {
                true => LogTime::MAX,
                false => or(self.expires(queue, delay_ms, due_ms), LogTime::MAX),
            },
            ..before
        };
        self.write(number, &state, None);
        true
    }

    /// Requeues some dead jobs of a queue, in one bounded step.
    pub(super) fn redrive(&mut self, redrive: &QueueRedrive) -> Result<Reply, Rejection> {
        let mut growth = Growth::default();
        let which = (redrive.after, redrive.up_to, true);
        self.step(&redrive.queue, which, false, |this, number| {
            this.requeue(number, (0, 0), &mut growth)
        })
    }

    /// Returns the deleted jobs.
    pub(super) fn delete(&mut self, delete: QueueDelete) -> Vec<JobNumber> {
        let mut deleted = distinct(delete.numbers);
        deleted.retain(|number| self.cancel(*number, delete.claimed, true));
        deleted
    }

    /// Deletes a job for an operator, a claimed one only if `claimed`. Returns whether it did.
    fn cancel(&mut self, number: JobNumber, claimed: bool, may_keep: bool) -> bool {
        let found = self.index.find(number);
        let Some((_, status)) = found.filter(|(_, status)| claimed || !status.is_claimed()) else {
            return false;
        };
        if status.is_claimed() && planted!(LetACancelledJobRun) {
            return true;
        }
        if status.is_live()
            && let Some((queue, mut job)) = self.effective_job(number)
        {
            if !may_keep {
                job.result_kept_ms = 0;
            }
            // Without this, its worker could not tell the cancellation from an ack.
            if status.is_claimed() && self.has_policies() {
                job.result_kept_ms = job.result_kept_ms.max(limits::CANCELLED_CLAIM_KEPT_MS);
            }
            self.totals.entry(queue).or_default().cancelled += 1;
            let end = FinishedJob {
                cancelled: true,
                ..FinishedJob::default()
            };
            self.keep_finished(number, &job, end);
        }
        self.leave_batch(number, Exit::Cancelled);
        // This writes less than it deletes.
        self.context.gives_back();
        self.delete_one(number, &mut Growth::default());
        true
    }

    /// Deletes some unclaimed jobs of a queue, in one bounded step. `with_settings` also deletes
    /// claimed jobs and, after the last step, the queue itself.
    pub(super) fn purge(&mut self, purge: &QueuePurge) -> Result<Reply, Rejection> {
        let which = (purge.after, purge.up_to, purge.dead_only);
        // Retaining so many jobs would evict the results of other queues.
        let cancel = |this: &mut Self, number| this.cancel(number, purge.with_settings, false);
        // Jobs run between steps. So delete them before the jobs that hold them back.
        let index = self.index.queue(&purge.queue);
        let up_to = or(purge.up_to, self.newest());
        let held = index.filter(|_| !purge.dead_only && purge.after < up_to);
        let held = held
            .into_iter()
            .flat_map(|it| it.held.range(purge.after + 1..=up_to).rev());
        let changed = held
            .take(self.step_max())
            .filter(|it| cancel(self, **it))
            .count();
        if changed > 0 {
            let after = purge.after;
            return Ok(Reply::Stepped {
                changed,
                after,
                up_to,
            });
        }
        let newest_first = index.is_some_and(|it| it.obstacles().halted_groups > 0);
        let reply = self.step(&purge.queue, which, newest_first, cancel)?;
        if let Reply::Stepped { after, up_to, .. } = reply
            && after == up_to
            && purge.with_settings
        {
            let settings = stored::queue_key(&purge.queue);
            self.context.records.delete(&settings);
            self.reset_rate(&purge.queue);
            self.totals.clear();
            self.context
                .records
                .delete(&stored::totals_key(&purge.queue));
        }
        Ok(reply)
    }

    /// How many jobs one step changes. Leaves time for the other commands of this entry.
    fn step_max(&self) -> usize {
        match self.context.is_busy() {
            true => 1,
            false => limits::JOBS_PURGED_MAX,
        }
    }

    /// Calls `change` on some of a queue's jobs with numbers in `(after, up_to]`, and returns the
    /// remaining range. An `up_to` of 0 means the newest job across all queues.
    fn step(
        &mut self,
        queue: &str,
        (after, up_to, dead_only): (JobNumber, JobNumber, bool),
        newest_first: bool,
        mut change: impl FnMut(&mut Self, JobNumber) -> bool,
    ) -> Result<Reply, Rejection> {
        validate_name(queue).map_err(Rejection::Invalid)?;
        let up_to = or(up_to, self.newest());
        let stage = dead_only.then_some(Stage::Dead);
        let index = self.index.queue(queue).into_iter();
        let mut jobs = index.flat_map(|index| index.jobs_between(after, up_to, stage));
        let (mut changed, mut after, mut up_to) = (0, after, up_to);
        for _ in 0..self.step_max() {
            let number = match newest_first {
                true => jobs.next_back().inspect(|number| up_to = number - 1),
                false => jobs.next().inspect(|number| after = *number),
            };
            let Some(number) = number else { break };
            changed += usize::from(change(self, number));
        }
        if jobs.next().is_none() {
            after = up_to;
        }
        Ok(Reply::Stepped {
            changed,
            after,
            up_to,
        })
    }

    pub(super) fn delete_one(&mut self, number: JobNumber, growth: &mut Growth) {
        let key = stored::job_key(number);
        let bytes = self
            .context
            .records
            .get(&key)
            .map_or(0, |job| job.value.len());
        if let Some((queue, _)) = self.index.find(number) {
            growth.add(queue, -1, -(bytes as i64));
            let (failures, deaths) = self.index.failures_and_deaths(number);
            let totals = self.totals.entry(queue).or_default();
            totals.removed += 1;
            totals.failures += failures;
            totals.deaths += deaths;
        }
        self.context.records.delete(&stored::state_key(number));
        self.context.records.delete(&key);
    }

    /// Handles a job's log-time or wall-clock timer.
    pub(super) fn fire_job_timer(&mut self, number: JobNumber) {
        let before = self.state(number);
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
            Status::Claimed(end) => match before.state {
                Some(State::Claimed(claim)) if claim.deadline_ms == end => {
                    retries.failed(before, TIMED_OUT, None)
                }
                _ => retries.lost(before, "its worker took longer than it had"),
            },
            _ if self.index.is_expired(number, now) => {
                retries.dead(before, "it waited for too long")
            }
            _ => JobState {
                state: Some(State::WaitsUntilMs(0)),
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
        self.context.view().system.apply_version() >= POLICIES_SINCE
    }

    /// Whether the records or the overall state have reached their size limit.
    pub(super) fn is_short_of_space(&self) -> bool {
        self.context.lacks_room() || self.context.view().system.is_out_of_space()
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
            Some((_, Status::Due(date))) => Some(State::DueMs(date)),
            _ => None,
        });
        self.write(number, &state, None);
    }

    pub(super) fn write(
        &mut self,
        number: JobNumber,
        state: &JobState,
        session: Option<SessionId>,
    ) {
        let value = state.encode_to_vec().into();
        let key = stored::state_key(number);
        self.context.records.put(key, value, session);
    }
}

/// The log time `ms` from now, plus one so that truncation to milliseconds cannot make it early.
pub(super) fn after(now: LogTime, ms: u64) -> LogTime {
    now.saturating_add(ms).saturating_add(1)
}

/// The setting, or the default if it is 0.
pub(super) fn or<T: Default + PartialEq>(setting: T, default: T) -> T {
    if setting == T::default() {
        default
    } else {
        setting
    }
}

fn distinct(mut numbers: Vec<JobNumber>) -> Vec<JobNumber> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}
