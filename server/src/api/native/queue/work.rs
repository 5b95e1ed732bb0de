//! Worker streams: push jobs to a worker as they become ready, and receive its results.
//!
//! Stream state is not replicated. The server extends a worker's claims whenever the worker sends a
//! message. If the worker or this server dies or hangs, the claims time out and the jobs go to
//! other workers.
//!
//! Unlike other handlers, this one maps some errors itself, because a status ends the stream. A
//! rejected `finish` had no effect and the worker's claims remain valid, so its reason is sent as a
//! response. A second `start` and a silent worker are errors of the stream, not of a command: they
//! end it with a plain status, without an `ErrorInfo`.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use conclave_core::{limits, replica::Failure};
use conclave_primitives::queue::Query;
use conclave_proto::{
    internal,
    v1::{self, JobClaim, work_request::Request, work_response::Response},
};
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Fuse, FusedFuture as _},
    stream::FuturesOrdered,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming};
use tonic_types::StatusExt as _;

use super::{CLAIM_TIMEOUT_MS, WAIT_WITHOUT_ID_MS_MAX, abandoned, convert, finish, jobs, take_for};
use crate::{
    api::native::validate,
    node::{
        caller,
        context::ServiceContext,
        status::{ApiError, Invalid},
    },
};

/// Shorter claims would time out between two requests of an idle worker.
const TIMEOUT_MS_MIN: u64 = 1_000;
/// Claim extensions per timeout period, while the worker is active. With several, a late or failed
/// one loses no claim, but each is a write to the log.
const EXTENSIONS: u32 = 4;
const STARTED: &str = "start: only allowed in the first request";
const SILENT: &str = "the worker sent nothing for `timeout_ms`; send an empty request every third \
    of that interval";
/// Maximum in-flight requests per worker. Reading pauses at the limit. A few suffice to hide the
/// commit latency, since one request can report many jobs.
const FINISHING_MAX: usize = 64;

pub(super) type Responses = ReceiverStream<Result<v1::WorkResponse, Status>>;

struct Worker {
    context: Arc<ServiceContext>,
    start: v1::WorkStart,
    responses: mpsc::Sender<Result<v1::WorkResponse, Status>>,
    /// By number and token: a job can come back before its earlier claim is known to have ended.
    claims: BTreeMap<(u64, u64), Claimed>,
    /// The suspects among them that still count, each with its limit and the end of that time.
    suspects: BTreeMap<(u64, u64), (u32, Instant)>,
    /// Withdraws a take that has reported more of those than are left.
    suspect_ended: CancellationToken,
    /// Claims of jobs that the worker cannot have received yet.
    unsent: Vec<internal::JobClaim>,
    /// Whether the claims should be extended now. The response also reports those that have ended.
    is_due: bool,
}

#[derive(Default)]
struct Claimed {
    /// Whether an in-flight request ends this claim.
    ends: bool,
    /// Whether it is known to be the job's first attempt.
    is_first: bool,
}

/// A request of the stream itself. It counts as terminated while none is in flight.
type Own<T> = Fuse<BoxFuture<'static, Result<T, ApiError>>>;

/// Opens a stream. The first request must be a `Start`.
pub(super) async fn open(
    context: Arc<ServiceContext>,
    mut requests: Streaming<v1::WorkRequest>,
) -> Result<Responses, ApiError> {
    let Some(Ok(v1::WorkRequest {
        request: Some(Request::Start(mut start)),
    })) = requests.next().await
    else {
        return Err(Invalid::Argument("start: required in the first request").into());
    };
    validate::lock_name(&start.queue)?;
    start.credit = start.credit.max(1);
    if start.claims.len().max(start.credit as usize) > limits::JOBS_TAKEN_MAX {
        return Err(Invalid::Argument("credit: at most 1,000 jobs are allowed per worker").into());
    }
    start.timeout_ms = match start.timeout_ms {
        0 => CLAIM_TIMEOUT_MS,
        TIMEOUT_MS_MIN.. => start.timeout_ms,
        _ => return Err(Invalid::Argument("timeout_ms: must be at least 1,000").into()),
    };
    let known = start.claims.iter().map(|it| (key(it), Claimed::default()));
    let claims: BTreeMap<_, _> = known.collect();
    let suspects = suspects_among(&context, &claims).await;
    let (responses, stream) = mpsc::channel(1);
    let worker = Worker {
        context,
        start,
        responses,
        is_due: !claims.is_empty(),
        claims,
        suspects,
        suspect_ended: CancellationToken::new(),
        unsent: Vec::new(),
    };
    caller::spawn(worker.run(requests));
    Ok(ReceiverStream::new(stream))
}

