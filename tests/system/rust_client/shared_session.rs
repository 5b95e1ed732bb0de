//! Tests `Client::lock` and `Client::queue`, whose session is replaced after a loss.

use std::{
    future,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use conclave_client::{Client, Error, JobOutcome, LockRequest, NewJob, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::{Link, Proxy, eventually, soon};
use futures_util::future::join_all;
use tokio::{task::JoinSet, time::sleep};

use crate::support::{
    client::{LONG, SHORT},
    users::{login, with_users},
};

/// A client whose sessions outlast the test, so that no expiry can hide a leaked lock.
fn lasting_client(cluster: &Cluster) -> Client {
    with_ttl(cluster.endpoints(), LONG)
}

fn with_ttl(endpoints: Vec<String>, ttl: Duration) -> Client {
    let options = SessionOptions {
        ttl,
        ..SessionOptions::default()
    };
    let builder = Client::builder(endpoints).session_options(options);
    builder.connect().unwrap()
}

/// Revokes the shared session, and waits until the client knows.
async fn lose_session(client: &Client) {
    let session = client.shared_session().await.unwrap();
    client.leases().revoke(session.id()).await.unwrap();
    soon(session.lost()).await;
}

/// Runs 20 tasks under clones of one request. Returns the most that were inside at once.
async fn most_holders(request: LockRequest, expected: usize) -> usize {
    let inside = Arc::new(AtomicUsize::new(0));
    let most = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..20 {
        let inside = Arc::clone(&inside);
        let most = Arc::clone(&most);
        tasks.spawn(request.clone().run(async move |_| {
            most.fetch_max(inside.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            while most.load(Ordering::SeqCst) < expected {
                sleep(Duration::from_millis(5)).await;
            }
            // Time for a surplus holder to enter.
            sleep(Duration::from_millis(10)).await;
            inside.fetch_sub(1, Ordering::SeqCst);
        }));
    }
    for ran in soon(tasks.join_all()).await {
        ran.unwrap();
    }
    most.load(Ordering::SeqCst)
}

#[tokio::test]
async fn tasks_of_one_client_wait_for_each_other_in_one_session() {
    let cluster = Cluster::ready("shared-tasks", 1).await;
    let client = lasting_client(&cluster);
    assert_eq!(most_holders(client.lock("a"), 1).await, 1);
    assert_eq!(most_holders(client.lock("b").reentrant(), 1).await, 1);
    assert_eq!(most_holders(client.lock("c").limit(3), 3).await, 3);
    assert_eq!(most_holders(client.lock("d").shared(), 20).await, 20);
    assert_eq!(client.sessions().await.unwrap().len(), 1);

    let outer = client.lock("a").reentrant().await.unwrap();
    let inner = soon(outer.lock("a").reentrant()).await.unwrap();
    assert_eq!(inner.token(), outer.token());
    let _named = client.lock("b").owner("ann").await.unwrap();
    let again = client.lock("b").owner("ann").await;
    assert!(matches!(again, Err(Error::AlreadyContending)), "{again:?}");
}

#[tokio::test]
async fn stored_handles_work_again_after_an_outage_and_no_lock_is_carried_over() {
    let cluster = Cluster::ready("shared-outage", 1).await;
    let proxy = Proxy::start(cluster.endpoints().remove(0)).await;
    let client = with_ttl(proxy.endpoints.to_vec(), SHORT);
    let queue = client.queue("mail");
    let request = client.lock("deploy");
    queue.put("before").await.unwrap();
    let guard = request.clone().await.unwrap();

    proxy.set(Link::Down);
    soon(guard.lost()).await;
    // If each waited for its own attempt to open a session, they would take 100 s.
    for put in soon(join_all((0..20).map(|_| queue.put("during")))).await {
        assert!(matches!(put, Err(Error::Unreachable { .. })), "{put:?}");
    }
    proxy.set(Link::Up);

    queue.put("after").await.unwrap();
    let next = soon(request).await.unwrap();
    assert!(next.token() > guard.token() && guard.remaining().is_zero());
    assert_ne!(next.session().id(), guard.session().id());
    let claims = queue.take().max(30).await.unwrap();
    let bodies = Vec::from_iter(claims.iter().map(|claim| &claim.body()[..]));
    assert_eq!(bodies, [&b"before"[..], b"after"]);
    assert!(queue.ack_all(claims).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_claim_stays_with_its_session_and_a_worker_outlasts_its_own() {
    let cluster = Cluster::ready("shared-claims", 1).await;
    let client = lasting_client(&cluster);
    let queue = client.queue("mail");
    queue.put("first").await.unwrap();
    let claims = queue.take().await.unwrap();
    lose_session(&client).await;
    let acked = queue.ack_all(claims).await;
    assert!(matches!(acked, Err(Error::SessionLost(_))), "{acked:?}");

    let worker = queue.worker().run(async |_| Ok::<_, Error>(()));
    let _worker = tokio::spawn(worker);
    for _ in 0..2 {
        let job = NewJob::new("next").keep_result(LONG);
        let number = queue.put(job).await.unwrap().number;
        let outcome = soon(client.queues().wait(number)).await.unwrap();
        assert!(matches!(outcome, JobOutcome::Done(_)), "{outcome:?}");
        lose_session(&client).await;
        for session in client.sessions().await.unwrap() {
            client.leases().revoke(session.session_id).await.unwrap();
        }
    }
}

#[tokio::test]
async fn run_releases_before_it_returns_and_stops_its_function_at_a_loss() {
    let cluster = Cluster::ready("shared-run", 1).await;
    let client = lasting_client(&cluster);
    let failed = client.lock("a").run(async |_| Err::<(), _>("oops")).await;
    assert_eq!(failed.unwrap(), Err("oops"));
    assert!(client.lock_info("a").await.unwrap().is_none());

    let both = client.lock("a").with("b").run(async |_| {
        client.force_release("a", "stuck", None).await.unwrap();
        future::pending::<()>().await;
    });
    let error = soon(both).await.unwrap_err();
    assert!(matches!(error, Error::LockLost { .. }), "{error:?}");
    assert!(error.to_string().contains("stuck"), "{error}");
    assert!(client.lock_info("b").await.unwrap().is_none());

    // The function ends at once, so only the release can notice this loss.
    let unnoticed = client.lock("a").run(async |guard| {
        let revoke = format!("lease revoke {:x}", guard.session().id());
        let status = cluster.conclave(revoke.split(' ')).output().unwrap().status;
        assert!(status.success());
    });
    let error = soon(unnoticed).await.unwrap_err();
    assert!(matches!(error, Error::LockLost { .. }), "{error:?}");
    assert!(error.may_have_applied());
}

#[tokio::test]
async fn what_is_given_up_while_logins_are_rejected_is_freed_afterwards() {
    let cluster = with_users("shared-logins").await;
    let root = login(&cluster, "root");
    root.users().add("ann", Some("pw")).await.unwrap();
    root.users().grant("ann", "root").await.unwrap();
    let options = SessionOptions {
        ttl: LONG,
        ..SessionOptions::default()
    };
    let builder = Client::builder(cluster.endpoints()).session_options(options);
    let client = builder.user("ann", "pw").connect().unwrap();
    let dropped = client.lock("dropped").await.unwrap();
    let released = client.lock("released").await.unwrap();
    client.queue("mail").put("job").await.unwrap();
    let claim = client.queue("mail").take().await.unwrap().remove(0);
    let blocker = root.lock("awaited").await.unwrap();
    let waiter = tokio::spawn(client.lock("awaited").into_future());
    let taker = tokio::spawn(client.queue("later").take().into_future());
    eventually("the waiter", || async {
        root.lock_info("awaited")
            .await
            .ok()?
            .filter(|it| !it.waiters.is_empty())
    })
    .await;

    root.users().change_password("ann", "other").await.unwrap();
    drop(dropped);
    let report = tokio::spawn(claim.ack());
    // The cluster grants what was awaited, but does not tell a client whose login has ended.
    blocker.release().await.unwrap();
    root.queue("later").put("job").await.unwrap();
    for rejected in [
        soon(released.release()).await.unwrap_err(),
        soon(waiter).await.unwrap().unwrap_err(),
        soon(client.lock("new")).await.unwrap_err(),
    ] {
        assert!(
            rejected.to_string().contains("authentication failed"),
            "{rejected}"
        );
    }
    root.users().change_password("ann", "pw").await.unwrap();

    soon(report).await.unwrap().unwrap();
    taker.abort();
    drop(taker.await);
    soon(root.queue("later").take()).await.unwrap();
    for name in ["dropped", "released", "awaited", "new"] {
        soon(root.lock(name).run(async |_| ())).await.unwrap();
    }
}

#[tokio::test]
async fn close_frees_the_locks_and_opens_no_session() {
    let cluster = Cluster::ready("shared-close", 1).await;
    let client = lasting_client(&cluster);
    let _guard = client.lock("a").await.unwrap();
    for _ in 0..2 {
        client.close().await.unwrap();
        assert!(client.sessions().await.unwrap().is_empty());
    }
    drop(client.lock("a").try_now().await.unwrap());
}

#[tokio::test]
async fn a_namespace_has_its_own_shared_session_and_each_ends_with_its_client() {
    let cluster = Cluster::ready("shared-namespace", 1).await;
    let client = lasting_client(&cluster);
    let staging = client.namespace("staging/");
    let outside = client.lock("a").await.unwrap();
    let inside = soon(staging.lock("a").with("b")).await.unwrap();
    assert_eq!(inside.name(), "a");
    assert_eq!(inside.session().ttl(), LONG);
    assert!(client.check("staging/b", inside.token()).await.unwrap());
    let put = staging.queue("mail").put("x").await;
    assert!(matches!(put, Err(Error::InvalidArgument { .. })), "{put:?}");

    drop((client, staging, outside, inside));
    let observer = cluster.client();
    eventually("closed sessions", || async {
        observer.sessions().await.ok()?.is_empty().then_some(())
    })
    .await;
}
