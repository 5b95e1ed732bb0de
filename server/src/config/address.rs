//! Parses addresses in etcd's flag format: `http://host:port`, or `unix://path` for a Unix socket.
//! `https` and `unixs` select TLS.

use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
};

use axum::http::Uri;

use crate::config::error::OptionsError;

/// An address to listen on or to dial.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// A TCP address.
    Http(Url),
    /// A Unix socket at this path.
    Unix(PathBuf),
    /// A Unix socket at this path, with TLS.
    Unixs(PathBuf),
}

impl Address {
    /// Whether other hosts may reach a listener at this address.
    pub(crate) fn is_reachable(&self) -> bool {
        self.url().is_some_and(|it| !it.is_local())
    }

    /// Parses the value of a flag.
    pub(crate) fn parse(flag: &'static str, text: &str) -> Result<Self, OptionsError> {
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let of_file = match scheme.to_ascii_lowercase().as_str() {
            "unix" => Self::Unix,
            "unixs" => Self::Unixs,
            _ => return Url::parse(flag, text).map(Self::Http),
        };
        // As in etcd, `unix://host:port` means a file with that name.
        match rest.strip_prefix("//").unwrap_or(rest) {
            "" => Err(bad(flag, text, "missing path")),
            path => Ok(of_file(path.into())),
        }
    }

    /// The TCP address, if it is one.
    pub fn url(&self) -> Option<&Url> {
        match self {
            Self::Http(url) => Some(url),
            Self::Unix(_) | Self::Unixs(_) => None,
        }
    }

    /// Whether the address uses TLS.
    pub(crate) fn is_tls(&self) -> bool {
        match self {
            Self::Http(url) => url.is_tls,
            Self::Unix(_) => false,
            Self::Unixs(_) => true,
        }
    }

    /// The same address with TLS on or off.
    pub(crate) fn with_tls(self, is_tls: bool) -> Self {
        match self {
            Self::Http(url) => Self::Http(url.with_tls(is_tls)),
            Self::Unix(path) | Self::Unixs(path) if is_tls => Self::Unixs(path),
            Self::Unix(path) | Self::Unixs(path) => Self::Unix(path),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(url) => url.fmt(f),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Unixs(path) => write!(f, "unixs://{}", path.display()),
        }
    }
}

/// An `http://host:port` or `https://host:port` address. A peer address may also be a Unix socket,
/// whose host is `localhost`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    is_tls: bool,
    host: String,
    port: u16,
    /// Whether `host` is the path of a Unix socket.
    is_socket: bool,
}

impl Url {
    /// A loopback address.
    pub(crate) fn localhost(port: u16) -> Self {
        Self {
            is_tls: false,
            host: "localhost".to_owned(),
            port,
            is_socket: false,
        }
    }

    /// Parses a peer address.
    pub(crate) fn parse_peer(flag: &'static str, text: &str) -> Result<Self, OptionsError> {
        let address = Address::parse(flag, text)?;
        let is_tls = address.is_tls();
        Ok(match address {
            Address::Http(url) => url,
            Address::Unix(path) | Address::Unixs(path) => Self {
                is_tls,
                host: path.display().to_string(),
                port: 0,
                is_socket: true,
            },
        })
    }

    /// The path, if this is a Unix socket.
    pub(crate) fn socket(&self) -> Option<&Path> {
        self.is_socket.then(|| Path::new(&self.host))
    }

    /// Converts to a listen address.
    pub(crate) fn to_address(&self) -> Address {
        match self.socket() {
            Some(path) => Address::Unix(path.to_owned()).with_tls(self.is_tls),
            None => Address::Http(self.clone()),
        }
    }

    /// The form stored in the cluster configuration. It omits TLS, which is a local setting.
    pub(crate) fn recorded(&self) -> String {
        self.with_tls(false).to_string()
    }

    /// The host name or IP address; an IPv6 address has no brackets here.
    pub fn host(&self) -> &str {
        if self.is_socket {
            "localhost"
        } else {
            self.host.trim_start_matches('[').trim_end_matches(']')
        }
    }

