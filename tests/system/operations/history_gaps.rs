//! Tests that the history neither claims what it does not know, nor hides what it does.

use std::{fs, time::Duration};

use conclave_client::{HistoryQuery, HistorySubject, Put};
use conclave_harness::Cluster;
use conclave_proto::etcd::etcdserverpb::{
    LeaseGrantRequest, PutRequest, kv_client::KvClient, lease_client::LeaseClient,
};
use conclave_testkit::eventually;
use serde_json::json;
use tonic::transport::Endpoint;

use super::history::history;
use crate::support::{
    cli::{ok, run},
    client::named,
    fixtures::restored_from,
    snapshots::{restore, save},
    users::{add_users, login},
};

/// Holds a lock as an etcd client does.
async fn lock_with_lease(cluster: &Cluster, key: String) {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", cluster.ports(0).0));
    let channel = endpoint.unwrap().connect_lazy();
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    let mut leases = LeaseClient::new(channel.clone());
    leases.lease_grant(grant).await.unwrap();
    let put = PutRequest {
        key: key.into(),
        lease: 7,
        ..PutRequest::default()
    };
    KvClient::new(channel).put(put).await.unwrap();
}

/// Backs up a lock, a term, a claim and an etcd client's lock, and restores them.
async fn restore_busy(cluster: &mut Cluster) {
    let client = cluster.client();
    let session = client.session(named("deployer")).await.unwrap();
    let _held = session.lock("deploy").await.unwrap();
    let _term = session.campaign("primary").await.unwrap();
    session.queue("mail").put("x").await.unwrap();
    let _claim = session.queue("mail").take().await.unwrap();
    lock_with_lease(cluster, "leased/7".to_owned()).await;
    save(cluster, "").await;
    session.close().await.unwrap();
    restore(cluster).await;
}

async fn assert_unknown(cluster: &Cluster, selections: &[&str]) {
    for line in selections {
        let events = history(cluster, line, &["/unknown/cause", "/summary"]).await;
        assert_eq!(events.as_array().unwrap().len(), 1, "{line}: {events}");
        assert_eq!(events[0][0], "restore", "{line}: {events}");
        let summary = events[0][1].as_str().unwrap();
        assert!(summary.contains("unknown"), "{summary}");
        assert!(!summary.contains("held for"), "{summary}");
    }
    let empty = run(cluster, "history lock other").await;
    assert!(
        empty.stderr.contains("the cluster was restored"),
        "{empty:?}"
    );
}

#[tokio::test]
async fn what_a_restore_has_lost_reads_as_unknown_and_nothing_else_does() {
    let mut cluster = Cluster::ready("history-gap", 1).await;
    restore_busy(&mut cluster).await;
    let lost = [
        "lock deploy",
        "election primary",
        "lock leased",
        "session",
        "job 1",
    ];
    assert_unknown(&cluster, &lost).await;

    let gaps = &run(&cluster, "history -o json").await.json()["gaps"];
    assert_eq!(gaps.as_array().unwrap().len(), 1, "{gaps}");
    let granted = history(&cluster, "lock leased", &["/since_ms"]).await;
    assert_eq!(gaps[0]["since_ms"], granted[0][0], "the last entry");
    let before = run(&cluster, "history lock other --until 1h").await;
    assert!(!before.stderr.contains("may be missing"), "{before:?}");
    let session = cluster.client().session(named("later")).await.unwrap();
    let _held = session.lock("later").await.unwrap();
    let later = history(&cluster, "lock later", &["/unknown"]).await;
    assert_eq!(later, json!([[null]]));
}

#[tokio::test]
async fn the_same_holds_for_a_backup_of_the_first_release_with_a_history() {
    let mut cluster = restored_from("0.1.3", 1).await;
    cluster.spawn(0);
    cluster.leader().await;
    let lost = [
        "lock first/lock",
        "election first/election",
        "lock first/etcd",
        "session 5559e563ef77a4d4",
    ];
    assert_unknown(&cluster, &lost).await;
}

