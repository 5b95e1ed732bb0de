//! Calls that wait for a job or a claim to end. They reread the job whenever it changes.

use std::{mem, time::Duration};

use conclave_core::replica::Failure;
use conclave_primitives::queue::{End, JobInfo, JobNumber, Query, Status, TIMED_OUT};
use conclave_proto::v1::{self, wait_claim_response::State, wait_job_response::Outcome};
use tokio::time::{Instant, sleep_until};

use super::{UNNUMBERED_WAIT_MS_MAX, jobs};
use crate::node::{
    context::ServiceContext,
    replicated::Header,
    status::{Invalid, Refusal},
};

/// A job or, if it no longer exists, how it ended (if known).
type Seen = Result<JobInfo, Option<End>>;

pub(crate) async fn wait(
    context: &ServiceContext,
    request: v1::WaitJobRequest,
) -> Result<v1::WaitJobResponse, Refusal> {
    let mut is_kept = false;
    let is_over = |seen: &Seen| {
        is_kept |= seen.as_ref().is_ok_and(|it| it.job.result_kept_ms != 0);
        outcome(seen) != Outcome::Pending
    };
    let (header, seen) = watch(context, request.number, request.wait_ms, is_over).await?;
    let outcome = outcome(&seen);
    let (finished, error) = seen.map(|it| (it.finished, it.error)).unwrap_or_default();
    let is_gone = outcome == Outcome::Done && is_kept && finished.is_none();
    let finished = finished.unwrap_or_default();
    Ok(v1::WaitJobResponse {
        header,
        outcome: outcome.into(),
        result: finished.result,
        result_dropped: finished.result_dropped || is_gone,
        error: if outcome == Outcome::Dead {
            error
        } else {
            String::new()
        },
    })
}

pub(crate) async fn wait_claim(
    context: &ServiceContext,
    request: v1::WaitClaimRequest,
) -> Result<v1::WaitClaimResponse, Refusal> {
    let claim = request.claim.filter(|claim| claim.token != 0);
    let claim = claim.ok_or(Invalid::Argument("claim: number and token are required"))?;
    let state = |seen: &Seen| match (seen, outcome(seen)) {
        (Ok(job), _) if job.token == claim.token => State::Live,
        (_, Outcome::Cancelled) => State::Cancelled,
        (_, Outcome::Done | Outcome::NotFound) => State::Done,
        (Ok(job), _) if job.error == TIMED_OUT => State::TimedOut,
        _ => State::Ended,
    };
    let is_over = |seen: &Seen| state(seen) != State::Live;
    let (header, seen) = watch(context, claim.number, request.wait_ms, is_over).await?;
    let state = state(&seen).into();
    Ok(v1::WaitClaimResponse { header, state })
}

/// Returns the job once `is_over` holds or the wait times out.
async fn watch(
    context: &ServiceContext,
    number: JobNumber,
    wait_ms: u64,
    mut is_over: impl FnMut(&Seen) -> bool,
) -> Result<(Header, Seen), Refusal> {
    if wait_ms > UNNUMBERED_WAIT_MS_MAX {
        return Err(Invalid::Argument("wait_ms: must be at most one minute").into());
    }
    let until = Instant::now() + Duration::from_millis(wait_ms);
    let mut watch = context.hub.jobs.watch(number);
    let mut is_missed = false;
    loop {
        let (header, mut found, _) = jobs(context, Query::Numbers(vec![number])).await?;
        let seen = found.pop().ok_or_else(|| watch.end());
        // A deletion event is published after its iteration's responses, so read once more.
        if matches!(seen, Err(None)) && !mem::replace(&mut is_missed, true) {
            continue;
        }
        if is_over(&seen) {
            return Ok((header, seen));
        }
        tokio::select! {
            () = watch.changed() => {}
            () = sleep_until(until) => return Ok((header, seen)),
            () = context.hub.closed() => return Err(Failure::ShuttingDown.into()),
        }
    }
}

fn outcome(seen: &Seen) -> Outcome {
    match seen {
        Ok(job) => match job.status {
            _ if job.finished.as_ref().is_some_and(|it| it.cancelled) => Outcome::Cancelled,
            Status::Done(_) => Outcome::Done,
            Status::Dead(_) => Outcome::Dead,
            _ => Outcome::Pending,
        },
        Err(Some(End::Done)) => Outcome::Done,
        Err(Some(End::Dead)) => Outcome::Dead,
        Err(Some(End::Cancelled)) => Outcome::Cancelled,
        Err(None) => Outcome::NotFound,
    }
}
