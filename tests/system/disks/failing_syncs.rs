//! Tests servers whose disk hangs, is slow, skips syncs, fails or is full, using a shim around `fdatasync`.
//! The page cache survives `kill -9`, so kills alone cannot show that responses wait for a sync.

use std::{fs, time::Duration};

use conclave_client::{Error, LockGuard, Session, SessionOptions};
use conclave_harness::{Cluster, FAILOVER_TTL};
use conclave_testkit::{TIMEOUT, eventually, http_get};
use rustix::process::Signal;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::support::disks::{Shimmed, control};

/// How long syncs are blocked: long enough for thousands of responses.
const HELD: Duration = Duration::from_secs(2);
const OFTEN: &[&str] = &["--snapshot-count=50"];

/// An operation acknowledged to a client.
enum Acknowledged {
    Grant(LockGuard),
    Session(Session),
}

/// Requests a lock through each server, and a new session.
fn send_requests(cluster: &Cluster, sessions: &[Session]) -> JoinSet<Result<Acknowledged, Error>> {
    let mut requests = JoinSet::new();
    for (number, session) in sessions.iter().enumerate() {
        let request = session.lock(format!("asked/{number}"));
        requests.spawn(async move { request.await.map(Acknowledged::Grant) });
    }
    let client = cluster.client();
    requests.spawn(async move {
        let options = SessionOptions {
            ttl: Duration::from_secs(60),
            ..SessionOptions::default()
        };
        client.session(options).await.map(Acknowledged::Session)
    });
    requests
}

/// Opens one session per server, each connected to that server only.
async fn sessions(cluster: &Cluster) -> Vec<Session> {
    let mut sessions = Vec::new();
    for endpoint in cluster.endpoints() {
        let client = conclave_client::Client::connect([endpoint]).unwrap();
        sessions.push(cluster.session(&client, Duration::from_secs(60)).await);
    }
    sessions
}

/// Waits for all responses and verifies that their effects are visible.
async fn check(cluster: &Cluster, mut requests: JoinSet<Result<Acknowledged, Error>>) {
    let client = cluster.client();
    let mut grants = Vec::new();
    let mut opened = Vec::new();
    while let Some(response) = timeout(TIMEOUT, requests.join_next()).await.unwrap() {
        match response.unwrap().unwrap() {
            Acknowledged::Grant(guard) => grants.push(guard),
            Acknowledged::Session(session) => opened.push(session),
        }
    }
    assert_eq!((grants.len(), opened.len()), (3, 1));
    for guard in grants {
        assert!(client.check(guard.name(), guard.token()).await.unwrap());
        guard.release().await.unwrap();
    }
    let listed = client.sessions().await.unwrap();
    assert!(
        listed
            .iter()
            .any(|listed| listed.session_id == opened[0].id())
    );
}

#[tokio::test]
async fn nothing_is_acknowledged_while_disk_syncs_are_blocked() {
    let Some(mut shimmed) = Shimmed::start("hold", "hold") else {
        return;
    };
    let sessions = sessions(&shimmed.cluster).await;
    let before = sessions[0].lock("before").await.unwrap();

    (0..3).for_each(|node| shimmed.disturb(node));
    let mut requests = send_requests(&shimmed.cluster, &sessions);
    let response = timeout(HELD, requests.join_next()).await;
    assert!(response.is_err(), "answered before anything was synced");
    assert!((0..3).all(|node| shimmed.cluster.is_running(node)));
    (0..3).for_each(|node| shimmed.restore(node));

    check(&shimmed.cluster, requests).await;
    let client = shimmed.cluster.client();
    assert!(client.check("before", before.token()).await.unwrap());
}

/// The control for the test above: it shows that syncs are what responses wait for.
#[tokio::test]
async fn requests_are_acknowledged_while_disk_syncs_are_skipped() {
    let Some(shimmed) = Shimmed::start("lie", "lie") else {
        return;
    };
    let sessions = sessions(&shimmed.cluster).await;
    (0..3).for_each(|node| shimmed.disturb(node));
    let requests = send_requests(&shimmed.cluster, &sessions);
    check(&shimmed.cluster, requests).await;
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let Some(shimmed) = Shimmed::start("hang", "hold") else {
        return;
    };
    let client = shimmed.cluster.client();
    let session = shimmed.cluster.session(&client, FAILOVER_TTL).await;
    let held = session.lock("held").await.unwrap();
    let old = shimmed.cluster.leader().await;

    shimmed.disturb(old);
    let others = [(old + 1) % 3, (old + 2) % 3];
    // Both this request and the short-lived session survive the leader change.
    let guard = session.lock("meanwhile").await.unwrap();
    assert_ne!(shimmed.cluster.leader_of(&others).await, old);
    let (now, left) = (Instant::now(), held.remaining());
    let is_renewed = async || {
        let unrenewed = left.saturating_sub(now.elapsed());
        (held.remaining() > unrenewed + Duration::from_secs(1)).then_some(())
    };
    eventually("a renewal by the new leader", is_renewed).await;
    assert!(client.check("held", held.token()).await.unwrap());
    let is_logged = async || shimmed.cluster.log(old).find("a write of the log hangs");
    eventually("a warning", is_logged).await;

    shimmed.restore(old);
    shimmed.cluster.leader().await;
    assert!(client.check("meanwhile", guard.token()).await.unwrap());
    held.release().await.unwrap();
}

