//! Options that are not fields of [`Options`](super::Options), which programs build with a literal.

use std::{str::FromStr, time::Duration};

/// Further options of a server, for [`Server::start_with`](crate::Server::start_with). Begin with
/// [`ExtraOptions::default`] and set fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtraOptions {
    /// Origins of web pages that may send requests, as `scheme://host[:port]`. `*` allows every
    /// origin, except on connections with a client certificate.
    pub cors: Vec<String>,
    /// Hosts that HTTP requests without TLS may name in their `Host` header. All, if the list is
    /// empty or contains `*`.
    pub host_whitelist: Vec<String>,
    /// Do not serve the etcd API over HTTP and JSON.
    pub disable_grpc_gateway: bool,
    /// Reject a simple login token that was not used at this member for this long.
    pub auth_token_ttl: Option<Duration>,
    /// Whether `/metrics`, which needs no login, shows the names of queues.
    pub metrics_queue_names: QueueNames,
    /// Accept a peer whose certificate does not name the address that it connects from.
    pub peer_skip_client_san_verification: bool,
}

/// When metrics show the names of queues. Without names, the queues are reported as one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueueNames {
    /// While authentication is disabled.
    #[default]
    Auto,
    /// Also while authentication is enabled.
    Always,
    /// Never.
    Never,
}

impl FromStr for QueueNames {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "always" => Ok(Self::Always),
            "never" => Ok(Self::Never),
            _ => Err("it must be auto, always or never".to_owned()),
        }
    }
}
