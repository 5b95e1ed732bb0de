//! `grpc.health.v1.Health`: reports whether this member is serving.

use std::{pin::Pin, sync::Arc};

use async_trait::async_trait;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status, metadata::MetadataValue};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_server::Health,
};

use crate::{
    api::{http::checks, schemas::SERVICES},
    node::context::ServiceContext,
};

/// The service name for which `Check` runs the checks of `/readyz`.
const READYZ: &str = "readyz";

/// Tracks whether this member is serving. Streams end when the sender is dropped.
#[derive(Clone, Debug)]
pub(crate) struct HealthService {
    pub(crate) serves: watch::Receiver<bool>,
    pub(crate) context: Arc<ServiceContext>,
}

#[async_trait]
impl Health for HealthService {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if request.get_ref().service == READYZ {
            return Ok(readiness(&self.context).await);
        }
        if !is_known(&request) {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(response(status(*self.serves.borrow()))))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Streams the current status and each change. The protocol requires the stream to stay open
    /// for an unknown service, which may appear later.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let changes = WatchStream::new(self.serves.clone()).map(status);
        let statuses = if is_known(&request) {
            changes.left_stream()
        } else {
            stream::iter([ServingStatus::ServiceUnknown])
                .chain(changes.filter_map(async |_| None))
                .right_stream()
        };
        let statuses = statuses.map(|status| Ok(response(status)));
        Ok(Response::new(Box::pin(statuses)))
    }
}

/// The standard response has no reason field, so the reason goes into the metadata.
async fn readiness(context: &ServiceContext) -> Response<HealthCheckResponse> {
    let ready = checks::ready(context).await;
    let mut response = Response::new(response(status(ready.is_ok())));
    let metadata = response.metadata_mut();
    let value = |text: String| MetadataValue::from_bytes(text.as_bytes());
    let cluster = format!("{:x}", context.settings.topology.cluster);
    metadata.insert_bin("conclave-cluster-bin", value(cluster));
    match ready.map(|()| leader(context)) {
        Ok(Some(leader)) => drop(metadata.insert_bin("conclave-leader-bin", value(leader))),
        Ok(None) => {}
        Err(problem) => drop(metadata.insert_bin("conclave-problem-bin", value(problem))),
    }
    for name in checks::missing_members(context) {
        metadata.append_bin("conclave-missing-bin", value(name));
    }
    // Name the voters here, since without a leader no client can log in to list them.
    let roster = Arc::clone(&context.handle.status().roster);
    let topology = context.settings.topology.with(&roster);
    for voter in topology
        .current_members()
        .filter(|it| roster.is_voter(it.id))
    {
        metadata.append_bin("conclave-voter-bin", value(voter.name.clone()));
    }
    response
}

/// The term and the leader's process. Unlike the cluster ID, it differs between any two clusters,
/// even if one is a copy of the other.
fn leader(context: &ServiceContext) -> Option<String> {
    let status = context.handle.status();
    let boot = context.peers.boot_of(status.leader?)?;
    Some(format!("{} {boot:x}", status.term))
}

/// The empty name is the whole server. All services have the same status.
fn is_known(request: &Request<HealthCheckRequest>) -> bool {
    let service = &request.get_ref().service;
    service.is_empty() || SERVICES.contains(service)
}

fn status(serves: bool) -> ServingStatus {
    if serves {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}
