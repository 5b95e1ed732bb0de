//! Chooses the ports of `conclave dev`.
//!
//! The system gives outgoing connections their ports from a range that starts at 32768 on Linux, and
//! higher on macOS. Any program can thus occupy such a port at any moment, even between our check
//! and the server's start. So a port that `--port` would put there is replaced by a lower one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{Ipv4Addr, TcpListener},
    ops::Range,
    path::Path,
};

use conclave_server::storage;
use serde_json::Value;

use crate::common::failure::{Failure, GENERAL};

/// The default of `--port`. Its ports are never replaced, so that programs can rely on them.
pub(super) const DEFAULT: u16 = 2379;
/// Gap between the servers' client ports. The first gap is doubled to avoid well-known ports.
const STEP: u32 = 10_000;
const FIRST_EPHEMERAL: u32 = 32_768;
/// The replacements, which end below the default's third server. Their number is a prime, so that
/// clusters whose ports differ by a round number search from different places.
const SPARE: Range<u16> = 30_000..32_203;

/// The ports of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) client: u16,
    pub(super) peer: u16,
}

/// The peer ports at which existing members look for each other, by the index of the server.
type Stored = BTreeMap<u16, u16>;

/// The name of the server with this index, and of its directory.
pub(super) fn name(index: u16) -> String {
    format!("node{}", index + 1)
}

/// Chooses ports for each server, and checks that they are free.
pub(super) fn choose(
    first: u16,
    nodes: u16,
    data_dir: Option<&Path>,
) -> Result<Vec<Ports>, Failure> {
    let stored = data_dir.map_or_else(Stored::new, |it| stored(it, first, nodes));
    let ports = assign(first, nodes, &stored, |port| listen(port).is_ok())?;
    check_free(&ports, &stored)?;
    Ok(ports)
}

/// The client port and the peer port of a server, before any replacement.
fn derived(first: u16, index: u16) -> [u32; 2] {
    let steps = if index == 0 { 0 } else { u32::from(index) + 1 };
    let client = u32::from(first) + steps * STEP;
    [client, client + 1]
}

fn assign(
    first: u16,
    nodes: u16,
    stored: &Stored,
    is_free: impl Fn(u16) -> bool,
) -> Result<Vec<Ports>, Failure> {
    let kept = |port: u32| {
        let stays = port < FIRST_EPHEMERAL || port == u32::from(first) || first == DEFAULT;
        u16::try_from(port).ok().filter(|_| stays)
    };
    let all = (0..nodes).flat_map(|index| derived(first, index));
    let mut used = BTreeSet::from_iter(all.filter_map(kept).chain(stored.values().copied()));
    let mut place = |port: u32| {
        // The search starts from the port, so that a restarted cluster gets the same replacements.
        let spare = SPARE.cycle().skip(port as usize % SPARE.len());
        let mut spare = spare.take(SPARE.len());
        let replacement = || spare.find(|it| used.insert(*it) && is_free(*it));
        kept(port).or_else(replacement).ok_or_else(|| {
            let (start, last) = (SPARE.start, SPARE.end - 1);
            let message = format!("all ports from {start} to {last} are in use");
            Failure::new(GENERAL, message)
        })
    };
    let mut ports = Vec::new();
    for index in 0..nodes {
        let [client, peer] = derived(first, index);
        ports.push(Ports {
            client: place(client)?,
            peer: stored
                .get(&index)
                .map_or_else(|| place(peer), |it| Ok(*it))?,
        });
    }
    Ok(ports)
}

/// A server takes its peers' addresses from its data, whatever its flags say.
fn stored(data_dir: &Path, first: u16, nodes: u16) -> Stored {
    let directories = || (0..nodes).map(|index| data_dir.join(name(index)));
    let listed = directories().find_map(|it| listed_peers(&it));
    let has_data = directories().any(|it| it.is_dir() && !storage::is_new(&it));
    let port = |index: u16| match &listed {
        // Nobody dials a sole member.
        Some(listed) => listed
            .get(&name(index))
            .copied()
            .filter(|_| listed.len() > 1),
        // The data of 0.1.0 has no list, but its IDs are hashes of the derived addresses.
        None if has_data && nodes > 1 => u16::try_from(derived(first, index)[1]).ok(),
        None => None,
    };
    (0..nodes)
        .filter_map(|index| Some((index, port(index)?)))
        .collect()
}

