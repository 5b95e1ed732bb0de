//! The flags that every client command takes.

use std::{ffi::OsString, time::Duration};

use clap::{Args, builder::OsStringValueParser};

use crate::common::{duration, flags, output::Format};

/// The server address if neither a flag nor the environment gives one.
pub(crate) const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// What every client command takes.
#[derive(Clone, Debug, Args)]
pub(crate) struct Global {
    /// Servers of the cluster, as host:port; one is enough, several survive
    /// the loss of some.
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
    /// How to print results.
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub(crate) output: Format,
    /// Give up after this time. Not for commands that can wait: lock, elect, counter, queue,
    /// watches and keep-alive.
    #[arg(long, global = true, value_parser = duration::parse, value_name = "TIME", hide_short_help = true)]
    pub(crate) command_timeout: Option<Duration>,
}

/// What servers may ask for: certificates, and a user. An empty variable counts as not set.
#[derive(Clone, Debug, Args)]
pub(crate) struct Access {
    /// For https: the authorities of the servers; by default those of the system.
    #[arg(long, global = true, env = "CONCLAVE_CACERT", value_name = "FILE", value_parser = OsStringValueParser::new(), hide_short_help = true, hide_env_values = true)]
    pub(crate) cacert: Option<OsString>,
    /// For https: the certificate that this client presents.
    #[arg(long = "cert", global = true, env = "CONCLAVE_CERT", value_name = "FILE", value_parser = OsStringValueParser::new(), hide_short_help = true, hide_env_values = true)]
    pub(crate) client_cert: Option<OsString>,
    /// Its key.
    #[arg(long = "key", global = true, env = "CONCLAVE_KEY", value_name = "FILE", value_parser = OsStringValueParser::new(), hide_short_help = true, hide_env_values = true)]
    pub(crate) client_key: Option<OsString>,
    /// For https: accept every server, which is not safe.
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) insecure_skip_tls_verify: bool,
    /// With false: use TLS for all endpoints, as in etcdctl.
    #[arg(long, global = true, require_equals = true, num_args = 0..=1, default_missing_value = "true", value_parser = flags::switch, hide = true)]
    pub(crate) insecure_transport: Option<bool>,
    /// The user, if the cluster asks for one: NAME or NAME:PASSWORD.
    #[arg(
        long = "user",
        global = true,
        env = "CONCLAVE_USER",
        value_name = "NAME",
        hide_short_help = true,
        hide_env_values = true
    )]
    pub(crate) login: Option<String>,
    /// Its password; by default it is asked for.
    #[arg(
        long = "password",
        global = true,
        env = "CONCLAVE_PASSWORD",
        value_name = "PASSWORD",
        hide_short_help = true,
        hide_env_values = true
    )]
    pub(crate) login_password: Option<String>,
    /// In place of a user: a JWT that the cluster accepts.
    #[arg(
        long,
        global = true,
        env = "CONCLAVE_AUTH_JWT_TOKEN",
        value_name = "TOKEN",
        hide_short_help = true,
        hide_env_values = true
    )]
    pub(crate) auth_jwt_token: Option<String>,
}
