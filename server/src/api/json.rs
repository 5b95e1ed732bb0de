//! Both APIs over HTTP and JSON: the native one under `/v1/`, and etcd's under `/v3/`.
//!
//! Each path maps to a method, whose messages are converted from and to JSON by reflection. The
//! gRPC service is called in-process, so JSON shares its code, limits, permissions and metrics.

mod codec;
mod dialect;
mod etcd;
mod native;
mod openapi;
mod splitter;
mod streams;
mod strict;

use std::{collections::BTreeMap, sync::LazyLock};

use axum::{
    Router,
    body::{self, Body},
    extract::Request,
    http::{HeaderMap, StatusCode, Uri, header, uri::PathAndQuery},
    response::{IntoResponse, Response},
    routing::{any, get, post},
};
use bytes::Bytes;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use tokio::sync::oneshot;
use tonic::{
    Code, Status,
    client::{Grpc, GrpcService},
    codegen::{Body as HttpBody, StdError},
    metadata::{Ascii, MetadataKey, MetadataValue},
};

pub(crate) use self::dialect::Dialect;
use self::{
    codec::Codec,
    dialect::{JSON, too_large},
    streams::{Messages, lines},
};
use crate::{auth::identity::CertifiedUser, node::caller::ClientAddress};

const OPENAPI: &str = "/v1/openapi.json";
/// Size allowance for JSON over protobuf, for base64, field names and escapes.
const JSON_FACTOR: usize = 2;
/// Headers with this prefix become gRPC metadata, without the prefix.
const METADATA_PREFIX: &str = "grpc-metadata-";

static SCHEMAS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(conclave_proto::DESCRIPTORS).expect("the embedded descriptors are valid")
});

/// All methods by their HTTP path.
static METHODS: LazyLock<BTreeMap<String, Method>> = LazyLock::new(|| {
    let mut methods = BTreeMap::new();
    for (path, method) in native::methods(&SCHEMAS) {
        methods.insert(path, Method::new(&method, Dialect::Native));
    }
    for (name, path) in etcd::PATHS {
        let method = find(name).expect("every path maps to a method in the schemas");
        for version in etcd::VERSIONS {
            let method = Method::new(&method, Dialect::Etcd);
            methods.insert(format!("/{version}/{path}"), method);
        }
    }
    methods
});

static DOCUMENT: LazyLock<String> =
    LazyLock::new(|| format!("{:#}\n", openapi::document(&native::methods(&SCHEMAS))));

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

/// Routes all methods to `services`. `bytes_max` limits the size of a request message.
pub(crate) fn routes(services: &impl Services, bytes_max: usize) -> Router {
    let document = async || ([(header::CONTENT_TYPE, JSON)], DOCUMENT.as_str());
    let mut router = Router::new()
        .route(OPENAPI, get(document).fallback(unknown))
        .route(native::PREFIX, any(unknown))
        .route("/v1/{*unknown}", any(unknown));
    for (path, method) in METHODS.iter() {
        let (services, json_max) = (services.clone(), bytes_max * JSON_FACTOR);
        let serve = post(move |request| method.serve(services, request, json_max));
        router = match method.dialect {
            Dialect::Etcd => router.route(path, serve),
            Dialect::Native => router.route(path, serve.fallback(not_post)),
        };
    }
    router
}

async fn unknown(uri: Uri) -> Response {
    let text = format!("no method at {}; GET {OPENAPI} lists all", uri.path());
    Dialect::Native.refused(&Status::unimplemented(text), false)
}

async fn not_post() -> impl IntoResponse {
    let status = Status::invalid_argument("every method needs POST; with curl, add -d '{}'");
    (
        StatusCode::METHOD_NOT_ALLOWED,
        Dialect::Native.refused(&status, false),
    )
}

/// Whether the method at this path responds with a stream of lines.
pub(crate) fn is_stream(path: &str) -> bool {
    METHODS.get(path).is_some_and(|method| method.streams_out)
}

/// Finds a method by its full name, such as `etcdserverpb.KV/Range`.
fn find(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('/')?;
    let service = SCHEMAS.get_service_by_name(service)?;
    service.methods().find(|known| known.name() == method)
}

#[derive(Debug)]
struct Method {
    dialect: Dialect,
    /// The gRPC path.
    path: PathAndQuery,
    input: MessageDescriptor,
    output: MessageDescriptor,
    streams_in: bool,
    streams_out: bool,
}

impl Method {
    fn new(method: &MethodDescriptor, dialect: Dialect) -> Method {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        Method {
            dialect,
            path: path.try_into().expect("identifiers are valid in a path"),
            input: method.input(),
            output: method.output(),
            streams_in: method.is_client_streaming(),
            streams_out: method.is_server_streaming(),
        }
    }

    async fn serve(&self, services: impl Services, request: Request, json_max: usize) -> Response {
        if self.dialect == Dialect::Native && request.uri().query().is_some_and(|it| !it.is_empty())
        {
            let text = "arguments belong in the JSON body, not in the query string";
            return self.dialect.refused(&Status::invalid_argument(text), false);
        }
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
        answer.unwrap_or_else(|status| self.dialect.refused(&status, self.streams_out))
    }

    async fn call(
        &self,
        mut grpc: Grpc<impl Services>,
        metadata: Metadata,
        body: Body,
        json_max: usize,
    ) -> Result<Response, Status> {
        let read = body::to_bytes(body, json_max).await;
        let json = read.map_err(|_| too_large(json_max))?;
        let message = self.dialect.parse(&self.input, &json)?;
        ready(&mut grpc).await?;
        let request = request(metadata, message);
        let codec = Codec(self.output.clone());
        let answer = grpc.unary(request, self.path.clone(), codec).await?;
        let json = self.dialect.print(answer.get_ref())?;
        Ok(([(header::CONTENT_TYPE, JSON)], json).into_response())
    }

    /// Waits for the first message before responding, so an early error can set the HTTP status.
    async fn stream(
        &self,
        mut grpc: Grpc<impl Services>,
        metadata: Metadata,
        body: Body,
        json_max: usize,
    ) -> Result<Response, Status> {
        let mut messages = Messages::new(body, json_max, self.input.clone(), self.dialect);
        let first = messages.next().await?;
        let (report, mut malformed) = oneshot::channel();
        let (path, codec) = (self.path.clone(), Codec(self.output.clone()));
        ready(&mut grpc).await?;
        let answers = if self.streams_in {
            let request = request(metadata, messages.rest(first, report));
            grpc.streaming(request, path, codec).await?
        } else {
            drop(report);
            if self.dialect == Dialect::Native
                && first.is_some()
                && messages.next().await?.is_some()
            {
                return Err(Status::invalid_argument("this method takes one request"));
            }
            let first = first.unwrap_or_else(|| DynamicMessage::new(self.input.clone()));
            let request = request(metadata, first);
            grpc.server_streaming(request, path, codec).await?
        };
        let mut answers = answers.into_inner();
        let first = streams::next(&mut answers, &mut malformed).await?;
        let lines = Body::from_stream(lines(self.dialect, first, answers, malformed));
        Ok(([(header::CONTENT_TYPE, self.dialect.stream_type())], lines).into_response())
    }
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
