//! The command line of `conclave queue`.

use std::{
    ffi::OsString,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use clap::{ArgGroup, Args, Subcommand, builder::NonEmptyStringValueParser};

use super::{find::FindArgs, help};
use crate::common::{date, duration, flags, session::Guard};

pub(crate) const QUEUE_HELP: &str = "\
Each job goes to one worker at a time and is kept until completed.

Examples:
  conclave queue put thumbnails cat.jpg
  conclave queue work thumbnails --jobs 4 -- ./resize.sh
  conclave queue                         which queues are stuck, and why";

#[derive(Debug, Args)]
pub(crate) struct QueueArgs {
    #[command(subcommand)]
    pub(crate) what: Option<QueueCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// List queues and their problems (the default).
    #[command(after_help = help::LIST)]
    List,
    /// Enqueue jobs.
    #[command(after_help = help::PUT, aliases = ["enqueue", "add"])]
    Put(PutArgs),
    /// Run a command for each job.
    #[command(after_help = help::WORK)]
    Work(WorkArgs),
    /// Claim a job, for scripts that report the result themselves.
    #[command(after_help = help::TAKE)]
    Take(TakeArgs),
    /// Acknowledge a job as done.
    #[command(after_help = help::CLAIM)]
    Ack(AckArgs),
    /// Report a job as failed.
    #[command(after_help = help::CLAIM)]
    Nack(NackArgs),
    /// Requeue a job to run later, without using an attempt.
    #[command(after_help = help::SNOOZE)]
    Snooze(SnoozeArgs),
    /// Wait until jobs are finished, and print their results.
    #[command(after_help = help::WAIT)]
    Wait(WaitArgs),
    /// Extend the claim on a job.
    #[command(after_help = help::CLAIM)]
    Extend(ExtendArgs),
    /// Save how far a claimed job has got.
    #[command(after_help = help::PROGRESS)]
    Progress(ProgressArgs),
    /// Show a queue's settings and statistics.
    Stats(OneQueue),
    /// List a queue's groups, largest backlog first, and why they wait.
    #[command(after_help = help::GROUPS)]
    Groups(GroupsArgs),
    /// Show the next jobs and those awaiting retry.
    Peek(PeekArgs),
    /// Show one job, and why it does not run.
    Show(OneJob),
    /// List dead-letter jobs and why they failed.
    Dead(OneQueue),
    /// Search a queue or its finished jobs, and redrive or cancel the matches.
    #[command(after_help = help::FIND)]
    Find(FindArgs),
    /// Show the progress of a batch.
    #[command(after_help = help::BATCH)]
    Batch(BatchArgs),
    /// Requeue dead-letter jobs.
    #[command(after_help = help::REDRIVE, visible_alias = "retry", alias = "requeue")]
    Redrive(RedriveArgs),
    /// Change when jobs run.
    Reschedule(RescheduleArgs),
    /// Schedule a recurring job.
    #[command(after_help = help::SCHEDULE)]
    Schedule(ScheduleArgs),
    /// List schedules and their next run times.
    Schedules,
    /// Enqueue a schedule's job now, and print its number.
    RunSchedule(OneSchedule),
    /// Delete a schedule.
    Unschedule(OneSchedule),
    /// Delete unfinished or dead jobs, and stop those that are running.
    Cancel(SomeJobs),
    /// Pause job delivery for a queue, or for one of its groups.
    #[command(after_help = help::PAUSE)]
    Pause(PauseArgs),
    /// Resume job delivery for a queue, or for one of its groups.
    Resume(QueueOrGroup),
    /// Give one group a rate or a concurrency of its own.
    #[command(after_help = help::LIMIT)]
    Limit(LimitArgs),
    /// Create a queue or update its settings.
    #[command(after_help = help::CREATE)]
    Create(CreateArgs),
    /// Delete a queue's unclaimed jobs.
    Purge(PurgeArgs),
    /// Delete a queue with all of its jobs, claimed ones included.
    Delete(OneQueue),
}

#[derive(Debug, Args)]
pub(crate) struct OneQueue {
    /// The queue: 1 to 1,024 bytes, but not under `_conclave`.
    #[arg(value_parser = flags::text)]
    pub(crate) queue: String,
}

#[derive(Debug, Args)]
pub(crate) struct OneJob {
    /// Job number.
    pub(crate) number: u64,
}

#[derive(Debug, Args)]
pub(crate) struct BatchArgs {
    /// The batch, as given to `conclave queue put --batch`.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
}

#[derive(Debug, Args)]
pub(crate) struct SomeJobs {
    /// Job numbers.
    #[arg(required = true)]
    pub(crate) numbers: Vec<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Job body: any bytes, at most 1 MiB.
    #[arg(value_parser = flags::bytes(), conflicts_with_all = ["file", "lines"])]
    pub(crate) body: Option<OsString>,
    /// Read the body from a file.
    #[arg(long, conflicts_with = "lines")]
    pub(crate) file: Option<PathBuf>,
    /// Enqueue one job per non-empty line of stdin. UTF-16 is converted to UTF-8.
    #[arg(long)]
    pub(crate) lines: bool,
    /// Higher-priority jobs run first; may be negative.
    #[arg(
        long,
        default_value_t = 0,
        value_name = "N",
        allow_negative_numbers = true
    )]
    pub(crate) priority: i32,
    /// Delay the job by this long; at most 20 years.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) delay: Option<Duration>,
    /// Delay the job until this time: `2026-12-24 18:00` (local time), `2026-12-24T18:00Z`, or
    /// `2026-12-24 18:00 Asia/Tokyo`.
    #[arg(long, value_name = "DATE", conflicts_with = "delay", value_parser = date::parse)]
    pub(crate) at: Option<SystemTime>,
    /// Jobs in a group start in FIFO order, by default one at a time, and halt at a dead one.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) group: Option<String>,
    /// Deduplication key: if an unfinished job has it, print that job's number instead.
    #[arg(long = "unique", value_name = "KEY", conflicts_with = "lines", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) key: Option<String>,
    /// Keep the key reserved for this long after the job is done.
    #[arg(long = "unique-for", value_name = "TIME", requires = "key", value_parser = duration::parse)]
    pub(crate) keep_key: Option<Duration>,
    /// If a job has the --unique key, give it this body and delay; if it is running, run it again.
    #[arg(long, requires = "key", conflicts_with_all = ["after", "batch", "lines"])]
    pub(crate) replace: bool,
    /// Add the job to this batch, which other jobs can await with --after.
    #[arg(long, value_name = "NAME", conflicts_with = "key", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) batch: Option<String>,
    /// Hold the job until all jobs of this batch are done; repeatable.
    #[arg(long, value_name = "NAME", conflicts_with = "group", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) after: Vec<String>,
    /// Count an --after batch that no job has joined as finished, instead of failing.
    #[arg(long, requires = "after")]
    pub(crate) allow_empty: bool,
    /// Run the job even if jobs of the --after batches are dead or were cancelled.
    #[arg(long, requires = "after")]
    pub(crate) even_if_failed: bool,
    /// Maximum attempts before the job is dead-lettered; by default the queue's.
    #[arg(long, value_name = "N", value_parser = flags::positive)]
    pub(crate) attempts: Option<u32>,
    /// A header for the worker.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) guard: Guard,
    #[command(flatten)]
    pub(crate) job: JobArgs,
    /// Wait for the job to finish and print its result; `--wait=TIME` sets a timeout.
    #[arg(long, value_name = "TIME", require_equals = true, value_parser = duration::parse)]
    pub(crate) wait: Option<Option<Duration>>,
}

