//! Tests of checkpoint installation: when a member fetches one, and how that affects its waiters.

use conclave_core::ids::{Index, NodeId};
use raft::eraftpb::{MessageType, Snapshot};

use super::*;

impl Cluster {
    /// Three members with identical logs. Also returns the leader and a follower to partition.
    fn with_synced_follower() -> (Self, NodeId, NodeId) {
        let mut cluster = Self::ready(3);
        let (leader, away) = (cluster.leader(), cluster.follower());
        cluster.append_some(leader, 3);
        cluster.run_ms(100);
        (cluster, leader, away)
    }

    /// Like [`Self::with_synced_follower`], after the follower has missed entries that were then
    /// compacted.
    fn with_fetching_follower() -> (Self, NodeId, NodeId) {
        let (mut cluster, leader, away) = Self::with_synced_follower();
        cluster.leave(away);
        cluster.append_some(leader, 10);
        cluster.compact_logs();
        cluster.heal();
        (cluster, leader, away)
    }

    fn leave(&mut self, away: NodeId) {
        self.cut.push(away);
        self.run_ms(100);
    }

    /// Checkpoints the connected members and compacts their logs up to the checkpoint.
    fn compact_logs(&mut self) {
        // Flush deferred appends now, so that none reaches a partitioned member.
        self.run_ms(100);
        for (id, node) in &mut self.nodes {
            if !self.cut.contains(id) {
                let at = node.replica.state().applied();
                node.replica.checkpointed(at);
                node.replica.compact_log(at);
            }
        }
    }

    fn heal(&mut self) {
        self.cut.clear();
        self.run_ms(1_500);
    }

    fn pending_fetch(&self, node: NodeId) -> Option<Fetch> {
        self.nodes[&node].fetch
    }

    /// Takes a checkpoint and returns its state.
    fn checkpoint(&mut self, node: NodeId) -> State<Register> {
        let replica = &mut self.nodes.get_mut(&node).unwrap().replica;
        replica.freeze();
        State::restore(
            replica
                .read_frozen_part(usize::MAX)
                .and_then(Part::rest)
                .unwrap(),
        )
    }

    /// Completes a pending fetch with a fresh checkpoint from the requested member.
    fn fetched(&mut self, node: NodeId) {
        let fetch = self.nodes.get_mut(&node).unwrap().fetch.take().unwrap();
        let state = self.checkpoint(fetch.from);
        assert!(state.applied() >= fetch.at_least);
        self.input(node, Input::Fetched(Some(Box::new(state))));
        self.settle();
    }

    fn not_fetched(&mut self, node: NodeId) {
        assert!(self.nodes.get_mut(&node).unwrap().fetch.take().is_some());
        self.input(node, Input::Fetched(None));
    }

    fn applied(&self, node: NodeId) -> Index {
        self.nodes[&node].replica.state().applied()
    }
}

#[test]
fn only_the_leader_retains_the_log_for_a_receiver_and_only_until_it_has_the_entries() {
    let (mut cluster, leader, away) = Cluster::with_fetching_follower();
    let at = cluster.applied(leader);
    let needed_after = |cluster: &Cluster, receiver| {
        let replica = &cluster.nodes[&leader].replica;
        replica.log_needed_after(receiver, at)
    };
    cluster.append_some(leader, 2);
    assert_eq!(needed_after(&cluster, away), Some(at));
    assert_eq!(needed_after(&cluster, NodeId(99)), None);
    // For an unknown member.
    assert_eq!(needed_after(&cluster, NodeId(0)), Some(at));

    cluster.fetched(away);
    cluster.run_ms(1_500);
    assert!(cluster.applied(away) > at);
    assert_eq!(needed_after(&cluster, away), Some(cluster.applied(away)));

    cluster.cut.push(leader);
    cluster.run_ms(5_000);
    assert_eq!(needed_after(&cluster, away), None);
}

