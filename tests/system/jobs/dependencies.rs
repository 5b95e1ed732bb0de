//! Tests that order, dependencies, attempts and schedules hold under default settings.

use std::time::Duration;

use conclave_client::{Error, NewJob, Rule};
use conclave_harness::Cluster;
use conclave_testkit::{eventually, soon};
use serde_json::Value;

use crate::support::{
    cli::fails,
    client::{LONG, reason},
    queues::{ok, queue, stats, until},
};

const HOUR: Duration = Duration::from_secs(3_600);

async fn shown(cluster: &Cluster, what: &str) -> Value {
    queue(cluster, &format!("{what} -o json")).await.json()
}

async fn bury_next(cluster: &Cluster, name: &str) {
    let job = shown(cluster, &format!("take {name}")).await;
    ok(
        cluster,
        &format!("nack {} {} --dead", job["number"], job["token"]),
    )
    .await;
}

#[tokio::test]
async fn a_group_halts_at_a_dead_job_unless_it_stands_for_a_tenant() {
    let cluster = Cluster::ready("halt-default", 1).await;
    for (name, flag, halts) in [
        ("plain", "--attempts=3", true),
        ("off", "--halt-on-dead=false", false),
        ("fair", "--fair", false),
        ("owners", "--unordered", false),
    ] {
        ok(&cluster, &format!("create {name} {flag}")).await;
        for event in ["old", "new"] {
            ok(&cluster, &format!("put {name} {event} --group ann")).await;
        }
        bury_next(&cluster, name).await;
        let work = format!("work {name} --drain -- cat");
        let first = ok(&cluster, &work).await;
        ok(&cluster, &format!("redrive {name}")).await;
        let all = first + &ok(&cluster, &work).await;
        assert_eq!(all, if halts { "oldnew" } else { "newold" }, "{name}");
        assert_eq!(
            stats(&cluster, name).await["ordering"]["halt_on_dead"],
            halts
        );
    }
}

#[tokio::test]
async fn a_put_that_would_never_run_is_rejected() {
    let cluster = Cluster::ready("dead-key", 1).await;
    ok(&cluster, "put q old --group ann --unique bill").await;
    bury_next(&cluster, "q").await;
    fails(
        &cluster,
        "queue put q new --group ann --unique bill",
        64,
        "dead",
    )
    .await;
    fails(
        &cluster,
        "queue put q new --group bob --unique bill --replace",
        64,
        "group",
    )
    .await;
    let put = cluster
        .client()
        .queue("q")
        .put(NewJob::new("new").key("bill"))
        .await;
    assert!(
        matches!(put, Err(Error::InvalidArgument { reason, .. }) if reason == "KEY_OF_DEAD_JOB")
    );
    ok(&cluster, "put q new --group ann --unique bill --replace").await;
    assert_eq!(ok(&cluster, "work q --drain -- cat").await, "new");
}

#[tokio::test]
async fn a_waiter_is_dead_if_its_batch_was_not_done() {
    let cluster = Cluster::ready("batch-purged", 1).await;
    ok(&cluster, "put pages 1 --batch book").await;
    ok(&cluster, "put bind strict --after book").await;
    ok(&cluster, "put bind lenient --after book --even-if-failed").await;
    ok(&cluster, "purge pages").await;
    until(&cluster, "bind", "dead", 1).await;
    assert!(ok(&cluster, "dead bind").await.contains("cancelled"));
    assert_eq!(ok(&cluster, "work bind --drain -- cat").await, "lenient");
    ok(&cluster, "redrive bind").await;
    assert_eq!(ok(&cluster, "work bind --drain -- cat").await, "strict");
}

