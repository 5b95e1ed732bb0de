//! Commands that inspect a cluster, and commands that intervene.

use std::{collections::BTreeMap, ffi::OsString};

use conclave_client::{
    Client, ClientBuilder, Clock, Contender, ElectionInfo, Error, Leader, LockInfo, Readiness,
    ServerStatus, Session, SessionInfo, SessionOptions, StatusResponse,
};
use serde_json::{Value, json};

use crate::{
    cli::{CompactArgs, DEFAULT_ENDPOINT, ElectionsArgs, Global, LocksArgs, UnlockArgs},
    duration,
    failure::{Failure, GENERAL, UNREACHED, USAGE},
    kv::show,
    output::{self, Format, hex, session_hex, session_value},
    readiness, users,
};

/// From this difference on, servers raise the alarm CLOCK.
const CLOCK_DIFFERENCE_MS: u64 = 1_000;

/// The endpoints that the command line names.
fn endpoints(global: &Global) -> Result<Vec<String>, Failure> {
    // An empty environment variable counts as not set.
    let mut endpoints = global.endpoints.clone();
    endpoints.retain(|text| !text.is_empty());
    if endpoints.is_empty() {
        endpoints.push(DEFAULT_ENDPOINT.to_owned());
    }
    if global.access.insecure_transport != Some(false) {
        return Ok(endpoints);
    }
    let with_tls = |endpoint: &String| match endpoint.trim().split_once("://") {
        None => Ok(format!("https://{}", endpoint.trim())),
        Some(("https", _)) => Ok(endpoint.clone()),
        Some(_) => {
            let message = format!("--insecure-transport=false needs https, not `{endpoint}`");
            Err(Failure::new(USAGE, message))
        }
    };
    endpoints.iter().map(with_tls).collect()
}

/// The servers and certificates that the command line names, without its user.
pub(crate) fn builder(global: &Global) -> Result<ClientBuilder, Failure> {
    let mut client = Client::builder(endpoints(global)?);
    let file = |given: &Option<OsString>| given.clone().filter(|file| !file.is_empty());
    let access = &global.access;
    if let Some(authorities) = file(&access.cacert) {
        client = client.authorities(authorities);
    }
    match (file(&access.client_cert), file(&access.client_key)) {
        (Some(cert), Some(key)) => client = client.certificate(cert, key),
        (None, None) => {}
        _ => return Err(Failure::new(USAGE, "--cert and --key must both be given")),
    }
    if access.insecure_skip_tls_verify {
        client = client.trust_any_server();
    }
    Ok(client)
}

/// A client of the servers that the command line names.
pub(crate) fn connect(global: &Global) -> Result<Client, Failure> {
    let (mut client, access) = (builder(global)?, &global.access);
    let token = access.auth_jwt_token.as_deref().map(str::trim);
    if let Some(token) = token.filter(|it| !it.is_empty()) {
        client = client.token(token)?;
    } else if let Some(user) = access.login.as_ref().filter(|user| !user.is_empty()) {
        let given = access.login_password.clone().filter(|it| !it.is_empty());
        let (name, password) = match (given, user.split_once(':')) {
            (Some(password), _) => (user.as_str(), password),
            (None, Some((name, password))) => (name, password.to_owned()),
            (None, None) => (user.as_str(), users::password("Password: ")?),
        };
        client = client.user(name, password);
    }
    Ok(client.connect()?)
}

/// Opens a session. If no server answers, the session may exist all the same, and then expires
/// unused.
pub(crate) async fn open(client: &Client, options: SessionOptions) -> Result<Session, Failure> {
    let opened = client.session(options).await;
    let opened = opened.map_err(|error| match error {
        Error::OutcomeUnknown { message } => Error::Unreachable { message },
        error => error,
    });
    Ok(opened?)
}

