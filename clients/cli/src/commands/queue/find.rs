//! `conclave queue find`: searches a queue, and redrives or cancels the matches.

use std::{
    ffi::OsString,
    num::NonZeroU32,
    os::unix::ffi::OsStringExt as _,
    sync::{Arc, Mutex},
};

use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};
use conclave_client::{ChangeProgress, JobSearch, QueueAdmin};

use super::{
    args::{OneQueue, header},
    render, surprises, unknown,
};
use crate::common::{
    failure::{Failure, GENERAL, USAGE},
    flags,
    output::{self, Format},
    progress::Progress,
};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("condition").multiple(true).required(true))]
pub(crate) struct FindArgs {
    #[command(flatten)]
    queue: OneQueue,
    /// The body contains this, ignoring ASCII case and JSON's escapes.
    #[arg(long, group = "condition", value_name = "TEXT", value_parser = flags::bytes())]
    body_contains: Vec<OsString>,
    /// The job has this header, with exactly this value.
    #[arg(long = "header", group = "condition", value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,
    /// The last error, of which 1,024 bytes are kept, contains this, in the same way.
    #[arg(long, group = "condition", value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    error_contains: Vec<String>,
    /// The job is in this group.
    #[arg(long, group = "condition", value_parser = NonEmptyStringValueParser::new())]
    group: Vec<String>,
    /// The job is a member of this batch.
    #[arg(long, group = "condition", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    batch: Vec<String>,
    /// The job has this unique key.
    #[arg(long = "unique", group = "condition", value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    key: Vec<String>,
    /// The job is dead.
    #[arg(long, group = "condition")]
    dead: bool,
    /// Search the kept jobs that are done or cancelled, the last to finish first.
    #[arg(long, group = "condition", conflicts_with_all = ["headers", "error_contains", "batch", "dead", "redrive", "cancel"])]
    finished: bool,
    /// Requeue the matches, as if never attempted; implies --dead.
    #[arg(long, conflicts_with = "cancel")]
    redrive: bool,
    /// Delete the matches, and stop those that are running.
    #[arg(long)]
    cancel: bool,
    /// Maximum number of matches; by default 100 are listed, and all are changed.
    #[arg(short = 'n', long, value_name = "N", value_parser = flags::positive)]
    limit: Option<u32>,
    /// Only for the error that names the new flag.
    #[arg(long, group = "condition", hide = true)]
    body: Option<OsString>,
    /// Likewise.
    #[arg(long, group = "condition", hide = true)]
    error: Option<OsString>,
}

const LISTED: usize = 100;

/// What a search has done so far.
#[derive(Clone, Copy, Default)]
struct Tally {
    examined: u64,
    total: u64,
    matched: u64,
    changed: u64,
    /// Whether there are matches beyond the limit.
    has_more: bool,
}

pub(super) async fn run(
    queues: &QueueAdmin,
    args: FindArgs,
    format: Format,
) -> Result<u8, Failure> {
    let queue = &args.queue.queue;
    let search = search(queues, &args, format)?;
    let tally = if args.changes() {
        change(search, &args, format).await?
    } else {
        list(search, &args, format).await?
    };
    if tally.total == 0 && args.finished {
        output::report_line(&format!(
            "`{queue}` has no finished jobs; only --keep-result keeps them"
        ));
    } else if tally.total == 0 && queues.queue(queue).await?.is_none() {
        let hint = "--finished searches the jobs that it has kept";
        output::report_line(&format!("{}; {hint}", unknown(queue)));
    } else if tally.has_more {
        output::report_line(&format!(
            "stopped at match {}; raise -n for more",
            tally.matched
        ));
    }
    if args.changes() && tally.changed < tally.matched {
        let how = args.how();
        let left = render::count(tally.matched - tally.changed);
        let why = if args.redrive {
            "changed meanwhile, or another job has the same key"
        } else {
            "finished, cancelled or redriven meanwhile"
        };
        return Err(Failure::new(GENERAL, format!("not {how}: {left}: {why}")));
    }
    Ok(0)
}

impl FindArgs {
    fn changes(&self) -> bool {
        self.redrive || self.cancel
    }

    fn how(&self) -> &'static str {
        if self.redrive {
            "redriven"
        } else {
            "cancelled"
        }
    }
}

