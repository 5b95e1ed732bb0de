//! Tests that a restored cluster gives the holders in the former one time to stop.

use std::time::Duration;

use conclave_client::{Put, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, ready, within};
use tokio::time::timeout;

use crate::support::{
    cli::{ok, run},
    snapshots::save,
};

/// The wait of the newest member.
async fn wait_ms(cluster: &Cluster) -> u64 {
    let status = run(cluster, "status -o json").await.json();
    let server = status["servers"].as_array().unwrap().last().unwrap();
    server["grants_wait_ms"].as_u64().unwrap()
}

#[tokio::test]
async fn a_forced_start_grants_only_after_its_wait_and_serves_all_else_at_once() {
    let mut cluster = Cluster::ready("forced-waits", 1).await;
    ok(&cluster, "queue put mail hello").await;
    cluster.kill(0);
    let flags = ["--force-new-cluster", "--former-holders-stopped=false"];
    cluster.spawn_with(0, &flags);
    ready(cluster.ports(0).0).await;
    // A restart does not end the wait.
    cluster.kill(0);
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;

    let client = cluster.client();
    let session = client.session(SessionOptions::default()).await.unwrap();
    let (lease, _) = client.leases().grant(4 * TIMEOUT, 0).await.unwrap();
    ok(&cluster, "kv put plain v").await;
    assert!(run(&cluster, "status").await.stderr.contains("grants no"));
    let (kv, queue) = (client.kv(), session.queue("mail"));
    let any = async {
        tokio::select! {
            _ = session.lock("deploy") => "a lock",
            _ = queue.take() => "a job",
            _ = kv.put(Put::new("leased", "").lease(lease)) => "a leased key",
        }
    };
    let early = timeout(Duration::from_secs(2), any).await;
    assert!(early.is_err() || wait_ms(&cluster).await == 0, "{early:?}");

    let granted = async || session.lock("deploy").await.ok();
    let _guard = within(3 * TIMEOUT, "the lock", granted).await;
    assert_eq!(wait_ms(&cluster).await, 0);
}

#[tokio::test]
async fn a_restore_by_hand_waits_for_the_longest_ttl_up_to_five_minutes() {
    let mut cluster = Cluster::ready("restore-waits", 1).await;
    let options = SessionOptions {
        ttl: Duration::from_secs(3_600),
        ..SessionOptions::default()
    };
    let _session = cluster.client().session(options).await.unwrap();
    save(&cluster, "").await;
    for (flags, expected) in [("--keep-revisions", 0..=0), ("", 200_000..=300_000)] {
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
        let members = cluster.initial_cluster();
        let line = format!("snapshot restore saved --name n0 --initial-cluster {members} {flags}");
        assert_eq!(cluster.own_directory().run(&line).await.code, 0);
        cluster.spawn(0);
        ready(cluster.ports(0).0).await;
        let wait_ms = wait_ms(&cluster).await;
        assert!(expected.contains(&wait_ms), "{flags}: {wait_ms}");
    }

    // A member that joins waits too, also after a restart.
    cluster.extend();
    cluster.join(1).await;
    assert!(wait_ms(&cluster).await > 0);
    cluster.stop(1).await;
    cluster.spawn(1);
    ready(cluster.ports(1).0).await;
    assert!(wait_ms(&cluster).await > 0);
}