/// `conclave unlock`. Sends the token of the current holder, so that it cannot take the lock from a
/// later one.
pub(crate) async fn unlock(args: UnlockArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let not_held = || Failure::new(GENERAL, format!("nobody holds `{}`", args.name));
    let lock = client.lock_info(&args.name).await?.ok_or_else(not_held)?;
    let holder = lock.holder.ok_or_else(not_held)?;
    let token = Some(holder.token);
    let released = match (args.skip_delay, holder.delay_left_ms) {
        (true, _) => {
            client
                .force_release_at_once(&args.name, &args.reason, token)
                .await
        }
        (false, Some(left_ms)) => return Err(delayed(&args.name, left_ms)),
        (false, None) => client.force_release(&args.name, &args.reason, token).await,
    };
    let released = match released {
        Err(Error::NotHeld | Error::NotHolder { .. }) => {
            let lock = client.lock_info(&args.name).await?;
            let first = lock.and_then(|lock| lock.holder);
            if first.is_some_and(|first| first.token == holder.token) {
                let text = in_the_way(&args.name, &holder.key);
                return Err(Failure::new(GENERAL, text));
            }
            // An earlier attempt of this call has taken the lock, or the holder has released it.
            holder
        }
        released => released?,
    };
    match global.output {
        Format::Json => {
            output::json(&json!({ "lock": args.name, "released": contender(&released) }))?;
        }
        Format::Table => output::text(&format!(
            "`{}` is taken from session {} {}, token {}\n",
            args.name,
            session_hex(released.session_id),
            released.session_name,
            released.token
        ))?,
    }
    Ok(0)
}

/// The key of some client blocks the lock. It may hold data, so it is only reported and not
/// deleted.
pub(crate) fn in_the_way(name: &str, key: &[u8]) -> String {
    let key = String::from_utf8_lossy(key);
    format!(
        "nobody holds `{name}`: the key `{key}` is in the way, which is not that of a lock; \
         if it can go, `conclave kv del '{key}'` deletes it"
    )
}

fn delayed(name: &str, left_ms: u64) -> Failure {
    let left = duration::show(left_ms);
    let text =
        format!("nobody holds `{name}`: its lock-delay ends in {left}; --skip-delay ends it now");
    Failure::new(GENERAL, text)
}

/// `conclave compact`. Without a revision, compacts up to the highest one that any server knows.
pub(crate) async fn compact(args: CompactArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let revision = match args.revision {
        Some(revision) => revision,
        None => newest_revision(&client.status().await)?,
    };
    client.compact(revision).await?;
    match global.output {
        Format::Json => output::json(&json!({ "compacted_revision": revision }))?,
        Format::Table => output::text(&format!("history begins with revision {revision} now\n"))?,
    }
    Ok(0)
}

fn newest_revision(servers: &[ServerStatus]) -> Result<u64, Failure> {
    let answered = servers
        .iter()
        .filter_map(|server| server.status.as_ref().ok());
    let revisions = answered.filter_map(|status| status.header.map(|header| header.revision));
    revisions.max().ok_or_else(|| {
        let errors = servers.iter().filter_map(|it| it.status.as_ref().err());
        match errors.min_by_key(|error| error.is_retryable()) {
            Some(error) => error.clone().into(),
            None => Failure::new(GENERAL, "no server has sent its revision; give one"),
        }
    })
}

/// `conclave disarm`.
pub(crate) async fn disarm(global: Global) -> Result<u8, Failure> {
    connect(&global)?.disarm().await?;
    match global.output {
        Format::Json => output::json(&json!({ "disarmed": true }))?,
        Format::Table => output::text("all alarms are cleared\n")?,
    }
    Ok(0)
}

