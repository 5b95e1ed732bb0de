//! The calls of operators, and schedules.

use conclave_core::limits;
use conclave_primitives::{
    Reply,
    queue::{Query, QueryResult, Reply as Said, Which},
};
use conclave_proto::{
    internal::{
        JobSchedule, QueueConfigure, QueueDelete, QueuePurge, QueueRedrive, QueueReschedule,
        QueueSchedule, queue_command::Command,
    },
    v1,
};

use super::{
    ANOTHER_KIND, NOBODY, TOO_MANY, ask,
    convert::{job_info, new_job, queue_info, schedule_info, settings},
    execute, jobs, numbers,
};
use crate::{
    gateway::Gateway,
    replicated::{Header, filled_page},
    schedules::Rule,
    status::Refusal,
    validate::{self, Invalid},
};

/// Any job fits into this. With a smaller limit, a large job might wait for ever.
const QUEUE_BYTES_MIN: u64 = 2 << 20;

pub(crate) async fn configure(
    gateway: &Gateway,
    request: v1::ConfigureQueueRequest,
) -> Result<v1::ConfigureQueueResponse, Refusal> {
    validate::lock_name(&request.queue)?;
    let bytes_max = request.settings.and_then(|settings| settings.bytes_max);
    if matches!(bytes_max, Some(1..QUEUE_BYTES_MIN)) {
        return Err(Invalid::Argument("bytes_max: it must be at least 2,097,152, or 0").into());
    }
    let configure = Command::Configure(QueueConfigure {
        queue: request.queue,
        settings: request.settings.map(settings),
    });
    let (header, _) = execute(gateway, NOBODY, configure).await?;
    Ok(v1::ConfigureQueueResponse { header })
}

pub(crate) async fn reschedule(
    gateway: &Gateway,
    request: v1::RescheduleJobsRequest,
) -> Result<v1::RescheduleJobsResponse, Refusal> {
    let reschedule = Command::Reschedule(QueueReschedule {
        numbers: few(request.numbers)?,
        delay_ms: request.delay_ms,
        due_ms: request.due_ms,
        claimed: request.claimed,
    });
    let (header, reply) = execute(gateway, NOBODY, reschedule).await?;
    let numbers = numbers(reply)?.all;
    Ok(v1::RescheduleJobsResponse { header, numbers })
}

pub(crate) async fn delete(
    gateway: &Gateway,
    request: v1::DeleteJobsRequest,
) -> Result<v1::DeleteJobsResponse, Refusal> {
    let numbers = few(request.numbers)?;
    let delete = Command::Delete(QueueDelete { numbers });
    let (header, reply) = execute(gateway, NOBODY, delete).await?;
    let numbers = self::numbers(reply)?.all;
    Ok(v1::DeleteJobsResponse { header, numbers })
}

pub(crate) async fn redrive(
    gateway: &Gateway,
    request: v1::RedriveQueueRequest,
) -> Result<v1::RedriveQueueResponse, Refusal> {
    validate::lock_name(&request.queue)?;
    let redrive = Command::Redrive(QueueRedrive {
        queue: request.queue,
        after: request.after,
        up_to: request.up_to,
    });
    let (header, step) = step(gateway, redrive).await?;
    Ok(v1::RedriveQueueResponse {
        header,
        redriven: step.changed,
        after: step.after,
        up_to: step.up_to,
    })
}