#[tokio::test]
async fn a_batch_keeps_its_counts_when_its_workers_catch_up() {
    let cluster = Cluster::ready("batch-remembered", 1).await;
    for _ in 0..2 {
        ok(&cluster, "put pages x --batch book").await;
        ok(&cluster, "work pages --drain -- true").await;
    }
    assert!(
        ok(&cluster, "batch book")
            .await
            .contains("2 of 2 jobs finished")
    );
    assert!(ok(&cluster, "batch boko").await.contains("never used"));
    let waiter = ok(&cluster, "put bind x --after book").await;
    until(&cluster, "bind", "ready", 1).await;
    let job = shown(&cluster, &format!("show {waiter}")).await;
    assert_eq!(job["awaited"]["book"]["done"], 2);
}

#[tokio::test]
async fn a_waiter_for_an_unknown_batch_needs_allow_empty() {
    let cluster = Cluster::ready("batch-unknown", 1).await;
    fails(
        &cluster,
        "queue put bind x --after boko",
        64,
        "--allow-empty",
    )
    .await;
    fails(&cluster, "queue put bind x --allow-empty", 64, "--after").await;
    ok(&cluster, "put bind x --after boko --allow-empty").await;
    until(&cluster, "bind", "ready", 1).await;

    let queue = cluster.client().queue("q");
    let waiter = NewJob::new("x").after("boko");
    assert_eq!(reason(queue.put(waiter.clone()).await), "UNKNOWN_BATCH");
    let first = queue.put(NewJob::new("x").attempts(1)).await.unwrap();
    let follow = move |_| std::future::ready(Ok::<_, Error>(waiter.clone()));
    tokio::spawn(queue.worker().run(follow));
    let error = soon(queue.job(first.number).wait()).await.unwrap_err();
    assert!(error.to_string().contains("boko"), "{error}");
}

#[tokio::test]
async fn a_job_that_loses_its_workers_runs_no_more_often_than_its_attempts() {
    let cluster = Cluster::ready("attempts-exact", 1).await;
    ok(&cluster, "create q --backoff 1ms").await;
    let client = cluster.client();
    let paid = NewJob::new("paid").attempts(2).priority(1);
    let jobs = [paid, "other".into(), "other".into()];
    let paid = client.queue("q").put_all(jobs).await.unwrap()[0].number;
    for attempt in 1..=2 {
        until(&cluster, "q", "ready", 3).await;
        let session = cluster.session(&client, LONG).await;
        let claims = session.queue("q").take().max(3).await.unwrap();
        assert_eq!((claims[0].number(), claims[0].attempt()), (paid, attempt));
        client.leases().revoke(session.id()).await.unwrap();
    }
    until(&cluster, "q", "dead", 1).await;
}

#[tokio::test]
async fn a_scheduled_run_waits_for_room() {
    let cluster = Cluster::ready("schedule-room", 1).await;
    ok(&cluster, "create q --jobs-max 1").await;
    let filler = ok(&cluster, "put q filler").await;
    ok(&cluster, "schedule invoices q invoices --every 1s").await;
    eventually("an overdue run", || async {
        let listed = queue(&cluster, "schedules").await;
        listed.stderr.contains("waits for room").then_some(())
    })
    .await;
    let listed = shown(&cluster, "schedules").await;
    assert_eq!(listed["schedules"][0]["waits_for_room"], true);
    ok(&cluster, &format!("cancel {filler}")).await;
    assert_eq!(
        shown(&cluster, "take q --wait 1m").await["body"],
        "invoices"
    );
}

#[tokio::test]
async fn a_schedule_belongs_to_its_queue() {
    let cluster = Cluster::ready("schedule-owner", 1).await;
    let client = cluster.client();
    let (billing, search) = (client.queue("billing"), client.queue("search"));
    billing
        .schedule("nightly", Rule::every(HOUR), "")
        .await
        .unwrap();
    let taken = search.schedule("nightly", Rule::every(HOUR), "").await;
    assert_eq!(reason(taken), "NAME_IN_USE");
    fails(
        &cluster,
        "queue schedule nightly search --every 1h",
        1,
        "billing",
    )
    .await;
    for (queue, left) in [(search, 1), (billing, 0)] {
        queue.unschedule("nightly").await.unwrap();
        assert_eq!(client.queues().schedules().await.unwrap().len(), left);
    }
}
