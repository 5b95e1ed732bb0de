//! Converts jobs and queues between the API and the log.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
};

use conclave_core::limits;
use conclave_primitives::queue::{
    BatchInfo, JobInfo, QueueInfo, Status, cron_as_written, snooze_ms,
};
use conclave_proto::{
    internal::{self, JobHeader, JobSchedule},
    v1,
};
use prost::Message as _;

use super::TOO_MANY;
use crate::{api::native::validate, node::status::Invalid};

/// The longest period of a rate limit: a leap year. It covers any calendar period, and in
/// nanoseconds stays far below the range of a `u64`.
const RATE_PERIOD_MS_MAX: u64 = 366 * 24 * 60 * 60 * 1_000;

/// The longest delay. A Unix time in milliseconds, passed as a delay, is more than twice as long.
const DELAY_MS_MAX: u64 = 20 * RATE_PERIOD_MS_MAX;
/// The relay of 0.1.7 stores its position in a job with this delay, which is 100 years.
const RELAY_DELAY_MS: u64 = 36_500 * 24 * 60 * 60 * 1_000;
/// Times in Unix seconds from 2001 on, which as milliseconds would lie in the early 1970s.
const UNIX_SECONDS: Range<u64> = 1_000_000_000..100_000_000_000;
/// The same times in microseconds start here, which as milliseconds is the year 33658.
const UNIX_MICROSECONDS_MIN: u64 = UNIX_SECONDS.start * 1_000_000;

/// Rejects a delay or a due time that was evidently meant as something else.
pub(super) fn check_start(delay_ms: u64, due_ms: u64) -> Result<(), Invalid> {
    let mistake = if delay_ms > DELAY_MS_MAX && delay_ms != RELAY_DELAY_MS {
        "delay_ms: must be at most 20 years; to run a job at a point in time, pass that as its due time"
    } else if UNIX_SECONDS.contains(&due_ms) || due_ms >= UNIX_MICROSECONDS_MIN {
        "due_ms: lies before 1974 or after the year 30000, so its unit is probably wrong"
    } else {
        return Ok(());
    };
    Err(Invalid::Argument(mistake))
}

pub(super) fn new_jobs(jobs: Vec<v1::NewJob>) -> Result<Vec<internal::NewJob>, Invalid> {
    if jobs.len() > limits::JOBS_TAKEN_MAX {
        return Err(TOO_MANY);
    }
    let bytes: usize = jobs.iter().map(prost::Message::encoded_len).sum();
    if bytes > limits::JOBS_PUT_BYTES_MAX {
        return Err(Invalid::Argument(
            "jobs: total size must be at most 1.25 MiB",
        ));
    }
    jobs.into_iter().map(new_job).collect()
}

pub(super) fn new_job(job: v1::NewJob) -> Result<internal::NewJob, Invalid> {
    validate::lock_name(&job.queue)?;
    let headers = job.headers.iter();
    let headers_bytes: usize = headers.map(|(name, value)| name.len() + value.len()).sum();
    let is_long = |label: &str| label.len() > limits::JOB_LABEL_BYTES_MAX;
    if job.body.len() > limits::JOB_BYTES_MAX {
        return Err(Invalid::Argument("body: must be at most 1 MiB"));
    }
    if headers_bytes > limits::JOB_HEADERS_BYTES_MAX {
        return Err(Invalid::Argument("headers: must be at most 16 KiB"));
    }
    if job.delay_ms != 0 && job.due_ms != 0 {
        let both = "delay_ms, due_ms: only one may be set";
        return Err(Invalid::Argument(both));
    }
    check_start(job.delay_ms, job.due_ms)?;
    if is_long(&job.group) || is_long(&job.key) {
        let long = "group, key: must be at most 1,024 bytes each";
        return Err(Invalid::Argument(long));
    }
    let headers = job.headers.into_iter();
    let mut headers: Vec<_> = headers
        .map(|(name, value)| JobHeader { name, value })
        .collect();
    headers.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(internal::NewJob {
        queue: job.queue,
        body: job.body,
        headers,
        priority: job.priority,
        delay_ms: job.delay_ms,
        group: job.group,
        key: job.key,
        key_kept_ms: job.key_kept_ms,
        due_ms: job.due_ms,
        attempt_timeout_ms: job.attempt_timeout_ms,
        result_kept_ms: job.result_kept_ms,
        batch: job.batch,
        // Without batches it means nothing, and so needs no apply version.
        reject_unknown_batches: job.reject_unknown_batches && !job.after.is_empty(),
        after: job.after,
        replace: job.replace,
        attempts_max: job.attempts_max,
        even_if_failed: job.even_if_failed,
        lacks_body: false,
    })
}

