//! Prints groups, and says why one waits.

use std::io;

use conclave_client::{GroupInfo, GroupRate};
use serde_json::{Value, json};

use crate::common::{
    duration,
    output::{self, Format},
};

pub(super) fn list(groups: &[GroupInfo], total: u64, format: Format) -> io::Result<()> {
    if format == Format::Json {
        let groups = Vec::from_iter(groups.iter().map(value));
        return output::json(&json!({ "groups": groups, "total": total }));
    }
    let row = |group: &GroupInfo| {
        let next_age = group.next_age_ms.map(duration::show);
        vec![
            group.name.clone(),
            group.waiting.to_string(),
            group.claimed.to_string(),
            group.dead.to_string(),
            output::or_dash(&next_age.unwrap_or_default()),
            output::or_dash(&limits(group)),
            trouble(group),
        ]
    };
    let header = [
        "GROUP", "WAITING", "CLAIMED", "DEAD", "NEXT AGE", "LIMITS", "TROUBLE",
    ];
    output::table(&header, &Vec::from_iter(groups.iter().map(row)))
}

/// Says which part of a queue a shortened list covers.
pub(super) fn share(groups: &[GroupInfo], total: u64, are_paused: bool, waiting: u64) -> String {
    let listed = groups.len();
    let kind = if are_paused {
        "paused groups"
    } else {
        "groups"
    };
    let theirs: u64 = groups.iter().map(|group| group.waiting).sum();
    // The two numbers come from different reads.
    let waiting = waiting.max(theirs);
    format!(
        "{listed} of {total} {kind}, with {theirs} of the queue's {waiting} waiting jobs; \
         --all lists them all"
    )
}

fn limits(group: &GroupInfo) -> String {
    let concurrency = (group.concurrency != 0).then(|| group.concurrency.to_string());
    Vec::from_iter(group.rate.map(rate).into_iter().chain(concurrency)).join(", ")
}

fn trouble(group: &GroupInfo) -> String {
    let problems = [
        group.paused.then(|| pause(group)),
        group.at_rate_limit.then(|| "rate limit".to_owned()),
        (group.halted_by != 0).then(|| format!("halted by dead job {}", group.halted_by)),
    ];
    Vec::from_iter(problems.into_iter().flatten()).join(", ")
}

fn pause(group: &GroupInfo) -> String {
    match group.left_ms {
        Some(left_ms) => format!("paused for {} more", duration::show(left_ms)),
        None => "paused".to_owned(),
    }
}

/// Why the group of a job is not served now.
pub(crate) fn obstacle(group: &GroupInfo) -> String {
    match group.effective_rate {
        _ if group.paused => format!("its group is {}", pause(group)),
        Some(limit) => format!("its group is at its rate of {}", rate(limit)),
        None => "its group is at its rate".to_owned(),
    }
}

/// Formats a rate as its flag takes it: `5/s`, `1/10s`.
pub(crate) fn rate(rate: GroupRate) -> String {
    let period = duration::exact(rate.rate_period_ms());
    let unit = period.strip_prefix('1');
    let unit = unit.filter(|unit| unit.chars().all(char::is_alphabetic));
    format!("{}/{}", rate.rate_max(), unit.unwrap_or(&period))
}

pub(crate) fn value(group: &GroupInfo) -> Value {
    json!({
        "name": group.name,
        "waiting": group.waiting,
        "claimed": group.claimed,
        "dead": group.dead,
        "next_age_ms": group.next_age_ms,
        "halted_by": (group.halted_by != 0).then_some(group.halted_by),
        "paused": group.paused,
        "at_rate_limit": group.at_rate_limit,
        "left_ms": group.left_ms,
        "rate": rate_value(group.rate),
        "effective_rate": rate_value(group.effective_rate),
        "concurrency": (group.concurrency != 0).then_some(group.concurrency),
    })
}

/// A rate for JSON, where one that limits nothing is `null`.
pub(crate) fn rate_value(rate: Option<GroupRate>) -> Option<Value> {
    let rate = rate.filter(|rate| rate.rate_max() != 0)?;
    Some(json!({
        "rate_max": rate.rate_max(),
        "rate_period_ms": rate.rate_period_ms(),
        "burst_max": rate.burst_max(),
    }))
}
