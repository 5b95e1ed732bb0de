//! Administrative queue calls.

use std::collections::BTreeMap;

use conclave_core::{ids::SessionId, limits};
use conclave_primitives::{
    coordinator::{self, Reply},
    queue::{BatchQuery, Query, QueryResult, Reply as QueueReply, Stage, Which},
};
use conclave_proto::{
    internal::{
        Queue, QueueConfigure, QueueDelete, QueuePurge, QueueRedrive, QueueReschedule,
        queue_command::Command,
    },
    v1,
};

use super::{
    NOBODY, TOO_MANY, UNEXPECTED_RESPONSE, ask, bodies,
    convert::{
        batch_progress, check_start, group_rate, job_info, ordering, policy, queue_info, settings,
    },
    execute, jobs, numbers,
};
use crate::{
    api::native::validate,
    node::{
        context::ServiceContext,
        replicated::{Header, filled_page, query},
        status::{ApiError, Invalid},
    },
};

/// Large enough for any job. With a smaller limit, a large job could wait forever.
const QUEUE_BYTES_MIN: u64 = 2 << 20;

pub(crate) async fn configure(
    context: &ServiceContext,
    request: v1::ConfigureQueueRequest,
) -> Result<v1::ConfigureQueueResponse, ApiError> {
    let request = v1::SetQueuePolicyRequest {
        queue: request.queue,
        settings: request.settings,
        ..v1::SetQueuePolicyRequest::default()
    };
    set_policy(context, request).await
}

pub(crate) async fn set_policy(
    context: &ServiceContext,
    request: v1::SetQueuePolicyRequest,
) -> Result<v1::ConfigureQueueResponse, ApiError> {
    validate::lock_name(&request.queue)?;
    let bytes_max = request.settings.and_then(|settings| settings.bytes_max);
    if matches!(bytes_max, Some(1..QUEUE_BYTES_MIN)) {
        return Err(Invalid::Argument("bytes_max: must be 0 or at least 2,097,152").into());
    }
    let configure = Command::Configure(QueueConfigure {
        settings: Some(Queue {
            policy: request.policy.map(policy).transpose()?,
            ordering: ordering(&request),
            group_rate: request.group_rate.map(group_rate).transpose()?,
            ..settings(request.settings.unwrap_or_default())
        }),
        queue: request.queue,
    });
    let (header, _) = execute(context, NOBODY, configure).await?;
    Ok(v1::ConfigureQueueResponse { header })
}

pub(crate) async fn reschedule(
    context: &ServiceContext,
    request: v1::RescheduleJobsRequest,
) -> Result<v1::RescheduleJobsResponse, ApiError> {
    check_start(request.delay_ms, request.due_ms)?;
    let reschedule = Command::Reschedule(QueueReschedule {
        numbers: few(request.numbers)?,
        delay_ms: request.delay_ms,
        due_ms: request.due_ms,
        claimed: request.claimed,
        dead_only: request.dead_only,
        clear_progress: request.clear_progress,
    });
    let (header, reply) = execute(context, NOBODY, reschedule).await?;
    let numbers = numbers(reply)?.all;
    Ok(v1::RescheduleJobsResponse { header, numbers })
}

pub(crate) async fn delete(
    context: &ServiceContext,
    request: v1::DeleteJobsRequest,
) -> Result<v1::DeleteJobsResponse, ApiError> {
    delete_jobs(context, request, false).await
}

pub(crate) async fn cancel(
    context: &ServiceContext,
    request: v1::DeleteJobsRequest,
) -> Result<v1::DeleteJobsResponse, ApiError> {
    delete_jobs(context, request, true).await
}

async fn delete_jobs(
    context: &ServiceContext,
    request: v1::DeleteJobsRequest,
    claimed: bool,
) -> Result<v1::DeleteJobsResponse, ApiError> {
    let delete = Command::Delete(QueueDelete {
        numbers: few(request.numbers)?,
        claimed,
        dead_only: request.dead_only,
        found_at: 0,
    });
    let (header, reply) = execute(context, NOBODY, delete).await?;
    let numbers = numbers(reply)?.all;
    Ok(v1::DeleteJobsResponse { header, numbers })
}

