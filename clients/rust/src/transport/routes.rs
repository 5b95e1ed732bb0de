//! Server selection, without I/O. Tracks the configured addresses and those that the cluster
//! advertises.
//!
//! Any server can respond, but using the leader saves a hop, so the client follows leader hints
//! unless that address has just failed, has rejected the client's token or is too old. It then
//! moves to the next address.

use std::{collections::BTreeMap, net::Ipv6Addr};

use crate::{error::Error, session_state::Micros};

/// How long hints to an address are ignored after its first failure. The time doubles with each
/// further failure, since the client may never be able to reach an advertised address.
const DISTRUST: Micros = 1_000_000;
const DISTRUST_DOUBLINGS_MAX: u32 = 6;
/// How long hints to a server are ignored after it has rejected the token, or was too old. That
/// will probably last until it restarts.
const AVOIDANCE: Micros = 60_000_000;
/// The most addresses to keep, so that wrong hints cannot grow the list without limit.
const ADDRESSES_MAX: usize = 64;
const HOST_BYTES_MAX: usize = 253;
const DEFAULT_PORT: u16 = 2379;

/// The known servers, and the current one.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    servers: Vec<Server>,
    current: usize,
    /// The server index of each member whose address is known.
    members: BTreeMap<u64, usize>,
}

#[derive(Clone, Debug)]
struct Server {
    address: String,
    /// Consecutive failures. Those while the server is distrusted count as one.
    failures: u32,
    distrusted_until: Micros,
    /// Until then, hints to it are ignored. Unlike a distrusted server, it keeps its turn in a
    /// failover, since the token may have been at fault.
    avoided_until: Micros,
}

impl Routes {
    /// Creates routes to addresses from [`normalize`], starting at the first. Panics if empty.
    pub(crate) fn new(addresses: Vec<String>) -> Routes {
        assert!(!addresses.is_empty(), "there is at least one address");
        let mut routes = Routes {
            servers: Vec::new(),
            current: 0,
            members: BTreeMap::new(),
        };
        for address in addresses {
            routes.index_of(address);
        }
        routes
    }

    pub(crate) fn current(&self) -> usize {
        self.current
    }

    /// The server for a hedged attempt: the current one, or else the next that is not `silent`.
    pub(crate) fn hedge_server(&self, silent: &[usize], now: Micros) -> usize {
        let count = self.servers.len();
        let mut others = (0..count)
            .map(|step| (self.current + step) % count)
            .filter(|candidate| !silent.contains(candidate));
        let trusted = others.clone().find(|index| self.is_trusted(*index, now));
        trusted.or_else(|| others.next()).unwrap_or(self.current)
    }

    /// All known addresses. Their indexes are stable.
    pub(crate) fn addresses(&self) -> impl ExactSizeIterator<Item = &str> {
        self.servers.iter().map(|server| server.address.as_str())
    }

    /// Records that the server at `index` was unreachable or unresponsive, and fails over if it is
    /// the current one. Returns whether another server is now current.
    pub(crate) fn failed(&mut self, index: usize, now: Micros) -> bool {
        if self.is_trusted(index, now) {
            let server = &mut self.servers[index];
            server.distrusted_until = now + (DISTRUST << server.failures);
            server.failures = (server.failures + 1).min(DISTRUST_DOUBLINGS_MAX);
        }
        self.skip(index, now)
    }

    /// Like [`Routes::failed`], but without distrust: the server is up but cannot serve right now.
    pub(crate) fn skip(&mut self, index: usize, now: Micros) -> bool {
        if self.current == index {
            let count = self.servers.len();
            let next = (1..count)
                .map(|step| (index + step) % count)
                .find(|candidate| self.is_trusted(*candidate, now));
            self.current = next.unwrap_or((index + 1) % count);
        }
        self.current != index
    }

    /// Like [`Routes::skip`], for a server that has rejected the token or is too old. Its being the
    /// leader does not bring the client back for a while.
    pub(crate) fn avoid(&mut self, index: usize, now: Micros) -> bool {
        self.servers[index].avoided_until = now + AVOIDANCE;
        self.skip(index, now)
    }

    pub(crate) fn avoids_all(&self, now: Micros) -> bool {
        self.servers.iter().all(|it| now < it.avoided_until)
    }

    /// Records that the server at `index` responded, and its member ID.
    pub(crate) fn note_response(&mut self, index: usize, member: u64) {
        self.servers[index].failures = 0;
        self.servers[index].distrusted_until = 0;
        self.servers[index].avoided_until = 0;
        self.members.insert(member, index);
    }

