//! Wraps a client connection's byte stream. Rewrites `:authority` headers before the HTTP library
//! sees them, and fails if the client is idle for too long or sends TLS to a plaintext port.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
};

use conclave_tls::is_handshake;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{
    config::keepalive::Keepalive,
    net::{acceptor::Acceptor, authority::Names, keepalive::IdleTimer},
};

#[derive(Debug)]
pub(crate) struct ClientStream<S> {
    stream: S,
    names: Names,
    /// `None` if there is no idle timeout.
    silence: Option<IdleTimer>,
    acceptor: Arc<Acceptor>,
    /// The client's address.
    from: Arc<str>,
}

impl<S> ClientStream<S> {
    pub(crate) fn new(
        stream: S,
        keepalive: Keepalive,
        acceptor: Arc<Acceptor>,
        from: Arc<str>,
    ) -> Self {
        Self {
            stream,
            names: Names::default(),
            silence: keepalive.watch(),
            acceptor,
            from,
        }
    }

    fn count_sent(&self, bytes: usize) -> usize {
        self.acceptor
            .metrics
            .sent_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
        bytes
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        match Pin::new(&mut this.stream).poll_read(context, buffer) {
            Poll::Ready(mut outcome) => {
                let arrived = &mut buffer.filled_mut()[before..];
                if this.names.is_new() && is_handshake(arrived) {
                    let reason = "TLS connection to a plaintext port";
                    outcome = Err(io::Error::new(io::ErrorKind::InvalidData, reason));
                }
                // Log the rejection here, since hyper does not report a failed read before the first
                // request.
                if let Err(error) = &outcome
                    && error.kind() == io::ErrorKind::InvalidData
                {
                    this.acceptor.log_rejection(&this.from, &error.to_string());
                    return Poll::Ready(outcome);
                }
                let received = &this.acceptor.metrics.received_bytes;
                received.fetch_add(arrived.len() as u64, Ordering::Relaxed);
                this.names.pass(arrived);
                if let Some(silence) = &mut this.silence {
                    silence.broken();
                }
                Poll::Ready(outcome)
            }
            // Only HTTP/2 has pings.
            Poll::Pending => match &mut this.silence {
                Some(silence) if this.names.is_http_2() => {
                    silence.check_timeout(context)?;
                    Poll::Pending
                }
                _ => Poll::Pending,
            },
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream)
            .poll_write(context, bytes)
            .map_ok(|bytes| self.count_sent(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream)
            .poll_write_vectored(context, slices)
            .map_ok(|bytes| self.count_sent(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
