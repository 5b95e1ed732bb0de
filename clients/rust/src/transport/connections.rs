//! The connections to one server. Each is opened on first use, tonic reconnects it when it breaks,
//! and its [`Link`] replaces it when it is crowded or unresponsive.
//!
//! There are two: one for the native API and one for etcd's. Session renewals use the first. It is
//! pinged every 2 s, so the client detects a dead server within seconds, and large etcd API
//! responses cannot delay a renewal on it. etcd closes connections that are pinged this often.

use std::{io, sync::Arc, time::Duration};

use conclave_tls::{Connector, Stream};
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};
use tonic::transport::{self, Endpoint, Uri};
use tower::{Service as _, service_fn};

use crate::transport::{
    contact::{Contact, ContactStream},
    link::{Link, Suspicion},
    login::Login,
    multiplexer::{Call, Calls},
    resolver::Resolver,
    routes::TLS,
    version::Proofs,
};

/// The default timeout for connecting, including the DNS lookup and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// While calls wait on a connection, it is pinged after this long without incoming data.
const NATIVE_PINGS: Duration = Duration::from_secs(2);
/// The shortest ping interval for the etcd API. By default, etcd accepts a ping every 5 s. Other
/// servers accept one every 10 s, since grpc-go never pings more often.
const ETCD_PINGS: Duration = Duration::from_secs(10);
/// The connection is closed if a ping is not acknowledged within this time.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// How many bytes a server may send on a stream before the caller reads them.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The window for all streams of a connection. It has room for 4,096 unread watches, so that they
/// do not block other calls.
///
/// h2 also derives its limit on unread small messages from this window. It counts each as 256
/// bytes, and closes the connection, failing all calls, when they reach half of the window. With
/// the default of 5 MiB, a burst of 12,000 responses exceeds that.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
    /// `conclave.v1`.
    Native,
    Etcd,
}

/// A client's TLS settings and credentials.
#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    /// Required if any address uses TLS.
    pub(crate) tls: Option<Arc<Connector>>,
    pub(crate) login: Option<Arc<Login>>,
}

/// How quickly a client gives up on a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) connect: Duration,
    pub(crate) ping_interval: Duration,
    pub(crate) ping: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect: CONNECT_TIMEOUT,
            ping_interval: NATIVE_PINGS,
            ping: PING_TIMEOUT,
        }
    }
}

/// Both connections to one server.
#[derive(Debug)]
pub(crate) struct Connections {
    native: Arc<Link>,
    /// The stream on `native` for small session calls.
    calls: Arc<Calls>,
    /// The stream on `native` for calls that can be large.
    long_calls: Arc<Calls>,
    etcd: Arc<Link>,
}

impl Connections {
    /// Connects lazily to an address from [`crate::transport::routes::normalize`].
    pub(crate) fn new(
        address: &str,
        security: &Security,
        timeouts: Timeouts,
        runtime: &Handle,
    ) -> Connections {
        let link = |ping_interval| {
            let timeouts = Timeouts {
                ping_interval,
                ..timeouts
            };
            let address = address.to_owned();
            let tls = security.tls.clone();
            let contact = Contact::new(&address);
            let handle = runtime.clone();
            let shared = contact.clone();
            let resolver = Resolver::default();
            let dial = move || {
                let _within = handle.enter();
                connect(
                    &address,
                    tls.as_ref(),
                    timeouts,
                    shared.clone(),
                    resolver.clone(),
                )
            };
            Arc::new(Link::new(
                dial,
                contact,
                security.login.clone(),
                runtime.clone(),
            ))
        };
        let native = link(timeouts.ping_interval);
        Connections {
            calls: Arc::new(Calls::new(Arc::clone(&native), runtime.clone())),
            long_calls: Arc::new(Calls::new(Arc::clone(&native), runtime.clone())),
            native,
            etcd: link(timeouts.ping_interval.max(ETCD_PINGS)),
        }
    }

