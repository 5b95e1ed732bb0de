//! Tests a server that was down so long that the others truncated the log entries it needs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use conclave_client::{Client, Compare, Put, SessionOptions, Txn};
use conclave_harness::Cluster;
use conclave_testkit::eventually;
use tokio::{sync::Notify, task::JoinSet, time};

/// The log is truncated in whole segments of 16 MiB.
const FLAGS: &[&str] = &[
    "--snapshot-count",
    "300",
    "--log-retention-bytes",
    "20000000",
];
const WRITERS: usize = 48;

/// Opens and closes sessions with large metadata until stopped.
async fn write(client: Client, stop: Arc<Notify>) {
    let options = SessionOptions {
        ttl: Duration::from_secs(60),
        metadata: BTreeMap::from([("about".to_owned(), "x".repeat(4_000))]),
        ..SessionOptions::default()
    };
    let work = async {
        loop {
            // Ignore errors, such as those of a leader change.
            drop(client.session(options.clone()).await);
        }
    };
    tokio::select! {
        () = work => {}
        () = stop.notified() => {}
    }
}

/// Waits until `nodes` have compacted their logs. The timeout applies to each checkpoint on the
/// way, since other tests compete for the disk.
async fn wait_for_compaction(cluster: &Cluster, nodes: [usize; 2]) {
    let is_compacted = |node: &usize| cluster.log(*node).contains("compacted the log");
    let checkpoints = || cluster.log(nodes[0]).matches("wrote a checkpoint").count();
    while !nodes.iter().all(is_compacted) {
        let seen = checkpoints();
        assert!(seen < 200, "the log is never compacted");
        eventually("a checkpoint or a compacted log", || async {
            (checkpoints() > seen || nodes.iter().all(is_compacted)).then_some(())
        })
        .await;
    }
}

async fn serves(cluster: &Cluster, lock: &str) {
    let session = cluster
        .session(&cluster.client(), Duration::from_secs(10))
        .await;
    let guard = session.lock(lock).await.expect("it is served");
    guard.release().await.unwrap();
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_server_behind_the_compacted_log_installs_a_checkpoint_and_rejoins() {
    let mut cluster = Cluster::start_with("install", 3, FLAGS);
    let client = cluster.client();
    let session = cluster.session(&client, Duration::from_secs(60)).await;
    let held = session.lock("held").await.unwrap();
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.kill(away);

    let stop = Arc::new(Notify::new());
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        writers.spawn(write(cluster.client(), Arc::clone(&stop)));
    }
    wait_for_compaction(&cluster, [leader, other]).await;

    // Restart it while writes continue.
    cluster.spawn(away);
    eventually("an installed checkpoint", || async {
        let log = cluster.log(away);
        log.contains("stored a checkpoint from another member")
            .then_some(())
    })
    .await;
    stop.notify_waiters();
    writers.abort_all();
    while writers.join_next().await.is_some() {}

    for down in [leader, other] {
        // A quorum now needs both remaining servers.
        cluster.kill(down);
        serves(&cluster, "any").await;
        assert!(client.check("held", held.token()).await.unwrap());
        cluster.spawn(down);
        serves(&cluster, "any").await;
    }

    // It restarts from the checkpoint that it received.
    cluster.kill(away);
    cluster.spawn(away);
    serves(&cluster, "any").await;
    cluster.kill(other);
    serves(&cluster, "any").await;
    held.release().await.expect("the holder holds it still");
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn one_checkpoint_suffices_although_the_log_outgrows_its_retention_during_the_transfer() {
    const SLOW: &[&str] = &[
        "--snapshot-count=20",
        "--log-retention-bytes=1000000",
        "--transfer-bytes-per-second=1048576",
    ];
    let mut cluster = Cluster::start_with("converge", 3, SLOW);
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    cluster.kill(away);
    let kv = cluster.client().kv();
    for number in 0..16 {
        let put = Put::new(format!("{number}"), vec![1; 256 << 10]);
        kv.put(put).await.unwrap();
    }
    // These transactions fill the log, but not the state.
    let writer = tokio::spawn(async move {
        loop {
            let txn = Txn::when([Compare::value("none").equals(vec![2; 256 << 10])]);
            drop(kv.txn(txn.then([Put::new("never", "")])).await);
            time::sleep(Duration::from_millis(5)).await;
        }
    });
    let has_logged = async |cluster: &Cluster, node, text| {
        eventually(text, || async {
            cluster.log(node).contains(text).then_some(())
        })
        .await;
    };
    has_logged(&cluster, leader, "compacted the log").await;
    cluster.spawn(away);
    has_logged(&cluster, away, "installing a checkpoint").await;
    // It writes a checkpoint of its own only once it receives entries again.
    eventually("a checkpoint after the installed one", || async {
        let log = cluster.log(away);
        let (_, after) = log.split_once("installing a checkpoint")?;
        after.contains("wrote a checkpoint").then_some(())
    })
    .await;
    writer.abort();
    assert_eq!(
        cluster.log(away).matches("installing a checkpoint").count(),
        1
    );
}
