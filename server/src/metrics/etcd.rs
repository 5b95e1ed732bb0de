//! etcd's metrics, with its names, types and labels, for existing dashboards and alerts. Those
//! without a counterpart, such as database commits, are omitted.

use std::sync::atomic::AtomicU64;

use conclave_core::replica::Role;
use rustix::process::{Resource, getrlimit};
use tonic::Code;

use super::{LinkCounters, Metrics, Page, Readings, counter, gauge, histogram::histogram, load};
use crate::{etcd_format::VERSION, methods::Method};

pub(super) fn render(page: &mut Page, metrics: &Metrics, readings: &Readings<'_>) {
    consensus(page, readings);
    store(page, readings);
    work(page, metrics);
    links(page, readings);
    calls(page, metrics);
    files(page);
}

fn consensus(page: &mut Page, readings: &Readings<'_>) {
    let status = readings.status;
    page.gauge(
        "etcd_server_has_leader",
        "Whether a leader is known.",
        u8::from(status.leader.is_some()),
    );
    page.gauge(
        "etcd_server_is_leader",
        "Whether this member is the leader.",
        u8::from(status.role == Role::Leader),
    );
    page.gauge(
        "etcd_server_is_learner",
        "Whether this member is a learner.",
        u8::from(!status.roster.is_voter(readings.id)),
    );
    page.counter(
        "etcd_server_leader_changes_seen_total",
        "Leader changes seen.",
        status.leaders_seen.0,
    );
    page.gauge(
        "etcd_server_proposals_committed_total",
        "Entries committed.",
        status.committed,
    );
    page.gauge(
        "etcd_server_proposals_applied_total",
        "Entries applied.",
        status.applied,
    );
    page.gauge(
        "etcd_server_proposals_pending",
        "Entries not yet committed.",
        status.last.saturating_sub(status.committed),
    );
    for (name, label) in [
        ("etcd_server_id", ("server_id", &*readings.id.to_string())),
        ("etcd_server_version", ("server_version", VERSION)),
    ] {
        let metric = gauge(name, "Always 1; see the label.");
        page.begin(metric);
        page.series(metric, &[label], 1);
    }
}

fn store(page: &mut Page, readings: &Readings<'_>) {
    let status = readings.status;
    page.gauge(
        "etcd_server_quota_backend_bytes",
        "Storage quota in bytes.",
        readings.quota_bytes,
    );
    page.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "State size in bytes.",
        status.state_bytes,
    );
    page.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "State size in bytes.",
        status.state_bytes,
    );
    page.gauge("etcd_debugging_mvcc_keys_total", "Keys.", status.keys);
    page.gauge(
        "etcd_debugging_mvcc_current_revision",
        "Current revision.",
        status.revision,
    );
    page.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Compacted revision.",
        status.compacted,
    );
    page.gauge(
        "etcd_debugging_mvcc_watcher_total",
        "Watchers.",
        status.watching.watchers,
    );
    page.gauge(
        "etcd_debugging_mvcc_slow_watcher_total",
        "Slow watchers.",
        status.watching.behind,
    );
    page.counter(
        "etcd_debugging_mvcc_events_total",
        "Events sent.",
        status.watching.events,
    );
}

fn work(page: &mut Page, metrics: &Metrics) {
    let handled =
        |method: Method, code: Code| load(&metrics.methods[method as usize].handled[code as usize]);
    for (name, method) in [
        ("etcd_mvcc_range_total", Method::KvRange),
        ("etcd_mvcc_put_total", Method::KvPut),
        ("etcd_mvcc_delete_total", Method::KvDeleteRange),
        ("etcd_mvcc_txn_total", Method::KvTxn),
    ] {
        let metric = counter(name, "Requests of this type served by this member.");
        page.one(metric, handled(method, Code::Ok));
    }
    let writes = [
        Method::KvPut,
        Method::KvDeleteRange,
        Method::KvTxn,
        Method::LeaseGrant,
        Method::LeaseRevoke,
    ];
    let failed = writes.map(|method| handled(method, Code::Unavailable));
    page.counter(
        "etcd_server_proposals_failed_total",
        "Writes that failed for lack of a leader.",
        failed.iter().sum::<u64>(),
    );
    page.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from clients.",
        load(&metrics.received_bytes),
    );
    page.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to clients.",
        load(&metrics.sent_bytes),
    );
    let syncs = histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "Latency of log writes, including the sync.",
    );
    page.begin(syncs);
    metrics.syncs.render(page, syncs, &[]);
}

