//! Output formatting for `conclave queue`.

use std::{collections::HashMap, io};

use conclave_client::{
    BatchOutcome, JobInfo, JobStatus, QueueInfo, QueueOrdering, QueuePolicy, QueueSettings,
    QueueTotals, ScheduleInfo, TakenJob,
};
use serde_json::{Value, json};

use super::{
    groups,
    obstacles::{self, Obstacles, Stuck},
};
use crate::common::{
    date, duration,
    output::{self, Format, put_bytes, session_hex, session_value, shown},
};

/// Maximum characters of a body shown in a table.
const BODY_CHARS_MAX: usize = 60;
/// Bytes of a body to fetch; enough to exceed `BODY_CHARS_MAX`.
pub(super) const BODY_BYTES: u32 = 4 * BODY_CHARS_MAX as u32 + 4;

pub(super) fn count(jobs: u64) -> String {
    match jobs {
        1 => "1 job".to_owned(),
        jobs => format!("{jobs} jobs"),
    }
}

pub(super) fn list(queues: &[(QueueInfo, Obstacles)], format: Format) -> io::Result<()> {
    if format == Format::Json {
        let queues: Vec<Value> = queues
            .iter()
            .map(|(info, obstacles)| queue(info, obstacles))
            .collect();
        return output::json(&json!({ "queues": queues }));
    }
    let row = |(queue, _): &(QueueInfo, Obstacles)| {
        let oldest = queue.oldest_ready_ms.map(duration::show);
        vec![
            queue.name.clone(),
            queue.ready.to_string(),
            queue.delayed.to_string(),
            queue.retrying.to_string(),
            queue.claimed.to_string(),
            queue.dead.to_string(),
            queue.waiting.to_string(),
            oldest.unwrap_or_else(|| "-".to_owned()),
            queue.blocked.to_string(),
            problems(queue).join(", "),
        ]
    };
    let rows: Vec<Vec<String>> = queues.iter().map(row).collect();
    let header = [
        "QUEUE", "READY", "DELAYED", "RETRYING", "CLAIMED", "DEAD", "WAITING", "OLDEST", "BLOCKED",
        "TROUBLE",
    ];
    output::table(&header, &rows)?;
    for (info, obstacles) in queues {
        obstacles.report(info);
    }
    Ok(())
}

/// The number of unclaimed jobs that have yet to run.
pub(super) fn left(queue: &QueueInfo) -> u64 {
    queue.ready + queue.blocked + queue.delayed + queue.retrying
}

/// Describes a queue's problems.
pub(super) fn problems(queue: &QueueInfo) -> Vec<&'static str> {
    let settings = queue.settings.unwrap_or_default();
    let jobs = left(queue) + queue.claimed + queue.dead + queue.done;
    let is_reached = |limit: u64, by: u64| limit > 0 && by >= limit;
    let is_full =
        is_reached(settings.jobs_max(), jobs) || is_reached(settings.bytes_max(), queue.bytes);
    let is_idle = queue.ready > 0 && queue.claimed == 0 && !settings.paused();
    [
        (settings.paused(), "paused"),
        (is_full, "full"),
        (
            is_idle && queue.waiting == 0 && !queue.at_rate_limit,
            "no workers",
        ),
        (queue.at_concurrency_limit, "concurrency limit"),
        (queue.at_rate_limit, "rate limit"),
        (
            queue.blocked > queue.held
                && queue.waiting > 0
                && !settings.paused()
                && queue.paused_groups + queue.stopping == 0,
            "groups wait",
        ),
        (queue.paused_groups > 0, "groups paused"),
        (queue.halted_groups > 0, "groups halted"),
        (queue.stopping > 0, "jobs stopping"),
        (queue.held > 0, "jobs held"),
        (queue.suspects > 0, "suspects wait"),
        (queue.retrying > 0, "jobs fail"),
        (queue.dead > 0, "dead jobs"),
    ]
    .into_iter()
    .filter_map(|(is_so, what)| is_so.then_some(what))
    .collect()
}

