//! The client side of TLS connections.

use std::{io, sync::Arc};

use rustls::{
    ClientConfig, ConfigBuilder, WantsVerifier,
    client::{Resumption, danger::ServerCertVerifier},
    pki_types::ServerName,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{
    Error, Pair, Protocol, Stream, Trust,
    certificate::Usage,
    pem,
    reloading::Reloading,
    trust::{AcceptAnyServer, LoadedTrust, Recheck},
};

/// Performs client-side handshakes.
#[derive(Debug)]
pub struct Connector {
    builder: ConfigBuilder<ClientConfig, WantsVerifier>,
    own: Option<Reloading<CertifiedKey>>,
    /// `None` if any server is accepted.
    servers: Option<Arc<LoadedTrust>>,
}

/// Which servers a client accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Servers {
    /// Servers with a certificate for the dialed host from a trusted CA.
    Trusted(Trust),
    /// Any server. The connection is encrypted, but the peer is not authenticated.
    Any,
}

impl Connector {
    /// Creates a connector that presents `pair` to servers that request a certificate.
    ///
    /// # Errors
    /// If a file cannot be read or used, or the settings are invalid.
    pub fn new(pair: Option<Pair>, servers: Servers, protocol: Protocol) -> Result<Self, Error> {
        let builder = ClientConfig::builder_with_provider(protocol.provider()?)
            .with_protocol_versions(&protocol.versions())
            .map_err(|error| Error::Settings(error.to_string()))?;
        let servers = match servers {
            Servers::Trusted(trust) => Some(Arc::new(LoadedTrust::new(trust)?)),
            Servers::Any => None,
        };
        let own = pair.map(pem::watch).transpose()?;
        Ok(Self {
            builder,
            own,
            servers,
        })
    }

    /// Accepts a trusted certificate whatever host it names, as PostgreSQL's `verify-ca` does.
    #[must_use]
    pub fn for_any_host(mut self) -> Self {
        // No connection shares it yet.
        if let Some(trust) = self.servers.as_mut().and_then(Arc::get_mut) {
            trust.checks_host = false;
        }
        self
    }

    /// The settings with the current file contents, for a library that performs its own handshakes.
    pub fn config(&self) -> ClientConfig {
        let builder = self.builder.clone();
        let algorithms = builder.crypto_provider().signature_verification_algorithms;
        let verifier: Arc<dyn ServerCertVerifier> = match &self.servers {
            Some(trust) => trust.verifier(algorithms),
            None => Arc::new(AcceptAnyServer(algorithms)),
        };
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &self.own {
            Some(own) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.get())))
            }
            None => builder.with_no_client_auth(),
        };
        // A resumed session skips verification, and would outlive the server's certificate.
        config.resumption = Resumption::disabled();
        config
    }

    /// Performs a handshake with `host`, a name or IP address. `speaks` is the ALPN protocol.
    ///
    /// # Errors
    /// The error says why the server's certificate was rejected, or what the server rejected.
    pub async fn connect(&self, host: &str, stream: TcpStream, speaks: &str) -> io::Result<Stream> {
        let host = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let provider = self.builder.crypto_provider();
        let algorithms = provider.signature_verification_algorithms;
        let recheck = |trust| Recheck::new(trust, algorithms, Usage::Server);
        let recheck = self.servers.as_ref().map(recheck);
        let mut config = self.config();
        config.alpn_protocols = vec![speaks.as_bytes().to_vec()];
        let connecting = TlsConnector::from(Arc::new(config)).connect(host, stream);
        Ok(Stream::encrypted(connecting.await?.into(), recheck))
    }
}
