//! Dispatches gRPC calls to a thread's services by name.
//!
//! tonic's own errors (oversized message, unknown method) are reworded to match etcd, because etcd
//! clients compare the messages.
//!
//! As in etcd, a response is compressed only if the request was. Most clients merely advertise
//! support and get uncompressed responses, since compression costs more than the rest of a call.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    future::{Future, ready},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use conclave_core::replica::Failure;
use futures_util::future::BoxFuture;
use tonic::{
    Code, Status,
    body::Body,
    codegen::{
        Service,
        http::{HeaderName, Request, Response, uri::PathAndQuery},
    },
    server::NamedService,
};

use crate::{
    api::{etcd::status, response, starting},
    auth::{identity::Identity, other_hosts::OtherHost},
    budget::waiting::CountGuard,
    methods::Method,
    node::{
        caller::{self, Credentials},
        context::ServiceContext,
        status::ApiError,
    },
};

/// The native API's path prefix. Its clients treat RESOURCE_EXHAUSTED as overload and would retry
/// an oversized message, so they get tonic's original error.
const NATIVE: &str = "/conclave.";
/// The path prefix of the gRPC health service.
pub(crate) const HEALTH: &str = "/grpc.health.v1.Health/";
/// The header that names a call's compression.
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// The future returned by tonic's services.
type Work = BoxFuture<'static, Result<Response<Body>, Infallible>>;
type Serve = dyn Fn(Request<Body>) -> Work + Send + Sync;

/// The services by name. Cheap to clone, which happens per connection and per JSON call.
#[derive(Clone, Default)]
pub(crate) struct Services {
    by_name: Arc<BTreeMap<&'static str, ServiceVariants>>,
    /// Used to authenticate callers.
    context: Option<Arc<ServiceContext>>,
}

/// Two instances of a service: for uncompressed and for compressed calls.
#[derive(Clone)]
struct ServiceVariants {
    plain: Arc<Serve>,
    compressing: Arc<Serve>,
}

/// Adds tonic services to `$services`. `$bytes_max` limits the decompressed message size. This is a
/// macro because tonic has no trait for service settings.
macro_rules! with_all {
    ($services:expr, $bytes_max:expr, [$($service:expr),+ $(,)?]) => {{
        let gzip = tonic::codec::CompressionEncoding::Gzip;
        let services = $services;
        $(
            let plain = $service.max_decoding_message_size($bytes_max);
            let compressing = plain.clone().accept_compressed(gzip).send_compressed(gzip);
            let services = services.with(plain, compressing);
        )+
        services
    }};
}
pub(crate) use with_all;