pub(super) fn stats(info: &QueueInfo, obstacles: &Obstacles, format: Format) -> io::Result<()> {
    if format == Format::Json {
        return output::json(&queue(info, obstacles));
    }
    let settings = info.settings.unwrap_or_default();
    let or_never = |ms| match ms {
        0 => "never".to_owned(),
        ms => duration::exact(ms),
    };
    let bytes_max = match settings.bytes_max() {
        0 => String::new(),
        max => format!(" of {max}"),
    };
    let mut lines = vec![
        ("ready", info.ready.to_string()),
        ("blocked", info.blocked.to_string()),
        ("delayed", info.delayed.to_string()),
        ("retrying", info.retrying.to_string()),
        ("claimed", info.claimed.to_string()),
        ("dead", info.dead.to_string()),
        ("workers waiting", info.waiting.to_string()),
        ("jobs at most", settings.jobs_max().to_string()),
        ("bytes", format!("{}{bytes_max}", info.bytes)),
        ("attempts", settings.attempts_max().to_string()),
        ("backoff", duration::exact(settings.backoff_ms())),
        ("dead if it waits", or_never(settings.waiting_ms_max())),
        ("deleted when dead", or_never(settings.dead_ms_max())),
    ];
    lines.extend(info.policy.iter().flat_map(policy_lines));
    lines.extend(ordering_lines(info));
    if let Some(totals) = info.totals {
        let QueueTotals {
            put,
            done,
            failed,
            dead,
            cancelled,
        } = totals;
        let snoozed = info.snoozed;
        let all = format!(
            "{put} put, {done} done, {failed} failed, {dead} dead, {cancelled} cancelled, \
             {snoozed} snoozed"
        );
        lines.push(("in total", all));
    }
    if info.kept != 0 {
        lines.push(("finished and kept", info.kept.to_string()));
    }
    if let Some(oldest_ms) = info.oldest_ready_ms {
        lines.insert(1, ("oldest", duration::show(oldest_ms)));
    }
    let problems = problems(info);
    if !problems.is_empty() {
        lines.insert(0, ("trouble", problems.join(", ")));
    }
    let lines = lines
        .iter()
        .map(|(name, value)| format!("{name:<18} {value}\n"));
    output::text(&lines.collect::<String>())?;
    obstacles.report(info);
    Ok(())
}

/// Whether groups halt, and the other ordering settings and counts that differ from those of a plain queue.
fn ordering_lines(info: &QueueInfo) -> impl Iterator<Item = (&'static str, String)> {
    let ordering = info.ordering.unwrap_or_default();
    let yes = |is_on: bool| is_on.then(|| "yes".to_owned());
    let above = |number: u64, usual: u64| (number > usual).then(|| number.to_string());
    let halts = if ordering.halt_on_dead() { "yes" } else { "no" };
    let rate = info.group_rate.filter(|rate| rate.rate_max() != 0);
    let lines = [
        ("halt on dead", Some(halts.to_owned())),
        (
            "group concurrency",
            above(ordering.group_concurrency().into(), 1),
        ),
        ("group rate", rate.map(groups::show::rate)),
        (
            "group burst",
            rate.and_then(|rate| above(rate.burst_max().into(), 0)),
        ),
        ("fair", yes(ordering.fair())),
        ("unordered", yes(info.unordered)),
        ("groups paused", above(info.paused_groups, 0)),
        ("groups at rate", above(info.rate_limited_groups, 0)),
        ("groups halted", above(info.halted_groups, 0)),
        ("stopping", above(info.stopping, 0)),
        ("held", above(info.held, 0)),
        ("suspects ready", above(info.suspects, 0)),
    ];
    lines
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
}