/// What a job can set for itself, and a queue for all its jobs.
#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    /// Timeout per attempt; the attempt fails and its worker is told to stop.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) attempt_timeout: Option<Duration>,
    /// Keep a job and its result for this long after it is done or cancelled.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) keep_result: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    #[command(flatten)]
    pub(crate) jobs: SomeJobs,
    /// Maximum time to wait.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) timeout: Option<Duration>,
    /// Only wait for the end: print no result, and succeed without one.
    #[arg(long)]
    pub(crate) no_result: bool,
}

#[derive(Debug, Args)]
pub(crate) struct WorkArgs {
    /// The queues, up to 100. Those that have ready jobs take turns.
    #[arg(required = true, value_name = "QUEUE", value_parser = flags::text)]
    pub(crate) queues: Vec<String>,
    /// Take from a later queue only what the earlier ones cannot supply.
    #[arg(long)]
    pub(crate) in_order: bool,
    /// Number of concurrent commands, for all queues together.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pub(crate) jobs: u16,
    /// Enqueue the command's output in this queue.
    #[arg(long, value_name = "QUEUE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) then: Option<String>,
    /// Give each --then job the group and batch of the job that it follows.
    #[arg(long, requires = "then")]
    pub(crate) inherit: bool,
    /// Exit once no job is ready or in progress.
    #[arg(long)]
    pub(crate) drain: bool,
    /// Outlast outages: wait for the cluster, and continue in a new session when one is lost.
    #[arg(long, conflicts_with = "drain")]
    pub(crate) rejoin: bool,
    /// How long jobs stay claimed if this machine fails: 500ms to 24h.
    #[arg(long, default_value = "10s", value_parser = duration::parse_hold)]
    pub(crate) ttl: Duration,
    /// The time between SIGTERM and SIGKILL for a job that is cancelled or has timed out.
    #[arg(long, default_value = "5s", value_name = "TIME", value_parser = duration::parse)]
    pub(crate) grace: Duration,
    /// If the command exits with 75, run the job again after this time, without using an attempt.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) snooze: Option<Duration>,
    /// The command, after `--`.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct TakeArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// How long the job stays claimed.
    #[arg(long, default_value = "1m", value_parser = duration::parse)]
    pub(crate) timeout: Duration,
    /// Wait for a job.
    #[arg(long, default_value = "0", value_parser = duration::parse)]
    pub(crate) wait: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct ClaimArgs {
    /// Job number.
    pub(crate) number: u64,
    /// Claim token printed by `conclave queue take`.
    pub(crate) token: u64,
}

#[derive(Debug, Args)]
pub(crate) struct AckArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// Result to store if the job is retained; at most 64 KiB.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) result: Option<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct SnoozeArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// Delay before the job runs again.
    #[arg(value_parser = duration::parse)]
    pub(crate) delay: Duration,
    /// Pause the job's whole group for this time, which is raised to 1s or cut to 24h.
    #[arg(long)]
    pub(crate) group: bool,
}