#[tokio::test]
async fn a_server_whose_disk_sync_fails_stops_and_the_others_continue() {
    if let Some(shimmed) = Shimmed::start("fail", "fail") {
        exits_and_recovers(shimmed, "os error 5").await;
    }
}

#[tokio::test]
async fn a_server_with_a_full_disk_stops_and_restarts_once_there_is_space() {
    if let Some(shimmed) = Shimmed::start_on("full", ("full", "/log/"), 3, OFTEN) {
        exits_and_recovers(shimmed, "the disk is full; free up space and restart").await;
    }
}

/// Fails the leader's disk. The leader must exit with the reason, also when restarted on that disk.
/// The others continue, and it rejoins once the disk works.
async fn exits_and_recovers(mut shimmed: Shimmed, says: &str) {
    let client = shimmed.cluster.client();
    let session = shimmed
        .cluster
        .session(&client, Duration::from_secs(60))
        .await;
    let held = session.lock("held").await.unwrap();
    let leader = shimmed.cluster.leader().await;

    shimmed.disturb(leader);
    let guard = session.lock("meanwhile").await.unwrap();
    shimmed.ended(leader, says).await;
    assert_ne!(shimmed.cluster.leader().await, leader);
    assert!(client.check("held", held.token()).await.unwrap());
    shimmed.cluster.spawn(leader);
    shimmed.ended(leader, says).await;

    shimmed.restore(leader);
    shimmed.cluster.spawn(leader);
    shimmed.cluster.leader().await;
    eventually("what the others did meanwhile", || async {
        let client = conclave_client::Client::connect([&shimmed.cluster.endpoints()[leader]]);
        client
            .unwrap()
            .check("meanwhile", guard.token())
            .await
            .ok()?
            .then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_checkpoint_that_cannot_be_written_or_verified_is_retried() {
    // A checkpoint writes its journal first, then its tables.
    tokio::join!(
        retries_the_checkpoint(("full", "/checkpoints/"), "the disk is full"),
        retries_the_checkpoint(("full", "/tables/"), "the disk is full"),
        retries_the_checkpoint(("unreadable", "/checkpoints/0"), "cannot be read"),
    );
}

async fn retries_the_checkpoint(fault: (&'static str, &'static str), says: &str) {
    let Some(mut shimmed) = Shimmed::start_on("full-checkpoint", fault, 1, OFTEN) else {
        return;
    };
    let (cluster, client) = (&shimmed.cluster, shimmed.cluster.client());
    let session = cluster.session(&client, Duration::from_secs(600)).await;
    shimmed.disturb(0);
    let mut held = Vec::new();
    for number in 0..60 {
        held.push(session.lock(format!("held/{number}")).await.unwrap());
    }
    let postpones = async |expected| {
        let found = cluster.metric(0, "conclave_disk_writes_postponed").await;
        (found == expected).then_some(())
    };
    eventually("a failed checkpoint", || postpones(1)).await;
    assert!(cluster.log(0).contains(says), "{}", cluster.log(0));
    let checkpoints = || fs::read_dir(cluster.data_dir(0).join("checkpoints")).unwrap();
    assert_eq!(checkpoints().count(), 0, "{fault:?}");
    held.push(session.lock("meanwhile").await.unwrap());

    shimmed.restore(0);
    eventually("a checkpoint", || postpones(0)).await;
    assert_eq!(checkpoints().count(), 1, "{fault:?}");
    shimmed.cluster.kill(0);
    shimmed.cluster.spawn(0);
    for guard in &held {
        assert!(client.check(guard.name(), guard.token()).await.unwrap());
    }
}

#[tokio::test]
async fn a_leader_with_a_slow_disk_hands_over_and_says_why() {
    let Some(shimmed) = Shimmed::start("slow", "slow") else {
        return;
    };
    let (cluster, client) = (&shimmed.cluster, shimmed.cluster.client());
    // A loaded machine may change the leader for other reasons.
    let slow = eventually("a transfer", || async {
        let leader = cluster.leader().await;
        for node in 0..3 {
            fs::remove_file(control(cluster.directory(), node)).ok();
        }
        shimmed.disturb(leader);
        eventually("another leader", || async {
            client
                .kv()
                .put(conclave_client::Put::new("key", "value"))
                .await
                .ok();
            (cluster.leader().await != leader).then_some(())
        })
        .await;
        let log = cluster.log(leader);
        log.contains("this leader's disk is slow").then_some(leader)
    })
    .await;
    let metrics = http_get(cluster.ports(slow).0, "/metrics").unwrap();
    assert!(metrics.contains("conclave_disk_slow 1"), "{metrics}");
}

#[tokio::test]
async fn a_member_under_a_cpu_limit_does_not_blame_its_disk() {
    let cluster = Cluster::ready("cpu-limit", 1).await;
    let _load = cluster.begin("bench kv --clients 64 --seconds 60".split(' '));
    // As a container that may use 15 ms in 100. Four slow seconds would mark the disk.
    let has_noticed = || cluster.log(0).contains("too little CPU time");
    let mut periods_left = 70;
    for _ in 0..300 {
        cluster.signal(0, Signal::STOP);
        sleep(Duration::from_millis(85)).await;
        cluster.signal(0, Signal::CONT);
        sleep(Duration::from_millis(15)).await;
        periods_left -= i32::from(has_noticed());
        if periods_left == 0 {
            break;
        }
    }
    let metrics = http_get(cluster.ports(0).0, "/metrics").unwrap();
    assert!(metrics.contains("conclave_disk_slow 0"), "{metrics}");
    assert!(has_noticed(), "{}", cluster.log(0));
}
