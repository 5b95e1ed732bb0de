//! Tests shared locks and sets of locks through the Rust client, with real servers.

use conclave_client::{Client, Error, LockGuard, LockSpec, LossReason, Put, Session};
use conclave_harness::Cluster;
use conclave_proto::v1::{self, AcquireSetRequest, lock_client::LockClient};
use conclave_testkit::{TIMEOUT, eventually};
use tokio::{task::JoinHandle, time::timeout};
use tonic::transport::Channel;

use crate::support::{
    client::{reason, revision},
    snapshots::{restore, save},
};

async fn sessions<const N: usize>(cluster: &Cluster) -> (Client, [Session; N]) {
    let (client, mut sessions) = (cluster.client(), Vec::new());
    for _ in 0..N {
        sessions.push(cluster.session(&client, 4 * TIMEOUT).await);
    }
    (client, sessions.try_into().unwrap())
}

async fn in_time<T>(future: impl IntoFuture<Output = T>) -> T {
    timeout(TIMEOUT, future).await.unwrap()
}

async fn granted(waiter: JoinHandle<Result<LockGuard, Error>>) -> LockGuard {
    in_time(waiter).await.unwrap().unwrap()
}

#[tokio::test]
async fn a_downgrade_admits_the_next_readers_and_no_writer() {
    let cluster = Cluster::ready("sets-downgrade", 1).await;
    let (client, [one, two, three]) = sessions(&cluster).await;
    let held = one.lock("db").await.unwrap();
    let reader = tokio::spawn(two.lock("db").shared().into_future());
    cluster.waiters("db", 1).await;
    let writer = tokio::spawn(three.lock("db").into_future());
    cluster.waiters("db", 2).await;
    let kv = client.kv().guarded("db", held.token());
    kv.put(Put::new("k", "")).await.unwrap();
    for _ in 0..2 {
        held.downgrade().await.unwrap();
    }
    let reader = granted(reader).await;
    assert_eq!(reason(kv.put(Put::new("k", "")).await), "NOT_HOLDER");
    let kv = kv.guarded_shared("db", held.token());
    kv.put(Put::new("k", "")).await.unwrap();
    assert_eq!(reason(in_time(one.lock("db")).await), "INVALID_UPGRADE");
    held.release().await.unwrap();
    assert_eq!(reason(kv.put(Put::new("k", "")).await), "NOT_HOLDER");
    assert_eq!(cluster.lock("db").await["waiters_total"], 1);
    drop(reader);
    drop(granted(writer).await);
}

#[tokio::test]
async fn a_lost_set_blocks_its_other_locks_until_it_is_released() {
    let cluster = Cluster::ready("sets-lost", 1).await;
    let (client, [one, two]) = sessions(&cluster).await;
    // A release names the first lock, even if that is the lost one.
    for (lost, other) in [("a", "b"), ("b", "a")] {
        let set = one.lock("a").with(LockSpec::shared("b")).await.unwrap();
        client.force_release(lost, "stuck", None).await.unwrap();
        let loss = in_time(set.lost()).await;
        assert!(matches!(loss, LossReason::Forced { reason } if reason == "stuck"));
        assert!(set.remaining().is_zero());
        assert!(!client.check(other, set.token()).await.unwrap());
        assert_eq!(cluster.lock(other).await["holder"]["lost"], true);
        assert_eq!(reason(two.lock(other).try_now().await), "LOCK_HELD");
        assert_eq!(reason(set.downgrade().await), "NOT_HOLDER");
        assert_eq!(reason(set.release().await), "NOT_HOLDER");
        assert_eq!(client.locks().await.unwrap(), []);
    }
}

#[tokio::test]
async fn a_dropped_request_for_a_set_leaves_all_its_queues() {
    let cluster = Cluster::ready("sets-dropped", 1).await;
    let (client, [one, two]) = sessions(&cluster).await;
    let _held = one.lock("b").await.unwrap();
    let endpoint = format!("http://{}", cluster.endpoints()[0]);
    let mut raw = LockClient::new(Channel::from_shared(endpoint).unwrap().connect_lazy());
    let without_id = AcquireSetRequest {
        locks: Vec::from(["a", "b"].map(|name| v1::LockSpec {
            name: name.to_owned(),
            ..v1::LockSpec::default()
        })),
        session_id: two.id(),
        ..AcquireSetRequest::default()
    };
    tokio::select! {
        response = raw.acquire_set(without_id) => panic!("{response:?}"),
        () = cluster.waiters("b", 1) => {}
    }
    cluster.waiters("b", 0).await;
    assert_eq!(client.lock_info("a").await.unwrap(), None);

    for again in ["a", "c"] {
        tokio::select! {
            result = two.lock("a").with("b").with("c").into_future() => panic!("{result:?}"),
            () = cluster.waiters("b", 1) => {}
        }
        // At once, so that the cancellation is still in flight.
        let guard = two.lock(again).with("d").try_now().await.unwrap();
        guard.release().await.unwrap();
        assert_eq!(client.locks().await.unwrap().len(), 1);
    }
}

