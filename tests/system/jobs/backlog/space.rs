//! The limits on the disk space of job bodies, and its return.

use conclave_client::{Error, Queue};
use conclave_harness::Cluster;
use conclave_proto::v1::{NewJob, PutJobsRequest};
use conclave_testkit::{eventually, ready};
use tonic::Code;

use super::{
    BODY_BYTES, QUOTA, body, disk_status, drain, job, pack_bytes, packs, put, queue, stub, take,
    work,
};
use crate::support::queues::ok;

pub(super) const MIB: u64 = 1 << 20;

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
pub(super) async fn fill(queue: &Queue, mut next: u64) -> u64 {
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
pub(super) async fn rejection(cluster: &Cluster, queue: &str, body: String) -> Option<String> {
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

pub(super) async fn assert_a_lock_is_granted(cluster: &Cluster) {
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
