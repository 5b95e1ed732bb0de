//! Per-port TLS settings, derived from etcd's flags.
//!
//! As in etcd, each port has its own files, and configuring a trusted CA makes client certificates
//! mandatory.

use std::{
    fmt, fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use conclave_tls::{
    Acceptor, Connector, Error, Pair, Protocol, Servers, Trust,
    issue::{self, Subject},
};

use crate::config::error::OptionsError;

/// The ALPN name of HTTP/2, which gRPC requires.
pub(crate) const HTTP_2: &str = "h2";
/// The ALPN name of the `peers` frame protocol.
pub(crate) const FRAMES: &str = "conclave-frames";
const DAYS_PER_YEAR: u32 = 365;
/// An auto-generated certificate is replaced at startup if it expires within this time. That
/// happens only at a start, so the margin allows for weeks without one.
const RENEWED_BEFORE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The TLS settings of one port, named after etcd's flags (prefixed with `peer-` for peers).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificate to present.
    pub cert_file: Option<PathBuf>,
    /// The private key for `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The certificate to present when dialing; by default `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// The private key for `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// The trusted CAs; by default the system's.
    pub trusted_ca_file: Option<PathBuf>,
    /// Certificate revocation lists.
    pub crl_file: Option<PathBuf>,
    /// Whether the other side must present a certificate. Implied by `trusted_ca_file`.
    pub client_cert_auth: bool,
    /// If not empty, the other side's certificate must be valid for one of these hosts.
    pub allowed_hostnames: Vec<String>,
    /// If not empty, the other side's certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// Whether to generate a self-signed certificate if none is given.
    pub auto_tls: bool,
}

/// The TLS mode of peer connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerTls {
    /// Plaintext only.
    Off,
    /// TLS with peers that support it, plaintext with the rest. Used to migrate between the two.
    Both,
    /// TLS only.
    Only,
}

impl FromStr for PeerTls {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "both" => Ok(Self::Both),
            "only" => Ok(Self::Only),
            _ => Err("must be off, both or only".to_owned()),
        }
    }
}

impl fmt::Display for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Both => "both",
            Self::Only => "only",
        })
    }
}

/// The validated TLS settings of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    own: Own,
    /// The certificate to present when dialing.
    pub(crate) dials_with: Option<Pair>,
    /// Requirements for the other side's certificate.
    pub(crate) trust: Trust,
    /// Whether incoming connections must present a certificate.
    pub(crate) demands: bool,
    /// Whether a client certificate's common name identifies a user.
    pub(crate) names_users: bool,
    protocol: Protocol,
    /// ALPN protocols.
    speaks: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Own {
    Files(Pair),
    /// A self-signed certificate in this subdirectory of the data directory.
    Made {
        folder: &'static str,
        hosts: Vec<String>,
        days: u32,
    },
}

/// The client port or the peer port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    Clients,
    Peers,
}

impl Port {
    pub(crate) const ALL: [Self; 2] = [Self::Clients, Self::Peers];

    /// The label used in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Clients => "clients",
            Self::Peers => "peers",
        }
    }

    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Clients => "",
            Self::Peers => "peer-",
        }
    }

    fn speaks(self) -> &'static [&'static str] {
        match self {
            Self::Clients => &[HTTP_2, "http/1.1"],
            Self::Peers => &[FRAMES, HTTP_2],
        }
    }

    /// The name used in flags and paths.
    fn side(self) -> &'static str {
        match self {
            Self::Clients => "client",
            Self::Peers => "peer",
        }
    }
}

impl TlsOptions {
    /// Validates the settings of a port that serves TLS for these hosts.
    pub(crate) fn check(
        &self,
        port: Port,
        hosts: Vec<String>,
        protocol: &Protocol,
        validity_years: u32,
    ) -> Result<Tls, OptionsError> {
        let prefix = port.prefix();
        let reject = |what: String| Err(OptionsError::TlsSettings { what });
        let (given, dials_with) = self.pairs(port)?;
        if !self.allowed_hostnames.is_empty() && !self.allowed_common_names.is_empty() {
            let side = port.side();
            return reject(format!(
                "--{side}-cert-allowed-cn and --{side}-cert-allowed-hostname are mutually exclusive"
            ));
        }
        let own = match given {
            Some(pair) => Own::Files(pair),
            None if self.auto_tls => Own::Made {
                folder: port.side(),
                hosts,
                days: validity_years.saturating_mul(DAYS_PER_YEAR),
            },
            None => {
                return reject(format!(
                    "https requires a certificate: set --{prefix}cert-file and --{prefix}key-file, \
                     or --{prefix}auto-tls; `conclave certs` generates certificates"
                ));
            }
        };
        self.check_enforceable(port)?;
        protocol
            .check()
            .map_err(|error| OptionsError::TlsSettings {
                what: error.to_string(),
            })?;
        Ok(Tls {
            dials_with: dials_with.or_else(|| match &own {
                Own::Files(pair) => Some(pair.clone()),
                Own::Made { .. } => None,
            }),
            own,
            trust: Trust {
                authorities: self.trusted_ca_file.clone(),
                revoked: self.crl_file.clone(),
                hosts: self.allowed_hostnames.clone(),
                common_names: self.allowed_common_names.clone(),
            },
            names_users: self.client_cert_auth,
            demands: self.demands(),
            protocol: protocol.clone(),
            speaks: port.speaks(),
        })
    }

