//! Schedules for recurring jobs.
//!
//! The leader's server computes the run times. Members must not evaluate cron expressions during
//! apply, since their time zone rules may differ.
//!
//! A run that finds its queue or the cluster full stays due, as if the cluster were down. It is tried
//! again after a quarter of the time for which it has been late, within [`RETRY_MS`].

use std::ops::RangeInclusive;

use bytes::Bytes;
use conclave_core::{
    apply_version::{OWNED_SCHEDULES_SINCE, POSTPONED_RUNS_SINCE},
    limits, planted,
    space::Consumer,
};
use conclave_proto::internal::{Horizon, JobSchedule, NewJob, QueueDates, QueueSchedule};
use prost::Message as _;

use super::{Commands, Numbers, or};
use crate::{
    name::validate_name,
    queue::{
        Rejection,
        conflict::{Conflict, check_job},
        cost,
        history::Run,
        legacy,
        space::Growth,
        stored,
    },
};

/// How many future run times a schedule can hold. It leaves room for those that `calendar` adds at
/// once, but each run rewrites the record with all of them. Changing it needs a new apply version.
const RUN_TIMES_MAX: usize = 64;
/// The pause before a run that found no room is tried again. Each try is an entry in the log. Changing
/// it needs a new apply version.
const RETRY_MS: RangeInclusive<u64> = 1_000..=60_000;

impl Commands<'_, '_> {
    pub(in crate::queue) fn schedule(&mut self, schedule: QueueSchedule) -> Result<(), Rejection> {
        validate_name(&schedule.name).map_err(Rejection::Invalid)?;
        let key = stored::schedule_key(&schedule.name);
        let name = schedule.name;
        let before = self.context.records.get(&key).map(stored::schedule);
        let owner = before.as_ref().and_then(|it| Some(&it.job.as_ref()?.queue));
        let Some(schedule) = schedule.schedule else {
            if before.is_some() && (schedule.queue.is_empty() || owner == Some(&schedule.queue)) {
                self.record_unscheduled(&name);
                self.context.records.delete(&key);
            }
            return Ok(());
        };
        let no_job = NewJob::default();
        let job = schedule.job.as_ref().unwrap_or(&no_job);
        check_job(job)?;
        if !job.batch.is_empty() || !job.after.is_empty() {
            return Err(Conflict::ScheduledBatch.about(&job.queue));
        }
        if let Some(owner) = owner.filter(|it| **it != job.queue)
            && self.has_version(OWNED_SCHEDULES_SINCE)
        {
            return Err(Conflict::ScheduleOfOtherQueue.about(owner));
        }
        let wall_ms = self.context.date_ms();
        let gain = match before.as_ref().and_then(|before| before.job.as_ref()) {
            Some(before) => job.encoded_len().saturating_sub(before.encoded_len()) as u64,
            None => {
                let bytes = (key.len() + schedule.encoded_len()) as u64;
                bytes + limits::RECORD_OVERHEAD_BYTES + cost::SCHEDULE_BYTES
            }
        };
        if gain > 0 {
            self.context.needs_space(Consumer::Records, gain);
        }
        let schedule = match before {
            _ if !self.has_policies() => legacy::declared_v4(schedule, wall_ms),
            _ if planted!(ResetTheSchedule) => begun(schedule, wall_ms),
            Some(before) if has_same_rule(&before, &schedule) => {
                if (&before.job, before.skips_missed) == (&schedule.job, schedule.skips_missed) {
                    return Ok(());
                }
                JobSchedule {
                    job: schedule.job,
                    skips_missed: schedule.skips_missed,
                    ..before
                }
            }
            _ => begun(schedule, wall_ms),
        };
        self.record_declared(&name, &schedule);
        self.write_schedule(key, &schedule);
        Ok(())
    }

    /// Adds run times to a schedule, unless it has changed since they were computed. If the
    /// cluster's wall clock was set back, rewinds the schedule instead.
    pub(in crate::queue) fn add_run_times(&mut self, runs: QueueDates) {
        let key = stored::schedule_key(&runs.name);
        let Some(record) = self.context.records.get(&key) else {
            return;
        };
        let mut schedule = stored::schedule(record);
        if schedule.known_ms != runs.known_ms || !runs.dates.is_sorted() {
            return;
        }
        if self.has_policies() {
            // Allowed above the quota, since a schedule has a bounded number of run times.
            self.context.gives_back();
        }
        if schedule.reached_ms > self.context.date_ms() {
            let schedule = rewound(schedule, self.context.date_ms());
            return self.write_schedule(key, &schedule);
        }
        if runs.missed_ms != 0 {
            self.record_missed(&runs.name, &schedule, runs.missed_ms);
        }
        schedule.horizon = runs.horizon;
        for run_ms in runs.dates {
            if run_ms > schedule.known_ms && schedule.dates.len() < RUN_TIMES_MAX {
                schedule.known_ms = run_ms;
                schedule.dates.push(run_ms);
            } else if run_ms > schedule.known_ms && schedule.horizon() == Horizon::End {
                schedule.set_horizon(Horizon::More);
            }
        }
        self.write_schedule(key, &schedule);
    }

