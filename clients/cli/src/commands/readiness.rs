//! Readiness checks, for `conclave status --check` and for diagnosing other commands' errors.

use std::io;

use conclave_client::{Error, Readiness};
use rustix::io::Errno;
use serde_json::{Value, json};

use super::clusters;
use crate::common::{
    connect,
    failure::{ENDPOINTS_HINT, Failure, GENERAL},
    global::Global,
    output::{self, Format},
};

/// `conclave status --check`. Container runtimes expect exit code 1 from a failed check.
pub(crate) async fn check(global: Global) -> Result<u8, Failure> {
    let client = connect::builder(&global)?.connect()?;
    let servers = client.readiness().await;
    let split = clusters::difference(&client, &servers).await;
    match global.output {
        Format::Json => {
            let entry = |it: &Readiness| add_to(json!({ "endpoint": it.endpoint }), it);
            output::json(
                &json!({ "servers": Vec::from_iter(servers.iter().map(entry)), "problem": split }),
            )?;
        }
        Format::Table => {
            for server in servers.iter().filter(|it| it.result.is_ok()) {
                output::text(&format!("{} is ready\n", server.endpoint))?;
            }
        }
    }
    let problems = split.into_iter().chain(servers.iter().filter_map(problem));
    let problems = Vec::from_iter(problems.chain(refusal_hint(&servers)));
    if problems.is_empty() {
        Ok(0)
    } else {
        Err(Failure::new(GENERAL, problems.join("; ")))
    }
}

/// Appends a server's readiness error to a failure, since a call without a leader just times out.
pub(crate) async fn explain(mut failure: Failure, global: &Global) -> Failure {
    let mut servers = probe(global).await.unwrap_or_default();
    servers.retain(has_responded);
    if !servers.is_empty() {
        failure.message = failure.message.replace(ENDPOINTS_HINT, "");
    }
    if let Some(problem) = servers.iter().find_map(problem) {
        failure.message = format!("{}; {problem}", failure.message);
    }
    failure
}

async fn probe(global: &Global) -> Result<Vec<Readiness>, Failure> {
    Ok(connect::builder(global)?.connect()?.readiness().await)
}

pub(crate) fn has_responded(server: &Readiness) -> bool {
    !matches!(server.result, Err(Error::Unreachable { .. }))
}

/// Describes why the server is not ready, or returns `None` if it is.
pub(crate) fn problem(server: &Readiness) -> Option<String> {
    let endpoint = &server.endpoint;
    let text = match server.result.as_ref().err()? {
        Error::Server { message, .. } => format!("{endpoint} is not ready: {message}"),
        Error::Unreachable { message } => format!("{endpoint}: {message}"),
        error => format!("{endpoint}: {error}"),
    };
    Some(output::plain(&text))
}

/// Where to look if a server has refused the connection, as one does that waits for its cluster.
pub(crate) fn refusal_hint(servers: &[Readiness]) -> Option<String> {
    let hint = "a server that refuses connections may be waiting for the others: see `systemctl \
        status conclave` there, or /readyz on its --listen-metrics-urls";
    // The client reports only the text of the cause.
    let refused = io::Error::from(Errno::CONNREFUSED).to_string();
    let has_refused = |server: &Readiness| matches!(&server.result, Err(Error::Unreachable { message }) if message.contains(&refused));
    servers.iter().any(has_refused).then(|| hint.to_owned())
}

/// Adds readiness fields to a server's JSON object.
pub(crate) fn add_to(mut object: Value, server: &Readiness) -> Value {
    object["ready"] = server.result.is_ok().into();
    object["problem"] = problem(server).into();
    object["missing_members"] = server.missing_members.clone().into();
    object
}
