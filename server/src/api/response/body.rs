//! A gRPC response body that batches small messages and sends large ones in pieces.

use std::{
    io::Write as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures_util::{
    Stream, StreamExt as _, TryFutureExt as _,
    stream::{self, BoxStream},
};
use http_body::{Body, Frame};
use prost::Message;
use tonic::{Status, codegen::http::HeaderMap};

use super::{
    Large, Outgoing,
    encoding::{Encoding, PIECE_BYTES},
};
use crate::{api::framing::prefix, budget::Budget, time_slice};

const IN_MEMORY: &str = "a vector grows as needed";

type Pieces = BoxStream<'static, Result<Bytes, Status>>;

pub(super) struct MessageBody<S> {
    /// `None` after the trailers.
    messages: Option<S>,
    /// The rest of a large message. An error, even with the code OK, ends the body.
    pieces: Option<Pieces>,
    budget: Arc<Budget>,
    compresses: bool,
}

impl<S> MessageBody<S> {
    pub(super) fn new(messages: S, budget: Arc<Budget>, compresses: bool) -> Self {
        Self {
            messages: Some(messages),
            pieces: None,
            budget,
            compresses,
        }
    }
}

impl<T: Message, S: Stream<Item = Result<Outgoing<T>, Status>> + Unpin> MessageBody<S> {
    /// Encodes the small messages that are ready, and stops at a large one or at the end.
    fn poll_batch(&mut self, context: &mut Context<'_>) -> Vec<u8> {
        let mut batch = Vec::new();
        while batch.len() < PIECE_BYTES
            && self.pieces.is_none()
            && let Some(messages) = &mut self.messages
            && let Poll::Ready(next) = messages.poll_next_unpin(context)
        {
            match next.unwrap_or_else(|| Err(Status::ok(""))) {
                Ok(Outgoing::Small(message)) => append(&message, self.compresses, &mut batch),
                Ok(Outgoing::Large(large)) => {
                    self.pieces = Some(pieces(*large, Arc::clone(&self.budget), self.compresses));
                }
                Err(status) => self.pieces = Some(stream::iter([Err(status)]).boxed()),
            }
        }
        batch
    }
}

impl<T: Message, S: Stream<Item = Result<Outgoing<T>, Status>> + Unpin> Body for MessageBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while self.messages.is_some() {
            let batch = self.poll_batch(context);
            if !batch.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(batch.into()))));
            }
            let Some(pieces) = &mut self.pieces else {
                return Poll::Pending;
            };
            match ready!(pieces.poll_next_unpin(context)) {
                Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
                Some(Err(status)) => {
                    (self.messages, self.pieces) = (None, None);
                    return Poll::Ready(Some(trailers(status)));
                }
                None => self.pieces = None,
            }
        }
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none()
    }
}

/// The last frame of a gRPC response.
pub(crate) fn trailers(status: Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

fn append(message: &impl Message, compresses: bool, batch: &mut Vec<u8>) {
    if compresses {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder
            .write_all(&message.encode_to_vec())
            .expect(IN_MEMORY);
        let compressed = encoder.finish().expect(IN_MEMORY);
        batch.extend(prefix(true, compressed.len()));
        batch.extend(compressed);
    } else {
        let (len, prefix) = (message.encoded_len(), |len| prefix(false, len));
        batch.reserve(prefix(len).len() + len);
        batch.extend(prefix(len));
        message.encode(batch).expect(IN_MEMORY);
    }
}

fn pieces(large: Large, budget: Arc<Budget>, compresses: bool) -> Pieces {
    let framed = async move {
        let mut large = large.reserved(&budget).await;
        let len = large.encoding.len();
        if u32::try_from(len).is_err() {
            let text = format!("the response has {len} bytes, but gRPC allows only 4 GiB");
            return Err(Status::resource_exhausted(text));
        }
        // Compress only a response that fits its reservation: the length comes first, so all of the
        // output is in memory. gRPC lets each message choose.
        let fits = large
            .reservation
            .as_ref()
            .is_some_and(|it| len <= it.bytes());
        let compresses = compresses && fits;
        if compresses {
            large.encoding = compress(large.encoding).await?;
        }
        let prefix = Encoding::raw(prefix(compresses, large.encoding.len()).into());
        large.encoding = prefix.then(large.encoding);
        Ok(stream::try_unfold(large, async |mut large| {
            let piece = large.encoding.next_piece().await?;
            Ok(piece.map(|piece| (piece, large)))
        }))
    };
    framed.try_flatten_stream().boxed()
}

async fn compress(mut plain: Encoding) -> Result<Encoding, Status> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let mut compressed = Encoding::default();
    while let Some(piece) = plain.next_piece().await? {
        time_slice::step().await;
        encoder.write_all(&piece)?;
        compressed = compressed.then(Encoding::raw(std::mem::take(encoder.get_mut())));
    }
    Ok(compressed.then(Encoding::raw(encoder.finish()?)))
}
