//! The first start of a member that was added to a running cluster. It fetches the cluster
//! configuration from its peers and looks up its own ID by address.

use std::{collections::BTreeSet, time::Duration};

use conclave_core::{ids::NodeId, roster::Roster};
use futures_util::future::join_all;
use tokio::time::{self, Instant};

use crate::{
    config::options::{Member, Topology, Url},
    peers::{self, Dialler},
};

/// How long to retry while peers are unreachable or have not yet seen this member's addition. That
/// takes a moment at most, and a wrong address should fail the start soon.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts: a small part of `JOIN_TIMEOUT`, without dialling the peers in a
/// tight loop.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Finds the cluster that has an unstarted member at the address of `own`.
pub(crate) async fn find_cluster(
    own: &Member,
    others: &[Url],
    dialler: &Dialler,
) -> Result<Topology, JoinError> {
    let until = Instant::now() + JOIN_TIMEOUT;
    loop {
        let newest = newest_membership(own, others, dialler).await;
        match newest.and_then(|(cluster, membership)| topology_in(cluster, &membership, own)) {
            Err(_) if Instant::now() < until => time::sleep(RETRY_INTERVAL).await,
            found => return found,
        }
    }
}

async fn newest_membership(
    own: &Member,
    others: &[Url],
    dialler: &Dialler,
) -> Result<(u64, Roster), JoinError> {
    let responses = join_all(
        others
            .iter()
            .map(|url| peers::request_membership(dialler, url)),
    )
    .await;
    let mut memberships = Vec::new();
    let mut reasons = Vec::new();
    for (url, response) in others.iter().zip(responses) {
        match response {
            Ok(membership) => memberships.push(membership),
            Err(why) => reasons.push(format!("{url}: {why}")),
        }
    }
    choose(own, memberships).ok_or(JoinError::Unreached { reasons })
}

/// Prefers a cluster that expects this member. Versions are comparable only within a cluster, and a
/// machine left from before a restore may have a higher one.
fn choose(own: &Member, memberships: Vec<(u64, Roster)>) -> Option<(u64, Roster)> {
    let expecting: BTreeSet<u64> = memberships
        .iter()
        .filter(|(cluster, membership)| topology_in(*cluster, membership, own).is_ok())
        .map(|(cluster, _)| *cluster)
        .collect();
    let memberships = memberships.into_iter();
    memberships
        .max_by_key(|(cluster, membership)| (expecting.contains(cluster), membership.version))
}

fn topology_in(cluster: u64, membership: &Roster, own: &Member) -> Result<Topology, JoinError> {
    let (name, url) = (own.name.clone(), own.peer_url.clone());
    let mut members = membership.seats.iter();
    let Some((&id, member)) = members.find(|(_, member)| member.peer_url == url.recorded()) else {
        return Err(JoinError::NotAdded { name, url });
    };
    if !member.is_vacant() {
        return Err(JoinError::SeatTaken { id, url });
    }
    if let Some((&id, _)) = membership
        .seats
        .iter()
        .find(|(_, member)| member.name == name)
    {
        return Err(JoinError::NameTaken { id, name });
    }
    Ok(Topology::of(
        cluster,
        &Member { id, ..own.clone() },
        membership,
    ))
}

/// Why a member with an empty data directory cannot join.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "documented by the error messages")]
pub enum JoinError {
    #[error("the data directory is empty, and no member of the existing cluster responds: \
        {}", reasons.join("; "))]
    Unreached { reasons: Vec<String> },
    #[error(
        "the cluster has no member at {url}: add it with `conclave member add {name} --peer-urls \
         {url}`, or start with --join"
    )]
    NotAdded { name: String, url: Url },
    #[error(
        "the data directory is empty, but member {id} at {url} had one before: check --data-dir; \
         if it is lost, run `conclave member remove {id}`, and start with --join"
    )]
    SeatTaken { id: NodeId, url: Url },
    #[error(
        "another member is named `{name}`: choose another --name, or first run `conclave member \
         remove {id}` if this one replaces it"
    )]
    NameTaken { id: NodeId, name: String },
}

#[cfg(test)]
mod tests {
    use conclave_core::roster::{Seat, Suffrage};

    use super::*;

    #[test]
    fn the_expecting_cluster_wins_over_a_higher_version() {
        let own = Member {
            id: NodeId(0),
            name: "d".to_owned(),
            peer_url: Url::localhost(4),
            suffrage: Suffrage::Learner,
            incarnation: 0,
        };
        let membership = |version| Roster {
            version,
            ..Roster::of_voters([NodeId(1)])
        };
        let mut added = membership(1);
        let member = Seat {
            peer_url: own.peer_url.recorded(),
            suffrage: Suffrage::Learner,
            ..Seat::default()
        };
        added.seats.insert(NodeId(2), member);
        let chosen = |memberships| choose(&own, memberships).map(|(id, it)| (id, it.version));
        assert_eq!(
            chosen(vec![(7, added.clone()), (8, membership(5))]),
            Some((7, 1))
        );
        assert_eq!(chosen(vec![(7, added), (7, membership(2))]), Some((7, 2)));
    }
}
