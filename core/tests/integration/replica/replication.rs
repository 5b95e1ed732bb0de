//! Tests of commits, batching, reads and restarts.

use super::*;

#[test]
fn a_sole_member_serves_immediately() {
    let mut cluster = Cluster::new(1);
    cluster.run_ms(200);
    let number = cluster.append(NodeId(1), "a");
    cluster.settle();
    assert_eq!(
        cluster.outcome(NodeId(1), number),
        r#"Ok(Machine(Ok(b"a")))"#
    );
}

#[test]
fn an_entry_is_committed_only_after_a_quorum_has_saved_it() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let slow = |cluster: &mut Cluster, is_slow: &dyn Fn(NodeId) -> bool| {
        for (id, node) in cluster.nodes.iter_mut() {
            node.is_slow = is_slow(*id);
        }
    };
    slow(&mut cluster, &|id| id != leader);
    let first = cluster.append(leader, "a");
    cluster.run_ms(300);
    assert!(!cluster.nodes[&leader].outcomes.contains_key(&first));

    // The followers suffice for a commit. The leader responds once it has saved the entry, too.
    slow(&mut cluster, &|id| id == leader);
    let second = cluster.append(leader, "b");
    cluster.run_ms(500);
    assert_eq!(cluster.outcome(leader, first), r#"Ok(Machine(Ok(b"a")))"#);
    assert!(!cluster.nodes[&leader].outcomes.contains_key(&second));
    let applied = |cluster: &Cluster, id| cluster.nodes[&id].replica.state().applied();
    let follower = cluster.follower();
    assert!(applied(&cluster, follower) > applied(&cluster, leader));

    slow(&mut cluster, &|_| false);
    cluster.run_ms(100);
    assert_eq!(cluster.outcome(leader, second), r#"Ok(Machine(Ok(b"ab")))"#);
}

#[test]
fn a_follower_responds_before_saving_but_acknowledges_entries_only_after() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let slow = |cluster: &mut Cluster, is_slow| {
        cluster.nodes.get_mut(&follower).unwrap().is_slow = is_slow;
    };
    slow(&mut cluster, true);
    let number = cluster.append(follower, "a");
    cluster.run_ms(300);
    assert_eq!(
        cluster.outcome(follower, number),
        r#"Ok(Machine(Ok(b"a")))"#
    );
    let replica = &mut cluster.nodes.get_mut(&follower).unwrap().replica;
    let applied = replica.state().applied();
    // Recovery needs the log that continues a checkpoint, so the checkpoint waits for the save.
    replica.freeze();
    assert!(!replica.can_read_frozen() && replica.read_frozen_part(1_000).is_none());
    assert!(cluster.nodes[&leader].replica.min_matched() < applied);

    slow(&mut cluster, false);
    cluster.run_ms(300);
    assert!(cluster.nodes[&leader].replica.min_matched() >= applied);
    let replica = &mut cluster.nodes.get_mut(&follower).unwrap().replica;
    assert!(replica.can_read_frozen() && replica.read_frozen_part(1_000).is_some());
}

#[test]
fn a_follower_syncs_immediately_only_if_the_leader_needs_it_for_a_quorum() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let followers = [1, 2, 3].map(NodeId).into_iter().filter(|id| *id != leader);
    let followers: Vec<_> = followers.collect();
    for follower in &followers {
        // Both serve clients, so neither has its appends deferred.
        cluster.append(*follower, "a");
    }
    cluster.settle();
    for follower in &followers {
        cluster.nodes.get_mut(follower).unwrap().is_slow = true;
    }
    let saving_at_once = |cluster: &Cluster| {
        let due = |id: &NodeId| cluster.nodes[id].replica.save_by_us();
        let due = followers.iter().filter_map(due);
        due.filter(|due_us| *due_us <= cluster.boot_us).count()
    };
    let number = cluster.append(leader, "b");
    cluster.settle();
    assert_eq!(saving_at_once(&cluster), 1);
    // That follower's disk is slow, so the leader makes the other one sync immediately, too.
    cluster.boot_us += 3_000;
    cluster.settle();
    assert_eq!(saving_at_once(&cluster), 2);
    assert!(!cluster.nodes[&leader].outcomes.contains_key(&number));
}

