//! Erases the data of cancelled jobs from a member's files, as the manual describes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use conclave_client::{NewJob, Put};
use conclave_harness::Cluster;
use conclave_proto::etcd::etcdserverpb::{
    DefragmentRequest, maintenance_client::MaintenanceClient,
};
use conclave_testkit::eventually;

use super::{QUOTA, channel, drain, put, queue};
use crate::support::queues::ok;

const SECRET: &str = "personal-data";

/// The files below a directory that have the secret.
fn holders(directory: &Path) -> Vec<PathBuf> {
    let has_it = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(SECRET);
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        found.extend(holders(&entry.path()));
        found.extend(
            fs::read(entry.path())
                .is_ok_and(has_it)
                .then(|| entry.path()),
        );
    }
    found
}

#[tokio::test]
async fn one_defragmentation_erases_a_body_from_the_packs_and_a_second_from_all_files() {
    let cluster = Cluster::start_with("backlog-erase", 1, &[QUOTA]);
    let (queue, data_dir) = (queue(&cluster).await, cluster.data_dir(0));
    let defragment = async || {
        let mut maintenance = MaintenanceClient::new(channel(&cluster, 0));
        maintenance.defragment(DefragmentRequest {}).await.unwrap();
    };
    put(&queue, 0..5).await;
    let secrets = [SECRET.repeat(100), SECRET.to_owned()].map(NewJob::new);
    let secrets = queue.put_all(secrets).await.unwrap();
    put(&queue, 5..10).await;
    defragment().await;
    for part in ["payloads", "checkpoints", "log"] {
        assert_eq!(holders(&data_dir.join(part)).len(), 1, "{part}");
    }

    for job in secrets {
        ok(&cluster, &format!("cancel {}", job.number)).await;
    }
    defragment().await;
    assert_eq!(
        holders(&data_dir.join("payloads")),
        [""; 0].map(PathBuf::from)
    );
    let write = Put::new("erased", "");
    cluster.client().kv().put(write).await.unwrap();
    defragment().await;
    eventually("no trace", async || {
        holders(&data_dir).is_empty().then_some(())
    })
    .await;
    drain(&cluster, 0..10).await;
}