    /// Follows a leader hint, unless that address has just failed. Returns whether it is current.
    pub(crate) fn prefer(&mut self, address: &str, now: Micros) -> bool {
        let Some(address) = self.usable(address) else {
            return false;
        };
        let Some(index) = self.index_of(address) else {
            return false;
        };
        self.prefer_index(index, now)
    }

    /// Like [`Routes::prefer`], for a member. Returns `None` if its address is not known.
    pub(crate) fn prefer_member(&mut self, member: u64, now: Micros) -> Option<bool> {
        let index = *self.members.get(&member)?;
        Some(self.prefer_index(index, now))
    }

    /// Records a member's address: the first of its URLs that is already known, or else the first.
    pub(crate) fn learn(&mut self, member: u64, urls: &[String]) {
        let urls: Vec<String> = urls.iter().filter_map(|url| self.usable(url)).collect();
        let known = urls.iter().find(|url| self.position(url).is_some());
        if let Some(address) = known.or_else(|| urls.first()).cloned()
            && let Some(index) = self.index_of(address)
        {
            self.members.insert(member, index);
        }
    }

    /// An advertised address, if usable: a client uses either TLS or plaintext for all servers. A
    /// known server whose port accepts both may be advertised with the other scheme.
    fn usable(&self, address: &str) -> Option<String> {
        let uses_tls = self.servers[0].address.starts_with(TLS);
        let address = normalize(address, uses_tls).ok()?;
        if address.starts_with(TLS) == uses_tls {
            return Some(address);
        }
        let other = match address.strip_prefix(TLS) {
            Some(address) => address.to_owned(),
            None => format!("{TLS}{address}"),
        };
        self.position(&other).map(|_| other)
    }

    fn prefer_index(&mut self, index: usize, now: Micros) -> bool {
        if self.is_trusted(index, now) && now >= self.servers[index].avoided_until {
            self.current = index;
        }
        self.current == index
    }

    fn is_trusted(&self, index: usize, now: Micros) -> bool {
        now >= self.servers[index].distrusted_until
    }

    fn position(&self, address: &str) -> Option<usize> {
        self.servers
            .iter()
            .position(|server| server.address == address)
    }

    fn index_of(&mut self, address: String) -> Option<usize> {
        let known = self.position(&address);
        if known.is_none() && self.servers.len() < ADDRESSES_MAX {
            self.servers.push(Server {
                address,
                failures: 0,
                distrusted_until: 0,
                avoided_until: 0,
            });
            return Some(self.servers.len() - 1);
        }
        known
    }
}

/// The prefix of a TLS address.
pub(crate) const TLS: &str = "https://";

