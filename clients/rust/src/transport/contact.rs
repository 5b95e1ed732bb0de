//! Records why a server closed a connection before sending anything on it.
//!
//! A client finishes its side of the TLS handshake before the server has seen its certificate.
//! Calls are thus in flight when the server rejects it, and hyper fails them without the reason.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

use crate::transport::version::Connected;

/// The offset of the type in an HTTP/2 frame, and the type of a server's first frame.
const FRAME_TYPE: usize = 3;
const SETTINGS: u8 = 4;
/// The first byte of a TLS alert.
const ALERT: u8 = 21;

/// The connection history of one server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contact(Arc<Mutex<History>>);

#[derive(Debug, Default)]
struct History {
    address: String,
    known: Known,
    /// When and why a TLS handshake was rejected by either side, unless a later one succeeded.
    rejection: Option<(Instant, String)>,
}

#[derive(Clone, Debug, Default)]
enum Known {
    #[default]
    Nothing,
    /// Every connection so far was rejected, the last one for this reason.
    Rejected(String),
    /// The server may have executed calls on some connection.
    Responded,
}

impl Contact {
    pub(crate) fn new(address: &str) -> Contact {
        let contact = Contact::default();
        address.clone_into(&mut contact.history().address);
        contact
    }

    pub(crate) fn address(&self) -> String {
        self.history().address.clone()
    }

    /// Why the server has rejected every connection, in which case it has executed no call.
    pub(crate) fn rejection(&self) -> Option<String> {
        match &self.history().known {
            Known::Rejected(reason) => Some(reason.clone()),
            Known::Nothing | Known::Responded => None,
        }
    }

    /// Why a TLS handshake was rejected at or after this time, if one was.
    pub(crate) fn rejection_since(&self, since: Instant) -> Option<String> {
        let (at, reason) = self.history().rejection.clone()?;
        (at >= since).then_some(reason)
    }

    /// Records the error if it is a rejected handshake, and returns the reason.
    pub(crate) fn note_rejection(&self, error: &io::Error) -> Option<String> {
        let reason = conclave_tls::explain(error)?;
        self.history().rejection = Some((Instant::now(), reason.clone()));
        Some(reason)
    }

    fn note(&self, news: Known) {
        let known = &mut self.history().known;
        if !matches!(known, Known::Responded) {
            *known = news;
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What is wrong with a server whose first bytes these are, unless they can be HTTP/2.
fn protocol_problem(bytes: &[u8]) -> Option<&'static str> {
    let is_page = bytes.starts_with(b"HTTP/1.");
    let says = |words| is_page && String::from_utf8_lossy(bytes).contains(words);
    if bytes.first() == Some(&ALERT) || says("TLS") || says("HTTPS") {
        return Some("the server requires TLS: use https://");
    }
    (*bytes.get(FRAME_TYPE)? != SETTINGS).then_some(
        "the server does not speak gRPC; it may need https://, or be a web server or another \
         program. Conclave's client port is 2379 by default",
    )
}

/// A connection that reports to a `Contact`.
pub(crate) struct ContactStream<S> {
    stream: S,
    contact: Contact,
    is_new: bool,
    /// A write error on a new connection, held back until its cause has been read.
    broken: Option<io::Error>,
    _connected: Connected,
}

impl<S: AsyncRead + Unpin> ContactStream<S> {
    pub(super) fn new(stream: S, contact: Contact, connected: Connected) -> Self {
        // Do not attribute the previous connection's rejection to this one.
        contact.note(Known::Nothing);
        Self {
            stream,
            contact,
            is_new: true,
            broken: None,
            _connected: connected,
        }
    }

    fn note_first(&mut self, bytes: &[u8]) {
        self.is_new = false;
        self.contact.history().rejection = None;
        let problem = protocol_problem(bytes).map(str::to_owned);
        self.contact
            .note(problem.map_or(Known::Responded, Known::Rejected));
    }

    fn note_end(&mut self, error: &io::Error) {
        if self.is_new
            && let Some(reason) = self.contact.note_rejection(error)
        {
            self.is_new = false;
            self.contact.note(Known::Rejected(reason));
        }
    }

    /// Forwards a write result. On failure, first reads what the server sent before closing.
    fn written<T>(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if !self.is_new {
            return result;
        }
        match result {
            Poll::Ready(Err(error)) => self.broken = Some(error),
            result => return result,
        }
        self.read_close_reason(context).map(Err)
    }

    /// Reads the server's final bytes, and returns the error of the failed write.
    fn read_close_reason(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let mut rest = [0; 64];
        let mut rest = ReadBuf::new(&mut rest);
        if let Err(error) = ready!(Pin::new(&mut self.stream).poll_read(context, &mut rest)) {
            self.note_end(&error);
        }
        let broken = self.broken.take();
        Poll::Ready(broken.unwrap_or_else(|| io::ErrorKind::BrokenPipe.into()))
    }
}

impl<S> Drop for ContactStream<S> {
    fn drop(&mut self) {
        if self.is_new {
            // Its responses may have been lost.
            self.contact.note(Known::Responded);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ContactStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        match &result {
            Poll::Ready(Err(error)) => self.note_end(error),
            Poll::Ready(Ok(())) if self.is_new && buffer.filled().len() > before => {
                self.note_first(&buffer.filled()[before..]);
            }
            _ => {}
        }
        result
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ContactStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.broken.is_some() {
            return self.read_close_reason(context).map(Err);
        }
        let result = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.written(context, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.broken.is_some() {
            return self.read_close_reason(context).map(Err);
        }
        let result = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.written(context, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.broken.is_some() {
            return self.read_close_reason(context).map(Err);
        }
        let result = Pin::new(&mut self.stream).poll_flush(context);
        self.written(context, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
