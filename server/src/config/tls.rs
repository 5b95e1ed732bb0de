//! TLS of a port: etcd's flags, and what follows from them.
//!
//! As in etcd, each port has its own files. Clients must present a certificate as soon as the
//! server has a list of authorities for it.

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

/// HTTP/2, which gRPC needs.
pub(crate) const HTTP_2: &str = "h2";
/// The frames of `peers`.
pub(crate) const FRAMES: &str = "conclave-frames";
const DAYS_PER_YEAR: u32 = 365;
/// A certificate that a server has made for itself is replaced at a start if it ends before.
const RENEWED_BEFORE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The TLS settings of one port, with the names of etcd's flags. Those for the port of other members
/// begin with `peer-`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificate that is presented.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// The certificate that is presented when this side dials; by default `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// Its key.
    pub client_key_file: Option<PathBuf>,
    /// The authorities whose certificates are accepted; by default those of the system.
    pub trusted_ca_file: Option<PathBuf>,
    /// Lists of revoked certificates.
    pub crl_file: Option<PathBuf>,
    /// Whether the other side must present a certificate. It must, too, if there is a
    /// `trusted_ca_file`.
    pub client_cert_auth: bool,
    /// If there are any, the other side's certificate must be valid for one of these hosts.
    pub allowed_hostnames: Vec<String>,
    /// If there are any, it must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// Whether the server makes a certificate for itself if it is given none.
    pub auto_tls: bool,
}

/// How members talk to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerTls {
    /// In plain text.
    Off,
    /// Over TLS with the members that speak it, and in plain text with the others. For the time in
    /// which a cluster changes from one to the other.
    Both,
    /// Over TLS.
    Only,
}

impl FromStr for PeerTls {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "both" => Ok(Self::Both),
            "only" => Ok(Self::Only),
            _ => Err("it must be off, both or only".to_owned()),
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

/// The TLS settings of a port that speaks it, checked and completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    own: Own,
    /// What this side presents when it dials.
    pub(crate) dials_with: Option<Pair>,
    /// What the certificates of the other side must fulfil.
    pub(crate) trust: Trust,
    /// Whether the other side must present a certificate when it dials.
    pub(crate) demands: bool,
    /// Whether the common name in the certificate of a client is that of a user.
    pub(crate) names_users: bool,
    protocol: Protocol,
    /// What is spoken over the connections, by the names that TLS has for it.
    speaks: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Own {
    Files(Pair),
    /// A certificate that the server makes, in this folder of its data directory.
    Made {
        folder: &'static str,
        hosts: Vec<String>,
        days: u32,
    },
}

/// Which port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    Clients,
    Peers,
}

impl Port {
    pub(crate) const ALL: [Self; 2] = [Self::Clients, Self::Peers];

    /// Its name in metrics.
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

    /// Its name in flags and paths.
    fn side(self) -> &'static str {
        match self {
            Self::Clients => "client",
            Self::Peers => "peer",
        }
    }
}

impl TlsOptions {
    /// Checks the settings of a port that speaks TLS at these hosts.
    pub(crate) fn check(
        &self,
        port: Port,
        hosts: Vec<String>,
        protocol: &Protocol,
        validity_years: u32,
    ) -> Result<Tls, OptionsError> {
        let prefix = port.prefix();
        let refused = |what: String| Err(OptionsError::TlsSettings { what });
        let (given, dials_with) = self.pairs(port)?;
        if !self.allowed_hostnames.is_empty() && !self.allowed_common_names.is_empty() {
            let side = port.side();
            return refused(format!(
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
                return refused(format!(
                    "https needs a certificate: give --{prefix}cert-file and --{prefix}key-file, \
                     or --{prefix}auto-tls; `conclave certs` makes some"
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
        let (prefix, side) = (port.prefix(), port.side());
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

    /// Fails if a restriction would keep out nobody, or all members.
    fn check_enforceable(&self, port: Port) -> Result<(), OptionsError> {
        let Some(flag) = self.restriction(port) else {
            return Ok(());
        };
        let can_prove_itself = self.cert_file.is_some() || self.client_cert_file.is_some();
        let what = if port == Port::Peers && !can_prove_itself {
            format!(
                "{flag} cannot be enforced with --peer-auto-tls, whose certificates no CA has \
                 signed: remove {flag} to encrypt without authentication, or give \
                 --peer-cert-file and --peer-key-file; `conclave certs` makes some"
            )
        } else if !self.demands() {
            let prefix = port.prefix();
            format!(
                "{flag} needs --{prefix}trusted-ca-file: without it, no certificate is required"
            )
        } else {
            return Ok(());
        };
        Err(OptionsError::TlsSettings { what })
    }

    /// Checks the settings of a port without TLS: unused certificates are harmless, but an ignored
    /// restriction is not.
    pub(crate) fn check_unused(&self, port: Port) -> Result<(), OptionsError> {
        let Some(flag) = self.restriction(port) else {
            return Ok(());
        };
        let what = format!(
            "{flag} cannot be enforced without TLS: use https in --listen-{}-urls, or remove {flag}",
            port.side()
        );
        Err(OptionsError::TlsSettings { what })
    }

    /// What is presented when accepting, and when dialling.
    pub(crate) fn pairs(&self, port: Port) -> Result<(Option<Pair>, Option<Pair>), OptionsError> {
        let prefix = port.prefix();
        let accepting = pair(prefix, &self.cert_file, &self.key_file)?;
        let (cert, key) = (&self.client_cert_file, &self.client_key_file);
        let dialling = pair(&format!("{prefix}client-"), cert, key)?;
        Ok((accepting, dialling))
    }

    /// Whether anything here is set.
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
            what: format!("--{prefix}cert-file and --{prefix}key-file must both be given"),
        }),
    }
}

impl Tls {
    /// Whether only some of a CA's certificates are accepted.
    pub(crate) fn has_allowed_names(&self) -> bool {
        !self.trust.hosts.is_empty() || !self.trust.common_names.is_empty()
    }

    /// Reads the files that were given, so that a start fails before it changes anything.
    pub(crate) fn check_files(&self) -> Result<(), Error> {
        match &self.own {
            Own::Files(pair) => {
                self.accept_with(pair.clone())?;
                self.connector().map(drop)
            }
            Own::Made { .. } => Ok(()),
        }
    }

    /// What accepts connections. Makes a certificate in the data directory if none was given.
    pub(crate) fn acceptor(&self, data_dir: &Path) -> Result<Acceptor, Error> {
        let pair = self.pair(data_dir);
        match &self.own {
            Own::Files(_) => {}
            Own::Made { hosts, days, .. } => make(&pair, hosts, *days)?,
        }
        self.accept_with(pair)
    }

    /// What this side presents.
    pub(crate) fn pair(&self, data_dir: &Path) -> Pair {
        match &self.own {
            Own::Files(pair) => pair.clone(),
            // etcd's place for it.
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

    /// What dials others. As in etcd, members that make their own certificates accept any.
    pub(crate) fn connector(&self) -> Result<Connector, Error> {
        let servers = match self.own {
            Own::Files(_) => Servers::Trusted(self.trust.clone()),
            Own::Made { .. } => Servers::Any,
        };
        Connector::new(self.dials_with.clone(), servers, self.protocol.clone())
    }
}

/// Makes a certificate for this server itself, unless there is a usable one that lasts.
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
    tracing::info!(cert = %pair.cert.display(), ?hosts, "made a certificate for TLS");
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
    fn each_mistake_in_tls_settings_is_named() {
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
