//! Receives gRPC requests within the [budget](crate::budget), before tonic decodes them.
//!
//! A message's prefix tells its size, so a large one is admitted or rejected before it takes any
//! memory. `reader` does that for JSON too, and `channel` for the calls on a channel.

pub(crate) mod channel;
pub(crate) mod reader;

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use futures_util::stream;
use tokio::sync::mpsc;
use tonic::{
    Status,
    body::Body,
    codegen::http::{Request, Response, request::Parts},
};

use self::{
    channel::{FrameSplitter, LargeCalls},
    reader::Reader,
};
use crate::{
    api::{
        framing::{self, PREFIX_BYTES},
        services::Services,
    },
    budget::{Budget, SMALL_BYTES},
    methods::Method,
    node::caller,
};

/// A larger request is decoded on the worker thread, since that can take over a millisecond.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The gRPC services, and the limits on their requests.
#[derive(Debug)]
pub(crate) struct GrpcHandler {
    pub(crate) services: Services,
    pub(crate) budget: Arc<Budget>,
    /// The services reject a larger message when they see its prefix.
    pub(crate) bytes_max: usize,
}

impl GrpcHandler {
    /// Handles a gRPC call.
    pub(crate) async fn handle(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Infallible> {
        let (mut head, body) = request.into_parts();
        let mut reader = Reader::new(body);
        let body = if streams_requests(head.uri.path()) {
            Messages::new(Arc::clone(&self), &mut head, reader).into_body()
        } else {
            match reader.peek(PREFIX_BYTES).await.map(framing::parse) {
                Ok(Some((is_compressed, len)))
                    if (is_compressed || len > SMALL_BYTES) && len <= self.bytes_max =>
                {
                    return Box::pin(self.handle_large(head, reader, is_compressed, len)).await;
                }
                Ok(_) => Body::new(reader),
                Err(status) => return Ok(status.into_http()),
            }
        };
        self.services.handle(Request::from_parts(head, body)).await
    }

    async fn handle_large(
        self: Arc<Self>,
        head: Parts,
        mut reader: Reader,
        is_compressed: bool,
        len: usize,
    ) -> Result<Response<Body>, Infallible> {
        let method = Method::at(head.uri.path());
        let bytes = match self.receive(&mut reader, method, is_compressed, len).await {
            Ok(bytes) => bytes,
            Err(status) => return Ok(status.into_http()),
        };
        let _reservation = reader.end_upload();
        // tonic would wait for the end of the body, and a client could keep the reservation that way.
        let body = Body::new(axum::body::Body::from(reader.into_buffered()));
        let response = self.services.handle(Request::from_parts(head, body));
        if bytes > INLINE_BYTES_MAX {
            caller::on_worker(response).await
        } else {
            response.await
        }
    }

    /// Buffers a message, and returns its size after decompression.
    async fn receive(
        &self,
        reader: &mut Reader,
        method: Option<Method>,
        is_compressed: bool,
        len: usize,
    ) -> Result<usize, Status> {
        let framed = PREFIX_BYTES + len;
        reader.begin_or_skip(&self.budget, method, framed).await?;
        // One more byte, to reach the end of the body.
        let message = reader.peek(framed + 1).await?.get(..framed);
        // gzip ends with the original size. Decompression fails if that is wrong.
        let original = message
            .filter(|_| is_compressed)
            .and_then(<[u8]>::last_chunk);
        let original = original.map_or(0, |size| u32::from_le_bytes(*size) as usize);
        if original > framed {
            reader.begin_upload(&self.budget, method, original.min(self.bytes_max))?;
        }
        Ok(original.max(framed))
    }
}

/// Whether the client of this method sends a stream. Its call starts before the first message.
pub(super) fn streams_requests(path: &str) -> bool {
    matches!(
        path,
        "/conclave.v1.Channel/Connect"
            | "/conclave.v1.Oracle/Stream"
            | "/conclave.v1.Queue/Work"
            | "/conclave.v1.Session/Watch"
            | "/etcdserverpb.Lease/LeaseKeepAlive"
            | "/etcdserverpb.Watch/Watch"
            | "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
    )
}

/// The messages of a request stream. One without room ends the stream, except on a channel.
struct Messages {
    handler: Arc<GrpcHandler>,
    method: Option<Method>,
    reader: Reader,
    splitter: Option<FrameSplitter>,
}

impl Messages {
    fn new(handler: Arc<GrpcHandler>, head: &mut Parts, reader: Reader) -> Box<Self> {
        let method = Method::at(head.uri.path());
        let splitter = (method == Some(Method::ChannelConnect)).then(|| {
            let (large, calls) = mpsc::unbounded_channel();
            head.extensions.insert(LargeCalls::new(calls));
            FrameSplitter { large, left: 0 }
        });
        Box::new(Self {
            handler,
            method,
            reader,
            splitter,
        })
    }

    fn into_body(self: Box<Self>) -> Body {
        let messages = stream::try_unfold(self, async |mut messages| {
            let next = Some(messages.next().await?).filter(|next| !next.is_empty());
            Ok::<_, Status>(next.map(|next| (next, messages)))
        });
        Body::new(axum::body::Body::from_stream(messages))
    }

    /// The next message with its prefix; nothing at the end.
    async fn next(&mut self) -> Result<Bytes, Status> {
        let reader = &mut self.reader;
        let budget = &self.handler.budget;
        if let Some(splitter) = self.splitter.as_mut().filter(|splitter| splitter.left > 0) {
            return splitter.next(reader, budget).await;
        }
        let prefix = framing::parse(reader.peek(PREFIX_BYTES).await?);
        let Some((is_compressed, len)) = prefix.filter(|it| it.1 <= self.handler.bytes_max) else {
            return reader.take_some().await;
        };
        match &mut self.splitter {
            Some(_) if len <= channel::FRAME_BYTES => {}
            Some(splitter) if !is_compressed => {
                reader.skip(PREFIX_BYTES).await?;
                splitter.left = len;
                return splitter.next(reader, budget).await;
            }
            _ => reader.begin_upload(budget, self.method, len)?,
        }
        let message = reader.take(PREFIX_BYTES + len).await;
        reader.end_upload();
        message
    }
}
