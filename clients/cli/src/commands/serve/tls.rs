//! The TLS flags of `conclave serve`, named as in etcd.

use std::path::PathBuf;

use clap::Args;
use conclave_server::options::{PeerTls, TlsOptions};
use conclave_tls::{Protocol, Version};

/// TLS for clients and between members.
#[derive(Debug, Args)]
#[command(next_help_heading = "TLS")]
pub(crate) struct TlsArgs {
    /// Server certificate chain for client connections.
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key for --cert-file.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Require client certificates signed by these CAs.
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Require a client certificate; its common name is the username.
    #[arg(long)]
    client_cert_auth: bool,
    /// Revocation list for client certificates.
    #[arg(long, value_name = "FILE")]
    client_crl_file: Option<PathBuf>,
    /// Accept only clients whose certificate is valid for one of these hosts.
    #[arg(long, value_delimiter = ',', value_name = "HOSTS")]
    client_cert_allowed_hostname: Vec<String>,
    /// Certificate this server presents as a client; defaults to --cert-file.
    #[arg(long, value_name = "FILE")]
    client_cert_file: Option<PathBuf>,
    /// Private key for --client-cert-file.
    #[arg(long, value_name = "FILE")]
    client_key_file: Option<PathBuf>,
    /// Generate a certificate for client connections if none is given.
    #[arg(long)]
    auto_tls: bool,
    /// Peer TLS mode: off (plaintext), only (TLS), or both (during migration); defaults to the
    /// scheme of --listen-peer-urls.
    #[arg(long, value_name = "off|both|only")]
    peer_tls: Option<PeerTls>,
    /// Certificate for inbound and outbound peer connections.
    #[arg(long, value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file.
    #[arg(long, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// Require peer certificates signed by these CAs.
    #[arg(long, value_name = "FILE")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Require a certificate from peers.
    #[arg(long)]
    peer_client_cert_auth: bool,
    /// Revocation list for peer certificates.
    #[arg(long, value_name = "FILE")]
    peer_crl_file: Option<PathBuf>,
    /// Accept only members whose certificate has one of these common names.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    peer_cert_allowed_cn: Vec<String>,
    /// Accept only members whose certificate is valid for one of these hosts.
    #[arg(long, value_delimiter = ',', value_name = "HOSTS")]
    peer_cert_allowed_hostname: Vec<String>,
    /// Do not verify a peer's source address against its certificate.
    #[arg(long)]
    pub(super) peer_skip_client_san_verification: bool,
    /// Certificate for outbound peer connections; defaults to --peer-cert-file.
    #[arg(long, value_name = "FILE")]
    peer_client_cert_file: Option<PathBuf>,
    /// Private key for --peer-client-cert-file.
    #[arg(long, value_name = "FILE")]
    peer_client_key_file: Option<PathBuf>,
    /// Generate a peer certificate, and accept any from peers.
    #[arg(long)]
    peer_auto_tls: bool,
    /// Validity of generated certificates, in years.
    #[arg(long, default_value_t = 1, value_name = "YEARS", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(super) self_signed_cert_validity: u32,
    /// Minimum TLS version: TLS1.2 or TLS1.3.
    #[arg(long, default_value = "TLS1.2", value_name = "VERSION")]
    tls_min_version: Version,
    /// Maximum TLS version.
    #[arg(long, value_name = "VERSION")]
    tls_max_version: Option<Version>,
    /// TLS 1.2 cipher suites; defaults to all secure ones.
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
