//! Tests `--leader-priority` on real servers.

use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, http_get, within};

async fn leads(cluster: &Cluster, node: usize) {
    let leads = || async { (cluster.leader().await == node).then_some(()) };
    // Each stall of a loaded machine restarts the ten seconds.
    within(4 * TIMEOUT, "a takeover", leads).await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn leadership_follows_the_priorities_across_a_restart() {
    // A loaded machine must not change the leader, since that puts a member on probation.
    let mut cluster = Cluster::start_with("priority", 3, &["--election-timeout=3000"]);
    let first = cluster.leader().await;
    let (best, second) = ((first + 1) % 3, (first + 2) % 3);
    for (node, flag) in [
        (best, "--leader-priority=10"),
        (second, "--leader-priority=5"),
    ] {
        cluster.stop(node).await;
        cluster.spawn_with(node, &[flag]);
        cluster.leader().await;
    }
    leads(&cluster, best).await;
    let metrics = http_get(cluster.ports(best).0, "/metrics").unwrap();
    assert!(
        metrics.contains("\nconclave_leader_priority 10\n"),
        "{metrics}"
    );
    let logs = [first, second].map(|it| cluster.log(it)).concat();
    assert!(logs.contains("a member with a higher priority"), "{logs}");

    cluster.stop(best).await;
    assert_eq!(cluster.leader_of(&[first, second]).await, second);
    cluster.spawn_with(best, &["--leader-priority=10"]);
    leads(&cluster, best).await;
}
