//! Kills and restarts the processes of a three-server cluster while clients hold locks.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use conclave_client::{Client, Error, LockGuard, LossReason, SessionOptions, Status};
use conclave_harness::{Cluster, Process, QUICK_ELECTIONS};
use conclave_proto::etcd::etcdserverpb::{PutRequest, kv_client::KvClient};
use conclave_testkit::{eventually, ready};
use rustix::process::Signal;
use tokio::{task::JoinSet, time::sleep};
use tonic::transport::Endpoint;

use crate::support::load::{CLIENTS, Load};

#[tokio::test]
async fn killing_servers_loses_no_acknowledged_operation_and_tokens_keep_growing() {
    let mut cluster = Cluster::start("kills", 3);
    drop(
        cluster
            .session(&cluster.client(), Duration::from_secs(5))
            .await,
    );
    let load = Load::start(&cluster);
    for kill_leader in [true, false, true, false] {
        load.wait_for_progress(20).await;
        let leader = cluster.leader().await;
        let victim = if kill_leader {
            leader
        } else {
            (leader + 1) % 3
        };
        cluster.kill(victim);
        // The remaining two servers make progress.
        load.wait_for_progress(20).await;
        cluster.spawn(victim);
    }
    load.stop_and_check(&cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn no_lock_or_lease_is_lost_while_one_server_of_three_hangs() {
    const TTL: Duration = Duration::from_secs(8);
    let cluster = Cluster::start_with("hangs", 3, QUICK_ELECTIONS);
    let client = cluster.client();
    cluster.session(&client, TTL).await.close().await.unwrap();
    for is_leader in [true, false] {
        // One client per lock, each starting at a different server.
        let mut endpoints = cluster.endpoints();
        let mut held = Vec::new();
        for lock in ["a", "b", "c"] {
            endpoints.rotate_left(1);
            let client = Client::connect(&endpoints).unwrap();
            let lease = client.lease(TTL).await.unwrap();
            let mut command = cluster.conclave(["lock", lock, "--ttl", "8s", "--", "sleep", "60"]);
            command.env("CONCLAVE_ENDPOINTS", endpoints.join(","));
            let command = Process::start(cluster.directory(), &mut command);
            held.push((lock, lease, command));
        }
        for (lock, ..) in &held {
            eventually("a holder", || async { client.lock_info(lock).await.ok()? }).await;
        }
        let leader = cluster.leader().await;
        let hangs = if is_leader { leader } else { (leader + 1) % 3 };
        cluster.signal(hangs, Signal::STOP);
        // Long enough for anything that is not renewed to expire.
        sleep(TTL + TTL / 4).await;
        for (lock, lease, command) in &held {
            assert_eq!(lease.status(), Status::Active);
            assert_eq!(command.stderr(), "", "{lock}");
            assert!(client.lock_info(lock).await.unwrap().is_some());
        }
        cluster.signal(hangs, Signal::CONT);
        for (_, _, command) in held {
            command.signal(Signal::TERM);
            command.ended().await;
        }
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn acknowledged_operations_survive_killing_all_servers_under_load() {
    let mut cluster = Cluster::start("all", 3);
    let client = cluster.client();
    let session = cluster.session(&client, Duration::from_secs(60)).await;
    let held = session.lock("held").await.unwrap();
    let given_up = session.lock("given up").await.unwrap();
    let given_up_token = given_up.token();
    given_up.release().await.unwrap();

    let load = Load::start(&cluster);
    load.wait_for_progress(100).await;
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.spawn(node);
    }
    load.wait_for_progress(100).await;
    load.stop_and_check(&cluster).await;

    let listed = eventually("a list", || async { client.sessions().await.ok() }).await;
    assert!(
        listed
            .iter()
            .any(|listed| listed.session_id == session.id())
    );
    assert!(client.check("held", held.token()).await.unwrap());
    assert!(!client.check("given up", given_up_token).await.unwrap());
    held.release().await.expect("the holder holds it still");
    let again = session.lock("held").await.unwrap();
    assert!(again.token() > given_up_token);
}

/// A duplicate grant would create a holder that no client knows, and block the lock forever.
#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn retried_requests_run_only_once_while_leaders_are_killed() {
    let mut cluster = Cluster::start("once", 3);
    let ready = cluster
        .session(&cluster.client(), Duration::from_secs(5))
        .await;
    ready.close().await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for worker in 0..CLIENTS {
        tasks.spawn(count(worker, cluster.client(), Arc::clone(&stop)));
    }
    for _ in 0..4 {
        sleep(Duration::from_millis(700)).await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        sleep(Duration::from_millis(700)).await;
        cluster.spawn(leader);
    }
    stop.store(true, Ordering::Relaxed);
    let mut done = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        done.push(ended.unwrap());
    }
    let client = cluster.client();
    let sessions = eventually("a list", || async { client.sessions().await.ok() }).await;
    assert!(
        sessions.is_empty(),
        "each session was opened once and closed: {sessions:?}"
    );
    for (worker, pairs) in done.into_iter().enumerate() {
        assert!(pairs > 20, "worker {worker} did {pairs} pairs only");
    }
}

/// Acquires and releases a private lock in one session until stopped. A duplicate acquire would
/// fail because the session already contends, and a duplicate release because it is not the holder.
async fn count(worker: usize, client: Client, stop: Arc<AtomicBool>) -> usize {
    let options = SessionOptions {
        ttl: Duration::from_secs(60),
        name: format!("worker-{worker}"),
        ..SessionOptions::default()
    };
    let session = client.session(options).await.unwrap();
    let lock = format!("of-{worker}");
    let mut newest = 0;
    for pairs in 0.. {
        if stop.load(Ordering::Relaxed) {
            eventually("a close", || async { session.clone().close().await.ok() }).await;
            return pairs;
        }
        let guard = session.lock(&lock).await.expect("nobody else wants it");
        assert!(guard.token() > newest, "an old grant came back");
        newest = guard.token();
        guard.release().await.expect("it was held");
    }
    unreachable!("there are more numbers than time")
}

#[tokio::test]
async fn a_restarted_client_can_resume_its_session() {
    let mut cluster = Cluster::start("resume", 3);
    let client = cluster.client();
    let session = cluster.session(&client, Duration::from_secs(60)).await;
    let credentials = session.credentials().to_string();
    let held = session.lock("held").reentrant().await.unwrap();
    let shared = session.lock("held").reentrant().await.unwrap();
    let other = cluster.session(&client, Duration::from_secs(60)).await;
    let busy = other.lock("busy").await.unwrap();
    let waits = |owner: &'static str| {
        let request = session.lock("busy").owner(owner);
        tokio::spawn(async move { request.await })
    };
    let (kept, dropped) = (waits("kept"), waits("dropped"));
    eventually("two who wait", || async {
        let busy = client.lock_info("busy").await.ok()??;
        (busy.waiters.len() == 2).then_some(())
    })
    .await;
    let leader = cluster.leader().await;
    cluster.kill(leader);

    // Resume from a new client, as another process would.
    let again = cluster.client();
    let credentials = credentials.parse().unwrap();
    let resumed = eventually("to resume", || async {
        again
            .resume(&credentials, |_, owner| owner == "kept")
            .await
            .ok()
    })
    .await;
    assert_eq!(resumed.session.id(), session.id());
    let tokens: Vec<_> = resumed.guards.iter().map(LockGuard::token).collect();
    assert_eq!(tokens, [held.token(), shared.token()]);
    assert_eq!(session.lost().await, LossReason::Superseded);
    assert!(kept.await.unwrap().is_err() && dropped.await.unwrap().is_err());
    let fenced = held.release().await.unwrap_err();
    assert!(matches!(fenced, Error::SessionLost(LossReason::Superseded)));

    cluster.spawn(leader);
    let [waiting] = <[_; 1]>::try_from(resumed.waiting).unwrap();
    busy.release().await.unwrap();
    let granted = waiting.await.unwrap();
    assert!(client.check("busy", granted.token()).await.unwrap());
    granted.release().await.unwrap();
    // The lock is free only after both acquires are released.
    let [held, shared] = <[_; 2]>::try_from(resumed.guards).unwrap();
    let token = held.token();
    held.release().await.unwrap();
    assert!(client.check("held", token).await.unwrap());
    shared.release().await.unwrap();
    assert!(!client.check("held", token).await.unwrap());
    assert!(
        session.close().await.is_err(),
        "it is not this one's any more"
    );
    resumed.session.close().await.unwrap();
    other.close().await.unwrap();
}

