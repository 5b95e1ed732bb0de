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

/// How long to retry while peers are unreachable or have not yet seen this member's addition.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Finds the cluster that has an unstarted member at the address of `own`.
pub(crate) async fn find_seat(
    own: &Member,
    others: &[Url],
    dialler: &Dialler,
) -> Result<Topology, JoinError> {
    let until = Instant::now() + JOIN_TIMEOUT;
    loop {
        let asked = newest_roster(own, others, dialler).await;
        match asked.and_then(|(cluster, roster)| seat_in(cluster, &roster, own)) {
            Err(_) if Instant::now() < until => time::sleep(RETRY_INTERVAL).await,
            found => return found,
        }
    }
}

async fn newest_roster(
    own: &Member,
    others: &[Url],
    dialler: &Dialler,
) -> Result<(u64, Roster), JoinError> {
    let answers = join_all(others.iter().map(|url| peers::ask_for_roster(dialler, url))).await;
    let (mut rosters, mut reasons) = (Vec::new(), Vec::new());
    for (url, answer) in others.iter().zip(answers) {
        match answer {
            Ok(roster) => rosters.push(roster),
            Err(why) => reasons.push(format!("{url}: {why}")),
        }
    }
    choose(own, rosters).ok_or(JoinError::Unreached { reasons })
}

/// Prefers a cluster that expects this member. Versions are comparable only within a cluster, and a
/// machine left from before a restore may have a higher one.
fn choose(own: &Member, rosters: Vec<(u64, Roster)>) -> Option<(u64, Roster)> {
    let expecting: BTreeSet<u64> = rosters
        .iter()
        .filter(|(cluster, roster)| seat_in(*cluster, roster, own).is_ok())
        .map(|(cluster, _)| *cluster)
        .collect();
    let rosters = rosters.into_iter();
    rosters.max_by_key(|(cluster, roster)| (expecting.contains(cluster), roster.version))
}

fn seat_in(cluster: u64, roster: &Roster, own: &Member) -> Result<Topology, JoinError> {
    let (name, url) = (own.name.clone(), own.peer_url.clone());
    let mut seats = roster.seats.iter();
    let Some((&id, seat)) = seats.find(|(_, seat)| seat.peer_url == url.recorded()) else {
        return Err(JoinError::NotAdded { name, url });
    };
    if !seat.is_vacant() {
        return Err(JoinError::SeatTaken { id, url });
    }
    if let Some((&id, _)) = roster.seats.iter().find(|(_, seat)| seat.name == name) {
        return Err(JoinError::NameTaken { id, name });
    }
    Ok(Topology::of(cluster, &Member { id, ..own.clone() }, roster))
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
        let roster = |version| Roster {
            version,
            ..Roster::of_voters([NodeId(1)])
        };
        let mut added = roster(1);
        let seat = Seat {
            peer_url: own.peer_url.recorded(),
            suffrage: Suffrage::Learner,
            ..Seat::default()
        };
        added.seats.insert(NodeId(2), seat);
        let chosen = |rosters| choose(&own, rosters).map(|(id, it)| (id, it.version));
        assert_eq!(
            chosen(vec![(7, added.clone()), (8, roster(5))]),
            Some((7, 1))
        );
        assert_eq!(chosen(vec![(7, added), (7, roster(2))]), Some((7, 2)));
    }
}
