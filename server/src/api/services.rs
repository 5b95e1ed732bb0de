//! The gRPC services of a thread, found by name.
//!
//! Some errors come from tonic itself: a message that is too long, an unknown method. They are
//! reworded to etcd's texts, since clients of etcd compare them.
//!
//! Clients may compress their requests and then get compressed answers, as from etcd. Most clients
//! only announce that they could read compressed answers. These clients get plain ones, since
//! compression costs more than the rest of a call.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    future::{Future, ready},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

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
    api::etcd::status,
    auth::identity::Identity,
    node::{
        caller::{self, Claim, ClientAddress},
        context::ServiceContext,
    },
};

/// The paths of the native API. Its clients take RESOURCE_EXHAUSTED for overload and would repeat a
/// message that is too long, so they get tonic's own error.
const NATIVE: &str = "/conclave.";
/// The header that says how the messages of a call are compressed.
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// How tonic's services answer a call.
type Work = BoxFuture<'static, Result<Response<Body>, Infallible>>;
type Serve = dyn Fn(Request<Body>) -> Work + Send + Sync;

/// See the module. Cheap to clone, which happens for each connection and each call over JSON.
#[derive(Clone, Default)]
pub(crate) struct Services {
    by_name: Arc<BTreeMap<&'static str, Forms>>,
    /// Knows the users.
    context: Option<Arc<ServiceContext>>,
}

/// One service in two forms: for calls with plain messages, and for calls with compressed ones.
#[derive(Clone)]
struct Forms {
    plain: Arc<Serve>,
    compressing: Arc<Serve>,
}

/// Adds tonic's services to `$services`. A message may have `$bytes_max` bytes after decompression.
/// This is a macro because tonic has no trait for the settings of a service.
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
    /// Adds a service in both of its forms.
    pub(crate) fn with<S>(mut self, plain: S, compressing: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = Work>,
        S: NamedService + Clone + Send + Sync + 'static,
    {
        // Each call gets its own clone, since `call` needs `&mut`. tonic's services are always
        // ready, so `poll_ready` is skipped.
        let serve =
            |service: S| -> Arc<Serve> { Arc::new(move |request| service.clone().call(request)) };
        let forms = Forms {
            plain: serve(plain),
            compressing: serve(compressing),
        };
        Arc::make_mut(&mut self.by_name).insert(S::NAME, forms);
        self
    }

    /// Services that know the users of the cluster.
    pub(crate) fn for_users_of(context: &Arc<ServiceContext>) -> Self {
        Self {
            by_name: Arc::default(),
            context: Some(Arc::clone(context)),
        }
    }

    /// Answers a call, in the name of the user that its token or its connection names.
    pub(crate) fn answer(&self, request: Request<Body>) -> PendingAnswer {
        let path = request.uri().path_and_query().cloned();
        let claim = Claim::of(&request);
        let address = request.extensions().get::<ClientAddress>().cloned();
        let work = match (&self.context, claim) {
            (Some(context), Some(claim)) => {
                let (services, context) = (self.clone(), Arc::clone(context));
                Box::pin(async move {
                    let refusal = match claim.verify(&context).await {
                        Ok(identity) => return services.answer_as(identity, request).await,
                        Err(refusal) => refusal,
                    };
                    let status = match request.uri().path().starts_with(NATIVE) {
                        true => context.status_of(refusal),
                        false => status::Error::from(refusal).into_status(),
                    };
                    Ok(status.into_http())
                })
            }
            _ => self.work(request),
        };
        let work = match address {
            Some(address) => Box::pin(caller::at(address, work)),
            None => work,
        };
        PendingAnswer { path, work }
    }

    async fn answer_as(
        &self,
        identity: Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Infallible> {
        let answer = caller::scope(identity.clone(), self.work(request)).await?;
        Ok(answer.map(|body| Body::new(caller::Answer { identity, body })))
    }

    /// Fails if the service is unknown.
    fn work(&self, request: Request<Body>) -> Work {
        let name = service(request.uri().path()).to_owned();
        let name = name.as_str();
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

/// The service name in the path of a method.
fn service(path: &str) -> &str {
    let path = path.strip_prefix('/').unwrap_or(path);
    path.rsplit_once('/').map_or("", |(service, _)| service)
}

/// For callers within the process, such as the JSON gateway.
impl Service<Request<Body>> for Services {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = PendingAnswer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> PendingAnswer {
        self.answer(request)
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.by_name.keys()).finish()
    }
}

pub(crate) struct PendingAnswer {
    path: Option<PathAndQuery>,
    work: Work,
}

impl Future for PendingAnswer {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(self.work.as_mut().poll(context))?;
        let path = self.path.as_ref().map_or("", PathAndQuery::path);
        Poll::Ready(Ok(reworded(response, path)))
    }
}

/// Replaces tonic's own errors with etcd's. Only an answer without any message has its status among
/// the headers.
fn reworded(response: Response<Body>, path: &str) -> Response<Body> {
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
