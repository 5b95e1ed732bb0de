//! Tests of leader changes, and of late, duplicate and malformed peer messages.

use super::*;

#[test]
fn a_resigning_leader_hands_over_without_an_election_timeout() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.input(old, Input::Resign);
    cluster.run_ms(100);
    assert_ne!(cluster.leader(), old);
}

#[test]
fn a_new_cluster_waits_for_all_three_members_only_once() {
    let mut cluster = Cluster::new(3);
    cluster.cut.push(NodeId(3));
    cluster.run_ms(3_000);
    assert_eq!(
        cluster.nodes[&NodeId(1)].replica.status().role,
        Role::Joining
    );
    cluster.cut.clear();
    cluster.run_ms(3_000);
    cluster.cut.push(cluster.follower());
    let leader = cluster.leader();
    let number = cluster.append(leader, "a");
    cluster.settle();
    assert_eq!(cluster.outcome(leader, number), r#"Ok(Machine(Ok(b"a")))"#);
}

#[test]
fn a_known_member_with_an_emptied_data_directory_is_rejected() {
    let mut cluster = Cluster::ready(3);
    let victim = cluster.follower();
    let emptied = fresh(victim, 3, 999);
    cluster
        .nodes
        .insert(victim, Node::new(emptied, 2, cluster.boot_us));
    cluster.run_ms(500);
    let fatal = cluster.nodes[&victim]
        .fatal
        .as_ref()
        .map(ToString::to_string);
    assert!(fatal.expect("it stops").contains("another data directory"));
    assert_eq!(
        cluster.nodes[&victim].log.hard_state,
        HardState::default(),
        "it never voted"
    );
}

#[test]
fn malformed_peer_messages_change_nothing() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let raft = |bytes: &'static [u8]| peer_message::Message::Raft(Bytes::from_static(bytes));
    let messages = [
        None,
        Some(raft(b"")),
        Some(raft(b"garbage")),
        // MsgPropose without entries or a sender.
        Some(raft(&[0x08, 0x02])),
        Some(peer_message::Message::Hello(Hello {
            incarnation: 0,
            ..Hello::default()
        })),
        Some(peer_message::Message::Hello(Hello {
            incarnation: 5,
            ..Hello::default()
        })),
        Some(forward(follower, 1, 1_000, 1, "two letters")),
    ];
    for message in messages {
        let message = PeerMessage { message };
        cluster.input(
            leader,
            Input::Peer {
                from: follower,
                message: message.clone(),
            },
        );
        cluster.input(
            leader,
            Input::Peer {
                from: NodeId(99),
                message,
            },
        );
    }
    cluster.run_ms(100);
    let number = cluster.append(leader, "a");
    cluster.settle();
    assert_eq!(cluster.outcome(leader, number), r#"Ok(Machine(Ok(b"a")))"#);
}

fn forward(
    from: NodeId,
    boot: u64,
    number: RequestNumber,
    term: Term,
    letter: &'static str,
) -> peer_message::Message {
    let origin = Some(Origin {
        node: from.0,
        boot,
        number,
    });
    let body = Some(command::Body::Machine(Bytes::from_static(
        letter.as_bytes(),
    )));
    peer_message::Message::Forward(Forward {
        boot,
        term,
        commands: vec![Command {
            address: String::new(),
            origin,
            body,
            caller: None,
        }],
        renewed: vec![],
    })
}

#[test]
fn an_entry_with_an_unknown_field_stops_the_node() {
    let mut log = fresh(NodeId(1), 1, 100);
    log.membership.admitted = true;
    log.hard_state = HardState {
        term: 1,
        vote: 1,
        commit: 1,
    };
    // This version does not know field 15 of an entry.
    let data = Bytes::from_static(&[0x7a, 0x00]);
    let kind = conclave_core::log::EntryKind::Normal;
    log.entries = vec![LogEntry {
        index: 1,
        term: 1,
        kind,
        data,
    }];
    let mut cluster = Cluster::new(1);
    cluster.nodes.insert(NodeId(1), Node::new(log, 2, 0));
    cluster.run_ms(100);
    let fatal = cluster.nodes[&NodeId(1)]
        .fatal
        .as_ref()
        .map(ToString::to_string);
    assert!(fatal.expect("it stops").contains("newer version"));
}

#[test]
fn a_proposed_command_is_not_rejected_when_a_late_copy_arrives() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let number = cluster.append(follower, "a");
    cluster.iterate(follower);
    let copies = cluster.forwards(leader);
    assert_eq!(copies.len(), 1);
    cluster.iterate(leader);
    // The command is proposed. Then the leader sees a higher term and receives the command again.
    let mut news = cluster.raft(follower, leader, MessageType::MsgHeartbeatResponse);
    news.term += 1;
    cluster.send_raft(&news);
    for message in copies {
        cluster.input(
            leader,
            Input::Peer {
                from: follower,
                message,
            },
        );
    }
    cluster.iterate(leader);
    cluster.run_ms(3_000);
    assert_eq!(cluster.register(follower), "a");
    assert_eq!(
        cluster.outcome(follower, number),
        r#"Ok(Machine(Ok(b"a")))"#
    );
}

