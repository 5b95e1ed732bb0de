//! Reads a body in portions of a known size, and reserves the budget for large ones.

use std::{
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use conclave_core::replica::Failure;
use http_body::{Body as HttpBody, Frame};
use tokio::time::{self, Instant};
use tonic::{Status, body::Body, codegen::http::HeaderMap};

use crate::{
    api::services::status_for,
    budget::{
        Budget, Kind, Reservation, SMALL_BYTES,
        stall::{BYTES_PER_SECOND_MIN, Lag},
    },
    methods::Method,
};

/// How often an upload that waits for its client checks whether others need its reservation. Small
/// next to the seconds by which a client may fall behind.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// A body, and the bytes that were received but not yet taken. As a body, it has all of them.
pub(crate) struct Reader {
    body: Body,
    buffered: Bytes,
    /// Set at the end of the body.
    trailers: Option<HeaderMap>,
    upload: Option<Box<Upload>>,
}

/// A large message that is being received.
struct Upload {
    budget: Arc<Budget>,
    reservation: Reservation,
    method: Option<Method>,
    lag: Lag,
    check_at: Instant,
}

impl Reader {
    pub(crate) fn new(body: Body) -> Self {
        Self {
            body,
            buffered: Bytes::new(),
            trailers: None,
            upload: None,
        }
    }

    /// The trailers, once the body has ended. Empty if it had none.
    pub(crate) fn trailers(&self) -> Option<&HeaderMap> {
        self.trailers.as_ref()
    }

    /// Reserves `bytes` for a message to `method`, until [`Reader::end_upload`]. Never waits, since
    /// unread data would fill the connection's window and block its other calls.
    pub(crate) fn begin_upload(
        &mut self,
        budget: &Arc<Budget>,
        method: Option<Method>,
        bytes: usize,
    ) -> Result<(), Status> {
        self.upload = None;
        if bytes <= SMALL_BYTES {
            return Ok(());
        }
        let reservation = if method.is_some_and(Method::releases) {
            Some(budget.force(Kind::Request, bytes))
        } else {
            budget.try_reserve(Kind::Request, bytes)
        };
        self.upload = Some(Box::new(Upload {
            budget: Arc::clone(budget),
            reservation: reservation.ok_or_else(|| overloaded(method))?,
            method,
            lag: Lag::new(BYTES_PER_SECOND_MIN),
            check_at: Instant::now() + CHECK_EVERY,
        }));
        Ok(())
    }

    /// Like [`Reader::begin_upload`], but discards the message if it is rejected: an early response
    /// resets the stream, and some clients then lose it.
    pub(crate) async fn begin_or_skip(
        &mut self,
        budget: &Arc<Budget>,
        method: Option<Method>,
        bytes: usize,
    ) -> Result<(), Status> {
        let begun = self.begin_upload(budget, method, bytes);
        if begun.is_err() {
            self.skip(bytes).await?;
        }
        begun
    }

    pub(crate) fn is_uploading(&self) -> bool {
        self.upload.is_some()
    }

    /// Returns the reservation to hold during the call. One that may wait for long holds none.
    pub(crate) fn end_upload(&mut self) -> Option<Reservation> {
        let upload = self.upload.take()?;
        (!upload.method.is_some_and(Method::may_wait)).then_some(upload.reservation)
    }

    /// Buffers at least `bytes`, unless the body ends first. Returns all that is buffered.
    pub(crate) async fn peek(&mut self, bytes: usize) -> Result<&[u8], Status> {
        if self.buffered.is_empty() && bytes > 0 {
            self.buffered = self.receive().await?.unwrap_or_default();
        }
        if self.buffered.len() < bytes
            && let Some(second) = self.receive().await?
        {
            // The last frame may go beyond `bytes`.
            let mut joined = Vec::with_capacity(bytes + second.len());
            joined.extend_from_slice(&mem::take(&mut self.buffered));
            joined.extend_from_slice(&second);
            drop(second);
            while joined.len() < bytes
                && let Some(next) = self.receive().await?
            {
                joined.reserve_exact(next.len());
                joined.extend_from_slice(&next);
            }
            self.buffered = joined.into();
        }
        Ok(&self.buffered)
    }

    /// Takes `bytes`, or fewer if the body ends first.
    pub(crate) async fn take(&mut self, bytes: usize) -> Result<Bytes, Status> {
        let available = self.peek(bytes).await?.len();
        let taken = self.buffered.split_to(bytes.min(available));
        if bytes > SMALL_BYTES {
            // The remainder would keep the large buffer alive.
            self.buffered = Bytes::copy_from_slice(&self.buffered);
        }
        Ok(taken)
    }

    /// Takes whatever arrives next; nothing at the end of the body.
    pub(crate) async fn take_some(&mut self) -> Result<Bytes, Status> {
        self.peek(1).await?;
        Ok(mem::take(&mut self.buffered))
    }

    /// What was received but not yet taken. Drops the rest of the body.
    pub(crate) fn into_buffered(self) -> Bytes {
        self.buffered
    }

    /// Discards `bytes`, or fewer if the body ends first.
    pub(crate) async fn skip(&mut self, mut bytes: usize) -> Result<(), Status> {
        while bytes > 0 && !self.peek(1).await?.is_empty() {
            let skipped = bytes.min(self.buffered.len());
            self.buffered.advance(skipped);
            bytes -= skipped;
        }
        Ok(())
    }

    /// The next data, which is never empty.
    async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        while self.trailers.is_none() {
            let frame = match &mut self.upload {
                Some(upload) => Box::pin(upload.next_frame(&mut self.body)).await,
                None => next_frame(&mut self.body).await,
            };
            match frame.transpose()?.map(Frame::into_data) {
                Some(Ok(data)) if data.is_empty() => {}
                Some(Ok(data)) => return Ok(Some(data)),
                Some(Err(last)) => self.trailers = last.into_trailers().ok(),
                None => self.trailers = Some(HeaderMap::new()),
            }
        }
        Ok(None)
    }
}

type NextFrame = Option<Result<Frame<Bytes>, Status>>;

fn next_frame(body: &mut Body) -> impl Future<Output = NextFrame> {
    poll_fn(|context| Pin::new(&mut *body).poll_frame(context))
}

impl Upload {
    /// Fails if the client is too slow while others lack room. That includes releases: they are
    /// admitted without room, and before their caller is known.
    async fn next_frame(&mut self, body: &mut Body) -> NextFrame {
        let began = Instant::now();
        loop {
            if let Ok(frame) = time::timeout_at(self.check_at, next_frame(body)).await {
                let data = frame.iter().flatten().find_map(Frame::data_ref);
                self.lag.note(began.elapsed(), data.map_or(0, Bytes::len));
                return frame;
            }
            if self.lag.is_excessive(began.elapsed()) && self.budget.is_contended() {
                return Some(Err(overloaded(self.method)));
            }
            self.check_at = Instant::now() + CHECK_EVERY;
        }
    }
}

fn overloaded(method: Option<Method>) -> Status {
    status_for(method.is_some_and(Method::is_native), Failure::Overloaded)
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        if !self.buffered.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(&mut self.buffered)))));
        }
        match self.trailers {
            Some(_) => Poll::Ready(None),
            None => Pin::new(&mut self.body).poll_frame(context),
        }
    }
}