    fn demands(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }

    /// The first flag that restricts who may connect, if one is set.
    fn restriction(&self, port: Port) -> Option<String> {
        let prefix = port.prefix();
        let side = port.side();
        let flags = [
            (self.client_cert_auth, prefix, "client-cert-auth"),
            (self.trusted_ca_file.is_some(), prefix, "trusted-ca-file"),
            (self.crl_file.is_some(), side, "-crl-file"),
            (
                !self.allowed_hostnames.is_empty(),
                side,
                "-cert-allowed-hostname",
            ),
            (
                !self.allowed_common_names.is_empty(),
                side,
                "-cert-allowed-cn",
            ),
        ];
        let (_, start, end) = flags.into_iter().find(|(is_set, ..)| *is_set)?;
        Some(format!("--{start}{end}"))
    }

    /// Fails if a restriction would have no effect or would lock out all members.
    fn check_enforceable(&self, port: Port) -> Result<(), OptionsError> {
        let Some(flag) = self.restriction(port) else {
            return Ok(());
        };
        let can_prove_itself = self.cert_file.is_some() || self.client_cert_file.is_some();
        let what = if port == Port::Peers && !can_prove_itself {
            format!(
                "{flag} cannot be enforced with --peer-auto-tls, whose certificates are \
                 self-signed: remove {flag} to encrypt without authentication, or set \
                 --peer-cert-file and --peer-key-file; `conclave certs` generates certificates"
            )
        } else if !self.demands() {
            let prefix = port.prefix();
            format!(
                "{flag} requires --{prefix}trusted-ca-file: without it, no certificate is required"
            )
        } else if self.trusted_ca_file.is_none() {
            let variable = format!(
                "CONCLAVE_{}TRUSTED_CA_FILE",
                port.prefix().replace("peer-", "PEER_")
            );
            format!(
                "{flag} would accept a certificate of any CA of this system: add {variable}=FILE"
            )
        } else {
            return Ok(());
        };
        Err(OptionsError::TlsSettings { what })
    }

    /// Validates a plaintext port. etcd's scripts often name certificates that they do not use.
    pub(crate) fn check_unused(&self, port: Port, is_etcd_style: bool) -> Result<(), OptionsError> {
        let side = port.side();
        let what = match self.restriction(port) {
            Some(flag) => format!(
                "{flag} cannot be enforced without TLS: use https in --listen-{side}-urls, or remove {flag}"
            ),
            None if is_etcd_style || !self.is_given() => return Ok(()),
            None => format!(
                "{side}s would get plaintext despite their TLS settings, since no {side} address uses https; \
                 remove those settings, or {}",
                match port {
                    Port::Clients => "write https in CONCLAVE_LISTEN_CLIENT_URLS",
                    Port::Peers => "add CONCLAVE_PEER_TLS=off until you turn it on",
                }
            ),
        };
        Err(OptionsError::TlsSettings { what })
    }

    /// The key pairs for accepting and for dialing.
    pub(crate) fn pairs(&self, port: Port) -> Result<(Option<Pair>, Option<Pair>), OptionsError> {
        let prefix = port.prefix();
        let accepting = pair(prefix, &self.cert_file, &self.key_file)?;
        let (cert, key) = (&self.client_cert_file, &self.client_key_file);
        let dialling = pair(&format!("{prefix}client-"), cert, key)?;
        Ok((accepting, dialling))
    }

    /// Whether any option is set.
    pub(crate) fn is_given(&self) -> bool {
        *self != Self::default()
    }
}

fn pair(
    prefix: &str,
    cert: &Option<PathBuf>,
    key: &Option<PathBuf>,
) -> Result<Option<Pair>, OptionsError> {
    match (cert.clone(), key.clone()) {
        (Some(cert), Some(key)) => Ok(Some(Pair { cert, key })),
        (None, None) => Ok(None),
        _ => Err(OptionsError::TlsSettings {
            what: format!("--{prefix}cert-file and --{prefix}key-file must be set together"),
        }),
    }
}

impl Tls {
    /// Whether only some of a CA's certificates are accepted.
    pub(crate) fn has_allowed_names(&self) -> bool {
        !self.trust.hosts.is_empty() || !self.trust.common_names.is_empty()
    }