/// Finds the suspects among the claims from a broken stream, whose time to count starts anew.
/// Overload must not keep it from resuming.
async fn suspects_among(
    context: &ServiceContext,
    claims: &BTreeMap<(u64, u64), Claimed>,
) -> BTreeMap<(u64, u64), (u32, Instant)> {
    if claims.is_empty() {
        return BTreeMap::new();
    }
    let numbers = claims.keys().map(|(number, _)| *number).collect();
    let (_, found, _) = jobs(context, Query::Numbers(numbers))
        .await
        .unwrap_or_default();
    let suspects = found.iter().filter(|it| it.job.suspect_limit != 0);
    let suspects = suspects.map(|it| ((it.number, it.token), counted(it.job.suspect_limit)));
    suspects
        .filter(|(claim, _)| claims.contains_key(claim))
        .collect()
}

fn counted(limit: u32) -> (u32, Instant) {
    (
        limit,
        Instant::now() + Duration::from_millis(limits::SUSPECT_COUNTS_MS),
    )
}

impl Worker {
    async fn run(mut self, requests: Streaming<v1::WorkRequest>) {
        let context = Arc::clone(&self.context);
        let responses = self.responses.clone();
        let work = async { caller::while_logged_in(&context, pin!(self.work(requests))).await };
        let ended = tokio::select! {
            ended = work => ended.unwrap_or_else(|why| Err(context.status_of(why))),
            () = context.hub.closed() => Err(context.status_of(Failure::ShuttingDown.into())),
            () = responses.closed() => Ok(()),
        };
        abandoned::release(&context, std::mem::take(&mut self.unsent));
        if let Err(status) = ended {
            responses.send(Err(status)).await.ok();
        }
    }

    /// Runs until the worker has half-closed the stream and received all responses.
    async fn work(&mut self, mut requests: Streaming<v1::WorkRequest>) -> Result<(), Status> {
        let mut taking = Own::terminated();
        let mut extending = Own::terminated();
        let mut finishing = FuturesOrdered::new();
        let timeout = Duration::from_millis(self.start.timeout_ms);
        // When the last request arrived, and the last one that triggered an extension.
        let mut received_at = Instant::now();
        let mut extended_at = received_at;
        loop {
            if self.is_due && extending.is_terminated() && !self.claims.is_empty() {
                (self.is_due, extended_at, extending) = (false, received_at, self.extend());
            }
            self.forget_suspects(received_at);
            let free = (self.start.credit as usize).saturating_sub(self.claims.len());
            if taking.is_terminated() && free > 0 {
                taking = self.take(free);
            }
            tokio::select! {
                request = requests.next(), if finishing.len() < FINISHING_MAX => {
                    received_at = Instant::now();
                    self.is_due |= received_at >= extended_at + timeout / EXTENSIONS;
                    match request {
                        Some(Ok(v1::WorkRequest { request: Some(Request::Finish(finish)) })) => {
                            self.mark_ending(&finish, true);
                            finishing.push_back(finished(Arc::clone(&self.context), finish));
                        }
                        Some(Ok(v1::WorkRequest { request: None })) => {}
                        Some(Ok(_)) => return Err(Status::invalid_argument(STARTED)),
                        Some(Err(_)) | None => break,
                    }
                }
                Some(finished) = finishing.next() => self.send_outcome(finished).await?,
                taken = &mut taking => {
                    self.send_jobs(taken.map_err(|why| self.context.status_of(why))?).await;
                }
                extended = &mut extending => {
                    self.send_lost(extended.map_err(|why| self.context.status_of(why))?).await;
                }
                () = sleep_until(received_at + timeout), if finishing.is_empty() => {
                    return Err(Status::deadline_exceeded(SILENT));
                }
            }
        }
        drop((taking, extending));
        while let Some(finished) = finishing.next().await {
            self.send_outcome(finished).await?;
        }
        Ok(())
    }

    /// Drops the suspects that have ended or no longer count, which may make room for others.
    fn forget_suspects(&mut self, now: Instant) {
        let before = self.suspects.len();
        self.suspects
            .retain(|claim, (_, until)| *until > now && self.claims.contains_key(claim));
        if self.suspects.len() < before {
            std::mem::take(&mut self.suspect_ended).cancel();
        }
    }

    /// What the worker holds, if anything.
    fn held(&self) -> Option<internal::HeldJobs> {
        let (&(number, token), first) = self.claims.first_key_value()?;
        let limits = self.suspects.values().map(|(limit, _)| *limit);
        Some(internal::HeldJobs {
            jobs: self.claims.len() as u32,
            suspects: self.suspects.len() as u32,
            suspect_limit: limits.min().unwrap_or(0),
            only: (self.claims.len() == 1 && !first.is_first)
                .then_some(convert::claim(JobClaim { number, token })),
        })
    }

