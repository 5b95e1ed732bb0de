//! The command line of `conclave queue`.

use std::{
    ffi::OsString,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use clap::{ArgGroup, Args, Subcommand, builder::NonEmptyStringValueParser};

use super::help;
use crate::common::{date, duration, flags};

pub(crate) const QUEUE_HELP: &str = "\
Each job goes to one worker at a time, and stays until one is done with it.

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
    /// List queues, and what is wrong with them; the same as no command.
    #[command(after_help = help::LIST)]
    List,
    /// Put jobs.
    #[command(after_help = help::PUT)]
    Put(PutArgs),
    /// Run a command for each job.
    #[command(after_help = help::WORK)]
    Work(WorkArgs),
    /// Take a job, for scripts that report its result themselves.
    #[command(after_help = help::TAKE)]
    Take(TakeArgs),
    /// Report a job as done.
    #[command(after_help = help::CLAIM)]
    Ack(AckArgs),
    /// Report a job as failed.
    #[command(after_help = help::CLAIM)]
    Nack(NackArgs),
    /// Give a job back to run later, without using an attempt.
    #[command(after_help = help::CLAIM)]
    Snooze(SnoozeArgs),
    /// Wait until jobs are finished, and print their results.
    #[command(after_help = help::WAIT)]
    Wait(WaitArgs),
    /// Keep a job for longer.
    #[command(after_help = help::CLAIM)]
    Extend(ExtendArgs),
    /// Show how a queue is set up, and what it has.
    Stats(OneQueue),
    /// Show the jobs that go next, and those that wait for a retry.
    Peek(PeekArgs),
    /// Show one job.
    Show(OneJob),
    /// List the dead jobs of a queue, and why they died.
    Dead(OneQueue),
    /// Have dead jobs run again.
    #[command(after_help = help::REDRIVE)]
    Redrive(RedriveArgs),
    /// Have jobs run at another time.
    Reschedule(RescheduleArgs),
    /// Put a job again and again.
    #[command(after_help = help::SCHEDULE)]
    Schedule(ScheduleArgs),
    /// List schedules, and when they put their next jobs.
    Schedules,
    /// End a schedule.
    Unschedule(UnscheduleArgs),
    /// Delete jobs, and stop those that are running.
    Cancel(SomeJobs),
    /// Stop giving out jobs of a queue.
    Pause(OneQueue),
    /// Give out jobs of a queue again.
    Resume(OneQueue),
    /// Make a queue, or change how it is set up.
    #[command(after_help = help::CREATE)]
    Create(CreateArgs),
    /// Delete the jobs of a queue that nobody has claimed.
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
    /// The number of the job.
    pub(crate) number: u64,
}

#[derive(Debug, Args)]
pub(crate) struct SomeJobs {
    /// The numbers of the jobs.
    #[arg(required = true)]
    pub(crate) numbers: Vec<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// What there is to do: any bytes, at most 1 MiB.
    #[arg(value_parser = flags::bytes(), conflicts_with_all = ["file", "lines"])]
    pub(crate) body: Option<OsString>,
    /// Read the body from a file.
    #[arg(long, conflicts_with = "lines")]
    pub(crate) file: Option<PathBuf>,
    /// Put one job for each line of stdin that is not empty. UTF-16 is converted to UTF-8.
    #[arg(long)]
    pub(crate) lines: bool,
    /// Jobs with a higher priority go first; may be less than 0.
    #[arg(
        long,
        default_value_t = 0,
        value_name = "N",
        allow_negative_numbers = true
    )]
    pub(crate) priority: i32,
    /// Hold the job back for this long.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) delay: Option<Duration>,
    /// Hold the job back until this date: `2026-12-24 18:00` in the time zone of this machine,
    /// `2026-12-24T18:00Z`, or `2026-12-24 18:00 Asia/Tokyo`.
    #[arg(long, value_name = "DATE", conflicts_with = "delay", value_parser = date::parse)]
    pub(crate) at: Option<SystemTime>,
    /// Jobs of one group run one after the other, in the order in which they were put.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) group: Option<String>,
    /// While a job with this key is not done, no other one is put: its number is printed.
    #[arg(long = "unique", value_name = "KEY", conflicts_with = "lines", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) key: Option<String>,
    /// Keep the key reserved for this long after the job is done.
    #[arg(long = "unique-for", value_name = "TIME", requires = "key", value_parser = duration::parse)]
    pub(crate) keep_key: Option<Duration>,
    /// A header for the worker.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Put nothing unless the innermost `conclave lock` or `conclave elect` around this command
    /// still holds.
    #[arg(long = "guard")]
    pub(crate) is_guarded: bool,
    #[command(flatten)]
    pub(crate) job: JobArgs,
    /// Wait until the job is finished, and print its result; with `--wait=TIME` for so long at most.
    #[arg(long, value_name = "TIME", require_equals = true, value_parser = duration::parse)]
    pub(crate) wait: Option<Option<Duration>>,
}

