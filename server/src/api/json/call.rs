//! Serves one JSON call through its gRPC service.

use std::{future::poll_fn, sync::Arc, time::Duration};

use axum::{
    body::Body,
    extract::Request,
    http::{self, HeaderMap, HeaderName, HeaderValue, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body::Body as _;
use tokio::{sync::oneshot, time::timeout};
use tonic::{Status, codegen::StdError};

use super::{
    Dialect, INLINE_BYTES_MAX, Method, Services,
    dialect::{JSON, too_large},
    responses::Responses,
    streams::{self, Messages},
};
use crate::{
    api::request::reader::Reader,
    auth::{identity::CertifiedUser, other_hosts::OtherHost},
    budget::{Budget, SMALL_BYTES, stall::HeldMemory},
    node::caller,
};

/// Headers with this prefix become gRPC metadata, without the prefix.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// Without this header, nginx holds back a response until its buffer is full.
const UNBUFFERED: [(&str, &str); 1] = [("x-accel-buffering", "no")];
/// The most that [`discard`] reads. Far above any request limit, since discarding takes no memory,
/// but an endless body must end somewhere.
const DISCARDED_BYTES_MAX: usize = 1 << 30;
/// How long [`discard`] reads: enough for a large upload, while a stalled client cannot keep the
/// call open.
const DISCARD_WITHIN: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(super) struct Call<S> {
    pub(super) method: &'static Method,
    pub(super) services: S,
    pub(super) budget: Arc<Budget>,
    /// The maximum size of a request message.
    pub(super) json_max: usize,
}

impl<S: Services> Call<S> {
    pub(super) async fn serve(self, request: Request) -> Response {
        let dialect = self.method.dialect;
        let streams_out = self.method.streams_out;
        if dialect == Dialect::Native && request.uri().query().is_some_and(|it| !it.is_empty()) {
            let text = "arguments belong in the JSON body, not in the query string";
            return dialect.error_response(&Status::invalid_argument(text), false);
        }
        let len = request.body().size_hint().exact();
        let (head, body) = request.into_parts();
        let head = self.grpc_head(&head);
        let reader = Reader::new(tonic::body::Body::new(body));
        let response = if streams_out {
            Box::pin(self.stream(head, reader)).await
        } else {
            self.unary(head, reader, len).await
        };
        response.unwrap_or_else(|status| dialect.error_response(&status, streams_out))
    }

    async fn unary(
        self,
        head: http::Request<()>,
        mut reader: Reader,
        len: Option<u64>,
    ) -> Result<Response, Status> {
        let json = self.receive(&mut reader, len).await?;
        let mut reservation = reader.end_upload();
        if let Some(reservation) = &mut reservation {
            reservation.resize(json.len());
        }
        let is_large = json.len() > INLINE_BYTES_MAX;
        let sent = async move {
            let message = self.method.convert(&json)?;
            drop(json);
            self.send(head, message.into()).await
        };
        let mut responses = if is_large {
            Box::pin(caller::on_worker(sent)).await?
        } else {
            sent.await?
        };
        drop(reservation);
        let len = responses.wait().await?;
        let len = len.ok_or_else(|| Status::internal("the response has no message"))?;
        let first = responses.begin(len).await?;
        if !responses.is_within_message() {
            return Ok(respond(JSON, None, first.into()));
        }
        let held = responses.held;
        let rest = stream::try_unfold(Box::new(responses), async |mut responses| {
            Ok::<_, Status>(if responses.is_within_message() {
                Some((responses.resume(Vec::new()).await?, responses))
            } else {
                None
            })
        });
        let pieces = stream::iter([Ok(first)]).chain(rest);
        Ok(respond(JSON, held, Body::from_stream(pieces)))
    }

    /// Reads a whole body, whose length may be known.
    async fn receive(&self, reader: &mut Reader, len: Option<u64>) -> Result<Bytes, Status> {
        let too_many = self.json_max + 1;
        let bytes = match len.map(|len| usize::try_from(len).unwrap_or(usize::MAX)) {
            Some(len) if len >= too_many => {
                if len <= DISCARDED_BYTES_MAX {
                    discard(reader).await?;
                }
                return Err(too_large(self.json_max));
            }
            Some(len) => len,
            None => match reader.peek(SMALL_BYTES + 1).await?.len() {
                len @ ..=SMALL_BYTES => len,
                _ => too_many,
            },
        };
        reader
            .begin_or_skip(&self.budget, self.method.rpc, bytes)
            .await?;
        let json = reader.take(bytes).await?;
        if json.len() >= too_many {
            drop((json, reader.end_upload()));
            discard(reader).await?;
            return Err(too_large(self.json_max));
        }
        // Reach the end of the body, or HTTP/2 would reset the stream.
        reader.peek(1).await?;
        Ok(json)
    }

    /// Waits for the first message before responding, so an early error can set the HTTP status.
    async fn stream(self, head: http::Request<()>, reader: Reader) -> Result<Response, Status> {
        let method = self.method;
        let mut messages = Messages::new(method, reader, self.json_max, Arc::clone(&self.budget));
        let first = messages.next().await?;
        let (report, mut malformed) = oneshot::channel();
        let body = if method.streams_in {
            Body::from_stream(messages.rest(first, report))
        } else {
            drop(report);
            if method.dialect == Dialect::Native
                && first.is_some()
                && messages.next().await?.is_some()
            {
                return Err(Status::invalid_argument("this method takes one request"));
            }
            first.map_or_else(|| method.convert(b""), Ok)?.into()
        };
        let mut responses = self.send(head, body).await?;
        streams::wait(&mut responses, &mut malformed).await?;
        let kind = method.dialect.stream_type();
        let held = responses.held;
        let lines = streams::lines(method, responses, malformed);
        Ok((UNBUFFERED, respond(kind, held, Body::from_stream(lines))).into_response())
    }

    /// The gRPC request with the caller's metadata and certificate.
    fn grpc_head(&self, head: &Parts) -> http::Request<()> {
        let mut request = http::Request::new(());
        *request.method_mut() = http::Method::POST;
        *request.version_mut() = http::Version::HTTP_2;
        *request.uri_mut() = self.method.path.clone().into();
        *request.headers_mut() = metadata(&head.headers);
        if let Some(user) = head.extensions.get::<CertifiedUser>() {
            request.extensions_mut().insert(user.clone());
        }
        if let Some(host) = head.extensions.get::<OtherHost>() {
            request.extensions_mut().insert(*host);
        }
        request
    }

    async fn send(mut self, head: http::Request<()>, body: Body) -> Result<Responses, Status> {
        let unavailable = |error: StdError| Status::unavailable(error.to_string());
        let ready = poll_fn(|context| self.services.poll_ready(context).map_err(Into::into));
        ready.await.map_err(unavailable)?;
        let response = self
            .services
            .call(head.map(|()| tonic::body::Body::new(body)));
        let response = response.await.map_err(|error| unavailable(error.into()))?;
        Responses::new(self.method, response.map(tonic::body::Body::new))
    }
}

/// Reads the rest of an oversized body. A client that is still sending when the connection closes
/// may miss the rejection, as the JDK's does, and retry forever.
async fn discard(reader: &mut Reader) -> Result<(), Status> {
    let skipped = timeout(DISCARD_WITHIN, reader.skip(DISCARDED_BYTES_MAX));
    skipped.await.unwrap_or(Ok(()))
}

fn metadata(headers: &HeaderMap) -> HeaderMap {
    let passed = headers.iter().filter_map(|(name, value)| {
        let name = match name.as_str() {
            name @ ("authorization" | conclave_proto::RENEWAL_EVENTS_HEADER) => name,
            name => name.strip_prefix(METADATA_PREFIX)?,
        };
        // Drop names that start with `grpc-`, which would change how messages are encoded.
        let name = HeaderName::try_from(name)
            .ok()
            .filter(|_| !name.starts_with("grpc-"));
        Some((name?, value.clone()))
    });
    let mut metadata = HeaderMap::from_iter(passed);
    metadata.insert(header::TE, HeaderValue::from_static("trailers"));
    metadata.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    metadata
}

fn respond(kind: &'static str, held: Option<HeldMemory>, body: Body) -> Response {
    let mut response = ([(header::CONTENT_TYPE, kind)], body).into_response();
    if let Some(held) = held {
        response.extensions_mut().insert(held);
    }
    response
}