    fn take(&self, max: usize) -> Own<v1::TakeJobsResponse> {
        let request = v1::TakeJobsRequest {
            queue: self.start.queue.clone(),
            max: u32::try_from(max).unwrap_or(u32::MAX),
            wait_ms: Some(WAIT_WITHOUT_ID_MS_MAX),
            timeout_ms: self.start.timeout_ms,
            ..v1::TakeJobsRequest::default()
        };
        let context = Arc::clone(&self.context);
        let held = self.held();
        let ended = (!self.suspects.is_empty()).then(|| self.suspect_ended.clone());
        let take = async move {
            match take_for(&context, request, held, ended.clone()).await {
                Err(ApiError::WaitEnded(_) | ApiError::Rejected(_))
                    if ended.as_ref().is_some_and(CancellationToken::is_cancelled) =>
                {
                    Ok(v1::TakeJobsResponse::default())
                }
                taken => taken,
            }
        };
        take.boxed().fuse()
    }

    /// Extends all claims that no in-flight request is about to end.
    fn extend(&self) -> Own<v1::FinishJobsResponse> {
        let timeout_ms = self.start.timeout_ms;
        let claims = self.claims.iter().filter(|(_, claimed)| !claimed.ends);
        let extensions = claims.map(|(&(number, token), _)| v1::JobExtension {
            claim: Some(JobClaim { number, token }),
            timeout_ms,
        });
        let request = v1::FinishJobsRequest {
            extensions: extensions.collect(),
            ..v1::FinishJobsRequest::default()
        };
        let context = Arc::clone(&self.context);
        let extend = async move { finish(&context, request).await };
        extend.boxed().fuse()
    }

    /// Sends jobs to the worker. If it has disconnected, they stay in `unsent` to be released.
    async fn send_jobs(&mut self, taken: v1::TakeJobsResponse) {
        if taken.jobs.is_empty() {
            return;
        }
        for job in &taken.jobs {
            let number = job.number;
            let token = job.token;
            let is_first = job.attempt == 1;
            if job.suspect_limit != 0 {
                self.suspects
                    .insert((number, token), counted(job.suspect_limit));
            }
            self.claims.insert(
                (number, token),
                Claimed {
                    ends: false,
                    is_first,
                },
            );
            self.unsent.push(convert::claim(JobClaim { number, token }));
        }
        if self.respond(Response::Jobs(taken)).await {
            self.unsent.clear();
        }
    }

    /// Notifies the worker of lost claims, excluding those that it ended itself.
    async fn send_lost(&mut self, extended: v1::FinishJobsResponse) {
        let mut lost = extended.stale;
        lost.retain(|claim| {
            self.claims
                .get(&key(claim))
                .is_some_and(|known| !known.ends)
        });
        for claim in &lost {
            self.claims.remove(&key(claim));
        }
        if !lost.is_empty() {
            self.respond(Response::Lost(v1::LostClaims { claims: lost }))
                .await;
        }
    }

    /// Sends the response to one of the worker's requests.
    async fn send_outcome(&mut self, finished: Finished) -> Result<(), Status> {
        let (request, outcome) = finished;
        let response = match outcome {
            Ok(finished) => {
                for claim in ended(&request) {
                    self.claims.remove(&key(claim));
                }
                Response::Finished(finished)
            }
            Err(error) => {
                let status = self.context.status_of(error);
                if matches!(
                    status.code(),
                    Code::Unavailable | Code::Unknown | Code::Internal
                ) {
                    return Err(status);
                }
                self.mark_ending(&request, false);
                self.is_due = true;
                let info = status.get_details_error_info();
                Response::Refused(v1::WorkRefusal {
                    reason: info.map(|info| info.reason).unwrap_or_default(),
                    message: status.message().to_owned(),
                })
            }
        };
        self.respond(response).await;
        Ok(())
    }

    /// Marks the request's claims as ending, or unmarks them if it was rejected.
    fn mark_ending(&mut self, request: &v1::FinishJobsRequest, ends: bool) {
        for claim in ended(request) {
            if let Some(claimed) = self.claims.get_mut(&key(claim)) {
                claimed.ends = ends;
            }
        }
    }

    /// Sends a response; returns whether the stream was still open.
    async fn respond(&self, response: Response) -> bool {
        let response = v1::WorkResponse {
            response: Some(response),
        };
        self.responses.send(Ok(response)).await.is_ok()
    }
}

/// A worker's request and its outcome.
type Finished = (
    v1::FinishJobsRequest,
    Result<v1::FinishJobsResponse, ApiError>,
);

async fn finished(context: Arc<ServiceContext>, request: v1::FinishJobsRequest) -> Finished {
    let outcome = finish(&context, request.clone()).await;
    (request, outcome)
}

fn key(claim: &JobClaim) -> (u64, u64) {
    (claim.number, claim.token)
}

/// The claims that this request ends.
fn ended(request: &v1::FinishJobsRequest) -> impl Iterator<Item = &JobClaim> {
    let nacked = request.nacks.iter().filter_map(|nack| nack.claim.as_ref());
    let results = request.results.iter().filter_map(|it| it.claim.as_ref());
    let snoozed = request.snoozes.iter().filter_map(|it| it.claim.as_ref());
    let others = nacked.chain(results).chain(snoozed);
    request.acks.iter().chain(&request.releases).chain(others)
}
