//! Tests of hints that a leader has died, and of the commands that were on their way to it.

use super::*;

/// Cuts the leader off, and tells these of the other members that it has died.
fn kill_leader(cluster: &mut Cluster, told: impl Fn(usize) -> bool) -> NodeId {
    let peer = cluster.leader();
    cluster.cut.push(peer);
    for (at, node) in followers(cluster, peer).into_iter().enumerate() {
        cluster.input(node, Input::PeerLost { peer });
        if told(at) {
            cluster.input(node, Input::PeerDied { peer });
        }
    }
    peer
}

fn followers(cluster: &Cluster, leader: NodeId) -> Vec<NodeId> {
    cluster
        .nodes
        .keys()
        .copied()
        .filter(|id| *id != leader)
        .collect()
}

#[test]
fn a_dead_leader_is_replaced_in_one_term_whichever_followers_are_behind() {
    for (size, behind) in [
        (3, &[][..]),
        (3, &[0]),
        (3, &[1]),
        (5, &[0, 1]),
        (5, &[2, 3]),
    ] {
        let mut cluster = Cluster::ready(size);
        let (old, term) = (cluster.leader(), cluster.term());
        let others = followers(&cluster, old);
        cluster.mute = behind.iter().map(|at| (old, others[*at])).collect();
        cluster.append(old, "a");
        cluster.run_ms(20);
        kill_leader(&mut cluster, |_| true);
        cluster.run_ms(ELECTION_MS / 5);
        assert_eq!(cluster.term(), term + 1);
        assert_eq!(cluster.register(cluster.leader()), "a");
    }
}

#[test]
fn a_pre_vote_is_repeated_for_a_member_that_gets_its_hint_late() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let late = followers(&cluster, leader)[1];
    // It is behind, so it cannot win itself.
    cluster.mute.push((leader, late));
    cluster.append(leader, "a");
    cluster.run_ms(20);
    let peer = kill_leader(&mut cluster, |at| at == 0);
    cluster.run_ms(50);
    cluster.input(late, Input::PeerDied { peer });
    cluster.run_ms(ELECTION_MS / 5);
    assert_eq!(cluster.register(cluster.leader()), "a");
}

#[test]
fn pre_votes_that_cross_on_a_slow_link_do_not_split_the_vote() {
    for delay_ms in [30, 40, 60] {
        let mut cluster = Cluster::ready(3);
        let term = cluster.term();
        cluster.delay_us = delay_ms * 1_000;
        kill_leader(&mut cluster, |_| true);
        cluster.run_ms(4 * delay_ms + 50);
        assert_eq!(cluster.term(), term + 1);
    }
}

#[test]
fn false_hints_to_one_follower_never_depose_the_leader() {
    for is_firewalled in [false, true] {
        let mut cluster = Cluster::ready(3);
        let (peer, follower, term) = (cluster.leader(), cluster.follower(), cluster.term());
        if is_firewalled {
            cluster.mute = vec![(peer, follower), (follower, peer)];
        }
        for round in 0..100 {
            cluster.input(follower, Input::PeerLost { peer });
            cluster.input(follower, Input::PeerDied { peer });
            cluster.run_ms(10 + round % 13 * 10);
            assert_eq!((cluster.leader(), cluster.term()), (peer, term));
        }
    }
}

#[test]
fn a_command_in_flight_gets_its_outcome_from_the_next_leader() {
    let mut cluster = Cluster::ready(3);
    let (old, follower) = (cluster.leader(), cluster.follower());
    cluster.mute.push((old, follower));
    let committed = cluster.append(follower, "a");
    cluster.run_ms(20);
    cluster.mute.push((follower, old));
    let lost = cluster.append(follower, "b");
    cluster.run_ms(20);
    kill_leader(&mut cluster, |_| true);
    cluster.run_ms(ELECTION_MS / 5);
    assert!(cluster.outcome(follower, committed).starts_with("Ok("));
    assert!(cluster.outcome(follower, lost).starts_with("Err(NotLeader"));
    assert_eq!(cluster.register(follower), "a");
}
