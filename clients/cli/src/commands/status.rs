//! `conclave status`.

mod issuers;

use std::collections::BTreeSet;

use crate::{
    commands::{clusters, readiness},
    common::{
        connect::connect,
        duration,
        failure::{Failure, UNREACHABLE},
        global::Global,
        output::{self, Format, hex},
        space, timestamp,
    },
};
use conclave_client::{
    Clock, Error, Member, QueueDiskStatus, Readiness, ServerStatus, SpaceNotice, StatusResponse,
};
use serde_json::{Value, json};

pub(crate) const STATUS_HELP: &str = "\
Exit code 0 if any server reports its status. Otherwise it is 1 if one rejects the request, or else
69. A server that is not ready reports why, and which members are missing. --check runs the /readyz
checks, and also fails if the endpoints belong to different clusters.

APPLY_VERSION is the apply version in force. During an upgrade, a note lists each member's version.
ALARMS shows NOSPACE or LOWSPACE while writes are rejected for lack of space, and a note says why.
While jobs have bodies on disk, a note shows how much of the disk they use.
Another warns while timestamps are more than ten seconds ahead of the clock, and one for a day
after a cluster began empty beside snapshots that --restore-from does not match. Others
appear while a member cannot fetch an issuer's keys, or the endpoints differ in --auth-issuers,
while a restored cluster grants nothing yet, and for what a member's settings leave open.

Examples:
  conclave status --check
  conclave status --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379
  conclave status -o json | jq '.servers[] | select(.role == \"leader\") | .endpoint'";

/// Clock skew at which servers raise the CLOCK alarm.
const CLOCK_DIFFERENCE_MS: u64 = 1_000;

/// `conclave status`. Fails only if no server reports its status.
pub(crate) async fn run(global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let (servers, probes) = tokio::join!(client.status(), client.readiness());
    let split = clusters::difference(&client, &probes).await;
    let pairs = servers.iter().zip(&probes);
    match global.output {
        Format::Json => {
            let servers: Vec<Value> = pairs
                .map(|(status, probe)| readiness::add_to(server(status), probe))
                .collect();
            output::json(&json!({ "servers": servers, "problem": split }))?;
        }
        Format::Table => {
            let header = [
                "ENDPOINT",
                "MEMBER",
                "ROLE",
                "TERM",
                "APPLIED",
                "REVISION",
                "SESSIONS",
                "KEYS",
                "VERSION",
                "APPLY_VERSION",
                "ALARMS",
            ];
            let statuses: Vec<_> = servers.iter().flat_map(|server| &server.status).collect();
            let rows = pairs.map(|(server, probe)| server_row(server, probe));
            output::table(&header, &rows.collect::<Vec<_>>())?;
            for status in &statuses {
                let wrong = status.clocks.iter().filter(|clock| is_wrong(clock));
                wrong.for_each(|clock| report_clock_skew(clock, status));
                let name = &status.member_name;
                let exposures = status.exposures.iter().map(|it| format!("{name}: {it}"));
                let notes = [disk_note(status), founding_note(status)];
                for note in notes.into_iter().flatten().chain(exposures) {
                    output::report_line(&note);
                }
            }
            let notes = space_notes(&statuses).chain(timestamps_note(&statuses));
            for note in notes
                .chain(grants_note(&statuses))
                .chain(issuers::notes(&statuses))
            {
                output::report_line(&note);
            }
            let newest = statuses
                .iter()
                .max_by_key(|status| (status.apply_version, status.applied_index));
            if let Some(note) = newest.and_then(|status| unfinished_upgrade(status)) {
                output::report_line(&note);
            }
        }
    }
    if servers.iter().all(|server| server.status.is_err()) {
        return Err(no_status(&servers, &probes));
    }
    let problems = servers.iter().zip(&probes).filter_map(problem);
    for problem in problems
        .chain(readiness::refusal_hint(&probes))
        .chain(split)
        .chain(too_old(&servers))
    {
        output::report_line(&problem);
    }
    Ok(0)
}

/// Says which servers this program cannot use, if any.
fn too_old(servers: &[ServerStatus]) -> Option<String> {
    let old = servers.iter().filter(|it| it.is_too_old());
    let endpoints = Vec::from_iter(old.map(|it| it.endpoint.as_str())).join(", ");
    (!endpoints.is_empty()).then(|| {
        format!(
            "too old for most commands of this program, which needs 0.1.7 or later: {endpoints}; \
             upgrade the servers"
        )
    })
}