pub(crate) async fn purge(
    gateway: &Gateway,
    request: v1::PurgeQueueRequest,
) -> Result<v1::PurgeQueueResponse, Refusal> {
    validate::lock_name(&request.queue)?;
    if request.dead_only && request.with_settings {
        let both = "dead_only, with_settings: there may be one of them";
        return Err(Invalid::Argument(both).into());
    }
    let purge = Command::Purge(QueuePurge {
        queue: request.queue,
        after: request.after,
        up_to: request.up_to,
        dead_only: request.dead_only,
        with_settings: request.with_settings,
    });
    let (header, step) = step(gateway, purge).await?;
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

async fn step(gateway: &Gateway, command: Command) -> Result<(Header, Step), Refusal> {
    match execute(gateway, NOBODY, command).await? {
        (
            header,
            Reply::Queue(Said::Stepped {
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
        _ => Err(ANOTHER_KIND),
    }
}

pub(crate) async fn schedule(
    gateway: &Gateway,
    request: v1::ScheduleJobRequest,
) -> Result<v1::ScheduleJobResponse, Refusal> {
    validate::lock_name(&request.name)?;
    let job = request.job.ok_or(Invalid::Argument("job: there is none"))?;
    if job.due_ms != 0 {
        return Err(Invalid::Argument("due_ms: the schedule says when").into());
    }
    let schedule = JobSchedule {
        job: Some(new_job(job)?),
        cron: request.cron,
        zone: request.zone,
        every_ms: request.every_ms,
        skips_missed: !request.run_missed,
        ..JobSchedule::default()
    };
    Rule::new(&schedule)?;
    let schedule = Command::Schedule(QueueSchedule {
        name: request.name,
        schedule: Some(schedule),
    });
    let (header, _) = execute(gateway, NOBODY, schedule).await?;
    Ok(v1::ScheduleJobResponse { header })
}

pub(crate) async fn unschedule(
    gateway: &Gateway,
    request: v1::UnscheduleJobRequest,
) -> Result<v1::UnscheduleJobResponse, Refusal> {
    validate::lock_name(&request.name)?;
    let unschedule = Command::Schedule(QueueSchedule {
        name: request.name,
        schedule: None,
    });
    let (header, _) = execute(gateway, NOBODY, unschedule).await?;
    Ok(v1::UnscheduleJobResponse { header })
}

pub(crate) async fn list_schedules(
    gateway: &Gateway,
    request: v1::ListSchedulesRequest,
) -> Result<v1::ListSchedulesResponse, Refusal> {
    let v1::ListSchedulesRequest { after, limit } = request;
    validate::listed(String::new(), &after)?;
    let limit = limit as usize;
    let read = async |after| match ask(gateway, Query::Schedules { after, limit }).await? {
        (
            header,
            QueryResult::Schedules {
                schedules, next, ..
            },
        ) => Ok((header, schedules, next)),
        _ => Err(ANOTHER_KIND),
    };
    let (header, schedules, more) = filled_page(after, read).await?;
    Ok(v1::ListSchedulesResponse {
        header,
        schedules: schedules.into_iter().map(schedule_info).collect(),
        more,
    })
}

pub(crate) async fn list(
    gateway: &Gateway,
    request: v1::ListQueuesRequest,
) -> Result<v1::ListQueuesResponse, Refusal> {
    let v1::ListQueuesRequest {
        after,
        limit,
        queue,
    } = request;
    match queue.is_empty() {
        true => drop(validate::listed(String::new(), &after)?),
        false => validate::lock_name(&queue)?,
    }
    let limit = limit as usize;
    let read = async |after| {
        let query = match queue.is_empty() {
            true => Query::Queues { after, limit },
            false => Query::Queue(queue.clone()),
        };
        match ask(gateway, query).await? {
            (header, QueryResult::Queues { queues, next, .. }) => Ok((header, queues, next)),
            _ => Err(ANOTHER_KIND),
        }
    };
    let (header, queues, more) = filled_page(after, read).await?;
    Ok(v1::ListQueuesResponse {
        header,
        queues: queues.into_iter().map(queue_info).collect(),
        more,
    })
}

pub(crate) async fn show(
    gateway: &Gateway,
    request: v1::ShowJobsRequest,
) -> Result<v1::ShowJobsResponse, Refusal> {
    let which = v1::show_jobs_request::Which::try_from(request.which);
    let which = match which.map_err(|_| Invalid::Argument("which: there is no such kind"))? {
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
    let (header, jobs, more) = jobs(gateway, query).await?;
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
