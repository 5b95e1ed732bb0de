//! Tests a client whose runtime is blocked, or has shut down.

use std::{pin::pin, thread, time::Duration};

use conclave_client::{Client, Error, JobOutcome, KeyRange, NewJob, SessionOptions, Status, Watch};
use conclave_harness::Cluster;
use conclave_testkit::{eventually, soon};
use futures_util::FutureExt as _;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    time::sleep,
};

use crate::support::{
    client::{LONG, MEDIUM, SHORT},
    users::{login, with_users},
};

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn a_handler_that_blocks_for_longer_than_the_ttl_runs_once() {
    let cluster = Cluster::ready("blocking-handler", 1).await;
    let client = cluster.client();
    let options = SessionOptions {
        ttl: SHORT,
        ..SessionOptions::default()
    };
    let worker = client.worker("images", options).run(async |_| {
        sleep(Duration::from_millis(200)).await;
        thread::sleep(2 * SHORT);
        Ok::<_, Error>(())
    });
    let _worker = tokio::spawn(worker);
    // In another runtime, where the producer's calls do not wake the worker's idle threads.
    let endpoints = cluster.endpoints();
    let outcome = thread::spawn(move || {
        runtime().block_on(async {
            let client = Client::connect(endpoints).unwrap();
            let job = NewJob::new("cat.jpg").attempts(1).keep_result(LONG);
            let number = client.queue("images").put(job).await.unwrap().number;
            soon(client.queues().wait(number)).await.unwrap()
        })
    });
    let outcome = outcome.join().unwrap();
    assert!(matches!(outcome, JobOutcome::Done(_)), "{outcome:?}");
}

#[tokio::test]
async fn a_blocked_runtime_keeps_its_locks_and_leases_unless_the_client_was_given_it() {
    let cluster = with_users("blocked-runtime").await;
    let client = login(&cluster, "root");
    let builder = Client::builder(cluster.endpoints()).user("root", "pw");
    let bound = builder.runtime(Handle::current()).connect().unwrap();
    let kept = cluster
        .session(&client, SHORT)
        .await
        .lock("a")
        .await
        .unwrap();
    let lost = cluster
        .session(&bound, SHORT)
        .await
        .lock("b")
        .await
        .unwrap();
    let lease = client.lease(SHORT).await.unwrap();

    // The fallback must log in by itself.
    client.users().change_password("root", "pw").await.unwrap();
    thread::sleep(2 * SHORT);

    assert!(lost.remaining().is_zero());
    assert!(!lease.remaining().is_zero());
    assert!(client.check("a", kept.token()).await.unwrap());
    kept.release().await.unwrap();
    lease.revoke().await.unwrap();
}

#[tokio::test]
async fn a_session_is_renewed_even_if_the_runtime_blocks_before_its_first_task() {
    let cluster = Cluster::ready("blocked-at-once", 1).await;
    let session = cluster.session(&cluster.client(), SHORT).await;
    thread::sleep(SHORT);
    assert!(!session.remaining().is_zero());
}

#[tokio::test]
async fn a_response_that_arrives_while_the_runtime_is_blocked_is_no_timeout() {
    let cluster = Cluster::ready("blocked-call", 1).await;
    let client = cluster.client();
    let job = NewJob::new("x").keep_result(LONG);
    let number = client.queue("q").put(job).await.unwrap().number;
    client
        .queue("q")
        .take()
        .await
        .unwrap()
        .remove(0)
        .ack()
        .await
        .unwrap();
    let queues = client.queues();
    let mut waiting = pin!(queues.wait(number));
    assert!((&mut waiting).now_or_never().is_none());
    thread::sleep(2 * SHORT);
    let outcome = soon(waiting).await.unwrap();
    assert_eq!(outcome, JobOutcome::Done("".into()));
}

#[tokio::test]
async fn a_blocked_runtime_keeps_its_session_when_its_server_dies() {
    let mut cluster = Cluster::ready("blocked-failover", 3).await;
    let leader = cluster.leader().await;
    let mut endpoints = cluster.endpoints();
    endpoints.swap(0, leader);
    let client = Client::connect(endpoints).unwrap();
    let session = cluster.session(&client, MEDIUM).await;
    let guard = session.lock("a").await.unwrap();
    cluster.kill(leader);
    thread::sleep(MEDIUM);
    assert!(!matches!(session.status(), Status::Lost(_)));
    soon(guard.release()).await.unwrap();
}