impl Services {
    /// Adds the uncompressed and compressed instances of a service.
    pub(crate) fn with<S>(mut self, plain: S, compressing: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = Work>,
        S: NamedService + Clone + Send + Sync + 'static,
    {
        // Clone per call because `call` needs `&mut`. Skip `poll_ready`: tonic is always ready.
        let serve =
            |service: S| -> Arc<Serve> { Arc::new(move |request| service.clone().call(request)) };
        let forms = ServiceVariants {
            plain: serve(plain),
            compressing: serve(compressing),
        };
        Arc::make_mut(&mut self.by_name).insert(S::NAME, forms);
        self
    }

    /// Creates an empty set of services that authenticates its callers.
    pub(crate) fn for_users_of(context: &Arc<ServiceContext>) -> Self {
        Self {
            by_name: Arc::default(),
            context: Some(Arc::clone(context)),
        }
    }

    /// Handles a call as the user identified by its token or client certificate.
    pub(crate) fn handle(&self, request: Request<Body>) -> ResponseFuture {
        let path = request.uri().path_and_query().cloned();
        let Ok(count_guard) = self.admit(&request) else {
            let status = status_for(is_native(&request), Failure::Overloaded);
            let work = Box::pin(ready(Ok(status.into_http())));
            return ResponseFuture {
                path,
                work,
                _count_guard: None,
            };
        };
        let is_exempt = || request.uri().path().starts_with(HEALTH);
        let work = match &self.context {
            Some(context) if !starting::is_over(context) && !is_exempt() => {
                let services = self.clone();
                let context = Arc::clone(context);
                Box::pin(async move {
                    match starting::hold(&context, is_native(&request)).await {
                        Ok(()) => services.identify(request).await,
                        Err(error) => Ok(rejection(&context, &request, error)),
                    }
                })
            }
            _ => self.identify(request),
        };
        ResponseFuture {
            path,
            work,
            _count_guard: count_guard,
        }
    }

    /// Counts a call if it may wait.
    fn admit(&self, request: &Request<Body>) -> Result<Option<CountGuard>, Failure> {
        match (&self.context, Method::at(request.uri().path())) {
            (Some(context), Some(method)) => context.waiting_calls.admit(method),
            _ => Ok(None),
        }
    }

    /// Counts a connection until the result is dropped.
    pub(crate) fn count_connection(&self) -> Option<CountGuard> {
        Some(self.context.as_ref()?.waiting_calls.count_connection())
    }

    fn identify(&self, request: Request<Body>) -> Work {
        let is_of_other_host = request.extensions().get::<OtherHost>().is_some();
        match (&self.context, Credentials::of(&request)) {
            (Some(context), claim) if claim.is_some() || is_of_other_host => {
                let services = self.clone();
                let context = Arc::clone(context);
                Box::pin(async move {
                    match caller::identify(&context, claim, is_of_other_host).await {
                        Ok(identity) => services.handle_as(identity, request).await,
                        Err(error) => Ok(rejection(&context, &request, error)),
                    }
                })
            }
            _ => self.work(request),
        }
    }

    async fn handle_as(
        &self,
        identity: Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Infallible> {
        let served = caller::scope(identity.clone(), self.work(request)).await?;
        Ok(response::attach(served)
            .map(|body| Body::new(caller::IdentifiedBody { identity, body })))
    }

    /// Fails if the service is unknown.
    fn work(&self, request: Request<Body>) -> Work {
        let name = service(request.uri().path());
        match self.by_name.get(name) {
            Some(forms) if request.headers().contains_key(ENCODING) => (forms.compressing)(request),
            Some(forms) => (forms.plain)(request),
            None => {
                let status = Status::unimplemented(format!("unknown service {name}"));
                Box::pin(ready(Ok(status.into_http())))
            }
        }
    }
}

fn is_native(request: &Request<Body>) -> bool {
    request.uri().path().starts_with(NATIVE)
}

/// The response to a call whose caller could not be identified.
fn rejection(context: &ServiceContext, request: &Request<Body>, error: ApiError) -> Response<Body> {
    if is_native(request) {
        context.status_of(error).into_http()
    } else {
        status::Error::from(error).into_status().into_http()
    }
}

/// The status of a call that failed before it reached its service.
pub(crate) fn status_for(is_native: bool, failure: Failure) -> Status {
    if is_native {
        ApiError::from(failure).into_status(None)
    } else {
        status::Error::from(ApiError::from(failure)).into_status()
    }
}

/// The service name in the path of a method.
fn service(path: &str) -> &str {
    let path = path.strip_prefix('/').unwrap_or(path);
    path.rsplit_once('/').map_or("", |(service, _)| service)
}

/// For in-process callers, such as the JSON gateway.
impl Service<Request<Body>> for Services {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        self.handle(request)
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.by_name.keys()).finish()
    }
}

pub(crate) struct ResponseFuture {
    path: Option<PathAndQuery>,
    work: Work,
    _count_guard: Option<CountGuard>,
}

impl Future for ResponseFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(self.work.as_mut().poll(context))?;
        let path = self.path.as_ref().map_or("", PathAndQuery::path);
        Poll::Ready(Ok(with_etcd_errors(response::attach(response), path)))
    }
}

/// Replaces tonic's errors with etcd's. Only a trailers-only response has a status in its headers.
fn with_etcd_errors(response: Response<Body>, path: &str) -> Response<Body> {
    let Some(status) = Status::from_header_map(response.headers()) else {
        return response;
    };
    if status.code() == Code::Unimplemented && status.message().is_empty() {
        return status::unknown_method(path).into_http();
    }
    match status::too_long(&status) {
        Some(status) if !path.starts_with(NATIVE) => status.into_http(),
        _ => response,
    }
}
