//! Says what a waiting server awaits, and what an operator can do about it.

use conclave_core::{
    cluster_formation::{Listed, Obstacle, Presence},
    roster::Roster,
};

use super::{
    local_state::LocalState,
    round::{Round, Silence},
};
use crate::config::options::Url;

pub(super) const IDLE: &str = "this member was removed, and stays idle; stop this server for good; \
    to join again, restart it after `conclave member add`, or with an empty data directory";

/// Follows the reason for a wait.
pub(super) const LOST_MAJORITY: &str = "; if the cluster has lost its majority for good, restart one \
    survivor with --force-new-cluster, as \"Disasters\" in the manual describes";

pub(super) fn on(obstacle: &Obstacle, local: &LocalState, round: &Round) -> String {
    let name = |position: usize| local.list[position].0.as_str();
    let names = |cluster| Vec::from_iter(round.members_of(cluster).map(|it| name(it.0))).join(", ");
    match obstacle {
        Obstacle::OwnAddress => own_address(local, round),
        Obstacle::Unwanted => format!(
            "this member was removed, and stays idle; stop this server for good; to join again, run \
             `conclave member add {} --peer-urls {}`, or restart it with an empty data directory",
            local.own().name,
            local.own().peer_url
        ),
        Obstacle::Silent(silent) => no_cluster(silent, local, round),
        Obstacle::SameProcess(first, second) => format!(
            "no cluster is founded while one server responds for both {} and {}; correct the DNS \
             or --members",
            name(*first),
            name(*second)
        ),
        Obstacle::Removed(position) => format!(
            "no cluster responds, and none is founded while {} has the data of a former member; \
             list a current member in --members, or, if the cluster is lost, start that server with \
             --force-new-cluster to use its data, or empty its data directory and payloads/ in it",
            name(*position)
        ),
        Obstacle::OtherList(position) => format!(
            "no cluster is founded while {} has another list ({}); give all servers the same \
             --members, in the same order, or correct the DNS if that is another server",
            name(*position),
            list_of(&round.found[*position])
        ),
        Obstacle::Unlisted(urls) => format!(
            "all listed servers are empty, but their cluster also has members at {}; add those to \
             --members, or, if they are obsolete, stop them and restart this server",
            Vec::from_iter(urls.iter().map(String::as_str)).join(", ")
        ),
        Obstacle::Founder => format!(
            "all listed servers are empty, so {} founds the cluster; if that takes long, see its log",
            name(0)
        ),
        Obstacle::Clusters(clusters) => format!(
            "the listed servers belong to different clusters: {}; stop the obsolete ones, and move \
             their data directories away",
            Vec::from_iter(clusters.iter().map(|it| format!("{it:x} ({})", names(*it)))).join(", ")
        ),
        Obstacle::NoLeader(cluster) => format!(
            "the cluster of {} has no leader yet; start any of its members that are down",
            names(*cluster)
        ),
        Obstacle::Conflict(id, Listed { name, peer_url }) => format!(
            "the member `{name}` at {peer_url} has this server's name or address, but not both; \
             correct --name and --members, or run `conclave member remove {id}` if this server \
             replaces it"
        ),
        Obstacle::Rival(position, cluster) => rival(local, round, *position, *cluster),
        Obstacle::Copy(position) => copy(local, name(*position)),
        Obstacle::Outdated => outdated(local),
    }
}

fn no_cluster(silent: &[usize], local: &LocalState, round: &Round) -> String {
    let describe = |positions: &[usize]| {
        Vec::from_iter(positions.iter().map(|at| silence(*at, local, round))).join(", ")
    };
    let is_unrelated = |at: &usize| matches!(round.silences[*at], Some(Silence::Unrelated(_)));
    let (unrelated, absent): (Vec<_>, Vec<_>) = silent.iter().copied().partition(is_unrelated);
    if unrelated.is_empty() {
        return format!(
            "no cluster responds, and none is founded until all listed servers do; start {}, or \
             take any that are gone for good off --members on all servers",
            describe(&absent)
        );
    }
    let mut text = format!(
        "only an unrelated cluster responds, at {}; correct the DNS, or, if this server should \
         join that cluster, copy its --members",
        describe(&unrelated)
    );
    if !absent.is_empty() {
        text += &format!("; there is no response from {}", describe(&absent));
    }
    text
}

