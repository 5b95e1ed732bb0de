//! The server side of TLS connections.

use std::{io, sync::Arc};

use rustls::{
    ConfigBuilder, ServerConfig, WantsVerifier,
    server::NoServerSessionStorage,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::{
    Error, Pair, Protocol, Stream, Trust,
    certificate::Usage,
    pem,
    reloading::Reloading,
    trust::{LoadedTrust, Recheck},
};

/// The first byte of every TLS connection. No HTTP request starts with it.
const HANDSHAKE: u8 = 0x16;

/// Performs server-side handshakes.
#[derive(Debug)]
pub struct Acceptor {
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    own: Reloading<CertifiedKey>,
    clients: Option<Arc<LoadedTrust>>,
    protocols: Vec<Vec<u8>>,
}

impl Acceptor {
    /// Creates an acceptor that presents `pair`. With `clients`, every client must present a
    /// certificate that it trusts. `protocols` are the ALPN names, in order of preference.
    ///
    /// # Errors
    /// If a file cannot be read or used, or the settings are invalid.
    pub fn new(
        pair: Pair,
        clients: Option<Trust>,
        protocol: Protocol,
        protocols: &[&str],
    ) -> Result<Self, Error> {
        let builder = ServerConfig::builder_with_provider(protocol.provider()?)
            .with_protocol_versions(&protocol.versions())
            .map_err(|error| Error::Settings(error.to_string()))?;
        Ok(Self {
            builder,
            clients: clients.map(LoadedTrust::new).transpose()?.map(Arc::new),
            own: pem::watch(pair)?,
            protocols: protocols.iter().map(|it| it.as_bytes().to_vec()).collect(),
        })
    }

    fn config(&self) -> Arc<ServerConfig> {
        let builder = self.builder.clone();
        let algorithms = builder.crypto_provider().signature_verification_algorithms;
        let builder = match &self.clients {
            Some(trust) => builder.with_client_cert_verifier(trust.verifier(algorithms)),
            None => builder.with_no_client_auth(),
        };
        let own = SingleCertAndKey::from(self.own.get());
        let mut config = builder.with_cert_resolver(Arc::new(own));
        config.alpn_protocols.clone_from(&self.protocols);
        // A resumed session skips verification, and would outlive the certificates of its chain.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }

    /// Performs a handshake.
    ///
    /// # Errors
    /// The error says why the client's certificate was rejected, or what the client rejected.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        let provider = self.builder.crypto_provider();
        let algorithms = provider.signature_verification_algorithms;
        let recheck = |trust| Recheck::new(trust, algorithms, Usage::Client);
        let recheck = self.clients.as_ref().map(recheck);
        let stream = TlsAcceptor::from(self.config()).accept(stream).await?;
        Ok(Stream::encrypted(stream.into(), recheck))
    }
}

/// Waits for the peer's first byte and returns whether it starts a TLS handshake.
///
/// # Errors
/// If the connection closes first.
pub async fn begins_handshake(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(is_handshake(&first)),
    }
}

/// Whether the first bytes of a connection start a TLS handshake.
pub fn is_handshake(first: &[u8]) -> bool {
    first.first() == Some(&HANDSHAKE)
}