/// etcd clients do not retry writes, so the member must find out what became of them.
#[tokio::test]
async fn writes_at_a_surviving_member_neither_fail_nor_repeat_when_the_leader_is_killed() {
    let mut cluster = Cluster::start("survivor", 3);
    for round in 0..3 {
        let leader = cluster.leader().await;
        let port = cluster.ports((leader + 1) % 3).0;
        ready(port).await;
        let stop = Arc::new(AtomicBool::new(false));
        let writers = (0..CLIENTS).map(|writer| {
            let (key, stop) = (format!("{round}-{writer}"), Arc::clone(&stop));
            tokio::spawn(put_until(port, key, stop))
        });
        let writers = Vec::from_iter(writers);
        sleep(Duration::from_millis(300)).await;
        cluster.kill(leader);
        cluster.leader().await;
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.await.unwrap();
        }
        cluster.spawn(leader);
    }
}

/// Puts a key through etcd's plain API, and checks that each put makes one version.
async fn put_until(port: u16, key: String, stop: Arc<AtomicBool>) {
    let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
    let mut kv = KvClient::new(channel.connect().await.unwrap());
    let put = PutRequest {
        key: key.into(),
        prev_kv: true,
        ..PutRequest::default()
    };
    for puts in 0.. {
        let is_last = stop.load(Ordering::Relaxed);
        let before = kv.put(put.clone()).await.unwrap().into_inner().prev_kv;
        assert_eq!(before.map_or(0, |it| it.version), puts);
        if is_last {
            return;
        }
    }
}

#[tokio::test]
async fn a_rolling_restart_causes_no_client_errors() {
    let mut cluster = Cluster::start("rolling", 3);
    let client = cluster.client();
    cluster
        .session(&client, Duration::from_secs(10))
        .await
        .close()
        .await
        .unwrap();
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut workers = JoinSet::new();
    for worker in 0..4_u64 {
        let session = cluster
            .session(&cluster.client(), Duration::from_secs(10))
            .await;
        let stopped = stopped.clone();
        workers.spawn(async move {
            let mut last = 0;
            while !*stopped.borrow() {
                let guard = session
                    .lock(format!("rolling/{}", worker % 2))
                    .await
                    .unwrap();
                assert!(guard.token() > last);
                last = guard.token();
                guard.release().await.unwrap();
            }
            last
        });
    }
    for _ in 0..2 {
        let leader = cluster.leader().await;
        assert_eq!(cluster.stop(leader).await, 0);
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        cluster.leader_of(&others).await;
        cluster.spawn(leader);
        cluster.leader().await;
    }
    stop.send_replace(true);
    while let Some(ended) = workers.join_next().await {
        assert!(ended.unwrap() > 0);
    }
}
