//! Detects insecure network exposure, for warnings at startup.

use std::net::SocketAddr;

use conclave_tls::issue::SERVER_NAME;

use crate::{
    config::{
        address::Address,
        options::{PeerTls, Settings},
        tls::Port,
    },
    net::acceptor::peer_check::Kind,
    server::listeners::Addresses,
};

/// Describes each risk of these settings. `has_users` is whether authentication is enabled.
pub(crate) fn dangers(
    settings: &Settings,
    addresses: &Addresses,
    has_users: bool,
) -> Vec<&'static str> {
    let is_open = |addresses: &[SocketAddr]| addresses.iter().any(|it| !it.ip().is_loopback());
    let is_plain = |it: &Address| matches!(it, Address::Http(url) if !url.is_tls());
    let has_plain_clients = settings.listen_client.iter().any(is_plain);
    let knows_clients = settings.client_tls.as_ref().is_some_and(|tls| tls.demands);
    let knows_peers = settings.peer_tls.as_ref().is_some_and(|tls| tls.demands);
    let mut dangers = Vec::new();
    if is_open(&addresses.clients) {
        if !has_users && (has_plain_clients || !knows_clients) {
            dangers.push("anyone reaching the client port has full access: enable authentication");
        }
        if has_users && has_plain_clients {
            dangers.push("client passwords are sent in plaintext: enable TLS");
        }
    }
    if is_open(&addresses.peers) && (settings.peer_mode != PeerTls::Only || !knows_peers) {
        dangers
            .push("anyone who can reach the peer port can pose as a member: enable TLS with a CA");
    }
    dangers
}

/// Describes where required certificates restrict access less than the settings suggest.
pub(crate) fn certificate_gaps(settings: &Settings) -> Vec<String> {
    let clients = settings.client_tls.as_ref().filter(|tls| tls.demands);
    let peers = settings.peer_tls.as_ref().filter(|tls| tls.demands);
    let mut gaps = Vec::new();
    for (port, tls, addresses) in [
        (Port::Clients, clients, &settings.listen_client),
        (Port::Peers, peers, &settings.listen_peer),
    ] {
        let Some(tls) = tls else { continue };
        let who = port.name();
        let prefix = port.prefix();
        for address in addresses.iter().filter(|it| !it.is_tls()) {
            gaps.push(format!(
                "{who} need no certificate at {address}, which accepts plaintext"
            ));
        }
        if tls.trust.authorities.is_none() {
            gaps.push(format!(
                "certificates of {who} are accepted from any system CA: set \
                --{prefix}trusted-ca-file"
            ));
        }
    }
    let Some(peers) = peers.filter(|tls| !tls.has_allowed_names()) else {
        return gaps;
    };
    let is_shared = clients.is_some_and(|tls| tls.trust.shares_ca_with(&peers.trust));
    let name = match Kind::own(peers) {
        Kind::Server => SERVER_NAME,
        Kind::Other if !is_shared => return gaps,
        Kind::Client | Kind::Other => "NAMES",
    };
    gaps.push(format!(
        "the peer CA also signs client certificates: admit only members with \
         `--peer-cert-allowed-cn {name}`, or move to a separate peer CA (docs/operating/tls.md)"
    ));
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::options::Options;

    fn dangers_of(options: &Options, address: &str, has_users: bool) -> usize {
        let address: SocketAddr = address.parse().unwrap();
        let addresses = Addresses {
            clients: vec![address],
            peers: vec![address],
            metrics: Vec::new(),
        };
        dangers(&options.validate().unwrap(), &addresses, has_users).len()
    }

    #[test]
    fn open_ports_without_users_or_tls_are_dangers() {
        let mut options = Options::default();
        assert_eq!(dangers_of(&options, "127.0.0.1:1", false), 0);
        assert_eq!(dangers_of(&options, "[::]:1", false), 2);
        assert_eq!(dangers_of(&options, "[::]:1", true), 2);
        let https = |port| vec![format!("https://localhost:{port}")];
        (options.listen_client_urls, options.listen_peer_urls) = (https(1), https(2));
        options.initial_cluster = vec!["default=https://localhost:2".to_owned()];
        for tls in [&mut options.client_tls, &mut options.peer_tls] {
            (tls.cert_file, tls.key_file) = (Some("c".into()), Some("k".into()));
        }
        assert_eq!(dangers_of(&options, "[::]:1", false), 2);
        assert_eq!(dangers_of(&options, "[::]:1", true), 1);
        for tls in [&mut options.client_tls, &mut options.peer_tls] {
            tls.trusted_ca_file = Some("ca".into());
        }
        assert_eq!(dangers_of(&options, "[::]:1", false), 0);
    }
}
