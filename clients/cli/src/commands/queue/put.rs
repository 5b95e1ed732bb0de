//! `conclave queue put`.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, IsTerminal as _, Read},
    os::unix::ffi::OsStringExt as _,
    time::Duration,
};

use conclave_client::{Error, NewJob, PutJob, Session};
use serde_json::json;
use tokio::io::{Stdin, stdin};

use super::{
    args::{JobArgs, PutArgs},
    lines::{BODY_BYTES_MAX, Lines},
    render, wait,
};
use crate::common::{
    connect::{connect, signals_after_prompt},
    duration,
    failure::{Failure, GENERAL, HELD, USAGE},
    global::Global,
    output::{self, Format},
    session::{Ended, in_session},
    space,
};

/// Maximum protobuf framing overhead per header or batch name.
const FRAMING_BYTES: usize = 12;
/// Result retention for `--wait`, unless `--keep-result` is given or the queue's is longer.
const RESULT_KEPT: Duration = Duration::from_secs(60 * 60);
/// Maximum jobs per call.
const JOBS_MAX: usize = 1_000;

/// Enqueues one job, or one per line.
pub(super) async fn run(mut args: PutArgs, global: &Global) -> Result<u8, Failure> {
    let guard = args.guard.grant()?;
    let queue = args.queue.queue.clone();
    prepare(&mut args, global).await?;
    let mut bodies = if args.lines {
        Bodies::Lines {
            input: Lines::new(stdin()),
            next: None,
        }
    } else {
        Bodies::One(Some(body(args.body.take(), args.file.as_deref())?))
    };
    let mut signals = signals_after_prompt(global)?;
    let purpose = format!("queue {queue}");
    let mut is_first = true;
    let mut put = Vec::new();
    let put_all = async |session: Session| {
        let queue = session.queue(&queue);
        let queue = match &guard {
            Some(it) if it.may_be_shared => queue.guarded_shared(&it.name, it.token),
            Some(it) => queue.guarded(&it.name, it.token),
            None => queue,
        };
        loop {
            let bodies = match bodies.next(overhead(&args)).await {
                Ok(bodies) if bodies.is_empty() => return Ok(Ok(())),
                Ok(bodies) => bodies,
                Err(failure) => return Ok(Err(failure)),
            };
            is_first = false;
            let jobs = bodies.into_iter().map(|body| job(body, &args));
            match queue.put_all(jobs).await {
                Err(Error::QueueFull { queue }) => {
                    let why = space::why_full(&queue, &session).await;
                    return Ok(Err(Failure::new(HELD, why)));
                }
                jobs => put.extend(jobs?),
            }
        }
    };
    let ended = in_session(global, &purpose, &mut signals, put_all).await;
    let (failure, is_known) = match ended? {
        Ended::Done(Ok(Ok(()))) => {
            report_known(&put, &args, global.output);
            return match args.wait {
                Some(limit) => results(&put, limit, global).await,
                None => shown(&put, args.lines, global.output),
            };
        }
        Ended::Done(Ok(Err(failure))) => (failure, true),
        Ended::Done(Err(Error::NotHolder { message })) => {
            let lock = guard.map_or(String::new(), |grant| grant.name);
            let lost = output::plain(&format!("`{lock}`: {message}"));
            (Failure::new(HELD, lost), true)
        }
        Ended::Done(Err(error)) => {
            let is_known = !matches!(error, Error::SessionLost(_));
            (error.into(), is_known)
        }
        Ended::Stopped(code) => (Failure::new(code, "stopped"), is_first),
    };
    let put = progress(args.lines, put.len(), is_known);
    Err(Failure::new(failure.code, format!("{failure}{put}")))
}

/// The end of a failure's message: how many jobs were enqueued, and whether that is certain.
fn progress(has_lines: bool, count: usize, is_known: bool) -> String {
    let count = render::count(count as u64);
    match (has_lines, is_known) {
        (true, true) => format!("; {count} already enqueued"),
        (true, false) => format!("; {count} already enqueued, possibly more"),
        (false, true) => String::new(),
        (false, false) => "; the job may have been enqueued".to_owned(),
    }
}

/// Does what has to happen before the first job is enqueued.
async fn prepare(args: &mut PutArgs, global: &Global) -> Result<(), Failure> {
    // This also reads a password from stdin, where it precedes the body.
    connect(global)?;
    prepare_wait(args, global).await
}

/// With `--wait`, ensures that the result is retained.
async fn prepare_wait(args: &mut PutArgs, global: &Global) -> Result<(), Failure> {
    let Some(limit) = args.wait else {
        return Ok(());
    };
    if args.job.keep_result.is_none_or(|time| time.is_zero()) {
        let of_queue = retention(&args.queue.queue, global).await?;
        args.job.keep_result = Some(RESULT_KEPT.max(of_queue));
    }
    let body = args.body.as_ref().and_then(|it| it.to_str()).unwrap_or("");
    if limit.is_none() && body.ends_with(char::is_alphabetic) && duration::parse(body).is_ok() {
        output::report_line("the body looks like a duration; to set a timeout, use --wait=TIME");
    }
    Ok(())
}

/// How long the queue retains results; zero if the cluster refuses to say.
async fn retention(queue: &str, global: &Global) -> Result<Duration, Failure> {
    let policy = match connect(global)?.queues().queue(queue).await {
        Ok(found) => found.and_then(|queue| queue.policy),
        Err(error) if error.is_retryable() => return Err(error.into()),
        Err(_) => None,
    };
    Ok(Duration::from_millis(
        policy.unwrap_or_default().result_kept_ms(),
    ))
}