#[derive(Debug, Args)]
pub(crate) struct NackArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// Human-readable error message.
    #[arg(long, default_value = "", value_name = "TEXT")]
    pub(crate) error: String,
    /// Retry delay; defaults to the queue's backoff.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) delay: Option<Duration>,
    /// Dead-letter the job without retrying.
    #[arg(long, conflicts_with = "delay")]
    pub(crate) dead: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ExtendArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// New claim timeout, measured from now.
    #[arg(value_parser = duration::parse)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct ProgressArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// Any JSON value of at most 1,024 bytes.
    #[arg(allow_negative_numbers = true)]
    pub(crate) json: String,
}

#[derive(Debug, Args)]
pub(crate) struct PeekArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Number of jobs.
    #[arg(short, long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) number: u32,
    /// Include jobs that cannot be claimed now, in enqueue order.
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RedriveArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Only these jobs.
    pub(crate) numbers: Vec<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct RescheduleArgs {
    #[command(flatten)]
    pub(crate) jobs: SomeJobs,
    /// Delay from now.
    #[arg(long, default_value = "0", value_parser = duration::parse)]
    pub(crate) delay: Duration,
    /// Include claimed jobs; later reports from their workers are rejected.
    #[arg(long)]
    pub(crate) force: bool,
    /// Delete the progress of the jobs, so that they start from the beginning.
    #[arg(long)]
    pub(crate) clear_progress: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("when").required(true).args(["cron", "every"]))]
