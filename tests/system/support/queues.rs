//! Runs `conclave queue`, and waits for the state of a queue.

use conclave_client::Client;
use conclave_harness::{Cluster, Ended};
use conclave_testkit::eventually;
use serde_json::Value;

/// Runs `conclave queue` with the arguments in `line`.
pub async fn queue(cluster: &Cluster, line: &str) -> Ended {
    cluster
        .run(["queue"].into_iter().chain(line.split(' ')))
        .await
}

/// Like `queue`, but asserts success and returns stdout.
pub async fn ok(cluster: &Cluster, line: &str) -> String {
    let ended = queue(cluster, line).await;
    assert_eq!(ended.code, 0, "{line}: {ended:?}");
    ended.stdout.trim().to_owned()
}

pub async fn stats(cluster: &Cluster, queue: &str) -> Value {
    let stats = ["queue", "stats", queue, "-o", "json"];
    cluster.run(stats).await.json()
}

pub async fn until(cluster: &Cluster, queue: &str, what: &str, count: u64) {
    eventually(what, || async {
        (stats(cluster, queue).await[what] == count).then_some(())
    })
    .await;
}

/// Waits until a queue has these numbers of unclaimed and claimed jobs.
pub async fn jobs(client: &Client, queue: &str, expected: (u64, u64)) {
    eventually(&format!("{expected:?} jobs in {queue}"), || async {
        let it = client.queues().stats(queue).await.ok()?.unwrap_or_default();
        ((it.ready + it.retrying, it.claimed) == expected).then_some(())
    })
    .await;
}

/// Waits until more than `count` takes wait for a queue, and returns their number.
pub async fn takes_above(client: &Client, queue: &str, count: u64) -> u64 {
    eventually(&format!("more than {count} takes of {queue}"), || async {
        let waiting = client.queues().stats(queue).await.ok()??.waiting;
        (waiting > count).then_some(waiting)
    })
    .await
}