/// What a job can set for itself, and a queue for all its jobs.
#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    /// An attempt fails after this time, and its worker is told to stop.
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
    /// Wait for this long at most.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct WorkArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// How many commands run at a time.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pub(crate) jobs: u16,
    /// Put what the command prints into this queue.
    #[arg(long, value_name = "QUEUE")]
    pub(crate) then: Option<String>,
    /// Leave when no job is ready, and those under way are done.
    #[arg(long)]
    pub(crate) drain: bool,
    /// How long the jobs stay claimed when this machine is gone: 500ms to 24h.
    #[arg(long, default_value = "10s", value_parser = duration::parse)]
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
    /// For how long nobody else gets the job.
    #[arg(long, default_value = "1m", value_parser = duration::parse)]
    pub(crate) timeout: Duration,
    /// Wait for a job.
    #[arg(long, default_value = "0", value_parser = duration::parse)]
    pub(crate) wait: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct ClaimArgs {
    /// The number of the job.
    pub(crate) number: u64,
    /// Its token, as `conclave queue take` has printed it.
    pub(crate) token: u64,
}

#[derive(Debug, Args)]
pub(crate) struct AckArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// The result, for a job that is kept: at most 64 KiB.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) result: Option<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct SnoozeArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// After how long it runs again.
    #[arg(value_parser = duration::parse)]
    pub(crate) delay: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct NackArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// What went wrong, for people.
    #[arg(long, default_value = "", value_name = "TEXT")]
    pub(crate) error: String,
    /// When it may run again; by default as the queue is set up.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) delay: Option<Duration>,
    /// No retry can succeed: the job is dead at once.
    #[arg(long, conflicts_with = "delay")]
    pub(crate) dead: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ExtendArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// For how long from now nobody else gets the job.
    #[arg(value_parser = duration::parse)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct PeekArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// How many.
    #[arg(short, long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) number: u32,
    /// Also those that nobody can take now, in the order in which they were put.
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RedriveArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Only these.
    pub(crate) numbers: Vec<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct RescheduleArgs {
    #[command(flatten)]
    pub(crate) jobs: SomeJobs,
    /// How long from now.
    #[arg(long, default_value = "0", value_parser = duration::parse)]
    pub(crate) delay: Duration,
    /// Also claimed jobs; later reports of their workers are refused.
    #[arg(long)]
    pub(crate) force: bool,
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
    /// Put the job at the dates of this cron line.
    #[arg(long, value_name = "LINE")]
    pub(crate) cron: Option<String>,
    /// The time zone of the line.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "UTC",
        conflicts_with = "every"
    )]
    pub(crate) zone: String,
    /// Put the job at this interval.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) every: Option<Duration>,
    /// While a job with this key is not done, no other one is put.
    #[arg(long = "unique", value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) key: Option<String>,
    /// Put a job for each date that was missed while the cluster was off.
    #[arg(long)]
    pub(crate) run_missed: bool,
    #[command(flatten)]
    pub(crate) job: JobArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UnscheduleArgs {
    /// The schedule.
    #[arg(value_parser = flags::text)]
    pub(crate) name: String,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// How often a job runs before it is dead; by default 25 times.
    #[arg(long, value_name = "N")]
    pub(crate) attempts: Option<u32>,
    /// How long a job waits after it has failed once, twice as long after each further time; by
    /// default 1s.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) backoff: Option<Duration>,
    /// The longest wait after a failure; by default 1h, or --backoff if that is more.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) backoff_max: Option<Duration>,
    /// Shorten each of these waits by a random part of up to so many percent; by default 0.
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub(crate) jitter: Option<u32>,
    /// How many jobs run at a time, across all workers; by default any number.
    #[arg(long, value_name = "N")]
    pub(crate) concurrency: Option<u32>,
    /// How many jobs start per time, across all workers: `100/s`, `5/m`, `1/10s`; by default any
    /// number.
    #[arg(long, value_name = "N/TIME", value_parser = rate)]
    pub(crate) rate: Option<(u32, Duration)>,
    /// How many jobs may start at once within --rate; by default one, and from 10/s on also those
    /// of 10 ms.
    #[arg(long, value_name = "N")]
    pub(crate) burst: Option<u32>,
    #[command(flatten)]
    pub(crate) job: JobArgs,
    /// How many jobs the queue takes; by default 1,000,000.
    #[arg(long, value_name = "N")]
    pub(crate) jobs_max: Option<u64>,
    /// How many bytes its jobs may have, with their names and headers: 2097152 at least; by default
    /// any number.
    #[arg(long, value_name = "BYTES")]
    pub(crate) bytes_max: Option<u64>,
    /// A job that is put from now on is dead if it still waits after this time; by default never.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) waiting_max: Option<Duration>,
    /// A job that dies from now on is deleted after this time; by default never.
    #[arg(long, value_parser = duration::parse)]
    pub(crate) dead_max: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    pub(crate) queue: OneQueue,
    /// Only the dead ones.
    #[arg(long)]
    pub(crate) dead: bool,
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

fn percent(text: &str) -> Result<u32, String> {
    let percent = text.trim().trim_end_matches('%').parse().ok();
    percent
        .filter(|it| *it <= 100)
        .ok_or_else(|| "expected 0 to 100".to_owned())
}

/// A bare number is per second.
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
    rate.ok_or_else(|| "expected a whole number per time, such as 100/s, 5/m or 1/10s".to_owned())
}
