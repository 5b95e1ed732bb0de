//! Opens accepted connections in the listener's TLS mode, and logs rejected ones.

pub(crate) mod peer_check;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use conclave_tls::{Acceptor as TlsAcceptor, Stream, begins_handshake, explain};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time};

use self::peer_check::PeerCheck;
use crate::{
    auth::identity::CertifiedUser,
    config::{
        options::{ClientCertUser, PeerTls, Settings},
        tls::Port,
    },
    metrics::{Metrics, OpenPlain},
};

/// Handshake timeout, as in etcd.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// Minimum interval between log lines for the same rejection. Long, since a misconfigured client or
/// peer keeps reconnecting until somebody fixes it.
const LOGGED_EVERY: Duration = Duration::from_secs(600);
/// Maximum distinct rejections tracked. Others are not logged until these expire, so that a scan
/// from many addresses cannot flood the log.
const REMEMBERED_MAX: usize = 64;
/// The response to `http://` requests on an `https://` port.
const NEEDS_TLS: &[u8] = b"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\nThis port speaks TLS only: use https://\n";

/// Performs the handshakes of one listener.
#[derive(Debug)]
pub(crate) struct Acceptor {
    mode: TlsMode,
    /// `None` for plaintext only.
    tls: Option<Arc<TlsAcceptor>>,
    port: Port,
    /// Which name in a client certificate identifies a user, if any does.
    pub(crate) names_users: Option<ClientCertUser>,
    /// Whether other hosts without a certificate are served only while the cluster has users.
    pub(crate) needs_users: bool,
    /// `None` for clients.
    peer_check: Option<PeerCheck>,
    rejections: RejectionLog,
    pub(crate) metrics: Arc<Metrics>,
}

/// The listener's TLS mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsMode {
    Plain,
    Tls,
    /// Either, detected from the connection's first byte.
    Both,
}

impl From<PeerTls> for TlsMode {
    fn from(mode: PeerTls) -> Self {
        match mode {
            PeerTls::Off => Self::Plain,
            PeerTls::Both => Self::Both,
            PeerTls::Only => Self::Tls,
        }
    }
}

impl Acceptor {
    /// Without `tls`, accepts only plaintext.
    pub(crate) fn new(
        port: Port,
        mode: TlsMode,
        tls: Option<Arc<TlsAcceptor>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            mode: match tls {
                Some(_) => mode,
                None => TlsMode::Plain,
            },
            tls: tls.filter(|_| mode != TlsMode::Plain),
            peer_check: None,
            port,
            names_users: None,
            needs_users: false,
            rejections: RejectionLog::default(),
            metrics,
        }
    }

    /// The acceptor of a peer address. An `https` address never accepts plaintext.
    pub(crate) fn for_peers(
        settings: &Settings,
        mode: TlsMode,
        tls: Option<Arc<TlsAcceptor>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let mode = match mode {
            TlsMode::Tls => TlsMode::Tls,
            TlsMode::Plain | TlsMode::Both => settings.peer_mode.into(),
        };
        let checks_address = !settings.peer_skip_client_san_verification;
        let peer_tls = settings.peer_tls.as_ref();
        Self {
            peer_check: peer_tls.map(|tls| PeerCheck::new(tls, checks_address)),
            ..Self::new(Port::Peers, mode, tls, metrics)
        }
    }

    /// Accepts plaintext clients.
    #[cfg(test)]
    pub(crate) fn plain() -> Arc<Self> {
        let metrics = Arc::new(Metrics::new());
        Arc::new(Self::new(Port::Clients, TlsMode::Plain, None, metrics))
    }

    /// Whether opening a connection may need a handshake.
    pub(crate) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The user named by the client certificate, if certificates identify users.
    pub(crate) fn user_of(&self, stream: &Stream) -> Option<CertifiedUser> {
        let rule = self.names_users?;
        CertifiedUser::of(&stream.names()?, rule)
    }

    /// Whether a peer has proved with its certificate that it may be a member.
    pub(crate) fn certifies(&self, stream: &Stream) -> bool {
        self.peer_check.as_ref().is_some_and(|it| it.has_own_ca) && stream.names().is_some()
    }

    /// Counts a plaintext connection until the returned guard is dropped.
    pub(crate) fn count(&self, stream: &Stream) -> Option<OpenPlain> {
        (!stream.is_tls()).then(|| self.metrics.connected_plain(self.port))
    }

    /// Runs the TLS handshake, if any. On failure, logs the reason and returns `None`.
    pub(crate) async fn open(&self, stream: TcpStream) -> Option<Stream> {
        let Some(tls) = &self.tls else {
            return Some(Stream::Plain(stream));
        };
        let from = address(&stream);
        let opened = time::timeout(HANDSHAKE_WITHIN, self.greet(tls, stream));
        match opened.await {
            Ok(Ok(stream)) => return Some(stream),
            // Just a port probe.
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Ok(Err(error)) => {
                let reason = explain(&error).unwrap_or_else(|| error.to_string());
                self.log_rejection(&from, &reason);
            }
            Err(_) => self.log_rejection(&from, "the TLS handshake timed out"),
        }
        None
    }

    async fn greet(&self, tls: &TlsAcceptor, mut stream: TcpStream) -> io::Result<Stream> {
        if begins_handshake(&stream).await? {
            let from = stream.peer_addr().map(|address| address.ip());
            let stream = tls.accept(stream).await?;
            if let Some(peers) = &self.peer_check
                && let Some(names) = stream.names()
            {
                let from = match from {
                    // A Unix socket.
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => None,
                    from => Some(from?),
                };
                peers.check(names, from).await.map_err(io::Error::other)?;
            }
            return Ok(stream);
        }
        if self.mode == TlsMode::Both {
            return Ok(Stream::Plain(stream));
        }
        // Best effort.
        stream.write_all(NEEDS_TLS).await.ok();
        stream.shutdown().await.ok();
        Err(io::Error::other("plaintext connection to a TLS port"))
    }

    /// Logs a rejected connection.
    pub(crate) fn log_rejection(&self, from: &str, reason: &str) {
        if self
            .rejections
            .is_new(format!("{from} {reason}"), Instant::now())
        {
            let who = match self.port {
                Port::Clients => "client",
                Port::Peers => "peer",
            };
            tracing::warn!(from, reason, "refused the connection of a {who}");
        }
    }
}

/// The remote IP address; empty for a Unix socket.
pub(crate) fn address(stream: &TcpStream) -> String {
    let address = stream.peer_addr();
    address.map_or_else(|_| String::new(), |address| address.ip().to_string())
}

/// Deduplicates logged rejections, so that a retrying client cannot flood the log.
#[derive(Debug, Default)]
pub(crate) struct RejectionLog(Mutex<BTreeMap<String, Instant>>);

impl RejectionLog {
    /// Whether this rejection should be logged.
    pub(crate) fn is_new(&self, rejection: String, now: Instant) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        logged.retain(|_, at| now.duration_since(*at) < LOGGED_EVERY);
        let is_new = logged.len() < REMEMBERED_MAX && !logged.contains_key(&rejection);
        if is_new {
            logged.insert(rejection, now);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_logged_once_per_ten_minutes() {
        let rejections = RejectionLog::default();
        let now = Instant::now();
        let is_new = |reason: &str, now| rejections.is_new(reason.to_owned(), now);
        assert!(is_new("a", now) && is_new("b", now) && !is_new("a", now));
        let now = now + LOGGED_EVERY;
        assert!(is_new("a", now));
        assert!(!(0..REMEMBERED_MAX).all(|n| is_new(&n.to_string(), now)));
    }
}
