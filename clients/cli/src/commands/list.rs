//! `conclave elections` and `conclave sessions`.

use clap::Args;
use std::collections::BTreeMap;

use conclave_client::{Contender, ElectionInfo, Leader, SessionInfo};
use serde_json::{Value, json};

use crate::common::{
    connect::connect,
    duration,
    failure::Failure,
    global::Global,
    output::{self, Format, session_hex, session_value},
};

pub(crate) const ELECTIONS_HELP: &str = "\
Place 0 leads, the others follow in this order. An election whose candidates are all
etcd clients is shown when it is named. `no leader`: a lock of the same name is held.
PRIORITY, TRANSFER and BENCH appear where they apply. `chosen`: a transfer picked this
candidate, which leads next and is not preempted in that term. `benched`: it has failed,
and waits without its priority. A waiting candidate's value is left out above 1 KiB.
Slots are listed by `conclave slots`.

Examples:
  conclave elections
  conclave elections primary
  conclave elections -o json | jq -r '.elections[] | [.name, .leader.value] | @tsv'";

pub(crate) const SESSIONS_HELP: &str = "\
A session expires, releasing its locks, if it is not renewed within its TTL.
KEYS counts what is attached to it: held or awaited locks, elections, counters,
barrier waits, and keys that use it as their lease.

Examples:
  conclave sessions
  conclave sessions -o json | jq '.sessions[].session_id'";

#[derive(Debug, Args)]
pub(crate) struct ElectionsArgs {
    /// Only this election.
    pub(crate) name: Option<String>,
}

/// `conclave elections`.
pub(crate) async fn elections(args: ElectionsArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let elections = match &args.name {
        Some(name) => client.election_info(name).await?.into_iter().collect(),
        None => client.elections().await?,
    };
    match global.output {
        Format::Json => {
            let elections: Vec<Value> = elections.iter().map(election).collect();
            output::json(&json!({ "elections": elections }))?;
        }
        Format::Table => election_table(&elections)?,
    }
    Ok(0)
}

/// The last three columns are optional, so that scripts for other elections see the same table.
fn election_table(elections: &[ElectionInfo]) -> Result<(), Failure> {
    let header = vec![
        "ELECTION", "PLACE", "TERM", "SESSION", "NAME", "OWNER", "FOR", "VALUE", "PRIORITY",
        "TRANSFER", "BENCH",
    ];
    let rows: Vec<Vec<String>> = elections.iter().flat_map(election_rows).collect();
    Ok(output::table_with_optional(&header, &rows, &["0", "", ""])?)
}

/// `conclave sessions`.
pub(crate) async fn sessions(global: Global) -> Result<u8, Failure> {
    let mut sessions = connect(&global)?.sessions().await?;
    match global.output {
        Format::Json => {
            let sessions: Vec<Value> = sessions.iter().map(session).collect();
            output::json(&json!({ "sessions": sessions }))?;
        }
        Format::Table => {
            // Each write with a TTL may leave an unnamed lease, and those must not bury the workers.
            sessions.sort_by_key(|session| (session.name.is_empty(), session.keys == 0));
            let header = ["SESSION", "NAME", "TTL", "AGE", "KEYS", "USER", "ADDRESS"];
            let row = |session: &SessionInfo| {
                vec![
                    session_hex(session.session_id),
                    session.name.clone(),
                    duration::show(session.ttl_ms),
                    duration::show(session.age_ms),
                    session.keys.to_string(),
                    output::or_dash(&session.user),
                    output::or_dash(&session.address),
                ]
            };
            output::table(&header, &sessions.iter().map(row).collect::<Vec<_>>())?;
        }
    }
    Ok(0)
}

pub(super) fn contender(contender: &Contender) -> Value {
    let mut shown = json!({
        "session_id": session_value(contender.session_id),
        "session_name": contender.session_name,
        "owner": contender.owner,
        "token": contender.token,
        "since_ms": contender.since_ms,
        "place": contender.place,
        "entries": contender.entries,
        "candidate": contender.candidate,
    });
    let flags = [
        ("shared", contender.shared),
        ("reserved", contender.reserved),
        ("lost", contender.lost),
    ];
    for (name, _) in flags.into_iter().filter(|(_, is_set)| *is_set) {
        shown[name] = true.into();
    }
    if contender.limit != 0 {
        shown["permits"] = contender.permits.into();
        shown["limit"] = contender.limit.into();
    }
    output::put_bytes(&mut shown, "key", &contender.key);
    if let Some(left_ms) = contender.delay_left_ms {
        shown["delay_left_ms"] = left_ms.into();
    }
    shown
}