    /// The port; 0 lets the system choose.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether the address uses TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// The same address with TLS on or off.
    pub(crate) fn with_tls(&self, is_tls: bool) -> Self {
        Self {
            is_tls,
            ..self.clone()
        }
    }

    /// Whether both have the same host and port.
    pub(crate) fn is_same_endpoint(&self, other: &Self) -> bool {
        self.with_tls(other.is_tls) == *other
    }

    /// Whether only this machine can reach it.
    fn is_local(&self) -> bool {
        let host = self.host();
        let is_loopback = |address: IpAddr| address.to_canonical().is_loopback();
        host == "localhost" || host.parse().is_ok_and(is_loopback)
    }

    /// Whether this is a wildcard address, which other machines cannot dial.
    pub fn is_wildcard(&self) -> bool {
        let address = self.host().parse();
        address.is_ok_and(|address: IpAddr| address.is_unspecified())
    }

    /// Parses the value of a flag.
    pub(crate) fn parse(flag: &'static str, text: &str) -> Result<Self, OptionsError> {
        let bad = |what| bad(flag, text, what);
        if text.contains(['"', '\'']) {
            return Err(bad("must not contain quotation marks"));
        }
        let (scheme, _) = text.split_once(':').unwrap_or_default();
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            _ => return Err(bad("must start with http:// or https://")),
        };
        let uri: Uri = text.parse().map_err(|_| bad("not a valid URL"))?;
        if !matches!(uri.path(), "" | "/") || uri.query().is_some() {
            return Err(bad("must end after the port"));
        }
        let authority = uri.authority().ok_or_else(|| bad("missing host"))?;
        if authority.host().is_empty() || authority.as_str().contains('@') {
            return Err(bad("must be http://host:port"));
        }
        let port = authority.port_u16().ok_or_else(|| bad("missing port"))?;
        Ok(Self {
            is_tls,
            host: authority.host().to_ascii_lowercase(),
            port,
            is_socket: false,
        })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_socket {
            return self.to_address().fmt(f);
        }
        let scheme = if self.is_tls { "https" } else { "http" };
        write!(f, "{scheme}://{}:{}", self.host, self.port)
    }
}

fn bad(flag: &'static str, url: &str, what: &'static str) -> OptionsError {
    OptionsError::BadUrl {
        flag,
        url: url.to_owned(),
        what,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, OptionsError> {
        Address::parse("listen-client-urls", text).map(|address| address.to_string())
    }

    #[test]
    fn urls_are_normalized_or_rejected() {
        let good = [
            ("http://[::1]:2379", "http://[::1]:2379"),
            ("http://10.0.0.1:0", "http://10.0.0.1:0"),
            ("HTTP://Host:1/", "http://host:1"),
            ("unix:///run/c.sock", "unix:///run/c.sock"),
            ("unix:/run/c.sock", "unix:///run/c.sock"),
            ("unix://localhost:2379", "unix://localhost:2379"),
            ("HTTPS://h:1", "https://h:1"),
            ("unixs:///run/c.sock", "unixs:///run/c.sock"),
        ];
        for (text, address) in good {
            assert_eq!(read(text).unwrap(), address);
        }
        for bad in [
            "",
            "h",
            "h:1",
            "http:h:1",
            "ftp://h:1",
            "http://h",
            "http://h:1/p",
            "http://h:1?q",
            "http://:1",
            "http://u@h:1",
            "http://h:99999",
            "\"http://h:1\"",
            "unix://",
        ] {
            assert!(
                matches!(read(bad), Err(OptionsError::BadUrl { .. })),
                "{bad}"
            );
        }
    }

    #[test]
    fn wildcard_addresses_are_recognized_in_every_form() {
        let is_wildcard = |url| Url::parse("x", url).unwrap().is_wildcard();
        for url in ["http://0.0.0.0:1", "http://[::]:1", "http://[0:0::0]:1"] {
            assert!(is_wildcard(url), "{url}");
        }
        assert!(!is_wildcard("http://10.0.0.0:1"));
    }
}