fn search(queues: &QueueAdmin, args: &FindArgs, format: Format) -> Result<JobSearch, Failure> {
    for (flag, value) in [("body", &args.body), ("error", &args.error)] {
        if value.is_some() {
            let text = format!("--{flag} is now --{flag}-contains, since it also matches a part");
            return Err(Failure::new(USAGE, text));
        }
    }
    // An unset shell variable must not select every job.
    if args.body_contains.iter().any(|body| body.is_empty()) {
        return Err(Failure::new(USAGE, "--body-contains must not be empty"));
    }
    let mut names = Vec::from_iter(args.headers.iter().map(|(name, _)| name));
    names.sort_unstable();
    if names.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(Failure::new(USAGE, "--header names the same header twice"));
    }
    let is_whole = format == Format::Json;
    let queues = queues
        .clone()
        .with_short_bodies(if is_whole { 0 } else { render::BODY_BYTES });
    let mut search = queues.find(&args.queue.queue);
    search = with(search, "body-contains", &args.body_contains, |it, body| {
        it.body_contains(body.into_vec())
    })?;
    search = with(
        search,
        "error-contains",
        &args.error_contains,
        JobSearch::error_contains,
    )?;
    search = with(search, "group", &args.group, JobSearch::group)?;
    search = with(search, "batch", &args.batch, JobSearch::batch)?;
    search = with(search, "unique", &args.key, JobSearch::key)?;
    for (name, value) in &args.headers {
        search = search.header(name, value);
    }
    if args.finished {
        search = search.finished();
    }
    Ok(if args.dead {
        search.dead_only()
    } else {
        search
    })
}

/// Adds a flag's condition, if it was given. To ignore one of two would select too many jobs.
fn with<T: Clone + PartialEq>(
    search: JobSearch,
    flag: &str,
    values: &[T],
    add: impl FnOnce(JobSearch, T) -> JobSearch,
) -> Result<JobSearch, Failure> {
    if values.windows(2).any(|pair| pair[0] != pair[1]) {
        return Err(Failure::new(USAGE, format!("give --{flag} only once")));
    }
    Ok(match values.first() {
        Some(value) => add(search, value.clone()),
        None => search,
    })
}

/// Prints the matches.
async fn list(mut search: JobSearch, args: &FindArgs, format: Format) -> Result<Tally, Failure> {
    let (shown, publish) = progress();
    let limit = args.limit.map_or(LISTED, |limit| limit as usize);
    let mut listed = Vec::new();
    let mut tally = Tally::default();
    while !tally.has_more
        && let Some(jobs) = search.step().await?
    {
        listed.extend(jobs);
        tally.has_more = listed.len() > limit;
        listed.truncate(limit);
        tally.matched = listed.len() as u64;
        (tally.examined, tally.total) = search.progress();
        publish(tally);
    }
    drop(shown);
    if args.finished && format == Format::Table {
        render::finished_jobs(&listed)?;
    } else {
        render::jobs(&listed, format)?;
    }
    Ok(tally)
}

/// Changes the matches, and prints their count.
async fn change(search: JobSearch, args: &FindArgs, format: Format) -> Result<Tally, Failure> {
    let (shown, publish) = progress();
    let limit = args.limit.and_then(NonZeroU32::new);
    let mut tally = Tally::default();
    let note = |done: &ChangeProgress| {
        tally = Tally {
            examined: done.examined,
            total: done.total,
            matched: done.matched,
            changed: done.changed.len() as u64,
            has_more: done.has_more,
        };
        publish(tally);
    };
    let done = if args.redrive {
        search.redrive_with(limit, note).await
    } else {
        search.cancel_with(limit, note).await
    };
    drop(shown);
    if done.is_err() && tally.changed > 0 {
        let changed = render::count(tally.changed);
        let how = args.how();
        output::report_line(&format!(
            "{changed} {how} before the error; run it again for the rest"
        ));
    }
    surprises::lifted_halts(done?.lifted_halts);
    render::count_of(&args.queue.queue, tally.changed, args.how(), format)?;
    Ok(tally)
}

/// Shows the latest tally that the returned function was given.
fn progress() -> (Progress, impl Fn(Tally)) {
    let shared = Arc::new(Mutex::new(Tally::default()));
    let latest = Arc::clone(&shared);
    let shown = Progress::show(move || {
        let Tally {
            examined,
            total,
            matched,
            changed,
            ..
        } = *latest.lock().expect("no holder panics");
        let searched = format!("searched {examined} of {total} jobs, {matched} match");
        match changed {
            0 => searched,
            changed => format!("{searched}, {changed} changed"),
        }
    });
    let publish = move |tally: Tally| *shared.lock().expect("no holder panics") = tally;
    (shown, publish)
}
