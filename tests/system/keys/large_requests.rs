//! Tests `--max-request-bytes` far above its default.

use conclave_client::{Client, Get, Put};
use conclave_harness::Cluster;
use conclave_testkit::{eventually, ready};

use crate::support::snapshots::{restore, save};

/// The election timeout is long because debug builds are slow with such large values.
const FLAGS: &[&str] = &["--max-request-bytes=33554432", "--election-timeout=3000"];
const BYTES: usize = (32 << 20) - 1_024;

fn client(cluster: &Cluster, node: usize) -> Client {
    Client::connect(&cluster.endpoints()[node..=node]).unwrap()
}

async fn put(cluster: &Cluster, node: usize, byte: u8) {
    let kv = client(cluster, node).kv();
    eventually("a put", || async {
        kv.put(Put::new("k", vec![byte; BYTES])).await.ok()
    })
    .await;
}

async fn assert_has(cluster: &Cluster, node: usize, byte: u8) {
    let found = eventually("the value", || async {
        client(cluster, node).kv().get(Get::new("k")).await.ok()
    })
    .await;
    assert!(found.kvs[0].value == vec![byte; BYTES]);
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_value_of_32_mib_is_restored_fetched_forwarded_and_replayed() {
    let mut cluster = Cluster::start_with("large", 1, FLAGS);
    ready(cluster.ports(0).0).await;
    put(&cluster, 0, 1).await;
    save(&cluster, "").await;
    restore(&mut cluster).await;
    cluster.extend();
    cluster.join(1).await;
    assert_has(&cluster, 1, 1).await;
    put(&cluster, 1, 2).await;
    cluster.kill(1);
    cluster.spawn(1);
    assert_has(&cluster, 1, 2).await;
}