#[tokio::test]
async fn a_resumed_session_has_its_held_and_waiting_sets() {
    let cluster = Cluster::ready("sets-resume", 1).await;
    let (client, [earlier, other]) = sessions(&cluster).await;
    let blocker = other.lock("d").await.unwrap();
    let held = earlier.lock("b").shared().with("a").await.unwrap();
    let _kept = tokio::spawn(earlier.lock("c").with("d").into_future());
    cluster.waiters("d", 1).await;
    let _unwanted = tokio::spawn(earlier.lock("e").with("d").owner("x").into_future());
    cluster.waiters("d", 2).await;

    let (later, credentials) = (cluster.client(), earlier.credentials());
    let resumed = later.resume(&credentials, |_, owner| owner.is_empty());
    let resumed = resumed.await.unwrap();
    let [guard] = <[_; 1]>::try_from(resumed.guards).unwrap();
    let [waiting] = <[_; 1]>::try_from(resumed.waiting).unwrap();
    assert_eq!(Vec::from_iter(guard.names()), ["b", "a"]);
    assert_eq!(guard.token(), held.token());
    assert!(guard.is_shared());
    assert_eq!(client.lock_info("e").await.unwrap(), None);
    let waiting = tokio::spawn(waiting.into_future());
    blocker.release().await.unwrap();
    let second = granted(waiting).await;
    assert_eq!(Vec::from_iter(second.names()), ["c", "d"]);
    assert!(!second.is_shared());
    guard.release().await.unwrap();
    second.release().await.unwrap();
    assert_eq!(client.locks().await.unwrap(), []);
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn modes_survive_a_restart_of_all_servers() {
    let mut cluster = Cluster::start_with("sets-restart", 3, &["--snapshot-count", "200"]);
    let (client, [one, two, three]) = sessions(&cluster).await;
    let permits = |count| LockSpec::semaphore("gpus", count, 3);
    let first = one.lock("db").with(permits(2)).await.unwrap();
    first.downgrade().await.unwrap();
    // The first set is recovered from a checkpoint, and the others from the log.
    eventually("checkpoints", || async {
        for _ in 0..50 {
            client.kv().put(Put::new("k", "")).await.ok();
        }
        let has_one = |node| cluster.log(node).contains("wrote a checkpoint");
        (0..3).all(has_one).then_some(())
    })
    .await;
    let second = two.lock("db").shared().with(permits(1)).await.unwrap();
    let third = tokio::spawn(three.lock("db").shared().with(permits(2)).into_future());
    cluster.waiters("gpus", 1).await;
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.leader().await;
    for guard in [&first, &second] {
        assert!(client.check("db", guard.token()).await.unwrap());
    }
    second.release().await.unwrap();
    assert_eq!(cluster.lock("gpus").await["waiters_total"], 1);
    first.release().await.unwrap();
    granted(third).await.release().await.unwrap();
}

#[tokio::test]
async fn a_restore_frees_shared_locks_sets_and_barriers() {
    let mut cluster = Cluster::ready("sets-restore", 1).await;
    let (client, [one, two]) = sessions(&cluster).await;
    let _first = one.lock("db").shared().with("a").await.unwrap();
    let second = two.lock("db").limit(2).await.unwrap();
    let _waiter = tokio::spawn(two.lock("b").with("a").into_future());
    let barrier = one.barrier("start", 2);
    let _party = tokio::spawn(async move { barrier.wait().await });
    cluster.waiters("a", 1).await;
    eventually("a party", || async { client.barriers().await.ok()?.pop() }).await;
    save(&cluster, "").await;
    restore(&mut cluster).await;

    let (client, [new]) = sessions(&cluster).await;
    assert_eq!(client.locks().await.unwrap(), []);
    assert_eq!(client.barriers().await.unwrap(), []);
    let all = new.lock("db").with("a").with("b").try_now().await.unwrap();
    assert!(all.token() > second.token());
    in_time(second.lost()).await;
}

#[tokio::test]
async fn at_the_quota_locks_can_still_be_taken_downgraded_and_released() {
    let cluster = Cluster::start_with("sets-quota", 1, &["--quota-backend-bytes", "200000"]);
    let (client, [one, two]) = sessions(&cluster).await;
    let writer = one.lock("db").await.unwrap();
    let set = one.lock("a").limit(2).with("b").await.unwrap();
    let reader = tokio::spawn(two.lock("db").shared().with("b").into_future());
    cluster.waiters("db", 1).await;
    let mut keys = 0..;
    eventually("the quota", || {
        let (kv, key) = (client.kv(), format!("k{}", keys.next().unwrap()));
        async move { kv.put(Put::new(key, vec![0; 50_000])).await.err() }
    })
    .await;
    let new = two.lock("c").shared().await.unwrap();
    new.release().await.unwrap();
    writer.downgrade().await.unwrap();
    set.release().await.unwrap();
    granted(reader).await.release().await.unwrap();
    writer.release().await.unwrap();
    assert_eq!(client.locks().await.unwrap(), []);
}

#[tokio::test]
async fn the_server_rejects_bad_requests_and_changes_nothing() {
    let cluster = Cluster::ready("sets-invalid", 1).await;
    let (_, [session]) = sessions(&cluster).await;
    let before = revision(&cluster).await;
    let a = || session.lock("a");
    let too_many = (0..64).fold(a(), |request, nth| request.with(nth.to_string()));
    for (request, expected) in [
        (a().limit(2).permits(3), "INVALID_PERMITS"),
        (a().limit(2).permits(0), "INVALID_PERMITS"),
        (a().limit(0), "INVALID_PERMITS"),
        (a().permits(1), "INVALID_PERMITS"),
        (a().with(LockSpec::semaphore("b", 0, 0)), "INVALID_PERMITS"),
        (a().with(LockSpec::shared("a")), "INVALID_LOCKS"),
        (a().with("b").reentrant(), "INVALID_LOCKS"),
        (too_many, "INVALID_LOCKS"),
        (a().with(""), "INVALID_NAME"),
    ] {
        assert_eq!(reason(in_time(request).await), expected);
    }
    let nobody = session.barrier("start", 0);
    assert_eq!(reason(in_time(nobody.wait()).await), "INVALID_PARTIES");
    assert_eq!(revision(&cluster).await, before);
}
