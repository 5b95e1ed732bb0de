//! `conclave.v1.Queue`. Worker calls are in this file, administrative calls in `operate`.

mod abandoned;
mod bodies;
mod convert;
mod find;
mod groups;
mod largest;
mod matching;
mod operate;
mod parked;
mod progress;
mod schedule;
mod waits;
mod work;

use std::sync::Arc;

use conclave_core::replica::Failure;
use conclave_primitives::{
    coordinator::{self, Guarded, Reply},
    queue::{JobInfo, Numbers, Query, QueryResult, Reply as QueueReply, Taken},
};
use conclave_proto::{
    internal::{HeldJobs, QueueCommand, QueuePut, QueueTake, Request, queue_command::Command},
    v1::{self, queue_server::Queue},
};

use futures_util::TryStreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status, Streaming};

use self::{
    convert::{as_job, new_jobs, reports, stale, taken_queues},
    matching::Action,
};
pub(crate) use self::{
    find::find,
    finish as complete,
    groups::{configure_group, list_groups},
    largest::largest,
    operate::{
        cancel, claimed_by, configure, delete, in_stage, list, purge, rank, redrive, reschedule,
        set_policy, show, show_batch,
    },
    put as submit,
    schedule::{list_schedules, run_schedule, schedule, schedule as declare, unschedule},
    waits::{wait, wait_claim, wait_claims},
};
use crate::{
    api::native::{
        dispatch::service,
        validate::{self, WAIT_WITHOUT_ID_MS_MAX},
    },
    api::response::{self, Placeholder},
    budget::stall::HeldMemory,
    methods::Method,
    node::{
        context::ServiceContext,
        replicated::{Header, REQUEST_ID_REUSED, query, run},
        status::{ApiError, Invalid},
    },
};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("queue");
const TOO_MANY: Invalid = Invalid::Argument("jobs: at most 1,000 are allowed per call");
/// The default timeout of claims on a worker stream, or without a request ID. A job whose worker is
/// lost waits this long, while one that runs longer must have its claim extended.
const CLAIM_TIMEOUT_MS: u64 = 30_000;

service! {
    QueueService: Queue {
        put(PutJobsRequest) -> PutJobsResponse: QueuePut,
        take(TakeJobsRequest) -> TakeJobsResponse: QueueTake,
        finish(FinishJobsRequest) -> FinishJobsResponse: QueueFinish,
        configure(ConfigureQueueRequest) -> ConfigureQueueResponse: QueueConfigure,
        reschedule(RescheduleJobsRequest) -> RescheduleJobsResponse: QueueReschedule,
        redrive(RedriveQueueRequest) -> RedriveQueueResponse: QueueRedrive,
        delete(DeleteJobsRequest) -> DeleteJobsResponse: QueueDelete,
        purge(PurgeQueueRequest) -> PurgeQueueResponse: QueuePurge,
        schedule(ScheduleJobRequest) -> ScheduleJobResponse: QueueSchedule,
        unschedule(UnscheduleJobRequest) -> UnscheduleJobResponse: QueueUnschedule,
        list_schedules(ListSchedulesRequest) -> ListSchedulesResponse: QueueListSchedules,
        list(ListQueuesRequest) -> ListQueuesResponse: QueueList,
        show(ShowJobsRequest) -> ShowJobsResponse: QueueShow,
        set_policy(SetQueuePolicyRequest) -> ConfigureQueueResponse: QueueSetPolicy,
        cancel(DeleteJobsRequest) -> DeleteJobsResponse: QueueCancel,
        wait(WaitJobRequest) -> WaitJobResponse: QueueWait,
        wait_claim(WaitClaimRequest) -> WaitClaimResponse: QueueWaitClaim,
        wait_claims(WaitClaimsRequest) -> WaitClaimsResponse: QueueWaitClaims,
        submit(PutJobsRequest) -> PutJobsResponse: QueuePut,
        complete(FinishJobsRequest) -> FinishJobsResponse: QueueFinish,
        declare(ScheduleJobRequest) -> ScheduleJobResponse: QueueSchedule,
        show_batch(ShowBatchRequest) -> ShowBatchResponse: QueueShowBatch,
        find(FindJobsRequest) -> FindJobsResponse: QueueFind,
        run_schedule(RunScheduleRequest) -> RunScheduleResponse: QueueRunSchedule,
        rank(RankJobsRequest) -> RankJobsResponse: QueueRank,
        configure_group(ConfigureGroupRequest) -> ConfigureGroupResponse: QueueConfigureGroup,
        list_groups(ListGroupsRequest) -> ListGroupsResponse: QueueListGroups,
    }

    type CancelMatchingStream = Placeholder<v1::ChangeMatchingResponse>;
    type RedriveMatchingStream = Placeholder<v1::ChangeMatchingResponse>;

    async fn cancel_matching(
        &self,
        request: tonic::Request<v1::ChangeMatchingRequest>,
    ) -> Result<Response<Self::CancelMatchingStream>, Status> {
        matching::serve(&self.0, Action::Cancel, request.into_inner()).await
    }

    async fn redrive_matching(
        &self,
        request: tonic::Request<v1::ChangeMatchingRequest>,
    ) -> Result<Response<Self::RedriveMatchingStream>, Status> {
        matching::serve(&self.0, Action::Redrive, request.into_inner()).await
    }

    type WorkStream = Placeholder<v1::WorkResponse>;

    async fn work(
        &self,
        request: tonic::Request<Streaming<v1::WorkRequest>>,
    ) -> Result<Response<Self::WorkStream>, Status> {
        let work = work::open(Arc::clone(&self.0), request.into_inner());
        let responses = self.0.stream(Method::QueueWork, work).await?;
        // A batch of jobs that waited would hold up the completions and extensions behind it.
        let budget = Arc::clone(&self.0.budget);
        let force = move |message: v1::WorkResponse| {
            response::Outgoing::<v1::WorkResponse>::from(message).forced(&budget)
        };
        let responses = responses.map(|responses| responses.map_ok(force));
        Ok(response::streamed(&self.0.budget, HeldMemory::Budget, responses))
    }
}

