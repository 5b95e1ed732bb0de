//! Tests of slow links.

use super::*;

#[test]
fn a_confirmation_counts_although_it_was_requested_again() {
    let mut cluster = Cluster::ready(3);
    let (leader, term) = (cluster.leader(), cluster.term());
    // Gradually, so that heartbeats keep arriving.
    for delay_ms in (50..=300).step_by(50) {
        cluster.delay_us = delay_ms * 1_000;
        cluster.run_ms(500);
    }
    assert!(2 * cluster.delay_us > ELECTION_MS * 1_000);
    let number = cluster.read(leader);
    cluster.run_ms(700);
    assert_eq!(cluster.outcome(leader, number), r#"Ok(Query(b""))"#);
    assert_eq!(cluster.term(), term);
}

#[test]
fn a_confirmation_serves_no_request_that_arrived_after_its_round_began() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    cluster.delay_us = 100_000;
    let first = cluster.read(leader);
    cluster.run_ms(100);
    let second = cluster.read(leader);
    cluster.run_ms(150);
    let outcomes = &cluster.nodes[&leader].outcomes;
    assert!(outcomes.contains_key(&first) && !outcomes.contains_key(&second));
}

#[test]
fn heartbeat_responses_release_no_entries_beyond_the_limit_but_reveal_a_loss() {
    for is_probed in [false, true] {
        let mut cluster = Cluster::ready(3);
        let (leader, slow) = (cluster.leader(), cluster.follower());
        cluster.mute.push((leader, slow));
        if is_probed {
            cluster.input(leader, Input::PeerLost { peer: slow });
        }
        for _ in 0..2 * limits::APPENDS_INFLIGHT_MAX {
            cluster.put(leader, 1_000);
            cluster.settle();
        }
        cluster.run_ms(20);
        cluster.traffic.clear();
        for _ in 0..10 {
            cluster.send_raft(&cluster.raft(slow, leader, MessageType::MsgHeartbeatResponse));
            cluster.run_ms(10);
        }
        let (count, longest) = cluster.traffic[&(leader, slow)];
        assert!(count > 0 && longest < 1_000, "{count}, {longest}");
        cluster.mute.clear();
        cluster.run_ms(300);
        cluster.assert_equal_states();
    }
}
