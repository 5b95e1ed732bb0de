//! `conclave queue find`: searches a queue, and redrives or cancels the matches.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    os::unix::ffi::OsStringExt as _,
    sync::{Arc, Mutex},
};

use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};
use conclave_client::{JobInfo, JobSearch, JobStatus, QueueAdmin};

use super::{
    args::{OneQueue, header},
    obstacles, render, surprises, unknown,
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
    body: Vec<OsString>,
    /// The job has this header, with exactly this value.
    #[arg(long = "header", group = "condition", value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,
    /// The last error, of which 1,024 bytes are kept, contains this, in the same way.
    #[arg(long, group = "condition", value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    error: Vec<String>,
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
    /// Requeue the matches, as if never attempted; implies --dead.
    #[arg(long, conflicts_with = "cancel")]
    redrive: bool,
    /// Delete the matches, and stop those that are running.
    #[arg(long)]
    cancel: bool,
    /// Maximum number of matches; by default 100 are listed, and all are changed.
    #[arg(short = 'n', long, value_name = "N", value_parser = flags::positive)]
    limit: Option<u32>,
}

const LISTED: usize = 100;
/// Maximum jobs per call.
const JOBS_MAX: usize = 1_000;

/// What a search has done so far.
#[derive(Clone, Copy, Default)]
struct Tally {
    examined: u64,
    total: u64,
    matched: usize,
    changed: usize,
}

pub(super) async fn run(
    queues: &QueueAdmin,
    args: FindArgs,
    format: Format,
) -> Result<u8, Failure> {
    let queue = &args.queue.queue;
    let search = search(queues, &args, format)?;
    let tally = Arc::default();
    let found = step_through(queues, search, &args, &tally).await;
    let tally = *tally.lock().expect("no holder panics");
    let how = if args.redrive {
        "redriven"
    } else {
        "cancelled"
    };
    if found.is_err() && tally.changed > 0 {
        let changed = render::count(tally.changed as u64);
        output::report_line(&format!(
            "{changed} {how} before the error; run it again for the rest"
        ));
    }
    let (jobs, is_complete) = found?;
    match args.changes() {
        true => render::count_of(queue, tally.changed as u64, how, format)?,
        false => render::jobs(&jobs, format)?,
    }
    if tally.total == 0 && queues.queue(queue).await?.is_none() {
        output::report_line(&unknown(queue));
    } else if !is_complete {
        output::report_line(&format!(
            "stopped at match {}; raise -n for more",
            tally.matched
        ));
    }
    if args.changes() && tally.changed < tally.matched {
        let left = render::count((tally.matched - tally.changed) as u64);
        let why = match args.redrive {
            true => "changed meanwhile, or another job has the same key",
            false => "finished, cancelled or redriven meanwhile",
        };
        return Err(Failure::new(GENERAL, format!("not {how}: {left}: {why}")));
    }
    Ok(0)
}

impl FindArgs {
    fn changes(&self) -> bool {
        self.redrive || self.cancel
    }
}

fn search(queues: &QueueAdmin, args: &FindArgs, format: Format) -> Result<JobSearch, Failure> {
    // An unset shell variable must not select every job.
    if args.body.iter().any(|body| body.is_empty()) {
        return Err(Failure::new(USAGE, "--body must not be empty"));
    }
    let mut names = Vec::from_iter(args.headers.iter().map(|(name, _)| name));
    names.sort_unstable();
    if names.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(Failure::new(USAGE, "--header names the same header twice"));
    }
    let is_whole = format == Format::Json && !args.changes();
    let queues = queues
        .clone()
        .with_short_bodies(if is_whole { 0 } else { render::BODY_BYTES });
    let mut search = queues
        .find(&args.queue.queue)
        .body(only("body", &args.body)?.into_vec())
        .error(only("error", &args.error)?)
        .group(only("group", &args.group)?)
        .batch(only("batch", &args.batch)?)
        .key(only("unique", &args.key)?);
    for (name, value) in &args.headers {
        search = search.header(name, value);
    }
    Ok(if args.dead || args.redrive {
        search.dead_only()
    } else {
        search
    })
}

/// The value of a condition; empty without one. To ignore one of two would select too many jobs.
fn only<T: Clone + Default + PartialEq>(flag: &str, values: &[T]) -> Result<T, Failure> {
    if values.windows(2).any(|pair| pair[0] != pair[1]) {
        return Err(Failure::new(USAGE, format!("give --{flag} only once")));
    }
    Ok(values.first().cloned().unwrap_or_default())
}

/// Changes the matches or returns them, and whether there are certainly no more.
async fn step_through(
    queues: &QueueAdmin,
    mut search: JobSearch,
    args: &FindArgs,
    shared: &Arc<Mutex<Tally>>,
) -> Result<(Vec<JobInfo>, bool), Failure> {
    let _progress = progress(Arc::clone(shared));
    let default = if args.changes() { usize::MAX } else { LISTED };
    let limit = args.limit.map_or(default, |limit| limit as usize);
    let (mut listed, mut doomed, mut halting) = (Vec::new(), Vec::new(), BTreeSet::new());
    let (mut tally, mut is_cut) = (Tally::default(), false);
    while !is_cut && let Some(mut jobs) = search.step().await? {
        if args.cancel {
            jobs.retain(|job| job.status() != JobStatus::Done && !job.cancelled);
        }
        is_cut = jobs.len() > limit - tally.matched;
        jobs.truncate(limit - tally.matched);
        tally.matched += jobs.len();
        let numbers = Vec::from_iter(jobs.iter().map(|job| job.number));
        if args.redrive {
            tally.changed += queues.redrive_jobs(&numbers).await?.len();
        } else if args.cancel {
            // Not yet: a later match may be waiting for one of these.
            doomed.extend(numbers);
            halting.extend(obstacles::halting(&jobs));
        } else {
            listed.extend(jobs);
        }
        (tally.examined, tally.total) = search.progress();
        *shared.lock().expect("no holder panics") = tally;
    }
    let mut lifted = 0;
    for numbers in queues.deletion_order(&doomed).await?.chunks(JOBS_MAX) {
        let cancelled = match args.dead {
            true => queues.delete_dead(numbers).await?,
            false => queues.cancel(numbers).await?,
        };
        lifted += cancelled.iter().filter(|it| halting.contains(it)).count();
        shared.lock().expect("no holder panics").changed += cancelled.len();
    }
    surprises::lifted_halts(lifted as u64);
    Ok((listed, !is_cut))
}

fn progress(tally: Arc<Mutex<Tally>>) -> Progress {
    Progress::show(move || {
        let Tally {
            examined,
            total,
            matched,
            changed,
        } = *tally.lock().expect("no holder panics");
        let searched = format!("searched {examined} of {total} jobs, {matched} match");
        match changed {
            0 => searched,
            changed => format!("{searched}, {changed} changed"),
        }
    })
}