#[test]
fn a_client_that_outlives_its_runtime_says_so_and_stops_renewing() {
    let first = runtime();
    let (cluster, client, session, claims, leadership, mut watch, mut cache, lease) = first
        .block_on(async {
            let cluster = Cluster::ready("stopped-runtime", 1).await;
            let client = cluster.client();
            let session = cluster.session(&client, SHORT).await;
            session.queue("q").put_all(["a", "b", "c"]).await.unwrap();
            let claims = session.queue("q").take().max(3).await.unwrap();
            let leadership = session.campaign("db").await.unwrap();
            let watch = client.watch(Watch::new(KeyRange::key("k"))).await.unwrap();
            let cache = client.cache("k").await.unwrap();
            let lease = client.lease(SHORT).await.unwrap();
            (
                cluster, client, session, claims, leadership, watch, cache, lease,
            )
        });
    runtime().block_on(async {
        let stopped = |result: Result<(), Error>| {
            assert!(matches!(result, Err(Error::RuntimeStopped)), "{result:?}");
        };
        // The second timestamp and the second put queue behind the first.
        let queue = session.queue("q");
        let mut under_way = pin!(futures_util::future::join_all([
            client.timestamp().map(|it| it.map(drop)).boxed(),
            client.timestamp().map(|it| it.map(drop)).boxed(),
            queue.put("d").map(|it| it.map(drop)).boxed(),
            queue.put("e").map(|it| it.map(drop)).boxed(),
            async { session.lock("a").await.map(drop) }.boxed(),
        ]));
        assert!((&mut under_way).now_or_never().is_none());
        thread::spawn(|| drop(first)).join().unwrap();
        soon(under_way).await.into_iter().for_each(stopped);

        for (index, claim) in claims.into_iter().enumerate() {
            stopped(soon(client.timestamp()).await.map(drop));
            stopped(soon(queue.put("f")).await.map(drop));
            match index {
                0 => stopped(soon(claim.nack("late")).await),
                _ => stopped(soon(claim.ack()).await),
            }
        }
        stopped(soon(leadership.proclaim("late")).await);
        stopped(soon(session.safe_point("gc").pin()).await.map(drop));
        stopped(Err(soon(cache.changed()).await.stale().unwrap().clone()));
        stopped(soon(watch.next()).await.map(drop));
        stopped(soon(client.observe("db").next()).await.map(drop));
        stopped(soon(client.kv().get(KeyRange::key("k"))).await.map(drop));
        stopped(soon(client.lock("b")).await.map(drop));
        stopped(soon(client.queue("q").worker().run(async |_| Ok::<_, Error>(()))).await);

        soon(lease.lost()).await;
        let observer = cluster.client();
        eventually("the session's expiry", || async {
            observer.sessions().await.ok()?.is_empty().then_some(())
        })
        .await;
    });
}

#[test]
fn a_client_with_a_lasting_runtime_serves_one_runtime_after_another() {
    let lasting = Runtime::new().unwrap();
    let cluster = lasting.block_on(Cluster::ready("lasting-runtime", 1));
    let builder = Client::builder(cluster.endpoints()).runtime(lasting.handle().clone());
    let client = builder.connect().unwrap();
    for _ in 0..2 {
        runtime().block_on(async {
            let timestamp = client.lock("a").run(async |_| client.timestamp().await);
            soon(timestamp).await.unwrap().unwrap();
        });
    }
}

#[test]
fn a_close_does_not_hang_while_nothing_drives_the_runtime_of_its_client() {
    let idle = runtime();
    let (_cluster, session) = idle.block_on(async {
        let cluster = Cluster::ready("idle-runtime", 1).await;
        let session = cluster.session(&cluster.client(), LONG).await;
        (cluster, session)
    });
    let error = runtime().block_on(soon(session.close())).unwrap_err();
    assert!(error.is_retryable(), "{error:?}");
}
