//! Dials peers over TLS or plaintext.

use std::{io, net::SocketAddr, os::fd::OwnedFd, time::Duration};

use conclave_tls::{Connector, Stream, explain};
use tokio::{
    net::{TcpStream, UnixStream, lookup_host},
    time,
};

use crate::config::{
    options::{PeerTls, Url},
    tls::Tls,
};

/// Timeout for each step: connect, handshake and greeting. It covers a few round trips over a long
/// distance, and a fresh attempt recovers sooner than TCP's own backoff.
pub(super) const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// A resolver waits 5 s for each of up to three name servers.
const RESOLVE_WITHIN: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct Dialler {
    mode: PeerTls,
    /// `None` if peers use plaintext.
    connector: Option<Connector>,
}

impl Dialler {
    pub(crate) fn new(mode: PeerTls, tls: Option<&Tls>) -> Result<Self, conclave_tls::Error> {
        let connector = tls.map(Tls::connector).transpose()?;
        Ok(Self { mode, connector })
    }

    /// Connects to a peer. With [`PeerTls::Both`], falls back to plaintext if the peer does not
    /// support TLS, but not after a certificate error, which that would hide.
    pub(super) async fn dial(&self, url: &Url, speaks: &str) -> io::Result<Stream> {
        let Some(connector) = &self.connector else {
            return connect(url).await.map(Stream::Plain);
        };
        let stream = connect(url).await?;
        let secured = time::timeout(
            CONNECT_WITHIN,
            connector.connect(url.host(), stream, speaks),
        );
        match secured.await {
            Ok(Err(error)) if self.mode == PeerTls::Both && explain(&error).is_none() => {
                connect(url).await.map(Stream::Plain)
            }
            Ok(secured) => secured,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

/// Tries all addresses of a host, IPv4 first, since members prefer to listen on IPv4.
async fn connect(url: &Url) -> io::Result<TcpStream> {
    if let Some(path) = url.socket() {
        // `TcpStream` can wrap any stream socket.
        let stream = UnixStream::connect(path).await?.into_std()?;
        return TcpStream::from_std(OwnedFd::from(stream).into());
    }
    let mut addresses = time::timeout(RESOLVE_WITHIN, resolve(url)).await??;
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut failure = io::Error::from(io::ErrorKind::TimedOut);
    for address in addresses {
        match time::timeout(CONNECT_WITHIN, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                stream.set_nodelay(true)?;
                super::wire::limit_unsent(&stream);
                return Ok(stream);
            }
            // Keep a refusal in preference to later errors, since it starts a failover.
            Ok(Err(error)) if failure.kind() != io::ErrorKind::ConnectionRefused => failure = error,
            _ => {}
        }
    }
    Err(failure)
}

/// Starts a second lookup if the first is slow, since a resolver takes 5 s to notice a lost packet.
async fn resolve(url: &Url) -> io::Result<Vec<SocketAddr>> {
    let lookup = || lookup_host((url.host(), url.port()));
    let second = async {
        time::sleep(CONNECT_WITHIN).await;
        lookup().await
    };
    let addresses = tokio::select! {
        first = lookup() => first,
        second = second => second,
    };
    Ok(addresses?.collect())
}
