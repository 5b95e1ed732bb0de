//! Tests the client's prefix cache on a real server.

use std::time::Duration;

use conclave_client::{Cache, CacheSnapshot, Client, Put, Txn};
use conclave_harness::Cluster;
use conclave_testkit::TIMEOUT;
use tokio::time::timeout;

use crate::support::snapshots::{recreate, restart_empty, restore, save};

async fn put(client: &Client, key: &'static str, value: &'static str) -> i64 {
    let written = client.kv().put(Put::new(key, value)).await;
    written.unwrap().revision
}

async fn until(cache: &mut Cache, is_done: impl Fn(&CacheSnapshot) -> bool) -> CacheSnapshot {
    let mut snapshot = cache.snapshot();
    while !is_done(&snapshot) {
        let changed = timeout(TIMEOUT, cache.changed()).await;
        snapshot = changed.unwrap_or_else(|_| panic!("stuck at {snapshot:?}"));
    }
    snapshot
}

fn contents(snapshot: &CacheSnapshot) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes);
    let pairs = snapshot
        .iter()
        .map(|kv| format!("{}={}", text(&kv.key), text(&kv.value)));
    Vec::from_iter(pairs).join(" ")
}

#[tokio::test]
async fn snapshots_of_a_large_prefix_never_show_half_a_transaction() {
    let cluster = Cluster::ready("cache-large", 1).await;
    let client = cluster.client();
    for batch in 0..30 {
        let puts = (0..100).map(|n| Put::new(format!("c/{batch}/{n}"), "v"));
        client.kv().txn(Txn::default().then(puts)).await.unwrap();
    }
    put(&client, "c0", "outside").await;
    // These are on the first page and on the last.
    let write = |n: u32| Txn::default().then(["c/!", "c/~"].map(|it| Put::new(it, n.to_string())));
    let kv = client.kv();
    kv.txn(write(0)).await.unwrap();
    let writer = tokio::spawn(async move {
        for n in 1..=100 {
            kv.txn(write(n)).await.unwrap();
        }
    });
    let mut cache = client.cache("c/").await.unwrap();
    let first = cache.snapshot();
    let is_last = |snapshot: &CacheSnapshot| {
        let (low, high) = (snapshot.get("c/!").unwrap(), snapshot.get("c/~").unwrap());
        assert_eq!((snapshot.len(), &low.value), (3_002, &high.value));
        assert_eq!(snapshot.revision(), high.mod_revision);
        high.value == "100"
    };
    until(&mut cache, is_last).await;
    writer.await.unwrap();
    client.kv().delete("c/!").await.unwrap();
    until(&mut cache, |snapshot| snapshot.get("c/!").is_none()).await;
    is_last(&first);
}

#[tokio::test]
async fn a_cache_outlasts_an_outage_a_compaction_and_a_restore() {
    let mut cluster = Cluster::ready("cache-outage", 1).await;
    let client = cluster.client();
    put(&client, "c/a", "1").await;
    save(&cluster, "").await;
    let mut cache = client.cache("c/").await.unwrap();
    cluster.kill(0);
    let stale = until(&mut cache, |snapshot| snapshot.stale().is_some()).await;
    assert_eq!(contents(&stale), "c/a=1");

    // Blocking calls keep the cache from running until the changes are compacted.
    cluster.spawn(0);
    let is_serving = |_| cluster.conclave(["tso"]).output().unwrap().status.success();
    assert!((0..5).any(is_serving), "the server has not restarted");
    for line in ["kv del c/a", "kv put c/b 2", "kv put d 3", "compact"] {
        let ended = cluster.conclave(line.split(' ')).output().unwrap();
        assert!(ended.status.success(), "{ended:?}");
    }
    let current = until(&mut cache, |it| contents(it) == "c/b=2").await;
    assert!(current.stale().is_none());

    restore(&mut cluster).await;
    until(&mut cache, |it| contents(it) == "c/a=1").await;
    let revision = put(&client, "c/c", "3").await;
    until(&mut cache, |it| it.revision() == revision).await;
}

#[tokio::test]
async fn a_cache_that_is_current_does_not_reload_after_a_compaction() {
    let cluster = Cluster::ready("cache-compacted", 1).await;
    let client = cluster.client();
    put(&client, "c/a", "1").await;
    let mut cache = client.cache("c/").await.unwrap();
    put(&client, "other", "1").await;
    let revision = put(&client, "other", "2").await;
    client.compact(revision.cast_unsigned()).await.unwrap();
    // Long enough for a check of the history.
    let changed = timeout(Duration::from_secs(3), cache.changed()).await;
    assert!(changed.is_err(), "{changed:?}");
}

#[tokio::test]
async fn a_cache_detects_a_recreated_cluster_that_reuses_its_revisions() {
    let mut cluster = Cluster::ready("cache-recreated", 1).await;
    let client = cluster.client();
    let mut cache = client.cache("c/").await.unwrap();
    let revision = put(&client, "c/a", "1").await;
    until(&mut cache, |it| contents(it) == "c/a=1").await;
    // The cache has the first value from its watch, and the second from a read.
    for value in ["2", "3"] {
        // Blocking calls keep the cache from running until the revision is the same again.
        restart_empty(&mut cluster);
        let succeeds = |line: &str| {
            let ended = cluster.conclave(line.split(' ')).output();
            ended.unwrap().status.success()
        };
        assert!((0..5).any(|_| succeeds("tso")));
        assert!(succeeds(&format!("kv put c/a {value}")));
        let snapshot = until(&mut cache, |it| contents(it) == format!("c/a={value}")).await;
        assert_eq!(snapshot.revision(), revision);
    }
    recreate(&mut cluster).await;
    until(&mut cache, CacheSnapshot::is_empty).await;
}