/// The first queue of a take, and the others.
pub(super) fn taken_queues(
    queue: String,
    mut queues: Vec<String>,
) -> Result<(String, Vec<String>), Invalid> {
    if queues.is_empty() {
        return validate::lock_name(&queue).map(|()| (queue, queues));
    }
    if !queue.is_empty() {
        return Err(Invalid::Argument("queue, queues: only one may be set"));
    }
    if queues.len() > limits::TAKE_QUEUES_MAX {
        return Err(Invalid::Argument("queues: at most 100 are allowed"));
    }
    queues.iter().try_for_each(|it| validate::lock_name(it))?;
    if HashSet::<&String>::from_iter(&queues).len() < queues.len() {
        return Err(Invalid::Argument("queues: must be distinct"));
    }
    Ok((queues.remove(0), queues))
}

/// Converts a worker's report. Oversized errors and results never fail it: they are truncated and
/// dropped, respectively.
pub(super) fn reports(request: v1::FinishJobsRequest) -> Result<internal::QueueFinish, Invalid> {
    let v1::FinishJobsRequest {
        acks,
        nacks,
        extensions,
        jobs,
        releases,
        results,
        snoozes,
        ..
    } = request;
    let ends = acks.len() + nacks.len() + releases.len() + results.len() + snoozes.len();
    if ends + extensions.len() > limits::JOBS_TAKEN_MAX {
        return Err(TOO_MANY);
    }
    if extensions.iter().any(|it| it.timeout_ms == 0) {
        return Err(Invalid::Argument("timeout_ms: required to extend a claim"));
    }
    let extension = |it: v1::JobExtension| internal::JobExtension {
        claim: it.claim.map(claim),
        timeout_ms: it.timeout_ms,
    };
    let snooze = |it: v1::JobSnooze| internal::JobSnooze {
        claim: it.claim.map(claim),
        delay_ms: snooze_ms(it.delay_ms, it.group),
        is_undelivered: false,
        group: it.group,
    };
    let mut finish = internal::QueueFinish {
        acks: acks.into_iter().map(claim).collect(),
        nacks: nacks.into_iter().map(nack).collect(),
        extensions: extensions.into_iter().map(extension).collect(),
        releases: releases.into_iter().map(claim).collect(),
        snoozes: snoozes.into_iter().map(snooze).collect(),
        jobs: new_jobs(jobs)?,
        ..internal::QueueFinish::default()
    };
    if !results.is_empty() {
        let mut room = limits::JOBS_PUT_BYTES_MAX.saturating_sub(finish.encoded_len());
        finish.results = results
            .into_iter()
            .map(|it| result(it, &mut room))
            .collect();
    }
    Ok(finish)
}

fn nack(mut nack: v1::JobNack) -> internal::JobNack {
    nack.error
        .truncate(nack.error.floor_char_boundary(limits::JOB_LABEL_BYTES_MAX));
    internal::JobNack {
        claim: nack.claim.map(claim),
        error: nack.error,
        delay_ms: nack.delay_ms,
        dead: nack.dead,
    }
}