#[test]
fn followers_hear_of_a_commit_at_once_only_after_a_pause() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let members_with_entry = |cluster: &mut Cluster| {
        cluster.append(leader, "a");
        cluster.settle();
        let last = cluster.nodes[&leader].replica.status().last;
        let nodes = cluster.nodes.values();
        nodes
            .filter(|it| it.replica.state().applied() == last)
            .count()
    };
    cluster.run_ms(200);
    assert_eq!(members_with_entry(&mut cluster), 3);
    assert_eq!(members_with_entry(&mut cluster), 1);
}

#[test]
fn a_command_that_is_not_urgent_shares_the_entry_of_the_next_command() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let last = |cluster: &Cluster| cluster.nodes[&leader].replica.status().last;
    let before = last(&cluster);
    let waits = [follower, leader].map(|node| {
        let number = cluster.append(node, "z");
        cluster.settle();
        assert_eq!(last(&cluster), before);
        (node, number)
    });
    let hastens = cluster.append(leader, "a");
    cluster.settle();
    assert_eq!(last(&cluster), before + 1);
    let values = ["z", "zz", "zza"];
    for ((node, number), value) in waits.into_iter().chain([(leader, hastens)]).zip(values) {
        let outcome = format!("Ok(Machine(Ok(b{value:?})))");
        assert_eq!(cluster.outcome(node, number), outcome);
    }

    // Without another command, it is proposed when it is due.
    let alone = cluster.append(follower, "z");
    cluster.settle();
    assert_eq!(last(&cluster), before + 1);
    cluster.run_ms(10);
    let outcome = r#"Ok(Machine(Ok(b"zzaz")))"#;
    assert_eq!(cluster.outcome(follower, alone), outcome);
    // A full batch does not wait.
    let many: Vec<_> = (0..limits::BATCHED_MAX)
        .map(|_| cluster.append(leader, "z"))
        .collect();
    cluster.settle();
    assert!(
        many.iter()
            .all(|number| cluster.nodes[&leader].outcomes.contains_key(number))
    );
}

#[test]
fn commands_are_batched_while_others_are_uncommitted() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    let last = |cluster: &Cluster| cluster.nodes[&leader].replica.status().last;
    let before = last(&cluster);
    let arrive = |cluster: &mut Cluster, count: usize| {
        let numbers: Vec<_> = (0..count).map(|_| cluster.append(leader, "a")).collect();
        cluster.iterate(leader);
        (last(cluster) - before, numbers)
    };
    // A single uncommitted command delays no others.
    assert_eq!(arrive(&mut cluster, 1).0, 1);
    assert_eq!(arrive(&mut cluster, 3).0, 2);
    // Four commands are uncommitted, so the next six share an entry.
    assert_eq!(arrive(&mut cluster, 5).0, 2);
    assert_eq!(arrive(&mut cluster, 1).0, 3);
    // The batching delay is bounded.
    assert_eq!(arrive(&mut cluster, 2).0, 3);
    cluster.boot_us += limits::BATCHED_WITHIN_US;
    cluster.iterate(leader);
    assert_eq!(last(&cluster), before + 4);
    // The batch is also proposed as soon as the earlier commands are committed.
    let (entries, numbers) = arrive(&mut cluster, 2);
    assert_eq!(entries, 4);
    cluster.settle();
    assert_eq!(last(&cluster), before + 5);
    for number in numbers {
        assert!(cluster.outcome(leader, number).starts_with("Ok("));
    }
}

#[test]
fn a_batched_command_is_rejected_as_not_applied_when_its_leader_resigns() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (here, there) = (cluster.append(leader, "z"), cluster.append(follower, "z"));
    for id in [follower, leader] {
        cluster.iterate(id);
    }
    cluster.input(leader, Input::Resign);
    cluster.settle();
    let outcome = cluster.outcome(leader, here);
    assert!(outcome.starts_with("Err(NotLeader"), "{outcome}");
    // The follower may have learned of the next leader first.
    let outcome = cluster.outcome(follower, there);
    assert!(outcome.starts_with("Err"), "{outcome}");
    cluster.run_ms(500);
    let number = cluster.append(follower, "a");
    cluster.settle();
    assert_eq!(
        cluster.outcome(follower, number),
        r#"Ok(Machine(Ok(b"a")))"#
    );
}