fn candidate(candidate: &Contender) -> Value {
    let mut shown = contender(candidate);
    shown["priority"] = candidate.priority.into();
    shown["preempt_after_ms"] = candidate.preempt_after_ms.into();
    shown["chosen"] = candidate.chosen.into();
    shown["benched_ms"] = candidate.benched_ms.into();
    shown["bench_reason"] = candidate.bench_reason.as_str().into();
    if let Some(value) = &candidate.value {
        output::put_bytes(&mut shown, "value", value);
    }
    shown
}

fn election(election: &ElectionInfo) -> Value {
    let step_down = election.step_down.as_ref();
    json!({
        "name": election.name,
        "leader": election.leader.as_ref().map(leader),
        "candidates": election.candidates.iter().map(candidate).collect::<Vec<_>>(),
        "candidates_total": election.candidates_total,
        "step_down": step_down.map(|it| json!({ "term": it.token, "within_ms": it.within_ms })),
    })
}

/// Formats a leader as JSON. The value is shown as text if it is valid UTF-8.
pub(crate) fn leader(leader: &Leader) -> Value {
    let mut shown = json!({
        "term": leader.term,
        "proclaimed_revision": leader.proclaimed_revision,
        "session_id": session_value(leader.session_id),
        "owner": leader.owner,
    });
    output::put_bytes(&mut shown, "key", &leader.key);
    output::put_bytes(&mut shown, "value", &leader.value);
    shown
}

fn election_rows(election: &ElectionInfo) -> Vec<Vec<String>> {
    let row = |candidate: &Contender| {
        let leader = election.leader.as_ref().filter(|_| candidate.place == 0);
        let place = match (candidate.place, leader) {
            (0, Some(_)) => "leader".to_owned(),
            (0, None) => "no leader".to_owned(),
            (place, _) => place.to_string(),
        };
        let value = leader
            .map(|leader| &leader.value)
            .or(candidate.value.as_ref());
        let priority = match candidate.preempt_after_ms.map(duration::exact) {
            Some(wait) => format!("{}, preempts after {wait}", candidate.priority),
            None => candidate.priority.to_string(),
        };
        vec![
            election.name.clone(),
            place,
            candidate.token.to_string(),
            session_hex(candidate.session_id),
            candidate.session_name.clone(),
            candidate.owner.clone(),
            duration::show(candidate.since_ms),
            value.map(|value| output::shown(value)).unwrap_or_default(),
            priority,
            role_in_transfer(election, candidate),
            bench(candidate.benched_ms, &candidate.bench_reason).unwrap_or_default(),
        ]
    };
    election.candidates.iter().map(row).collect()
}

/// Describes the bench of a candidate or of a member of slots, if it has one.
pub(super) fn bench(left_ms: u64, reason: &str) -> Option<String> {
    (left_ms != 0).then(|| format!("benched for {}: {reason}", duration::show(left_ms)))
}

fn role_in_transfer(election: &ElectionInfo, candidate: &Contender) -> String {
    let asked = election.step_down.as_ref();
    match asked
        .filter(|it| it.token == candidate.token)
        .map(|it| it.within_ms)
    {
        Some(Some(ms)) => format!("steps down within {}", duration::show(ms)),
        Some(None) => "steps down".to_owned(),
        None if candidate.chosen => "chosen".to_owned(),
        None => String::new(),
    }
}

fn session(session: &SessionInfo) -> Value {
    let metadata: BTreeMap<&String, &String> = session.metadata.iter().collect();
    json!({
        "session_id": session_hex(session.session_id),
        "name": session.name,
        "metadata": metadata,
        "ttl_ms": session.ttl_ms,
        "age_ms": session.age_ms,
        "opened_revision": session.opened_revision,
        "keys": session.keys,
        "user": session.user,
        "address": session.address,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_output_encodes_binary_keys_and_values_as_base64() {
        let shown = leader(&Leader {
            key: "db/\u{fffd}".into(),
            value: b"\xff"[..].into(),
            ..Leader::default()
        });
        assert_eq!(shown["value_base64"], "/w==");
        assert_eq!(
            (&shown["value"], &shown["session_id"]),
            (&Value::Null, &Value::Null)
        );
        let shown = contender(&Contender {
            key: b"a/\xff"[..].into(),
            session_id: 31,
            ..Contender::default()
        });
        assert_eq!(shown["key_base64"], "YS//");
        assert_eq!(shown["session_id"], "1f");
    }
}