/// `room` is the number of bytes left in the command for results.
fn result(mut ack: v1::JobResult, room: &mut usize) -> internal::JobResult {
    let dropped = ack.dropped || ack.result.len() > limits::JOB_RESULT_BYTES_MAX.min(*room);
    if dropped {
        ack.result.clear();
    }
    *room -= ack.result.len();
    internal::JobResult {
        claim: ack.claim.map(claim),
        result: ack.result,
        dropped,
    }
}

pub(super) fn claim(claim: v1::JobClaim) -> internal::JobClaim {
    internal::JobClaim {
        number: claim.number,
        token: claim.token,
        ..internal::JobClaim::default()
    }
}

pub(super) fn stale(claim: internal::JobClaim) -> v1::JobClaim {
    v1::JobClaim {
        number: claim.number,
        token: claim.token,
    }
}

pub(super) fn as_job(job: internal::Job) -> v1::Job {
    v1::Job {
        awaited: outcomes(&job),
        queue: job.queue,
        body: job.body,
        headers: headers(job.headers),
        priority: job.priority,
        group: job.group,
        key: job.key,
        attempt_timeout_ms: job.attempt_timeout_ms,
        result_kept_ms: job.result_kept_ms,
        scheduled_ms: job.scheduled_ms,
        batch: job.batch,
        attempts_max: job.attempts_max,
    }
}

fn outcomes(job: &internal::Job) -> Vec<v1::BatchOutcome> {
    let named = |awaited: &internal::AwaitedBatch| {
        let counts = awaited.counts?;
        Some(v1::BatchOutcome {
            batch: job.after.get(awaited.position as usize)?.clone(),
            done: counts.done,
            dead: counts.dead,
            cancelled: counts.cancelled,
        })
    };
    job.awaited.iter().filter_map(named).collect()
}

fn headers(headers: Vec<JobHeader>) -> HashMap<String, String> {
    let headers = headers.into_iter();
    headers.map(|it| (it.name, it.value)).collect()
}

pub(super) fn settings(settings: v1::QueueSettings) -> internal::Queue {
    internal::Queue {
        attempts_max: settings.attempts_max,
        backoff_ms: settings.backoff_ms,
        jobs_max: settings.jobs_max,
        paused: settings.paused,
        bytes_max: settings.bytes_max,
        waiting_ms_max: settings.waiting_ms_max,
        dead_ms_max: settings.dead_ms_max,
        ..internal::Queue::default()
    }
}

/// `None` if the request changes nothing about it.
pub(super) fn ordering(request: &v1::SetQueuePolicyRequest) -> Option<internal::QueueOrdering> {
    let ordering = request.ordering.unwrap_or_default();
    let unordered = request.unordered;
    (request.ordering.is_some() || unordered.is_some()).then_some(internal::QueueOrdering {
        halt_on_dead: ordering.halt_on_dead,
        group_concurrency: ordering.group_concurrency,
        fair: ordering.fair,
        unordered,
    })
}

pub(super) fn policy(policy: v1::QueuePolicy) -> Result<internal::QueuePolicy, Invalid> {
    if policy.jitter_percent() > 100 {
        return Err(Invalid::Argument("jitter_percent: must be at most 100"));
    }
    let rate_period_ms = rate_period(policy.rate_max, policy.rate_period_ms)?;
    Ok(internal::QueuePolicy {
        backoff_ms_max: policy.backoff_ms_max,
        jitter_percent: policy.jitter_percent,
        attempt_timeout_ms: policy.attempt_timeout_ms,
        result_kept_ms: policy.result_kept_ms,
        concurrency_max: policy.concurrency_max,
        rate_max: policy.rate_max,
        rate_period_ms,
        burst_max: policy.burst_max,
    })
}

pub(super) fn group_rate(rate: v1::GroupRate) -> Result<internal::GroupRate, Invalid> {
    Ok(internal::GroupRate {
        rate_max: rate.rate_max,
        rate_period_ms: rate_period(rate.rate_max, rate.rate_period_ms)?,
        burst_max: rate.burst_max,
    })
}

