//! A learner whose disk another program fills.

use std::fs;

use conclave_harness::Cluster;
use conclave_proto::v1::{NewJob, PutJobsRequest};
use conclave_testkit::{eventually, http_get};

use super::{
    QUOTA, body, disk_status,
    full_disks::{found_on_disks, leave_free, small_disk},
    space::{MIB, rejection},
    stub,
};
use crate::support::{cli::ok, disks::on_small_disk, members::make_leader};

const LEARNER: usize = 2;

/// Starts two voters and a learner. The reserve of n1 and of the learner is 64 MiB.
async fn start() -> Option<Cluster> {
    let mut cluster = found_on_disks(2, &[None, Some(256), Some(256)], &[QUOTA])?;
    make_leader(&cluster, 0).await;
    cluster.extend();
    cluster.install(LEARNER, &on_small_disk());
    let (port, peer_port) = cluster.ports(LEARNER);
    let add = format!("member add n2 --learner --peer-urls http://127.0.0.1:{peer_port}");
    let is_added = async || (cluster.run(add.split(' ')).await.code == 0).then_some(());
    eventually("a new member", is_added).await;
    cluster.spawn_with(LEARNER, &["--initial-cluster-state=existing"]);
    let is_ready = async || http_get(port, "/readyz?exclude=non_learner");
    eventually("the learner", is_ready).await;
    Some(cluster)
}

/// Fills the learner's disk, and waits until it shows that in the metric of its alert.
async fn fill_learner(cluster: &Cluster, free_mib: u64) {
    leave_free(cluster, LEARNER, free_mib * MIB);
    eventually("a measurement", async || {
        let free = cluster.metric(LEARNER, "conclave_disk_free_bytes").await;
        (free <= free_mib * MIB).then_some(())
    })
    .await;
}

/// Enqueues a job of 50 KB through this member.
async fn put_through(cluster: &Cluster, node: usize) {
    let request = PutJobsRequest {
        jobs: vec![NewJob {
            queue: "q".to_owned(),
            body: body(0).into(),
            ..NewJob::default()
        }],
        ..PutJobsRequest::default()
    };
    stub(cluster, node).put(request).await.unwrap();
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_full_learner_stops_no_job_under_any_leader_until_it_is_promoted() {
    let Some(cluster) = start().await else {
        return;
    };
    fill_learner(&cluster, 20).await;
    for leader in [0, 1] {
        make_leader(&cluster, leader).await;
        for node in 0..3 {
            put_through(&cluster, node).await;
            assert_eq!(disk_status(&cluster, node).await["is_short"], false);
        }
    }

    ok(&cluster, "member promote n2").await;
    eventually("a rejection", async || {
        let why = rejection(&cluster, "q", body(0)).await?;
        why.find("the disk of n2 is nearly full")
    })
    .await;
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_learner_that_cannot_store_bodies_passes_jobs_on_and_reports_only_full_voters() {
    let Some(cluster) = start().await else {
        return;
    };
    fill_learner(&cluster, 0).await;
    // A voter would hold back jobs from 12 MiB on. At 16 MiB, any member stops applying.
    for _ in 0..280 {
        put_through(&cluster, LEARNER).await;
    }
    let packs = fs::read_dir(small_disk(&cluster, LEARNER).join("payloads")).unwrap();
    let packs = packs.flat_map(|it| it?.metadata());
    assert!(packs.map(|it| it.len()).sum::<u64>() < MIB);

    leave_free(&cluster, 1, 40 * MIB);
    let line = format!(
        "status -o json --endpoints {}",
        cluster.endpoints()[LEARNER]
    );
    let notice = eventually("a notice", async || {
        let mut status = cluster.run(line.split(' ')).await.json();
        Some(status["servers"][0]["space_notices"].get_mut(0)?.take())
    })
    .await;
    assert_eq!(notice["members"], serde_json::json!(["n1"]));
    // The learner cannot stand in for it.
    assert!(
        !notice["remedy"].to_string().contains("or stop"),
        "{notice}"
    );
}
