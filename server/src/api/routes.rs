//! Routes all requests on the client addresses.

use std::{convert::Infallible, future::Future, sync::Arc, time::Duration};

use axum::Router;
use conclave_proto::v1::{
    barrier_server::BarrierServer, channel_server::ChannelServer, cluster_server::ClusterServer,
    counter_server::CounterServer, election_server::ElectionServer, history_server::HistoryServer,
    inspect_server::InspectServer, keys_server::KeysServer, lock_server::LockServer,
    oracle_server::OracleServer, queue_server::QueueServer, safe_point_server::SafePointServer,
    session_server::SessionServer, slots_server::SlotsServer,
};
use futures_util::{TryFutureExt as _, future::Either};
use tokio::{sync::watch, time};
use tonic::{
    body::Body,
    codegen::{
        Service as _,
        http::{Request, Response, header},
    },
};
use tonic_health::pb::health_server::HealthServer;
use tonic_reflection::server::Builder;

use crate::{
    api::{
        console, deadline, etcd,
        health::HealthService,
        http::{
            self,
            browsers::{self, Policy},
        },
        json,
        native::{
            barrier::BarrierService, channel::ChannelService, cluster::ClusterService,
            counter::CounterService, election::ElectionService, history::HistoryService,
            inspect::InspectService, keys::KeysService, lock::LockService, oracle::OracleService,
            queue::QueueService, safe_point::SafePointService, session::SessionService,
            slots::SlotsService,
        },
        request::GrpcHandler,
        response::body::trailers,
        schemas,
        services::{HEALTH, Services, with_all},
    },
    auth::{identity::CertifiedUser, other_hosts::OtherHost},
    budget::{Budget, stall::Last, waiting::CountGuard},
    node::context::ServiceContext,
};

/// How much a gRPC message may exceed the request size limit, as in etcd. A slightly oversized
/// request then gets the service's error, and not the transport's.
pub(crate) const REQUEST_OVERHEAD_BYTES: usize = 512 << 10;
/// How much of a rejected request's body is drained. It covers an ordinary request, and little is
/// buffered for one that is rejected anyway.
const DRAIN_BYTES_MAX: usize = 64 << 10;
/// How long that may take. A streaming client never ends its body, and gets its rejection this
/// late.
const DRAIN_WITHIN: Duration = Duration::from_secs(1);

/// The handlers of one listener: gRPC services and HTTP paths.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    grpc: Arc<GrpcHandler>,
    http: Router,
    policy: Arc<Policy>,
    is_tls: bool,
}

impl Routes {
    /// All handlers, for one I/O thread.
    pub(crate) fn new(context: &Arc<ServiceContext>, serves: watch::Receiver<bool>) -> Self {
        let health = HealthService {
            serves,
            context: Arc::clone(context),
        };
        let bytes_max = context.settings.max_request_bytes + REQUEST_OVERHEAD_BYTES;
        let services = native_services(context, health, bytes_max);
        let services = etcd::add_services(services, context, bytes_max);
        let access = &context.settings.access;
        let budget = Arc::clone(&context.budget);
        let json = match (access.disable_grpc_gateway, access.disable_console) {
            (true, _) => Router::new(),
            (false, true) => json::routes(&services, &budget, bytes_max),
            (false, false) => json::routes(&services, &budget, bytes_max).merge(console::routes()),
        };
        Self {
            grpc: Arc::new(GrpcHandler {
                services,
                budget,
                bytes_max,
            }),
            http: prepared(http::routes(Arc::clone(context)).merge(json)),
            policy: Arc::new(Policy::for_clients(&context.settings)),
            is_tls: false,
        }
    }

    /// The handlers for listeners that serve only health and metrics.
    pub(crate) fn of_metrics(context: &Arc<ServiceContext>) -> Self {
        Self {
            grpc: without_services(Arc::clone(&context.budget)),
            http: prepared(http::routes(Arc::clone(context))),
            policy: Arc::new(Policy::for_metrics(&context.settings)),
            is_tls: false,
        }
    }

    /// Only these HTTP handlers.
    pub(crate) fn of_http(http: Router) -> Self {
        Self {
            grpc: without_services(Budget::new(0)),
            http: http.with_state(()),
            policy: Arc::default(),
            is_tls: false,
        }
    }

    /// The same handlers for one connection.
    pub(crate) fn for_connection(self, is_tls: bool) -> Self {
        Self { is_tls, ..self }
    }