/// The period to store. A rate without one gets the default, and not the period of an earlier rate.
fn rate_period(rate_max: Option<u32>, period_ms: Option<u64>) -> Result<Option<u64>, Invalid> {
    if period_ms > Some(RATE_PERIOD_MS_MAX) {
        let long = "rate_period_ms: must be at most one year";
        return Err(Invalid::Argument(long));
    }
    Ok(period_ms.or_else(|| rate_max.map(|_| 0)))
}

fn as_group_rate(rate: internal::GroupRate) -> v1::GroupRate {
    v1::GroupRate {
        rate_max: rate.rate_max,
        rate_period_ms: rate.rate_period_ms,
        burst_max: rate.burst_max,
    }
}

pub(super) fn group_info(group: internal::GroupInfo) -> v1::GroupInfo {
    v1::GroupInfo {
        name: group.name,
        waiting: group.waiting,
        claimed: group.claimed,
        dead: group.dead,
        next_age_ms: group.next_age_ms,
        halted_by: group.halted_by,
        paused: group.paused,
        at_rate_limit: group.at_rate_limit,
        left_ms: group.left_ms,
        rate: group.rate.map(as_group_rate),
        concurrency: group.concurrency,
        effective_rate: group.effective_rate.map(as_group_rate),
    }
}

pub(super) fn queue_info(queue: QueueInfo) -> v1::QueueInfo {
    let counts = queue.counts;
    let settings = queue.settings;
    let totals = queue.totals;
    let obstacles = settings.obstacles.unwrap_or_default();
    v1::QueueInfo {
        name: queue.name,
        ready: counts.ready as u64,
        blocked: counts.blocked as u64,
        delayed: counts.delayed as u64,
        retrying: counts.retrying as u64,
        claimed: counts.claimed as u64,
        dead: counts.dead as u64,
        done: counts.done as u64,
        waiting: queue.waits as u64,
        bytes: queue.bytes,
        oldest_ready_ms: queue.oldest_ready_ms,
        settings: Some(v1::QueueSettings {
            attempts_max: settings.attempts_max,
            backoff_ms: settings.backoff_ms,
            jobs_max: settings.jobs_max,
            paused: settings.paused,
            bytes_max: settings.bytes_max,
            waiting_ms_max: settings.waiting_ms_max,
            dead_ms_max: settings.dead_ms_max,
        }),
        policy: settings.policy.map(|policy| v1::QueuePolicy {
            backoff_ms_max: policy.backoff_ms_max,
            jitter_percent: policy.jitter_percent,
            attempt_timeout_ms: policy.attempt_timeout_ms,
            result_kept_ms: policy.result_kept_ms,
            concurrency_max: policy.concurrency_max,
            rate_max: policy.rate_max,
            rate_period_ms: policy.rate_period_ms,
            burst_max: policy.burst_max,
        }),
        totals: Some(v1::QueueTotals {
            put: totals.put,
            done: totals.done,
            failed: totals.failed,
            dead: totals.dead,
            cancelled: totals.cancelled,
        }),
        snoozed: settings.snoozed,
        at_concurrency_limit: queue.at_concurrency_limit,
        at_rate_limit: queue.at_rate_limit,
        ordering: settings.ordering.map(|ordering| v1::QueueOrdering {
            halt_on_dead: ordering.halt_on_dead,
            group_concurrency: ordering.group_concurrency,
            fair: ordering.fair,
        }),
        unordered: settings.ordering.is_some_and(|it| it.unordered()),
        held: obstacles.held,
        halted_groups: obstacles.halted_groups,
        suspects: obstacles.suspects,
        kept: settings.kept,
        group_rate: settings.group_rate.map(as_group_rate),
        paused_groups: obstacles.paused_groups,
        rate_limited_groups: obstacles.rate_limited_groups,
        stopping: obstacles.stopping,
    }
}

