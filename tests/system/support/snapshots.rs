//! Saves a snapshot, and restarts a member from it or without any data.

use std::fs;

use conclave_harness::Cluster;
use conclave_testkit::ready;

pub async fn save(cluster: &Cluster, flags: &str) {
    let line = format!(
        "snapshot save saved --endpoints {} {flags}",
        cluster.endpoints()[0]
    );
    let saved = cluster.own_directory().run(&line).await;
    assert_eq!(saved.code, 0, "{saved:?}");
}

/// Restores the saved snapshot into a stopped server's data directory.
pub async fn fill(cluster: &Cluster, node: usize, flags: &str) {
    fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    let line = format!("snapshot restore saved --name n{node} --former-holders-stopped {flags}");
    let restored = cluster.own_directory().run(&line).await;
    assert_eq!(restored.code, 0, "{restored:?}");
}

/// Restarts the only member from the saved snapshot.
pub async fn restore(cluster: &mut Cluster) {
    restore_with(cluster, "").await;
}

pub async fn restore_with(cluster: &mut Cluster, flags: &str) {
    cluster.kill(0);
    fill(
        cluster,
        0,
        &format!("--initial-cluster {} {flags}", cluster.initial_cluster()),
    )
    .await;
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;
}

pub fn restart_empty(cluster: &mut Cluster) {
    cluster.kill(0);
    fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.spawn(0);
}

/// Restarts the only member without its data, and with the same flags.
pub async fn recreate(cluster: &mut Cluster) {
    restart_empty(cluster);
    cluster.leader().await;
}
