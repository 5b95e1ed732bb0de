//! Keys and all kinds of jobs fill small disks of different sizes, or the quota, at the same time.

use std::{fs::File, io::Read as _, time::Duration};

use conclave_client::Put;
use conclave_harness::Cluster;
use conclave_proto::etcd::etcdserverpb::{PutRequest, kv_client::KvClient};
use conclave_proto::v1::{
    FinishJobsRequest, JobClaim, JobNack, JobResult, NewJob, PutJobsRequest, TakeJobsRequest,
    TakenJob,
};
use conclave_testkit::{eventually, ready};
use futures_util::future::join_all;
use tokio::time;
use tonic::{Code, Status};

use super::{
    channel,
    full_disks::start_on_disks,
    space::{assert_a_lock_is_granted, rejection},
    stub,
};
use crate::support::queues::ok;

const STYLES: [&str; 7] = [
    "results", "errors", "replaced", "kept", "batches", "pipeline", "cycle",
];
const BYTES: usize = 30_000;
const KEPT_MS: u64 = 600_000;

/// Bytes that no checkpoint can compress. The first is the job's stage.
pub(super) fn noise(stage: u8, bytes: usize) -> Vec<u8> {
    let mut noise = vec![stage; bytes];
    File::open("/dev/urandom")
        .unwrap()
        .read_exact(&mut noise[1..])
        .unwrap();
    noise
}

fn job(style: &str, stage: u8) -> NewJob {
    NewJob {
        queue: [style, ["", "-next"][usize::from(stage % 2)]].concat(),
        body: noise(stage, BYTES + usize::from(stage)).into(),
        ..NewJob::default()
    }
}

fn first_job(style: &str, at: usize) -> NewJob {
    let mut job = job(style, 0);
    match style {
        "results" => job.result_kept_ms = 10_000,
        "replaced" => (job.key, job.replace) = ((at / 2).to_string(), true),
        "kept" => (job.key, job.key_kept_ms) = (at.to_string(), KEPT_MS),
        "batches" => job.batch = at.to_string(),
        _ => {}
    }
    job
}

fn report(style: &str, claim: JobClaim, stage: u8) -> FinishJobsRequest {
    let mut report = FinishJobsRequest::default();
    match style {
        "results" => report.results.push(JobResult {
            claim: Some(claim),
            result: noise(0, 2 * BYTES).into(),
            dropped: false,
        }),
        "errors" => report.nacks.push(JobNack {
            claim: Some(claim),
            error: "e".repeat(1_000),
            dead: true,
            delay_ms: None,
        }),
        _ => report.acks.push(claim),
    }
    if let ("pipeline", 0) | ("cycle", 0 | 1) = (style, stage) {
        report.jobs.push(job(style, stage + 1));
    }
    report
}

fn has_space<T>(result: Result<T, Status>) -> bool {
    let is_lacking = |it: &Status| assert_eq!(it.code(), Code::ResourceExhausted, "{it}");
    result.inspect_err(is_lacking).is_ok()
}

/// Works on a few jobs of each stage, and returns whether there were any.
async fn work(cluster: &Cluster, style: &str) -> bool {
    let (mut stub, mut has_jobs) = (stub(cluster, style.len() % 3), false);
    for queue in [style.to_owned(), format!("{style}-next")] {
        let take = TakeJobsRequest {
            queue,
            max: 4,
            wait_ms: Some(0),
            timeout_ms: KEPT_MS,
            ..TakeJobsRequest::default()
        };
        for TakenJob {
            number, token, job, ..
        } in stub.take(take).await.unwrap().into_inner().jobs
        {
            has_jobs = true;
            let claim = JobClaim { number, token };
            if !has_space(
                stub.finish(report(style, claim, job.unwrap().body[0]))
                    .await,
            ) {
                let mut release = FinishJobsRequest::default();
                release.releases.push(claim);
                stub.finish(release).await.unwrap();
            }
        }
    }
    has_jobs
}

