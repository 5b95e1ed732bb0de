//! Tests of session renewal and expiry.

use super::*;

#[test]
fn a_session_can_be_renewed_on_any_member_and_expires_without_renewals() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let session = cluster.open(follower, 1_000);
    for node in [leader, follower, leader, follower] {
        cluster.run_ms(700);
        let number = cluster.renew(node, session);
        cluster.settle();
        assert_eq!(
            cluster.outcome(node, number),
            "Ok(Renewed { ttl_ms: 1000, has_news: false })"
        );
    }
    cluster.run_ms(1_200);
    assert!(cluster.nodes[&leader].replica.state().sessions().is_empty());
    let expired = (session, SessionEventBody::SessionEnded(EndReason::Expired));
    assert_eq!(cluster.nodes[&follower].events, [expired]);
    let number = cluster.renew(follower, session);
    cluster.settle();
    assert_eq!(
        cluster.outcome(follower, number),
        "Ok(SessionEnded(Expired))"
    );
}

#[test]
fn a_command_sent_for_a_session_renews_it() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let session = cluster.open(follower, 1_000);
    let letter = || command::Body::Machine(Bytes::from_static(b"a"));
    let lives = |cluster: &Cluster| {
        let state = cluster.nodes[&leader].replica.state();
        state.sessions().get(session).is_some()
    };
    for node in [leader, follower, leader, follower] {
        cluster.run_ms(700);
        cluster.send_for(node, Some(session), letter());
        cluster.settle();
    }
    cluster.run_ms(900);
    assert!(lives(&cluster));
    // A command without a session renews nothing.
    cluster.send(leader, letter());
    cluster.run_ms(300);
    assert!(!lives(&cluster));
}

#[test]
fn a_replaced_attachment_cannot_renew_its_session() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let secret = Bytes::from_static(&[7; limits::SECRET_BYTES]);
    let open = command::Body::OpenSession(OpenSession {
        ttl_ms: 2_000,
        secret: secret.clone(),
        ..OpenSession::default()
    });
    let opened = |cluster: &mut Cluster, node| {
        let number = cluster.send(node, open.clone());
        cluster.settle();
        match cluster
            .nodes
            .get_mut(&node)
            .unwrap()
            .outcomes
            .remove(&number)
        {
            Some(Ok(AnswerBody::SessionOpened { session, .. })) => session,
            other => panic!("{other:?}"),
        }
    };
    let session = opened(&mut cluster, follower);
    assert_eq!(opened(&mut cluster, leader), session, "it is repeated");
    let attach = command::Body::AttachSession(AttachSession {
        session_id: session.0,
        secret,
        replaces: 1,
        nonce: 5,
        wanted: vec![],
    });
    let number = cluster.send(follower, attach);
    cluster.settle();
    let attached = cluster.outcome(follower, number);
    assert!(attached.contains("attachment: 2"), "{attached}");
    let reported = (session, SessionEventBody::SessionAttached { attachment: 2 });
    assert_eq!(cluster.nodes[&leader].events, [reported]);
    for _ in 0..2 {
        cluster.run_ms(900);
        for (node, attachment) in [(leader, 0), (follower, 1)] {
            let number = cluster.renew_for(node, session, attachment);
            cluster.settle();
            assert_eq!(cluster.outcome(node, number), "Ok(NotRun(Superseded))");
        }
    }
    cluster.run_ms(900);
    let number = cluster.renew_for(follower, session, 2);
    cluster.settle();
    assert_eq!(
        cluster.outcome(follower, number),
        "Ok(SessionEnded(Expired))"
    );
}

#[test]
fn a_partitioned_leader_does_not_acknowledge_renewals() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    let session = cluster.open(old, 60_000);
    cluster.cut.push(old);
    let number = cluster.renew(old, session);
    cluster.run_ms(2_000);
    assert_eq!(
        cluster.outcome(old, number),
        "Err(NotLeader { leader: None })"
    );
}

#[test]
fn a_new_leader_gives_every_session_its_full_ttl() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    let session = cluster.open(old, 2_000);
    cluster.run_ms(1_500);
    cluster.cut.push(old);
    cluster.run_ms(1_500);
    let new = cluster.leader();
    assert!(cluster.has_session(new, session));
    cluster.run_ms(2_500);
    assert!(!cluster.has_session(new, session));
}

#[test]
fn a_stall_of_the_leader_expires_no_session() {
    let mut cluster = Cluster::ready(1);
    let session = cluster.open(NodeId(1), 2_000);
    cluster.boot_us += 60_000_000;
    cluster.settle();
    assert!(cluster.has_session(NodeId(1), session));
    cluster.run_ms(2_000);
    assert!(!cluster.has_session(NodeId(1), session));
}

/// Uses the shortest TTL and stalls of almost that length. The client renews in time, but the
/// leader reads the renewal only after the stall.
#[test]
fn a_session_renewed_during_a_stall_of_the_leader_does_not_expire() {
    let (one, ttl_ms) = (NodeId(1), limits::SESSION_TTL_MS_MIN);
    for stall_ms in (150..900).step_by(50) {
        let mut cluster = Cluster::ready(1);
        let session = cluster.open(one, ttl_ms);
        cluster.run_ms(ttl_ms / 3);
        cluster.boot_us += stall_ms * 1_000;
        // The leader runs again before the renewal arrives.
        cluster.settle();
        cluster.run_ms(30);
        let number = cluster.renew(one, session);
        cluster.settle();
        let renewed = format!("Ok(Renewed {{ ttl_ms: {ttl_ms}, has_news: false }})");
        assert_eq!(cluster.outcome(one, number), renewed, "{stall_ms}");
        cluster.run_ms(ttl_ms + 100);
        let state = cluster.nodes[&one].replica.state();
        assert!(state.sessions().is_empty(), "it has ended without renewals");
    }
}

/// With a slow disk every iteration is late, but sessions must still expire.
#[test]
fn sessions_expire_even_if_every_iteration_is_slow() {
    let mut cluster = Cluster::ready(1);
    cluster.open(NodeId(1), 1_000);
    for _ in 0..20 {
        cluster.boot_us += 3 * HEARTBEAT_MS * 1_000;
        cluster.iterate(NodeId(1));
    }
    let state = cluster.nodes[&NodeId(1)].replica.state();
    assert!(state.sessions().is_empty());
}

#[test]
fn many_sessions_expire_in_several_batches() {
    let mut cluster = Cluster::ready(1);
    let full = limits::EXPIRY_WORK_PER_COMMAND_MAX;
    for _ in 0..2 * full + 1 {
        cluster.open(NodeId(1), 1_000);
    }
    let left = |cluster: &Cluster| cluster.nodes[&NodeId(1)].replica.state().sessions().len();
    let mut seen = Vec::new();
    for _ in 0..150 {
        cluster.run_ms(10);
        seen.push(left(&cluster));
    }
    seen.dedup();
    assert_eq!(seen, [2 * full + 1, full + 1, 1, 0]);
}

#[test]
fn closing_an_ended_session_says_how_it_ended() {
    let mut cluster = Cluster::ready(1);
    let session = cluster.open(NodeId(1), 2_000);
    let close = command::Body::CloseSession(CloseSession {
        session_id: session.0,
        attachment: 0,
    });
    let (first, second) = (
        cluster.send(NodeId(1), close.clone()),
        cluster.send(NodeId(1), close),
    );
    cluster.settle();
    assert_eq!(cluster.outcome(NodeId(1), first), "Ok(Done)");
    assert_eq!(
        cluster.outcome(NodeId(1), second),
        "Ok(SessionEnded(Closed))"
    );
}
