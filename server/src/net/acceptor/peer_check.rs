//! Checks that a certificate from a trusted CA belongs to a member.
//!
//! As in etcd, a certificate that names hosts must match the connection's source address. Two more
//! rules protect clusters that use `ca.pem` and `server.pem` from `conclave certs` on the peer
//! port.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use conclave_tls::{
    Names,
    issue::{ORGANIZATION, SERVER_NAME},
};
use hickory_resolver::{
    Resolver,
    proto::rr::{Name, RData},
};
use tokio::{net::lookup_host, task::JoinSet, time};

use super::RejectionLog;
use crate::config::tls::Tls;

/// Shorter than the handshake timeout, so that the log names the real cause.
const LOOKUPS_WITHIN: Duration = Duration::from_secs(5);

/// The certificate checks of the peer port.
#[derive(Debug)]
pub(super) struct PeerCheck {
    /// Whether certificates are verified, and not just against the system's CAs.
    pub(super) has_own_ca: bool,
    checks_address: bool,
    has_allowed_names: bool,
    /// The certificate that this member dials with.
    own: Kind,
    warnings: Arc<RejectionLog>,
}

/// Which output of `conclave certs` a certificate is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Server,
    Client,
    Other,
}

impl Kind {
    /// The kind that a member with these settings dials with.
    pub(crate) fn own(tls: &Tls) -> Self {
        let names = tls.dials_with.as_ref().and_then(|pair| pair.names());
        names.as_ref().map_or(Self::Other, Self::of)
    }

    fn of(names: &Names) -> Self {
        match (names.organization.as_deref(), names.common_name.as_deref()) {
            (Some(ORGANIZATION), _) if names.hosts().is_empty() => Self::Client,
            (Some(ORGANIZATION), Some(SERVER_NAME)) => Self::Server,
            _ => Self::Other,
        }
    }
}

impl PeerCheck {
    pub(super) fn new(tls: &Tls, checks_address: bool) -> Self {
        Self {
            checks_address,
            has_own_ca: tls.demands && tls.trust.authorities.is_some(),
            has_allowed_names: tls.has_allowed_names(),
            own: Kind::own(tls),
            warnings: Arc::default(),
        }
    }

    /// Fails with the reason if the peer is rejected. `from` is `None` for a Unix socket.
    pub(super) async fn check(&self, names: Names, from: Option<IpAddr>) -> Result<(), String> {
        let kind = Kind::of(&names);
        if kind == Kind::Client && self.own != Kind::Client && !self.has_allowed_names {
            let name = names.common_name.unwrap_or_default();
            return Err(format!(
                "its certificate was issued to the client `{name}`, not to a member"
            ));
        }
        let Some(from) = from.filter(|_| self.checks_address) else {
            return Ok(());
        };
        if (kind, self.own) != (Kind::Server, Kind::Server) {
            return check_address(&names, from).await;
        }
        // Only members have `server.pem`, and released versions run with it behind NAT. These
        // clusters must not depend on the address, nor wait for DNS.
        let warnings = Arc::clone(&self.warnings);
        tokio::spawn(async move {
            if let Err(reason) = check_address(&names, from).await
                && warnings.is_new(from.to_string(), Instant::now())
            {
                tracing::warn!(
                    reason,
                    "accepted a peer only because it uses server.pem from `conclave certs`"
                );
            }
        });
        Ok(())
    }
}

async fn check_address(names: &Names, from: IpAddr) -> Result<(), String> {
    let hosts = names.hosts();
    let from = from.to_canonical();
    if hosts.is_empty()
        || names.covers(&from.to_string())
        || time::timeout(LOOKUPS_WITHIN, is_in_dns(&names.dns, from)).await == Ok(true)
    {
        return Ok(());
    }
    Err(format!(
        "it connects from {from}, but its certificate is for {}; add the address to the \
         certificate or, behind NAT or a proxy, set --peer-skip-client-san-verification on all members",
        hosts.join(", ")
    ))
}

/// Runs all lookups concurrently: certificates often list names that resolve slowly or not at all.
async fn is_in_dns(names: &[String], address: IpAddr) -> bool {
    let mut lookups = JoinSet::new();
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        lookups.spawn(resolves_to(name.clone(), address));
    }
    if !names.is_empty() {
        let names = names.to_vec();
        lookups.spawn(async move {
            let hosts = reverse_lookup(address).await.unwrap_or_default();
            hosts
                .iter()
                .any(|host| names.iter().any(|name| matches_reverse(name, host)))
        });
    }
    while let Some(found) = lookups.join_next().await {
        if matches!(found, Ok(true)) {
            return true;
        }
    }
    false
}

async fn resolves_to(name: String, address: IpAddr) -> bool {
    let found = lookup_host((name, 0)).await;
    found.is_ok_and(|mut found| found.any(|it| it.ip().to_canonical() == address))
}

/// Uses a new resolver each time, so that no cache hides the record of a newly started pod.
async fn reverse_lookup(address: IpAddr) -> Option<Vec<String>> {
    let resolver = Resolver::builder_tokio().ok()?.build().ok()?;
    let found = resolver.reverse_lookup(Name::from(address)).await.ok()?;
    let hosts = found
        .answers()
        .iter()
        .filter_map(|record| match &record.data {
            RData::PTR(host) => Some(host.to_ascii()),
            _ => None,
        });
    Some(hosts.collect())
}

/// Matches a certificate name against a reverse lookup. As in etcd, `*` spans any number of labels.
fn matches_reverse(name: &str, host: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    match name.strip_prefix('*') {
        Some(suffix) => suffix.starts_with('.') && host.ends_with(suffix),
        // Most certificates name localhost, and resolvers return it for all of 127.0.0.0/8.
        None => host == name && host != "localhost",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reverse_names_match_exactly_or_by_wildcard() {
        assert!(matches_reverse("m0.etcd", "M0.etcd."));
        assert!(matches_reverse("*.svc", "m0.etcd.ns.svc."));
        assert!(!matches_reverse("*.etcd", "m0.notetcd."));
        assert!(!matches_reverse("*", "m0."));
        assert!(!matches_reverse("etcd", "m0.etcd."));
    }

    #[tokio::test]
    async fn an_ipv4_peer_is_recognized_on_an_ipv6_socket() {
        let mut names = Names::default();
        names.ips.push([127, 0, 0, 2].into());
        let check = |from: &str| check_address(&names, from.parse().unwrap());
        check("::ffff:127.0.0.2").await.unwrap();
        check("::ffff:127.0.0.3").await.unwrap_err();
    }
}
