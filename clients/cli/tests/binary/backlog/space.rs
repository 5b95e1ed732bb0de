//! The limits on the disk space of job bodies, and its return.

use std::{
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
};

use conclave_client::{Compare, Error, Put, Queue, Txn};
use conclave_proto::{
    etcd::etcdserverpb::{DefragmentRequest, maintenance_client::MaintenanceClient},
    v1::{NewJob, PutJobsRequest},
};
use tonic::Code;

use super::{
    BODY_BYTES, FLAGS, QUOTA, body, channel, disk_status, drain, job, pack_bytes, packs, put,
    queue, stub, take, work,
};
use crate::{
    queue_policies::ok,
    support::{Cluster, Directory, eventually, ready},
    upgrade::make_leader,
};

const MIB: u64 = 1 << 20;

#[tokio::test]
async fn space_returns_after_draining_although_every_pack_has_a_dead_job() {
    // Without checkpoints, on which this must not depend.
    let mut cluster = Cluster::start_with("backlog-return", 1, &[QUOTA]);
    let queue = queue(&cluster).await;
    put(&queue, 0..400).await;
    let has_packs = async || (pack_bytes(&cluster) > 15 * MIB).then_some(());
    eventually("packs", has_packs).await;
    let dead = (0..400).step_by(40);
    for index in dead.clone() {
        let claim = take(&queue, [index]).await.remove(0);
        claim.bury("failed").await.unwrap();
        work(&queue, index + 1..index + 40).await;
    }
    let is_small = async || (pack_bytes(&cluster) <= 2 * 10 * BODY_BYTES).then_some(());
    eventually("merged packs", is_small).await;

    cluster.kill(0);
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;
    ok(&cluster, "redrive q").await;
    drain(&cluster, dead).await;
    let is_empty = async || packs(&cluster, 0).is_empty().then_some(());
    eventually("no packs", is_empty).await;
}

/// Enqueues jobs from this index on until one is rejected, and returns the index of that one.
async fn fill(queue: &Queue, mut next: u64) -> u64 {
    for count in [10, 1] {
        loop {
            match queue.put_all((next..next + count).map(job)).await {
                Ok(_) => next += count,
                Err(Error::QueueFull { .. }) => break,
                Err(error) => panic!("{error}"),
            }
            assert!(next < 2_000, "there is no limit");
        }
    }
    next
}

/// Enqueues one job. Returns the message of a rejection.
async fn rejection(cluster: &Cluster, queue: &str, body: String) -> Option<String> {
    let request = PutJobsRequest {
        jobs: vec![NewJob {
            queue: queue.to_owned(),
            body: body.into(),
            ..NewJob::default()
        }],
        ..PutJobsRequest::default()
    };
    let status = stub(cluster, 0).put(request).await.err()?;
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    Some(status.message().to_owned())
}