pub(crate) struct ScheduleArgs {
    /// The schedule: 1 to 1,024 bytes.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
    /// The queue for its jobs.
    #[arg(value_parser = flags::text)]
    pub(crate) queue: String,
    /// The body of each job.
    #[arg(value_parser = flags::bytes(), default_value = "")]
    pub(crate) body: OsString,
    /// Enqueue the job on this cron schedule.
    #[arg(long, value_name = "LINE")]
    pub(crate) cron: Option<String>,
    /// Time zone for --cron.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "UTC",
        conflicts_with = "every"
    )]
    pub(crate) zone: String,
    /// Enqueue the job at this interval.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) every: Option<Duration>,
    /// Deduplication key: skip while an unfinished job has it.
    #[arg(long = "unique", value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) key: Option<String>,
    /// Replace the job with the --unique key instead of skipping; if it is running, run it again.
    #[arg(long, requires = "key")]
    pub(crate) replace: bool,
    /// Maximum attempts before a job is dead-lettered; by default the queue's.
    #[arg(long, value_name = "N", value_parser = flags::positive)]
    pub(crate) attempts: Option<u32>,
    /// Enqueue a job for each run missed while the cluster was down.
    #[arg(long)]
    pub(crate) run_missed: bool,
    #[command(flatten)]
    pub(crate) job: JobArgs,
}

#[derive(Debug, Args)]
pub(crate) struct OneSchedule {
    /// The schedule.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Maximum attempts before a job is dead-lettered; by default 25. A lost worker uses one too.
    #[arg(long, value_name = "N")]
    pub(crate) attempts: Option<u32>,
    /// Initial retry delay, doubled after each further failure; by default 1s.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) backoff: Option<Duration>,
    /// Maximum retry delay; by default 1h, or --backoff if greater.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) backoff_max: Option<Duration>,
    /// Randomly shorten each retry delay by up to this percentage; by default 0.
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub(crate) jitter: Option<u32>,
    /// Maximum concurrent jobs across all workers; by default unlimited.
    #[arg(long, value_name = "N")]
    pub(crate) concurrency: Option<u32>,
    /// Rate limit on job starts across all workers: `100/s`, `5/m`, `1/10s`; by default unlimited.
    #[arg(long, value_name = "N/TIME", value_parser = rate)]
    pub(crate) rate: Option<(u32, Duration)>,
    /// Burst size for --rate; by default one, plus 10 ms worth of jobs at 10/s and above.
    #[arg(long, value_name = "N")]
    pub(crate) burst: Option<u32>,
    #[command(flatten)]
    pub(crate) job: JobArgs,
    /// Maximum number of jobs; by default 1,000,000.
    #[arg(long, value_name = "N")]
    pub(crate) jobs_max: Option<u64>,
    /// Maximum total bytes of jobs, including names and headers; at least 2097152, by default
    /// unlimited.
    #[arg(long, value_name = "BYTES")]
    pub(crate) bytes_max: Option<u64>,
    /// Dead-letter newly enqueued jobs still waiting after this long; by default never.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) waiting_max: Option<Duration>,
    /// Delete newly dead-lettered jobs after this long; by default never.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) dead_max: Option<Duration>,
    /// A dead job blocks its group until it is redriven or cancelled; see below for the default.
    #[arg(long, require_equals = true, num_args = 0..=1, default_missing_value = "true", value_parser = flags::switch, value_name = "BOOL")]
    pub(crate) halt_on_dead: Option<bool>,
    /// Maximum concurrent jobs per group; by default 1.
    #[arg(long, value_name = "N")]
    pub(crate) group_concurrency: Option<u32>,
    /// Rate limit on the job starts of each group, written like --rate; by default unlimited.
    #[arg(long, value_name = "N/TIME", value_parser = rate)]
    pub(crate) group_rate: Option<(u32, Duration)>,
    /// Burst size for --group-rate, with the same default as --burst.
    #[arg(long, value_name = "N")]
    pub(crate) group_burst: Option<u32>,
    /// Within a priority, groups take turns, so one group's backlog does not delay the others.
    #[arg(long, require_equals = true, num_args = 0..=1, default_missing_value = "true", value_parser = flags::switch, value_name = "BOOL")]
    pub(crate) fair: Option<bool>,
    /// A group's jobs start in any order, so one that is delayed or awaits a retry blocks no other.
    #[arg(long, require_equals = true, num_args = 0..=1, default_missing_value = "true", value_parser = flags::switch, value_name = "BOOL")]
    pub(crate) unordered: Option<bool>,
}

