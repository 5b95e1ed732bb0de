//! A connection with or without TLS.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::TlsStream;

use crate::{Names, trust::Recheck};

/// A connection with or without TLS.
#[derive(Debug)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<Encrypted>),
}

/// A TLS connection. Reads and writes fail once the peer's certificate is no longer trusted.
#[derive(Debug)]
pub struct Encrypted {
    stream: TlsStream<TcpStream>,
    recheck: Option<Recheck>,
}

impl Encrypted {
    fn check_peer(&mut self) -> io::Result<()> {
        let chain = self.stream.get_ref().1.peer_certificates();
        let checked = self.recheck.as_mut().zip(chain);
        let checked = checked.map_or(Ok(()), |(recheck, chain)| recheck.run(chain));
        checked.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl Stream {
    pub(crate) fn encrypted(stream: TlsStream<TcpStream>, recheck: Option<Recheck>) -> Self {
        Self::Tls(Box::new(Encrypted { stream, recheck }))
    }

    /// Whether the connection is encrypted.
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// The protocol negotiated through ALPN, if any.
    pub fn protocol(&self) -> Option<&[u8]> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(tls) => tls.stream.get_ref().1.alpn_protocol(),
        }
    }

    /// The common name in the peer's verified certificate.
    pub fn common_name(&self) -> Option<String> {
        self.names()?.common_name
    }

    /// The names in the peer's certificate, if it presented one.
    pub fn names(&self) -> Option<Names> {
        let Self::Tls(tls) = self else {
            return None;
        };
        Names::from_der(tls.stream.get_ref().1.peer_certificates()?.first()?)
    }
}

macro_rules! each {
    ($stream:expr, $bound:ident => $does:expr) => {
        match $stream.get_mut() {
            Self::Plain($bound) => $does,
            Self::Tls(tls) => {
                tls.check_peer()?;
                let $bound = &mut tls.stream;
                $does
            }
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = each!(self, stream => Pin::new(stream).poll_read(context, buffer));
        match read {
            // Closed without `close_notify`. The protocols above TLS detect truncation themselves.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            read => read,
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        each!(self, stream => Pin::new(stream).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        each!(self, stream => Pin::new(stream).poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(tls) => tls.stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, stream => Pin::new(stream).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, stream => Pin::new(stream).poll_shutdown(context))
    }
}
