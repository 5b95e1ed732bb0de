//! The flags for a discovery cluster, named as in etcd. An empty value counts as unset.

use std::{ffi::OsString, time::Duration};

use clap::{ArgAction, Args};
use conclave_client::{Client, ClientBuilder, Error};

use super::Retry;
use crate::common::{
    duration,
    failure::{Failure, USAGE},
};

const TOKEN_BYTES_MAX: usize = 256;
const DIAL_TIMEOUT: &str = "2s";
const REQUEST_TIMEOUT: &str = "5s";
const KEEPALIVE_TIME: &str = "10s";
const KEEPALIVE_TIMEOUT: &str = "6s";

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Discovery cluster")]
pub(crate) struct DiscoveryArgs {
    /// With an empty data directory: register under this token, and wait for as many members as
    /// the key `/_etcd/registry/TOKEN/_config/size` specifies.
    #[arg(long, value_name = "TOKEN")]
    discovery_token: Option<String>,
    /// Client endpoints of the Conclave or etcd cluster that stores the token.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,...")]
    discovery_endpoints: Vec<String>,
    /// CA bundle for verifying the discovery cluster; defaults to the system CAs.
    #[arg(long, value_name = "FILE")]
    discovery_cacert: Option<OsString>,
    /// Client certificate for the discovery cluster.
    #[arg(long, value_name = "FILE")]
    discovery_cert: Option<OsString>,
    /// Private key for --discovery-cert.
    #[arg(long, value_name = "FILE")]
    discovery_key: Option<OsString>,
    /// Set to false to require TLS for all discovery endpoints.
    #[arg(long, action = ArgAction::Set, require_equals = true, default_value_t = true, value_name = "BOOL")]
    discovery_insecure_transport: bool,
    /// Use TLS without verifying the discovery cluster's certificate (insecure).
    #[arg(long)]
    discovery_insecure_skip_tls_verify: bool,
    /// User on the discovery cluster: NAME or NAME:PASSWORD.
    #[arg(long, value_name = "NAME")]
    discovery_user: Option<String>,
    /// Password for --discovery-user.
    #[arg(long, value_name = "PASSWORD")]
    discovery_password: Option<String>,
    /// Authenticate to the discovery cluster with a JWT instead of a user.
    #[arg(long, value_name = "JWT")]
    discovery_auth_token: Option<String>,
    /// Timeout for connecting to one discovery endpoint.
    #[arg(long, default_value = DIAL_TIMEOUT, value_parser = |it: &str| time_or(it, DIAL_TIMEOUT), value_name = "TIME")]
    discovery_dial_timeout: Duration,
    /// Timeout for one request, which is then logged and retried.
    #[arg(long, default_value = REQUEST_TIMEOUT, value_parser = |it: &str| time_or(it, REQUEST_TIMEOUT), value_name = "TIME")]
    discovery_request_timeout: Duration,
    /// Ping a discovery endpoint that has sent nothing for this long, but at least 10s.
    #[arg(long, default_value = KEEPALIVE_TIME, value_parser = |it: &str| time_or(it, KEEPALIVE_TIME), value_name = "TIME")]
    discovery_keepalive_time: Duration,
    /// Close the connection if a ping gets no response within this time.
    #[arg(long, default_value = KEEPALIVE_TIMEOUT, value_parser = |it: &str| time_or(it, KEEPALIVE_TIMEOUT), value_name = "TIME")]
    discovery_keepalive_timeout: Duration,
}

impl DiscoveryArgs {
    /// Whether the token or the endpoints are set.
    pub(crate) fn is_given(&self) -> bool {
        given(&self.discovery_token).is_some() || !self.discovery_endpoints.is_empty()
    }

    /// Explains why the settings, if any, do not apply to this start.
    pub(crate) fn log_unused(&self) {
        let login = [
            &self.discovery_user,
            &self.discovery_password,
            &self.discovery_auth_token,
        ];
        if self.is_given() {
            tracing::info!("ignoring --discovery-token: this start does not bootstrap a cluster");
        } else if self.has_tls_settings() || login.into_iter().any(|it| given(it).is_some()) {
            tracing::warn!(
                "the TLS and user settings for discovery have no effect without --discovery-token"
            );
        }
    }

    /// The token, without surrounding slashes, which etcd ignores in its keys.
    pub(super) fn token(&self) -> Result<&str, Failure> {
        let token = given(&self.discovery_token)
            .ok_or_else(|| usage("--discovery-endpoints needs --discovery-token"))?;
        if self.discovery_endpoints.is_empty() {
            return Err(usage(
                "--discovery-token needs --discovery-endpoints, the client addresses of a Conclave or etcd cluster",
            ));
        }
        let token = token.trim_matches('/');
        let is_path = token.split('/').all(|it| !matches!(it, "" | "." | ".."));
        if !is_path || token.len() > TOKEN_BYTES_MAX || token.contains(char::is_control) {
            return Err(usage(format!(
                "--discovery-token must be a name such as `prod-1`, of at most {TOKEN_BYTES_MAX} \
                 bytes; it is not a URL"
            )));
        }
        Ok(token)
    }