#[test]
fn a_command_that_reaches_a_deposed_leader_is_rejected_as_not_applied() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let number = cluster.append(follower, "a");
    let mut news = cluster.raft(follower, leader, MessageType::MsgHeartbeatResponse);
    news.term += 1;
    cluster.send_raft(&news);
    cluster.iterate(leader);
    cluster.iterate(follower);
    cluster.iterate(leader);
    cluster.iterate(follower);
    assert!(
        cluster
            .outcome(follower, number)
            .starts_with("Err(NotLeader")
    );
    cluster.run_ms(3_000);
    assert_eq!(cluster.register(follower), "");
}

#[test]
fn duplicates_from_before_a_restart_of_their_sender_are_ignored() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower, term) = (cluster.leader(), cluster.follower(), cluster.term());
    let first = forward(follower, 8, 1, term, "a");
    let second = forward(follower, 9, 1, term, "b");
    for message in [&first, &second, &first, &second] {
        cluster.send_peer(follower, leader, message.clone());
        cluster.settle();
    }
    assert_eq!(cluster.register(leader), "ab");
}

#[test]
fn log_time_does_not_jump_to_the_clock_of_a_new_leader() {
    let mut cluster = Cluster::ready(3);
    // The future leader keeps running, while the others restart and lose the elapsed time.
    let third = NodeId(3);
    cluster.cut.push(third);
    cluster.run_ms(60_000);
    cluster.restart(NodeId(1), 2);
    cluster.restart(NodeId(2), 2);
    cluster.run_ms(3_000);
    let old = cluster.leader();
    cluster.cut.clear();
    cluster.append(old, "a");
    cluster.run_ms(1_000);
    let before_ms = cluster.nodes[&old].replica.state().system().log_time();
    cluster.input(old, Input::Resign);
    cluster.run_ms(1_000);
    assert_eq!(cluster.leader(), third);
    cluster.append(third, "b");
    cluster.settle();
    let after_ms = cluster.nodes[&third].replica.state().system().log_time();
    assert!(
        (before_ms..=before_ms + 3_000).contains(&after_ms),
        "from {before_ms} to {after_ms}"
    );
}

#[test]
fn log_time_advances_while_nothing_is_proposed() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.append(old, "a");
    cluster.settle();
    let before_ms = cluster.nodes[&old].replica.state().system().log_time();
    cluster.run_ms(60_000);
    cluster.input(old, Input::Resign);
    cluster.run_ms(1_000);
    let new = cluster.leader();
    assert_ne!(new, old);
    cluster.append(new, "b");
    cluster.settle();
    let after_ms = cluster.nodes[&new].replica.state().system().log_time();
    assert!(
        (before_ms + 60_000..=before_ms + 61_000).contains(&after_ms),
        "from {before_ms} to {after_ms}"
    );
}

#[test]
fn no_peer_message_exceeds_the_frame_limit() {
    const MIB: usize = 1 << 20;
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let away = NodeId(6 - leader.0 - follower.0);
    cluster.cut.push(away);
    for node in [leader, follower] {
        for _ in 0..20 {
            cluster.put(node, MIB - 1_000);
        }
        cluster.run_ms(100);
    }
    cluster.cut.clear();
    cluster.run_ms(1_000);
    cluster.assert_equal_states();
    for ((from, to), (_, longest)) in &cluster.traffic {
        assert!(*longest < 4 * MIB, "{from} sent {longest} bytes to {to}");
    }
}

#[test]
fn a_follower_read_that_cannot_reach_the_leader_fails_instead_of_hanging() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.mute.push((follower, leader));
    let number = cluster.read(follower);
    cluster.run_ms(2_000);
    assert_eq!(cluster.leader(), leader, "the follower hears it");
    let rejected = format!("Err(NotLeader {{ leader: Some({leader:?}) }})");
    assert_eq!(cluster.outcome(follower, number), rejected);
}

