//! What a member's settings leave open to other hosts.
//!
//! With `--listen-client-urls http://0.0.0.0:2379` and no users, any host reads and deletes all data.
//! Users do not help while the peer port is open: root's password crosses it in the clear, and anyone
//! can take a vacant seat, and get all data.
//!
//! So a port that other hosts can reach needs protection, or the operator's word that the network is
//! trusted:
//!
//! | port | protected by |
//! |---|---|
//! | clients | users, or required client certificates |
//! | peers | required peer certificates; with users, only such that clients do not have |
//!
//! Only the listen addresses count, as they are written. A host name may lead anywhere.

use std::str::FromStr;

use conclave_tls::issue::SERVER_NAME;

use super::{
    address::Address,
    error::OptionsError,
    options::{PeerTls, Settings},
};

const VARIABLE: &str = "CONCLAVE_TRUSTED_NETWORK";

/// The ports on which the operator trusts everybody who can connect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrustedNetwork {
    /// Clients need no login.
    pub clients: bool,
    /// Peers need no certificate.
    pub peers: bool,
}

impl TrustedNetwork {
    /// The ports that either trusts.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            clients: self.clients || other.clients,
            peers: self.peers || other.peers,
        }
    }

    /// The line that an operator would add.
    fn variable(self) -> String {
        let value = match (self.clients, self.peers) {
            (true, true) => "all",
            (true, false) => "clients",
            (false, _) => "peers",
        };
        format!("{VARIABLE}={value}")
    }
}

impl FromStr for TrustedNetwork {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (clients, peers) = match text.to_ascii_lowercase().as_str() {
            "clients" => (true, false),
            "peers" => (false, true),
            "all" => (true, true),
            _ => return Err("must be clients, peers or all"),
        };
        Ok(Self { clients, peers })
    }
}

impl Settings {
    fn trusted(&self) -> TrustedNetwork {
        self.access.trusted_network.or(self.access.chosen)
    }

    /// A client address that only users would protect.
    pub(crate) fn open_client_address(&self) -> Option<&Address> {
        let demands = self.client_tls.as_ref().is_some_and(|it| it.demands);
        let is_open = |it: &&Address| it.is_reachable() && !(demands && it.is_tls());
        let open = self.listen_client.iter().find(is_open);
        open.filter(|_| !self.trusted().clients)
    }

    /// A peer address that other hosts reach, on a network that is not trusted.
    fn reachable_peer_address(&self) -> Option<&Address> {
        let reachable = self.listen_peer.iter().find(|it| it.is_reachable());
        reachable.filter(|_| !self.trusted().peers)
    }

    /// A peer address that needs no certificate.
    pub(crate) fn open_peer_address(&self) -> Option<&Address> {
        let demands = self.peer_tls.as_ref().is_some_and(|it| it.demands);
        let is_protected = demands && self.peer_mode == PeerTls::Only;
        self.reachable_peer_address().filter(|_| !is_protected)
    }

    /// Whether a client's certificate is good enough for the peer port, which knows no permissions.
    /// It reads the CA files.
    pub(crate) fn admits_clients_as_peers(&self) -> bool {
        let both = self.client_tls.as_ref().zip(self.peer_tls.as_ref());
        let both = both.filter(|_| self.reachable_peer_address().is_some());
        both.is_some_and(|(clients, peers)| {
            !peers.has_allowed_names() && clients.trust.shares_ca_with(&peers.trust)
        })
    }

    /// Fails if a port is open. What depends on users is judged only if `has_users` is known.
    pub(crate) fn check_exposure(&self, has_users: Option<bool>) -> Result<(), OptionsError> {
        let clients = self.open_client_address();
        let clients = clients.filter(|_| has_users == Some(false));
        let peers = self.open_peer_address();
        let needed = TrustedNetwork {
            clients: clients.is_some(),
            peers: peers.is_some(),
        };
        let clients = clients.map(|address| {
            format!(
                "any host that reaches {address} could read and delete all data, since the cluster has \
                 no users (see `conclave auth enable`, or CONCLAVE_CREATE_ROOT for a new one)"
            )
        });
        let peers = peers.map(|address| {
            format!(
                "any host that reaches {address} could pose as a member, since peers need no \
                 certificate (see CONCLAVE_PEER_TRUSTED_CA_FILE)"
            )
        });
        let dangers = Vec::from_iter(clients.into_iter().chain(peers));
        let what = if !dangers.is_empty() {
            let line = self.access.trusted_network.or(needed).variable();
            // With `peers` alone, a new member of an open cluster would start, and turn its clients away.
            let may_lack_users = has_users.is_none() && !self.access.creates_root;
            let line = match self.open_client_address().filter(|_| may_lack_users) {
                Some(_) => format!("{VARIABLE}=all, or {line} if the cluster has users"),
                None => line,
            };
            let dangers = dangers.join(", and ");
            format!("{dangers}; if every host on that network may do so, add {line}")
        } else if has_users == Some(true) && self.admits_clients_as_peers() {
            self.shared_ca_danger()
        } else {
            return Ok(());
        };
        Err(OptionsError::Unsafe { what })
    }