/// The nonzero settings of a policy.
fn policy_lines(policy: &QueuePolicy) -> impl Iterator<Item = (&'static str, String)> {
    let time = |ms| (ms != 0).then(|| duration::exact(ms));
    let number = |number: u32, unit: &str| (number != 0).then(|| format!("{number}{unit}"));
    let per = format!("/{}", duration::exact(policy.rate_period_ms()));
    let lines = [
        ("backoff at most", time(policy.backoff_ms_max())),
        ("jitter", number(policy.jitter_percent(), "%")),
        ("attempt timeout", time(policy.attempt_timeout_ms())),
        ("results kept", time(policy.result_kept_ms())),
        ("concurrency", number(policy.concurrency_max(), "")),
        ("rate", number(policy.rate_max(), &per)),
        ("burst", number(policy.burst_max(), "")),
    ];
    lines
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
}

fn queue(info: &QueueInfo, obstacles: &Obstacles) -> Value {
    let policy = info.policy.unwrap_or_default();
    let totals = info.totals.unwrap_or_default();
    json!({
        "name": info.name,
        "ready": info.ready,
        "blocked": info.blocked,
        "delayed": info.delayed,
        "claimed": info.claimed,
        "stopping": info.stopping,
        "dead": info.dead,
        "done": info.done,
        "kept": info.kept,
        "retrying": info.retrying,
        "waiting": info.waiting,
        "bytes": info.bytes,
        "oldest_ready_ms": info.oldest_ready_ms,
        "unordered": info.unordered,
        "held": info.held,
        "held_for": obstacles.held_for,
        "stuck_behind": obstacles.stuck.as_ref().map(|it| it.behind),
        "suspects": info.suspects,
        "halted_groups": info.halted_groups,
        "halted_by": obstacles.halted_by,
        "paused_groups": info.paused_groups,
        "rate_limited_groups": info.rate_limited_groups,
        "group_rate": groups::show::rate_value(info.group_rate),
        "trouble": problems(info),
        "ordering": ordering(info.ordering.unwrap_or_default()),
        "settings": settings(&info.settings.unwrap_or_default()),
        "policy": {
            "backoff_ms_max": policy.backoff_ms_max(),
            "jitter_percent": policy.jitter_percent(),
            "attempt_timeout_ms": policy.attempt_timeout_ms(),
            "result_kept_ms": policy.result_kept_ms(),
            "concurrency_max": policy.concurrency_max(),
            "rate_max": policy.rate_max(),
            "rate_period_ms": policy.rate_period_ms(),
            "burst_max": policy.burst_max(),
        },
        "totals": {
            "put": totals.put,
            "done": totals.done,
            "failed": totals.failed,
            "dead": totals.dead,
            "cancelled": totals.cancelled,
            "snoozed": info.snoozed,
        },
    })
}

fn ordering(ordering: QueueOrdering) -> Value {
    json!({
        "halt_on_dead": ordering.halt_on_dead(),
        "group_concurrency": ordering.group_concurrency().max(1),
        "fair": ordering.fair(),
    })
}

fn settings(settings: &QueueSettings) -> Value {
    json!({
        "paused": settings.paused(),
        "attempts_max": settings.attempts_max(),
        "backoff_ms": settings.backoff_ms(),
        "jobs_max": settings.jobs_max(),
        "bytes_max": settings.bytes_max(),
        "waiting_ms_max": settings.waiting_ms_max(),
        "dead_ms_max": settings.dead_ms_max(),
    })
}

pub(super) fn jobs(jobs: &[JobInfo], format: Format) -> io::Result<()> {
    if format == Format::Json {
        let jobs: Vec<Value> = jobs.iter().map(job_value).collect();
        return output::json(&json!({ "jobs": jobs }));
    }
    let row = |info: &JobInfo| {
        let job = info.job.clone().unwrap_or_default();
        vec![
            info.number.to_string(),
            status(info),
            attempts(info),
            duration::show(info.age_ms),
            job.priority.to_string(),
            short(&job.body, info.body_bytes),
            shown(info.error.as_bytes()),
        ]
    };
    let rows: Vec<Vec<String>> = jobs.iter().map(row).collect();
    let header = [
        "JOB", "STATUS", "ATTEMPTS", "AGE", "PRIORITY", "BODY", "ERROR",
    ];
    output::table(&header, &rows)
}

