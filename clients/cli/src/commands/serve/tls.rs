//! The flags of `conclave serve` for TLS, with etcd's names.

use std::path::PathBuf;

use clap::Args;
use conclave_server::options::{PeerTls, TlsOptions};
use conclave_tls::{Protocol, Version};

/// TLS for clients and between members.
#[derive(Debug, Args)]
#[command(next_help_heading = "TLS")]
pub(crate) struct TlsArgs {
    /// The certificate for clients, with those that lead to its authority.
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Its key.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Accept only clients with a certificate of these authorities.
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Accept only clients with a certificate; its common name is the user.
    #[arg(long)]
    client_cert_auth: bool,
    /// Revoked certificates of clients.
    #[arg(long, value_name = "FILE")]
    client_crl_file: Option<PathBuf>,
    /// Accept only clients whose certificate is valid for one of these hosts.
    #[arg(long, value_delimiter = ',', value_name = "HOSTS")]
    client_cert_allowed_hostname: Vec<String>,
    /// What this server presents when it is a client; by default --cert-file.
    #[arg(long, value_name = "FILE")]
    client_cert_file: Option<PathBuf>,
    /// Its key.
    #[arg(long, value_name = "FILE")]
    client_key_file: Option<PathBuf>,
    /// Make a certificate for clients if none is given.
    #[arg(long)]
    auto_tls: bool,
    /// How members talk to each other: off (plain text), only (TLS), or both while a cluster
    /// changes over; by default as --listen-peer-urls begin.
    #[arg(long, value_name = "off|both|only")]
    peer_tls: Option<PeerTls>,
    /// The certificate for other members, presented when dialling, too.
    #[arg(long, value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,
    /// Its key.
    #[arg(long, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// Accept only members with a certificate of these authorities.
    #[arg(long, value_name = "FILE")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Accept only members with a certificate.
    #[arg(long)]
    peer_client_cert_auth: bool,
    /// Revoked certificates of members.
    #[arg(long, value_name = "FILE")]
    peer_crl_file: Option<PathBuf>,
    /// Accept only members whose certificate has one of these common names.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    peer_cert_allowed_cn: Vec<String>,
    /// Accept only members whose certificate is valid for one of these hosts.
    #[arg(long, value_delimiter = ',', value_name = "HOSTS")]
    peer_cert_allowed_hostname: Vec<String>,
    /// Accept a member whose certificate does not name the address that it connects from.
    #[arg(long)]
    pub(super) peer_skip_client_san_verification: bool,
    /// What this member presents when it dials; by default --peer-cert-file.
    #[arg(long, value_name = "FILE")]
    peer_client_cert_file: Option<PathBuf>,
    /// Its key.
    #[arg(long, value_name = "FILE")]
    peer_client_key_file: Option<PathBuf>,
    /// Make a certificate for other members, and accept any of theirs.
    #[arg(long)]
    peer_auto_tls: bool,
    /// How long certificates are valid that this server makes, in years.
    #[arg(long, default_value_t = 1, value_name = "YEARS", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(super) self_signed_cert_validity: u32,
    /// The oldest version of TLS: TLS1.2 or TLS1.3.
    #[arg(long, default_value = "TLS1.2", value_name = "VERSION")]
    tls_min_version: Version,
    /// The newest version of TLS.
    #[arg(long, value_name = "VERSION")]
    tls_max_version: Option<Version>,
    /// Suites of TLS 1.2; by default all that are safe.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    cipher_suites: Vec<String>,
}

impl TlsArgs {
    pub(super) fn for_clients(&self) -> TlsOptions {
        TlsOptions {
            cert_file: self.cert_file.clone(),
            key_file: self.key_file.clone(),
            client_cert_file: self.client_cert_file.clone(),
            client_key_file: self.client_key_file.clone(),
            trusted_ca_file: self.trusted_ca_file.clone(),
            crl_file: self.client_crl_file.clone(),
            client_cert_auth: self.client_cert_auth,
            allowed_hostnames: self.client_cert_allowed_hostname.clone(),
            allowed_common_names: Vec::new(),
            auto_tls: self.auto_tls,
        }
    }

    pub(super) fn for_peers(&self) -> TlsOptions {
        TlsOptions {
            cert_file: self.peer_cert_file.clone(),
            key_file: self.peer_key_file.clone(),
            client_cert_file: self.peer_client_cert_file.clone(),
            client_key_file: self.peer_client_key_file.clone(),
            trusted_ca_file: self.peer_trusted_ca_file.clone(),
            crl_file: self.peer_crl_file.clone(),
            client_cert_auth: self.peer_client_cert_auth,
            allowed_hostnames: self.peer_cert_allowed_hostname.clone(),
            allowed_common_names: self.peer_cert_allowed_cn.clone(),
            auto_tls: self.peer_auto_tls,
        }
    }

    pub(super) fn peer_mode(&self) -> Option<PeerTls> {
        self.peer_tls
    }

    pub(super) fn protocol(&self) -> Protocol {
        Protocol {
            min: self.tls_min_version,
            max: self.tls_max_version,
            suites: self.cipher_suites.clone(),
        }
    }
}
