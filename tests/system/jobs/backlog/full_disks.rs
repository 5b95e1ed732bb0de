//! Members whose disks another program fills.

use std::{
    cell::Cell,
    fs::{self, File},
    io::Write as _,
    path::PathBuf,
    process::Command,
};

use conclave_client::Put;
use conclave_harness::{Cluster, Directory, Process};
use conclave_proto::{
    etcd::etcdserverpb::{DefragmentRequest, maintenance_client::MaintenanceClient},
    v1::{FinishJobsRequest, JobClaim, JobProgress, JobResult},
};
use conclave_testkit::{eventually, ready};
use futures_util::future::join_all;
use rustix::process::Signal;

use super::{
    BODY_BYTES, FLAGS, body, channel, checkpoint, disk_status, drain, log_until,
    mix::noise,
    put, queue,
    space::{MIB, assert_a_lock_is_granted, fill, rejection},
    stub, work,
};
use crate::support::{disks::on_small_disk, members::make_leader};

/// A member keeps a quarter of such a disk free.
const DISK_BYTES: u64 = 128 * MIB;

/// Starts members of which the last has such a disk.
fn start_with_a_small_disk(size: usize) -> Option<Cluster> {
    let mut mib = vec![None; size - 1];
    mib.push(Some(DISK_BYTES / MIB));
    start_on_disks(&mib, FLAGS)
}

/// Starts members with disks of these sizes. `None` if this user cannot mount one.
pub(super) fn start_on_disks(mib: &[Option<u64>], flags: &'static [&str]) -> Option<Cluster> {
    found_on_disks(mib.len(), mib, flags)
}

/// Like [`start_on_disks`], but the members after the `founders` are left to be added.
pub(super) fn found_on_disks(
    founders: usize,
    mib: &[Option<u64>],
    flags: &'static [&str],
) -> Option<Cluster> {
    let directory = Directory::new("backlog-disk");
    let (program, path) = (env!("CARGO_BIN_EXE_conclave"), directory.path().to_owned());
    let wrapper = on_small_disk();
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
    let programs = Vec::from_iter(
        mib[..founders]
            .iter()
            .map(|it| it.map_or(program.as_ref(), |_| &*wrapper)),
    );
    let mib = mib.to_vec();
    let environment = move |node: usize, command: &mut Command| {
        command
            .args(flags)
            .env("DISK_PATH", path.join(format!("n{node}.conclave")))
            .env("DISK_BYTES", (mib[node].unwrap_or(0) * MIB).to_string())
            .env("DISK_PROGRAM", program);
    };
    Some(Cluster::start_programs(
        directory,
        &programs,
        Box::new(environment),
    ))
}

/// The path at which other processes find a member's small disk.
pub(super) fn small_disk(cluster: &Cluster, node: usize) -> PathBuf {
    let (pid, path) = (cluster.pid(node), cluster.data_dir(node));
    format!("/proc/{pid}/root{}", path.display()).into()
}

/// Lets another program take all but this much of a member's small disk.
pub(super) fn leave_free(cluster: &Cluster, node: usize, bytes: u64) {
    let disk = small_disk(cluster, node);
    let stats = rustix::fs::statvfs(&disk).unwrap();
    let excess = (stats.f_bavail * stats.f_frsize).saturating_sub(bytes);
    let ballast = File::options()
        .create(true)
        .append(true)
        .open(disk.join("ballast"));
    // The member may have taken some meanwhile.
    ballast.unwrap().write_all(&vec![0; excess as usize]).ok();
}

/// Logs results of 64 KB for stale claims. Unlike new work, reports pass on a full disk.
async fn report_in_vain(cluster: &Cluster, count: u64) {
    let stale = |number| large_result(JobClaim { number, token: 1 });
    let report = FinishJobsRequest {
        results: (1..=count).map(stale).collect(),
        ..FinishJobsRequest::default()
    };
    stub(cluster, 0).finish(report).await.unwrap();
}

fn large_result(claim: JobClaim) -> JobResult {
    JobResult {
        claim: Some(claim),
        result: vec![0; 64_000].into(),
        dropped: false,
    }
}

async fn await_metric(cluster: &Cluster, name: &str, expected: u64) {
    let is_reached = async || (cluster.metric(0, name).await == expected).then_some(());
    eventually(name, is_reached).await;
}

