//! `conclave serve --check`: reports what a start would refuse, also beside a running member.

use std::{path::PathBuf, time::Duration};

use conclave_server::{
    options::{Address, Options, TlsOptions},
    server::{formation::Plan, preflight},
};
use tokio::time::timeout;

use super::exit_codes::Retry;
use crate::common::{connect, failure::Failure, global::Global, output, runtime};

/// Enough for an election.
const ASK_WITHIN: Duration = Duration::from_secs(10);

pub(super) fn run(
    options: &Options,
    plan: &Plan,
    global: &Global,
    retry: Retry,
) -> Result<u8, Failure> {
    let mut unanswered = None;
    let ask = |addresses: &[Address]| {
        let answer = runtime::run(has_users(addresses, &options.peer_tls, global));
        answer.map_err(|it| unanswered = Some(it)).ok()
    };
    preflight::check(options, plan, ask).map_err(|error| retry.failure(error))?;
    if let Some(Failure { code, message }) = unanswered {
        let message = format!("cannot ask the running member whether it has users: {message}");
        return Err(Failure::new(code, message));
    }
    output::text("the settings are accepted\n")?;
    Ok(0)
}

/// Asks the member on this machine. No password is sent, so its certificate need not be trusted.
async fn has_users(
    addresses: &[Address],
    peers: &TlsOptions,
    global: &Global,
) -> Result<bool, Failure> {
    let endpoint = |address: &Address| match address.url().filter(|it| it.is_wildcard()) {
        Some(url) => {
            let scheme = if url.is_tls() { "https" } else { "http" };
            format!("{scheme}://127.0.0.1:{}", url.port())
        }
        None => address.to_string(),
    };
    let mut global = global.clone();
    global.endpoints = Vec::from_iter(addresses.iter().map(endpoint));
    let access = &mut global.access;
    access.cacert = None;
    // If the client port needs a certificate, the question is only asked because the peers' CA is the same.
    let own = |dials: &Option<PathBuf>, both: &Option<PathBuf>| {
        Some(dials.as_ref().or(both.as_ref())?.into())
    };
    access.client_cert = own(&peers.client_cert_file, &peers.cert_file);
    access.client_key = own(&peers.client_key_file, &peers.key_file);
    let client = connect::builder(&global)?.trust_any_server().connect()?;
    let users = client.users();
    let late = conclave_client::Error::Unreachable {
        message: "no response".to_owned(),
    };
    Ok(timeout(ASK_WITHIN, users.is_enabled())
        .await
        .unwrap_or(Err(late))?)
}