async fn assert_a_lock_is_granted(cluster: &Cluster) {
    let ended = cluster.run(["lock", "other-team", "--", "true"]).await;
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[tokio::test]
async fn at_the_disk_limit_only_the_large_queue_is_rejected() {
    let cluster = Cluster::start_with("backlog-limit", 1, &["--queue-disk-bytes=8388608"]);
    let queue = queue(&cluster).await;
    let jobs = fill(&queue, 0).await;
    let why = rejection(&cluster, "q", body(jobs)).await.unwrap();
    assert!(why.contains("raise --queue-disk-bytes"), "{why}");
    let ended = cluster.run(["queue", "put", "q", &body(jobs)]).await;
    assert_eq!(ended.code, 73, "{ended:?}");
    assert!(ended.error_message().contains("disk"), "{ended:?}");

    let disk = disk_status(&cluster, 0).await;
    let used = disk["used_bytes"].as_u64().unwrap();
    assert_eq!(used / BODY_BYTES, jobs);
    assert!(used.abs_diff(8 * MIB * 15 / 16) < 2 * BODY_BYTES, "{disk}");
    assert_eq!(disk["is_short"], true);
    assert_eq!(disk["limited_by_free_space"], false);
    for (name, value) in [("bytes", used), ("limit_bytes", 8 * MIB), ("short", 1)] {
        let name = format!("conclave_queue_disk_{name}");
        assert_eq!(cluster.metric(0, &name).await, value, "{name}");
    }
    let note = cluster.run(["status"]).await.stderr;
    assert!(note.contains("MiB of 8.0 MiB"), "{note}");
    assert!(note.contains("the largest queues are full"), "{note}");
    let is_logged = async || cluster.log(0).find(r#"largest_queue="q""#);
    eventually("a warning", is_logged).await;

    assert_eq!(rejection(&cluster, "small", body(0)).await, None);
    assert_a_lock_is_granted(&cluster).await;
    work(&queue, 0..50).await;
    put(&queue, jobs..jobs + 10).await;
    assert_eq!(cluster.metric(0, "conclave_queue_disk_short").await, 0);
    drain(&cluster, 50..jobs + 10).await;
}

#[tokio::test]
async fn without_disk_space_for_them_bodies_count_towards_the_quota() {
    let flags = &["--quota-backend-bytes=4194304", "--queue-disk-bytes=0"];
    let cluster = Cluster::start_with("backlog-off", 1, flags);
    let jobs = fill(&queue(&cluster).await, 0).await;
    let why = rejection(&cluster, "q", body(jobs)).await.unwrap();
    assert!(why.contains("raise the quota"), "{why}");
    assert_eq!(disk_status(&cluster, 0).await["used_bytes"], 0);
    drain(&cluster, 0..jobs).await;
}

/// A member keeps a quarter of such a disk free.
const DISK_BYTES: u64 = 128 * MIB;

/// Starts members of which the last has a small disk. `None` if this user cannot mount one.
fn start_with_a_small_disk(size: usize) -> Option<Cluster> {
    let directory = Directory::new("backlog-disk");
    let (program, path) = (env!("CARGO_BIN_EXE_conclave"), directory.path().to_owned());
    let wrapper = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/binary/on_small_disk");
    let mut probe = Command::new(&wrapper);
    probe.env("DISK_PATH", &path).env("DISK_BYTES", "4096");
    if !probe
        .env("DISK_PROGRAM", "true")
        .status()
        .unwrap()
        .success()
    {
        conclave_testkit::skip("user namespaces");
        return None;
    }
    let environment = move |_, command: &mut Command| {
        command
            .args(FLAGS)
            .env("DISK_PATH", path.join(format!("n{}.conclave", size - 1)))
            .env("DISK_BYTES", DISK_BYTES.to_string())
            .env("DISK_PROGRAM", program);
    };
    let mut programs = vec![program.as_ref(); size - 1];
    programs.push(&*wrapper);
    Some(Cluster::start_programs(
        directory,
        &programs,
        Box::new(environment),
    ))
}

/// The path at which other processes find a member's small disk.
fn small_disk(cluster: &Cluster, node: usize) -> PathBuf {
    let (pid, path) = (cluster.pid(node), cluster.data_dir(node));
    format!("/proc/{pid}/root{}", path.display()).into()
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_member_goes_on_while_another_program_has_filled_its_disk() {
    let Some(mut cluster) = start_with_a_small_disk(1) else {
        return;
    };
    put(&queue(&cluster).await, 0..10).await;
    let path = small_disk(&cluster, 0).join("ballast");
    let mut ballast = File::create(&path).unwrap();
    // More than a segment of the log, and enough entries for a checkpoint.
    for _ in 0..40 {
        while ballast.write_all(&[0; 4_096]).is_ok() {}
        let large = Txn::when([Compare::value("none").equals(vec![1; MIB as usize / 2])]);
        let large = large.then([Put::new("never", "")]);
        cluster.client().kv().txn(large).await.unwrap();
    }
    let postpones = async |expected| {
        let found = cluster.metric(0, "conclave_disk_writes_postponed").await;
        (found == expected).then_some(())
    };
    eventually("a failed write", || postpones(1)).await;
    assert!(cluster.log(0).contains("the disk is full"));
    // Each would use up a segment if it began a new one.
    for _ in 0..3 {
        let mut maintenance = MaintenanceClient::new(channel(&cluster, 0));
        let status = maintenance
            .defragment(DefragmentRequest {})
            .await
            .unwrap_err();
        assert!(status.message().contains("the disk is full"), "{status}");
        assert_a_lock_is_granted(&cluster).await;
    }
    work(&queue(&cluster).await, 0..5).await;

    ballast.set_len(0).unwrap();
    eventually("a checkpoint", || async {
        cluster
            .log(0)
            .rsplit_once("the disk is full")?
            .1
            .find("wrote a checkpoint")?;
        postpones(0).await
    })
    .await;
    drain(&cluster, 5..10).await;
    assert!(cluster.is_running(0));
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_nearly_full_disk_rejects_jobs_and_stops_no_member() {
    let Some(mut cluster) = start_with_a_small_disk(3) else {
        return;
    };
    make_leader(&cluster, 0).await;
    let has_reported = async || {
        let disk = disk_status(&cluster, 0).await;
        (disk["limited_by_free_space"] == true).then_some(())
    };
    eventually("the report of the small disk", has_reported).await;
    let queue = queue(&cluster).await;
    let jobs = fill(&queue, 0).await;
    assert!(jobs * BODY_BYTES > DISK_BYTES / 4, "{jobs}");
    assert_a_lock_is_granted(&cluster).await;

    // Another program uses more than half of the reserve.
    let disk = small_disk(&cluster, 2);
    let ballast = File::create(disk.join("ballast")).unwrap();
    let why = eventually("the rejection of a tiny job", || async {
        let stats = rustix::fs::statvfs(&disk).unwrap();
        let excess = (stats.f_bavail * stats.f_frsize).saturating_sub(DISK_BYTES / 10);
        (&ballast).write_all(&vec![0; excess as usize]).unwrap();
        rejection(&cluster, "small", "tiny".to_owned()).await
    })
    .await;
    assert!(why.contains("the disk of a member is nearly full"), "{why}");
    assert_eq!(cluster.metric(0, "conclave_queue_disk_short").await, 1);
    // Far more than is free, so the rejected ones must not reach the log. A few may succeed, since
    // compacting the log frees space.
    for _ in 0..30 {
        rejection(&cluster, "flood", "x".repeat(MIB as usize)).await;
    }
    assert_a_lock_is_granted(&cluster).await;

    // Draining alone makes room again.
    drain(&cluster, 0..jobs).await;
    eventually("room for a job", || async {
        rejection(&cluster, "q", body(0))
            .await
            .is_none()
            .then_some(())
    })
    .await;
    for node in 0..3 {
        assert!(cluster.is_running(node), "{}", cluster.log(node));
        ready(cluster.ports(node).0).await;
    }
}
