//! Tests counters on real servers, through the CLI and while leaders are killed.

use std::time::Duration;

use conclave_client::{Client, Error, SessionInfo};
use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, eventually};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

const TTL: Duration = Duration::from_secs(30);

#[tokio::test]
async fn counter_commands_respect_the_maximum_and_can_wait_for_a_value() {
    let cluster = Cluster::ready("counters", 1).await;
    let added = cluster
        .run(["counter", "add", "places", "--max", "2"])
        .await;
    assert_eq!((added.code, &added.stdout[..]), (0, "1\n"), "{added:?}");
    let waiter = cluster.begin(["counter", "wait", "places", "2", "-o", "json"]);
    eventually("a waiter", || async {
        let listed = cluster.run(["counter", "list", "-o", "json"]).await.json();
        (listed["counters"][0]["waiters"] == 1).then_some(())
    })
    .await;
    let set = cluster
        .run(["counter", "set", "places", "2", "--if", "1"])
        .await;
    assert_eq!(set.code, 0, "{set:?}");
    let waited = waiter.ended().await.json();
    assert_eq!(
        (&waited["name"], &waited["value"]),
        (&"places".into(), &2.into())
    );
    let full = cluster
        .run(["counter", "add", "places", "--max", "2"])
        .await;
    assert_eq!(full.code, 73);
    assert!(full.error_message().contains("at 2"), "{full:?}");
    let late = cluster
        .run(["counter", "wait", "places", "3", "--wait", "50ms"])
        .await;
    assert_eq!(late.code, 124);
    assert_eq!(
        late.error_message(),
        "timed out waiting for `places` to reach 3"
    );
    let deleted = cluster.run(["counter", "delete", "places"]).await;
    assert_eq!((deleted.code, deleted.stdout.as_str()), (0, "2\n"));
    let gone = cluster.run(["counter", "get", "places"]).await;
    assert_eq!(gone.stdout, "0\n");
}

#[tokio::test]
async fn a_guarded_counter_does_not_change_after_its_lock_is_lost() {
    let cluster = Cluster::ready("counter-guard", 1).await;
    let outside = cluster.run(["counter", "add", "jobs", "--guard"]).await;
    assert_eq!(outside.code, 64, "{outside:?}");
    let add = "conclave counter add jobs --guard";
    let inside = cluster.run(["lock", "a", "--", "sh", "-c", add]).await;
    assert_eq!((inside.code, &inside.stdout[..]), (0, "1\n"), "{inside:?}");
    let innermost = "echo $CONCLAVE_GUARD_NAME $CONCLAVE_LOCK_NAME";
    let line = [
        "lock", "a", "--", "conclave", "elect", "b", "me", "--", "sh", "-c", innermost,
    ];
    assert_eq!(cluster.run(line).await.stdout, "b a\n");
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let guard = session.lock("a").await.unwrap();
    let jobs = session.counter("jobs").guarded("a", guard.token());
    assert_eq!(jobs.add(1).await.unwrap(), 2);
    client.force_release("a", "stuck", None).await.unwrap();
    let rejected = jobs.add(1).await;
    assert!(
        matches!(rejected, Err(Error::NotHolder { .. })),
        "{rejected:?}"
    );
    assert_eq!(client.counter_value("jobs").await.unwrap(), Some(2));
}

#[tokio::test]
async fn a_counter_wait_continues_with_a_new_session_when_its_session_expires() {
    let mut cluster = Cluster::start("counter-outage", 1);
    let server = cluster.leader().await;
    let set = cluster.run(["counter", "set", "jobs", "0"]).await;
    assert_eq!(set.code, 0, "{set:?}");
    let waiter = cluster.begin(["counter", "wait", "jobs", "1"]);
    let client = cluster.client();
    // A session is listed before its owner has heard of it, and a wait that has not begun gives up.
    let first = eventually("the wait", || async {
        (client.counters().await.ok()?[0].waiters == 1).then_some(())?;
        client.sessions().await.ok()?.first().cloned()
    })
    .await;
    cluster.kill(server);
    // Wait for more than the session's TTL.
    sleep(Duration::from_millis(first.ttl_ms + 2_000)).await;
    cluster.spawn(server);
    eventually("another session", || async {
        let sessions = client.sessions().await.ok()?;
        let is_other = |it: &SessionInfo| it.session_id != first.session_id;
        sessions.iter().any(is_other).then_some(())
    })
    .await;
    let added = cluster.run(["counter", "add", "jobs"]).await;
    assert_eq!(added.stdout, "1\n", "{added:?}");
    let ended = waiter.ended().await;
    assert_eq!((ended.code, &ended.stdout[..]), (0, "1\n"), "{ended:?}");
}

/// Starts more waits than a session may have in flight.
#[tokio::test]
async fn thousands_of_dropped_counter_waits_are_all_cancelled() {
    const WAITS: i64 = 4_300;
    let cluster = Cluster::ready("counter-dropped", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    session.counter("jobs").add(0).await.unwrap();
    let waiting = async || client.counters().await.unwrap()[0].waiters;
    let mut waits = JoinSet::new();
    for value in 1..=WAITS {
        let counter = session.counter("jobs");
        waits.spawn(async move { counter.wait(value).await });
    }
    eventually("as many waits as there may be", || async {
        (waiting().await >= 2_500).then_some(())
    })
    .await;
    waits.shutdown().await;
    eventually("the end of all waits", || async {
        (waiting().await == 0).then_some(())
    })
    .await;
    // The session can make requests again.
    let added = timeout(TIMEOUT, session.counter("jobs").add(1)).await;
    assert_eq!(added.unwrap().unwrap(), 1);
}

/// Opens a session and increments the counter `times` times.
async fn add(client: Client, times: i64) {
    let options = conclave_client::SessionOptions {
        ttl: TTL,
        ..Default::default()
    };
    let session = eventually("a session", || async {
        client.session(options.clone()).await.ok()
    })
    .await;
    for _ in 0..times {
        session.counter("all").add(1).await.unwrap();
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn each_counter_addition_counts_once_while_leaders_are_killed() {
    const CLIENTS: i64 = 8;
    const TIMES: i64 = 150;
    let mut cluster = Cluster::ready("count-once", 3).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let waiting = session.clone();
    let all = tokio::spawn(async move { waiting.counter("all").wait(CLIENTS * TIMES).await });
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        clients.spawn(add(cluster.client(), TIMES));
    }
    cluster.crash_leader_twice().await;
    while let Some(done) = clients.join_next().await {
        done.unwrap();
    }
    assert_eq!(all.await.unwrap().unwrap(), CLIENTS * TIMES);
    let value = client.counter_value("all").await.unwrap();
    assert_eq!(value, Some(CLIENTS * TIMES));
}
