//! Describes events in words, so that the CLI, the console and other tools agree.

use conclave_core::{
    history::{Event, Holder, Subject},
    state::describe_range,
};

/// What happened to the event's subject. Omits the time and the caller.
pub(super) fn of(event: &Event) -> String {
    let what = match event.subject() {
        Subject::Lock | Subject::Election => grant(event),
        Subject::Session => format!("{} {}", holder(event), event.action),
        Subject::Queue => queue(event),
        Subject::Schedule if !event.jobs.is_empty() && event.action == "enqueued" => {
            format!("enqueued {}", jobs(event))
        }
        Subject::Schedule if !event.jobs.is_empty() => format!("skipped for {}", jobs(event)),
        Subject::Keys => {
            let range = describe_range(&event.name, &event.end);
            format!("deleted {}: {range}", counted(event.count, "key"))
        }
        Subject::User | Subject::Role | Subject::Cluster if !event.detail.is_empty() => {
            return event.detail.clone();
        }
        _ => event.action.clone(),
    };
    match event.detail.is_empty() {
        true => what,
        false => format!("{what}: {}", event.detail),
    }
}

fn grant(event: &Event) -> String {
    let who = format!("{} with token {}", holder(event), event.token);
    let end = match &*event.action {
        "held" => return format!("held now by {who}"),
        "cleared" => return format!("cleared the lock-delay or request of {who}"),
        "transfer" => return format!("asked {who} to step down"),
        "released" => "released",
        "forced" => "released by force",
        "lost" => "another lock of its set was taken away",
        "deleted" => "its key was deleted",
        "expired" => "its session expired",
        "revoked" => "its session was revoked",
        "closed" => "its session was closed",
        other => other,
    };
    match event.since_ms {
        0 => format!("held by {who}; {end}"),
        since_ms => {
            let held = duration(event.time_ms.saturating_sub(since_ms));
            format!("held for {held} by {who}; {end}")
        }
    }
}

fn queue(event: &Event) -> String {
    let action = &event.action;
    let worker = event
        .holder
        .as_ref()
        .map(|it| format!(" at {}", describe(it)));
    let worker = worker.unwrap_or_default();
    match (event.attempt, event.count) {
        (0, 0) if event.jobs.is_empty() => action.clone(),
        (0, 0) => format!("{} {action}", jobs(event)),
        (0, _) if action == "deleted" => format!("deleted with {}", jobs(event)),
        (0, _) if action == "redriven" => format!("{} redriven", jobs(event)),
        (0, _) => format!("{action} {}", jobs(event)),
        (attempt, _) => format!("{} {action} in attempt {attempt}{worker}", jobs(event)),
    }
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
    (event.holder.as_ref()).map_or_else(|| "an unknown session".to_owned(), describe)
}

fn describe(holder: &Holder) -> String {
    let mut parts = vec![format!("session {:x}", holder.session_id)];
    parts.extend((!holder.user.is_empty()).then(|| format!("user {}", holder.user)));
    parts.extend((!holder.address.is_empty()).then(|| holder.address.clone()));
    match holder.name.is_empty() {
        true => parts.join(", "),
        false => format!("{} ({})", holder.name, parts.join(", ")),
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
