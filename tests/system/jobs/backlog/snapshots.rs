//! Snapshots and forced starts keep every body.

use std::fs;

use conclave_harness::Cluster;
use conclave_testkit::{eventually, ready};

use super::{FLAGS, QUOTA, checkpoint, corrupt_packs::position, drain, packed, put, queue, work};
use crate::support::snapshots::{fill, restore, save};

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_snapshot_keeps_the_bodies_of_jobs_that_finish_while_it_is_saved() {
    const SLOW: &[&str] = &[QUOTA, "--transfer-bytes-per-second=3000000"];
    let mut cluster = Cluster::start_with("backlog-save", 1, SLOW);
    put(&queue(&cluster).await, 0..260).await;
    let line = format!("snapshot save saved --endpoints {}", cluster.endpoints()[0]);
    let saving = cluster.own_directory().begin(&line);
    eventually("the start of the snapshot", || async {
        let mut files = fs::read_dir(cluster.directory()).unwrap().flatten();
        let file = files.find(|it| it.file_name().to_string_lossy().contains("saved"))?;
        (file.metadata().ok()?.len() > 0).then_some(())
    })
    .await;
    drain(&cluster, 0..260).await;
    let saved = saving.ended().await;
    assert_eq!(saved.code, 0, "{saved:?}");

    let status = cluster.own_directory().run("snapshot status saved").await;
    assert_eq!((status.code, &*status.stderr), (0, ""), "{status:?}");
    restore(&mut cluster).await;
    put(&queue(&cluster).await, 260..270).await;
    cluster.kill(0);
    cluster.spawn(0);
    drain(&cluster, 0..270).await;
}

#[tokio::test]
async fn a_snapshot_of_a_stopped_member_has_the_bodies_from_its_packs_and_its_log() {
    let (mut cluster, _) = packed("backlog-stopped", 100).await;
    let queue = queue(&cluster).await;
    work(&queue, 0..20).await;
    put(&queue, 100..110).await;
    cluster.kill(0);
    save(&cluster, "--data-dir n0.conclave").await;
    let founders = format!("--initial-cluster {}", cluster.initial_cluster());
    fill(&cluster, 0, &founders).await;
    cluster.spawn(0);
    drain(&cluster, 20..110).await;
}

#[tokio::test]
async fn a_snapshot_with_a_corrupt_body_is_rejected_even_without_its_hash() {
    let (cluster, numbers) = packed("backlog-corrupt", 5).await;
    save(&cluster, "").await;
    let path = cluster.directory().join("saved");
    let mut bytes = fs::read(&path).unwrap();
    let at = position(&bytes, 2).unwrap();
    bytes[at + 15] ^= 1;
    fs::write(path, bytes).unwrap();
    for command in ["status", "restore"] {
        let line = format!("snapshot {command} saved --skip-hash-check");
        let ended = cluster.own_directory().run(&line).await;
        let why = format!("the body of job {} is damaged", numbers[2]);
        assert!(ended.code != 0 && ended.stderr.contains(&why), "{ended:?}");
    }
}

#[tokio::test]
async fn a_forced_cluster_has_the_bodies_from_its_packs_and_its_log() {
    let mut cluster = Cluster::start_with("backlog-force", 2, FLAGS);
    let queue = queue(&cluster).await;
    put(&queue, 0..100).await;
    checkpoint(&cluster, [0]).await;
    work(&queue, 0..20).await;
    put(&queue, 100..110).await;
    (0..2).for_each(|node| cluster.kill(node));
    cluster.spawn_with(0, &["--force-new-cluster"]);
    ready(cluster.ports(0).0).await;
    cluster.kill(0);
    fs::remove_dir_all(cluster.data_dir(0).join("before-force")).unwrap();
    cluster.spawn(0);
    drain(&cluster, 20..110).await;
}