/// Lists the members if their versions differ, or if one accepts an apply version not yet in force.
fn unfinished_upgrade(status: &StatusResponse) -> Option<String> {
    let in_force = known(status.apply_version)?;
    let is_odd = |member: &Member| {
        member.apply_version_max > in_force
            || !member.version.is_empty() && member.version != status.version
    };
    status.members.iter().find(|member| is_odd(member))?;
    let started = status.members.iter().filter(|it| it.apply_version_max != 0);
    let describe = |member: &Member| {
        let version = match member.version.as_str() {
            "" => "an unknown version",
            version => version,
        };
        let name = &member.name;
        let max = member.apply_version_max;
        output::plain(&format!("{name} runs {version} and accepts {max}"))
    };
    let mut members: Vec<_> = started.map(describe).collect();
    members.sort();
    Some(format!(
        "an upgrade is unfinished, with apply version {in_force} in force: {}",
        members.join(", ")
    ))
}

/// Prefers the leader's report, since a follower may lag or have a wrong clock.
fn timestamps_note(all: &[&StatusResponse]) -> Option<String> {
    let status = all.iter().max_by_key(|it| {
        let header = it.header.unwrap_or_default();
        (header.member_id == header.leader_id, it.applied_index)
    })?;
    let clock = format!("the clock of {}", status.member_name);
    timestamp::lead_warning(status.timestamps_ahead_ms, &clock)
}

fn grants_note(all: &[&StatusResponse]) -> Option<String> {
    let wait_ms = all.iter().map(|it| it.grants_wait_ms).max()?;
    (wait_ms != 0).then(|| {
        format!(
            "the cluster was restored, and grants no lock, leadership, slot or job for another {}, so \
             that former holders can stop",
            duration::show(wait_ms)
        )
    })
}

/// Servers send 0 for an apply version that they do not know.
fn known(apply_version: u32) -> Option<u32> {
    (apply_version != 0).then_some(apply_version)
}

/// Describes a server's problem, if any.
fn problem((server, probe): (&ServerStatus, &Readiness)) -> Option<String> {
    let endpoint = &server.endpoint;
    let problem = readiness::problem(probe).filter(|_| readiness::has_responded(probe));
    problem.or_else(|| match &server.status {
        Ok(_) if probe.missing_members.is_empty() => None,
        Ok(_) => {
            let missing = output::plain(&probe.missing_members.join(", "));
            Some(format!("{endpoint} has no connection to {missing}"))
        }
        Err(Error::Unreachable { message } | Error::OutcomeUnknown { message }) => {
            Some(format!("{endpoint}: {message}"))
        }
        Err(rejection) => Some(format!("{endpoint}: {rejection}")),
    })
}

/// Explains why no server sent its status. A running one may need a leader to authenticate users.
fn no_status(servers: &[ServerStatus], probes: &[Readiness]) -> Failure {
    let mut errors = servers.iter().filter_map(|it| it.status.as_ref().err());
    let is_outage =
        |it: &Error| matches!(it, Error::Unreachable { .. } | Error::OutcomeUnknown { .. });
    if let Some(rejection) = errors.find(|error| !is_outage(error)) {
        return rejection.clone().into();
    }
    let problems = servers.iter().zip(probes).filter_map(problem);
    let problems = Vec::from_iter(problems.chain(readiness::refusal_hint(probes))).join("; ");
    Failure::new(
        UNREACHABLE,
        format!("no server reported its status; {problems}"),
    )
}

/// Describes a member's job bodies on disk, if it has any or rejects them.
fn disk_note(status: &StatusResponse) -> Option<String> {
    let disk = status
        .queue_disk
        .filter(|it| it.used_bytes > 0 || it.is_short)?;
    let size = |bytes: u64| match bytes as f64 / f64::from(1 << 20) {
        mib @ ..1_024.0 => format!("{mib:.1} MiB"),
        mib => format!("{:.1} GiB", mib / 1_024.0),
    };
    let limit = match (size(disk.limit_bytes), disk.limited_by_free_space) {
        _ if disk.limit_bytes <= disk.used_bytes.max(1) || disk.is_full => String::new(),
        (limit, true) => format!(" of the {limit} that the fullest disk has room for"),
        (limit, false) => format!(" of {limit}"),
    };
    let mut note = format!(
        "{}: job bodies use {}{limit}; their files take {}, and its disk has {} free",
        output::plain(&status.member_name),
        size(disk.used_bytes),
        size(disk.file_bytes),
        size(disk.free_bytes)
    );
    if disk.missing_bodies > 0 {
        note += &format!("; missing or corrupt bodies: {}", disk.missing_bodies);
    }
    Some(note)
}

/// What a lack of space rejects. Each cause comes once, although most members report it.
fn space_notes(all: &[&StatusResponse]) -> impl Iterator<Item = String> {
    let mut seen = BTreeSet::new();
    all.iter()
        .flat_map(|it| &it.space_notices)
        .filter(move |it| seen.insert((&it.kind, &it.limit)))
        .map(space::describe)
}

fn notice_json(notice: &SpaceNotice) -> Value {
    json!({
        "kind": notice.kind,
        "limit": notice.limit,
        "members": notice.members,
        "summary": notice.summary,
        "remedy": notice.remedy,
    })
}

