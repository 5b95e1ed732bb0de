//! Connects to the cluster specified by the global flags.

use crate::common::{
    failure::{Failure, USAGE},
    global::{Access, DEFAULT_ENDPOINT, Global},
    namespace, output,
    password::password,
    process::Signals,
};
use conclave_client::{Client, ClientBuilder, Error, Session, SessionOptions};
use std::{ffi::OsString, mem, sync::OnceLock, time::Duration};
use tokio::{runtime::Handle, time::sleep};

/// The least time for opening a session: enough to pass over one hung server.
const OPEN_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The pause between calls while the token is rejected, which fail at once.
const TOKEN_PAUSE: Duration = Duration::from_secs(1);

pub(crate) fn endpoints(global: &Global) -> Result<Vec<String>, Failure> {
    // An empty environment variable counts as unset.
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

/// Returns a client builder with the endpoints and TLS settings, but no user credentials.
pub(crate) fn builder(global: &Global) -> Result<ClientBuilder, Failure> {
    // A command that hangs should lose its locks, and needs no second thread.
    let mut client = Client::builder(endpoints(global)?).runtime(Handle::current());
    let file = |given: &Option<OsString>| given.clone().filter(|file| !file.is_empty());
    let access = &global.access;
    if let Some(authorities) = file(&access.cacert) {
        client = client.ca_file(authorities);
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

/// Creates a client from the global flags.
pub(crate) fn connect(global: &Global) -> Result<Client, Failure> {
    let mut client = builder(global)?;
    let access = &global.access;
    if let Some(token) = token(access) {
        client = client.token(token)?;
    } else if let Some(file) = token_file(access) {
        client = client.token_file(file)?;
    } else if let Some((name, password)) = login(access) {
        client = client.user(name, password.map_or_else(prompted_password, Ok)?);
    }
    Ok(client.connect()?.namespace(namespace::get()))
}

/// Listens for signals, for a command that is yet to [`connect`]. A missing password is read first,
/// since no signal could interrupt that afterwards.
pub(crate) fn signals_after_prompt(global: &Global) -> Result<Signals, Failure> {
    let access = &global.access;
    let has_token = token(access).is_some() || token_file(access).is_some();
    if !has_token && matches!(login(access), Some((_, None))) {
        // Nobody should type a password only to learn of a wrong flag.
        drop(builder(global)?);
        prompted_password()?;
    }
    Ok(Signals::new()?)
}

fn token(access: &Access) -> Option<&str> {
    let token = access.auth_jwt_token.as_deref()?.trim();
    (!token.is_empty()).then_some(token)
}

fn token_file(access: &Access) -> Option<&OsString> {
    let file = access.auth_jwt_token_file.as_ref();
    file.filter(|it| !it.is_empty())
}

/// The user, and its password if that is given.
pub(crate) fn login(access: &Access) -> Option<(&str, Option<String>)> {
    let user = access.login.as_deref().filter(|user| !user.is_empty())?;
    let given = access.login_password.clone().filter(|it| !it.is_empty());
    Some(match (given, user.split_once(':')) {
        (None, Some((name, password))) => (name, Some(password.to_owned())),
        (given, _) => (user, given),
    })
}

/// Asks only once, since a command may connect several times.
fn prompted_password() -> Result<String, Failure> {
    static PASSWORD: OnceLock<String> = OnceLock::new();
    if let Some(known) = PASSWORD.get() {
        return Ok(known.clone());
    }
    let entered = password("Password: ")?;
    Ok(PASSWORD.get_or_init(|| entered).clone())
}

/// Opens a session. If no server responds, the session may still exist; it then expires unused.
pub(crate) async fn open(client: &Client, options: SessionOptions) -> Result<Session, Failure> {
    open_within(client, options, None).await
}

/// Like [`open`], for a command that must not wait longer than `wait`.
pub(crate) async fn open_within(
    client: &Client,
    options: SessionOptions,
    wait: Option<Duration>,
) -> Result<Session, Failure> {
    let limit = wait.map_or(Duration::MAX, |wait| wait.max(OPEN_TIMEOUT_MIN));
    let opened = client.within(limit, client.session(options)).await;
    let opened = opened.map_err(|error| match error {
        Error::OutcomeUnknown { message } => Error::Unreachable { message },
        error => error,
    });
    Ok(opened?)
}

/// Like [`open`], but waits for as long as the cluster is unavailable, and says so.
pub(crate) async fn open_when_available(
    client: &Client,
    options: SessionOptions,
) -> Result<Session, Failure> {
    let report = |error: &Error, failure: Option<String>| {
        let cause = failure.unwrap_or_else(|| error.to_string());
        output::report_line(&format!("waiting for the cluster: {cause}"));
    };
    Ok(client.session_reporting(options, report).await?)
}

/// Makes a call. If `rejoins`, it is repeated while the file's token is rejected, which is reported.
pub(crate) async fn despite_late_token<T, F: IntoFuture<Output = Result<T, Error>>>(
    client: &Client,
    rejoins: bool,
    call: impl Fn() -> F,
) -> Result<T, Error> {
    let mut is_reported = false;
    loop {
        match call().await {
            Err(error) if rejoins && client.is_late_token(&error) => {
                if !mem::replace(&mut is_reported, true) {
                    output::report_line(&format!("waiting until the login is accepted: {error}"));
                }
                sleep(TOKEN_PAUSE).await;
            }
            result => return result,
        }
    }
}