#[test]
fn a_follower_behind_the_compacted_log_installs_a_checkpoint_and_rejoins() {
    let (mut cluster, leader, away) = Cluster::with_fetching_follower();
    let fetch = cluster.pending_fetch(away).unwrap();
    assert_eq!(
        (fetch.from, fetch.at_least),
        (leader, cluster.applied(leader))
    );
    assert!(cluster.nodes[&away].replica.status().is_behind);
    cluster.append_some(leader, 2);
    cluster.fetched(away);
    let node = &cluster.nodes[&away];
    assert_eq!(node.installed, Some(node.log.last_included.0));
    assert!(node.log.last_included.0 > fetch.at_least);
    assert!(!node.replica.status().is_behind);
    cluster.append_some(leader, 2);
    cluster.run_ms(1_500);
    cluster.assert_equal_states();
    // Without the other follower, a commit needs this one.
    let other = *cluster
        .nodes
        .keys()
        .find(|id| **id != leader && **id != away)
        .unwrap();
    cluster.cut.push(other);
    let number = cluster.append(away, "z");
    cluster.run_ms(1_000);
    assert!(cluster.outcome(away, number).starts_with("Ok("));
}

#[test]
fn a_follower_that_installs_an_older_checkpoint_gets_the_rest_from_the_log() {
    let (mut cluster, leader, away) = Cluster::with_fetching_follower();
    assert!(cluster.nodes.get_mut(&away).unwrap().fetch.take().is_some());
    let old = cluster.checkpoint(leader);
    // Meanwhile the leader takes newer checkpoints but retains its log.
    for _ in 0..3 {
        cluster.append_some(leader, 5);
        let at = cluster.applied(leader);
        let leader = cluster.nodes.get_mut(&leader).unwrap();
        leader.replica.checkpointed(at);
        cluster.run_ms(600);
    }
    cluster.input(away, Input::Fetched(Some(Box::new(old))));
    cluster.append_some(leader, 5);
    cluster.run_ms(300);
    assert_eq!(cluster.pending_fetch(away), None, "one was enough");
    assert!(!cluster.nodes[&away].replica.status().is_behind);
    cluster.assert_equal_states();
}

#[test]
fn a_member_restarts_from_its_installed_checkpoint() {
    let (mut cluster, leader, away) = Cluster::with_fetching_follower();
    let state = cluster.checkpoint(leader);
    cluster.fetched(away);
    let log = cluster.nodes[&away].log.clone();
    assert_eq!(log.last_included.0, state.applied());
    assert_eq!(log.hard_state.commit, state.applied());
    assert!(log.entries.is_empty());
    let replica = restored(&log, Some(state), 2, cluster.boot_us);
    cluster.nodes.insert(away, Node::with(replica, log));
    cluster.append_some(leader, 3);
    cluster.run_ms(1_000);
    cluster.assert_equal_states();
}

#[test]
fn a_failed_checkpoint_fetch_is_retried_and_a_late_checkpoint_is_ignored() {
    let (mut cluster, leader, away) = Cluster::with_fetching_follower();
    for _ in 0..3 {
        cluster.not_fetched(away);
        cluster.run_ms(100);
        assert_eq!(cluster.pending_fetch(away), None, "not at once");
        cluster.run_ms(1_000);
    }
    let old = cluster.checkpoint(leader);
    cluster.append_some(leader, 5);
    cluster.fetched(away);
    cluster.append_some(leader, 5);
    cluster.run_ms(1_500);
    let digest = cluster.nodes[&away].replica.state().digest();
    cluster.input(away, Input::Fetched(Some(Box::new(old))));
    cluster.settle();
    assert_eq!(cluster.nodes[&away].replica.state().digest(), digest);
    assert_eq!(cluster.pending_fetch(away), None);
    cluster.assert_equal_states();
}

#[test]
fn after_an_install_only_waiters_with_a_request_id_keep_waiting() {
    let (mut cluster, leader, away) = Cluster::with_synced_follower();
    let session = cluster.open(leader, 60_000);
    let install_while = |cluster: &mut Cluster, waits| {
        cluster.run_ms(100);
        cluster.leave(away);
        cluster.append_some(leader, 10);
        cluster.compact_logs();
        cluster.heal();
        assert_eq!(cluster.outcome(away, waits), "none");
        cluster.fetched(away);
        cluster.run_ms(1_500);
        cluster.outcome(away, waits)
    };
    let without_id = cluster.append(away, "?");
    let reported = install_while(&mut cluster, without_id);
    assert_eq!(reported, "Err(OutcomeUnknown)");
    let waits = cluster.append_once(away, "?", (session, 1));
    assert_eq!(install_while(&mut cluster, waits), "none", "it waits on");
    cluster.append_some(leader, 3);
    cluster.append(leader, ".");
    cluster.run_ms(100);
    assert!(cluster.outcome(away, waits).ends_with("aaa.\")))"));
}

