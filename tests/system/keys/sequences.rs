//! Tests sequences and lock-guarded writes on real servers.

use std::{collections::BTreeSet, time::Duration};

use conclave_client::{Client, Error, Put, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::eventually;
use serde_json::Value;
use tokio::task::JoinSet;

const TTL: Duration = Duration::from_secs(30);

#[tokio::test]
async fn kv_next_numbers_keys_in_sequence_and_its_name_cannot_be_locked() {
    let cluster = Cluster::ready("sequence", 1).await;
    let next = ["kv", "next", "guests", "me"];
    for key in [
        "guests/00000000000000000001\n",
        "guests/00000000000000000002\n",
    ] {
        let put = cluster.run(next).await;
        assert_eq!((put.code, &put.stdout[..]), (0, key), "{put:?}");
    }
    let deleted = cluster.run(["kv", "del", "--prefix", "guests/"]).await;
    assert_eq!(deleted.code, 0, "{deleted:?}");
    assert!(cluster.run(next).await.stdout.ends_with("3\n"));
    let lost = ["kv", "next", "guests", "you", "--lease", "abc123"];
    let rejected = cluster.run(lost).await;
    assert_eq!(rejected.code, 1);
    assert!(
        rejected.stderr.contains("lease not found"),
        "{}",
        rejected.stderr
    );
    let lock = cluster.run(["lock", "guests", "--", "true"]).await;
    assert!(lock.error_message().contains("sequence"), "{lock:?}");
    let within = ["lock", "deploy", "--", "conclave", "kv", "next", "deploy"];
    let rejected = cluster.run(within).await;
    assert!(
        rejected
            .error_message()
            .contains("name is in use by a lock or election"),
        "{rejected:?}"
    );
}

async fn value(cluster: &Cluster) -> Value {
    let found = cluster.run(["kv", "get", "a", "-o", "json"]).await.json();
    found["kvs"][0]["value"].clone()
}

#[tokio::test]
async fn a_guarded_write_is_rejected_after_its_lock_is_lost() {
    let cluster = Cluster::ready("guarded-keys", 1).await;
    let script = "conclave kv put a 1 --guard && conclave unlock deploy --force --reason stuck &&
        conclave kv put a 2 --guard";
    let ended = cluster
        .run(["lock", "deploy", "--", "sh", "-c", script])
        .await;
    assert_ne!(ended.code, 0, "{ended:?}");
    assert_eq!(value(&cluster).await, "1", "{ended:?}");

    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let lock = session.lock("deploy").await.unwrap();
    let kv = client.kv().guarded("deploy", lock.token());
    let before = kv.put(Put::new("a", "3").previous()).await.unwrap();
    assert_eq!(before.previous.unwrap().value, "1".as_bytes());
    lock.release().await.unwrap();
    let rejected = kv.put(Put::new("a", "4")).await;
    assert!(
        matches!(rejected, Err(Error::NotHolder { .. })),
        "{rejected:?}"
    );
    assert_eq!(value(&cluster).await, "3");
}

async fn number(client: Client, times: usize) -> Vec<u64> {
    let options = SessionOptions {
        ttl: TTL,
        ..SessionOptions::default()
    };
    let session = eventually("a session", || async {
        client.session(options.clone()).await.ok()
    })
    .await;
    let mut numbers = Vec::new();
    for _ in 0..times {
        let next = session.sequence("all").next("x").await.unwrap();
        numbers.push(next.number);
    }
    numbers
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn sequence_numbers_have_no_gaps_while_leaders_are_killed() {
    const CLIENTS: usize = 8;
    const TIMES: usize = 100;
    let mut cluster = Cluster::ready("sequence-once", 3).await;
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        clients.spawn(number(cluster.client(), TIMES));
    }
    cluster.crash_leader_twice().await;
    let mut numbers = BTreeSet::new();
    while let Some(got) = clients.join_next().await {
        numbers.extend(got.unwrap());
    }
    assert!(numbers.into_iter().eq(1..=(CLIENTS * TIMES) as u64));
}