pub(super) fn batch_progress(batch: BatchInfo) -> v1::ShowBatchResponse {
    let counts = batch.counts;
    let (stuck, stuck_behind) = batch.stuck.unwrap_or_default();
    v1::ShowBatchResponse {
        header: None,
        finished: counts.sum() == 0,
        total: batch.added,
        done: batch.done,
        cancelled: batch.cancelled,
        waiting: (counts.sum() - counts.claimed - counts.dead) as u64,
        claimed: counts.claimed as u64,
        dead: counts.dead as u64,
        first_dead: batch.first_dead.unwrap_or(0),
        awaited_by: batch.awaited_by as u64,
        stuck,
        stuck_behind,
    }
}

pub(super) fn job_info(mut info: JobInfo) -> v1::JobInfo {
    let obstacles = info.job.obstacles.take().unwrap_or_default();
    let finished = info.finished.unwrap_or_default();
    let status = match info.status {
        _ if finished.cancelled => v1::job_info::Status::Unknown,
        Status::Ready if info.is_blocked => v1::job_info::Status::Blocked,
        Status::Ready => v1::job_info::Status::Ready,
        Status::Delayed(_) | Status::Due(_) => v1::job_info::Status::Delayed,
        Status::Retrying(_) => v1::job_info::Status::Retrying,
        Status::Claimed(_) => v1::job_info::Status::Claimed,
        Status::Dead(_) => v1::job_info::Status::Dead,
        Status::Done(_) => v1::job_info::Status::Done,
    };
    v1::JobInfo {
        number: info.number,
        status: status.into(),
        attempts: info.attempts,
        suspect: info.job.suspect,
        suspect_limit: info.job.suspect_limit,
        progress: info.job.progress.take().unwrap_or_default(),
        snoozes: info.job.snoozes,
        enqueued_ms: info.job.enqueued_ms,
        started_ms: info.job.started_ms,
        finished_ms: info.job.finished_ms,
        worker: std::mem::take(&mut info.job.worker),
        error: info.error,
        job: Some(as_job(info.job)),
        age_ms: info.age_ms,
        left_ms: info.left_ms,
        session_id: info.session.map_or(0, |session| session.0),
        body_bytes: info.body_bytes as u64,
        cancelled: finished.cancelled,
        result: finished.result,
        result_dropped: finished.result_dropped,
        held_for: obstacles.held_for,
        behind: obstacles.behind,
        halted_by: obstacles.halted_by,
        replaced: obstacles.replaced,
        group_info: obstacles.group.map(|group| group_info(*group)),
    }
}

pub(super) fn schedule_info((name, schedule): (String, JobSchedule)) -> v1::ScheduleInfo {
    let cron = cron_as_written(&schedule).to_owned();
    let job = schedule.job.unwrap_or_default();
    v1::ScheduleInfo {
        next_ms: schedule.dates.first().copied(),
        overflows: schedule.overflows,
        waits_for_room: schedule.retry_ms != 0,
        schedule: Some(v1::ScheduleJobRequest {
            name,
            job: Some(v1::NewJob {
                queue: job.queue,
                body: job.body,
                headers: headers(job.headers),
                priority: job.priority,
                delay_ms: job.delay_ms,
                group: job.group,
                key: job.key,
                key_kept_ms: job.key_kept_ms,
                due_ms: 0,
                attempt_timeout_ms: job.attempt_timeout_ms,
                result_kept_ms: job.result_kept_ms,
                batch: job.batch,
                after: job.after,
                replace: job.replace,
                attempts_max: job.attempts_max,
                even_if_failed: job.even_if_failed,
                reject_unknown_batches: job.reject_unknown_batches,
            }),
            cron,
            zone: schedule.zone,
            every_ms: schedule.every_ms,
            run_missed: !schedule.skips_missed,
        }),
    }
}
