//! Tests how the Rust client saves the progress of jobs, and what a handler knows about its job.

use std::{convert::Infallible, future, sync::Arc, time::Duration};

use conclave_client::{Claim, Client, Error, Job, NewJob, Queue};
use conclave_harness::Cluster;
use conclave_testkit::{Link, Proxy, eventually, soon};
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, task::yield_now};

use super::merging::calls;
use crate::support::{
    client::{LONG, reason},
    queues::{jobs, ok},
};

/// Starts a cluster whose queue `q` retries at once.
async fn start(name: &str) -> (Cluster, Client, Queue) {
    let cluster = Cluster::ready(name, 1).await;
    ok(&cluster, "create q --backoff 1ms").await;
    let client = cluster.client();
    let queue = cluster.session(&client, LONG).await.queue("q");
    (cluster, client, queue)
}

async fn take(queue: &Queue) -> Claim {
    soon(queue.take()).await.unwrap().remove(0)
}

/// Waits until the cluster has saved this value.
async fn saved(client: &Client, number: u64, json: &str) {
    let job = client.queue("q").job(number);
    eventually(&format!("the progress {json}"), || async {
        (job.status().await.ok()??.progress == json).then_some(())
    })
    .await;
}

#[tokio::test]
async fn ten_thousand_updates_of_many_jobs_make_a_few_requests() {
    let (cluster, client, queue) = start("progress-merged").await;
    let mut claims = Vec::new();
    for _ in 0..2 {
        queue.put_all(["x"; 600]).await.unwrap();
        claims.extend(queue.take().max(600).await.unwrap());
    }
    assert_eq!(claims.len(), 1_200);
    // The largest values, so that a full request is as large as it can be.
    let value = |step: u32| format!("\"{step:01022}\"");
    for step in 0..10 {
        for claim in &claims {
            claim.set_progress(value(step)).unwrap();
        }
    }
    for claim in [&claims[0], &claims[999], &claims[1_199]] {
        saved(&client, claim.number(), &value(9)).await;
    }
    // A later change starts a new round, which has only that value.
    claims[7].set_progress("null").unwrap();
    saved(&client, claims[7].number(), "null").await;
    let is_counted = || future::ready((calls(&cluster, "Finish") >= 3).then_some(()));
    eventually("three requests", is_counted).await;
    assert_eq!(calls(&cluster, "Finish"), 3);
    queue.ack_all(claims).await.unwrap();
}

#[tokio::test]
async fn the_latest_value_is_saved_after_an_outage() {
    let (cluster, client, _queue) = start("progress-outage").await;
    let proxy = Proxy::start(cluster.endpoints().remove(0)).await;
    let cut_off = Client::connect(&proxy.endpoints).unwrap();
    let queue = cluster.session(&cut_off, LONG).await.queue("q");
    queue.put("x").await.unwrap();
    let claim = take(&queue).await;
    proxy.set(Link::Mute);
    claim.set_progress("1").unwrap();
    saved(&client, claim.number(), "1").await;
    claim.set_progress("2").unwrap();
    proxy.set(Link::Up);
    saved(&client, claim.number(), "2").await;

    // The report does not wait for the request in flight, and is not undone by it.
    proxy.set(Link::Mute);
    claim.set_progress("3").unwrap();
    saved(&client, claim.number(), "3").await;
    claim.set_progress("4").unwrap();
    let released = tokio::spawn(claim.release());
    jobs(&client, "q", (1, 0)).await;
    proxy.set(Link::Up);
    soon(released).await.unwrap().unwrap();
    assert_eq!(take(&queue).await.progress().as_deref(), Some("4"));
}

#[tokio::test]
async fn every_report_that_gives_a_job_back_carries_its_progress() {
    let (_cluster, client, queue) = start("progress-reports").await;
    let number = queue.put("x").await.unwrap().number;
    let mut expected = None;
    for report in ["nack", "nack_for", "snooze", "release", "drop", "bury"] {
        let claim = take(&queue).await;
        assert_eq!(claim.progress(), expected, "before {report}");
        expected = Some(format!("{report:?}"));
        claim.set_progress(format!("{report:?}")).unwrap();
        assert_eq!(claim.progress(), expected);
        match report {
            "nack" => claim.nack("").await.unwrap(),
            "nack_for" => claim.nack_for("", Duration::ZERO).await.unwrap(),
            "snooze" => claim.snooze(Duration::from_millis(1)).await.unwrap(),
            "release" => claim.release().await.unwrap(),
            "drop" => drop(claim),
            _ => claim.bury("").await.unwrap(),
        }
    }
    let queues = client.queues();
    queues.redrive("q").await.unwrap();
    let claim = take(&queue).await;
    assert_eq!(claim.progress(), expected);

    let numbers = [number];
    let cleared = queues.reschedule_and_clear_progress(&numbers, Duration::ZERO, true);
    assert_eq!(cleared.await.unwrap(), numbers);
    claim.set_progress("\"stale\"").unwrap();
    let late = claim.nack("").await;
    assert!(
        matches!(&late, Err(Error::ClaimLost { jobs }) if *jobs == numbers),
        "{late:?}"
    );
    assert_eq!(take(&queue).await.progress(), None);
}

