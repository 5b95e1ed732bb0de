//! Tests that the order of jobs survives restarts, checkpoint transfers, restores and upgrades.

use std::time::Duration;

use conclave_client::{
    Client, NewJob, Put, QueueOrdering, QueuePolicy, QueueSettings, SetQueuePolicyRequest,
};
use conclave_harness::{Cluster, Directory, binary, releases::released};
use conclave_testkit::{TIMEOUT, eventually};
use serde_json::json;

use crate::support::{
    client::reason,
    members::{UNFINISHED, assert_equal, make_leader, replace},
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
    eventually("the new apply version", || is_upgraded(&cluster)).await;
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

async fn is_upgraded(cluster: &Cluster) -> Option<()> {
    (queue(cluster, "create probe --unordered").await.code == 0).then_some(())
}

/// Asserts that a server rejects every new option, and enqueues nothing. It is made the leader,
/// since clients move there.
async fn assert_rejects_ordering(cluster: &Cluster, node: usize) {
    make_leader(cluster, node).await;
    let client = Client::connect([&cluster.endpoints()[node]]).unwrap();
    let session = cluster.session(&client, 4 * TIMEOUT).await;
    let (jobs, job) = (session.queue("early"), || NewJob::new("x"));
    jobs.put("plain").await.unwrap();
    let mut claim = jobs.take().await.unwrap().remove(0);
    for new in [
        job().batch("b"),
        job().after("b"),
        job().key("k").replace(),
        job().attempts(1),
    ] {
        assert_eq!(reason(jobs.put(new.clone()).await), UNFINISHED);
        assert_eq!(reason(claim.ack_and_put([new]).await), UNFINISHED);
    }
    claim.ack().await.unwrap();
    let fair = QueueOrdering {
        fair: Some(true),
        ..QueueOrdering::default()
    };
    let (queues, policy) = (client.queues(), QueuePolicy::default());
    let set = queues.set_ordering("early", fair, policy, QueueSettings::default());
    assert_eq!(reason(set.await), UNFINISHED);
    let none = jobs.take().wait(Duration::from_millis(50)).await.unwrap();
    assert!(none.is_empty());
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn ordering_waits_for_the_last_member_and_then_follows_older_jobs() {
    let (old, current) = (released("0.1.2"), binary());
    let directory = Directory::new("order-upgrade");
    let mut cluster = Cluster::start_programs(directory, &[&*old; 3], Box::new(|_, _| ()));
    ok(&cluster, "put older first --group g").await;
    ok(&cluster, "put older v1 --group g --unique k").await;
    for node in [1, 2] {
        replace(&mut cluster, node, current).await;
    }
    assert_rejects_ordering(&cluster, 0).await;
    assert_rejects_ordering(&cluster, 1).await;

    replace(&mut cluster, 0, current).await;
    eventually("the new apply version", || is_upgraded(&cluster)).await;
    let replaced = prepare(&cluster).await;
    make_leader(&cluster, 0).await;
    assert_order(&cluster, &replaced).await;

    // Jobs from before the upgrade keep their group's concurrency of 1, and can be replaced.
    ok(&cluster, "create older --group-concurrency 2").await;
    ok(&cluster, "put older v2 --unique k --replace").await;
    let (_, first) = take(&cluster, "older").await;
    assert_none_starts(&cluster, "older").await;
    ok(&cluster, &format!("ack {first}")).await;
    complete(&cluster, "older", "v2").await;
    assert_equal(&mut cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn unordered_groups_and_batch_outcomes_wait_for_the_last_member_of_0_1_3() {
    let (old, current) = (released("0.1.3"), binary());
    let directory = Directory::new("unordered-upgrade");
    let mut cluster = Cluster::start_programs(directory, &[&*old; 3], Box::new(|_, _| ()));
    let is_ready =
        || async { (queue(&cluster, "create older --fair").await.code == 0).then_some(()) };
    eventually("apply version 6", is_ready).await;
    for line in [
        "put older a1 --group a --batch old",
        "put older a2 --group a",
        "put older b1 --group b --batch old",
        "put older c1 --group c",
        "put waiters w --after old",
    ] {
        ok(&cluster, line).await;
    }
    complete(&cluster, "older", "a1").await;
    for node in [1, 2] {
        replace(&mut cluster, node, current).await;
    }
    for node in [0, 1] {
        make_leader(&cluster, node).await;
        let client = Client::connect([&cluster.endpoints()[node]]).unwrap();
        let session = cluster.session(&client, 4 * TIMEOUT).await;
        let waiter = NewJob::new("x").after("old").even_if_failed();
        assert_eq!(reason(session.queue("early").put(waiter).await), UNFINISHED);
        let unordered = SetQueuePolicyRequest {
            queue: "early".to_owned(),
            unordered: Some(true),
            ..SetQueuePolicyRequest::default()
        };
        let queues = client.queues();
        assert_eq!(reason(queues.set_options(unordered).await), UNFINISHED);
        // An old member ignores the group, and can neither cancel matches nor rank jobs.
        let search = || queues.find("older").group("c");
        assert_eq!(search().step().await.unwrap().unwrap().len(), 1);
        match node {
            0 => assert_eq!(reason(search().cancel().await), UNFINISHED),
            _ => assert_eq!(search().cancel().await.unwrap().len(), 1),
        }
        let many = Vec::from_iter(1_000..3_000);
        assert!(queues.cancel(&many).await.unwrap().is_empty());
    }
    ok(&cluster, "create older --unordered=false").await;

    replace(&mut cluster, 0, current).await;
    eventually("the new apply version", || is_upgraded(&cluster)).await;
    complete(&cluster, "older", "b1").await;
    complete(&cluster, "older", "a2").await;
    let waiter = queue(&cluster, "take waiters --wait 20s -o json").await;
    assert_eq!(waiter.json()["awaited"]["old"]["done"], 2);
    let replaced = prepare(&cluster).await;
    make_leader(&cluster, 0).await;
    assert_order(&cluster, &replaced).await;
    assert_equal(&mut cluster).await;
}