    pub(crate) fn rejection_since(&self, since: Instant) -> Option<String> {
        let of = |link: &Link| link.current().channel.contact().rejection_since(since);
        of(&self.native).or_else(|| of(&self.etcd))
    }

    pub(crate) fn link(&self, api: Api) -> &Arc<Link> {
        match api {
            Api::Native => &self.native,
            Api::Etcd => &self.etcd,
        }
    }

    /// Replaces the connection that renewals of this API use, unless other calls succeed on it.
    pub(crate) fn suspect_renewals(&self, api: Api, suspicion: Suspicion) {
        match api {
            Api::Native => self.calls.suspect(suspicion),
            Api::Etcd => self.etcd.suspect(suspicion),
        }
    }

    pub(crate) fn calls<C: Call>(&self) -> Arc<Calls> {
        Arc::clone(if C::IS_LONG {
            &self.long_calls
        } else {
            &self.calls
        })
    }
}

fn connect(
    address: &str,
    tls: Option<&Arc<Connector>>,
    timeouts: Timeouts,
    contact: Contact,
    resolver: Resolver,
) -> (transport::Channel, Proofs) {
    let proofs = Proofs::default();
    let shared = proofs.clone();
    let has_tls = address.starts_with(TLS);
    let is_path = address.starts_with("unix://");
    // Use `http://` even with TLS, or tonic fails if the application enabled tonic's own TLS.
    let url = match address.strip_prefix(TLS).unwrap_or(address) {
        path if is_path => path.to_owned(),
        address => format!("http://{address}"),
    };
    let mut endpoint = Endpoint::from_shared(url)
        .expect("a normalized address is a valid authority")
        .tcp_nodelay(true)
        .http2_keep_alive_interval(timeouts.ping_interval)
        .keep_alive_timeout(timeouts.ping)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    if let Some(path) = address.strip_prefix("unix://").map(str::to_owned) {
        let connect = move |_| {
            let (path, contact, proofs) = (path.clone(), contact.clone(), shared.clone());
            async move {
                let stream = timeout(timeouts.connect, connect_path(path)).await??;
                let stream = ContactStream::new(stream, contact, proofs.connected());
                Ok::<_, io::Error>(TokioIo::new(stream))
            }
        };
        let channel = endpoint.connect_with_connector_lazy(service_fn(connect));
        return (channel, proofs);
    }
    if has_tls {
        let origin = address.parse();
        endpoint = endpoint.origin(origin.expect("a normalized address is a valid URL"));
    }
    let tls = tls.filter(|_| has_tls).cloned();
    let mut dial = HttpConnector::new_with_resolver(resolver);
    dial.enforce_http(false);
    dial.set_nodelay(true);
    let connect = move |url: Uri| {
        let mut dial = dial.clone();
        let tls = tls.clone();
        let contact = contact.clone();
        let proofs = shared.clone();
        let connecting = async move {
            let host = url.host().unwrap_or_default().to_owned();
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let stream = dial.call(url).await.map_err(io::Error::other)?.into_inner();
            let stream = match tls {
                Some(tls) => {
                    let connected = tls.connect(host, stream, "h2").await;
                    let connected =
                        connected.inspect_err(|error| drop(contact.note_rejection(error)));
                    connected.map_err(|error| match error.kind() {
                        io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => {
                            io::Error::other("the server ended the TLS handshake: is it http://?")
                        }
                        _ => error,
                    })?
                }
                None => Stream::Plain(stream),
            };
            let stream = ContactStream::new(stream, contact, proofs.connected());
            Ok::<_, io::Error>(TokioIo::new(stream))
        };
        // tonic's timeout is not a `ConnectError`, so the call would count as possibly applied.
        async move { timeout(timeouts.connect, connecting).await? }
    };
    let channel = endpoint.connect_with_connector_lazy(service_fn(connect));
    (channel, proofs)
}

#[cfg(unix)]
async fn connect_path(path: String) -> io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(path).await
}

#[cfg(not(unix))]
async fn connect_path(_: String) -> io::Result<tokio::net::TcpStream> {
    Err(io::Error::other("this system has no Unix sockets"))
}
