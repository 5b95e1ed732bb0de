//! `conclave queue wait` and `put --wait`: wait for jobs and print their results.

use std::{cell::Cell, collections::VecDeque, time::Duration};

use conclave_client::{Error, JobInfo, JobOutcome, JobStatus, QueueAdmin};
use serde_json::json;
use tokio::time::{Instant, timeout};

use crate::common::{
    failure::{CORRUPT, Failure, GENERAL, TIMED_OUT, UNREACHABLE},
    output::{self, Format, put_bytes},
    process::{Signals, signal_code},
    waiting::explained,
};

/// Maximum concurrent waits. A job that is not retained must already be awaited when it finishes.
const WAITS_MAX: usize = 1_000;

/// Prints the outcomes in order. Returns the exit code for the first job without a result.
pub(super) async fn run(
    queues: &QueueAdmin,
    numbers: &[u64],
    limit: Option<Duration>,
    needs_results: bool,
    format: Format,
) -> Result<u8, Failure> {
    let mut signals = Signals::new()?;
    let started = Instant::now();
    let mut exit_code = 0;
    let mut spawned = numbers.iter().map(|&number| {
        let queues = queues.clone();
        let left = limit
            .unwrap_or(Duration::MAX)
            .saturating_sub(started.elapsed());
        tokio::spawn(async move { outcome(&queues, number, left).await })
    });
    let mut waits = VecDeque::from_iter(spawned.by_ref().take(WAITS_MAX));
    let is_explained = Cell::new(false);
    for (at, number) in numbers.iter().enumerate() {
        let wait = waits.pop_front().expect("each job has a wait task");
        waits.extend(spawned.next());
        let unfinished = |code, why: &str| {
            let left = Vec::from_iter(numbers[at..].iter().map(u64::to_string)).join(" ");
            Failure::new(
                code,
                format!("{why}; to keep waiting: conclave queue wait {left}"),
            )
        };
        let explain = async || {
            if is_explained.get() {
                return None;
            }
            let job = queues.job(*number).await.ok()??;
            let status = job.status().as_str_name().to_lowercase();
            let queue = job.job?.queue;
            is_explained.set(true);
            Some(format!(
                "still waiting for job {number} in `{queue}`, which is {status}"
            ))
        };
        let outcome = tokio::select! {
            waited = explained(wait, explain) => match waited.expect("the task does not panic and is not aborted") {
                Ok(Some(outcome)) => outcome,
                Ok(None) => return Err(unfinished(TIMED_OUT, "timed out waiting for the job")),
                Err(error) if error.is_retryable() => return Err(unfinished(UNREACHABLE, &error.to_string())),
                Err(error) => return Err(error.into()),
            },
            signal = signals.end() => return Err(unfinished(signal_code(signal.as_raw()), "stopped")),
        };
        let code = show(*number, &outcome, needs_results, format)?;
        if exit_code == 0 {
            exit_code = code;
        }
    }
    Ok(exit_code)
}

/// Returns `None` if the job does not finish within `limit`.
async fn outcome(
    queues: &QueueAdmin,
    number: u64,
    limit: Duration,
) -> Result<Option<JobOutcome>, Error> {
    if let Ok(outcome) = timeout(limit, queues.wait(number)).await {
        return outcome.map(Some);
    }
    // The timeout may have been too short for even one request.
    let is_finished =
        |job: JobInfo| job.cancelled || matches!(job.status(), JobStatus::Done | JobStatus::Dead);
    if queues.job(number).await?.is_none_or(is_finished) {
        queues.wait(number).await.map(Some)
    } else {
        Ok(None)
    }
}

/// Prints an outcome, and returns its exit code.
fn show(
    number: u64,
    outcome: &JobOutcome,
    needs_result: bool,
    format: Format,
) -> Result<u8, Failure> {
    let (status, code, problem) = match outcome {
        JobOutcome::Done(_) => ("done", 0, String::new()),
        JobOutcome::ResultDropped if !needs_result => ("done", 0, String::new()),
        JobOutcome::ResultDropped => {
            let why = "is done, but its result was dropped: it needs --keep-result, space, and at \
                most 64 KiB; `queue wait --no-result` only waits for the end";
            ("done", CORRUPT, why.to_owned())
        }
        JobOutcome::Dead(error) => (
            "dead",
            GENERAL,
            format!("is dead: {}", output::plain(error)),
        ),
        JobOutcome::Cancelled => ("cancelled", GENERAL, "was cancelled".to_owned()),
        _ => {
            let why = "does not exist, or has finished and was not retained (--keep-result)";
            ("unknown", GENERAL, why.to_owned())
        }
    };
    let mut value =
        json!({ "number": number, "status": status, "result_dropped": code == CORRUPT });
    match (outcome, format) {
        (JobOutcome::Done(_), _) if !needs_result => {}
        (JobOutcome::Done(result), Format::Table) => output::bytes(result)?,
        (JobOutcome::Done(result), Format::Json) => put_bytes(&mut value, "result", result),
        (JobOutcome::Dead(error), _) => value["error"] = error.as_str().into(),
        _ => {}
    }
    if format == Format::Json {
        output::json(&value)?;
    }
    if code != 0 {
        output::report_line(&format!("job {number} {problem}"));
    }
    Ok(code)
}
