//! The events of queues and schedules. A job that succeeds at once has none, unless it is scheduled.

use std::collections::BTreeMap;

use conclave_core::{
    apply_version::HISTORY_GAPS_SINCE,
    history::{Category, Event, Recorder, Subject, event, holder},
    ids::SessionId,
    keyspace::Change,
    records::Records,
    session::Sessions,
};
use conclave_proto::internal::{
    Job, JobGroup, JobSchedule, JobState, Queue, QueueConfigureGroup, QueuePurge, job_state::State,
};

use super::{
    commands::{Commands, Numbers, settings::effective_settings},
    cron_as_written,
    index::{JobNumber, jobs_of_queue::QueueIndex},
    rate,
    status::Stage,
    stored,
};

/// Schedules with shorter intervals record their runs in a category of their own, since they would
/// evict the runs of nightly ones. Changing it needs a new apply version.
const FREQUENT_MS: u64 = 10 * 60_000;

/// What a schedule did at one of its run times.
pub(super) enum Run {
    Put(Numbers),
    /// A later run time had passed too.
    Missed,
    Overflow,
}

/// Records a failed attempt or a death, if this change of a job's state is one.
pub(super) fn record_failure(recorder: &mut Recorder<'_>, number: JobNumber, change: &Change) {
    let state = |record: &Option<_>| record.as_ref().map(stored::state).unwrap_or_default();
    let (before, after) = (state(&change.before), state(&change.after));
    let has_died = after.deaths > before.deaths;
    let job = recorder.records.get(&stored::job_key(number));
    let Some(job) = job.filter(|_| has_died || after.failures > before.failures) else {
        return;
    };
    let job = stored::job(job);
    let session = change.before.as_ref().and_then(|it| it.lease);
    let failed = Event {
        detail: after.error,
        ..attempt(recorder.sessions, number, &job, &before, session)
    };
    if has_died {
        recorder.record(
            category_of(recorder.records, &job),
            ended(failed, &job, "died"),
        );
    } else {
        recorder.record(Category::Attempts, failed);
    }
}

impl Commands<'_, '_> {
    pub(super) fn record_done(
        &mut self,
        number: JobNumber,
        state: &JobState,
        session: Option<SessionId>,
    ) {
        let view = self.context.view();
        if let Some((_, job)) = self.effective_job(number) {
            let done = attempt(view.sessions, number, &job, state, session);
            self.context
                .record(category_of(view.records, &job), ended(done, &job, "done"));
        }
    }

    /// Records the outcome of a run. The call that caused it has an event of its own.
    pub(super) fn record_cancelled_run(&mut self, number: JobNumber, job: &Job) {
        let cancelled = Event {
            jobs: vec![number],
            ..event(Subject::Queue, &job.queue, "")
        };
        let category = category_of(self.context.view().records, job);
        self.context
            .record(category, ended(cancelled, job, "cancelled"));
    }

    /// Records a call on single jobs, once for each of their queues. The index still has the jobs as
    /// they were before the command.
    pub(super) fn record_jobs(&mut self, action: &str, numbers: &[JobNumber]) {
        let mut by_queue = BTreeMap::<_, Vec<_>>::new();
        for number in numbers {
            if let Some((queue, status)) = self.index.find(*number) {
                let is_redrive = action == "rescheduled" && status.is_dead();
                let action = if is_redrive { "redriven" } else { action };
                by_queue.entry((queue, action)).or_default().push(*number);
            }
        }
        for ((queue, action), jobs) in by_queue {
            let changed = Event {
                count: jobs.len() as u64,
                jobs,
                ..event(Subject::Queue, queue, action)
            };
            self.context.record(Category::JobOperations, changed);
        }
    }

    /// Records the first step of a purge, with the jobs that all steps will find.
    pub(super) fn record_purge(&mut self, purge: &QueuePurge) {
        let Some(counts) = self.index.queue(&purge.queue).map(QueueIndex::counts) else {
            return;
        };
        let (action, count, detail) = match (purge.with_settings, purge.dead_only) {
            (_, true) => ("purged", counts.dead, "only dead jobs"),
            (true, _) => ("deleted", counts.sum(), ""),
            (false, _) => ("purged", counts.sum() - counts.claimed, ""),
        };
        let purged = match count {
            0 => event(Subject::Queue, &purge.queue, action),
            _ => self.on_all_jobs(&purge.queue, purge.dead_only, action),
        };
        self.record_call(Event {
            count: count as u64,
            detail: detail.to_owned(),
            ..purged
        });
    }