/// Normalizes an address to `host:port`, or `https://host:port` for TLS. Without a scheme,
/// `prefers_tls` decides. The default port is 2379. A Unix socket path keeps its `unix://`.
pub(crate) fn normalize(address: &str, prefers_tls: bool) -> Result<String, Error> {
    let invalid = |problem: &'static str| Error::InvalidEndpoint {
        endpoint: address.to_owned(),
        problem,
    };
    let trimmed = address.trim();
    let (scheme, rest) = trimmed.split_once("://").unwrap_or(("", trimmed));
    let is_tls = match scheme.to_ascii_lowercase().as_str() {
        "" => prefers_tls,
        "http" => false,
        "https" => true,
        "unix" if !rest.is_empty() => return Ok(format!("unix://{rest}")),
        _ => return Err(invalid("the scheme must be http, https or unix")),
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let bare_v6 = rest.starts_with('[') && rest.ends_with(']');
    let (host, port) = match rest.rsplit_once(':') {
        Some((host, port)) if !bare_v6 => (
            host,
            port.parse()
                .map_err(|_| invalid("the port must be a number up to 65535"))?,
        ),
        _ => (rest, DEFAULT_PORT),
    };
    let v6 = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let is_v6 = v6.is_some_and(|host| host.parse::<Ipv6Addr>().is_ok());
    let is_name = (1..=HOST_BYTES_MAX).contains(&host.len())
        && host
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'));
    if !is_v6 && !is_name {
        return Err(invalid("the host is neither a host name nor an IP address"));
    }
    let scheme = if is_tls { TLS } else { "" };
    Ok(format!("{scheme}{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Routes {
        Routes::new(["a:1", "b:1", "c:1"].map(str::to_owned).to_vec())
    }

    #[test]
    fn endpoints_are_normalized_or_rejected() {
        let good = [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            ("http://node-1:22379/", "node-1:22379"),
            ("HTTP://node-1:22379", "node-1:22379"),
            ("unix:///run/conclave.sock", "unix:///run/conclave.sock"),
            (" example.org", "example.org:2379"),
            ("[::1]:99", "[::1]:99"),
            ("[::1]", "[::1]:2379"),
            ("HTTPS://a", "https://a:2379"),
        ];
        for (written, meant) in good {
            assert_eq!(normalize(written, false).unwrap(), meant);
        }
        for bad in [
            "",
            "unixs:///run/conclave.sock",
            "ftp://a",
            "a:b",
            "a:70000",
            "a/b",
            "::1",
            "a b",
            ":1",
            "[a]:1",
        ] {
            assert!(normalize(bad, false).is_err(), "{bad}");
        }
        assert_eq!(normalize("a:1", true).unwrap(), "https://a:1");
        assert_eq!(normalize("http://a:1", true).unwrap(), "a:1");
    }

    #[test]
    fn a_tls_client_ignores_plaintext_hints() {
        let mut routes = Routes::new(vec!["https://a:1".to_owned()]);
        assert!(!routes.prefer("http://b:1", 0));
        routes.learn(7, &["http://b:1".to_owned(), "https://b:2".to_owned()]);
        assert_eq!(routes.prefer_member(7, 0), Some(true));
        assert_eq!(routes.addresses().nth(1), Some("https://b:2"));
        assert!(routes.prefer("http://a:1", 0), "it speaks both");
    }

    #[test]
    fn a_failed_server_causes_only_one_failover() {
        let mut routes = three();
        assert!(routes.failed(0, 10));
        assert_eq!(routes.current(), 1);
        routes.failed(0, 11);
        assert_eq!(
            routes.current(),
            1,
            "a second failure of the same server moves nobody"
        );
        routes.failed(1, 12);
        routes.failed(2, 13);
        assert_eq!(routes.current(), 0, "all have failed: go round");
    }

    #[test]
    fn a_hedged_attempt_prefers_an_untried_server() {
        let mut routes = three();
        assert_eq!(routes.hedge_server(&[], 0), 0);
        assert_eq!(routes.hedge_server(&[0], 0), 1);
        assert_eq!(routes.hedge_server(&[1, 0], 0), 2);
        assert_eq!(routes.hedge_server(&[2, 1, 0], 0), 0, "all are silent");
        routes.failed(1, 0);
        assert_eq!(routes.hedge_server(&[0], 0), 2, "that one has just failed");
        assert_eq!(routes.hedge_server(&[2, 0], 0), 1, "there is no better one");
    }

    #[test]
    fn a_single_server_is_kept_after_a_failure() {
        let mut routes = Routes::new(vec!["a:1".to_owned()]);
        assert!(!routes.failed(0, 1));
        assert_eq!(routes.current(), 0);
    }

    #[test]
    fn the_leader_is_preferred_unless_it_has_just_failed() {
        let mut routes = three();
        assert!(routes.prefer("http://b:1", 0));
        assert_eq!(routes.current(), 1);
        routes.failed(1, 0);
        assert!(!routes.prefer("b:1", 10));
        assert!(routes.prefer("b:1", DISTRUST));
        routes.failed(1, DISTRUST);
        assert!(
            !routes.prefer("b:1", DISTRUST + DISTRUST),
            "distrust has doubled"
        );
        routes.note_response(1, 5);
        assert!(routes.prefer("b:1", DISTRUST + 10));
    }

    #[test]
    fn a_leader_that_rejected_the_token_is_used_only_in_a_failover() {
        let mut routes = three();
        assert!(routes.avoid(0, 0));
        assert!(!routes.prefer("a:1", AVOIDANCE - 1));
        assert!(routes.clone().prefer("a:1", AVOIDANCE));
        routes.skip(1, 0);
        routes.skip(2, 0);
        assert_eq!(routes.current(), 0);
    }

    #[test]
    fn configured_addresses_are_preferred_to_advertised_ones() {
        let mut routes = three();
        routes.learn(
            7,
            &["http://advertised:1".to_owned(), "http://c:1".to_owned()],
        );
        assert_eq!(routes.prefer_member(7, 0), Some(true));
        assert_eq!(routes.current(), 2);
        routes.learn(8, &["http://advertised:1".to_owned()]);
        assert_eq!(routes.prefer_member(8, 0), Some(true));
        assert_eq!(routes.addresses().nth(3), Some("advertised:1"));
        assert_eq!(routes.prefer_member(9, 0), None);
    }
}
