//! Tells whether the endpoints belong to different clusters.
//!
//! Three servers that each began alone are all ready, and grant the same locks. Their cluster IDs
//! do not show it, since those follow from the settings, or were copied with a disk.
//!
//! Their leaders do. A server is ready only if a majority confirms its leader, so two ready servers
//! of one cluster name different leaders only if there was an election between their responses.
//! Then the one that was behind names the new leader when it is asked again. So a difference that
//! is the same twice in a row is one between two clusters.

use conclave_client::{Client, Readiness};

use crate::common::output;

/// A cluster that has an election before each of so many probes is not judged.
const PROBES_MAX: usize = 5;

/// What an endpoint tells of its cluster. A part is `None` if it is unknown.
#[derive(Debug, PartialEq)]
struct Evidence {
    endpoint: String,
    /// The cluster ID and the leader's process.
    parts: [Option<String>; 2],
}

impl Evidence {
    fn differs_from(&self, other: &Self) -> bool {
        let mut pairs = self.parts.iter().zip(&other.parts);
        pairs.any(|pair| matches!(pair, (Some(one), Some(other)) if one != other))
    }
}

/// Describes the clusters of the servers that `probes` came from, if there are several.
pub(crate) async fn difference(client: &Client, probes: &[Readiness]) -> Option<String> {
    let mut last = gather(probes);
    for _ in 1..PROBES_MAX {
        let text = describe(&last)?;
        let next = gather(&client.readiness().await);
        if next == last {
            return Some(text);
        }
        last = next;
    }
    None
}

fn gather(probes: &[Readiness]) -> Vec<Evidence> {
    let evidence = |probe: &Readiness| Evidence {
        endpoint: probe.endpoint.clone(),
        parts: [probe.cluster_id.clone(), probe.leader.clone()],
    };
    probes.iter().map(evidence).collect()
}

/// Groups the endpoints by cluster. `None` if nothing tells them apart.
fn describe(all: &[Evidence]) -> Option<String> {
    let mut groups: Vec<Vec<&Evidence>> = Vec::new();
    for evidence in all.iter().filter(|it| it.parts.iter().any(Option::is_some)) {
        let fits = |group: &&mut Vec<&Evidence>| group.iter().all(|it| !it.differs_from(evidence));
        match groups.iter_mut().find(fits) {
            Some(group) => group.push(evidence),
            None => groups.push(vec![evidence]),
        }
    }
    let endpoints = |group: &Vec<&Evidence>| {
        Vec::from_iter(group.iter().map(|it| it.endpoint.as_str())).join(", ")
    };
    (groups.len() > 1).then(|| {
        output::plain(&format!(
            "the endpoints belong to {} different clusters, which may grant the same locks: ({})",
            groups.len(),
            Vec::from_iter(groups.iter().map(endpoints)).join(") and (")
        ))
    })
}