#[test]
fn three_members_elect_a_leader_and_agree() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let first = cluster.append(leader, "a");
    cluster.settle();
    let second = cluster.append(follower, "b");
    let third = cluster.append(follower, "!");
    cluster.settle();
    assert_eq!(cluster.outcome(leader, first), r#"Ok(Machine(Ok(b"a")))"#);
    assert_eq!(
        cluster.outcome(follower, second),
        r#"Ok(Machine(Ok(b"ab")))"#
    );
    assert_eq!(
        cluster.outcome(follower, third),
        r#"Ok(Machine(Err("not a letter")))"#
    );
    cluster.run_ms(300);
    cluster.assert_equal_states();
    let status = cluster.nodes[&follower].replica.status();
    assert_eq!(status.leader, Some(leader));
    assert_eq!(status.members.len(), 3, "all have published themselves");
}

#[test]
fn a_read_on_any_member_sees_acknowledged_writes() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.append(leader, "a");
    cluster.settle();
    for node in [leader, follower] {
        let number = cluster.read(node);
        cluster.settle();
        assert_eq!(cluster.outcome(node, number), r#"Ok(Query(b"a"))"#);
    }
}

#[test]
fn a_read_at_a_follower_takes_one_round_trip_if_it_is_a_quorum_with_the_leader() {
    for (size, round_trips) in [(3, 1), (5, 2)] {
        let mut cluster = Cluster::ready(size);
        let follower = cluster.follower();
        cluster.delay_us = 50_000;
        let number = cluster.read(follower);
        cluster.run_ms(round_trips * 100 - 25);
        assert!(!cluster.nodes[&follower].outcomes.contains_key(&number));
        cluster.run_ms(70);
        assert_eq!(cluster.outcome(follower, number), r#"Ok(Query(b""))"#);
    }
}

#[test]
fn a_leader_and_a_follower_without_a_quorum_confirm_no_read() {
    for size in [4, 5] {
        let mut cluster = Cluster::ready(size);
        let (leader, follower) = (cluster.leader(), cluster.follower());
        let others = (1..=size).map(NodeId);
        cluster.cut = others
            .filter(|it| ![leader, follower].contains(it))
            .collect();
        let number = cluster.read(follower);
        cluster.run_ms(4_000);
        assert!(cluster.outcome(follower, number).starts_with("Err("));
    }
}

#[test]
fn a_partitioned_leader_rejects_reads_and_reports_writes_as_unknown() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.cut.push(old);
    let (write, read) = (cluster.append(old, "x"), cluster.read(old));
    cluster.run_ms(4_000);
    assert_eq!(cluster.outcome(old, write), "Err(OutcomeUnknown)");
    assert_eq!(
        cluster.outcome(old, read),
        "Err(NotLeader { leader: None })"
    );
    let new = cluster.leader();
    let number = cluster.append(new, "b");
    cluster.settle();
    assert_eq!(cluster.outcome(new, number), r#"Ok(Machine(Ok(b"b")))"#);
    cluster.cut.clear();
    cluster.run_ms(2_000);
    cluster.assert_equal_states();
}

#[test]
fn without_a_leader_a_command_is_rejected_as_not_applied() {
    let mut cluster = Cluster::new(3);
    let number = cluster.append(NodeId(1), "a");
    cluster.settle();
    assert_eq!(
        cluster.outcome(NodeId(1), number),
        "Err(NotLeader { leader: None })"
    );
}

#[test]
fn acknowledged_writes_and_sessions_survive_a_restart_of_all_members() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    cluster.append(leader, "a");
    let session = cluster.open(leader, 60_000);
    for id in 1..=3 {
        cluster.restart(NodeId(id), 2);
    }
    cluster.run_ms(3_000);
    let node = cluster.follower();
    let number = cluster.read(node);
    cluster.settle();
    assert_eq!(cluster.outcome(node, number), r#"Ok(Query(b"a"))"#);
    assert!(cluster.has_session(node, session));
}