#[derive(Debug, Args)]
pub(crate) struct QueueOrGroup {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Only this group. Its pause and that of the queue are independent.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) group: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    pub(crate) target: QueueOrGroup,
    /// End the group's pause after this time; by default it lasts until a resume.
    #[arg(long = "for", value_name = "TIME", requires = "group", value_parser = duration::parse)]
    pub(crate) duration: Option<Duration>,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("limits").required(true).multiple(true).args(["rate", "burst", "concurrency"]))]
pub(crate) struct LimitArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// The group, which need not have jobs.
    #[arg(value_parser = group)]
    pub(crate) group: String,
    /// Rate limit on its job starts, in place of the queue's --group-rate: `50/s`, `5/m`, `1/10s`.
    #[arg(long, value_name = "N/TIME", value_parser = rate)]
    pub(crate) rate: Option<(u32, Duration)>,
    /// Burst size for the group's own rate; by default one, plus 10 ms worth of jobs at 10/s and above.
    #[arg(long, value_name = "N")]
    pub(crate) burst: Option<u32>,
    /// Maximum concurrent jobs, in place of the queue's --group-concurrency.
    #[arg(long, value_name = "N")]
    pub(crate) concurrency: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct GroupsArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Only this group.
    #[arg(value_parser = group)]
    pub(crate) group: Option<String>,
    /// Only paused groups.
    #[arg(long)]
    pub(crate) paused: bool,
    /// Number of groups, up to 1,000.
    #[arg(long, default_value_t = 50, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) limit: u32,
    /// List all groups, by name.
    #[arg(long, conflicts_with = "limit")]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Only dead-letter jobs.
    #[arg(long)]
    pub(crate) dead: bool,
}

pub(super) fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

/// Parses a group that is given as a positional argument.
fn group(word: &str) -> Result<String, &'static str> {
    let Ok(name) = flags::text(word);
    if name.is_empty() {
        return Err("the name of a group cannot be empty");
    }
    Ok(name)
}

fn percent(text: &str) -> Result<u32, String> {
    let percent = text.trim().trim_end_matches('%').parse().ok();
    percent
        .filter(|it| *it <= 100)
        .ok_or_else(|| "expected 0 to 100".to_owned())
}

/// Parses a rate. A bare number is per second.
fn rate(text: &str) -> Result<(u32, Duration), String> {
    let (count, period) = text.split_once('/').unwrap_or((text, "s"));
    let period = match period.trim() {
        "sec" | "second" => "s",
        "min" | "minute" => "m",
        "hour" => "h",
        "day" => "d",
        period => period,
    };
    let one = if period.starts_with(char::is_alphabetic) {
        "1"
    } else {
        ""
    };
    let period = duration::parse(&format!("{one}{period}"))
        .ok()
        .filter(|it| !it.is_zero());
    let rate = count.trim().parse().ok().zip(period);
    rate.ok_or_else(|| "expected a rate such as 100/s, 5/m or 1/10s".to_owned())
}