fn rival(local: &LocalState, round: &Round, position: usize, cluster: u64) -> String {
    let own = &local.settings.topology;
    let other = if cluster == own.cluster {
        "another cluster with the same ID".to_owned()
    } else {
        format!("cluster {cluster:x}")
    };
    let theirs = match &round.found[position] {
        Presence::Member(view) => voters_in(&view.roster),
        _ => "not responding now".to_owned(),
    };
    format!(
        "this server has the data of cluster {:x} ({}), but {} belongs to {other} ({theirs}), which \
         may be serving; if that one is obsolete, stop its servers and restart this one; if this \
         server's data is obsolete, move {} away and restart; if that server has left this cluster, \
         take it off --members and restart",
        own.cluster,
        voters_in(&own.membership()),
        local.list[position].0,
        local.settings.data_dir.display()
    )
}

/// Helps an operator to tell the real cluster from an accidental one.
fn voters_in(roster: &Roster) -> String {
    let urls = Vec::from_iter(
        roster
            .voters()
            .map(|it| roster.seats[&it].peer_url.as_str()),
    );
    match urls[..] {
        [url] if url == Url::localhost(2380).recorded() => {
            "one voter at localhost, as after a start or restore with default settings".to_owned()
        }
        [url] => format!("one voter at {url}"),
        _ => format!("{} voters", urls.len()),
    }
}

/// Advice for a starting member that the list does not have at its `recorded` address.
pub(super) fn unlisted(local: &LocalState, recorded: &Url) -> String {
    match local.list.iter().find(|it| it.1.is_same_endpoint(recorded)) {
        Some((other, _)) => format!(
            "this server has the data of the member at {recorded}, which --members calls {other}; \
             if this machine is a clone of that one, move {} away and restart; otherwise correct \
             --name or the list",
            local.settings.data_dir.display()
        ),
        None => format!(
            "--members does not list this member at {recorded}, so it cannot replace itself if it \
             loses its disk, and new members may not reach it; correct the list, or run `conclave \
             member update`, which needs a majority; if most addresses have changed, see \
             \"Disasters\" in the manual"
        ),
    }
}

fn copy(local: &LocalState, original: &str) -> String {
    format!(
        "this server has the data of a cluster's only voter at the address of {original}, as a \
         clone of that machine would; to join that cluster, move {} away and restart; if the member \
         has moved here instead, take {original} off this server's --members, restart, and run \
         `conclave member update`",
        local.settings.data_dir.display()
    )
}

fn outdated(local: &LocalState) -> String {
    format!(
        "this server's data is older than what another member knows of it, as after a machine was \
         reverted to an image; to join the cluster again, move {} away and restart; if the other \
         members are obsolete instead, stop them and restart this server",
        local.settings.data_dir.display()
    )
}

fn own_address(local: &LocalState, round: &Round) -> String {
    let name = &local.settings.name;
    match local.position() {
        None => format!(
            "this member was removed, and --members does not list `{name}`; stop this server for \
             good, or add it to the list"
        ),
        Some(own) if round.found[own] == Presence::Silent => format!(
            "this server cannot reach itself as {}; check --members, --listen-peer-urls and the DNS; \
             behind NAT, list names, listen on 0.0.0.0, and map this server's own name to 127.0.0.1 \
             on its machine",
            silence(own, local, round)
        ),
        Some(own) => format!(
            "another process responds at this server's address {}; check --name and --members, or \
             stop one of the two",
            local.list[own].1
        ),
    }
}

fn silence(position: usize, local: &LocalState, round: &Round) -> String {
    let (name, url) = &local.list[position];
    match &round.silences[position] {
        Some(reason) => format!("{name} ({url}: {reason})"),
        None => format!("{name} ({url})"),
    }
}

fn list_of(presence: &Presence) -> String {
    let Presence::Outsider(outsider) = presence else {
        return String::new();
    };
    let entries = outsider
        .list
        .iter()
        .map(|it| format!("{}={}", it.name, it.peer_url));
    Vec::from_iter(entries).join(",")
}
