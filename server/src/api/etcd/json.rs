//! The etcd API over HTTP and JSON, compatible with grpc-gateway. Used by `curl` and Patroni.
//!
//! Each path maps to a method, whose messages are converted from and to JSON by reflection. The
//! gRPC service is called in-process, so both APIs share code, limits, metrics and errors.

mod forms;
mod paths;
mod splitter;

use std::{convert::Infallible, mem, sync::LazyLock};

use axum::{
    Router,
    body::{self, Body, BodyDataStream},
    extract::Request,
    http::{HeaderMap, header, uri::PathAndQuery},
    response::{IntoResponse as _, Response},
    routing::post,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use tonic::{
    Code, Status, Streaming,
    client::{Grpc, GrpcService},
    codegen::{Body as HttpBody, StdError},
    metadata::{Ascii, MetadataKey, MetadataValue},
};

pub(crate) use self::forms::{error_line, refused};
use self::{forms::Codec, paths::PATHS, splitter::Splitter};
use crate::{auth::identity::CertifiedUser, node::caller::ClientAddress};

/// Path prefixes. etcd 3.3 clients use `/v3beta/`.
const VERSIONS: [&str; 2] = ["v3", "v3beta"];
/// Size allowance for JSON over protobuf, for base64, field names and escapes.
const JSON_FACTOR: usize = 2;
/// Headers with this prefix become gRPC metadata, without the prefix.
const METADATA_PREFIX: &str = "grpc-metadata-";

static SCHEMAS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(conclave_proto::DESCRIPTORS).expect("the embedded descriptors are valid")
});

pub(crate) trait Services:
    GrpcService<
        tonic::body::Body,
        ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
        Error: Into<StdError>,
        Future: Send,
    > + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> Services for S where
    S: GrpcService<
            tonic::body::Body,
            ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
            Error: Into<StdError>,
            Future: Send,
        > + Clone
        + Send
        + Sync
        + 'static
{
}

/// Routes all etcd methods to `services`. `bytes_max` limits the size of a request message.
pub(crate) fn routes(services: &impl Services, bytes_max: usize) -> Router {
    let mut router = Router::new();
    for (name, path) in PATHS {
        let method = Method::find(name).expect("every path maps to a method in the schemas");
        for version in VERSIONS {
            let (method, services) = (method.clone(), services.clone());
            let json_max = bytes_max * JSON_FACTOR;
            let serve = move |request| method.serve(services, request, json_max);
            router = router.route(&format!("/{version}/{path}"), post(serve));
        }
    }
    router
}

/// Whether the method at this path responds with a stream of lines.
pub(crate) fn is_stream(path: &str) -> bool {
    let below = |version: &&'static str| {
        path.strip_prefix('/')?
            .strip_prefix(*version)?
            .strip_prefix('/')
    };
    let Some(below) = VERSIONS.iter().find_map(below) else {
        return false;
    };
    let of_method = PATHS.iter().find(|(_, known)| *known == below);
    of_method
        .and_then(|(name, _)| Method::find(name))
        .is_some_and(|method| method.streams_out)
}

#[derive(Clone, Debug)]
struct Method {
    path: PathAndQuery,
    input: MessageDescriptor,
    output: MessageDescriptor,
    streams_in: bool,
    streams_out: bool,
}

impl Method {
    /// Finds a method by its full name, such as `etcdserverpb.KV/Range`.
    fn find(name: &str) -> Option<Method> {
        let (service, method) = name.split_once('/')?;
        let service = SCHEMAS.get_service_by_name(service)?;
        let method = service.methods().find(|known| known.name() == method)?;
        Some(Method {
            path: PathAndQuery::try_from(format!("/{name}")).ok()?,
            input: method.input(),
            output: method.output(),
            streams_in: method.is_client_streaming(),
            streams_out: method.is_server_streaming(),
        })
    }

    async fn serve(self, services: impl Services, request: Request, json_max: usize) -> Response {
        let metadata = Metadata {
            pairs: metadata(request.headers()),
            user: request.extensions().get().cloned(),
            address: request.extensions().get().cloned(),
        };
        let body = request.into_body();
        let grpc = Grpc::new(services).max_decoding_message_size(usize::MAX);
        let answer = if self.streams_out {
            self.stream(grpc, metadata, body, json_max).await
        } else {
            self.call(grpc, metadata, body, json_max).await
        };
        answer.unwrap_or_else(|status| refused(&status, self.streams_out))
    }

    async fn call(
        &self,
        mut grpc: Grpc<impl Services>,
        metadata: Metadata,
        body: Body,
        json_max: usize,
    ) -> Result<Response, Status> {
        let read = body::to_bytes(body, json_max).await;
        let json = read.map_err(|_| forms::too_large(json_max))?;
        let message = forms::parse(&self.input, &json)?;
        ready(&mut grpc).await?;
        let request = request(metadata, message);
        let codec = Codec(self.output.clone());
        let answer = grpc.unary(request, self.path.clone(), codec).await?;
        let json = forms::print(answer.get_ref())?;
        Ok(([(header::CONTENT_TYPE, forms::JSON)], json).into_response())
    }