    /// Describes what a running member leaves open, for `conclave status` and its log.
    pub(crate) fn exposures(&self, has_users: bool) -> Vec<String> {
        let is_plain = |it: &&Address| it.is_reachable() && !it.is_tls();
        let plain = self.listen_client.iter().find(is_plain);
        let plain = plain.filter(|_| has_users && !self.access.trusted_network.clients);
        let passwords = plain.map(|it| format!("passwords reach {it} in plaintext; enable TLS"));
        let closed = self.open_client_address().filter(|_| !has_users);
        let remedy = "run `conclave auth enable --create-root`, or see CONCLAVE_TRUSTED_NETWORK";
        let closed = closed.map(|it| {
            format!("the cluster has no users, so {it} rejects callers from other hosts; {remedy}")
        });
        let shares_ca = has_users && self.admits_clients_as_peers();
        let shared_ca = shares_ca.then(|| self.shared_ca_danger());
        let all = [shared_ca, passwords, closed, self.excused(has_users)];
        all.into_iter().flatten().collect()
    }

    /// What would be refused if the start were not in etcd's style.
    fn excused(&self, has_users: bool) -> Option<String> {
        self.check_exposure(Some(has_users)).ok()?;
        let mut strict = self.clone();
        strict.access.chosen = TrustedNetwork::default();
        Some(strict.check_exposure(Some(has_users)).err()?.to_string())
    }

    /// Describes [`Self::admits_clients_as_peers`], with its remedies.
    fn shared_ca_danger(&self) -> String {
        let peers = TrustedNetwork {
            peers: true,
            ..self.access.trusted_network
        };
        format!(
            "one CA signs the certificates of clients and of peers, so a user without any role could \
             join as a member and get all data; list the members' common names in \
             CONCLAVE_PEER_CERT_ALLOWED_CN (`{SERVER_NAME}` for those of `conclave certs`), or add {}",
            peers.variable()
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::config::options::Options;

    /// The first value that the refusal offers to a member that listens on these hosts.
    fn line(clients: &str, peers: &str, trusted: &str, has_users: Option<bool>) -> Option<String> {
        let mut options = Options {
            listen_client_urls: vec![format!("http://{clients}:1")],
            listen_peer_urls: vec![format!("http://{peers}:2")],
            ..Options::default()
        };
        options.access.trusted_network = trusted.parse().unwrap_or_default();
        let refusal = options
            .validate()
            .unwrap()
            .check_exposure(has_users)
            .err()?;
        let text = refusal.to_string();
        Some(text.split_once('=')?.1.split(',').next()?.to_owned())
    }

    #[test]
    fn the_refusal_names_the_one_line_that_admits_the_start() {
        for (clients, peers, trusted, has_users, expected) in [
            ("localhost", "127.0.0.2", "", Some(false), None),
            ("[::1]", "[::ffff:127.0.0.1]", "", Some(false), None),
            ("10.0.0.1", "localhost", "", Some(false), Some("clients")),
            ("10.0.0.1", "localhost", "", Some(true), None),
            ("10.0.0.1", "localhost", "", None, None),
            ("db1", "db1", "", Some(true), Some("peers")),
            ("db1", "db1", "", Some(false), Some("all")),
            ("db1", "db1", "", None, Some("all")),
            ("localhost", "db1", "", None, Some("peers")),
            ("db1", "db1", "peers", Some(false), Some("all")),
            ("db1", "db1", "clients", None, Some("all")),
            ("db1", "db1", "ALL", Some(false), None),
        ] {
            let line = line(clients, peers, trusted, has_users);
            assert_eq!(line.as_deref(), expected, "{clients} {peers} {trusted}");
        }
    }
}
