//! Tests of compaction, the quota, diverged states and apply versions.

use conclave_core::log::EntryKind;
use conclave_proto::internal;

use super::*;

#[test]
fn a_compaction_requested_on_a_follower_applies_to_every_member() {
    let mut cluster = Cluster::ready(3);
    let follower = cluster.follower();
    for _ in 0..5 {
        cluster.append(follower, "a");
        cluster.settle();
    }
    let number = cluster.send(follower, compact(4));
    cluster.settle();
    assert_eq!(cluster.outcome(follower, number), "Ok(Compacted(Ok(())))");
    // Superseded versions are dropped even if no client writes.
    cluster.run_ms(500);
    cluster.assert_equal_states();
    for node in cluster.nodes.values() {
        let keyspace = node.replica.state().keyspace();
        assert_eq!(
            (keyspace.compacted(), keyspace.has_superseded()),
            (4, false)
        );
    }
    cluster.last_number += 1;
    let number = cluster.last_number;
    let query = Query::Range {
        range: KeyRange::prefix(b""),
        revision: Some(3),
        filter: Filter::default(),
        limit: 1,
    };
    cluster.input(
        follower,
        Input::Read {
            number,
            query,
            caller: Caller::Nobody,
        },
    );
    cluster.settle();
    let rejected = "Ok(Range(Err(Compacted { asked: 3, compacted: 4 })))";
    assert_eq!(cluster.outcome(follower, number), rejected);
}

#[test]
fn above_the_quota_writes_are_rejected_until_space_is_freed_and_the_alarm_is_disarmed() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let session = cluster.open(follower, 60_000);
    for _ in 0..9 {
        cluster.put(leader, 1_000_000);
        cluster.settle();
    }
    cluster.run_ms(200);
    let open = || command::Body::OpenSession(OpenSession::default());
    let number = cluster.send(follower, command::Body::Machine(Bytes::from_static(b"a")));
    cluster.settle();
    assert_eq!(cluster.outcome(follower, number), "Ok(NoSpace)");
    // Workers need sessions to drain the queues that fill the quota.
    let number = cluster.send(follower, open());
    cluster.settle();
    assert!(cluster.outcome(follower, number).contains("SessionOpened"));
    let session_id = session.0;
    let close = command::Body::CloseSession(CloseSession {
        session_id,
        attachment: 0,
    });
    let number = cluster.send(follower, close);
    cluster.settle();
    assert_eq!(cluster.outcome(follower, number), "Ok(Done)");

    let disarm = || {
        command::Body::NoSpace(NoSpace {
            raised: false,
            member: 0,
        })
    };
    let is_raised = |cluster: &Cluster| cluster.nodes[&leader].replica.status().is_out_of_space();
    cluster.send(follower, disarm());
    cluster.run_ms(200);
    assert!(is_raised(&cluster), "raised again while there is too much");
    let newest = cluster.nodes[&leader].replica.status().revision;
    cluster.send(follower, compact(newest));
    cluster.run_ms(200);
    cluster.send(follower, disarm());
    cluster.run_ms(200);
    assert!(!is_raised(&cluster));
    let number = cluster.send(follower, command::Body::Machine(Bytes::from_static(b"a")));
    cluster.settle();
    let outcome = cluster.outcome(follower, number);
    assert!(outcome.starts_with("Ok(Machine"), "{outcome}");
    cluster.run_ms(200);
    cluster.assert_equal_states();
}