#[test]
fn messages_that_raft_would_panic_on_are_dropped() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut messages = Vec::new();
    for index in [50, u64::MAX] {
        let mut append = cluster.raft(leader, follower, MessageType::MsgAppend);
        append.index = index;
        append.commit = index;
        messages.push(append.clone());
        append.entries.push(Entry {
            index: index.wrapping_add(1),
            term: append.term,
            ..Entry::default()
        });
        messages.push(append);
        let mut heartbeat = cluster.raft(leader, follower, MessageType::MsgHeartbeat);
        heartbeat.commit = index;
        messages.push(heartbeat);
        let mut rejection = cluster.raft(follower, leader, MessageType::MsgAppendResponse);
        rejection.reject = true;
        rejection.reject_hint = index;
        messages.push(rejection);
    }
    let mut read = cluster.raft(leader, follower, MessageType::MsgReadIndex);
    read.entries.push(Entry::default());
    messages.push(read);
    for message in messages {
        cluster.send_raft(&message);
        cluster.settle();
    }
    let number = cluster.append(leader, "a");
    cluster.settle();
    assert_eq!(cluster.outcome(leader, number), r#"Ok(Machine(Ok(b"a")))"#);
}

#[test]
fn renewals_of_one_iteration_share_a_response_message() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let session = cluster.open(follower, 60_000);
    cluster.traffic.clear();
    let numbers: Vec<_> = (0..100).map(|_| cluster.renew(follower, session)).collect();
    cluster.settle();
    for number in numbers {
        assert_eq!(
            cluster.outcome(follower, number),
            "Ok(Renewed { ttl_ms: 60000, has_news: false })"
        );
    }
    let (count, _) = cluster.traffic[&(leader, follower)];
    assert!(count < 10, "{count} messages");
}

#[test]
fn a_resigning_leader_rejects_new_commands() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.input(old, Input::Resign);
    let number = cluster.append(old, "a");
    cluster.iterate(old);
    assert_eq!(
        cluster.outcome(old, number),
        "Err(NotLeader { leader: None })"
    );
}

#[test]
fn a_timer_at_the_maximum_time_does_not_cause_a_busy_loop() {
    let mut cluster = Cluster::ready(1);
    cluster.restart(NodeId(1), 2);
    cluster.run_ms(200);
    cluster.append(NodeId(1), "~");
    cluster.run_ms(200);
    assert!(cluster.nodes[&NodeId(1)].replica.next_turn_us() > cluster.boot_us);
}

#[test]
fn a_trial_ends_although_a_timer_stays_due() {
    use conclave_proto::internal::{Command, Entry};
    let mut state = State::<Register>::new(1);
    state.limit_follow_ups(100);
    for (index, letter, has_ended) in [(1, "a", true), (2, "^", false)] {
        let command = Command {
            body: Some(command::Body::Machine(letter.into())),
            ..Command::default()
        };
        let entry = Entry {
            commands: vec![command],
            ..Entry::default()
        };
        let entry = prost::Message::encode_to_vec(&entry).into();
        state.apply(index, 1, &entry, |_| false).unwrap();
        assert_eq!(state.has_follow_ups_left(), has_ended);
    }
}

#[test]
fn only_the_newest_copies_of_a_waiting_request_keep_waiting() {
    let mut cluster = Cluster::ready(1);
    let node = NodeId(1);
    let session = cluster.open(node, 10_000);
    let first = cluster.append_once(node, "?", (session, 1));
    let others: Vec<_> = (0..limits::REQUESTS_PER_PLACE_MAX)
        .map(|_| cluster.append_once(node, "?", (session, 1)))
        .collect();
    cluster.settle();
    assert_eq!(cluster.outcome(node, first), "Err(OutcomeUnknown)");
    cluster.append(node, ".");
    cluster.settle();
    for number in others {
        assert!(cluster.outcome(node, number).starts_with("Ok(Machine(Ok("));
    }
}

#[test]
fn the_limit_on_waiting_copies_ignores_requests_without_an_id() {
    let mut cluster = Cluster::ready(1);
    let node = NodeId(1);
    let all: Vec<_> = (0..3 * limits::REQUESTS_PER_PLACE_MAX)
        .map(|_| cluster.append(node, "?"))
        .collect();
    cluster.settle();
    cluster.append(node, ".");
    cluster.settle();
    for number in all {
        assert!(cluster.outcome(node, number).starts_with("Ok(Machine(Ok("));
    }
}

#[test]
fn clusters_of_any_size_form_although_members_restart() {
    for size in [1, 2, 3, 4, 5] {
        let mut cluster = Cluster::new(size);
        for (boot, id) in (2..).zip((1..=size).cycle().take(20)) {
            // Only one iteration per member, so that restarts interrupt admission.
            cluster.boot_us += 10_000;
            for node in (1..=size).map(NodeId) {
                cluster.iterate(node);
            }
            cluster.restart(NodeId(id), boot);
        }
        cluster.run_ms(3_000);
        let (leader, last) = (cluster.leader(), NodeId(size));
        let number = cluster.append(last, "a");
        cluster.settle();
        assert_eq!(cluster.outcome(last, number), r#"Ok(Machine(Ok(b"a")))"#);
        cluster.run_ms(300);
        cluster.assert_equal_states();
        assert_eq!(
            cluster.nodes[&leader].replica.status().members.len() as u64,
            size
        );
    }
}
