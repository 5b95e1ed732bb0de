//! Tests that the order of jobs survives restarts, checkpoint transfers, restores and upgrades.

use conclave_client::Put;
use conclave_harness::Cluster;
use conclave_testkit::eventually;
use serde_json::json;

use crate::support::{
    fixtures::serving_data_of,
    members::make_leader,
    queues::{ok, queue},
    snapshots::{restore, save},
};

/// Claims a job for an hour, and returns its body, and its number and token.
async fn take(cluster: &Cluster, name: &str) -> (String, String) {
    let line = format!("take {name} --timeout 1h --wait 20s -o json");
    let job = queue(cluster, &line).await.json();
    let claim = format!("{} {}", job["number"], job["token"]);
    (job["body"].as_str().unwrap().to_owned(), claim)
}

async fn complete(cluster: &Cluster, name: &str, expected: &str) {
    let (body, claim) = take(cluster, name).await;
    assert_eq!(body, expected);
    ok(cluster, &format!("ack {claim}")).await;
}

async fn assert_none_starts(cluster: &Cluster, name: &str) {
    let ended = queue(cluster, &format!("take {name}")).await;
    assert_eq!(ended.code, 124, "{ended:?}");
}

/// Leaves a halted group, a fair queue within a round, an unordered group whose first jobs are
/// delayed or cancelled, a failed batch, a held job and a replaced claim, which it returns.
async fn prepare(cluster: &Cluster) -> String {
    for line in [
        "create ledger --halt-on-dead",
        "put ledger credit --group ann --attempts 1",
        "put ledger debit --group ann",
        "create renders --fair --group-concurrency 2",
        "put renders a1 --group a",
        "put renders a2 --group a",
        "put renders a3 --group a",
        "put renders a4 --group a",
        "put renders b1 --group b",
        "put pages one --batch book",
        "put pages two --batch book",
        "put books bind --after book",
        "put search v1 --unique doc",
        "create mail --fair --unordered",
        "put mail later --group a --delay 1h",
        "put mail a1 --group a",
        "put mail a2 --group a --unique a2",
        "put mail a3 --group a",
        "put mail b1 --group b",
        "put parts bad --batch kit",
        "put parts good --batch kit",
        "put kits report --after kit --even-if-failed",
    ] {
        ok(cluster, line).await;
    }
    let (_, credit) = take(cluster, "ledger").await;
    ok(cluster, &format!("nack {credit}")).await;
    complete(cluster, "renders", "a1").await;
    complete(cluster, "pages", "one").await;
    complete(cluster, "mail", "a1").await;
    ok(cluster, "find mail --unique a2 --cancel").await;
    let (_, bad) = take(cluster, "parts").await;
    ok(cluster, &format!("nack {bad} --dead")).await;
    let (_, claim) = take(cluster, "search").await;
    ok(cluster, "put search v2 --unique doc --replace").await;
    claim
}

/// Asserts that the jobs of `prepare` run in their order.
async fn assert_order(cluster: &Cluster, replaced: &str) {
    assert_none_starts(cluster, "ledger").await;
    ok(cluster, "redrive ledger").await;
    complete(cluster, "ledger", "credit").await;
    complete(cluster, "ledger", "debit").await;

    for expected in ["b1", "a2", "a3"] {
        assert_eq!(take(cluster, "renders").await.0, expected);
    }
    assert_none_starts(cluster, "renders").await;

    assert_none_starts(cluster, "books").await;
    complete(cluster, "pages", "two").await;
    complete(cluster, "books", "bind").await;

    complete(cluster, "mail", "b1").await;
    complete(cluster, "mail", "a3").await;

    assert_none_starts(cluster, "kits").await;
    complete(cluster, "parts", "good").await;
    let report = queue(cluster, "take kits --wait 20s -o json").await.json();
    let counts = json!({ "kit": { "done": 1, "dead": 1, "cancelled": 0 } });
    assert_eq!(report["awaited"], counts);

    // A restore has already ended this claim.
    queue(cluster, &format!("ack {replaced}")).await;
    complete(cluster, "search", "v2").await;
    assert_none_starts(cluster, "search").await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn the_order_survives_a_restart() {
    let mut cluster = Cluster::ready("order-restart", 1).await;
    let replaced = prepare(&cluster).await;
    cluster.kill(0);
    cluster.spawn(0);
    assert_order(&cluster, &replaced).await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn the_order_survives_a_restore() {
    let mut cluster = Cluster::ready("order-restore", 1).await;
    let replaced = prepare(&cluster).await;
    save(&cluster, "").await;
    restore(&mut cluster).await;
    assert_order(&cluster, &replaced).await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn the_order_survives_a_checkpoint_transfer() {
    const FLAGS: &[&str] = &["--snapshot-count=20", "--log-retention-bytes=1000000"];
    let mut cluster = Cluster::start_with("order-transfer", 3, FLAGS);
    let leader = cluster.leader().await;
    let (away, others) = ((leader + 1) % 3, [leader, (leader + 2) % 3]);
    cluster.kill(away);
    let replaced = prepare(&cluster).await;
    let kv = cluster.client().kv();
    eventually("a compacted log", || async {
        kv.put(Put::new("k", vec![1; 256 << 10])).await.ok()?;
        let has_compacted = |node| {
            let log = cluster.log(node);
            let later = log.split_once("a member will need a checkpoint");
            later.is_some_and(|(_, later)| later.contains("compacted the log"))
        };
        has_compacted(cluster.leader_of(&others).await).then_some(())
    })
    .await;
    cluster.spawn(away);
    make_leader(&cluster, away).await;
    assert!(cluster.log(away).contains("installing a checkpoint"));
    assert_order(&cluster, &replaced).await;
}

/// The queue of the fixture has a claimed job in the group `g`, and a ready one with the key `u`.
#[tokio::test]
async fn stored_jobs_of_0_1_2_keep_their_groups_concurrency_of_1_and_can_be_replaced() {
    let cluster = serving_data_of("0.1.2").await;
    for line in [
        "create first/queue --group-concurrency 2",
        "put first/queue next --group g",
        "put first/queue v2 --unique u --replace",
    ] {
        ok(&cluster, line).await;
    }
    complete(&cluster, "first/queue", "v2").await;
    assert_none_starts(&cluster, "first/queue").await;
    ok(&cluster, "cancel 1").await;
    complete(&cluster, "first/queue", "next").await;
}

/// The batch of the fixture has a finished job and a ready one, and a third job waits for it.
#[tokio::test]
async fn a_stored_batch_of_0_1_3_reports_its_outcome() {
    let cluster = serving_data_of("0.1.3").await;
    complete(&cluster, "first/fair", "unfinished").await;
    let waiter = queue(&cluster, "take first/fair --wait 20s -o json").await;
    assert_eq!(waiter.json()["awaited"]["first/batch"]["done"], 2);
}
