//! HTTP endpoints for health, metrics and version, served on the same addresses as gRPC.

pub(crate) mod browsers;
pub(crate) mod checks;
mod scrape;

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use conclave_core::replica::Query;
use serde_json::json;
use tokio::time;

use crate::{
    config::{
        options::Settings,
        tls::{Port, Tls},
    },
    etcd_format::VERSION,
    metrics::Readings,
    node::{caller, context::ServiceContext},
};

/// Timeout for the replica to respond to a health check. A healthy read is far quicker, and a
/// Kubernetes probe waits no longer by default.
pub(crate) const READY_WITHIN: Duration = Duration::from_secs(1);

pub(crate) fn routes(context: Arc<ServiceContext>) -> Router {
    Router::new()
        .route("/health", get(health))
        .route("/metrics", get(metrics))
        .route("/version", get(version))
        .merge(checks::routes())
        .with_state(context)
}

pub(crate) async fn unknown() -> Response {
    (StatusCode::NOT_FOUND, "not found\n").into_response()
}

/// Whether a request with these headers is a gRPC call.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Whether a linearizable read succeeds.
pub(crate) async fn is_ready(context: &ServiceContext) -> Result<(), String> {
    if !context.peers.has_started() {
        return Err("this member is looking for other clusters on its list".to_owned());
    }
    if let needed @ 1.. = context.peers.voters_needed() {
        return Err(format!(
            "this new cluster serves once {needed} of its servers vote"
        ));
    }
    if context.handle.is_stalled() {
        return Err("this member has stalled: it waits for its disk".to_owned());
    }
    match time::timeout(READY_WITHIN, context.read(Query::Barrier)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("read timed out".to_owned()),
    }
}

/// Compatible with etcd's `/health`.
async fn health(State(context): State<Arc<ServiceContext>>, uri: Uri) -> Response {
    let (status, health, reason) =
        match unhealthy_reason(&context, uri.query().unwrap_or_default()).await {
            None => (StatusCode::OK, "true", String::new()),
            Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, "false", reason),
        };
    // The content type is plain text, as in etcd.
    let body = json!({ "health": health, "reason": reason });
    (status, body.to_string()).into_response()
}

/// Why the member is unhealthy, in etcd's wording. The query can exclude alarms, and
/// `serializable=true` checks only local state.
async fn unhealthy_reason(context: &ServiceContext, query: &str) -> Option<String> {
    let has = |parameter: &str| query.split('&').any(|given| given == parameter);
    let status = context.handle.status();
    if status.is_out_of_space() && !has("exclude=NOSPACE") {
        return Some("ALARM NOSPACE".to_owned());
    }
    if has("serializable=true") {
        return status.is_behind.then(|| "RANGE ERROR:no state".to_owned());
    }
    if status.leader.is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }
    let read = is_ready(context).await;
    read.err().map(|reason| format!("RANGE ERROR:{reason}"))
}

async fn metrics(State(context): State<Arc<ServiceContext>>, headers: HeaderMap) -> Response {
    let status = context.handle.status();
    if !status.auth.is_enabled() && browsers::is_rebound(&context.settings, &headers) {
        let text = "the Host of this request is not this machine; list it in --host-whitelist\n";
        return (StatusCode::MISDIRECTED_REQUEST, text).into_response();
    }
    let reads = async {
        tokio::join!(
            scrape::queues(&context),
            scrape::slots(&context),
            scrape::held(&context),
            scrape::clock_offsets(&context)
        )
    };
    let ((queues, trouble), slots, held, clock_offsets) = caller::as_member(reads).await;
    let health = context.handle.health();
    let space = context.handle.space();
    let text = context.metrics.render(&Readings {
        status: &status,
        member: &context.settings.name,
        leader_priority: context.settings.leader_priority,
        watched_sessions: context.hub.watched(),
        log_bytes: context.handle.log_bytes(),
        log_cache_bytes: context.handle.log_cache_bytes(),
        is_disk_slow: health.is_disk_slow,
        sync_latency: context.handle.sync_latency(),
        is_stalled: health.is_stalled,
        failed_reads: context.handle.failed_log_reads() + context.bodies.late_reads(),
        postpones_writes: health.postpones_writes,
        is_checkpoint_overdue: health.is_checkpoint_overdue,
        allowance_bytes: context.settings.allowance().limit_bytes(),
        installs: context.handle.installs(),
        id: context.settings.topology.own().id,
        quota_bytes: context.settings.quota_bytes,
        budget: context.budget.report(),
        waiting_call_rejections: context.waiting_calls.rejections(),
        watch_buffer: context.handle.watch_buffer(),
        links: context.peers.reports(),
        queues: &queues,
        trouble,
        held,
        slots: &slots.slots,
        benched_instances: slots.benched_instances,
        clock_offsets,
        projected_bytes: space.projected_bytes,
        disks_reject_keys: space.disks_reject_keys,
        is_short_of_space: space.is_quota_short,
        queue_disk: context.queue_disk(),
        certificates: certificates(&context.settings),
        issuers: scrape::issuers(&context),
        rejected_logins: context.logins.rejections.counts(),
    });
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}

/// The expiry time of each port's certificate.
fn certificates(settings: &Settings) -> Vec<(Port, i64)> {
    let ports = [
        (Port::Clients, &settings.client_tls),
        (Port::Peers, &settings.peer_tls),
    ];
    let ends_at = |(port, tls): (Port, &Option<Tls>)| {
        let pair = tls.as_ref()?.pair(&settings.data_dir);
        Some((port, pair.ends_at()?))
    };
    ports.into_iter().filter_map(ends_at).collect()
}

/// etcd's `/version` response, plus Conclave's name and version.
async fn version() -> Response {
    let body = json!({
        "etcdserver": VERSION,
        "etcdcluster": VERSION,
        "storage": VERSION,
        "server": "conclave",
        "version": env!("CARGO_PKG_VERSION"),
    });
    let kind = [(header::CONTENT_TYPE, "application/json")];
    (kind, body.to_string()).into_response()
}