/// The session, request ID and guard of a command.
struct Caller {
    session_id: i64,
    number: Option<v1::RequestNumber>,
    guard: Option<v1::Guard>,
}

const NOBODY: Caller = Caller {
    session_id: 0,
    number: None,
    guard: None,
};

pub(crate) async fn put(
    context: &ServiceContext,
    request: v1::PutJobsRequest,
) -> Result<v1::PutJobsResponse, ApiError> {
    let caller = Caller {
        session_id: request.session_id,
        number: request.number,
        guard: request.guard,
    };
    let jobs = new_jobs(request.jobs)?;
    let count = jobs.len();
    if !bodies::wait_for_room(context, &jobs).await {
        return Err(Failure::Overloaded.into());
    }
    let (header, reply) = execute(context, caller, Command::Put(QueuePut { jobs })).await?;
    let Numbers { all, known } = numbers(reply)?;
    if all.len() != count {
        return Err(REQUEST_ID_REUSED.into());
    }
    Ok(v1::PutJobsResponse {
        header,
        numbers: all,
        known,
    })
}

// Not `async`, or each waiting call would hold another copy of its request.
pub(crate) fn take(
    context: &Arc<ServiceContext>,
    request: v1::TakeJobsRequest,
) -> impl Future<Output = Result<v1::TakeJobsResponse, ApiError>> {
    take_for(context, request, None, None)
}

/// A worker without a session says what it holds. While that includes suspects, it also passes
/// `suspect_ended`, which ends the wait.
async fn take_for(
    context: &Arc<ServiceContext>,
    request: v1::TakeJobsRequest,
    held: Option<HeldJobs>,
    suspect_ended: Option<CancellationToken>,
) -> Result<v1::TakeJobsResponse, ApiError> {
    let (queue, more_queues) = taken_queues(request.queue, request.queues)?;
    let number = request.number.as_ref().map_or(0, |number| number.request);
    let mut wait_ms = request.wait_ms;
    let mut timeout_ms = request.timeout_ms;
    // The response may be lost, so neither the wait nor its claims may last forever.
    if number == 0 {
        wait_ms = Some(validate::wait_without_id(wait_ms)?);
        if timeout_ms == 0 {
            timeout_ms = CLAIM_TIMEOUT_MS;
        }
    }
    let caller = Caller {
        session_id: request.session_id,
        number: request.number,
        guard: None,
    };
    let take = QueueTake {
        queue: queue.clone(),
        more_queues: more_queues.clone(),
        max: request.max,
        wait_ms,
        timeout_ms,
        tag: 0,
        has_suspect: false,
        held,
    };
    context.budget.admit_command().await?;
    let (header, reply) = match number {
        0 => abandoned::take(context, caller, take, suspect_ended).await?,
        _ => parked::take(context, caller, take).await?,
    };
    let Reply::Queue(QueueReply::Taken(taken)) = reply else {
        return Err(REQUEST_ID_REUSED.into());
    };
    let taken = with_records(context, taken).await?;
    if taken
        .iter()
        .flat_map(|it| &it.job)
        .any(|job| job.queue != queue && !more_queues.contains(&job.queue))
    {
        return Err(REQUEST_ID_REUSED.into());
    }
    // Boxed, so that it takes no memory while the call waits.
    let taken = Box::pin(bodies::load_taken(context, taken, timeout_ms, number != 0)).await?;
    let jobs = taken.into_iter().filter_map(taken_job).collect();
    Ok(v1::TakeJobsResponse { header, jobs })
}

