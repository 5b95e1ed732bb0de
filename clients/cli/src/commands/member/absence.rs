//! Finds out that there is no voter to remove, where no leader can say so. Needs no login.

use std::{io::ErrorKind, time::Duration};

use conclave_client::Readiness;
use futures_util::future::join_all;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use crate::{
    commands::readiness::has_responded,
    common::{connect, failure::Failure, global::Global},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// What glibc, musl and macOS report for an unknown name, as opposed to a failing name server. The
/// standard library keeps only this text.
const NO_SUCH_HOST: [&str; 4] = [
    "not known",
    "No address",
    "does not resolve",
    "no usable address",
];
/// A hexadecimal name of this length is probably a member ID.
const ID_DIGITS_MIN: usize = 10;

/// Whether nothing listens at any endpoint. Needs no certificates, which may not exist yet either.
pub(super) async fn has_no_servers(global: &Global) -> Result<bool, Failure> {
    let endpoints = connect::endpoints(global)?;
    let vacant = join_all(endpoints.iter().map(|it| is_vacant(it))).await;
    Ok(!vacant.contains(&false))
}

/// Silence does not count, since a firewall may hide a server.
async fn is_vacant(endpoint: &str) -> bool {
    let endpoint = endpoint.trim().trim_end_matches('/');
    let ("http" | "https", host) = endpoint.split_once("://").unwrap_or(("http", endpoint)) else {
        return false;
    };
    let has_port = host.contains(':') && !host.ends_with(']');
    let default_port = if has_port { "" } else { ":2379" };
    let addresses = match lookup_host(format!("{host}{default_port}")).await {
        Ok(addresses) => Vec::from_iter(addresses),
        Err(error) => return NO_SUCH_HOST.iter().any(|it| error.to_string().contains(it)),
    };
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&addresses[..])).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// What the servers say about some members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// Some respond, and none counts any of them as a voter.
    NoVoters,
    Unknown,
    /// One is a voter of a cluster that serves.
    Serving,
}

pub(super) async fn judge(names: &[String], global: &Global) -> Result<Verdict, Failure> {
    let servers = connect::builder(global)?.connect()?.readiness().await;
    let verdict = |server: &Readiness| {
        let may_vote = names.iter().any(|name| may_vote(name.trim(), server));
        match (server.result.is_ok(), may_vote) {
            (true, true) => Verdict::Serving,
            (true, false) if server.voters.is_empty() => Verdict::Unknown,
            (false, true) => Verdict::Unknown,
            (_, false) => Verdict::NoVoters,
        }
    };
    let verdicts = servers.iter().filter(|it| has_responded(it)).map(verdict);
    Ok(verdicts.max().unwrap_or(Verdict::Unknown))
}

fn may_vote(name: &str, server: &Readiness) -> bool {
    // No server reports IDs.
    let is_id = name.len() >= ID_DIGITS_MIN && u64::from_str_radix(name, 16).is_ok();
    is_id || server.voters.iter().any(|it| it == name)
}