/// Prints a table of kept jobs.
pub(super) fn finished_jobs(jobs: &[JobInfo]) -> io::Result<()> {
    let row = |info: &JobInfo| {
        let job = info.job.clone().unwrap_or_default();
        let cells = [
            info.number.to_string(),
            stage(info),
            attempts(info),
            if_set(info.finished_ms, date::show),
            job.group,
            job.key,
            short(&job.body, info.body_bytes),
        ];
        cells.iter().map(|cell| output::or_dash(cell)).collect()
    };
    let rows: Vec<Vec<String>> = jobs.iter().map(row).collect();
    let header = [
        "JOB", "STATUS", "ATTEMPTS", "FINISHED", "GROUP", "KEY", "BODY",
    ];
    output::table(&header, &rows)
}

pub(super) fn job(info: &JobInfo, stuck: Option<&Stuck>, format: Format) -> io::Result<()> {
    if format == Format::Json {
        let mut value = job_value(info);
        value["stuck_behind"] = json!(stuck.map(|it| it.behind));
        return output::json(&value);
    }
    let job = info.job.clone().unwrap_or_default();
    let lines = [
        ("job", info.number.to_string()),
        ("queue", job.queue.clone()),
        ("status", status(info)),
        ("advice", obstacles::advice(&job.queue, info, stuck)),
        ("session", session_hex(info.session_id)),
        ("worker", info.worker.clone()),
        ("progress", shown(info.progress.as_bytes())),
        ("attempts", attempts(info)),
        ("snoozes", if_set(info.snoozes.into(), |it| it.to_string())),
        ("error", shown(info.error.as_bytes())),
        ("age", duration::show(info.age_ms)),
        ("enqueued", if_set(info.enqueued_ms, date::show)),
        ("started", if_set(info.started_ms, date::show)),
        ("finished", if_set(info.finished_ms, date::show)),
        ("priority", job.priority.to_string()),
        ("group", job.group.clone()),
        ("key", job.key.clone()),
        ("batch", job.batch.clone()),
        ("awaited", awaited(&job.awaited)),
        ("headers", listed(&job.headers)),
        ("scheduled", if_set(job.scheduled_ms, date::show)),
        ("timeout", if_set(job.attempt_timeout_ms, duration::exact)),
        ("body", body(&job.body, info.body_bytes)),
        ("result", shown(&info.result)),
    ];
    let known = lines.iter().filter(|(_, value)| !value.is_empty());
    let lines = known.map(|(name, value)| format!("{name:<9} {}\n", output::plain(value)));
    output::text(&lines.collect::<String>())
}

fn awaited(outcomes: &[BatchOutcome]) -> String {
    let shown = outcomes.iter().map(|it| {
        let (done, dead, cancelled) = (it.done, it.dead, it.cancelled);
        format!(
            "{}: {done} done, {dead} dead, {cancelled} cancelled",
            it.batch
        )
    });
    Vec::from_iter(shown).join("; ")
}

/// The counts of the awaited batches, as an object with their names as keys.
pub(super) fn outcomes(outcomes: &[BatchOutcome]) -> Value {
    let named = outcomes.iter().map(|it| {
        let counts = json!({ "done": it.done, "dead": it.dead, "cancelled": it.cancelled });
        (it.batch.clone(), counts)
    });
    Value::Object(named.collect())
}

fn if_set(number: u64, show: fn(u64) -> String) -> String {
    if number == 0 {
        String::new()
    } else {
        show(number)
    }
}

/// A time for JSON, where an unset one is `null`.
fn time_value(ms: u64) -> Option<u64> {
    (ms != 0).then_some(ms)
}

/// A job's progress for JSON. It stays text, since parsing it would round large numbers.
fn progress_value(json: &str) -> Option<&str> {
    (!json.is_empty()).then_some(json)
}

fn listed(headers: &HashMap<String, String>) -> String {
    let mut headers: Vec<_> = headers.iter().collect();
    headers.sort_unstable();
    let headers = headers
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    headers.collect::<Vec<_>>().join(" ")
}

