//! Runs command lines whose arguments are separated by single spaces.

use conclave_harness::{Cluster, Ended};

pub async fn run(cluster: &Cluster, line: &str) -> Ended {
    cluster.run(line.split(' ')).await
}

pub async fn ok(cluster: &Cluster, line: &str) -> String {
    let ended = run(cluster, line).await;
    assert_eq!(ended.code, 0, "{line}: {ended:?}");
    ended.stdout
}

/// Asserts that a command exits with this code, and reports `text`.
pub async fn fails(cluster: &Cluster, line: &str, code: i32, text: &str) {
    let ended = run(cluster, line).await;
    assert_eq!(ended.code, code, "{line}: {ended:?}");
    assert!(ended.stderr.contains(text), "{line}: {ended:?}");
}
