//! Calls that wait for a job or a claim to end. They reread the job whenever it changes.

use std::{collections::BTreeMap, mem, time::Duration};

use conclave_core::{limits, replica::Failure};
use conclave_primitives::queue::{End, JobInfo, JobNumber, Query, Status, TIMED_OUT};
use conclave_proto::v1::{self, wait_claim_response::State, wait_job_response::Outcome};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use super::{WAIT_WITHOUT_ID_MS_MAX, jobs};
use crate::node::{
    context::ServiceContext,
    job_hub::JobWatch,
    replicated::Header,
    status::{ApiError, Invalid},
};

/// Claims that one call waits for: as many as one take can return.
const CLAIMS_MAX: usize = limits::JOBS_TAKEN_MAX;

/// A job or, if it no longer exists, how it ended (if known).
type Seen = Result<JobInfo, Option<End>>;

pub(crate) async fn wait(
    context: &ServiceContext,
    request: v1::WaitJobRequest,
) -> Result<v1::WaitJobResponse, ApiError> {
    let mut is_kept = false;
    let is_over = |seen: &[Seen]| {
        let seen = &seen[0];
        is_kept |= seen.as_ref().is_ok_and(|it| it.job.result_kept_ms != 0);
        outcome(seen) != Outcome::Pending
    };
    let (header, mut seen) = watch(context, &[request.number], request.wait_ms, is_over).await?;
    let seen = seen.remove(0);
    let outcome = outcome(&seen);
    let (finished, error) = seen.map(|it| (it.finished, it.error)).unwrap_or_default();
    let is_gone = outcome == Outcome::Done && finished.is_none();
    let finished = finished.unwrap_or_default();
    Ok(v1::WaitJobResponse {
        header,
        outcome: outcome.into(),
        result: finished.result,
        result_dropped: finished.result_dropped || is_gone && is_kept,
        result_not_kept: is_gone && !is_kept,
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
) -> Result<v1::WaitClaimResponse, ApiError> {
    let claims = [request.claim.unwrap_or_default()];
    let (header, states) = states_once_any_ended(context, &claims, request.wait_ms).await?;
    let state = states[0].into();
    Ok(v1::WaitClaimResponse { header, state })
}

pub(crate) async fn wait_claims(
    context: &ServiceContext,
    request: v1::WaitClaimsRequest,
) -> Result<v1::WaitClaimsResponse, ApiError> {
    let v1::WaitClaimsRequest { claims, wait_ms } = request;
    if !(1..=CLAIMS_MAX).contains(&claims.len()) {
        return Err(Invalid::Argument("claims: 1 to 1,000 are required").into());
    }
    let (header, states) = states_once_any_ended(context, &claims, wait_ms).await?;
    let ended = claims.into_iter().zip(states);
    let ended = ended.filter(|(_, state)| *state != State::Live);
    let ended = ended.map(|(claim, state)| v1::EndedClaim {
        claim: Some(claim),
        state: state.into(),
    });
    let ended = ended.collect();
    Ok(v1::WaitClaimsResponse { header, ended })
}

async fn states_once_any_ended(
    context: &ServiceContext,
    claims: &[v1::JobClaim],
    wait_ms: u64,
) -> Result<(Header, Vec<State>), ApiError> {
    if claims.iter().any(|claim| claim.token == 0) {
        return Err(Invalid::Argument("claim: number and token are required").into());
    }
    let numbers = Vec::from_iter(claims.iter().map(|claim| claim.number));
    let states = |seen: &[Seen]| Vec::from_iter(claims.iter().zip(seen).map(state));
    let is_over = |seen: &[Seen]| states(seen).iter().any(|state| *state != State::Live);
    let (header, seen) = watch(context, &numbers, wait_ms, is_over).await?;
    Ok((header, states(&seen)))
}

fn state((claim, seen): (&v1::JobClaim, &Seen)) -> State {
    match (seen, outcome(seen)) {
        (Ok(job), _) if job.token == claim.token => State::Live,
        (_, Outcome::Cancelled) => State::Cancelled,
        (_, Outcome::Done | Outcome::NotFound) => State::Done,
        (Ok(job), _) if job.error == TIMED_OUT => State::TimedOut,
        _ => State::Ended,
    }
}

/// Returns the jobs, in this order, once `is_over` holds or the wait times out.
async fn watch(
    context: &ServiceContext,
    numbers: &[JobNumber],
    wait_ms: u64,
    mut is_over: impl FnMut(&[Seen]) -> bool,
) -> Result<(Header, Vec<Seen>), ApiError> {
    if wait_ms > WAIT_WITHOUT_ID_MS_MAX {
        return Err(Invalid::Argument("wait_ms: must be at most one minute").into());
    }
    let until = Instant::now() + Duration::from_millis(wait_ms);
    let mut watches = Vec::from_iter(numbers.iter().map(|it| context.hub.jobs.watch(*it)));
    let mut is_missed = false;
    loop {
        let (header, found, _) = jobs(context, Query::Numbers(numbers.to_vec())).await?;
        let found = BTreeMap::from_iter(found.into_iter().map(|job| (job.number, job)));
        let seen = numbers.iter().zip(&watches);
        let seen =
            seen.map(|(number, watch)| found.get(number).cloned().ok_or_else(|| watch.end()));
        let seen = Vec::from_iter(seen);
        // A deletion event is published after its iteration's responses, so read once more.
        if seen.contains(&Err(None)) && !mem::replace(&mut is_missed, true) {
            continue;
        }
        if is_over(&seen) {
            return Ok((header, seen));
        }
        let mut changes = FuturesUnordered::from_iter(watches.iter_mut().map(JobWatch::changed));
        tokio::select! {
            _ = changes.next() => {}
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