/// The attempts so far, with the job's own limit if it has one.
fn attempts(info: &JobInfo) -> String {
    match info.job.as_ref().map_or(0, |job| job.attempts_max) {
        0 => info.attempts.to_string(),
        max => format!("{} of {max}", info.attempts),
    }
}

fn status(info: &JobInfo) -> String {
    match obstacles::of_job(info) {
        None => stage(info),
        Some(why) if info.status() == JobStatus::Blocked => why,
        Some(why) => format!("{}, {why}", stage(info)),
    }
}

fn stage(info: &JobInfo) -> String {
    let left = info.left_ms.map(duration::show);
    match (info.status(), left) {
        _ if info.cancelled => "cancelled".to_owned(),
        _ if info.result_dropped => "done, result dropped".to_owned(),
        (JobStatus::Ready, _) => "ready".to_owned(),
        (JobStatus::Blocked, _) => "after its group".to_owned(),
        (JobStatus::Delayed, left) => format!("in {}", left.unwrap_or_default()),
        (JobStatus::Retrying, left) => format!("again in {}", left.unwrap_or_default()),
        (JobStatus::Claimed, None) => "claimed".to_owned(),
        (JobStatus::Claimed, Some(left)) => format!("claimed, {left} left"),
        (JobStatus::Dead, _) => "dead".to_owned(),
        (JobStatus::Done, _) => "done".to_owned(),
        (JobStatus::Unknown, _) => "?".to_owned(),
    }
}

fn job_value(info: &JobInfo) -> Value {
    let job = info.job.clone().unwrap_or_default();
    let status = match info.status() {
        _ if info.cancelled => "cancelled",
        JobStatus::Ready => "ready",
        JobStatus::Blocked => "blocked",
        JobStatus::Delayed => "delayed",
        JobStatus::Retrying => "retrying",
        JobStatus::Claimed => "claimed",
        JobStatus::Dead => "dead",
        JobStatus::Done => "done",
        JobStatus::Unknown => "unknown",
    };
    let mut value = json!({
        "number": info.number,
        "queue": job.queue,
        "status": status,
        "left_ms": info.left_ms,
        "session_id": session_value(info.session_id),
        "attempts": info.attempts,
        "suspect": info.suspect,
        "suspect_limit": info.suspect_limit,
        "error": info.error,
        "age_ms": info.age_ms,
        "priority": job.priority,
        "group": job.group,
        "key": job.key,
        "headers": job.headers,
        "scheduled_ms": job.scheduled_ms,
        "attempt_timeout_ms": job.attempt_timeout_ms,
        "result_dropped": info.result_dropped,
        "batch": job.batch,
        "attempts_max": job.attempts_max,
        "held_for": info.held_for,
        "awaited": outcomes(&job.awaited),
        "behind": (info.behind != 0).then_some(info.behind),
        "halted_by": (info.halted_by != 0).then_some(info.halted_by),
        "replaced": info.replaced,
        "progress": progress_value(&info.progress),
        "snoozes": info.snoozes,
        "worker": info.worker,
        "enqueued_ms": time_value(info.enqueued_ms),
        "started_ms": time_value(info.started_ms),
        "finished_ms": time_value(info.finished_ms),
        "body_bytes": info.body_bytes,
    });
    value["group_info"] = json!(info.group_info.as_ref().map(groups::show::value));
    put_bytes(&mut value, "body", whole_chars(&job.body, info.body_bytes));
    if info.status() == JobStatus::Done {
        put_bytes(&mut value, "result", &info.result);
    }
    value
}