    /// Loads the configured files, so that startup fails before it changes anything. Only a port
    /// that `dials` needs the system's CAs.
    pub(crate) fn check_files(&self, dials: bool) -> Result<(), Error> {
        match &self.own {
            Own::Files(pair)
                if !dials && self.trust.authorities.is_none() && self.trust.revoked.is_none() =>
            {
                self.accept_with(pair.clone()).map(drop)
            }
            Own::Files(pair) => {
                self.accept_with(pair.clone())?;
                self.connector().map(drop)
            }
            // The acceptor needs the certificate, which is only generated in the data directory.
            Own::Made { .. } if self.demands && self.trust.authorities.is_some() => {
                let servers = Servers::Trusted(self.trust.clone());
                Connector::new(None, servers, self.protocol.clone()).map(drop)
            }
            Own::Made { .. } => Ok(()),
        }
    }

    /// Builds the acceptor. Generates a certificate in the data directory if none was given.
    pub(crate) fn acceptor(&self, data_dir: &Path) -> Result<Acceptor, Error> {
        let pair = self.pair(data_dir);
        match &self.own {
            Own::Files(_) => {}
            Own::Made { hosts, days, .. } => make(&pair, hosts, *days)?,
        }
        self.accept_with(pair)
    }

    /// The key pair to present.
    pub(crate) fn pair(&self, data_dir: &Path) -> Pair {
        match &self.own {
            Own::Files(pair) => pair.clone(),
            // The same location as in etcd.
            Own::Made { folder, .. } => {
                let folder = data_dir.join("fixtures").join(folder);
                Pair {
                    cert: folder.join("cert.pem"),
                    key: folder.join("key.pem"),
                }
            }
        }
    }

    fn accept_with(&self, pair: Pair) -> Result<Acceptor, Error> {
        let clients = self.demands.then(|| self.trust.clone());
        Acceptor::new(pair, clients, self.protocol.clone(), self.speaks)
    }

    /// Builds the connector. As in etcd, members with auto-generated certificates accept any peer.
    pub(crate) fn connector(&self) -> Result<Connector, Error> {
        let servers = match self.own {
            Own::Files(_) => Servers::Trusted(self.trust.clone()),
            Own::Made { .. } => Servers::Any,
        };
        Connector::new(self.dials_with.clone(), servers, self.protocol.clone())
    }
}

/// Generates a self-signed certificate, unless a usable one exists that does not expire soon.
fn make(pair: &Pair, hosts: &[String], days: u32) -> Result<(), Error> {
    let soon = SystemTime::now() + RENEWED_BEFORE;
    let soon = soon.duration_since(UNIX_EPOCH).unwrap_or_default();
    if pair
        .ends_at()
        .is_some_and(|ends_at| ends_at > soon.as_secs().cast_signed())
        && pair.check().is_ok()
    {
        return Ok(());
    }
    let folder = pair.cert.parent().unwrap_or_else(|| Path::new(""));
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)
        .map_err(|cause| Error::Read {
            path: folder.to_owned(),
            cause,
        })?;
    let subject = Subject {
        name: "conclave",
        hosts,
        days,
    };
    issue::self_signed(&subject, pair)?;
    tracing::info!(cert = %pair.cert.display(), ?hosts, "generated a TLS certificate");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(options: &TlsOptions) -> Result<Tls, String> {
        let checked = options.check(Port::Peers, Vec::new(), &Protocol::default(), 1);
        checked.map_err(|error| error.to_string())
    }

    #[test]
    fn errors_name_the_invalid_tls_flag() {
        let file = |name: &str| Some(PathBuf::from(name));
        let whole = TlsOptions {
            cert_file: file("c"),
            key_file: file("k"),
            ..TlsOptions::default()
        };
        assert!(!check(&whole).unwrap().demands);
        let half = TlsOptions {
            key_file: None,
            ..whole.clone()
        };
        assert!(check(&half).unwrap_err().contains("--peer-key-file"));
        let half = TlsOptions {
            client_key_file: file("k"),
            ..whole.clone()
        };
        assert!(
            check(&half)
                .unwrap_err()
                .contains("--peer-client-cert-file")
        );
        let nothing = check(&TlsOptions::default()).unwrap_err();
        assert!(nothing.contains("--peer-auto-tls"));
        let both = TlsOptions {
            allowed_hostnames: vec!["a".to_owned()],
            allowed_common_names: vec!["b".to_owned()],
            ..whole.clone()
        };
        assert!(check(&both).unwrap_err().contains("mutually exclusive"));
        let with_authorities = TlsOptions {
            trusted_ca_file: file("ca"),
            ..whole
        };
        assert!(check(&with_authorities).unwrap().demands);
    }
}
