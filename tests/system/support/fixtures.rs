//! The data that releases have written; see `tests/released/README.md`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use conclave_harness::{Cluster, Directory};
use conclave_testkit::in_repository;

use super::snapshots::fill;

/// The name and peer URL of the member in each fixture's `data`. That URL is never dialed.
pub const FIXTURE_MEMBER: [&str; 6] = [
    "--name",
    "released",
    "--initial-cluster",
    "released=http://localhost:2380",
    "--initial-advertise-peer-urls",
    "http://localhost:2380",
];

/// One fixture per release.
pub fn fixtures() -> Vec<PathBuf> {
    let entries = fs::read_dir(in_repository("tests/released")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let fixtures: Vec<_> = paths.filter(|path| path.is_dir()).collect();
    assert!(!fixtures.is_empty());
    fixtures
}

/// Unpacks a fixture into a new directory, which then contains `data` and `snapshot`.
pub fn unpacked(fixture: &Path) -> Directory {
    let directory = Directory::new("released");
    let unpacked = Command::new("tar")
        .arg("-xzf")
        .arg(fixture.join("stored.tar.gz"))
        .arg("-C")
        .arg(directory.path())
        .output()
        .unwrap();
    assert!(unpacked.status.success(), "{unpacked:?}");
    directory
}

/// Servers that have not started yet, and the unpacked fixture of a release.
fn beside_fixture(release: &str, size: usize) -> (Cluster, Directory) {
    let mut cluster = Cluster::start(&format!("from-{release}"), 0);
    (0..size).for_each(|_| cluster.extend());
    (
        cluster,
        unpacked(&in_repository("tests/released").join(release)),
    )
}

/// One server that has a release's `data`, and has not started yet. Start it with [`FIXTURE_MEMBER`].
pub fn with_data_of(release: &str) -> Cluster {
    let (cluster, fixture) = beside_fixture(release, 1);
    fs::rename(fixture.path().join("data"), cluster.data_dir(0)).unwrap();
    cluster
}

/// One server that serves a release's `data`.
pub async fn serving_data_of(release: &str) -> Cluster {
    let mut cluster = with_data_of(release);
    cluster.spawn_with(0, &FIXTURE_MEMBER);
    cluster.leader().await;
    cluster
}

/// Servers that were restored from a release's `snapshot`, and have not started yet.
pub async fn restored_from(release: &str, size: usize) -> Cluster {
    let (cluster, fixture) = beside_fixture(release, size);
    let saved = cluster.directory().join("saved");
    fs::rename(fixture.path().join("snapshot"), saved).unwrap();
    let members = format!("--initial-cluster {}", cluster.initial_cluster());
    for node in 0..size {
        // It is what `fill` replaces.
        fs::create_dir(cluster.data_dir(node)).unwrap();
        fill(&cluster, node, &members).await;
    }
    cluster
}