    /// Waits for the first message before responding, so an early error can set the HTTP status.
    async fn stream(
        &self,
        mut grpc: Grpc<impl Services>,
        metadata: Metadata,
        body: Body,
        json_max: usize,
    ) -> Result<Response, Status> {
        let mut messages = Messages {
            body: body.into_data_stream(),
            splitter: Splitter::new(json_max),
            input: self.input.clone(),
        };
        let first = messages.next().await?;
        ready(&mut grpc).await?;
        let (path, codec) = (self.path.clone(), Codec(self.output.clone()));
        let answers = if self.streams_in {
            let request = request(metadata, messages.rest(first));
            grpc.streaming(request, path, codec).await?
        } else {
            let first = first.unwrap_or_else(|| DynamicMessage::new(self.input.clone()));
            let request = request(metadata, first);
            grpc.server_streaming(request, path, codec).await?
        };
        let mut answers = answers.into_inner();
        let first = answers.message().await?;
        let lines = Body::from_stream(lines(first, answers));
        Ok(([(header::CONTENT_TYPE, forms::JSON)], lines).into_response())
    }
}

/// The messages in a request body: a sequence of JSON objects.
struct Messages {
    body: BodyDataStream,
    splitter: Splitter,
    input: MessageDescriptor,
}

impl Messages {
    /// Returns the next message as soon as it is complete, or `None` at the end.
    async fn next(&mut self) -> Result<Option<DynamicMessage>, Status> {
        loop {
            if let Some(json) = self.splitter.take() {
                return forms::parse(&self.input, &json).map(Some);
            }
            let Some(chunk) = self.body.next().await else {
                let rest = self.splitter.rest();
                let is_empty = rest.trim_ascii().is_empty();
                return match is_empty {
                    true => Ok(None),
                    false => forms::parse(&self.input, &rest).map(Some),
                };
            };
            let chunk = chunk.map_err(|error| Status::cancelled(error.to_string()))?;
            self.splitter.push(&chunk)?;
        }
    }

    /// Streams `first` and the remaining messages. A malformed message ends the stream silently,
    /// because a request cannot be rejected once the response has started.
    fn rest(self, first: Option<DynamicMessage>) -> impl Stream<Item = DynamicMessage> + Send {
        let others = stream::unfold(self, |mut messages| async move {
            match messages.next().await {
                Ok(message) => message.map(|message| (message, messages)),
                Err(error) => {
                    tracing::debug!(%error, "request stream failed");
                    None
                }
            }
        });
        // If the body was empty, do not read it again.
        let is_empty = first.is_none();
        stream::iter(first).chain(others.take_while(move |_| std::future::ready(!is_empty)))
    }
}

/// The lines of a streamed response. An error is always the last line.
fn lines(
    first: Option<DynamicMessage>,
    answers: Streaming<DynamicMessage>,
) -> impl Stream<Item = Result<Bytes, Infallible>> {
    let first = first.map(Ok);
    stream::unfold((first, Some(answers)), |(mut first, answers)| async move {
        let mut answers = answers?;
        let next = match mem::take(&mut first) {
            Some(first) => Some(first),
            None => answers.message().await.transpose(),
        };
        let line = next?.and_then(|message| forms::result_line(&message));
        Some(match line {
            Ok(line) => (Ok(line), (None, Some(answers))),
            Err(status) => (Ok(error_line(&status)), (None, None)),
        })
    })
}

/// Metadata and extensions to forward to the gRPC call.
struct Metadata {
    pairs: Vec<(MetadataKey<Ascii>, MetadataValue<Ascii>)>,
    /// The user named by the client certificate.
    user: Option<CertifiedUser>,
    address: Option<ClientAddress>,
}

fn metadata(headers: &HeaderMap) -> Vec<(MetadataKey<Ascii>, MetadataValue<Ascii>)> {
    let passed = headers.iter().filter_map(|(name, value)| {
        let name = name.as_str();
        let name = match name {
            "authorization" => name,
            _ => name.strip_prefix(METADATA_PREFIX)?,
        };
        let key = MetadataKey::from_bytes(name.as_bytes()).ok()?;
        let value = MetadataValue::try_from(value.as_bytes()).ok()?;
        Some((key, value))
    });
    passed.collect()
}

fn request<T>(metadata: Metadata, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    for (key, value) in metadata.pairs {
        request.metadata_mut().insert(key, value);
    }
    if let Some(user) = metadata.user {
        request.extensions_mut().insert(user);
    }
    if let Some(address) = metadata.address {
        request.extensions_mut().insert(address);
    }
    request
}

async fn ready(grpc: &mut Grpc<impl Services>) -> Result<(), Status> {
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::new(Code::Unavailable, error.into().to_string()))
}

#[cfg(test)]
mod tests;