/// The response to a retry has only job numbers and the token, so the jobs are read again, omitting
/// those whose claims have ended.
async fn with_records(context: &ServiceContext, taken: Vec<Taken>) -> Result<Vec<Taken>, ApiError> {
    let lack_jobs = taken.iter().filter(|taken| taken.job.is_none());
    let numbers: Vec<_> = lack_jobs.map(|taken| taken.number).collect();
    if numbers.is_empty() {
        return Ok(taken);
    }
    let (_, found, _) = jobs(context, Query::Numbers(numbers)).await?;
    let is_claimed = |info: &JobInfo| taken.iter().any(|taken| taken.token == info.token);
    let found = found.into_iter().filter(is_claimed);
    let again = found.map(|info| Taken {
        number: info.number,
        token: info.token,
        attempt: info.attempts,
        job: Some(info.job),
    });
    Ok(again.collect())
}

fn taken_job(taken: Taken) -> Option<v1::TakenJob> {
    let mut job = taken.job?;
    Some(v1::TakenJob {
        number: taken.number,
        token: taken.token,
        attempt: taken.attempt,
        suspect: job.suspect,
        suspect_limit: job.suspect_limit,
        last_attempt: job.last_attempt,
        progress: job.progress.take(),
        snoozes: job.snoozes,
        enqueued_ms: job.enqueued_ms,
        job: Some(as_job(job)),
    })
}

pub(crate) async fn finish(
    context: &ServiceContext,
    mut request: v1::FinishJobsRequest,
) -> Result<v1::FinishJobsResponse, ApiError> {
    let caller = Caller {
        session_id: request.session_id,
        number: request.number.take(),
        guard: request.guard.take(),
    };
    let updates = std::mem::take(&mut request.progress);
    let mut finish = reports(request)?;
    let mut progress_dropped = progress::add(context, &mut finish, updates)?;
    // The report goes ahead even if no room comes, since a worker may take `OVERLOADED` for a failure
    // of its job.
    bodies::wait_for_room(context, &finish.jobs).await;
    let (header, reply) = execute(context, caller, Command::Finish(finish)).await?;
    let (mut claims, Numbers { all, known }) = match reply {
        Reply::Queue(QueueReply::Finished(claims)) => (claims, Numbers::default()),
        reply => (Vec::new(), numbers(reply)?),
    };
    let dropped = claims.extract_if(.., |it| it.is_progress_dropped);
    progress_dropped.extend(dropped.map(stale));
    Ok(v1::FinishJobsResponse {
        header,
        stale: claims.into_iter().map(stale).collect(),
        numbers: all,
        known,
        progress_dropped,
    })
}

async fn execute(
    context: &ServiceContext,
    caller: Caller,
    command: Command,
) -> Result<(Header, Reply), ApiError> {
    run(context, guarded_command(caller, command)?).await
}

fn guarded_command(caller: Caller, command: Command) -> Result<Guarded, ApiError> {
    let Caller {
        session_id,
        number,
        guard,
    } = caller;
    let request = match session_id {
        0 if number.as_ref().is_some_and(|number| number.request != 0) => {
            return Err(Invalid::Argument("number: only allowed with a session").into());
        }
        0 => Request::default(),
        _ => {
            validate::session(session_id)?;
            validate::number(number)?
        }
    };
    let command = QueueCommand {
        session_id,
        request: Some(request),
        command: Some(command),
    };
    Ok(Guarded {
        guard: validate::guard(guard)?,
        ..command.into()
    })
}

async fn ask(context: &ServiceContext, question: Query) -> Result<(Header, QueryResult), ApiError> {
    match query(context, coordinator::Query::Queue(question)).await? {
        (header, coordinator::QueryResult::Queue(found)) => Ok((header, found)),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}

/// Queries jobs; also returns whether there are more.
async fn jobs(
    context: &ServiceContext,
    query: Query,
) -> Result<(Header, Vec<JobInfo>, bool), ApiError> {
    match ask(context, query).await? {
        (header, QueryResult::Jobs { jobs, more }) => Ok((header, jobs, more)),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}

fn numbers(reply: Reply) -> Result<Numbers, ApiError> {
    match reply {
        Reply::Queue(QueueReply::Numbers(numbers)) => Ok(numbers),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}