fn links(page: &mut Page, readings: &Readings<'_>) {
    let links = || readings.links.iter().map(|it| (it.id.to_string(), it));
    let mut each = |metric, label, counted: fn(&LinkCounters) -> &AtomicU64| {
        page.begin(metric);
        for (id, link) in links() {
            page.series(metric, &[(label, &id)], load(counted(&link.counters)));
        }
    };
    let sent = counter(
        "etcd_network_peer_sent_bytes_total",
        "Bytes sent to a member.",
    );
    each(sent, "To", |link| &link.sent_bytes);
    let received = counter(
        "etcd_network_peer_received_bytes_total",
        "Bytes received from a member.",
    );
    each(received, "From", |link| &link.received_bytes);
    let dropped = counter("etcd_network_peer_sent_failures_total", "Messages dropped.");
    each(dropped, "To", |link| &link.dropped);
    let active = gauge("etcd_network_active_peers", "Whether a peer is connected.");
    page.begin(active);
    for (id, link) in links() {
        let labels = [("Local", &*readings.id.to_string()), ("Remote", &id)];
        page.series(active, &labels, u8::from(link.is_connected));
    }
    let trips = histogram(
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time to a member.",
    );
    page.begin(trips);
    for (id, link) in links() {
        link.counters
            .round_trips
            .render(page, trips, &[("To", &id)]);
    }
}

fn calls(page: &mut Page, metrics: &Metrics) {
    let methods = Method::ALL.iter().zip(&metrics.methods);
    let methods: Vec<_> = methods
        .filter_map(|(method, counters)| Some((labels(*method)?, counters)))
        .collect();
    let started = counter("grpc_server_started_total", "etcd API calls started.");
    page.begin(started);
    for (labels, counters) in &methods {
        page.series(started, labels, load(&counters.started));
    }
    let handled = counter("grpc_server_handled_total", "etcd API calls completed.");
    page.begin(handled);
    for (labels, counters) in &methods {
        let counts = (0..)
            .map(Code::from_i32)
            .zip(counters.handled.iter().map(load));
        for (code, count) in counts.filter(|(code, count)| *count > 0 || *code == Code::Ok) {
            let code = [("grpc_code", &*name_in_go(code))];
            page.series(handled, &[&code[..], labels].concat(), count);
        }
    }
    if metrics.times_calls {
        let times = histogram("grpc_server_handling_seconds", "Call latency.");
        page.begin(times);
        for (labels, counters) in methods.iter().filter(|(_, it)| load(&it.started) > 0) {
            counters.times.render(page, times, labels);
        }
    }
}

/// `None` for a method of the native API, whose label has no package.
fn labels(method: Method) -> Option<[(&'static str, &'static str); 3]> {
    let (service, name) = method.label().split_once('/')?;
    let kind = match method {
        Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
        Method::Snapshot | Method::KvRangeStream | Method::V3Observe => "server_stream",
        _ => "unary",
    };
    let labels = [
        ("grpc_method", name),
        ("grpc_service", service),
        ("grpc_type", kind),
    ];
    service.contains('.').then_some(labels)
}

fn name_in_go(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    }
}

fn files(page: &mut Page) {
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        page.gauge("process_open_fds", "Open file descriptors.", open.count());
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        page.gauge("process_max_fds", "Open file limit.", limit);
    }
}
