//! Tests how the Rust client looks up a job of one queue, and searches the finished ones.

use std::time::Duration;

use conclave_client::{JobInfo, JobOutcome, JobSearch, JobStatus, NewJob};
use conclave_harness::Cluster;
use conclave_testkit::soon;

use crate::support::{
    client::{LONG, named, reason},
    users::{add_users, login},
};

fn kept(body: impl Into<String>) -> NewJob {
    NewJob::new(body.into()).keep_result(LONG)
}

async fn matches(mut search: JobSearch) -> Vec<JobInfo> {
    let mut all = Vec::new();
    while let Some(jobs) = search.step().await.unwrap() {
        all.extend(jobs);
    }
    all
}

async fn numbers(search: JobSearch) -> Vec<u64> {
    matches(search).await.iter().map(|it| it.number).collect()
}

#[tokio::test]
async fn a_job_is_followed_from_its_put_to_its_result() {
    let cluster = Cluster::ready("status-follow", 1).await;
    let client = cluster.client();
    let queue = client.session(named("worker-1")).await.unwrap().queue("q");
    let put = queue.put(kept("x".repeat(5_000)).group("acme").key("k"));
    let job = client.queue("q").job(put.await.unwrap().number);
    let ready = job.status().await.unwrap().unwrap();
    assert_eq!((ready.status(), ready.started_ms), (JobStatus::Ready, 0));

    let claim = soon(queue.take()).await.unwrap().remove(0);
    let running = job.status().await.unwrap().unwrap();
    assert_eq!(running.status(), JobStatus::Claimed);
    assert_eq!((&running.worker[..], running.finished_ms), ("worker-1", 0));
    let (result, acked) = soon(async { tokio::join!(job.result(), claim.ack_with("42")) }).await;
    acked.unwrap();
    assert_eq!(result.unwrap(), JobOutcome::Done("42".into()));
    assert!(!job.cancel().await.unwrap());

    let done = job.status().await.unwrap().unwrap();
    assert_eq!(done.status(), JobStatus::Done);
    assert!([1, done.enqueued_ms, done.started_ms, done.finished_ms].is_sorted());
    for info in [ready, done] {
        let job = info.job.unwrap();
        assert_eq!((&job.group[..], &job.key[..]), ("acme", "k"));
        assert_eq!((job.body.len(), info.body_bytes), (100, 5_000));
    }
}

#[tokio::test]
async fn a_job_is_cancelled_once_and_is_then_gone_unless_it_is_kept() {
    let cluster = Cluster::ready("status-cancel", 1).await;
    let queue = cluster.client().queue("q");
    for (job, outcome) in [
        (kept("x"), JobOutcome::Cancelled),
        (NewJob::new("x"), JobOutcome::NotFound),
    ] {
        let job = queue.job(queue.put(job).await.unwrap().number);
        assert!(job.cancel().await.unwrap());
        assert!(!job.cancel().await.unwrap());
        let is_shown = job.status().await.unwrap().is_some_and(|it| it.cancelled);
        assert_eq!(is_shown, outcome == JobOutcome::Cancelled);
        assert_eq!(soon(job.result()).await.unwrap(), outcome);
    }
}

#[tokio::test]
async fn a_foreign_number_looks_like_a_job_that_is_gone() {
    let cluster = Cluster::ready("status-foreign", 1).await;
    add_users(&cluster).await;
    let root = login(&cluster, "root");
    let billing = root.queue("billing");
    let done = billing.put(kept("paid")).await.unwrap().number;
    let claim = soon(billing.take()).await.unwrap().remove(0);
    claim.ack_with("secret").await.unwrap();
    let waiting = billing.put("unpaid").await.unwrap().number;

    let ann = login(&cluster, "ann");
    for queue in [root.queue("mail"), ann.queue("mail"), ann.queue("billing")] {
        for job in [done, waiting, 0, u64::MAX].map(|number| queue.job(number)) {
            assert_eq!(job.status().await.unwrap(), None);
            assert_eq!(soon(job.result()).await.unwrap(), JobOutcome::NotFound);
            assert!(!job.cancel().await.unwrap());
        }
    }
    let spared = billing.job(waiting).status().await.unwrap().unwrap();
    assert_eq!(spared.status(), JobStatus::Ready);
}

#[tokio::test]
async fn finished_jobs_are_found_in_several_steps_the_last_one_first() {
    let cluster = Cluster::ready("status-search", 1).await;
    let client = cluster.client();
    let queue = client.queue("q");
    let queues = client.queues();
    for _ in 0..3 {
        queue.put_all(vec![kept("bulk"); 900]).await.unwrap();
        let claims = queue.take().max(900).await.unwrap();
        queue.ack_all(claims).await.unwrap();
    }
    let mut acme = Vec::new();
    for key in ["a", "b"] {
        let job = kept(format!("export {key}")).group("acme").key(key);
        acme.insert(0, queue.put(job).await.unwrap().number);
        // So that no two finish in the same millisecond.
        tokio::time::sleep(Duration::from_millis(5)).await;
        queues.cancel(&acme[..1]).await.unwrap();
    }
    let unfinished = queue.put(kept("export").group("acme")).await.unwrap();

    let finished = || queues.find("q").finished();
    let mut all = numbers(finished()).await;
    assert_eq!(all[..2], acme);
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(1..unfinished.number));
    assert_eq!(numbers(finished().group("acme")).await, acme);
    assert_eq!(numbers(finished().key("a")).await, acme[1..]);
    assert_eq!(
        numbers(finished().body_contains("EXPORT B")).await,
        acme[..1]
    );

    let rejected = [
        reason(finished().error_contains("x").step().await),
        reason(finished().group("acme").cancel().await),
        reason(finished().group("acme").redrive().await),
    ];
    assert_eq!(rejected, ["INVALID_ARGUMENT"; 3]);
    let left = numbers(queues.find("q").group("acme")).await;
    assert_eq!(left, [unfinished.number]);
}
