//! Packs that hang or cannot be read for a while.

use std::fs;

use conclave_client::JobStatus;
use conclave_harness::{Cluster, FAILOVER_TTL};
use conclave_proto::v1::{NewJob, PutJobsRequest, TakeJobsRequest};
use conclave_testkit::{eventually, http_get, ready};

use super::{FLAGS, QUOTA, body, checkpoint, disk_status, drain, packs, put, queue, stub};
use crate::support::{disks::Shimmed, queues::ok};

const PACKS: &str = "/payloads/pack-";

/// Tries to enqueue a megabyte through a member.
async fn put_at(cluster: &Cluster, node: usize) {
    let job = |index| NewJob {
        queue: "q".to_owned(),
        body: body(index).into(),
        ..NewJob::default()
    };
    let request = PutJobsRequest {
        jobs: (0..20).map(job).collect(),
        ..PutJobsRequest::default()
    };
    drop(stub(cluster, node).put(request).await);
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_leader_whose_packs_hang_hands_over_and_costs_no_lock() {
    let Some(shimmed) = Shimmed::start_on("packs-hang", ("hold", PACKS), 3, &[QUOTA]) else {
        return;
    };
    let (cluster, client) = (&shimmed.cluster, shimmed.cluster.client());
    let session = cluster.session(&client, FAILOVER_TTL).await;
    let held = session.lock("held").await.unwrap();
    let sick = cluster.leader().await;
    shimmed.disturb(sick);

    // The leader holds back new jobs at first. Only its successor lets them fill its memory.
    eventually("a stall", || async {
        put_at(cluster, (sick + 1) % 3).await;
        (cluster.metric(sick, "conclave_stalled").await == 1).then_some(())
    })
    .await;
    let others = [(sick + 1) % 3, (sick + 2) % 3];
    assert_ne!(cluster.leader_of(&others).await, sick);
    let log = cluster.log(sick);
    for text in ["has stalled", "job bodies are not being written"] {
        assert!(log.contains(text), "{log}");
    }
    let report = http_get(cluster.ports(sick).0, "/readyz");
    assert!(report.is_none_or(|it| it != "ok\n"));
    assert!(client.check("held", held.token()).await.unwrap());
    let _other = session.lock("meanwhile").await.unwrap();

    shimmed.restore(sick);
    ready(cluster.ports(sick).0).await;
    assert_eq!(cluster.metric(sick, "conclave_stalled").await, 0);
}

/// Members with ten jobs in their packs that may run only once. `None` without a C compiler.
async fn with_jobs(name: &str, fault: &'static str, size: usize) -> Option<(Shimmed, Vec<u64>)> {
    let shimmed = Shimmed::start_on(name, (fault, PACKS), size, FLAGS)?;
    let queue = queue(&shimmed.cluster).await;
    ok(&shimmed.cluster, "create q --attempts 1").await;
    let numbers = put(&queue, 0..10).await;
    checkpoint(&shimmed.cluster, 0..size).await;
    Some((shimmed, numbers))
}

/// Asks the first member for all jobs, and returns how many it delivers.
async fn take_all(cluster: &Cluster) -> usize {
    let request = TakeJobsRequest {
        queue: "q".to_owned(),
        max: 10,
        timeout_ms: 16_000,
        ..TakeJobsRequest::default()
    };
    let taken = stub(cluster, 0).take(request).await.unwrap();
    taken.into_inner().jobs.len()
}

async fn take_in_vain(cluster: &Cluster, last: u64) {
    assert_eq!(take_all(cluster).await, 0);
    let job = eventually("the end of the claim", || async {
        let job = cluster.client().queues().job(last).await.unwrap();
        job.filter(|it| it.status() != JobStatus::Claimed)
    })
    .await;
    assert_ne!(job.status(), JobStatus::Dead, "{}", job.error);
}

/// Waits until all snoozes have ended, and the bodies are readable or not. A take that came earlier
/// could get only some of the jobs, and snoozing those would change the order.
async fn until_ready(cluster: &Cluster, numbers: &[u64], are_readable: bool) {
    let queues = cluster.client().queues();
    for number in numbers {
        eventually("a job that is ready", || async {
            let job = queues.job(*number).await.unwrap();
            job.filter(|it| it.status() == JobStatus::Ready && it.error.is_empty() == are_readable)
        })
        .await;
    }
}

#[tokio::test]
async fn read_errors_cost_no_attempt_even_across_a_restart() {
    let Some((mut shimmed, numbers)) = with_jobs("packs-unreadable", "unreadable", 1).await else {
        return;
    };
    shimmed.disturb(0);
    take_in_vain(&shimmed.cluster, numbers[9]).await;
    assert_eq!(disk_status(&shimmed.cluster, 0).await["missing_bodies"], 10);
    let queues = shimmed.cluster.client().queues();
    let error = queues.job(numbers[0]).await.unwrap().unwrap().error;
    assert!(error.contains("cannot be read"), "{error}");

    shimmed.cluster.kill(0);
    shimmed.cluster.spawn(0);
    ready(shimmed.cluster.ports(0).0).await;
    until_ready(&shimmed.cluster, &numbers, false).await;
    take_in_vain(&shimmed.cluster, numbers[9]).await;
    shimmed.restore(0);
    until_ready(&shimmed.cluster, &numbers, true).await;
    drain(&shimmed.cluster, 0..10).await;
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_hung_read_costs_no_attempt() {
    let Some((shimmed, numbers)) = with_jobs("packs-stuck", "stuck", 1).await else {
        return;
    };
    let cluster = &shimmed.cluster;
    shimmed.disturb(0);
    assert_eq!(take_all(cluster).await, 0);
    let failures = cluster.metric(0, "conclave_disk_read_failures_total").await;
    assert_eq!(failures, 1);
    assert!(cluster.log(0).contains("a read of job bodies hangs"));
    // Showing a job reads its body too.
    shimmed.restore(0);
    until_ready(cluster, &numbers, true).await;
    drain(cluster, 0..10).await;
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn another_member_supplies_the_bodies_while_a_read_hangs() {
    let Some((shimmed, _)) = with_jobs("packs-stuck-peer", "stuck", 2).await else {
        return;
    };
    shimmed.disturb(0);
    let cluster = &shimmed.cluster;
    assert_eq!(take_all(cluster).await, 10);
    let line = format!("snapshot save saved --endpoints {}", cluster.endpoints()[0]);
    let saved = cluster.own_directory().run(&line).await;
    assert_eq!(saved.code, 0, "{saved:?}");
    assert!(!cluster.log(0).contains("lacks job bodies"));
    let is_logged = async || cluster.log(0).find("a read of job bodies hangs");
    eventually("a warning", is_logged).await;
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_lost_body_costs_no_attempt_while_another_member_may_still_have_it() {
    let Some((shimmed, numbers)) = with_jobs("packs-peer", "unreadable", 2).await else {
        return;
    };
    shimmed.disturb(1);
    for pack in packs(&shimmed.cluster, 0) {
        fs::remove_file(pack).unwrap();
    }
    take_in_vain(&shimmed.cluster, numbers[9]).await;
    shimmed.restore(1);
    until_ready(&shimmed.cluster, &numbers, true).await;
    drain(&shimmed.cluster, 0..10).await;
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_snapshot_waits_for_bodies_that_are_unreadable_for_a_moment() {
    let Some((shimmed, _)) = with_jobs("packs-snapshot", "unreadable", 1).await else {
        return;
    };
    let cluster = &shimmed.cluster;
    shimmed.disturb(0);
    let line = format!("snapshot save saved --endpoints {}", cluster.endpoints()[0]);
    let saving = cluster.own_directory().begin(&line);
    let has_failed = async || cluster.log(0).find("corrupt or unreadable");
    eventually("a failed read", has_failed).await;
    shimmed.restore(0);
    let saved = saving.ended().await;
    assert_eq!(saved.code, 0, "{saved:?}");
    assert!(!cluster.log(0).contains("lacks job bodies"));
}