#[test]
fn a_member_with_a_diverged_state_stops_and_the_others_continue() {
    let mut cluster = Cluster::ready(3);
    let node = NodeId(1);
    // Digests for entries that no member has must not hide the divergence.
    for ahead in 1..=2 * limits::DIGESTS_KEPT as u64 {
        let index = (1 << 32) + ahead * limits::DIGEST_EVERY;
        let digest = StateDigest { index, digest: 1 };
        let message = peer_message::Message::StateDigest(digest);
        cluster.send_peer(node, NodeId(3), message);
    }
    cluster.append(node, "#");
    cluster.run_ms(100);
    let mut index = 0;
    while index < 3 * limits::DIGEST_EVERY {
        cluster.append(node, "a");
        cluster.run_ms(10);
        index = cluster.nodes[&node].replica.status().applied;
    }
    let fatal = cluster.nodes[&NodeId(3)]
        .fatal
        .as_ref()
        .expect("it stopped");
    let Fatal::Diverged {
        node: NodeId(3),
        index,
    } = fatal
    else {
        panic!("{fatal:?}");
    };
    assert!(index.is_multiple_of(limits::DIGEST_EVERY), "at {index}");
    cluster.run_ms(3_000);
    let number = cluster.append(node, "z");
    cluster.run_ms(100);
    assert!(cluster.outcome(node, number).ends_with("z\")))"));
    assert!(cluster.nodes[&node].fatal.is_none() && cluster.nodes[&NodeId(2)].fatal.is_none());
}

#[test]
fn the_minimum_match_index_never_exceeds_the_last_entry() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let last = cluster.nodes[&follower].replica.status().last;
    let held = |index| peer_message::Message::Held(Held { index });
    cluster.send_peer(leader, follower, held(last + 1_000));
    cluster.send_peer(leader, follower, held(u64::MAX));
    cluster.settle();
    assert!(cluster.nodes[&follower].replica.min_matched() <= last);
    cluster.send_peer(leader, follower, held(last));
    cluster.settle();
    assert!(cluster.nodes[&follower].replica.min_matched() >= last);
}

#[test]
fn a_new_cluster_starts_with_the_newest_apply_version_although_a_member_is_absent() {
    let mut cluster = Cluster::new(3);
    // All members must know each other before any may vote.
    cluster.run_ms(100);
    cluster.cut.push(NodeId(2));
    cluster.run_ms(3_000);
    assert_eq!(
        apply_version_of(&cluster, cluster.leader()),
        APPLY_VERSION_LATEST
    );
}

#[test]
fn only_the_served_apply_version_is_raised_to_without_every_member() {
    VERSION_MAX.set(NEXT_VERSION);
    let mut cluster = with_old_logs(&[]);
    cluster.cut.push(NodeId(2));
    cluster.run_ms(4_000);
    let leader = cluster.leader();
    let version = |cluster: &Cluster| {
        let state = cluster.nodes[&leader].replica.state();
        (
            state.system().members().len(),
            state.system().apply_version(),
        )
    };
    assert_eq!(version(&cluster), (2, APPLY_VERSION_SERVED_MIN));
    let new = cluster.append(leader, "*");
    cluster.run_ms(100);
    assert!(matches!(
        cluster.nodes[&leader].outcomes[&new],
        Err(Failure::NotAgreed)
    ));
    cluster.cut.clear();
    cluster.run_ms(4_000);
    assert_eq!(version(&cluster), (3, NEXT_VERSION));
    cluster.assert_equal_states();
}

#[test]
fn one_member_that_holds_the_upgrade_keeps_the_apply_version_of_the_cluster() {
    VERSION_MAX.set(NEXT_VERSION);
    let id = NodeId(2);
    let mut cluster = with_old_logs(&[id]);
    cluster.run_ms(10_000);
    let version = |cluster: &Cluster| {
        let state = cluster.nodes[&cluster.leader()].replica.state();
        state.system().apply_version()
    };
    assert_eq!(version(&cluster), APPLY_VERSION_SERVED_MIN);
    // The new command is never logged, whichever node receives it. Older commands are.
    for node in [cluster.leader(), cluster.follower()] {
        let (new, old) = (cluster.append(node, "*"), cluster.append(node, "a"));
        cluster.run_ms(100);
        let outcomes = &cluster.nodes[&node].outcomes;
        let unfinished = NotRun::UpgradeUnfinished;
        assert!(matches!(&outcomes[&new], Ok(AnswerBody::NotRun(why)) if *why == unfinished));
        assert!(matches!(&outcomes[&old], Ok(AnswerBody::Machine(Ok(_)))));
    }
    // Restart it without holding the upgrade.
    let log = cluster.nodes[&id].log.clone();
    let agreeing = replica(&log, 2, cluster.boot_us);
    cluster.nodes.insert(id, Node::with(agreeing, log));
    let late = NodeId(3);
    cluster.cut.push(late);
    cluster.run_ms(4_000);
    assert_eq!(version(&cluster), NEXT_VERSION);
    // A member that has not seen the new version must not report the upgrade as unfinished.
    let new = cluster.append(late, "*");
    cluster.run_ms(20_000);
    let outcome = &cluster.nodes[&late].outcomes[&new];
    assert!(
        matches!(outcome, Err(Failure::NotLeader { .. })),
        "{outcome:?}"
    );
    cluster.cut.clear();
    cluster.run_ms(4_000);
    let leader = cluster.leader();
    let new = cluster.append(leader, "*");
    cluster.run_ms(100);
    let outcome = &cluster.nodes[&leader].outcomes[&new];
    assert!(matches!(outcome, Ok(AnswerBody::Machine(Ok(_)))));
    cluster.assert_equal_states();
}