/// Warns that the cluster may have begun empty by mistake.
fn founding_note(status: &StatusResponse) -> Option<String> {
    (status.founded_beside_backups_ms != 0).then(|| {
        format!(
            "{} founded this cluster EMPTY within the last day, since no snapshot matched \
             --restore-from, although its folder has others; see that server's log",
            output::plain(&status.member_name)
        )
    })
}

fn disk_json(disk: QueueDiskStatus) -> Value {
    json!({
        "used_bytes": disk.used_bytes,
        "limit_bytes": disk.limit_bytes,
        "limited_by_free_space": disk.limited_by_free_space,
        "is_short": disk.is_short,
        "is_full": disk.is_full,
        "file_bytes": disk.file_bytes,
        "free_bytes": disk.free_bytes,
        "missing_bodies": disk.missing_bodies,
    })
}

fn is_wrong(clock: &Clock) -> bool {
    clock.ahead_ms.unsigned_abs() >= CLOCK_DIFFERENCE_MS
}

/// Prints a member's clock skew, since the alarm does not identify the clock.
fn report_clock_skew(clock: &Clock, status: &StatusResponse) {
    let member = status
        .members
        .iter()
        .find(|member| member.id == clock.member_id);
    let name = member.map_or("?", |member| &member.name);
    let off = duration::show(clock.ahead_ms.unsigned_abs());
    let side = if clock.ahead_ms < 0 {
        "behind"
    } else {
        "ahead of"
    };
    output::report_line(&format!(
        "the clock of {name} is {off} {side} the cluster's wall-clock time"
    ));
}

fn server(server: &ServerStatus) -> Value {
    let status = match &server.status {
        Ok(status) => status,
        Err(error) => {
            return json!({ "endpoint": server.endpoint, "ok": false, "error": error.to_string() });
        }
    };
    let header = status.header.unwrap_or_default();
    let member = |member: &Member| {
        json!({
            "member_id": hex(member.id),
            "name": member.name,
            "peer_urls": member.peer_urls,
            "client_urls": member.client_urls,
            "version": Some(&member.version).filter(|it| !it.is_empty()),
            "apply_version_max": known(member.apply_version_max),
        })
    };
    let clock =
        |clock: &Clock| json!({ "member_id": hex(clock.member_id), "ahead_ms": clock.ahead_ms });
    json!({
        "endpoint": server.endpoint,
        "ok": true,
        "version": status.version,
        "apply_version": known(status.apply_version),
        "cluster_id": hex(header.cluster_id),
        "member_id": hex(header.member_id),
        "member_name": status.member_name,
        "role": status.role,
        "leader_id": hex(header.leader_id),
        "term": header.term,
        "revision": header.revision,
        "applied_index": status.applied_index,
        "committed_index": status.committed_index,
        "log_bytes": status.log_bytes,
        "sessions": status.sessions,
        "keys": status.keys,
        "compacted_revision": status.compacted_revision,
        "state_bytes": status.state_bytes,
        "queue_disk": status.queue_disk.map(disk_json),
        "alarms": status.alarms,
        "space_notices": Vec::from_iter(status.space_notices.iter().map(notice_json)),
        "issuers": Vec::from_iter(status.issuers.iter().map(issuers::to_json)),
        "timestamps_ahead_ms": status.timestamps_ahead_ms,
        "founded_beside_backups_ms": status.founded_beside_backups_ms,
        "founding_id": (status.founding_id != 0).then(|| hex(status.founding_id)),
        "grants_wait_ms": status.grants_wait_ms,
        "exposures": status.exposures,
        "clocks": status.clocks.iter().map(clock).collect::<Vec<_>>(),
        "members": status.members.iter().map(member).collect::<Vec<_>>(),
    })
}

fn server_row(server: &ServerStatus, probe: &Readiness) -> Vec<String> {
    match &server.status {
        Ok(status) => {
            let header = status.header.unwrap_or_default();
            vec![
                server.endpoint.clone(),
                status.member_name.clone(),
                status.role.clone(),
                header.term.to_string(),
                status.applied_index.to_string(),
                header.revision.to_string(),
                status.sessions.to_string(),
                status.keys.to_string(),
                status.version.clone(),
                known(status.apply_version).map_or_else(|| "-".to_owned(), |it| it.to_string()),
                status.alarms.join(","),
            ]
        }
        Err(error) => {
            let role = match error {
                Error::Unreachable { .. } | Error::OutcomeUnknown { .. } => {
                    if readiness::has_responded(probe) {
                        "unavailable"
                    } else {
                        "unreachable"
                    }
                }
                _ => "refuses",
            };
            vec![server.endpoint.clone(), "-".to_owned(), role.to_owned()]
        }
    }
}