    pub(in crate::queue) fn reach_run_time(&mut self, name: &str) {
        let key = stored::schedule_key(name);
        let record = self
            .context
            .records
            .get(&key)
            .expect("a due schedule exists");
        let mut schedule = stored::schedule(record);
        let run_ms = schedule.dates.remove(0);
        let next = schedule.dates.first();
        let is_missed = next.is_some_and(|next| *next <= self.context.date_ms());
        let is_had = run_ms != 0 && (schedule.had_from_ms..=schedule.had_to_ms).contains(&run_ms);
        let is_skipped = is_had || is_missed && schedule.skips_missed;
        let job = Vec::from_iter(schedule.job.clone().filter(|_| !is_skipped));
        if !self.has_policies() {
            self.write_schedule(key, &schedule);
            return self.put_scheduled_v4(job);
        }
        if planted!(PutADateTwice) {
            self.put_all(job.clone(), &mut Growth::scheduled(name, run_ms))
                .ok();
        }
        // A timer cannot be rolled back, so this must fail before it writes. Enqueuing a single job
        // does, except when `forbids_growth` holds.
        let mut growth = Growth::scheduled(name, run_ms);
        growth.is_unattended = true;
        let run = if job.is_empty() && schedule.retry_ms != 0 && !is_had {
            Run::Overflow
        } else if job.is_empty() {
            Run::Missed
        } else if self.forbids_growth() {
            Run::Overflow
        } else {
            self.put_all(job, &mut growth)
                .map_or(Run::Overflow, Run::Put)
        };
        if !is_skipped {
            let stays_due =
                self.has_version(POSTPONED_RUNS_SINCE) && !planted!(DropARunWithoutRoom);
            if stays_due && matches!(run, Run::Overflow) {
                return self.postpone_run(key, schedule, run_ms);
            }
            schedule.retry_ms = 0;
        }
        schedule.overflows += u64::from(matches!(run, Run::Overflow));
        schedule.reached_ms = run_ms;
        schedule.run_from_ms = if is_missed {
            0
        } else {
            or(schedule.run_from_ms, run_ms)
        };
        if !is_had {
            self.record_run(name, &schedule, &run);
        }
        self.write_schedule(key, &schedule);
    }

    fn postpone_run(&mut self, key: Bytes, mut schedule: JobSchedule, run_ms: u64) {
        let wall_ms = self.context.date_ms();
        let pause_ms =
            (wall_ms.saturating_sub(run_ms) / 4).clamp(*RETRY_MS.start(), *RETRY_MS.end());
        schedule.retry_ms = wall_ms.saturating_add(pause_ms);
        schedule.dates.insert(0, run_ms);
        self.write_schedule(key, &schedule);
    }

    /// Enqueues a schedule's job now. Returns no number if there is no such schedule.
    pub(in crate::queue) fn run_schedule(&mut self, name: &str) -> Result<Numbers, Rejection> {
        let Some(record) = self.context.records.get(&stored::schedule_key(name)) else {
            return Ok(Numbers::default());
        };
        let schedule = stored::schedule(record);
        let mut growth = Growth::scheduled(name, self.context.date_ms());
        let numbers = self.put_all(Vec::from_iter(schedule.job.clone()), &mut growth)?;
        self.record_run_on_demand(name, &schedule, &numbers);
        Ok(numbers)
    }

    fn write_schedule(&mut self, key: Bytes, schedule: &JobSchedule) {
        let value = schedule.encode_to_vec().into();
        self.context.records.put(key, value, None);
    }
}

/// The schedule's cron expression as the user wrote it.
pub fn cron_as_written(schedule: &JobSchedule) -> &str {
    or(&schedule.cron_as_written[..], &schedule.cron)
}

/// Whether a declaration repeats the stored rule, which then keeps its meaning and run times.
pub fn has_same_rule(stored: &JobSchedule, declared: &JobSchedule) -> bool {
    let fields = |schedule| cron_as_written(schedule).split_whitespace();
    let zone = |schedule: &JobSchedule| or(schedule.zone.trim(), "UTC").to_uppercase();
    (fields(stored).eq(fields(declared)) || stored.cron == declared.cron)
        && (zone(stored), stored.every_ms) == (zone(declared), declared.every_ms)
}

fn begun(schedule: JobSchedule, wall_ms: u64) -> JobSchedule {
    JobSchedule {
        dates: Vec::new(),
        known_ms: wall_ms,
        reached_ms: wall_ms,
        ..schedule
    }
}

/// Rewinds a schedule to an earlier time. An interval keeps its phase.
fn rewound(schedule: JobSchedule, wall_ms: u64) -> JobSchedule {
    let ahead_ms = schedule.known_ms.saturating_sub(wall_ms);
    let back_ms = ahead_ms.checked_next_multiple_of(schedule.every_ms);
    let (had_from_ms, had_to_ms) = match schedule.run_from_ms {
        0 => (schedule.had_from_ms, schedule.had_to_ms),
        from_ms => (from_ms, schedule.reached_ms),
    };
    JobSchedule {
        dates: Vec::new(),
        known_ms: schedule
            .known_ms
            .saturating_sub(back_ms.unwrap_or(ahead_ms)),
        horizon: Horizon::Unknown.into(),
        reached_ms: wall_ms,
        run_from_ms: 0,
        retry_ms: 0,
        had_from_ms,
        had_to_ms,
        ..schedule
    }
}
