//! Tests that the Rust client merges concurrent puts and acks, and that callers cannot tell.

use std::{convert::Infallible, future, pin::Pin, task::Poll, time::Duration};

use conclave_client::{Error, NewJob, Queue};
use conclave_harness::Cluster;
use conclave_testkit::TIMEOUT;
use rustix::process::Signal;
use tokio::{task::JoinSet, time::timeout};

use crate::support::queues::{ok, stats, until};

async fn start(name: &str) -> (Cluster, Queue) {
    let cluster = Cluster::ready(name, 1).await;
    let session = cluster.session(&cluster.client(), TIMEOUT).await;
    (cluster, session.queue("q"))
}

/// The number of completed calls of a `Queue` method.
pub fn calls(cluster: &Cluster, method: &str) -> u64 {
    cluster.requests(0, &format!("Queue/{method}"))
}

/// Polls a call once, without letting other tasks run.
pub async fn begin<F: Future>(call: F) -> Pin<Box<F>> {
    let mut call = Box::pin(call);
    let polled = future::poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx))).await;
    assert!(polled.is_pending());
    call
}

/// Begins all calls before any can finish, and returns their results in order.
async fn together<F: Future>(calls: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let (mut begun, mut results) = (Vec::new(), Vec::new());
    for call in calls {
        begun.push(begin(call).await);
    }
    for call in begun {
        results.push(timeout(TIMEOUT, call).await.unwrap());
    }
    results
}

#[tokio::test]
async fn concurrent_puts_share_a_call_and_each_gets_its_own_number() {
    let (cluster, queue) = start("merge-puts").await;
    let puts = together((0..50).map(|n| queue.put(n.to_string()))).await;
    assert_eq!(calls(&cluster, "Put"), 1);
    let claims = queue.take().max(100).await.unwrap();
    assert_eq!(claims.len(), 50);
    for (n, (put, claim)) in puts.into_iter().zip(&claims).enumerate() {
        assert_eq!(put.unwrap().number, claim.number());
        assert_eq!(claim.body(), &n.to_string());
    }
    let keyed = together((0..5).map(|_| queue.put(NewJob::new("x").key("k")))).await;
    assert_eq!(keyed.iter().flatten().filter(|it| it.is_new).count(), 1);
    assert_eq!(calls(&cluster, "Put"), 6);
}

#[tokio::test]
async fn concurrent_producers_keep_their_order_across_several_calls_per_round() {
    let (_cluster, queue) = start("merge-order").await;
    let mut producers = JoinSet::new();
    for _ in 0..300 {
        let queue = queue.clone();
        producers.spawn(async move {
            let mut numbers = Vec::new();
            for _ in 0..3 {
                numbers.push(queue.put(vec![0; 7_000]).await.unwrap().number);
            }
            numbers
        });
    }
    let all = timeout(TIMEOUT, producers.join_all()).await.unwrap();
    assert!(all.iter().all(|numbers| numbers.is_sorted()));
    let mut numbers = all.concat();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=900));
}

#[tokio::test]
async fn a_rejection_fails_only_the_puts_that_cause_it() {
    let (cluster, queue) = start("merge-full").await;
    ok(&cluster, "create q --jobs-max 10").await;
    let job = |n| match n {
        2 => NewJob::new("x")
            .delay(TIMEOUT)
            .due(std::time::SystemTime::now()),
        _ => NewJob::new("x"),
    };
    let puts = together((0..4).map(|n| queue.put(job(n)))).await;
    let is_expected = matches!(
        puts[..],
        [Ok(_), Ok(_), Err(Error::InvalidArgument { .. }), Ok(_)]
    );
    assert!(is_expected, "{puts:?}");
    let puts = together((0..20).map(|_| queue.put("x"))).await;
    let is_full = |put: &&_| matches!(put, Err(Error::QueueFull { .. }));
    assert_eq!(puts.iter().flatten().count(), 7);
    assert_eq!(puts.iter().filter(is_full).count(), 13);
    assert_eq!(stats(&cluster, "q").await["totals"]["put"], 10);
}

