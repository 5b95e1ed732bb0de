//! Commands that configure and repair queues.

use std::{
    cell::Cell,
    os::unix::ffi::OsStringExt as _,
    time::{Duration, Instant},
};

use conclave_client::{
    JobStatus, NewJob, PutJob, QueueAdmin, QueueInfo, QueueOptions, QueueOrdering, QueuePolicy,
    QueueSettings, Rule,
};
use serde_json::json;

use super::{
    args::{
        CreateArgs, PauseArgs, PurgeArgs, QueueCommand, QueueOrGroup, RedriveArgs, RescheduleArgs,
        ScheduleArgs,
    },
    groups, obstacles,
    put::with_options,
    render, surprises, unknown,
};
use crate::common::{
    date,
    failure::{Failure, GENERAL},
    output::{self, Format},
};

pub(super) async fn run(
    queues: &QueueAdmin,
    command: QueueCommand,
    format: Format,
) -> Result<u8, Failure> {
    match command {
        QueueCommand::Redrive(args) => return redrive(queues, args, format).await,
        QueueCommand::Schedule(args) => schedule(queues, args, format).await?,
        QueueCommand::RunSchedule(args) => run_schedule(queues, &args.name, format).await?,
        QueueCommand::Unschedule(args) => unschedule(queues, &args.name).await?,
        QueueCommand::Reschedule(args) => return reschedule(queues, args, format).await,
        QueueCommand::Cancel(args) => {
            let done = queues.cancel(&args.numbers).await?;
            return changed(&args.numbers, &done, "cancelled", format);
        }
        QueueCommand::Pause(args) => pause(queues, args).await?,
        QueueCommand::Resume(args) => resume(queues, args).await?,
        QueueCommand::Limit(args) => groups::limit(queues, args).await?,
        QueueCommand::Create(args) => create(queues, args).await?,
        QueueCommand::Purge(args) => purge(queues, args, format).await?,
        QueueCommand::Delete(args) => {
            let progress = Progress::default();
            if queues.stats(&args.queue).await?.is_none() {
                return Err(Failure::new(GENERAL, unknown(&args.queue)));
            }
            let deleted = queues.delete(&args.queue, |done| progress.report(done));
            render::count_of(&args.queue, deleted.await?, "deleted", format)?;
        }
        _ => unreachable!("the other commands are handled elsewhere"),
    }
    Ok(0)
}

async fn purge(queues: &QueueAdmin, args: PurgeArgs, format: Format) -> Result<(), Failure> {
    let queue = &args.queue.queue;
    let progress = Progress::default();
    let before = surprises::before(queues, queue).await;
    let deleted = queues.purge(queue, args.dead, |done| progress.report(done));
    counted(queues, queue, deleted.await?, "deleted", format).await?;
    if args.dead {
        surprises::lifted_halts(before.halted_groups);
    } else {
        surprises::spared_by_purge(&before);
    }
    Ok(())
}

/// Prints the number of changed jobs. If it is zero, checks whether the queue exists.
async fn counted(
    queues: &QueueAdmin,
    queue: &str,
    jobs: u64,
    how: &str,
    format: Format,
) -> Result<(), Failure> {
    if jobs == 0 && queues.queue(queue).await?.is_none() {
        output::report_line(&unknown(queue));
    }
    Ok(render::count_of(queue, jobs, how, format)?)
}

async fn run_schedule(queues: &QueueAdmin, name: &str, format: Format) -> Result<(), Failure> {
    let PutJob { number, is_new, .. } = queues.run_schedule(name).await?;
    if !is_new {
        output::report_line(&format!("job {number} already has the schedule's key"));
    }
    Ok(match format {
        Format::Json => output::json(&json!({ "number": number, "new": is_new })),
        Format::Table => output::text(&format!("{number}\n")),
    }?)
}