/// Prints a newly claimed job.
pub(super) fn taken(taken: &TakenJob, format: Format) -> io::Result<()> {
    let job = taken.job.clone().unwrap_or_default();
    if format == Format::Json {
        let mut value = json!({
            "number": taken.number,
            "token": taken.token,
            "attempt": taken.attempt,
            "suspect": taken.suspect,
            "last_attempt": taken.last_attempt,
            "progress": progress_value(taken.progress()),
            "snoozes": taken.snoozes,
            "enqueued_ms": time_value(taken.enqueued_ms),
            "key": job.key,
            "queue": job.queue,
            "group": job.group,
            "batch": job.batch,
            "awaited": outcomes(&job.awaited),
            "headers": job.headers,
            "scheduled_ms": job.scheduled_ms,
        });
        put_bytes(&mut value, "body", &job.body);
        return output::json(&value);
    }
    let headers = listed(&job.headers);
    let headers = if headers.is_empty() {
        String::new()
    } else {
        format!("headers  {}\n", output::plain(&headers))
    };
    let progress = match taken.progress() {
        "" => String::new(),
        json => format!("progress {}\n", shown(json.as_bytes())),
    };
    output::text(&format!(
        "job      {}\ntoken    {}\nattempt  {}\n{progress}{headers}body     {}\n",
        taken.number,
        taken.token,
        taken.attempt,
        shown(&job.body)
    ))
}

/// Prints the number of jobs that a command changed.
pub(super) fn count_of(queue: &str, jobs: u64, how: &str, format: Format) -> io::Result<()> {
    match format {
        Format::Json => output::json(&json!({ "queue": queue, how: jobs })),
        Format::Table => output::text(&format!("{} {how}\n", count(jobs))),
    }
}

pub(super) fn schedules(schedules: &[ScheduleInfo], format: Format) -> io::Result<()> {
    let parts = schedules.iter().filter_map(|info| {
        let schedule = info.schedule.as_ref()?;
        Some((schedule, schedule.job.clone().unwrap_or_default(), info))
    });
    if format == Format::Json {
        let schedules = parts.map(|(schedule, job, info)| {
            let mut value = json!({
                "name": schedule.name,
                "queue": job.queue,
                "cron": schedule.cron,
                "zone": schedule.zone,
                "every_ms": schedule.every_ms,
                "run_missed": schedule.run_missed,
                "key": job.key,
                "replace": job.replace,
                "attempts_max": job.attempts_max,
                "next_ms": info.next_ms,
                "overflows": info.overflows,
                "waits_for_room": info.waits_for_room,
            });
            put_bytes(&mut value, "body", &job.body);
            value
        });
        return output::json(&json!({ "schedules": schedules.collect::<Vec<_>>() }));
    }
    let rows = parts.map(|(schedule, job, info)| {
        let name = output::plain(&schedule.name);
        if info.waits_for_room {
            output::report_line(&format!(
                "`{name}` is overdue, and waits for room in its queue"
            ));
        }
        if info.overflows > 0 {
            let jobs = count(info.overflows);
            output::report_line(&format!("`{name}` skipped {jobs}: the queue was full"));
        }
        let rule = match schedule.every_ms {
            0 => format!("{} {}", schedule.cron, schedule.zone),
            every_ms => format!("every {}", duration::exact(every_ms)),
        };
        vec![
            schedule.name.clone(),
            job.queue,
            rule,
            info.next_ms.map_or_else(|| "-".to_owned(), date::show),
            short(&job.body, job.body.len() as u64),
        ]
    });
    let rows: Vec<Vec<String>> = rows.collect();
    output::table(&["SCHEDULE", "QUEUE", "RULE", "NEXT", "BODY"], &rows)
}

/// Truncates a long body and appends its size.
fn short(start: &[u8], bytes: u64) -> String {
    let text = shown(start);
    match text.char_indices().nth(BODY_CHARS_MAX) {
        Some((end, _)) => format!("{}... ({bytes} bytes)", &text[..end]),
        None => body(start, bytes),
    }
}

/// Shows what is known of a body of this size. A kept job has only its start.
fn body(start: &[u8], bytes: u64) -> String {
    if (start.len() as u64) < bytes {
        format!("{}... ({bytes} bytes)", shown(whole_chars(start, bytes)))
    } else {
        shown(start)
    }
}

/// The start of a body of this size, without a last character that was cut in two.
fn whole_chars(start: &[u8], bytes: u64) -> &[u8] {
    match str::from_utf8(start) {
        Err(cut) if cut.error_len().is_none() && (start.len() as u64) < bytes => {
            &start[..cut.valid_up_to()]
        }
        _ => start,
    }
}