#[test]
fn after_an_install_a_waiter_with_a_request_id_gets_its_stored_response() {
    let (mut cluster, leader, away) = Cluster::with_synced_follower();
    let session = cluster.open(leader, 60_000);
    let waits = cluster.append_once(away, "?", (session, 1));
    cluster.run_ms(100);
    cluster.leave(away);
    cluster.append(leader, ".");
    // After these, the state alone does not show that the request was granted.
    cluster.append_some(leader, 3);
    let again = cluster.append_once(leader, "?", (session, 1));
    cluster.run_ms(100);
    let kept = cluster.outcome(leader, again);
    assert!(kept.ends_with(".\")))"), "{kept}");
    cluster.compact_logs();
    cluster.heal();
    cluster.fetched(away);
    assert_eq!(cluster.outcome(away, waits), kept);
    cluster.assert_equal_states();
}

#[test]
fn a_follower_awaiting_a_checkpoint_rejects_requests_and_reports_sent_ones_as_unknown() {
    let (mut cluster, leader, away) = Cluster::with_synced_follower();
    let other = *cluster
        .nodes
        .keys()
        .find(|id| **id != leader && **id != away)
        .unwrap();
    // The command arrives, but no response comes back, and the follower does not notice.
    cluster.mute.extend([(leader, away), (other, away)]);
    let number = cluster.append(away, "x");
    cluster.settle();
    cluster.append_some(leader, 10);
    cluster.compact_logs();
    cluster.mute.clear();
    cluster.run_ms(200);
    assert!(cluster.pending_fetch(away).is_some());
    let rejected = cluster.append(away, "y");
    let unread = cluster.read(away);
    cluster.settle();
    let hint = format!("Err(NotLeader {{ leader: Some({leader:?}) }})");
    assert_eq!(cluster.outcome(away, rejected), hint);
    assert_eq!(cluster.outcome(away, unread), hint);
    cluster.fetched(away);
    assert_eq!(cluster.outcome(away, number), "Err(OutcomeUnknown)");
    assert!(cluster.register(away).contains(&b'x'));
    cluster.run_ms(1_500);
    cluster.assert_equal_states();
}

/// Restarts a member with only the newest entries of its log.
fn restart_without_state(cluster: &mut Cluster, id: NodeId, left: u64) {
    let mut log = cluster.nodes[&id].log.clone();
    log.first = log.entries.last().unwrap().index + 1 - left;
    log.entries.retain(|entry| entry.index >= log.first);
    let replica = restored(&log, None, 9, cluster.boot_us);
    cluster.nodes.insert(id, Node::with(replica, log));
}

#[test]
fn a_member_without_its_checkpoints_votes_but_does_not_campaign() {
    let (mut cluster, leader, follower) = Cluster::with_synced_follower();
    restart_without_state(&mut cluster, follower, 2);
    // Without the leader, the other member needs this one's vote and log.
    cluster.cut.push(leader);
    cluster.run_ms(6_000);
    let next = cluster.leader();
    assert_ne!(next, follower);
    let number = cluster.append(next, "b");
    cluster.run_ms(100);
    assert!(cluster.outcome(next, number).starts_with("Ok("));
    assert_eq!(
        cluster.pending_fetch(follower).map(|fetch| fetch.from),
        Some(next)
    );
    // It does not campaign on a leadership transfer either.
    let message = cluster.raft(next, follower, MessageType::MsgTimeoutNow);
    cluster.send_raft(&message);
    cluster.cut.push(next);
    cluster.run_ms(6_000);
    let status = cluster.nodes[&follower].replica.status().clone();
    assert_eq!(status.role, Role::Follower);
    cluster.cut.clear();
    cluster.run_ms(3_000);
    let last_included = cluster.nodes[&follower].log.last_included;
    cluster.fetched(follower);
    assert_eq!(
        cluster.nodes[&follower].log.last_included, last_included,
        "its log stays"
    );
    let leader = cluster.leader();
    cluster.append_some(leader, 2);
    cluster.run_ms(1_000);
    cluster.assert_equal_states();
    // From now on it can lead.
    for id in cluster.nodes.keys().copied().collect::<Vec<_>>() {
        if id != follower {
            cluster.input(id, Input::Resign);
        }
    }
    cluster.run_ms(1_000);
    cluster.leader();
}

