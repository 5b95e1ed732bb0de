//! Both APIs over HTTP and JSON: the native one under `/v1/`, and etcd's under `/v3/`.
//!
//! Each path maps to a method, whose messages are converted from and to JSON by reflection. The
//! gRPC service is called in-process, so JSON shares its code, limits, permissions and metrics.

mod call;
mod dialect;
mod etcd;
mod native;
mod openapi;
mod printer;
mod responses;
mod splitter;
mod streams;
mod strict;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use axum::{
    Router,
    http::{StatusCode, Uri, header, uri::PathAndQuery},
    response::{IntoResponse, Response},
    routing::{any, get, post},
};
use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DescriptorPool, MessageDescriptor, MethodDescriptor};
use tonic::{
    Status,
    client::GrpcService,
    codegen::{Body as HttpBody, StdError},
};

pub(crate) use self::dialect::Dialect;
use self::{call::Call, dialect::JSON};
use crate::{
    api::framing::{PREFIX_BYTES, prefix},
    budget::Budget,
    methods,
};

/// A larger request is parsed on the worker thread, since that can take over a millisecond.
const INLINE_BYTES_MAX: usize = 16 << 10;
const OPENAPI: &str = "/v1/openapi.json";
/// Size allowance for JSON over protobuf, for base64, field names and escapes.
const JSON_FACTOR: usize = 2;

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
pub(crate) fn routes(services: &impl Services, budget: &Arc<Budget>, bytes_max: usize) -> Router {
    let document = async || ([(header::CONTENT_TYPE, JSON)], DOCUMENT.as_str());
    let mut router = Router::new()
        .route(OPENAPI, get(document).fallback(unknown))
        .route(native::PREFIX, any(unknown))
        .route("/v1/{*unknown}", any(unknown));
    for (path, method) in METHODS.iter() {
        let call = Call {
            method,
            services: services.clone(),
            budget: Arc::clone(budget),
            json_max: bytes_max * JSON_FACTOR,
        };
        let serve = post(move |request| call.serve(request));
        router = match method.dialect {
            Dialect::Etcd => router.route(path, serve),
            Dialect::Native => router.route(path, serve.fallback(not_post)),
        };
    }
    router
}

async fn unknown(uri: Uri) -> Response {
    let text = format!("no method at {}; GET {OPENAPI} lists all", uri.path());
    Dialect::Native.error_response(&Status::unimplemented(text), false)
}

async fn not_post() -> impl IntoResponse {
    let status = Status::invalid_argument("every method needs POST; with curl, add -d '{}'");
    (
        StatusCode::METHOD_NOT_ALLOWED,
        Dialect::Native.error_response(&status, false),
    )
}

/// Whether the method at this path responds with a stream of lines.
pub(crate) fn is_stream(path: &str) -> bool {
    METHODS.get(path).is_some_and(|method| method.streams_out)
}

/// Each path with the schema of its requests.
#[cfg(feature = "fuzzing")]
pub(crate) fn requests() -> impl Iterator<Item = (&'static str, MessageDescriptor)> {
    METHODS
        .iter()
        .map(|(path, method)| (path.as_str(), method.input.clone()))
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
    rpc: Option<methods::Method>,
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
            rpc: methods::Method::at(&path),
            path: path.try_into().expect("identifiers are valid in a path"),
            input: method.input(),
            output: method.output(),
            streams_in: method.is_client_streaming(),
            streams_out: method.is_server_streaming(),
        }
    }

    /// Converts a request from JSON to a gRPC message with its prefix.
    fn convert(&self, json: &[u8]) -> Result<Bytes, Status> {
        let message = self.dialect.parse(&self.input, json)?;
        let len = message.encoded_len();
        let mut framed = Vec::with_capacity(PREFIX_BYTES + len);
        framed.extend(prefix(false, len));
        message
            .encode(&mut framed)
            .expect("a vector grows as needed");
        Ok(framed.into())
    }
}

#[cfg(test)]
mod tests;