/// `conclave locks`.
pub(crate) async fn locks(args: LocksArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let locks = match &args.name {
        Some(name) => client.lock_info(name).await?.into_iter().collect(),
        None => client.locks().await?,
    };
    match global.output {
        Format::Json => {
            let locks: Vec<Value> = locks.iter().map(lock).collect();
            output::json(&json!({ "locks": locks }))?;
        }
        Format::Table => {
            let header = ["LOCK", "PLACE", "TOKEN", "SESSION", "NAME", "OWNER", "FOR"];
            let rows: Vec<Vec<String>> = locks.iter().flat_map(lock_rows).collect();
            output::table(&header, &rows)?;
        }
    }
    Ok(0)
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
        Format::Table => {
            let header = [
                "ELECTION", "PLACE", "TERM", "SESSION", "NAME", "OWNER", "FOR", "VALUE",
            ];
            let rows: Vec<Vec<String>> = elections.iter().flat_map(election_rows).collect();
            output::table(&header, &rows)?;
        }
    }
    Ok(0)
}

/// `conclave sessions`.
pub(crate) async fn sessions(global: Global) -> Result<u8, Failure> {
    let sessions = connect(&global)?.sessions().await?;
    match global.output {
        Format::Json => {
            let sessions: Vec<Value> = sessions.iter().map(session).collect();
            output::json(&json!({ "sessions": sessions }))?;
        }
        Format::Table => {
            let header = ["SESSION", "NAME", "TTL", "AGE", "KEYS"];
            let row = |session: &SessionInfo| {
                vec![
                    session_hex(session.session_id),
                    session.name.clone(),
                    duration::show(session.ttl_ms),
                    duration::show(session.age_ms),
                    session.keys.to_string(),
                ]
            };
            output::table(&header, &sessions.iter().map(row).collect::<Vec<_>>())?;
        }
    }
    Ok(0)
}

/// `conclave status`. Fails only if no server answers.
pub(crate) async fn status(global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let (servers, probes) = tokio::join!(client.status(), client.readiness());
    let pairs = servers.iter().zip(&probes);
    match global.output {
        Format::Json => {
            let servers: Vec<Value> = pairs
                .map(|(status, probe)| readiness::add_to(server(status), probe))
                .collect();
            output::json(&json!({ "servers": servers }))?;
        }
        Format::Table => {
            let header = [
                "ENDPOINT", "MEMBER", "ROLE", "TERM", "APPLIED", "REVISION", "SESSIONS", "KEYS",
                "ALARMS",
            ];
            output::table(&header, &pairs.map(server_row).collect::<Vec<_>>())?;
            let answered = servers
                .iter()
                .filter_map(|server| server.status.as_ref().ok());
            for status in answered {
                let wrong = status.clocks.iter().filter(|clock| is_wrong(clock));
                wrong.for_each(|clock| tell_of(clock, status));
            }
        }
    }
    if servers.iter().all(|server| server.status.is_err()) {
        return Err(no_status(&servers, &probes));
    }
    for trouble in servers.iter().zip(&probes).filter_map(trouble) {
        output::complain(&trouble);
    }
    Ok(0)
}