/// The peer ports in a server's `members.json`, by name. If that is damaged, the server reports it.
fn listed_peers(directory: &Path) -> Option<BTreeMap<String, u16>> {
    let text = fs::read(directory.join("members.json")).ok()?;
    let file: Value = serde_json::from_slice(&text).ok()?;
    let entry = |member: &Value| {
        let (_, port) = member["peer_url"].as_str()?.rsplit_once(':')?;
        Some((member["name"].as_str()?.to_owned(), port.parse().ok()?))
    };
    Some(
        file["members"]
            .as_array()?
            .iter()
            .filter_map(entry)
            .collect(),
    )
}

/// Checks that the ports are free. A server would detect a conflict only later, and meanwhile the
/// other process might respond to the readiness check.
fn check_free(ports: &[Ports], stored: &Stored) -> Result<(), Failure> {
    let check = |port: u16| {
        listen(port).map_err(|error| {
            let advice = if stored.values().any(|it| *it == port) {
                "the members in --data-dir need it as a peer port"
            } else {
                "choose other ports with --port"
            };
            let message = format!("cannot use port {port}: {error}; {advice}");
            Failure::new(GENERAL, message)
        })
    };
    // All are held at once, which also finds a port that is needed twice.
    let all = ports.iter().flat_map(|it| [it.client, it.peer]);
    all.map(check).collect::<Result<Vec<_>, _>>().map(drop)
}

fn listen(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flat(first: u16, nodes: u16, stored: &Stored, taken: &[u16]) -> Vec<u16> {
        let ports = assign(first, nodes, stored, |port| !taken.contains(&port)).unwrap();
        ports.iter().flat_map(|it| [it.client, it.peer]).collect()
    }

    fn fresh(first: u16, nodes: u16) -> Vec<u16> {
        flat(first, nodes, &Stored::new(), &[])
    }

    #[test]
    fn ports_are_as_documented() {
        let clients = [2379, 22379, 32379, 42379, 52379, 62379];
        assert_eq!(fresh(DEFAULT, 6), clients.map(|it| [it, it + 1]).concat());
        assert_eq!(fresh(2766, 3), [2766, 2767, 22766, 22767, 32766, 32767]);
        assert_eq!(fresh(3379, 3)[..4], [3379, 3380, 23379, 23380]);
    }

    #[test]
    fn any_port_gives_distinct_ports_that_no_outgoing_connection_can_take() {
        for first in (1..=u16::MAX).filter(|it| *it != DEFAULT) {
            let ports = fresh(first, 6);
            assert_eq!(ports[0], first);
            assert!(ports[1..].iter().all(|it| *it < 32_768), "{ports:?}");
            assert_eq!(BTreeSet::from_iter(&ports).len(), 12, "{ports:?}");
        }
    }

    #[test]
    fn replacements_avoid_ports_in_use() {
        let taken = &fresh(45_000, 3)[1..];
        let ports = flat(45_000, 3, &Stored::new(), taken);
        assert!(ports.iter().all(|it| !taken.contains(it)), "{ports:?}");
        let failure = assign(45_000, 3, &Stored::new(), |_| false).unwrap_err();
        assert!(failure.message.contains("in use"), "{}", failure.message);
    }

    #[test]
    fn members_with_data_keep_their_peer_ports() {
        let directory = tempfile::tempdir().unwrap();
        let peers = |first, nodes| {
            let ports = flat(first, nodes, &stored(directory.path(), first, nodes), &[]);
            Vec::from_iter(ports.into_iter().skip(1).step_by(2))
        };
        let node = directory.path().join("node2");
        fs::create_dir(&node).unwrap();
        assert!(peers(15_000, 2)[1] < 32_768);

        fs::create_dir(node.join("checkpoints")).unwrap();
        assert_eq!(peers(15_000, 2), [15_001, 35_001], "data without a list");

        let one = r#"{"name": "node1", "peer_url": "http://127.0.0.1:14001"}"#;
        let two = r#"{"name": "node2", "peer_url": "http://127.0.0.1:34001"}"#;
        let list = node.join("members.json");
        fs::write(&list, format!(r#"{{"members": [{two}, {one}]}}"#)).unwrap();
        assert_eq!(peers(15_000, 2), [14_001, 34_001]);

        fs::write(&list, format!(r#"{{"members": [{one}]}}"#)).unwrap();
        fs::rename(node, directory.path().join("node1")).unwrap();
        assert_eq!(peers(15_000, 1), [15_001], "a sole member");
    }
}