#[tokio::test]
async fn grants_that_are_still_held_appear_in_every_list_that_covers_them() {
    let cluster = Cluster::ready("history-held", 1).await;
    lock_with_lease(&cluster, format!("long/7:{}", "o".repeat(1_100_000))).await;
    add_users(&cluster).await;
    let session = login(&cluster, "ann").session(named("a")).await.unwrap();
    let _held = session.lock("deploy").await.unwrap();
    let held = async |line: &str| {
        let events = history(&cluster, line, &["/action", "/name"]).await;
        let events = events.as_array().unwrap().iter();
        Vec::from_iter(events.filter(|it| it[0] == "held").map(|it| it[1].clone()))
    };
    assert_eq!(held("lock --user root:pw").await, ["long", "deploy"]);
    assert_eq!(held("--at 0s --user ann:pw").await, ["deploy"]);
    assert_eq!(held("--at 1h --user root:pw").await, [""; 0]);
    let line = format!("session {:x} --user root:pw", session.id());
    assert_eq!(held(&line).await, ["deploy"]);

    let root = login(&cluster, "root");
    let many = root.session(named("b")).await.unwrap();
    let mut locks = Vec::new();
    for number in 0..100 {
        locks.push(many.lock(format!("many-{number}")).await.unwrap());
    }
    let all = HistoryQuery::default().about(HistorySubject::Lock, "");
    let found = root.history(all, 1).await.unwrap();
    assert_eq!((found.events.len(), found.has_more_grants), (100, true));
}

#[tokio::test]
async fn a_purged_job_leads_to_the_purge_and_other_jobs_do_not() {
    let cluster = Cluster::ready("history-purged", 1).await;
    for queue in ["mail", "other", "mail", "mail", "other"] {
        ok(&cluster, &format!("queue put {queue} x")).await;
    }
    ok(&cluster, "queue purge mail").await;
    let ask = async |job| history(&cluster, &format!("job {job}"), &["/name", "/action"]).await;
    assert_eq!(ask(3).await, json!([["mail", "purged"]]));
    assert_eq!([ask(2).await, ask(5).await], [json!([]), json!([])]);
    ok(&cluster, "queue cancel 2").await;
    assert_eq!(ask(2).await, json!([["other", "cancelled"]]));
    let waiting = run(&cluster, "history job 5").await;
    assert!(waiting.stderr.contains("waiting or running"), "{waiting:?}");
}

#[tokio::test]
async fn a_pruning_import_is_audited_at_any_log_level() {
    let cluster = Cluster::start_with("history-prune", 1, &["--log-level=error"]);
    cluster.leader().await;
    // Long keys make it a large request, which another thread handles.
    let long = format!("cfg/b{}", "b".repeat(100_000));
    for key in ["cfg/a", &long, "cfg/c"] {
        cluster
            .client()
            .kv()
            .put(Put::new(key.to_owned(), "1"))
            .await
            .unwrap();
    }
    let file = cluster.directory().join("wrong.env");
    fs::write(&file, "other=1").unwrap();
    ok(
        &cluster,
        &format!("kv import cfg/ {} --prune", file.display()),
    )
    .await;
    let summary = "deleted 3 keys in one transaction: among the keys from cfg/a to cfg/c";
    let events = history(&cluster, "keys cfg/", &["/summary", "/address"]).await;
    assert_eq!(events, json!([[summary, "127.0.0.1"]]));
    let log = cluster.log(0);
    assert!(log.contains("cfg/a") && !log.contains("starting"), "{log}");
}

#[tokio::test]
async fn a_late_run_is_found_at_the_time_when_it_was_due() {
    let mut cluster = Cluster::ready("history-late", 1).await;
    ok(&cluster, "queue schedule often mail x --every 1s").await;
    let runs = HistoryQuery::default().about(HistorySubject::Schedule, "often");
    eventually("a run", || async {
        let found = cluster.client().history(runs.clone(), 1).await.ok()?;
        (found.events[0].action == "enqueued").then_some(())
    })
    .await;
    cluster.kill(0);
    let since = std::time::SystemTime::now();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let outage = runs.since(since).until(std::time::SystemTime::now());
    cluster.spawn(0);
    eventually("a run that was due in the outage", || async {
        let found = cluster.client().history(outage.clone(), 1).await.ok()?;
        (!found.events.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn deleting_the_key_of_a_lock_names_the_caller() {
    let cluster = Cluster::ready("history-broken", 1).await;
    lock_with_lease(&cluster, "leased/7".to_owned()).await;
    let session = cluster.client().session(named("a")).await.unwrap();
    let _held = session.lock("deploy").await.unwrap();
    // A lock that is released sooner has no event.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    ok(&cluster, "kv del leased/7").await;
    ok(&cluster, "kv del deploy/ --prefix").await;
    let fields = ["/name", "/action", "/address"];
    let [leased, deploy] = [("leased", "released"), ("deploy", "deleted")]
        .map(|(name, action)| json!([name, action, "127.0.0.1"]));
    assert_eq!(
        history(&cluster, "lock", &fields).await,
        json!([leased, deploy])
    );
    assert_eq!(
        history(&cluster, "lock --calls", &fields).await,
        json!([deploy])
    );
}
