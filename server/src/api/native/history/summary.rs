//! Describes events in words, so that the CLI, the console and other tools agree.

use conclave_core::{
    history::{Event, Holder, Subject},
    state::describe_deleted,
};

use super::gaps::Uncertainty;

/// A run that is enqueued sooner is described as on time, so that a change of leader does not make
/// it look late.
const LATE_MS: u64 = 10_000;

/// What happened to the event's subject. Omits the time and the caller.
pub(super) fn of(event: &Event, uncertainty: Option<&Uncertainty>) -> String {
    let Some(uncertainty) = uncertainty else {
        return as_recorded(event);
    };
    match (event.subject(), uncertainty.is_end_unknown) {
        (Subject::Lock | Subject::Election, true) => format!(
            "perhaps held by {} until the restore; when that ended is unknown",
            grantee(event)
        ),
        (Subject::Lock | Subject::Election, false) => format!(
            "{}; who held it between the backup and the restore is unknown",
            grant(event, 0)
        ),
        (Subject::Session, _) => format!(
            "{} was open in the restored backup; when it ended is unknown",
            holder(event)
        ),
        (Subject::Queue, _) => format!(
            "{} was in attempt {}{} in the restored backup; how that ended is unknown{}",
            jobs(event),
            event.attempt,
            worker(event),
            if event.action == "died" {
                ", and it is dead now"
            } else {
                ""
            }
        ),
        _ => format!(
            "{}; what happened between the backup and the restore is unknown",
            as_recorded(event)
        ),
    }
}

fn as_recorded(event: &Event) -> String {
    let what = match event.subject() {
        Subject::Lock | Subject::Election => grant(event, event.since_ms),
        Subject::Session => format!("{} {}", holder(event), event.action),
        Subject::Queue => queue(event) + &job_range(event),
        Subject::Schedule => run(event),
        Subject::Keys => return deleted(event),
        Subject::User | Subject::Role | Subject::Cluster if !event.detail.is_empty() => {
            return event.detail.clone();
        }
        Subject::Cluster if event.since_ms != 0 => {
            format!("restored; the {} before are unknown", age(event))
        }
        _ => event.action.clone(),
    };
    if event.detail.is_empty() {
        what
    } else {
        format!("{what}: {}", event.detail)
    }
}

fn grantee(event: &Event) -> String {
    format!("{} with token {}", holder(event), event.token)
}

/// Omits the duration if `since_ms` is 0.
fn grant(event: &Event, since_ms: u64) -> String {
    let who = grantee(event);
    let end = match &*event.action {
        "held" => return format!("held now by {who}"),
        "cleared" if event.holder.is_none() => {
            return format!("ended the minimum hold of token {}", event.token);
        }
        "cleared" => return format!("cleared the lock-delay or request of {who}"),
        "transfer" => return format!("asked {who} to step down"),
        "released" if event.user.is_empty() && event.address.is_empty() => "released",
        "released" => "released by deleting its key",
        "forced" => "released by force",
        "lost" => "another lock of its set was taken away",
        "deleted" => "its key was deleted",
        "expired" => "its session expired",
        "revoked" => "its session was revoked",
        "closed" => "its session was closed",
        other => other,
    };
    match since_ms {
        0 => format!("held by {who}; {end}"),
        _ => format!("held for {} by {who}; {end}", age(event)),
    }
}

fn run(event: &Event) -> String {
    let what = match (&*event.action, event.jobs.is_empty()) {
        ("missed", _) => {
            return format!("missed all runs of the last {} but the latest", age(event));
        }
        (action, true) => action.to_owned(),
        ("enqueued", false) => format!("enqueued {}", jobs(event)),
        (_, false) => format!("skipped for {}", jobs(event)),
    };
    if event.since_ms != 0 && event.time_ms >= event.since_ms + LATE_MS {
        format!("{what}, {} after it was due", age(event))
    } else {
        what
    }
}

fn deleted(event: &Event) -> String {
    let count = counted(event.count, "key");
    let keys = describe_deleted(event);
    match &*event.detail {
        "" => format!("deleted {count}: {keys}"),
        how => format!("deleted {count} {how}: {keys}"),
    }
}

fn job_range(event: &Event) -> String {
    match (event.first_job, event.last_job) {
        (0, _) => String::new(),
        (first, last) if first == last => format!(" (number {first})"),
        (first, last) => format!(" (numbers between {first} and {last})"),
    }
}

/// How long before the event its grant, gap or run time began.
fn age(event: &Event) -> String {
    duration(event.time_ms.saturating_sub(event.since_ms))
}

fn queue(event: &Event) -> String {
    let action = &event.action;
    let worker = worker(event);
    match (event.attempt, event.count) {
        (0, 0) if event.jobs.is_empty() => action.replace('_', " "),
        (0, 0) => format!("{} {action}", jobs(event)),
        (0, _) if action == "deleted" => format!("deleted with {}", jobs(event)),
        (0, _) if action == "redriven" => format!("{} redriven", jobs(event)),
        (0, _) => format!("{action} {}", jobs(event)),
        (attempt, _) => format!("{} {action} in attempt {attempt}{worker}", jobs(event)),
    }
}

fn worker(event: &Event) -> String {
    let worker = event.holder.as_ref();
    worker.map_or_else(String::new, |it| format!(" at {}", describe(it)))
}

fn jobs(event: &Event) -> String {
    match event.jobs[..] {
        [number] => format!("job {number}"),
        _ => counted(event.count, "job"),
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn holder(event: &Event) -> String {
    event
        .holder
        .as_ref()
        .map_or_else(|| "an unknown session".to_owned(), describe)
}

fn describe(holder: &Holder) -> String {
    let mut parts = vec![format!("session {:x}", holder.session_id)];
    parts.extend((!holder.user.is_empty()).then(|| format!("user {}", holder.user)));
    parts.extend((!holder.address.is_empty()).then(|| holder.address.clone()));
    if holder.name.is_empty() {
        parts.join(", ")
    } else {
        format!("{} ({})", holder.name, parts.join(", "))
    }
}

fn duration(ms: u64) -> String {
    match ms / 1_000 {
        0 => format!("{ms}ms"),
        s @ ..60 => format!("{s}.{}s", ms % 1_000 / 100),
        s @ ..3_600 => format!("{}m{}s", s / 60, s % 60),
        s => format!("{}h{}m", s / 3_600, s % 3_600 / 60),
    }
}