#[tokio::test]
#[ignore = ".ci/run space"]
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
        report_in_vain(&cluster, 8).await;
    }
    await_metric(&cluster, "conclave_disk_writes_postponed", 1).await;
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
    await_metric(&cluster, "conclave_disk_writes_postponed", 0).await;
    checkpoint(&cluster, [0]).await;
    drain(&cluster, 5..10).await;
    assert!(cluster.is_running(0));
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn progress_does_not_use_up_the_log_on_a_full_disk() {
    let Some(cluster) = start_with_a_small_disk(1) else {
        return;
    };
    let queue = queue(&cluster).await;
    queue.put("x").await.unwrap();
    let claim = queue.take().await.unwrap().remove(0);
    let (number, token) = (claim.number(), claim.token());
    let update = JobProgress {
        claim: Some(JobClaim { number, token }),
        value: "1".repeat(1_000),
    };
    let dropped = async || {
        let report = FinishJobsRequest {
            progress: vec![update.clone(); 1_000],
            ..FinishJobsRequest::default()
        };
        let response = stub(&cluster, 0).finish(report).await.unwrap();
        response.into_inner().progress_dropped.len()
    };
    assert_eq!(dropped().await, 0);

    eventually("dropped values", || async {
        leave_free(&cluster, 0, 0);
        (dropped().await == 1_000).then_some(())
    })
    .await;
    // If they were logged, these would be more than the log has allocated.
    for _ in 0..100 {
        assert_eq!(dropped().await, 1_000);
    }
    assert_a_lock_is_granted(&cluster).await;
    claim.ack().await.unwrap();
}

#[tokio::test]
#[ignore = ".ci/run space"]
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
    let why = eventually("the rejection of a tiny job", || async {
        leave_free(&cluster, 2, DISK_BYTES / 10);
        rejection(&cluster, "small", "tiny".to_owned()).await
    })
    .await;
    assert!(why.contains("the disk of n2 is nearly full"), "{why}");
    assert_eq!(cluster.metric(0, "conclave_queue_disk_short").await, 1);
    // If their bodies were logged, these would be more than the log has allocated and is free.
    for _ in 0..50 {
        rejection(&cluster, "flood", "x".repeat(MIB as usize)).await;
    }
    cluster
        .client()
        .kv()
        .put(Put::new("key", "value"))
        .await
        .unwrap();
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

#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_member_goes_on_without_inodes() {
    let Some(cluster) = start_with_a_small_disk(1) else {
        return;
    };
    put(&queue(&cluster).await, 0..10).await;
    let files = small_disk(&cluster, 0).join("files");
    fs::create_dir(&files).unwrap();
    assert!((0..10_000).any(|at| File::create(files.join(at.to_string())).is_err()));
    await_metric(&cluster, "conclave_disk_rejects_keys", 1).await;
    let why = rejection(&cluster, "q", body(0)).await.unwrap();
    assert!(
        why.contains("n0 refuses writes") && why.contains("inodes"),
        "{why}"
    );
    // The second would need another file for the log.
    for _ in 0..3 {
        let mut maintenance = MaintenanceClient::new(channel(&cluster, 0));
        maintenance
            .defragment(DefragmentRequest {})
            .await
            .unwrap_err();
        assert_a_lock_is_granted(&cluster).await;
    }
    fs::remove_dir_all(files).unwrap();
    await_metric(&cluster, "conclave_disk_rejects_keys", 0).await;
    checkpoint(&cluster, [0]).await;
    drain(&cluster, 0..10).await;
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_low_count_of_inodes_rejects_nothing_while_writes_succeed() {
    let Some(cluster) = start_on_disks(&[Some(256)], &[]) else {
        return;
    };
    let (queue, disk) = (queue(&cluster).await, small_disk(&cluster, 0));
    for at in 60..rustix::fs::statvfs(&disk).unwrap().f_favail {
        File::create(disk.join(at.to_string())).unwrap();
    }
    let has_tried = async || fs::read_dir(disk.join("checkpoints")).unwrap().next();
    eventually("a checkpoint", has_tried).await.unwrap();
    put(&queue, 0..10).await;
    cluster
        .client()
        .kv()
        .put(Put::new("key", "value"))
        .await
        .unwrap();
    assert!(
        disk_status(&cluster, 0).await["free_bytes"]
            .as_u64()
            .unwrap()
            > 200 * MIB
    );
}

