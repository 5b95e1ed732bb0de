//! The commands that put jobs, and those of operators.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, SessionId},
    limits,
    machine::Context,
};
use conclave_proto::internal::{
    Job, JobNumber as Newest, JobState, NewJob, Queue, QueueConfigure, QueueDelete, QueuePurge,
    QueuePut, QueueRedrive, QueueReschedule,
    job_state::{Dead, State},
};
use prost::Message as _;

use super::{
    Rejection, Reply,
    index::{Index, JobNumber},
    one::QueueIndex,
    status::Status,
    stored,
};
use crate::name::validate_name;

/// The default maximum of jobs in a queue.
pub(super) const JOBS_MAX: u64 = 1_000_000;

/// What a command reads and writes.
pub(super) struct Commands<'a, 'b> {
    pub(super) index: &'a Index,
    pub(super) context: &'a mut Context<'b>,
}

/// The numbers of jobs that were put, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Numbers {
    /// One for each job that the command named.
    pub all: Vec<JobNumber>,
    /// Those that are numbers of older jobs: their keys were taken, so these jobs were not put
    /// again.
    pub known: Vec<JobNumber>,
}

/// How a command changes the size of the queues that it puts jobs into or deletes jobs from.
#[derive(Default)]
pub(super) struct Growth {
    /// Whether full queues accept jobs, too.
    is_unlimited: bool,
    /// How many jobs and bytes each queue has gained.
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

