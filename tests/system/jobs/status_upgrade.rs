//! Tests the status and progress of jobs in a cluster that does not run apply version 10.

use std::time::Duration;

use conclave_client::{JobOutcome, JobStatus, NewJob};
use conclave_harness::{Cluster, Directory, releases::released};
use conclave_testkit::soon;

use crate::support::{
    client::{LONG, reason},
    queues::{ok, queue},
};

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn a_server_of_0_1_6_fails_only_the_calls_that_need_a_newer_one() {
    let directory = Directory::new("status-old");
    let cluster = Cluster::start_programs(directory, &[&released("0.1.6")], Box::new(|_, _| ()));
    cluster.leader().await;
    let client = cluster.client();
    let jobs = client.queue("q");
    let put = jobs.put(NewJob::new("x".repeat(500)).keep_result(LONG));
    let job = jobs.job(put.await.unwrap().number);
    let claim = soon(jobs.take()).await.unwrap().remove(0);
    claim.set_progress("1").unwrap();
    assert_eq!(claim.progress().as_deref(), Some("1"));
    let line = format!("progress {} {} 2", claim.number(), claim.token());
    let warned = queue(&cluster, &line).await;
    assert_eq!(warned.code, 0, "{warned:?}");
    assert!(warned.stderr.contains("was not saved"), "{warned:?}");
    claim.nack_for("again", Duration::ZERO).await.unwrap();

    let queues = client.queues();
    let numbers = [job.number()];
    let cleared = queues.reschedule_and_clear_progress(&numbers, LONG, false);
    assert_eq!(reason(cleared.await), "UPGRADE_UNFINISHED");
    let found = queues.find("q").finished().step().await;
    assert_eq!(reason(found), "UPGRADE_UNFINISHED");
    let cancelled = queues.find("q").body("x").finished().cancel().await;
    assert_eq!(reason(cancelled), "INVALID_ARGUMENT");
    assert!(
        !client
            .queue("other")
            .job(job.number())
            .cancel()
            .await
            .unwrap()
    );

    let claim = soon(jobs.take()).await.unwrap().remove(0);
    assert_eq!((claim.attempt(), claim.progress()), (2, None));
    let status = job.status().await.unwrap().unwrap();
    assert_eq!(status.status(), JobStatus::Claimed);
    assert_eq!(status.job.unwrap().body.len(), 100);
    claim.ack_with("42").await.unwrap();
    let outcome = soon(job.result()).await.unwrap();
    assert_eq!(outcome, JobOutcome::Done("42".into()));

    let number = ok(&cluster, "put q y").await.parse().unwrap();
    assert!(jobs.job(number).cancel().await.unwrap());
}