#[tokio::test]
async fn a_job_that_is_done_sends_no_progress() {
    let (cluster, client, queue) = start("progress-done").await;
    queue.put_all(["short", "long"]).await.unwrap();
    let short = take(&queue).await;
    let outliving = short.job().clone();
    short.set_progress("1").unwrap();
    short.ack().await.unwrap();
    // Nothing can be awaited here, since nothing is meant to happen.
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    assert_eq!(calls(&cluster, "Finish"), 1);
    assert_eq!(outliving.progress().as_deref(), Some("1"));

    let long = take(&queue).await;
    long.set_progress("2").unwrap();
    saved(&client, long.number(), "2").await;
}

#[tokio::test]
async fn a_stopped_worker_saves_what_its_dropped_handler_has_set_last() {
    struct SetsWhenDropped(Job);
    impl Drop for SetsWhenDropped {
        fn drop(&mut self) {
            self.0.set_progress("\"dropped\"").unwrap();
        }
    }
    let (_cluster, client, queue) = start("progress-stop").await;
    queue.put("x").await.unwrap();
    let started = Arc::new(Notify::new());
    let stop = Arc::clone(&started).notified_owned();
    let worker = client.queue("q").worker().until_with_timeout(async {
        stop.await;
        Duration::ZERO
    });
    let run = worker.run(|job| {
        job.set_progress("\"started\"").unwrap();
        let guard = SetsWhenDropped(job);
        started.notify_one();
        async move {
            let _guard = guard;
            future::pending::<Result<(), Infallible>>().await
        }
    });
    soon(run).await.unwrap();
    let next = take(&queue).await;
    assert_eq!(next.progress().as_deref(), Some("\"dropped\""));
    assert_eq!(next.attempt(), 1);
}

#[tokio::test]
async fn a_job_resumes_from_the_saved_value_after_its_session_has_ended() {
    let (cluster, client, queue) = start("progress-lost").await;
    let number = queue.put("x").await.unwrap().number;
    let doomed = cluster.session(&client, LONG).await;
    let claim = take(&doomed.queue("q")).await;
    // A handler may compute on a thread that has no runtime.
    let job = claim.job().clone();
    let setter = std::thread::spawn(move || job.set_progress("41"));
    setter.join().unwrap().unwrap();
    saved(&client, number, "41").await;
    doomed.close().await.unwrap();
    claim.set_progress("42").unwrap();
    drop(claim);
    yield_now().await;
    assert_eq!(take(&queue).await.progress().as_deref(), Some("41"));
}

#[tokio::test]
async fn the_setter_rejects_bad_values_and_converts_types() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Cursor {
        after: u64,
    }
    let (_cluster, _client, queue) = start("progress-values").await;
    queue.put("x").await.unwrap();
    let claim = take(&queue).await;
    assert_eq!(claim.progress_as::<Cursor>().unwrap(), None);
    let cursor = Cursor { after: u64::MAX };
    claim.set_progress_as(&cursor).unwrap();
    for bad in [
        "",
        "half",
        "{\"a\":1",
        &format!("\"{}\"", "x".repeat(1_023)),
    ] {
        assert_eq!(reason(claim.set_progress(bad)), "INVALID_ARGUMENT");
    }
    claim.release().await.unwrap();
    let claim = take(&queue).await;
    assert_eq!(claim.progress_as().unwrap(), Some(cursor));
    assert_eq!(reason(claim.progress_as::<String>()), "INVALID_ARGUMENT");
}

#[tokio::test]
async fn a_handler_knows_its_key_its_snoozes_its_age_and_its_last_attempt() {
    let (_cluster, _client, queue) = start("progress-knows").await;
    let job = NewJob::new("x").key("k").attempts(2);
    let number = queue.put(job).await.unwrap().number;
    let status = queue.job(number).status().await.unwrap().unwrap();
    let enqueued = std::time::UNIX_EPOCH + Duration::from_millis(status.enqueued_ms);

    let claim = take(&queue).await;
    assert_eq!((claim.key(), claim.enqueued_at()), ("k", Some(enqueued)));
    assert_eq!((claim.snoozes(), claim.last_attempt()), (0, false));
    claim.snooze(Duration::from_nanos(1)).await.unwrap();
    take(&queue).await.snooze(Duration::ZERO).await.unwrap();
    let claim = take(&queue).await;
    assert_eq!((claim.snoozes(), claim.last_attempt()), (1, false));
    claim.nack("").await.unwrap();
    assert!(take(&queue).await.last_attempt());
}