    /// Counts one more job, or one less. Returns what the queue has gained so far.
    fn add(&mut self, queue: &str, jobs: i64, bytes: i64) -> (i64, i64) {
        if !self.by_queue.contains_key(queue) {
            self.by_queue.insert(queue.to_owned(), (0, 0));
        }
        let gained = self.by_queue.get_mut(queue).expect("it was made");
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

impl Commands<'_, '_> {
    pub(super) fn put(&mut self, put: QueuePut) -> Result<Numbers, Rejection> {
        self.put_all(put.jobs, &mut Growth::default())
    }

    /// Puts jobs, except those whose keys are taken.
    pub(super) fn put_all(
        &mut self,
        jobs: Vec<NewJob>,
        growth: &mut Growth,
    ) -> Result<Numbers, Rejection> {
        let before = self.context.records.get(stored::NEWEST);
        let before = before.map_or(0, stored::newest);
        // Even a snapshot without jobs may be older than some.
        let before = before.max(self.context.restored_after(0).unwrap_or(0));
        let mut newest = before;
        let mut numbers = Numbers::default();
        for job in jobs {
            validate_name(&job.queue).map_err(Rejection::Invalid)?;
            if let Some(number) = self.with_key(&job.queue, &job.key, growth) {
                numbers.all.push(number);
                numbers.known.push(number);
                continue;
            }
            newest += 1;
            if !job.key.is_empty() {
                let key = (job.queue.clone(), job.key.clone());
                growth.keys.insert(key, newest);
            }
            let job = self.job(job);
            let value = Bytes::from(job.encode_to_vec());
            self.make_room(&job.queue, value.len(), growth)?;
            numbers.all.push(newest);
            #[cfg(feature = "plants")]
            if numbers.all.len() > 1 && conclave_core::plant::is("put-only-the-first-job") {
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

    fn job(&self, new: NewJob) -> Job {
        #[cfg(feature = "plants")]
        let new = match conclave_core::plant::is("halve-the-delay") {
            true => NewJob {
                delay_ms: new.delay_ms / 2,
                ..new
            },
            false => new,
        };
        let now = self.context.now();
        Job {
            expires_ms: self.expires(&new.queue, new.delay_ms, new.due_ms),
            queue: new.queue,
            body: new.body,
            headers: new.headers,
            priority: new.priority,
            group: new.group,
            key: new.key,
            put_ms: now,
            not_before_ms: match new.delay_ms {
                0 => 0,
                delay_ms => after(now, delay_ms),
            },
            due_ms: new.due_ms,
            key_kept_ms: new.key_kept_ms,
        }
    }

    /// When a job that waits from now on expires; 0: never. A job that is due at a date never does,
    /// since nobody knows the log time of that date.
    fn expires(&self, queue: &str, delay_ms: u64, due_ms: u64) -> LogTime {
        match (self.index.settings(queue).waiting_ms_max(), due_ms) {
            (0, _) | (_, 1..) => 0,
            (max, 0) => after(self.context.now(), delay_ms.saturating_add(max)),
        }
    }

    /// The job that has this key. A dead job has lost its key.
    fn with_key(&self, queue: &str, key: &str, growth: &Growth) -> Option<JobNumber> {
        if key.is_empty() {
            return None;
        }
        let taken = growth.keys.get(&(queue.to_owned(), key.to_owned()));
        let known = || self.index.queue(queue)?.with_key(key);
        // The index does not know yet if this very command has ended that job.
        let has_it_still = |number: &JobNumber| {
            let job = self.context.records.get(&stored::job_key(*number));
            job.is_some() && !Status::of(&self.state(*number)).is_dead()
        };
        taken.copied().or_else(|| known().filter(has_it_still))
    }

    /// Counts one more job, if the queue has room for it.
    fn make_room(&self, queue: &str, bytes: usize, growth: &mut Growth) -> Result<(), Rejection> {
        let settings = self.index.settings(queue);
        let index = self.index.queue(queue);
        let jobs = index.map_or(0, QueueIndex::len) as u64;
        let old_bytes = index.map_or(0, |index| index.bytes);
        let (more, more_bytes) = growth.add(queue, 1, bytes as i64);
        let jobs_max = or(settings.jobs_max(), JOBS_MAX);
        let bytes_max = or(settings.bytes_max(), u64::MAX);
        let is_over = |old: u64, more: i64, max| more > 0 && old.saturating_add_signed(more) > max;
        let is_full = is_over(jobs, more, jobs_max) || is_over(old_bytes, more_bytes, bytes_max);
        match is_full && !growth.is_unlimited {
            true => Err(Rejection::Full(queue.to_owned())),
            false => Ok(()),
        }
    }

    pub(super) fn configure(&mut self, configure: QueueConfigure) -> Result<(), Rejection> {
        validate_name(&configure.queue).map_err(Rejection::Invalid)?;
        let before = self.index.settings(&configure.queue);
        let new = configure.settings.unwrap_or_default();
        let settings = Queue {
            attempts_max: new.attempts_max.or(before.attempts_max),
            backoff_ms: new.backoff_ms.or(before.backoff_ms),
            jobs_max: new.jobs_max.or(before.jobs_max),
            paused: new.paused.or(before.paused),
            bytes_max: new.bytes_max.or(before.bytes_max),
            waiting_ms_max: new.waiting_ms_max.or(before.waiting_ms_max),
            dead_ms_max: new.dead_ms_max.or(before.dead_ms_max),
        };
        if self.index.queue(&configure.queue).is_some() {
            // Allowed above the quota: a paused queue may fill the state, and must be resumed to
            // drain it.
            self.context.gives_back();
        }
        let key = stored::queue_key(&configure.queue);
        let value = settings.encode_to_vec().into();
        self.context.records.put(key, value, None);
        Ok(())
    }

    /// Returns the jobs that it has rescheduled. A dead job stays dead if another job has its key
    /// by now.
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
            may && self.run_again(*number, (delay_ms, due_ms), &mut growth)
        });
        rescheduled
    }

    /// Makes a job wait again, a dead one with no attempts counted. Returns whether it could.
    fn run_again(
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
                if self.with_key(queue, key, growth).is_some() {
                    return false;
                }
                let key = (queue.to_owned(), key.to_owned());
                growth.keys.insert(key, number);
                JobState::default()
            }
            _ => self.state(number),
        };
        let state = JobState {
            state: Some(match (due_ms, delay_ms) {
                (0, 0) => State::WaitsUntilMs(0),
                (0, delay_ms) => State::WaitsUntilMs(after(self.context.now(), delay_ms)),
                (due_ms, _) => State::DueMs(due_ms),
            }),
            expires_ms: or(self.expires(queue, delay_ms, due_ms), LogTime::MAX),
            ..before
        };
        self.write(number, &state, None);
        true
    }

    /// Makes some dead jobs of a queue run again: one bounded step.
    pub(super) fn redrive(&mut self, redrive: &QueueRedrive) -> Result<Reply, Rejection> {
        let mut growth = Growth::default();
        let which = (redrive.after, redrive.up_to, true);
        self.step(&redrive.queue, which, |this, number| {
            this.run_again(number, (0, 0), &mut growth)
        })
    }