    /// Makes room for more blocked calls while a connection holds the result.
    pub(crate) fn count_connection(&self) -> Option<CountGuard> {
        self.grpc.services.count_connection()
    }

    /// Handles a request within the client's timeout.
    pub(crate) fn handle(
        &self,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + Send + use<> {
        if let Some(response) = self.policy.intercept(&request, self.is_tls) {
            return Either::Left(Box::pin(after_body(
                request.into_body(),
                response.map(Body::new),
            )));
        }
        let budget = Arc::clone(&self.grpc.budget);
        let is_grpc = http::is_grpc(request.headers());
        let last: Last = if is_grpc { trailers } else { Err };
        let future = deadline::within(request, |mut request| {
            if is_grpc {
                if request.uri().path().starts_with(HEALTH) {
                    // Health checks need no user, and verifying one may require a leader.
                    request.extensions_mut().remove::<CertifiedUser>();
                    request.extensions_mut().remove::<OtherHost>();
                }
                return Either::Left(Arc::clone(&self.grpc).handle(request));
            }
            let origin = request.headers().get(header::ORIGIN).cloned();
            let future = self.http.clone().call(request);
            Either::Right(future.map_ok(|response| match origin {
                Some(origin) => browsers::share(response, origin).map(Body::new),
                None => response.map(Body::new),
            }))
        });
        Either::Right(future.map_ok(move |response| evictable(response, &budget, last)))
    }
}

fn without_services(budget: Arc<Budget>) -> Arc<GrpcHandler> {
    Arc::new(GrpcHandler {
        services: Services::default(),
        budget,
        bytes_max: 0,
    })
}

/// Lets the budget end a response that holds some of it.
fn evictable(response: Response<Body>, budget: &Budget, last: Last) -> Response<Body> {
    match response.extensions().get().copied() {
        Some(held) => response.map(|body| budget.readers.register(body, held, last)),
        None => response,
    }
}

/// Drains the body first: an early response resets the HTTP/2 stream, and `curl` then discards it.
async fn after_body(body: Body, response: Response<Body>) -> Result<Response<Body>, Infallible> {
    let read = axum::body::to_bytes(axum::body::Body::new(body), DRAIN_BYTES_MAX);
    time::timeout(DRAIN_WITHIN, read).await.ok();
    Ok(response)
}

fn native_services(
    context: &Arc<ServiceContext>,
    health: HealthService,
    bytes_max: usize,
) -> Services {
    let reflection_v1 = reflection().build_v1();
    let reflection_v1alpha = reflection().build_v1alpha();
    with_all!(
        Services::for_users_of(context),
        bytes_max,
        [
            SessionServer::new(SessionService(Arc::clone(context))),
            LockServer::new(LockService(Arc::clone(context))),
            ElectionServer::new(ElectionService(Arc::clone(context))),
            SlotsServer::new(SlotsService(Arc::clone(context))),
            CounterServer::new(CounterService(Arc::clone(context))),
            BarrierServer::new(BarrierService(Arc::clone(context))),
            QueueServer::new(QueueService(Arc::clone(context))),
            KeysServer::new(KeysService(Arc::clone(context))),
            OracleServer::new(OracleService(Arc::clone(context))),
            SafePointServer::new(SafePointService(Arc::clone(context))),
            ClusterServer::new(ClusterService(Arc::clone(context))),
            HistoryServer::new(HistoryService(Arc::clone(context))),
            InspectServer::new(InspectService(Arc::clone(context))),
            ChannelServer::new(ChannelService(Arc::clone(context))),
            HealthServer::new(health),
            reflection_v1.expect("the embedded descriptors are valid"),
            reflection_v1alpha.expect("the embedded descriptors are valid"),
        ]
    )
}

/// Finalizes the router once instead of on every request.
fn prepared(router: Router) -> Router {
    router.fallback(http::unknown).with_state(())
}

fn reflection() -> Builder<'static> {
    Builder::configure()
        .register_file_descriptor_set(schemas::public())
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reflection_shows_the_native_api_and_nothing_internal() {
        let schemas = schemas::public();
        let packages: Vec<_> = schemas.file.iter().map(|file| file.package()).collect();
        assert!(packages.contains(&"conclave.v1"));
        assert!(!packages.contains(&"conclave.internal"));
        reflection().build_v1().unwrap();
        reflection().build_v1alpha().unwrap();
    }
}
