//! Tests `--max-request-bytes` far above its default.

use conclave_client::{Client, Get, Put};
use conclave_harness::{Cluster, Directory, binary, releases::released};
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

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn large_requests_wait_for_the_end_of_an_upgrade() {
    let released = released("0.1.1");
    let current = binary();
    let mut cluster = Cluster::start_programs(
        Directory::new("large-mixed"),
        &[released.as_path(); 2],
        Box::new(|_, _| ()),
    );
    eventually("a timestamp", || async {
        cluster.client().timestamp().await.ok()
    })
    .await;
    let kv = client(&cluster, 0).kv();
    let put = || kv.put(Put::new("k", vec![1; 4 << 20]));
    for node in 0..2 {
        cluster.kill(node);
        cluster.install(node, current);
        cluster.spawn_with(node, &FLAGS[..1]);
        ready(cluster.ports(node).0).await;
        if node == 0 {
            let early = put().await.unwrap_err().to_string();
            assert!(early.contains("upgrade"), "{early}");
        }
    }
    eventually("a large put", || async { put().await.ok() }).await;
}
