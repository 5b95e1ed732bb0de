//! Log messages about a server's settings and role.

use crate::{
    api::{http, native::cluster::role_name},
    config::options::{Member, Settings},
    net::acceptor::peer_check::Kind,
    node::context::ServiceContext,
    server::{HEALTH_EVERY, listeners::Addresses},
};
use conclave_core::replica::{Role, Status};
use conclave_tls::issue::SERVER_NAME;
use std::{sync::Arc, time::Duration};
use tokio::time;

/// How often the warning of absent founders is repeated, so that it stays in recent logs without
/// flooding them.
const ABSENT_LOGGED_EVERY: Duration = Duration::from_secs(30);

/// A new member with a wrong address can still dial out, so nothing else in its log looks wrong.
pub(crate) async fn warn_if_unreached(context: Arc<ServiceContext>) {
    time::sleep(Duration::from_millis(10 * context.settings.election_ms)).await;
    if !context.votes() && context.handle.status().leader.is_none() {
        let topology = &context.settings.topology;
        let own = topology.own();
        let is_local = |it: &Member| it.peer_url.host() == "localhost";
        match topology.others().find(|it| is_local(it) && !is_local(own)) {
            Some(other) => tracing::warn!(
                "no leader has reached this member, and it cannot reach member {0} at {1}, which \
                 is this machine; run `conclave member update {0} --peer-urls URL`",
                other.id,
                other.peer_url
            ),
            None => tracing::warn!(
                "no leader has reached this member at {}; if that address is wrong, run `conclave \
                 member update {} --peer-urls URL`; otherwise check that the others are at {}",
                own.peer_url,
                own.id,
                Vec::from_iter(topology.others().map(|member| member.peer_url.to_string()))
                    .join(", ")
            ),
        }
    }
}

/// A new cluster needs more than a majority for its first start. A member that registered with a
/// discovery cluster and never started is otherwise just an unreachable peer in the log.
pub(crate) async fn warn_of_absent_founders(context: Arc<ServiceContext>) {
    let mut pause = Duration::from_millis(3 * context.settings.election_ms);
    loop {
        time::sleep(pause).await;
        pause = ABSENT_LOGGED_EVERY;
        let status = context.handle.status();
        if status.role != Role::Joining {
            return;
        }
        let links = context.peers.reports().into_iter();
        let absent = Vec::from_iter(links.filter(|it| !it.is_connected).map(|it| it.name));
        if context.votes() && !absent.is_empty() {
            tracing::warn!(
                absent = absent.join(","),
                "the first start waits for members that are listed, or registered for discovery, \
                 but have not come; start them, or look in their logs for why they cannot connect"
            );
        }
    }
}

/// Logs security warnings once this member knows whether authentication is enabled.
pub(crate) async fn warn_of_exposures(context: Arc<ServiceContext>) {
    while http::is_ready(&context).await.is_err() {
        time::sleep(HEALTH_EVERY).await;
    }
    let has_users = context.handle.status().auth.is_enabled();
    for exposure in context.settings.exposures(has_users) {
        tracing::warn!("{exposure}");
    }
}

pub(crate) fn log_start(settings: &Settings, addresses: &Addresses) {
    let topology = &settings.topology;
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        name = settings.name,
        member = %topology.own().id,
        cluster = %format_args!("{:x}", topology.cluster),
        members = topology.members().len(),
        data_dir = %settings.data_dir.display(),
        clients = ?addresses.clients,
        peers = ?addresses.peers,
        peer_tls = %settings.peer_mode,
        io_threads = settings.io_threads,
        "starting"
    );
    log_idle_tls(settings);
    log_optional_certificates(settings);
    log_shared_ca(settings);
    for url in settings.advertised_wildcards() {
        tracing::warn!(%url, "advertising an address that other machines cannot dial");
    }
}

/// It is refused only once there are users, and the peer port can be reached.
fn log_shared_ca(settings: &Settings) {
    let peers = settings.peer_tls.as_ref();
    let Some(peers) = peers.filter(|it| it.demands && !it.has_allowed_names()) else {
        return;
    };
    let clients = settings.client_tls.as_ref();
    let is_shared = clients.is_some_and(|it| it.trust.shares_ca_with(&peers.trust));
    let name = match Kind::own(peers) {
        Kind::Server => SERVER_NAME,
        Kind::Other if !is_shared => return,
        Kind::Client | Kind::Other => "NAMES",
    };
    tracing::warn!(
        "the peer CA also signs client certificates: admit only members with \
        `--peer-cert-allowed-cn {name}`, or move to a separate peer CA (docs/operating/tls.md)"
    );
}

/// A port has addresses with and without TLS while its users move to TLS.
fn log_optional_certificates(settings: &Settings) {
    for (who, tls, addresses) in [
        ("clients", &settings.client_tls, &settings.listen_client),
        ("peers", &settings.peer_tls, &settings.listen_peer),
    ] {
        let demands = tls.as_ref().is_some_and(|it| it.demands);
        for address in addresses.iter().filter(|it| demands && !it.is_tls()) {
            tracing::warn!("{who} need no certificate at {address}, which accepts plaintext");
        }
    }
}

/// In etcd's style and with `--peer-tls=off`, unused certificates are only a warning.
fn log_idle_tls(settings: &Settings) {
    for (is_idle, port) in [
        (settings.idle_client_tls, "client"),
        (settings.idle_peer_tls, "peer"),
    ] {
        if is_idle {
            tracing::warn!(
                "the TLS settings for {port}s have no effect, because no {port} address uses https"
            );
        }
    }
}

pub(crate) fn log_leader(status: &Status, had_leader: bool) {
    let term = status.term;
    let role = role_name(status.role);
    let Some(leader) = status.leader else {
        if had_leader {
            tracing::warn!(term, role, "the leader is no longer known");
        } else {
            tracing::info!(term, role, "no leader is known yet");
        }
        return;
    };
    let name = status
        .roster
        .seats
        .get(&leader)
        .map_or("", |member| member.name.as_str());
    let leads = status.role == Role::Leader;
    tracing::info!(term = status.term, leader = name, id = %leader, leads, "a leader is known");
}