#[tokio::test]
async fn a_put_that_is_not_polled_blocks_no_other() {
    let (_cluster, queue) = start("merge-unpolled").await;
    let first = begin(queue.put("first")).await;
    timeout(TIMEOUT, queue.put("second"))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(first.await.unwrap().number, 1);
}

#[tokio::test]
async fn cancelling_drops_an_unsent_put_and_no_other() {
    let (_cluster, queue) = start("merge-cancel").await;
    let first = begin(queue.put("first")).await;
    let cancelled = begin(queue.put("cancelled")).await;
    let kept = begin(queue.put("kept")).await;
    drop((cancelled, first));
    timeout(TIMEOUT, kept).await.unwrap().unwrap();
    let claims = queue.take().max(10).await.unwrap();
    assert_eq!(Vec::from_iter(claims.iter().map(|it| it.body())), ["kept"]);
}

#[tokio::test]
async fn a_stale_claim_fails_only_its_own_ack_and_a_dropped_ack_is_sent() {
    let (cluster, queue) = start("merge-acks").await;
    queue.put_all(["x"; 10]).await.unwrap();
    let mut claims = queue.take().max(10).await.unwrap();
    let stale = claims[3].number();
    cluster.client().queues().cancel(&[stale]).await.unwrap();
    drop(begin(claims.pop().unwrap().ack()).await);
    let mut acks = together(claims.into_iter().map(|claim| claim.ack())).await;
    assert!(matches!(acks.remove(3), Err(Error::ClaimLost { jobs }) if jobs == [stale]));
    assert!(acks.iter().all(Result::is_ok), "{acks:?}");
    assert_eq!(calls(&cluster, "Finish"), 1);
    assert_eq!(stats(&cluster, "q").await["totals"]["done"], 9);
}

#[tokio::test]
async fn a_lost_session_fails_all_merged_calls() {
    let cluster = Cluster::ready("merge-lost", 1).await;
    let ttl = Duration::from_secs(5);
    let queue = cluster.session(&cluster.client(), ttl).await.queue("q");
    queue.put_all(["x"; 5]).await.unwrap();
    let claims = queue.take().max(5).await.unwrap();
    cluster.signal(0, Signal::STOP);
    let (puts, acks) = tokio::join!(
        together((0..5).map(|_| async { queue.put("x").await.map(drop) })),
        together(claims.into_iter().map(|claim| claim.ack())),
    );
    for result in puts.into_iter().chain(acks) {
        assert!(matches!(result, Err(Error::SessionLost(_))), "{result:?}");
    }
}

#[tokio::test]
async fn a_worker_takes_and_acknowledges_many_jobs_per_call() {
    let (cluster, queue) = start("merge-worker").await;
    queue.put_all(vec!["x"; 1_000]).await.unwrap();
    let worker = queue.worker().concurrency(50);
    let _worker = tokio::spawn(worker.run(|_| async { Ok::<_, Infallible>(()) }));
    until(&cluster, "q", "waiting", 1).await;
    until(&cluster, "q", "claimed", 0).await;
    assert_eq!(stats(&cluster, "q").await["totals"]["done"], 1_000);
    let counts = [calls(&cluster, "Take"), calls(&cluster, "Finish")];
    assert!(counts.iter().all(|it| (10..=25).contains(it)), "{counts:?}");
}

#[tokio::test]
async fn the_benchmark_with_workers_needs_less_than_a_call_per_job() {
    let cluster = Cluster::ready("merge-bench", 1).await;
    let line = "bench queue --workers 64 --clients 64 --seconds 2 -o json";
    let report = cluster.run(line.split(' ')).await.json();
    assert_eq!(report["violations"], 0);
    let counts = ["Put", "Take", "Finish"].map(|method| calls(&cluster, method));
    assert!(counts.iter().sum::<u64>() < report["ops"].as_u64().unwrap());
}