    /// The same for a redrive.
    pub(super) fn record_redrive(&mut self, queue: &str) {
        let dead = self.index.queue(queue).map_or(0, |it| it.counts().dead);
        if dead > 0 {
            self.record_call(Event {
                count: dead as u64,
                ..self.on_all_jobs(queue, true, "redriven")
            });
        }
    }

    /// An event with the range of a queue's jobs, so that a search for one of them finds it.
    fn on_all_jobs(&self, queue: &str, dead_only: bool, action: &str) -> Event {
        let index = self.index.queue(queue);
        let index = index.filter(|_| self.has_version(HISTORY_GAPS_SINCE));
        let stage = dead_only.then_some(Stage::Dead);
        let mut jobs = index
            .into_iter()
            .flat_map(|it| it.jobs_between(0, JobNumber::MAX, stage));
        let first_job = jobs.next().unwrap_or(0);
        Event {
            first_job,
            last_job: jobs.next_back().unwrap_or(first_job),
            ..event(Subject::Queue, queue, action)
        }
    }

    /// Records only changes, since programs declare their queues at each start.
    pub(super) fn record_settings(&mut self, queue: &str, before: Queue, after: Queue) {
        let version = self.context.view().system.apply_version();
        let values = |settings| named_settings(&effective_settings(settings, version));
        let detail = differences(&values(before), &values(after));
        if !detail.is_empty() {
            self.record_call(Event {
                detail,
                ..event(Subject::Queue, queue, "configured")
            });
        }
        if before.paused() != after.paused() {
            let action = if after.paused() { "paused" } else { "resumed" };
            self.record_call(event(Subject::Queue, queue, action));
        }
    }

    /// Records what an operator has changed about a group.
    pub(super) fn record_group_change(
        &mut self,
        change: &QueueConfigureGroup,
        before: &JobGroup,
        after: &JobGroup,
    ) {
        let group = &change.group;
        let mut record = |action, detail| {
            self.record_call(Event {
                detail,
                ..event(Subject::Queue, &change.queue, action)
            });
        };
        let limits = differences(&named_limits(before), &named_limits(after));
        if !limits.is_empty() {
            record("group_configured", format!("{group}: {limits}"));
        }
        match (after.paused_until_ms, change.pause_ms) {
            (until, _) if until == before.paused_until_ms => {}
            (0, _) => record("group_resumed", group.clone()),
            (_, None) => record("group_paused", group.clone()),
            (_, Some(ms)) => record("group_paused", format!("{group}: for {ms} ms")),
        }
    }

    pub(super) fn record_declared(&mut self, name: &str, schedule: &JobSchedule) {
        let detail = match schedule.every_ms {
            0 => format!("{} {}", cron_as_written(schedule), schedule.zone),
            every_ms => format!("every {every_ms} ms"),
        };
        self.record_call(Event {
            detail: detail.trim().to_owned(),
            ..event(Subject::Schedule, name, "declared")
        });
    }

    pub(super) fn record_unscheduled(&mut self, name: &str) {
        self.record_call(event(Subject::Schedule, name, "deleted"));
    }

    /// Records the run that the schedule has just reached.
    pub(super) fn record_run(&mut self, name: &str, schedule: &JobSchedule, run: &Run) {
        let run = match run {
            Run::Put(numbers) => put(name, schedule, numbers),
            Run::Missed => skipped(name, "a later run was already due"),
            Run::Overflow => skipped(name, "the queue or the cluster was full"),
        };
        let since_ms = schedule.reached_ms;
        self.context
            .record(runs_of(schedule), Event { since_ms, ..run });
    }

    /// Records the runs that were skipped before their times had been computed.
    pub(super) fn record_missed(&mut self, name: &str, schedule: &JobSchedule, since_ms: u64) {
        let missed = Event {
            since_ms,
            ..event(Subject::Schedule, name, "missed")
        };
        self.context.record(runs_of(schedule), missed);
    }

    pub(super) fn record_run_on_demand(
        &mut self,
        name: &str,
        schedule: &JobSchedule,
        numbers: &Numbers,
    ) {
        self.context
            .record(Category::JobOperations, put(name, schedule, numbers));
    }

    fn record_call(&mut self, event: Event) {
        self.context.record(Category::QueueOperations, event);
    }
}

