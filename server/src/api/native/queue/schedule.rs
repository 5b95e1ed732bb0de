//! Calls that manage recurring jobs.

use conclave_core::limits;
use conclave_primitives::queue::{Query, QueryResult, has_same_rule, upcoming};
use conclave_proto::{
    internal::{JobSchedule, QueueRun, QueueSchedule, queue_command::Command},
    v1,
};

use super::{
    Caller, NOBODY, UNEXPECTED_RESPONSE, ask,
    convert::{new_job, schedule_info},
    execute, numbers,
};
use crate::{
    api::native::validate,
    node::{
        caller,
        context::ServiceContext,
        replicated::filled_page,
        schedules::{calendar, checked},
        status::{ApiError, Invalid},
    },
    wall_clock::now_ms,
};

/// The number of upcoming run times in the response: enough for a person to check that a cron
/// expression means what was intended.
const RUN_TIMES_SHOWN: usize = 3;

pub(crate) async fn schedule(
    context: &ServiceContext,
    request: v1::ScheduleJobRequest,
) -> Result<v1::ScheduleJobResponse, ApiError> {
    let name = request.name;
    validate::lock_name(&name)?;
    let job = request.job.ok_or(Invalid::Argument("job: required"))?;
    if job.due_ms != 0 {
        return Err(Invalid::Argument("due_ms: not allowed in a schedule").into());
    }
    if request.cron.len().max(request.zone.len()) > limits::JOB_LABEL_BYTES_MAX {
        return Err(Invalid::Argument("cron, zone: must be at most 1,024 bytes each").into());
    }
    let declared = JobSchedule {
        job: Some(new_job(job)?),
        cron: request.cron,
        zone: request.zone,
        every_ms: request.every_ms,
        skips_missed: !request.run_missed,
        ..JobSchedule::default()
    };
    let now_ms = now_ms();
    let schedule = match checked(declared.clone(), now_ms) {
        Ok(schedule) => schedule,
        // An application that declares its schedule at every start must keep working after the last
        // run, and with a cron expression that an earlier release accepted.
        Err(error) => match stored(context, &name).await {
            Some(stored) if has_same_rule(&stored, &declared) => declared,
            _ => return Err(error),
        },
    };
    let command = Command::Schedule(QueueSchedule {
        name: name.clone(),
        schedule: Some(schedule),
        queue: String::new(),
    });
    let (header, _) = execute(context, NOBODY, command).await?;
    let next_ms = stored(context, &name).await.and_then(|stored| {
        Some(upcoming(
            &stored,
            &*calendar(&stored).ok()?,
            now_ms,
            RUN_TIMES_SHOWN,
        ))
    });
    let next_ms = next_ms.unwrap_or_default();
    Ok(v1::ScheduleJobResponse { header, next_ms })
}

/// Reads the schedule locally, as the member: the caller may have write but no read permission.
async fn stored(context: &ServiceContext, name: &str) -> Option<JobSchedule> {
    let query = Query::Schedule(name.to_owned());
    let mut page = caller::as_member(crate::node::schedules::read(context, query)).await?;
    page.schedules.pop().map(|(_, schedule)| schedule)
}

pub(crate) async fn unschedule(
    context: &ServiceContext,
    request: v1::UnscheduleJobRequest,
) -> Result<v1::UnscheduleJobResponse, ApiError> {
    validate::lock_name(&request.name)?;
    if !request.queue.is_empty() {
        validate::lock_name(&request.queue)?;
    }
    let unschedule = Command::Schedule(QueueSchedule {
        name: request.name,
        schedule: None,
        queue: request.queue,
    });
    let (header, _) = execute(context, NOBODY, unschedule).await?;
    Ok(v1::UnscheduleJobResponse { header })
}

pub(crate) async fn run_schedule(
    context: &ServiceContext,
    request: v1::RunScheduleRequest,
) -> Result<v1::RunScheduleResponse, ApiError> {
    validate::lock_name(&request.name)?;
    let caller = Caller {
        session_id: request.session_id,
        number: request.number,
        guard: None,
    };
    let run = Command::Run(QueueRun { name: request.name });
    let (header, reply) = execute(context, caller, run).await?;
    let numbers = numbers(reply)?;
    Ok(v1::RunScheduleResponse {
        header,
        number: *numbers.all.first().ok_or(ApiError::NoSchedule)?,
        duplicate: !numbers.known.is_empty(),
    })
}

pub(crate) async fn list_schedules(
    context: &ServiceContext,
    request: v1::ListSchedulesRequest,
) -> Result<v1::ListSchedulesResponse, ApiError> {
    let v1::ListSchedulesRequest { after, limit } = request;
    validate::listed(String::new(), &after)?;
    let limit = limit as usize;
    let read = async |after| match ask(context, Query::Schedules { after, limit }).await? {
        (
            header,
            QueryResult::Schedules {
                schedules, next, ..
            },
        ) => Ok((
            header,
            schedules.into_iter().map(schedule_info).collect(),
            next,
        )),
        _ => Err(UNEXPECTED_RESPONSE),
    };
    let (header, schedules, more) = filled_page(after, read).await?;
    Ok(v1::ListSchedulesResponse {
        header,
        schedules,
        more,
    })
}
