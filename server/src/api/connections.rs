//! Serves client connections over HTTP/2 (required by gRPC) or HTTP/1.
//!
//! Uses hyper directly: tonic's server wraps each call in eight layers that are not needed here,
//! and clones most of them per call.

use std::{pin::pin, sync::Arc, time::Duration};

use conclave_core::limits;
use hyper::{Request, Version, body::Incoming, rt::Executor, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::{
        conn::auto,
        graceful::{GracefulShutdown, Watcher},
    },
};
use tokio_stream::StreamExt as _;
use tonic::body::Body;

use crate::{
    api::routes::Routes,
    auth::other_hosts::OtherHost,
    config::keepalive::Keepalive,
    net::{
        self, Connection, ConnectionReceiver, acceptor, batched::Batched,
        client_stream::ClientStream,
    },
    node::caller,
    time_slice::{self, sliced},
    worker,
};

/// Disables hyper's own ping timeout; see `keepalive`.
const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Maximum open streams per connection, including blocked calls. At least the replica's limit on
/// pending commands, since one client may have sent them all.
const STREAMS_MAX: u32 = 1 << 17;
/// Maximum calls that a client may cancel before the server has accepted them. With more, h2 closes
/// the connection. That guards against floods of resets, but a client may well start and cancel
/// thousands of calls while the server is busy. Calls that are already running do not count.
const RESETS_MAX: usize = 4_096;
/// Maximum calls per connection lifetime that may fail while the client is still sending. Clients
/// that retry while there is no leader reach thousands.
const FAILED_EARLY_MAX: usize = 1 << 20;
/// Flow-control window per stream. Renewals pile up unread while there is no leader. h2 counts each
/// small unread message as 256 bytes and closes the connection when they reach half of the
/// connection window, so a stream full of minimal (7-byte) messages must block before that.
const STREAM_WINDOW_BYTES: u32 = 96 << 10;
/// Flow-control window per connection. It bounds a connection's unread data, and is many times
/// `STREAM_WINDOW_BYTES`, so that a few blocked streams do not stop the others.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Maximum header list size, as HTTP/2 counts it. Large enough for any token.
const HEADERS_BYTES_MAX: u32 = 64 << 10;
/// Unsent bytes per HTTP/2 stream at which its response pauses. Two frames keep the socket busy,
/// and the budget does not cover them, so each stalled stream costs this much.
const SEND_BUFFER_BYTES: usize = 32 << 10;
/// The size of an HTTP/1 connection's buffer in each direction, which also limits its headers.
const HTTP_1_BUFFER_BYTES: usize = HEADERS_BYTES_MAX as usize;

/// The calls that renew sessions, and those after which the connection is likely to.
const RENEWING_PATHS: [&str; 9] = [
    "/conclave.v1.Channel/Connect",
    "/conclave.v1.Session/Open",
    "/conclave.v1.Session/Renew",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v1/session/open",
    "/v1/session/renew",
    "/lease/grant",
    "/lease/keepalive",
];

const _: () = assert!(STREAMS_MAX as usize >= limits::PENDING_COMMANDS_MAX);
const _: () = assert!(STREAM_WINDOW_BYTES / 7 * 256 < CONNECTION_WINDOW_BYTES / 2);

/// Serves connections until the channel closes or `draining` resolves, then lets open calls finish.
/// `streams_max` limits the open calls per connection; 0 means unlimited.
pub(crate) async fn serve(
    routes: Routes,
    connections: ConnectionReceiver,
    keepalive: Keepalive,
    streams_max: u32,
    draining: impl Future<Output = ()>,
) {
    let open = GracefulShutdown::new();
    tokio::select! {
        () = accept(routes, connections, keepalive, streams_max, &open) => {}
        () = draining => {}
    }
    open.shutdown().await;
}

async fn accept(
    routes: Routes,
    connections: ConnectionReceiver,
    keepalive: Keepalive,
    streams_max: u32,
    open: &GracefulShutdown,
) {
    let builder = Arc::new(builder(keepalive, streams_max));
    let mut connections = pin!(net::incoming(connections));
    while let Some(connected) = connections.next().await {
        let Ok(connection) = connected else {
            continue;
        };
        let served = serve_one(
            connection,
            routes.clone(),
            keepalive,
            Arc::clone(&builder),
            open.watcher(),
        );
        tokio::spawn(sliced(served));
    }
}

async fn serve_one(
    connection: Connection,
    routes: Routes,
    keepalive: Keepalive,
    builder: Arc<auto::Builder<SlicedExecutor>>,
    watcher: Watcher,
) {
    let Connection {
        stream,
        acceptor,
        place,
    } = connection;
    let from = acceptor::address(&stream);
    let other_host = acceptor
        .needs_users
        .then(|| OtherHost::of(&stream))
        .flatten();
    let opening = Arc::clone(&acceptor);
    let opening = async move { opening.open(stream).await };
    let opened = if acceptor.has_tls() {
        Box::pin(worker::run(opening)).await
    } else {
        Box::pin(opening).await
    };
    let Some(stream) = opened else {
        return;
    };
    let _counted = acceptor.count(&stream);
    let _count_guard = routes.count_connection();
    let routes = routes.for_connection(stream.is_tls());
    let user = acceptor.user_of(&stream);
    let other_host = other_host.filter(|_| stream.names().is_none());
    let handle = move |request: Request<Incoming>| {
        // etcd's JSON paths have several prefixes.
        let path = request.uri().path();
        if RENEWING_PATHS.iter().any(|it| path.ends_with(it)) {
            time_slice::prioritize();
        } else if request.version() < Version::HTTP_2 {
            // An HTTP/1 call runs in the task of its connection, so that task gives up any priority.
            time_slice::deprioritize();
        }
        let mut request = request.map(Body::new);
        if let Some(user) = &user {
            request.extensions_mut().insert(user.clone());
        }
        if let Some(host) = other_host {
            request.extensions_mut().insert(host);
        }
        routes.handle(request)
    };
    let from = Arc::<str>::from(from);
    let batched = Batched::new(stream);
    let stream = TokioIo::new(ClientStream::new(
        batched.clone(),
        keepalive,
        Arc::clone(&acceptor),
        Arc::clone(&from),
    ));
    let served = builder.serve_connection(stream, service_fn(handle));
    let served = batched.drive(watcher.watch(served.into_owned()));
    if let Err(error) = caller::at(from, served).await {
        tracing::debug!(error, "client connection failed");
    }
    drop(place);
}

/// Spawns the task of each HTTP/2 call, with the address of its connection.
#[derive(Clone, Copy, Debug)]
struct SlicedExecutor;

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for SlicedExecutor {
    fn execute(&self, call: F) {
        tokio::spawn(sliced(caller::at(caller::address(), call)));
    }
}

fn builder(keepalive: Keepalive, streams_max: u32) -> auto::Builder<SlicedExecutor> {
    let mut builder = auto::Builder::new(SlicedExecutor);
    builder.http1().max_buf_size(HTTP_1_BUFFER_BYTES);
    // Disable the timeout for headers: it would also close idle connections that clients keep for
    // reuse, and those whose last response is still in its batch.
    builder.http1().header_read_timeout(None);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(keepalive.ping_after())
        .keep_alive_timeout(YEAR)
        .max_concurrent_streams(match streams_max {
            0 => STREAMS_MAX,
            given => given.min(STREAMS_MAX),
        })
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(FAILED_EARLY_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // gRPC servers omit the `Date` header, and it would add bytes to every call.
        .auto_date_header(false);
    builder
}

#[cfg(test)]
mod tests;
