//! Corrupts and deletes packs.

use std::{fs, ops::Range};

use conclave_client::JobStatus;
use conclave_harness::Cluster;
use conclave_proto::{
    etcd::etcdserverpb::{DefragmentRequest, maintenance_client::MaintenanceClient},
    v1::TakeJobsRequest,
};
use conclave_testkit::{eventually, ready};
use serde_json::Value;

use super::{
    BODY_BYTES, FLAGS, QUOTA, TTL, body, channel, check_data, checkpoint, disk_status, drain,
    pack_bytes, packed, packs, put, queue, stub,
};
use crate::support::{queues::ok, snapshots::save};

const JOBS: u64 = 100;

#[derive(Clone, Copy, Debug)]
enum Damage {
    FlippedBody,
    Zeroed,
    Truncated,
    DeletedPack,
    DeletedDirectory,
}

impl Damage {
    /// Damages the pack that has the job with this index, in a way that affects that job.
    fn apply(self, cluster: &Cluster, node: usize, index: u64) {
        let mut holders = packs(cluster, node).into_iter().rev().filter_map(|path| {
            let bytes = fs::read(&path).ok()?;
            let at = position(&bytes, index)?;
            Some((path, bytes, at))
        });
        let (path, mut bytes, at) = holders.next().expect("a pack has the job");
        match self {
            Self::FlippedBody => bytes[at + 15] ^= 1,
            Self::Zeroed => bytes.fill(0),
            Self::Truncated => bytes.truncate(at + 15),
            Self::DeletedPack => return fs::remove_file(path).unwrap(),
            Self::DeletedDirectory => return fs::remove_dir_all(path.parent().unwrap()).unwrap(),
        }
        fs::write(path, bytes).unwrap();
    }
}

/// Where a job's body starts in a file.
pub fn position(bytes: &[u8], index: u64) -> Option<usize> {
    let body = body(index);
    let start = &body.as_bytes()[..10];
    bytes.windows(start.len()).position(|it| it == start)
}

async fn cluster_with_packs(name: &str) -> (Cluster, Vec<u64>) {
    let cluster = Cluster::start_with(name, 3, FLAGS);
    let numbers = put(&queue(&cluster).await, 0..JOBS).await;
    checkpoint(&cluster, 0..3).await;
    (cluster, numbers)
}

fn repairs(cluster: &Cluster, node: usize) -> usize {
    let log = cluster.log(node);
    log.matches("replaced missing or corrupt job bodies")
        .count()
}

async fn wait_for_repair(cluster: &Cluster, node: usize, before: usize) {
    eventually("a repair", || async {
        (repairs(cluster, node) > before).then_some(())?;
        (disk_status(cluster, node).await["missing_bodies"] == 0).then_some(())
    })
    .await;
}

