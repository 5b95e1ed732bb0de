//! The options for who may reach the server, and what it shows to them.

use std::{fmt, str::FromStr, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};

use crate::config::{exposure::TrustedNetwork, issuers::AuthIssuers};

/// Which pages, hosts and credentials a server accepts, and what it serves besides gRPC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessOptions {
    /// Origins of web pages that may send requests, as `scheme://host[:port]`. `*` allows every
    /// origin, except on connections with a client certificate.
    pub cors: Vec<String>,
    /// Allowed `Host` headers of plaintext HTTP requests. Empty or `*` allows all.
    pub host_whitelist: Vec<String>,
    /// Do not serve the APIs over HTTP and JSON, nor the web console, which needs them.
    pub disable_grpc_gateway: bool,
    /// Do not serve the web console.
    pub disable_console: bool,
    /// Reject a simple token that has not been used at this member for this long.
    pub auth_token_ttl: Option<Duration>,
    /// The audience that a token of `--auth-token=jwt` must have, if it has any.
    pub auth_token_audience: Option<String>,
    /// The ports that need no protection.
    pub trusted_network: TrustedNetwork,
    /// The ports that need none either, since the start is in etcd's style and their addresses are the
    /// operator's choice.
    pub chosen: TrustedNetwork,
    /// The password of root, if the server's own login is that.
    pub root_password: Option<RootPassword>,
    /// Whether a cluster that this server founds enables authentication, with that password.
    pub creates_root: bool,
    /// The OpenID Connect issuers whose tokens log users in.
    pub auth_issuers: AuthIssuers,
    /// Which name in a client certificate is the user.
    pub client_cert_user: ClientCertUser,
    /// Whether `/metrics`, which is unauthenticated, shows queue names.
    pub metrics_queue_names: QueueNames,
}

/// The password that a member's settings give to root.
#[derive(Clone, PartialEq, Eq)]
pub struct RootPassword(pub String);

impl RootPassword {
    pub(crate) const TOKEN_PREFIX: &str = "root-password:";

    /// The token with which a caller shows that it knows the password, while there are no users.
    pub fn token(&self) -> String {
        format!("{}{}", Self::TOKEN_PREFIX, URL_SAFE_NO_PAD.encode(&self.0))
    }
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RootPassword").finish_non_exhaustive()
    }
}

/// Which name in a client certificate is the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientCertUser {
    /// The common name, but none for a certificate with a `spiffe://` URI.
    #[default]
    Unset,
    /// Always the common name, as in etcd.
    CommonName,
    /// The `spiffe://` URI, and the common name only without one. The user of such a URI must exist
    /// and have no password.
    Spiffe,
}

impl FromStr for ClientCertUser {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "common-name" => Ok(Self::CommonName),
            "spiffe" => Ok(Self::Spiffe),
            _ => Err("must be common-name or spiffe".to_owned()),
        }
    }
}

/// When metrics show queue names. Otherwise the queues are aggregated into one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueNames {
    /// While authentication is disabled.
    #[default]
    Auto,
    /// Even while authentication is enabled.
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
            _ => Err("must be auto, always or never".to_owned()),
        }
    }
}
