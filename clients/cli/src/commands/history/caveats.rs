//! Keeps a short or empty list from being mistaken for the whole truth.

use conclave_client::{History, HistoryEvent, HistoryGap};

use super::{About, HistoryArgs};
use crate::common::date;

/// The notes that follow the events.
pub(super) fn of(history: &History, args: &HistoryArgs) -> Vec<String> {
    let (since, until) = args.interval();
    // Older gaps concern events that were not printed anyway.
    let oldest = history.events.last().filter(|_| history.has_more);
    let since_ms = oldest.map_or_else(|| since.map_or(0, date::ms), |event| event.time_ms);
    let until_ms = until.map_or(u64::MAX, date::ms);
    let gaps = history.gaps.iter();
    let gaps = gaps.filter(|it| it.since_ms <= until_ms && it.until_ms >= since_ms);
    let is_about_job = matches!(args.about, Some(About::Job { .. }));
    let has_others =
        |it: &HistoryEvent| it.first_job != 0 && it.first_job + it.count <= it.last_job;
    let notes = [
        (history.events.is_empty(), unrecorded(args.about.as_ref())),
        (
            history.has_more,
            "there are older events; raise -n, or use --until",
        ),
        (
            history.has_more_grants,
            "further grants may be held now; `conclave locks` lists them",
        ),
        (
            is_about_job && history.events.iter().any(has_others),
            "a purge or redrive is listed if the job's number lies in its range; it may have concerned only other jobs",
        ),
    ];
    let notes = notes.into_iter().filter(|(applies, _)| *applies);
    notes
        .map(|(_, note)| note.to_owned())
        .chain(gaps.map(missing))
        .collect()
}

fn missing(gap: &HistoryGap) -> String {
    let why = match &*gap.cause {
        "restore" => "the cluster was restored, so what happened then is unknown",
        _ => "they were dropped, or precede an upgrade or restore",
    };
    let until = date::show(gap.until_ms);
    match gap.since_ms {
        0 => format!("events up to {until} may be missing: {why}"),
        since_ms => {
            let since = date::show(since_ms);
            format!("events from {since} to {until} may be missing: {why}")
        }
    }
}

/// What can happen to a subject without an event.
fn unrecorded(about: Option<&About>) -> &'static str {
    match about {
        Some(About::Lock(_) | About::Election(_)) => {
            "no events that you may see; a lock that is released within a second has none, and the events of slots are under NAME/INDEX"
        }
        Some(About::Job { .. }) => {
            "no events that you may see; a job has none if it is waiting or running, succeeded at once, or was replaced; see `conclave queue show`, and `conclave history queue --calls`"
        }
        Some(About::Queue(_)) => {
            "no events that you may see; jobs have none if they are waiting or running, or succeeded at once"
        }
        Some(About::Session { .. }) => {
            "no events that you may see; a session has none if it is open or was closed by its program, nor has an etcd lease; see `conclave sessions`"
        }
        Some(About::Keys { .. }) => {
            "no events that you may see; puts, deletes of single keys and keys that expire with their lease have none; see `conclave kv history`"
        }
        Some(About::Schedule(_) | About::User(_) | About::Role(_) | About::Members) => {
            "no events that you may see"
        }
        None => {
            "no events that you may see; routine work has none, such as a lock held for under a second or a job that succeeds at once"
        }
    }
}