#[test]
fn a_checkpoint_that_ends_before_the_log_begins_is_fetched_again() {
    let (mut cluster, leader, follower) = Cluster::with_synced_follower();
    let old = cluster.checkpoint(leader);
    cluster.append_some(leader, 10);
    cluster.run_ms(1_000);
    restart_without_state(&mut cluster, follower, 2);
    cluster.run_ms(1_000);
    let asked = cluster.nodes.get_mut(&follower).unwrap().fetch.take();
    assert!(asked.unwrap().at_least > old.applied());
    cluster.input(follower, Input::Fetched(Some(Box::new(old))));
    cluster.run_ms(1_000);
    assert_eq!(cluster.pending_fetch(follower), asked);
    cluster.fetched(follower);
    cluster.run_ms(1_000);
    cluster.assert_equal_states();
}

#[test]
fn invalid_snapshot_offers_are_ignored() {
    let (mut cluster, leader, follower) = Cluster::with_synced_follower();
    let last = cluster.applied(leader);
    let offer = |index, term, voters: &[u64], data: &'static [u8]| {
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = index;
        snapshot.mut_metadata().term = term;
        snapshot.mut_metadata().mut_conf_state().voters = voters.to_vec();
        snapshot.data = data.into();
        snapshot
    };
    let term = cluster.term();
    let bad = [
        offer(0, 0, &[1, 2, 3], b""),
        offer(last + 5, 0, &[1, 2, 3], b""),
        offer(last + 5, term + 1, &[1, 2, 3], b""),
        offer(last + 5, term, &[1, 2, 3], b"data"),
        offer(last, term + 7, &[1, 2, 3], b""),
        // The follower already has these entries.
        offer(last, term, &[1, 2, 3], b""),
        offer(2, term, &[1, 2, 3], b""),
    ];
    for snapshot in bad {
        let mut message = cluster.raft(leader, follower, MessageType::MsgSnapshot);
        message.set_snapshot(snapshot);
        cluster.send_raft(&message);
        cluster.run_ms(100);
        assert_eq!(cluster.pending_fetch(follower), None);
    }
    cluster.append_some(leader, 2);
    cluster.run_ms(1_000);
    cluster.assert_equal_states();
}

#[test]
fn a_member_that_has_discarded_its_state_serves_nothing_and_keeps_its_waiters() {
    let (mut cluster, leader, away) = Cluster::with_synced_follower();
    let session = cluster.open(away, 600_000);
    let waiter = cluster.append_once(away, "?", (session, 1));
    cluster.run_ms(100);
    cluster.leave(away);
    cluster.append(leader, ".");
    cluster.compact_logs();
    cluster.heal();
    let state = cluster.checkpoint(leader);
    let mut manifest = conclave_proto::internal::CheckpointManifest {
        cluster_id: state.cluster(),
        applied: cluster.applied(away),
        term: state.term(),
        ..Default::default()
    };
    let replica = &mut cluster.nodes.get_mut(&away).unwrap().replica;
    assert!(replica.discard_state(&manifest).is_none(), "nothing new");
    manifest.applied = state.applied();
    let revision = replica.status().revision;
    let old = replica.discard_state(&manifest).unwrap();
    assert_eq!(replica.state().bytes(), 0);
    assert_eq!(replica.state().system(), old.system());

    // Without a leader for long, it still does not campaign.
    cluster.cut.push(away);
    let read = cluster.read(away);
    cluster.run_ms(5_000);
    let status = cluster.nodes[&away].replica.status();
    assert_eq!((status.role, status.revision), (Role::Follower, revision));
    assert!(cluster.outcome(away, read).contains("NotLeader"));
    assert_eq!(cluster.outcome(away, waiter), "none");

    cluster.heal();
    cluster.fetched(away);
    assert!(cluster.outcome(away, waiter).starts_with("Ok("));
    cluster.run_ms(1_500);
    cluster.assert_equal_states();
}