/// Unlike tmpfs, ext4 keeps what a failed allocation has got. Only root can mount it.
#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_start_on_a_nearly_full_ext4_leaves_its_free_space() {
    const MOUNT: &str = "rm -f image; truncate -s 14M image; mkfs.ext4 -qF -m 0 image; mkdir -p disk; mount -o loop image disk";
    let directory = Directory::new("full-ext4");
    let in_namespace = |script: &str| {
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "sh", "-ec", script, "-"])
            .current_dir(directory.path());
        command
    };
    if !in_namespace(MOUNT).status().unwrap().success() {
        return conclave_testkit::skip("root, mkfs.ext4 and a loop device");
    }
    let ports = conclave_testkit::free_ports(2);
    let [client, peer] = [0, 1].map(|it| format!("http://127.0.0.1:{}", ports[it]));
    let mut serve = in_namespace(&format!(
        "{MOUNT}; exec \"$1\" serve --data-dir disk/data --listen-client-urls {client} \
         --advertise-client-urls {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
    ));
    let _server = Process::start(directory.path(), serve.arg(env!("CARGO_BIN_EXE_conclave")));
    ready(ports[0]).await;
    let status = directory
        .run(&format!("status -o json --endpoints {client}"))
        .await
        .json();
    let free_bytes = status["servers"][0]["queue_disk"]["free_bytes"].as_u64();
    assert!(free_bytes.unwrap() > 8 * MIB, "{status}");
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_tight_disk_shrinks_its_log_only_once_a_checkpoint_fits() {
    let Some(cluster) = start_on_disks(&[Some(256)], &[]) else {
        return;
    };
    let kv = cluster.client().kv();
    for key in 0..20 {
        kv.put(Put::new(key.to_string(), vec![0; MIB as usize]))
            .await
            .unwrap();
    }
    leave_free(&cluster, 0, 10 * MIB);
    await_metric(&cluster, "conclave_disk_rejects_keys", 1).await;
    assert_a_lock_is_granted(&cluster).await;
    assert!(
        !cluster.log(0).contains("a checkpoint"),
        "{}",
        cluster.log(0)
    );
    let ballast = File::options()
        .write(true)
        .open(small_disk(&cluster, 0).join("ballast"))
        .unwrap();
    ballast
        .set_len(ballast.metadata().unwrap().len() - 50 * MIB)
        .unwrap();
    log_until(&cluster, 1, "a shorter log", || cluster.compacted(0) > 0).await;
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_member_gives_up_its_older_checkpoint_if_the_next_would_not_fit() {
    let Some(cluster) = start_on_disks(&[Some(400)], &[]) else {
        return;
    };
    let (kv, mut maintenance) = (
        cluster.client().kv(),
        MaintenanceClient::new(channel(&cluster, 0)),
    );
    for key in 1..=40 {
        kv.put(Put::new(key.to_string(), noise(0, MIB as usize)))
            .await
            .unwrap();
        if key % 20 == 0 {
            maintenance.defragment(DefragmentRequest {}).await.unwrap();
        }
    }
    // Without an entry after the checkpoint, it cannot write another while the disk fills. But it may
    // still be deleting log segments, so the disk is filled again until the member has reacted.
    let is_dropped = async || {
        cluster.signal(0, Signal::STOP);
        let warning = cluster.log(0).find("too full to keep an older checkpoint");
        if warning.is_none() {
            leave_free(&cluster, 0, 20 * MIB);
        }
        cluster.signal(0, Signal::CONT);
        warning
    };
    eventually("a warning", is_dropped).await;
    let checkpoints = small_disk(&cluster, 0).join("checkpoints");
    let has_one = async || (fs::read_dir(&checkpoints).unwrap().count() == 1).then_some(());
    eventually("one checkpoint", has_one).await;
    assert_a_lock_is_granted(&cluster).await;
    maintenance.defragment(DefragmentRequest {}).await.unwrap();
}

/// A tight disk slows the log as a thin link does.
#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_large_put_passes_the_results_of_many_workers_of_another_queue() {
    const WORKERS: usize = 400;
    let Some(cluster) = start_on_disks(&[Some(96)], FLAGS) else {
        return;
    };
    let (queue, reported) = (queue(&cluster).await, Cell::new(0));
    queue.put_all(["job"; WORKERS]).await.unwrap();
    let claims = queue.take().max(WORKERS as u32).await.unwrap();
    let reports = claims.iter().map(async |claim| {
        let (number, token) = (claim.number(), claim.token());
        let mut report = FinishJobsRequest::default();
        report
            .results
            .push(large_result(JobClaim { number, token }));
        drop(stub(&cluster, 0).finish(report).await);
        reported.update(|it| it + 1);
    });
    let put = async {
        eventually("reports", async || {
            (reported.get() >= WORKERS / 4).then_some(())
        })
        .await;
        assert_eq!(
            rejection(&cluster, "other", "x".repeat(300_000)).await,
            None
        );
        reported.get()
    };
    assert!(tokio::join!(join_all(reports), put).1 < WORKERS * 9 / 10);
}