/// A failure of the attempt that `state` describes.
fn attempt(
    sessions: &Sessions,
    number: JobNumber,
    job: &Job,
    state: &JobState,
    session: Option<SessionId>,
) -> Event {
    let (attempt, token) = match &state.state {
        Some(State::Claimed(claim)) => (state.attempts, claim.token),
        _ => (0, 0),
    };
    Event {
        jobs: vec![number],
        attempt,
        token,
        holder: session.map(|id| holder(sessions, id)),
        ..event(Subject::Queue, &job.queue, "failed")
    }
}

fn ended(event: Event, job: &Job, action: &str) -> Event {
    Event {
        action: action.to_owned(),
        schedule: job.schedule.clone(),
        ..event
    }
}

fn put(name: &str, schedule: &JobSchedule, numbers: &Numbers) -> Event {
    let replaces = schedule.job.as_ref().is_some_and(|job| job.replace);
    let run = if numbers.known.is_empty() || replaces {
        event(Subject::Schedule, name, "enqueued")
    } else {
        skipped(name, "an earlier job still had its key")
    };
    let jobs = numbers.all.clone();
    Event { jobs, ..run }
}

fn skipped(name: &str, why: &str) -> Event {
    Event {
        detail: why.to_owned(),
        ..event(Subject::Schedule, name, "skipped")
    }
}

/// Where the end of a job is recorded.
fn category_of(records: &Records, job: &Job) -> Category {
    if job.schedule.is_empty() {
        return Category::Attempts;
    }
    let schedule = records.get(&stored::schedule_key(&job.schedule));
    schedule.map_or(Category::Runs, |it| runs_of(&stored::schedule(it)))
}

fn runs_of(schedule: &JobSchedule) -> Category {
    let next_ms = schedule.dates.first().copied().unwrap_or(u64::MAX);
    if next_ms.saturating_sub(schedule.reached_ms) < FREQUENT_MS {
        Category::FrequentRuns
    } else {
        Category::Runs
    }
}

/// Describes the named values that differ.
fn differences(before: &[(&str, u64)], after: &[(&str, u64)]) -> String {
    let changes = before.iter().zip(after).filter(|(old, new)| old != new);
    let changes = changes.map(|((name, old), (_, new))| format!("{name} {old} -> {new}"));
    Vec::from_iter(changes).join(", ")
}

/// A group's own limits, with their names in the API.
fn named_limits(record: &JobGroup) -> [(&'static str, u64); 4] {
    let rate = rate::effective(record.rate.unwrap_or_default());
    [
        ("rate_max", rate.rate_max().into()),
        ("rate_period_ms", rate.rate_period_ms()),
        ("burst_max", rate.burst_max().into()),
        ("concurrency", record.concurrency.into()),
    ]
}

/// The settings apart from `paused`, with their names in the API.
fn named_settings(settings: &Queue) -> [(&'static str, u64); 21] {
    let group_rate = settings.group_rate.unwrap_or_default();
    let policy = settings.policy.unwrap_or_default();
    let ordering = settings.ordering.unwrap_or_default();
    [
        ("attempts_max", settings.attempts_max().into()),
        ("backoff_ms", settings.backoff_ms()),
        ("jobs_max", settings.jobs_max()),
        ("bytes_max", settings.bytes_max()),
        ("waiting_ms_max", settings.waiting_ms_max()),
        ("dead_ms_max", settings.dead_ms_max()),
        ("backoff_ms_max", policy.backoff_ms_max()),
        ("jitter_percent", policy.jitter_percent().into()),
        ("attempt_timeout_ms", policy.attempt_timeout_ms()),
        ("result_kept_ms", policy.result_kept_ms()),
        ("concurrency_max", policy.concurrency_max().into()),
        ("rate_max", policy.rate_max().into()),
        ("rate_period_ms", policy.rate_period_ms()),
        ("burst_max", policy.burst_max().into()),
        ("halt_on_dead", ordering.halt_on_dead().into()),
        ("group_concurrency", ordering.group_concurrency().into()),
        ("fair", ordering.fair().into()),
        ("unordered", ordering.unordered().into()),
        ("group_rate.rate_max", group_rate.rate_max().into()),
        ("group_rate.rate_period_ms", group_rate.rate_period_ms()),
        ("group_rate.burst_max", group_rate.burst_max().into()),
    ]
}