/// Goes on for a while after the first rejection, as a producer that retries would.
async fn fill_queue(cluster: &Cluster, style: &str) {
    let (mut stub, mut rejections) = (stub(cluster, style.len() % 3), 0);
    for from in (0..5_000).step_by(10) {
        let put = PutJobsRequest {
            jobs: (from..from + 10).map(|at| first_job(style, at)).collect(),
            ..PutJobsRequest::default()
        };
        rejections += u32::from(!has_space(stub.put(put).await));
        work(cluster, style).await;
        if rejections == 15 {
            return;
        }
    }
    panic!("{style} has no limit");
}

async fn fill_keys(cluster: &Cluster) {
    let kv = cluster.client().kv();
    for _ in 0..5_000 {
        match kv
            .put(Put::new(
                format!("keys/{:?}", noise(0, 9)),
                noise(0, 2 * BYTES),
            ))
            .await
        {
            Err(error) if error.to_string().contains("space") => return,
            put => drop(put.unwrap()),
        }
    }
    panic!("keys have no limit");
}

async fn fill_and_recover(flags: &'static [&'static str], raises_alarm: bool) {
    let Some(mut cluster) = start_on_disks(&[Some(400), Some(240), Some(160)], flags) else {
        return;
    };
    cluster.leader().await;
    let queues = join_all(STYLES.map(|it| fill_queue(&cluster, it)));
    tokio::join!(queues, fill_keys(&cluster));
    let metric =
        ["conclave_disk_rejects_keys", "conclave_alarm_nospace"][usize::from(raises_alarm)];
    for style in STYLES.iter().filter(|it| **it != "cycle") {
        while work(&cluster, style).await {}
        ok(&cluster, &format!("purge {style}")).await;
    }
    eventually(metric, || async {
        fill_keys(&cluster).await;
        work(&cluster, "cycle").await;
        (cluster.metric(0, metric).await == 1).then_some(())
    })
    .await;
    assert_a_lock_is_granted(&cluster).await;
    for line in [&["elect", "leader", "me", "--", "true"][..], &["tso"]] {
        let ended = cluster.run(line).await;
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    let alarm = cluster.metric(0, "conclave_alarm_nospace").await;
    assert_eq!(alarm == 1, raises_alarm);
    assert!(raises_alarm || cluster.log(0).contains(r#"members="n2""#));

    assert_eq!(
        cluster.run(["kv", "del", "--prefix", "keys/"]).await.code,
        0
    );
    eventually("room for everything", || async {
        cluster.run(["disarm"]).await;
        cluster
            .client()
            .kv()
            .put(Put::new("again", ""))
            .await
            .ok()?;
        rejection(&cluster, "again", "x".repeat(BYTES))
            .await
            .is_none()
            .then_some(())
    })
    .await;
    let has_drained = async || (!work(&cluster, "cycle").await).then_some(());
    eventually("the end of the cycle", has_drained).await;
    for node in 0..3 {
        assert!(cluster.is_running(node), "{}", cluster.log(node));
        ready(cluster.ports(node).0).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn everything_resumes_after_it_has_filled_the_disks() {
    fill_and_recover(&[], false).await;
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn everything_resumes_after_it_has_filled_the_quota() {
    fill_and_recover(&["--quota-backend-bytes=8388608"], true).await;
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn writers_that_ignore_every_rejection_end_no_member() {
    let Some(mut cluster) = start_on_disks(&[Some(200); 3], &[]) else {
        return;
    };
    cluster.leader().await;
    let write = async |node| {
        let (mut kv, mut rejections) = (KvClient::new(channel(&cluster, node)), 0);
        while rejections < 25 {
            let put = PutRequest {
                key: noise(1, 9).into(),
                value: noise(0, 1_000_000).into(),
                ..PutRequest::default()
            };
            if kv.put(put).await.is_err() {
                rejections += 1;
                time::sleep(Duration::from_millis(500)).await;
            }
        }
    };
    join_all([0, 0, 1, 1, 2, 2].map(write)).await;
    assert_a_lock_is_granted(&cluster).await;
    assert!((0..3).all(|node| cluster.is_running(node)));
}