/// Three members whose logs end with a raise to the version before the one that is served.
fn with_old_logs(holds: &[NodeId]) -> Cluster {
    let version = APPLY_VERSION_SERVED_MIN - 1;
    let raise = Command {
        body: Some(command::Body::RaiseApplyVersion(
            internal::RaiseApplyVersion { version },
        )),
        ..Command::default()
    };
    let entry = internal::Entry {
        stamp: None,
        commands: vec![raise],
    };
    let mut cluster = Cluster::new(3);
    for id in (1..=3).map(NodeId) {
        let mut log = cluster.nodes[&id].log.clone();
        log.membership.admitted = true;
        log.hard_state = HardState {
            term: 1,
            vote: 0,
            commit: 1,
        };
        log.entries = vec![LogEntry {
            index: 1,
            term: 1,
            kind: EntryKind::Normal,
            data: entry.encode_to_vec().into(),
        }];
        let config = Config {
            hold_upgrade: holds.contains(&id),
            ..config(&log, 1)
        };
        let state = State::new(log.identity.cluster);
        let now = Now {
            boot_us: 0,
            date_ms: 0,
        };
        let replica = whole_log_replica(config, log.clone(), Some(state), now);
        cluster.nodes.insert(id, Node::with(replica, log));
    }
    cluster
}

fn apply_version_of(cluster: &Cluster, id: NodeId) -> u32 {
    cluster.nodes[&id].replica.state().system().apply_version()
}

#[test]
fn a_leader_on_old_data_first_raises_the_version_although_a_member_is_absent() {
    let mut cluster = with_old_logs(&[]);
    cluster.cut.push(NodeId(3));
    cluster.run_ms(4_000);
    let leader = cluster.leader();
    assert_eq!(apply_version_of(&cluster, leader), APPLY_VERSION_SERVED_MIN);
    let entries = cluster.nodes[&leader].log.entries[1..].iter();
    let mut commands =
        entries.flat_map(|it| internal::Entry::decode(it.data.clone()).unwrap().commands);
    let first = commands.next().unwrap().body;
    assert!(
        matches!(first, Some(command::Body::RaiseApplyVersion(_))),
        "{first:?}"
    );
}

#[test]
fn a_leader_on_old_data_that_holds_the_upgrade_leaves_the_raise_to_another() {
    for other in (1..=3).map(NodeId) {
        holders_leave_the_raise_to(other);
    }
}

fn holders_leave_the_raise_to(other: NodeId) {
    let holders = Vec::from_iter((1..=3).map(NodeId).filter(|id| *id != other));
    let mut cluster = with_old_logs(&holders);
    cluster.cut.push(other);
    cluster.run_ms(10_000);
    for id in holders {
        assert!(
            cluster.nodes[&id].replica.state().applied() > 1,
            "no leader was elected"
        );
        assert_eq!(apply_version_of(&cluster, id), APPLY_VERSION_SERVED_MIN - 1);
        let term = cluster.nodes[&id].replica.status().term;
        assert!(term <= 2 + 10_000 / ELECTION_MS, "{term} terms");
    }
    cluster.cut.clear();
    cluster.run_ms(5 * ELECTION_MS);
    assert_eq!(apply_version_of(&cluster, other), APPLY_VERSION_SERVED_MIN);
}