/// What is wrong with a server, if anything.
fn trouble((server, probe): (&ServerStatus, &Readiness)) -> Option<String> {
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

/// Why no server has sent its status. One that runs may still need a leader to verify the user.
fn no_status(servers: &[ServerStatus], probes: &[Readiness]) -> Failure {
    let mut errors = servers.iter().filter_map(|it| it.status.as_ref().err());
    let is_outage =
        |it: &Error| matches!(it, Error::Unreachable { .. } | Error::OutcomeUnknown { .. });
    if let Some(rejection) = errors.find(|error| !is_outage(error)) {
        return rejection.clone().into();
    }
    let troubles = Vec::from_iter(servers.iter().zip(probes).filter_map(trouble)).join("; ");
    Failure::new(UNREACHED, format!("no server sent its status; {troubles}"))
}

fn is_wrong(clock: &Clock) -> bool {
    clock.ahead_ms.unsigned_abs() >= CLOCK_DIFFERENCE_MS
}

/// Prints how far a clock is off, since the alarm does not name the clock.
fn tell_of(clock: &Clock, status: &StatusResponse) {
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
    output::complain(&format!(
        "the clock of {name} is {off} {side} the date of the cluster"
    ));
}

fn lock(lock: &LockInfo) -> Value {
    json!({
        "name": lock.name,
        "holder": lock.holder.as_ref().map(contender),
        "waiters": lock.waiters.iter().map(contender).collect::<Vec<_>>(),
        "waiters_total": lock.waiters_total,
    })
}

fn contender(contender: &Contender) -> Value {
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
    show::put_bytes(&mut shown, "key", &contender.key);
    if let Some(left_ms) = contender.delay_left_ms {
        shown["delay_left_ms"] = left_ms.into();
    }
    shown
}

fn lock_rows(lock: &LockInfo) -> Vec<Vec<String>> {
    let row = |contender: &Contender| {
        let place = match (contender.place, contender.delay_left_ms) {
            (_, Some(left_ms)) => format!("delay {}", duration::show(left_ms)),
            (0, None) if contender.candidate => "leader".to_owned(),
            (0, None) => "holder".to_owned(),
            (place, None) => place.to_string(),
        };
        vec![
            lock.name.clone(),
            place,
            contender.token.to_string(),
            session_hex(contender.session_id),
            contender.session_name.clone(),
            contender.owner.clone(),
            duration::show(contender.since_ms),
        ]
    };
    lock.holder.iter().chain(&lock.waiters).map(row).collect()
}

fn election(election: &ElectionInfo) -> Value {
    json!({
        "name": election.name,
        "leader": election.leader.as_ref().map(leader),
        "candidates": election.candidates.iter().map(contender).collect::<Vec<_>>(),
        "candidates_total": election.candidates_total,
    })
}

/// A leader in JSON. Its value is shown as text if it is valid text.
pub(crate) fn leader(leader: &Leader) -> Value {
    let mut shown = json!({
        "term": leader.term,
        "proclaimed_revision": leader.proclaimed_revision,
        "session_id": session_value(leader.session_id),
        "owner": leader.owner,
    });
    show::put_bytes(&mut shown, "key", &leader.key);
    show::put_bytes(&mut shown, "value", &leader.value);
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
        let value = leader.map(|leader| show::shown(&leader.value));
        vec![
            election.name.clone(),
            place,
            candidate.token.to_string(),
            session_hex(candidate.session_id),
            candidate.session_name.clone(),
            candidate.owner.clone(),
            duration::show(candidate.since_ms),
            value.unwrap_or_default(),
        ]
    };
    election.candidates.iter().map(row).collect()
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
    })
}

fn server(server: &ServerStatus) -> Value {
    let status = match &server.status {
        Ok(status) => status,
        Err(error) => {
            return json!({ "endpoint": server.endpoint, "ok": false, "error": error.to_string() });
        }
    };
    let header = status.header.unwrap_or_default();
    let member = |member: &conclave_client::Member| {
        json!({
            "member_id": hex(member.id),
            "name": member.name,
            "peer_urls": member.peer_urls,
            "client_urls": member.client_urls,
        })
    };
    let clock =
        |clock: &Clock| json!({ "member_id": hex(clock.member_id), "ahead_ms": clock.ahead_ms });
    json!({
        "endpoint": server.endpoint,
        "ok": true,
        "version": status.version,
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
        "alarms": status.alarms,
        "clocks": status.clocks.iter().map(clock).collect::<Vec<_>>(),
        "members": status.members.iter().map(member).collect::<Vec<_>>(),
    })
}

fn server_row((server, probe): (&ServerStatus, &Readiness)) -> Vec<String> {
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
                status.alarms.join(","),
            ]
        }
        Err(error) => {
            let role = match error {
                Error::Unreachable { .. } | Error::OutcomeUnknown { .. } => {
                    match readiness::has_responded(probe) {
                        true => "unavailable",
                        false => "unreachable",
                    }
                }
                _ => "refuses",
            };
            vec![server.endpoint.clone(), "-".to_owned(), role.to_owned()]
        }
    }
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
