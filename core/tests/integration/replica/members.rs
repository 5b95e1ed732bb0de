//! Tests of membership changes with timings that the simulator rarely hits.

use conclave_core::roster::{Seat, Suffrage};
use conclave_proto::internal::{ChangeMembers, change_members::Change};

use super::*;

impl Cluster {
    fn remove(&mut self, at: NodeId, node: NodeId) {
        self.change(at, node, Change::Remove(true));
    }

    fn change(&mut self, at: NodeId, node: NodeId, change: Change) {
        let change = ChangeMembers {
            node: node.0,
            change: Some(change),
            decision: None,
        };
        self.send(at, command::Body::ChangeMembers(change));
    }

    fn voters(&self, at: NodeId) -> Vec<NodeId> {
        self.nodes[&at].replica.roster().voters().collect()
    }
}

#[test]
fn only_the_first_of_two_concurrent_changes_is_applied() {
    let mut cluster = Cluster::ready(5);
    let leader = cluster.leader();
    let others: Vec<_> = cluster.nodes[&leader]
        .replica
        .roster()
        .others(leader)
        .collect();
    cluster.remove(leader, others[0]);
    cluster.remove(leader, others[1]);
    cluster.run_ms(500);
    let state = cluster.nodes[&leader].replica.state();
    assert!(state.system().roster().removed.iter().eq(&others[..1]));
    assert_eq!(cluster.voters(others[2]).len(), 4);
}

#[test]
fn a_living_member_is_not_removed_before_a_dead_one() {
    let mut cluster = Cluster::ready(3);
    let (leader, dead) = (cluster.leader(), cluster.follower());
    cluster.cut.push(dead);
    cluster.run_ms(1_000);
    let living = cluster.follower();
    for (node, left) in [(living, 3), (dead, 2), (living, 1)] {
        cluster.remove(leader, node);
        cluster.run_ms(200);
        assert_eq!(cluster.voters(leader).len(), left);
    }
}

#[test]
fn a_sole_voter_sends_its_learner_no_entries_before_its_term_is_durable() {
    let mut log = fresh(NodeId(1), 1, 101);
    log.membership.admitted = true;
    let mut membership = Roster::of_voters([NodeId(1)]);
    let learner = Seat {
        suffrage: Suffrage::Learner,
        ..Seat::default()
    };
    membership.seats.insert(NodeId(2), learner);
    let config = Config {
        roster: membership.into(),
        ..config(&log, 1)
    };
    let at = |boot_us| Now {
        boot_us,
        date_ms: 0,
    };
    let mut replica = whole_log_replica(config, log, Some(State::new(7)), at(0));
    let sent_in = |replica: &mut Replica<Register>, iterations: std::ops::Range<u64>| -> usize {
        let iterate = |iteration| {
            let begun = replica.begin(at(iteration * 50_000), []).unwrap();
            begun.messages.len() + replica.finish().unwrap().messages.len()
        };
        iterations.map(iterate).sum()
    };
    assert_eq!(sent_in(&mut replica, 0..4), 0);
    assert_eq!(replica.status().role, Role::Leader);
    replica.saved(1);
    assert!(sent_in(&mut replica, 4..8) > 0);
}

#[test]
fn a_deposed_leader_adopts_a_reported_configuration_after_stepping_down() {
    let mut cluster = Cluster::ready(5);
    let old = cluster.leader();
    let mut membership = Roster::clone(cluster.nodes[&old].replica.roster());
    membership.version = 1;
    membership.seats.remove(&cluster.follower());
    let from = membership.others(old).next().unwrap();
    cluster.cut.push(old);
    cluster.send_peer(
        from,
        old,
        peer_message::Message::Roster(membership.to_schema()),
    );
    cluster.run_ms(10);
    assert_eq!(cluster.voters(old).len(), 5);
    cluster.run_ms(2_000);
    assert_eq!(cluster.voters(old).len(), 4);
}

#[test]
fn a_member_that_the_majority_needs_keeps_its_address() {
    let mut cluster = Cluster::ready(3);
    let (leader, dead) = (cluster.leader(), cluster.follower());
    cluster.cut.push(dead);
    cluster.run_ms(1_000);
    for (node, version) in [(cluster.follower(), 0), (leader, 0), (dead, 1)] {
        cluster.change(leader, node, Change::UpdatePeerUrl("elsewhere".to_owned()));
        cluster.run_ms(200);
        assert_eq!(cluster.nodes[&leader].replica.roster().version, version);
    }
}