/// The numbers of the jobs whose bodies `check-data` misses on a stopped member.
async fn missing(cluster: &Cluster, node: usize) -> Vec<u64> {
    let checked = check_data(cluster, node).await;
    let mut shown: Value = serde_json::from_str(&checked.stdout).unwrap();
    let missing: Vec<u64> = serde_json::from_value(shown["job_bodies"]["missing"].take()).unwrap();
    let code = if missing.is_empty() { 0 } else { 2 };
    assert_eq!(checked.code, code, "{checked:?}");
    assert_eq!(shown["whole"], missing.is_empty());
    missing
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn check_data_finds_damaged_packs_and_a_start_repairs_them() {
    let (mut cluster, numbers) = cluster_with_packs("backlog-repair").await;
    assert_eq!(cluster.stop(0).await, 0);
    for damage in [
        Damage::FlippedBody,
        Damage::Zeroed,
        Damage::Truncated,
        Damage::DeletedPack,
        Damage::DeletedDirectory,
    ] {
        damage.apply(&cluster, 0, 30);
        let found = missing(&cluster, 0).await;
        match damage {
            Damage::FlippedBody => assert_eq!(found, [numbers[30]]),
            Damage::DeletedDirectory => assert_eq!(found, numbers),
            _ => assert!(found.contains(&numbers[30]), "{damage:?}: {found:?}"),
        }
        let before = repairs(&cluster, 0);
        cluster.spawn(0);
        wait_for_repair(&cluster, 0, before).await;
        assert_eq!(cluster.stop(0).await, 0);
        assert_eq!(missing(&cluster, 0).await, [0; 0], "{damage:?}");
    }
    // Now every body must come from the repaired member.
    (1..3).for_each(|node| cluster.kill(node));
    Damage::DeletedDirectory.apply(&cluster, 1, 0);
    (0..2).for_each(|node| cluster.spawn(node));
    drain(&cluster, 0..JOBS).await;
}

/// Claims jobs through one member, and checks their bodies.
async fn take_at(cluster: &Cluster, node: usize, indexes: Range<u64>) {
    let request = TakeJobsRequest {
        queue: "q".to_owned(),
        max: (indexes.end - indexes.start) as u32,
        timeout_ms: TTL.as_millis() as u64,
        ..TakeJobsRequest::default()
    };
    let taken = stub(cluster, node).take(request).await.unwrap();
    let jobs = taken.into_inner().jobs.into_iter();
    let bodies = jobs.map(|it| it.job.unwrap().body);
    assert!(bodies.eq(indexes.clone().map(body)), "{indexes:?}");
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_running_member_delivers_intact_bodies_although_its_packs_are_damaged() {
    let (mut cluster, _) = cluster_with_packs("backlog-serve").await;
    let damages = [Damage::FlippedBody, Damage::DeletedPack, Damage::Truncated];
    for (first, damage) in (0..).step_by(10).zip(damages) {
        // A read repairs only its own bodies at once.
        let is_whole = async || (pack_bytes(&cluster) > JOBS * BODY_BYTES).then_some(());
        eventually("all packs", is_whole).await;
        let before = repairs(&cluster, 0);
        damage.apply(&cluster, 0, first + 5);
        take_at(&cluster, 0, first..first + 10).await;
        wait_for_repair(&cluster, 0, before).await;
        assert!(cluster.is_running(0), "{}", cluster.log(0));
    }
    drain(&cluster, 30..JOBS).await;
}

#[tokio::test]
async fn a_body_that_no_member_has_fails_its_job_and_blocks_no_other() {
    let (mut cluster, numbers) = packed("backlog-lost", 10).await;
    ok(&cluster, "create q --attempts 1").await;
    assert_eq!(cluster.stop(0).await, 0);
    let intact = Vec::from_iter(
        packs(&cluster, 0)
            .into_iter()
            .map(|path| (fs::read(&path).unwrap(), path)),
    );
    Damage::FlippedBody.apply(&cluster, 0, 3);
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;

    drain(&cluster, (0..10).filter(|index| *index != 3)).await;
    let dead = eventually("a dead job", || async {
        let job = cluster.client().queues().job(numbers[3]).await.unwrap();
        job.filter(|it| it.status() == JobStatus::Dead)
    })
    .await;
    assert!(dead.error.contains("missing or corrupt"), "{}", dead.error);
    assert_eq!(dead.job.unwrap().body, "");
    assert_eq!(disk_status(&cluster, 0).await["missing_bodies"], 1);
    assert_eq!(cluster.metric(0, "conclave_job_bodies_missing").await, 1);
    let mut maintenance = MaintenanceClient::new(channel(&cluster, 0));
    let defragmented = maintenance.defragment(DefragmentRequest {}).await;
    assert!(defragmented.unwrap_err().message().contains("was erased"));

    // As from a backup of the files.
    assert_eq!(cluster.stop(0).await, 0);
    for (bytes, path) in intact {
        fs::write(path, bytes).unwrap();
    }
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;
    ok(&cluster, "redrive q").await;
    drain(&cluster, [3]).await;
}

#[tokio::test]
async fn snapshots_that_lack_a_body_say_so_and_do_not_replace_the_last_whole_one() {
    let (mut cluster, _) = packed("backlog-last-whole", 10).await;
    save(&cluster, "").await;
    assert_eq!(cluster.stop(0).await, 0);
    Damage::FlippedBody.apply(&cluster, 0, 3);
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;
    let (directory, endpoint) = (cluster.own_directory(), &cluster.endpoints()[0]);
    let [older, whole, lacking] = [1, 2, 3].map(|day| format!("b-2020010{day}T000000Z.db"));
    for file in [&older, &whole] {
        fs::copy(directory.path().join("saved"), directory.path().join(file)).unwrap();
    }
    let saved = directory
        .run(&format!("snapshot save {lacking} --endpoints {endpoint}"))
        .await;
    let status = directory
        .run(&format!("snapshot status {lacking} -o json"))
        .await;
    assert_eq!(status.json()["lost_bodies"], 1);
    for ended in [saved, status] {
        assert_eq!(ended.code, 0, "{ended:?}");
        assert!(ended.stderr.contains("already lost"), "{ended:?}");
    }

    let line = format!("snapshot save b.db --keep 1 -o json --endpoints {endpoint}");
    let saved = directory.run(&line).await;
    assert_eq!(saved.json()["lost_bodies"], 1);
    assert!(saved.stderr.contains(&format!("kept {whole}")), "{saved:?}");
    let listed = directory.run("snapshot list . -o json").await.json();
    let [first, second] = &listed["snapshots"].as_array().unwrap()[..] else {
        panic!("{listed}");
    };
    assert_eq!(
        [&first["file"], &first["status"]],
        [whole.as_str(), "intact"]
    );
    assert_eq!(second["status"], "lacks job bodies");
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn the_member_with_the_last_copies_is_removed_only_after_the_repair() {
    let flags = &[
        QUOTA,
        "--snapshot-count=30",
        "--transfer-bytes-per-second=1048576",
    ];
    let mut cluster = Cluster::start_with("backlog-last-copies", 3, flags);
    put(&queue(&cluster).await, 0..JOBS).await;
    checkpoint(&cluster, 0..3).await;
    for node in 0..2 {
        cluster.kill(node);
        Damage::DeletedDirectory.apply(&cluster, node, 0);
    }
    (0..2).for_each(|node| cluster.spawn(node));
    let is_removed = async || {
        let ended = cluster.run(["member", "remove", "n2"]).await;
        (ended.code == 0).then_some(())
    };
    eventually("the removal", is_removed).await;
    cluster.ended(2).await;
    drain(&cluster, 0..JOBS).await;
}
