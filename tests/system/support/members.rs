//! Moves the leadership, replaces binaries, and compares the members.

use std::path::Path;

use conclave_client::Client;
use conclave_harness::Cluster;
use conclave_proto::etcd::etcdserverpb::{
    HashKvRequest, MoveLeaderRequest, maintenance_client::MaintenanceClient,
};
use conclave_testkit::{eventually, ready};
use tonic::transport::Channel;

use super::cli::run;

pub const UNFINISHED: &str = "UPGRADE_UNFINISHED";

pub fn maintenance(endpoint: &str) -> MaintenanceClient<Channel> {
    let channel = Channel::from_shared(format!("http://{endpoint}")).unwrap();
    MaintenanceClient::new(channel.connect_lazy())
}

/// Returns whether a log line reports a server problem.
pub fn is_problem(line: &str) -> bool {
    // A 0.1.0 leader sometimes merges two non-consecutive messages. The follower drops them and
    // receives the entries again.
    const BY_0_1_0: &str = "entries out of order";
    let signs = [
        "ERROR",
        "another state",
        "diverged",
        "a defect",
        "bug:",
        "dropped a",
    ];
    signs.iter().any(|sign| line.contains(sign)) && !line.contains(BY_0_1_0)
}

pub async fn make_leader(cluster: &Cluster, node: usize) {
    eventually("another leader", || async {
        let leader = cluster.leader().await;
        if leader == node {
            return Some(());
        }
        let endpoints = cluster.endpoints();
        let status = Client::connect([&endpoints[node]]).unwrap().status().await;
        let target_id = status[0].status.as_ref().ok()?.header?.member_id;
        let request = MoveLeaderRequest { target_id };
        // This is retried if the leader has changed meanwhile.
        maintenance(&endpoints[leader])
            .move_leader(request)
            .await
            .ok()?;
        None
    })
    .await;
}

/// Asserts that all servers are running, ready and in the same state.
pub async fn assert_equal(cluster: &mut Cluster) {
    let found = cluster.client().kv().get("any").await.unwrap();
    let mut hashes = Vec::new();
    for (node, endpoint) in cluster.endpoints().iter().enumerate() {
        ready(cluster.ports(node).0).await;
        let hash = eventually("a hash", || async {
            let revision = found.revision;
            let request = HashKvRequest { revision };
            maintenance(endpoint).hash_kv(request).await.ok()
        });
        hashes.push(hash.await.into_inner().hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    for node in 0..hashes.len() {
        assert!(cluster.is_running(node), "{}", cluster.log(node));
        let log = cluster.log(node);
        let complaints: Vec<_> = log.lines().filter(|line| is_problem(line)).collect();
        assert!(complaints.is_empty(), "n{node}: {complaints:#?}");
    }
}

/// Stops a server and starts another binary on its data.
pub async fn replace(cluster: &mut Cluster, node: usize, program: &Path) {
    replace_with(cluster, node, program, &[]).await;
}

/// Like [`replace`], with further flags for this start.
pub async fn replace_with(cluster: &mut Cluster, node: usize, program: &Path, flags: &[&str]) {
    assert_eq!(cluster.stop(node).await, 0);
    cluster.install(node, program);
    cluster.spawn_with(node, flags);
    // The next server may stop only after this one is back.
    ready(cluster.ports(node).0).await;
}

/// Waits for the apply version that has a history.
pub async fn recording(cluster: Cluster) -> Cluster {
    let is_recording =
        || async { (run(&cluster, "queue create probe --fair").await.code == 0).then_some(()) };
    eventually("the new apply version", is_recording).await;
    cluster
}
