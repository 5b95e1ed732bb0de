//! A proxy that silences `Session.Watch` and nothing else. It works on requests, since a gRPC
//! client's renewals share that stream's connection.

use std::{
    error::Error,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use hyper::{
    Request, Response, Version,
    body::{Body, Bytes, Frame, Incoming},
    client::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::net::{TcpListener, TcpStream};

const WATCH_PATHS: [&str; 2] = ["/conclave.v1.Session/Watch", "/v1/session/watch"];

type Failure = Box<dyn Error + Send + Sync>;

/// Runs until the test ends.
pub struct Silencer {
    pub endpoints: [String; 1],
    is_silent: Arc<AtomicBool>,
}

impl Silencer {
    pub async fn start(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silencer = Self {
            endpoints: [listener.local_addr().unwrap().to_string()],
            is_silent: Arc::default(),
        };
        let is_silent = Arc::clone(&silencer.is_silent);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, server.clone(), Arc::clone(&is_silent)));
            }
        });
        silencer
    }

    /// From now on, event streams stay open and deliver nothing. That includes new ones.
    pub fn silence(&self) {
        self.is_silent.store(true, Ordering::Relaxed);
    }
}

async fn serve(client: TcpStream, server: String, is_silent: Arc<AtomicBool>) {
    client.set_nodelay(true).ok();
    let service = service_fn(move |it| forward(it, server.clone(), Arc::clone(&is_silent)));
    let builder = auto::Builder::new(TokioExecutor::new());
    builder
        .serve_connection(TokioIo::new(client), service)
        .await
        .ok();
}

async fn forward(
    request: Request<Incoming>,
    server: String,
    is_silent: Arc<AtomicBool>,
) -> Result<Response<Gated>, Failure> {
    let is_watch = WATCH_PATHS.contains(&request.uri().path());
    let is_silent = if is_watch { is_silent } else { Arc::default() };
    let server = TokioIo::new(TcpStream::connect(server).await?);
    server.inner().set_nodelay(true)?;
    let response = if request.version() == Version::HTTP_2 {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), server).await?;
        tokio::spawn(connection);
        sender.send_request(request).await?
    } else {
        let (mut sender, connection) = http1::handshake(server).await?;
        tokio::spawn(connection);
        sender.send_request(request).await?
    };
    Ok(response.map(|body| Gated { body, is_silent }))
}

struct Gated {
    body: Incoming,
    is_silent: Arc<AtomicBool>,
}

impl Body for Gated {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if self.is_silent.load(Ordering::Relaxed) {
            Poll::Pending
        } else {
            Pin::new(&mut self.body).poll_frame(context)
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