pub(crate) async fn rank(
    context: &ServiceContext,
    request: v1::RankJobsRequest,
) -> Result<v1::RankJobsResponse, ApiError> {
    let numbers = few(request.numbers)?;
    let (header, found, _) = jobs(context, Query::Numbers(numbers.clone())).await?;
    let found = BTreeMap::from_iter(found.iter().map(|job| (job.number, job.deletion_rank())));
    let rank = |number| found.get(number).copied().unwrap_or(0);
    let ranks = numbers.iter().map(rank).collect();
    Ok(v1::RankJobsResponse { header, ranks })
}

pub(crate) async fn redrive(
    context: &ServiceContext,
    request: v1::RedriveQueueRequest,
) -> Result<v1::RedriveQueueResponse, ApiError> {
    validate::lock_name(&request.queue)?;
    let redrive = Command::Redrive(QueueRedrive {
        queue: request.queue,
        after: request.after,
        up_to: request.up_to,
    });
    let (header, step) = step(context, redrive).await?;
    Ok(v1::RedriveQueueResponse {
        header,
        redriven: step.changed,
        after: step.after,
        up_to: step.up_to,
    })
}

pub(crate) async fn purge(
    context: &ServiceContext,
    request: v1::PurgeQueueRequest,
) -> Result<v1::PurgeQueueResponse, ApiError> {
    validate::lock_name(&request.queue)?;
    if request.dead_only && request.with_settings {
        let both = "dead_only, with_settings: only one may be set";
        return Err(Invalid::Argument(both).into());
    }
    let purge = Command::Purge(QueuePurge {
        queue: request.queue,
        after: request.after,
        up_to: request.up_to,
        dead_only: request.dead_only,
        with_settings: request.with_settings,
    });
    let (header, step) = step(context, purge).await?;
    Ok(v1::PurgeQueueResponse {
        header,
        deleted: step.changed,
        after: step.after,
        up_to: step.up_to,
    })
}

/// The result of one step through the jobs of a queue.
struct Step {
    changed: u64,
    after: u64,
    up_to: u64,
}

async fn step(context: &ServiceContext, command: Command) -> Result<(Header, Step), ApiError> {
    match execute(context, NOBODY, command).await? {
        (
            header,
            Reply::Queue(QueueReply::Stepped {
                changed,
                after,
                up_to,
            }),
        ) => {
            let changed = changed as u64;
            Ok((
                header,
                Step {
                    changed,
                    after,
                    up_to,
                },
            ))
        }
        _ => Err(UNEXPECTED_RESPONSE),
    }
}

pub(crate) async fn list(
    context: &ServiceContext,
    request: v1::ListQueuesRequest,
) -> Result<v1::ListQueuesResponse, ApiError> {
    let v1::ListQueuesRequest {
        after,
        limit,
        queue,
        with_idle,
    } = request;
    if queue.is_empty() {
        drop(validate::listed(String::new(), &after)?);
    } else {
        validate::lock_name(&queue)?;
    }
    let limit = limit as usize;
    let read = async |after| {
        let query = if queue.is_empty() {
            Query::Queues { after, limit }
        } else {
            Query::Queue(queue.clone())
        };
        match ask(context, query).await? {
            (header, QueryResult::Queues { queues, next, .. }) => {
                let shown = queues.into_iter().filter(|it| with_idle || !it.is_idle);
                Ok((header, shown.map(queue_info).collect(), next))
            }
            _ => Err(UNEXPECTED_RESPONSE),
        }
    };
    let (header, queues, more) = filled_page(after, read).await?;
    Ok(v1::ListQueuesResponse {
        header,
        queues,
        more,
    })
}

