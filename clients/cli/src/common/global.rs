//! Flags shared by all client commands.

use std::{ffi::OsString, time::Duration};

use clap::{Args, builder::OsStringValueParser};

use crate::common::{duration, flags, namespace, output::Format};

/// The endpoint used if neither a flag nor the environment sets one.
pub(crate) const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// What every client command takes.
#[derive(Clone, Debug, Args)]
pub(crate) struct Global {
    /// Cluster endpoints, as host:port; one is enough, several allow failover.
    #[arg(
        long,
        global = true,
        env = "CONCLAVE_ENDPOINTS",
        value_delimiter = ',',
        default_value = DEFAULT_ENDPOINT,
        value_name = "A,B,C"
    )]
    pub(crate) endpoints: Vec<String>,
    #[command(flatten)]
    pub(crate) access: Access,
    /// Prefix for all keys, and for the names of locks, elections, counters and barriers, such as `staging/`.
    #[arg(long, global = true, env = namespace::VARIABLE, value_name = "PREFIX", value_parser = namespace::parse, hide_short_help = true, hide_env_values = true)]
    pub(crate) namespace: Option<String>,
    /// Output format.
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub(crate) output: Format,
    /// Command timeout. Does not apply to blocking commands: lock, elect, counter, barrier,
    /// queue, watches and keep-alive.
    #[arg(long, global = true, value_parser = duration::parse, value_name = "TIME", hide_short_help = true)]
    pub(crate) command_timeout: Option<Duration>,
}

/// What servers may ask for: certificates, and a user. An empty variable counts as not set.
#[derive(Clone, Debug, Args)]
pub(crate) struct Access {
    /// CA bundle for verifying https servers; defaults to the system CAs.
    #[arg(long, global = true, env = "CONCLAVE_CACERT", value_name = "FILE", value_parser = OsStringValueParser::new(), hide_short_help = true, hide_env_values = true)]
    pub(crate) cacert: Option<OsString>,
    /// Client certificate for https.
    #[arg(long = "cert", global = true, env = "CONCLAVE_CERT", value_name = "FILE", value_parser = OsStringValueParser::new(), hide_short_help = true, hide_env_values = true)]
    pub(crate) client_cert: Option<OsString>,
    /// Client private key.
    #[arg(long = "key", global = true, env = "CONCLAVE_KEY", value_name = "FILE", value_parser = OsStringValueParser::new(), hide_short_help = true, hide_env_values = true)]
    pub(crate) client_key: Option<OsString>,
    /// Skip server certificate verification (insecure).
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) insecure_skip_tls_verify: bool,
    /// Set to false to use TLS for all endpoints, as in etcdctl.
    #[arg(long, global = true, require_equals = true, num_args = 0..=1, default_missing_value = "true", value_parser = flags::switch, hide = true)]
    pub(crate) insecure_transport: Option<bool>,
    /// User to authenticate as: NAME or NAME:PASSWORD.
    #[arg(
        long = "user",
        global = true,
        env = "CONCLAVE_USER",
        value_name = "NAME",
        hide_short_help = true,
        hide_env_values = true
    )]
    pub(crate) login: Option<String>,
    /// Password; prompted for if omitted.
    #[arg(
        long = "password",
        global = true,
        env = "CONCLAVE_PASSWORD",
        value_name = "PASSWORD",
        hide_short_help = true,
        hide_env_values = true
    )]
    pub(crate) login_password: Option<String>,
    /// Authenticate with a JWT instead of a user.
    #[arg(
        long,
        global = true,
        env = "CONCLAVE_AUTH_JWT_TOKEN",
        value_name = "TOKEN",
        hide_short_help = true,
        hide_env_values = true
    )]
    pub(crate) auth_jwt_token: Option<String>,
    /// Authenticate with the JWT in this file, which is read again when the token expires.
    #[arg(long, global = true, env = "CONCLAVE_AUTH_JWT_TOKEN_FILE", value_name = "FILE", value_parser = OsStringValueParser::new(), hide_short_help = true, hide_env_values = true)]
    pub(crate) auth_jwt_token_file: Option<OsString>,
}

impl Access {
    /// The flags that name a file, with their values.
    pub(crate) fn files(&self) -> [(&'static str, Option<&OsString>); 4] {
        [
            ("cacert", self.cacert.as_ref()),
            ("cert", self.client_cert.as_ref()),
            ("key", self.client_key.as_ref()),
            ("auth-jwt-token-file", self.auth_jwt_token_file.as_ref()),
        ]
    }
}