    /// Returns the jobs that it has deleted. Claimed jobs stay.
    pub(super) fn delete(&mut self, delete: QueueDelete) -> Vec<JobNumber> {
        let mut deleted = distinct(delete.numbers);
        deleted.retain(|number| self.delete_unclaimed(*number));
        deleted
    }

    fn delete_unclaimed(&mut self, number: JobNumber) -> bool {
        let found = self.index.find(number);
        let may = found.is_some_and(|(_, status)| !status.is_claimed());
        if may {
            self.delete_one(number, &mut Growth::default());
        }
        may
    }

    /// Deletes some jobs of a queue that nobody has claimed: one bounded step. `with_settings`
    /// deletes claimed jobs, too, and after the last step the queue itself.
    pub(super) fn purge(&mut self, purge: &QueuePurge) -> Result<Reply, Rejection> {
        let which = (purge.after, purge.up_to, purge.dead_only);
        let reply = self.step(&purge.queue, which, |this, number| {
            if purge.with_settings {
                this.delete_one(number, &mut Growth::default());
            }
            purge.with_settings || this.delete_unclaimed(number)
        })?;
        if let Reply::Stepped { after, up_to, .. } = reply
            && after == up_to
            && purge.with_settings
        {
            let settings = stored::queue_key(&purge.queue);
            self.context.records.delete(&settings);
        }
        Ok(reply)
    }

    /// Calls `change` for some jobs of a queue, and returns how to go on. It takes jobs with
    /// numbers above `after` and up to `up_to`; 0 means the newest job of all queues.
    fn step(
        &mut self,
        queue: &str,
        (after, up_to, dead_only): (JobNumber, JobNumber, bool),
        mut change: impl FnMut(&mut Self, JobNumber) -> bool,
    ) -> Result<Reply, Rejection> {
        validate_name(queue).map_err(Rejection::Invalid)?;
        let newest = self.context.records.get(stored::NEWEST);
        let up_to = or(up_to, newest.map_or(0, stored::newest));
        // Leaves time for the other commands of this entry.
        let max = match self.context.is_busy() {
            true => 1,
            false => limits::JOBS_PURGED_MAX,
        };
        let index = self.index.queue(queue).into_iter();
        let jobs = index.flat_map(|index| index.jobs_after(after, dead_only));
        let mut jobs = jobs.take_while(|number| *number <= up_to);
        let (mut changed, mut after) = (0, after);
        for number in jobs.by_ref().take(max) {
            after = number;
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
        }
        self.context.records.delete(&stored::state_key(number));
        self.context.records.delete(&key);
    }

    /// A timer or the date of a job has fired.
    pub(super) fn end_of_time(&mut self, number: JobNumber) {
        let before = self.state(number);
        let now = self.context.now();
        let (queue, status) = self.index.find(number).expect("it has a timer");
        let state = match status {
            Status::Dead(_) | Status::Done(_) => {
                return self.delete_one(number, &mut Growth::default());
            }
            Status::Claimed(_) => {
                let why = "its worker took longer than it had";
                self.index.after_loss(number, before, why, now)
            }
            _ if self.index.is_expired(number, now) => JobState {
                error: "it waited for too long".to_owned(),
                state: Some(self.index.death(queue, now)),
                ..before
            },
            _ => JobState {
                state: Some(State::WaitsUntilMs(0)),
                ..before
            },
        };
        self.write(number, &state, None);
    }

    pub(super) fn state(&self, number: JobNumber) -> JobState {
        let found = self.context.records.get(&stored::state_key(number));
        found.map(stored::state).unwrap_or_default()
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

impl Index {
    /// The state of a job that dies now.
    pub(super) fn death(&self, queue: &str, now: LogTime) -> State {
        let until_ms = match self.settings(queue).dead_ms_max() {
            0 => 0,
            dead_ms_max => after(now, dead_ms_max),
        };
        State::Dead(Dead {
            since_ms: now,
            until_ms,
        })
    }
}

/// The log time that is `ms` from now. Log time is cut to whole milliseconds, so this adds one to
/// keep it from coming early.
pub(super) fn after(now: LogTime, ms: u64) -> LogTime {
    now.saturating_add(ms).saturating_add(1)
}

/// The setting, or the default if it is 0.
pub(super) fn or(setting: u64, default: u64) -> u64 {
    if setting == 0 { default } else { setting }
}

fn distinct(mut numbers: Vec<JobNumber>) -> Vec<JobNumber> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}