pub(crate) async fn show(
    context: &ServiceContext,
    request: v1::ShowJobsRequest,
) -> Result<v1::ShowJobsResponse, ApiError> {
    let which = v1::show_jobs_request::Which::try_from(request.which);
    let which = match which.map_err(|_| Invalid::Argument("which: unknown value"))? {
        v1::show_jobs_request::Which::Next if request.with_retrying => Which::NextAndRetrying,
        v1::show_jobs_request::Which::Next => Which::Next,
        v1::show_jobs_request::Which::All => Which::All(request.after),
        v1::show_jobs_request::Which::Dead => Which::Dead(request.after),
    };
    let query = if request.number == 0 {
        validate::lock_name(&request.queue)?;
        Query::Jobs {
            queue: request.queue,
            which,
            limit: request.limit as usize,
            body_bytes_max: request.body_bytes_max as usize,
        }
    } else {
        Query::Numbers(vec![request.number])
    };
    shown(context, query, request.body_bytes_max).await
}

pub(crate) async fn show_batch(
    context: &ServiceContext,
    request: v1::ShowBatchRequest,
) -> Result<v1::ShowBatchResponse, ApiError> {
    validate::lock_name(&request.name)?;
    let batch = coordinator::Query::Batch(BatchQuery::new(request.name));
    let (header, coordinator::QueryResult::Batch(found)) = query(context, batch).await? else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let finished = v1::ShowBatchResponse {
        finished: true,
        ..v1::ShowBatchResponse::default()
    };
    let progress = found.map_or(finished, batch_progress);
    Ok(v1::ShowBatchResponse { header, ..progress })
}

pub(crate) async fn in_stage(
    context: &ServiceContext,
    request: v1::InspectJobsRequest,
) -> Result<v1::ShowJobsResponse, ApiError> {
    use v1::job_info::Status;
    validate::lock_name(&request.queue)?;
    let stage = match request.status() {
        Status::Delayed => Stage::Delayed,
        Status::Retrying => Stage::Retrying,
        Status::Claimed => Stage::Claimed,
        Status::Dead => Stage::Dead,
        Status::Unknown | Status::Ready | Status::Done | Status::Blocked => {
            let other = "status: must be DELAYED, RETRYING, CLAIMED or DEAD";
            return Err(Invalid::Argument(other).into());
        }
    };
    let query = Query::Jobs {
        queue: request.queue,
        which: Which::Of(stage, request.after),
        limit: request.limit as usize,
        body_bytes_max: request.body_bytes_max as usize,
    };
    shown(context, query, request.body_bytes_max).await
}

pub(crate) async fn claimed_by(
    context: &ServiceContext,
    session: SessionId,
    limit: usize,
) -> Result<v1::ShowJobsResponse, ApiError> {
    shown(context, Query::ClaimedBy { session, limit }, 0).await
}

/// Runs a query for jobs, and truncates their bodies unless `body_bytes_max` is 0.
async fn shown(
    context: &ServiceContext,
    query: Query,
    body_bytes_max: u32,
) -> Result<v1::ShowJobsResponse, ApiError> {
    let body_bytes_max = match (&query, body_bytes_max) {
        (Query::ClaimedBy { .. }, _) => 0,
        (_, 0) => usize::MAX,
        (_, max) => max as usize,
    };
    let (header, mut jobs, more) = jobs(context, query).await?;
    for info in &mut jobs {
        info.job.body.truncate(body_bytes_max);
    }
    let jobs = bodies::load_listed(context, jobs, body_bytes_max, |_| true).await?;
    Ok(v1::ShowJobsResponse {
        header,
        jobs: jobs.into_iter().map(job_info).collect(),
        more,
    })
}

fn few(numbers: Vec<u64>) -> Result<Vec<u64>, Invalid> {
    match numbers.len() {
        0..=limits::JOBS_TAKEN_MAX => Ok(numbers),
        _ => Err(TOO_MANY),
    }
}
