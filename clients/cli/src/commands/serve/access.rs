//! The access control flags of `conclave serve`.

use std::time::Duration;

use clap::{ArgAction, Args};
use conclave_server::options::{
    AccessOptions, AuthIssuers, ClientCertUser, Options, QueueNames, TrustedNetwork,
};

/// The TTL that etcd uses for `--auth-token-ttl=0`.
const TOKEN_TTL_OF_ETCD: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Access")]
pub(crate) struct AccessArgs {
    /// Every host that can reach these ports may have full access: clients need no login, or peers no
    /// certificate. Without it, a port that other hosts can reach must be protected.
    #[arg(long, value_delimiter = ',', value_name = "clients|peers|all")]
    trusted_network: Vec<TrustedNetwork>,
    /// Allowed CORS origins, such as `https://ui.example`; by default none.
    #[arg(long, value_delimiter = ',', value_name = "ORIGINS")]
    cors: Vec<String>,
    /// Allowed Host header values for HTTP requests without TLS; by default all. Does not filter
    /// client addresses.
    #[arg(long, value_delimiter = ',', value_name = "HOSTS")]
    host_whitelist: Vec<String>,
    /// Serve the native and the etcd API over HTTP and JSON.
    #[arg(long, action = ArgAction::Set, require_equals = true, default_value_t = true, value_name = "BOOL")]
    enable_grpc_gateway: bool,
    /// Serve the web console at /ui/ on the client addresses. It needs HTTP and JSON.
    #[arg(long, action = ArgAction::Set, require_equals = true, default_value_t = true, value_name = "BOOL")]
    enable_console: bool,
    /// Accept only clients whose certificate has one of these common names.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    client_cert_allowed_cn: Vec<String>,
    /// Which name in a client certificate is the user. With spiffe, it is the spiffe:// URI if there
    /// is one; that user must exist and have no password. By default it is the common name, and a
    /// certificate with such a URI names no user.
    #[arg(long, value_name = "common-name|spiffe")]
    client_cert_user: Option<ClientCertUser>,
    /// Accept the tokens of these OpenID Connect issuers. Each is name=NAME,audience=TEXT,url=URL,
    /// optionally with claim=CLAIM (by default sub), keys=URL or keys=FILE, ca-file=FILE and
    /// bearer-file=FILE. A token logs in the user NAME:CLAIM, who must exist and have no password.
    /// Repeat the flag for several issuers. See docs/operating/logins.md.
    #[arg(long, value_name = "KEY=VALUE,...")]
    auth_issuers: Option<AuthIssuers>,
    /// With --auth-token=jwt, accept a token that has an audience only if it is this one.
    #[arg(long, value_name = "TEXT")]
    auth_token_audience: Option<String>,
    /// Idle timeout for simple auth tokens, in seconds or with a unit; by default none. 0: 5 minutes.
    #[arg(long, value_parser = super::values::seconds, value_name = "SECONDS")]
    auth_token_ttl: Option<u64>,
    /// Expose queue names in /metrics, which is unauthenticated; auto: only while authentication is
    /// disabled.
    #[arg(long, default_value = "auto", value_name = "auto|always|never")]
    metrics_queue_names: QueueNames,
}

impl AccessArgs {
    pub(super) fn options(&self) -> AccessOptions {
        self.cors.iter().for_each(|origin| warn_of_origin(origin));
        AccessOptions {
            cors: self.cors.clone(),
            host_whitelist: self.host_whitelist.clone(),
            disable_grpc_gateway: !self.enable_grpc_gateway,
            disable_console: !self.enable_console,
            auth_token_ttl: self.auth_token_ttl.map(|seconds| match seconds {
                0 => TOKEN_TTL_OF_ETCD,
                _ => Duration::from_secs(seconds),
            }),
            auth_issuers: self.auth_issuers.clone().unwrap_or_default(),
            client_cert_user: self.client_cert_user.unwrap_or_default(),
            auth_token_audience: self.auth_token_audience.clone(),
            trusted_network: self
                .trusted_network
                .iter()
                .copied()
                .reduce(TrustedNetwork::or)
                .unwrap_or_default(),
            metrics_queue_names: self.metrics_queue_names,
            ..AccessOptions::default()
        }
    }

    pub(super) fn restrict(self, mut options: Options) -> Options {
        options.client_tls.allowed_common_names = self.client_cert_allowed_cn;
        if !self.enable_grpc_gateway {
            // etcd serves no gRPC on these, so without the gateway they must not expose data.
            let urls = &mut options.listen_client_http_urls;
            options.listen_metrics_urls.append(urls);
        }
        options
    }
}

fn warn_of_origin(origin: &str) {
    let host = origin.trim_end_matches('/').split_once("://");
    if origin == "*" {
        tracing::warn!("--cors is `*`: any web page can send requests; list origins instead");
    } else if host.is_none_or(|(_, host)| host.contains(['/', '*'])) {
        tracing::warn!(
            origin,
            "--cors: this origin matches no page; use scheme://host[:port]"
        );
    }
}