async fn unschedule(queues: &QueueAdmin, name: &str) -> Result<(), Failure> {
    let schedules = queues.schedules().await?;
    let mut known = schedules.iter().filter_map(|it| it.schedule.as_ref());
    if !known.any(|schedule| schedule.name == name) {
        let name = output::plain(name);
        return Err(Failure::new(
            GENERAL,
            format!("schedule `{name}` not found"),
        ));
    }
    Ok(queues.unschedule(name).await?)
}

async fn redrive(queues: &QueueAdmin, args: RedriveArgs, format: Format) -> Result<u8, Failure> {
    let queue = &args.queue.queue;
    if args.numbers.is_empty() {
        let before = surprises::before(queues, queue).await;
        let redriven = queues.redrive(queue).await?;
        counted(queues, queue, redriven, "redriven", format).await?;
        surprises::skipped_by_redrive(&before, redriven);
        return Ok(0);
    }
    for number in &args.numbers {
        let job = queues.job(*number).await?;
        let is_dead = job.is_some_and(|info| {
            let is_of_queue = info.job.as_ref().is_some_and(|job| job.queue == *queue);
            is_of_queue && info.status() == JobStatus::Dead
        });
        if !is_dead {
            let queue = output::plain(queue);
            let other = format!("job {number} is not a dead job in `{queue}`; nothing was changed");
            return Err(Failure::new(GENERAL, other));
        }
    }
    let done = queues.redrive_jobs(&args.numbers).await?;
    changed(&args.numbers, &done, "redriven", format)
}

async fn reschedule(
    queues: &QueueAdmin,
    args: RescheduleArgs,
    format: Format,
) -> Result<u8, Failure> {
    let numbers = &args.jobs.numbers;
    let done = if args.clear_progress {
        queues
            .reschedule_and_clear_progress(numbers, args.delay, args.force)
            .await?
    } else {
        queues.reschedule(numbers, args.delay, args.force).await?
    };
    changed(numbers, &done, "rescheduled", format)
}

async fn schedule(queues: &QueueAdmin, args: ScheduleArgs, format: Format) -> Result<(), Failure> {
    let rule = match (args.cron, args.every) {
        (Some(line), _) => Rule::cron(line).zone(args.zone),
        (None, every) => Rule::every(every.unwrap_or_default()),
    };
    let rule = if args.run_missed {
        rule.run_missed()
    } else {
        rule
    };
    let mut job = with_options(NewJob::new(args.body.into_vec()), &args.job).queue(args.queue);
    if let Some(key) = args.key {
        job = job.key(key);
    }
    if args.replace {
        job = job.replace();
    }
    if let Some(max) = args.attempts {
        job = job.attempts(max);
    }
    let dates = queues.declare(&args.name, rule, job).await?;
    let next_ms = Vec::from_iter(dates.into_iter().map(date::ms));
    Ok(match format {
        Format::Json => output::json(&json!({ "name": args.name, "next_ms": next_ms })),
        Format::Table => output::text(&String::from_iter(
            next_ms.into_iter().map(|it| date::show(it) + "\n"),
        )),
    }?)
}

/// Prints the changed jobs, which must be sorted, and reports those that could not be changed.
fn changed(requested: &[u64], done: &[u64], how: &str, format: Format) -> Result<u8, Failure> {
    match format {
        Format::Json => output::json(&json!({ "jobs": done }))?,
        Format::Table => output::text(&format!("{} {how}\n", render::count(done.len() as u64)))?,
    }
    let is_left = |job: &&u64| done.binary_search(job).is_err();
    let left = Vec::from_iter(requested.iter().filter(is_left));
    let Some(first) = left.first() else {
        return Ok(0);
    };
    let more = match left.len() {
        1 => String::new(),
        more => format!(" and {} more", more - 1),
    };
    let why = match how {
        "cancelled" => "not found, or already done",
        _ => "not found, claimed, done, or dead while another job has the same key",
    };
    let text = format!("not {how}: job {first}{more}: {why}");
    Err(Failure::new(GENERAL, text))
}

