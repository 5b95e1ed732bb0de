//! Moves the leadership, replaces binaries, and compares the members.

use std::path::Path;

use conclave_client::Client;
use conclave_harness::Cluster;
use conclave_proto::etcd::etcdserverpb::{
    HashKvRequest, MoveLeaderRequest, RangeRequest, kv_client::KvClient,
    maintenance_client::MaintenanceClient,
};
use conclave_testkit::{eventually, ready};
use tonic::transport::Channel;

pub fn channel(endpoint: &str) -> Channel {
    let channel = Channel::from_shared(format!("http://{endpoint}")).unwrap();
    channel.connect_lazy()
}

pub fn maintenance(endpoint: &str) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(channel(endpoint))
}

/// Returns whether a log line reports a server problem.
pub fn is_problem(line: &str) -> bool {
    let signs = [
        "ERROR",
        "another state",
        "diverged",
        "a defect",
        "bug:",
        "dropped a",
    ];
    signs.iter().any(|sign| line.contains(sign))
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
    assert_equal_despite(cluster, |_| false).await;
}

/// Like [`assert_equal`], but allows the problems whose log lines are expected.
pub async fn assert_equal_despite(cluster: &mut Cluster, is_expected: fn(&str) -> bool) {
    // etcd's API, which the servers of every release have.
    let revision = eventually("a revision", || async {
        let request = RangeRequest {
            key: "any".into(),
            ..RangeRequest::default()
        };
        let mut kv = KvClient::new(channel(&cluster.endpoints()[0]));
        Some(kv.range(request).await.ok()?.into_inner().header?.revision)
    })
    .await;
    let mut hashes = Vec::new();
    for (node, endpoint) in cluster.endpoints().iter().enumerate() {
        ready(cluster.ports(node).0).await;
        let hash = eventually("a hash", || async {
            let request = HashKvRequest { revision };
            maintenance(endpoint).hash_kv(request).await.ok()
        });
        hashes.push(hash.await.into_inner().hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    for node in 0..hashes.len() {
        assert!(cluster.is_running(node), "{}", cluster.log(node));
        let log = cluster.log(node);
        let is_complaint = |line: &&str| is_problem(line) && !is_expected(line);
        let complaints = Vec::from_iter(log.lines().filter(is_complaint));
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

/// Waits until a server has this apply version in force.
pub async fn reach_version(cluster: &Cluster, node: usize, version: u32) {
    let client = Client::connect([&cluster.endpoints()[node]]).unwrap();
    eventually(&format!("apply version {version}"), || async {
        let status = client.status().await.remove(0).status.ok()?;
        (status.apply_version == version).then_some(())
    })
    .await;
}