/// Says what happened if a job with the same key existed.
fn report_known(put: &[PutJob], args: &PutArgs, format: Format) {
    let Some(PutJob { number, .. }) = put.iter().find(|put| !put.is_new) else {
        return;
    };
    let skipped = format!("nothing was enqueued: job {number} has the same key");
    output::report_line(&match args.wait {
        None if format == Format::Json => return,
        _ if args.replace => format!("replaced job {number}, which has the same key"),
        None => skipped,
        Some(_) => format!("{skipped}, and has a result only if its result is retained"),
    });
}

async fn results(put: &[PutJob], limit: Option<Duration>, global: &Global) -> Result<u8, Failure> {
    let numbers = Vec::from_iter(put.iter().map(|put| put.number));
    wait::run(
        &connect(global)?.queues(),
        &numbers,
        limit,
        true,
        global.output,
    )
    .await
}

fn shown(put: &[PutJob], is_many: bool, format: Format) -> Result<u8, Failure> {
    let known = put.iter().filter(|put| !put.is_new).map(|put| put.number);
    match format {
        Format::Json => {
            let numbers = put.iter().map(|put| put.number);
            let (numbers, known) = (numbers.collect::<Vec<_>>(), known.collect::<Vec<_>>());
            output::json(&json!({ "jobs": numbers, "known": known }))?;
        }
        Format::Table if is_many => {
            output::text(&format!("{} put\n", render::count(put.len() as u64)))?;
        }
        Format::Table => {
            let numbers = put.iter().map(|put| format!("{}\n", put.number));
            output::text(&numbers.collect::<String>())?;
        }
    }
    Ok(0)
}

/// Yields job bodies in batches that fit in one call.
enum Bodies {
    One(Option<Vec<u8>>),
    Lines {
        input: Lines<Stdin>,
        /// A line that did not fit into the last batch.
        next: Option<Vec<u8>>,
    },
}

impl Bodies {
    /// Returns a batch of the available lines, waiting only for the first. Each job takes
    /// `overhead` bytes in addition to its body.
    async fn next(&mut self, overhead: usize) -> Result<Vec<Vec<u8>>, Failure> {
        let (input, next) = match self {
            Bodies::One(body) => return Ok(body.take().into_iter().collect()),
            Bodies::Lines { input, next } => (input, next),
        };
        let mut bodies: Vec<_> = next.take().into_iter().collect();
        let mut bytes = bodies.iter().map(|it| it.len() + overhead).sum::<usize>();
        while bodies.is_empty() || (bodies.len() < JOBS_MAX && input.has_line()) {
            let Some(line) = input.next().await? else {
                break;
            };
            if line.is_empty() {
                continue;
            }
            bytes += line.len() + overhead;
            if bytes > BODY_BYTES_MAX && !bodies.is_empty() {
                *next = Some(line);
                break;
            }
            bodies.push(line);
        }
        Ok(bodies)
    }
}

/// Maximum size of a job in a call, excluding its body and numeric fields.
fn overhead(args: &PutArgs) -> usize {
    let headers = args.headers.iter();
    let headers: usize = headers
        .map(|(name, value)| name.len() + value.len() + FRAMING_BYTES)
        .sum();
    let batches = args.batch.iter().chain(&args.after);
    let batches: usize = batches.map(|name| name.len() + FRAMING_BYTES).sum();
    headers + batches + args.queue.queue.len() + args.group.as_ref().map_or(0, String::len)
}

/// Reads the body from the command line, a file or stdin.
fn body(given: Option<OsString>, file: Option<&std::path::Path>) -> Result<Vec<u8>, Failure> {
    let read = |from: &mut dyn Read, what: &str| {
        let mut body = Vec::new();
        let read = from.take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut body);
        read.map_err(|error| Failure::new(GENERAL, format!("cannot read {what}: {error}")))?;
        Ok::<_, Failure>(body)
    };
    let body = match (given, file) {
        (Some(body), _) if body != "-" => body.into_vec(),
        (_, Some(path)) => {
            let what = format!("`{}`", path.display());
            let opened = File::open(path);
            let mut file = opened
                .map_err(|error| Failure::new(USAGE, format!("cannot read {what}: {error}")))?;
            read(&mut file, &what)?
        }
        _ => {
            if io::stdin().is_terminal() {
                output::report_line("reading the body from the terminal; press Ctrl-D to finish");
            }
            read(&mut io::stdin().lock(), "stdin")?
        }
    };
    match body.len() {
        0..=BODY_BYTES_MAX => Ok(body),
        _ => Err(Failure::new(USAGE, "the body is longer than 1 MiB")),
    }
}

fn job(body: Vec<u8>, args: &PutArgs) -> NewJob {
    let mut job = with_options(NewJob::new(body), &args.job).priority(args.priority);
    if let Some(delay) = args.delay {
        job = job.delay(delay);
    }
    if let Some(date) = args.at {
        job = job.due(date);
    }
    if let Some(group) = &args.group {
        job = job.group(group);
    }
    if let Some(key) = &args.key {
        job = job.key(key);
    }
    if let Some(time) = args.keep_key {
        job = job.keep_key(time);
    }
    if args.replace {
        job = job.replace();
    }
    if let Some(name) = &args.batch {
        job = job.batch(name);
    }
    for name in &args.after {
        job = job.after(name);
    }
    if args.allow_empty {
        job = job.allow_empty();
    }
    if args.even_if_failed {
        job = job.even_if_failed();
    }
    if let Some(max) = args.attempts {
        job = job.attempts(max);
    }
    for (name, value) in &args.headers {
        job = job.header(name, value);
    }
    job
}

pub(super) fn with_options(job: NewJob, args: &JobArgs) -> NewJob {
    job.attempt_timeout(args.attempt_timeout.unwrap_or_default())
        .keep_result(args.keep_result.unwrap_or_default())
}
