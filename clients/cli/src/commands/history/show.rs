//! Prints events.

use std::io;

use conclave_client::{History, HistoryEvent, HistoryGap, HistorySubject};
use serde_json::{Value, json};

use crate::common::{
    date,
    output::{self, Format, session_hex, shown},
};

/// Prints events oldest first. Grants get a column for their start.
pub(super) fn events(history: &History, is_grants: bool, format: Format) -> io::Result<()> {
    let events = history.events.iter().rev();
    if format == Format::Json {
        return output::json(&json!({
            "events": Vec::from_iter(events.map(value)),
            "more": history.has_more,
            "complete_since_ms": history.complete_since_ms,
            "gaps": Vec::from_iter(history.gaps.iter().map(gap)),
            "more_grants": history.has_more_grants,
        }));
    } else if history.events.is_empty() {
        return Ok(());
    }
    let row = |event: &HistoryEvent| {
        let from = is_grants.then(|| time(event.since_ms, "?"));
        let subject = format!("{} {}", subject(event), shown(event.name.as_bytes()));
        // What happened comes last, since an error can be long.
        let rest = [
            if is_grants && is_end_unknown(event) {
                "?".to_owned()
            } else {
                time(event.time_ms, "now")
            },
            subject,
            caller(event),
            shown(event.summary.as_bytes()),
        ];
        Vec::from_iter(from.into_iter().chain(rest))
    };
    let header: &[&str] = if is_grants {
        &["FROM", "UNTIL", "SUBJECT", "ENDED BY", "WHAT"]
    } else {
        &["TIME", "SUBJECT", "BY", "WHAT"]
    };
    output::table(header, &Vec::from_iter(events.map(row)))
}

/// Whether only a restore ended the grant.
fn is_end_unknown(event: &HistoryEvent) -> bool {
    event
        .unknown
        .as_ref()
        .is_some_and(|gap| gap.until_ms == event.time_ms)
}

fn time(ms: u64, none: &str) -> String {
    if ms == 0 {
        none.to_owned()
    } else {
        date::show(ms)
    }
}

fn subject(event: &HistoryEvent) -> String {
    match HistorySubject::try_from(event.subject) {
        Ok(subject) => subject.as_str_name().to_lowercase(),
        Err(_) => "unknown".to_owned(),
    }
}

fn caller(event: &HistoryEvent) -> String {
    match (&*event.user, &*event.address) {
        ("", "") => "-".to_owned(),
        ("", only) | (only, "") => only.to_owned(),
        (user, address) => format!("{user} at {address}"),
    }
}

fn value(event: &HistoryEvent) -> Value {
    let if_set = |number: u64| (number != 0).then_some(number);
    let holder = event.holder.as_ref().map(|holder| {
        json!({
            "session_id": session_hex(holder.session_id),
            "name": holder.name,
            "user": holder.user,
            "address": holder.address,
            "owner": holder.owner,
        })
    });
    json!({
        "number": if_set(event.number),
        "time_ms": if_set(event.time_ms),
        "subject": subject(event),
        "name": event.name,
        "action": event.action,
        "summary": event.summary,
        "user": event.user,
        "address": event.address,
        "holder": holder,
        "token": if_set(event.token),
        "since_ms": if_set(event.since_ms),
        "jobs": event.jobs,
        "attempt": if_set(event.attempt.into()),
        "schedule": event.schedule,
        "count": if_set(event.count),
        "detail": event.detail,
        "unknown": event.unknown.as_ref().map(gap),
        "first_job": if_set(event.first_job),
        "last_job": if_set(event.last_job),
    })
}

fn gap(gap: &HistoryGap) -> Value {
    json!({ "since_ms": gap.since_ms, "until_ms": gap.until_ms, "cause": gap.cause })
}