/// Fails for an unknown queue. A change would create it, and so hide a mistyped name.
pub(super) async fn existing(queues: &QueueAdmin, queue: &str) -> Result<QueueInfo, Failure> {
    queues.queue(queue).await?.ok_or_else(|| {
        let text = format!("{}; create it with `conclave queue create`", unknown(queue));
        Failure::new(GENERAL, text)
    })
}

async fn pause(queues: &QueueAdmin, args: PauseArgs) -> Result<(), Failure> {
    let queue = &args.target.queue.queue;
    if let Some(group) = &args.target.group {
        return groups::pause(queues, queue, group, args.duration).await;
    }
    existing(queues, queue).await?;
    set_paused(queues, queue, true).await
}

async fn resume(queues: &QueueAdmin, args: QueueOrGroup) -> Result<(), Failure> {
    let queue = &args.queue.queue;
    if let Some(group) = &args.group {
        return groups::resume(queues, queue, group).await;
    }
    let info = existing(queues, queue).await?;
    set_paused(queues, queue, false).await?;
    obstacles::report_pauses(&info);
    Ok(())
}

async fn set_paused(queues: &QueueAdmin, queue: &str, is_paused: bool) -> Result<(), Failure> {
    let settings = QueueSettings {
        paused: Some(is_paused),
        ..QueueSettings::default()
    };
    Ok(queues.configure(queue, settings).await?)
}

async fn create(queues: &QueueAdmin, args: CreateArgs) -> Result<(), Failure> {
    let settings = QueueSettings {
        attempts_max: args.attempts,
        backoff_ms: args.backoff.map(ms),
        jobs_max: args.jobs_max,
        paused: None,
        bytes_max: args.bytes_max,
        waiting_ms_max: args.waiting_max.map(ms),
        dead_ms_max: args.dead_max.map(ms),
    };
    let policy = QueuePolicy {
        backoff_ms_max: args.backoff_max.map(ms),
        jitter_percent: args.jitter,
        attempt_timeout_ms: args.job.attempt_timeout.map(ms),
        result_kept_ms: args.job.keep_result.map(ms),
        concurrency_max: args.concurrency,
        rate_max: args.rate.map(|(count, _)| count),
        rate_period_ms: args.rate.map(|(_, period)| ms(period)),
        burst_max: args.burst,
    };
    let ordering = QueueOrdering {
        halt_on_dead: args.halt_on_dead,
        group_concurrency: args.group_concurrency,
        fair: args.fair,
    };
    let ordering = changed_only(ordering);
    let policy = changed_only(policy);
    let mut change = QueueOptions {
        settings: Some(settings),
        policy,
        ordering,
        unordered: args.unordered,
        group_rate: None,
    };
    if let Some((count, period)) = args.group_rate {
        let rate = change.group_rate.get_or_insert_default();
        rate.rate_max = Some(count);
        rate.rate_period_ms = Some(ms(period));
    }
    if let Some(burst) = args.group_burst {
        change.group_rate.get_or_insert_default().burst_max = Some(burst);
    }
    let queue = &args.queue.queue;
    let before = surprises::before(queues, queue).await;
    queues.configure(queue, change.clone()).await?;
    surprises::unchanged_backlog(&before, &change);
    Ok(())
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

fn changed_only<T: Default + PartialEq>(options: T) -> Option<T> {
    (options != T::default()).then_some(options)
}

/// Prints the progress of a long operation every second.
struct Progress(Cell<Instant>);

impl Default for Progress {
    fn default() -> Progress {
        Progress(Cell::new(Instant::now()))
    }
}

impl Progress {
    fn report(&self, done: u64) {
        if self.0.get().elapsed() >= Duration::from_secs(1) {
            self.0.set(Instant::now());
            output::report_line(&format!("{} deleted so far", render::count(done)));
        }
    }
}