    pub(super) fn request_timeout(&self) -> Duration {
        self.discovery_request_timeout
    }

    /// Creates a client for the discovery cluster. Must be called inside a runtime.
    pub(super) fn connect(&self) -> Result<Client, Failure> {
        let endpoints = self.discovery_endpoints.iter().map(|it| self.secured(it));
        let client = Client::builder(endpoints.collect::<Result<Vec<_>, _>>()?)
            .connect_timeout(self.discovery_dial_timeout)
            .keepalive(
                self.discovery_keepalive_time,
                self.discovery_keepalive_timeout,
            );
        let client = self.with_login(self.with_tls(client)?)?;
        client.connect().map_err(rejected)
    }

    pub(super) fn check_files(&self, retry: Retry) -> Result<(), Failure> {
        retry.check_file("discovery-cacert", self.discovery_cacert.as_ref())?;
        retry.check_file("discovery-cert", self.discovery_cert.as_ref())?;
        retry.check_file("discovery-key", self.discovery_key.as_ref())
    }

    fn has_tls_settings(&self) -> bool {
        let files = [
            &self.discovery_cacert,
            &self.discovery_cert,
            &self.discovery_key,
        ];
        files.into_iter().any(|it| file(it).is_some())
            || self.discovery_insecure_skip_tls_verify
            || !self.discovery_insecure_transport
    }

    /// Any TLS setting requires TLS. etcd would silently use plaintext for an `http://` endpoint.
    fn secured(&self, endpoint: &str) -> Result<String, Failure> {
        match endpoint.split_once("://") {
            _ if !self.has_tls_settings() => Ok(endpoint.to_owned()),
            None => Ok(format!("https://{endpoint}")),
            Some((scheme, _)) if scheme.eq_ignore_ascii_case("https") => Ok(endpoint.to_owned()),
            Some(_) => Err(usage(format!(
                "--discovery-endpoints: `{endpoint}` is plaintext, but TLS settings for discovery \
                 are given; use https://, or remove them"
            ))),
        }
    }

    fn with_tls(&self, mut client: ClientBuilder) -> Result<ClientBuilder, Failure> {
        if let Some(authorities) = file(&self.discovery_cacert) {
            client = client.ca_file(authorities);
        }
        if self.discovery_insecure_skip_tls_verify {
            tracing::warn!(
                "--discovery-insecure-skip-tls-verify: no CA is checked, so anyone who intercepts \
                 the connection can choose this cluster's members"
            );
            client = client.trust_any_server();
        }
        match (file(&self.discovery_cert), file(&self.discovery_key)) {
            (Some(cert), Some(key)) => Ok(client.certificate(cert, key)),
            (None, None) => Ok(client),
            _ => Err(usage(
                "--discovery-cert and --discovery-key must both be given",
            )),
        }
    }

    fn with_login(&self, client: ClientBuilder) -> Result<ClientBuilder, Failure> {
        let (user, password) = (given(&self.discovery_user), given(&self.discovery_password));
        match (given(&self.discovery_auth_token), user, password) {
            (None, None, None) => Ok(client),
            (None, Some(user), Some(password)) => Ok(client.user(user.trim(), password)),
            (None, Some(user), None) => match user.split_once(':') {
                Some((name, password)) => Ok(client.user(name.trim(), password)),
                None => Err(usage("--discovery-user needs --discovery-password")),
            },
            (None, None, Some(_)) => Err(usage("--discovery-password needs --discovery-user")),
            (Some(token), None, None) => client.token(token.trim()).map_err(rejected),
            (Some(_), ..) => Err(usage(
                "use either --discovery-auth-token or --discovery-user",
            )),
        }
    }
}

/// Parses a duration. Zero, which generated configuration files contain, selects the default.
fn time_or(text: &str, default: &str) -> Result<Duration, String> {
    let is_unset = text.is_empty() || duration::parse(text)?.is_zero();
    duration::parse(if is_unset { default } else { text })
}

fn given(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|it| !it.is_empty())
}

fn file(path: &Option<OsString>) -> Option<&OsString> {
    path.as_ref().filter(|it| !it.is_empty())
}

fn usage(message: impl Into<String>) -> Failure {
    Failure::new(USAGE, message)
}

fn rejected(error: Error) -> Failure {
    usage(format!("discovery: {error}"))
}
