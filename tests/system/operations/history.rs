//! Tests the questions of someone on call about the past.

use std::time::Duration;

use conclave_client::Put;
use conclave_harness::Cluster;
use conclave_proto::v1::{HistoryEvent, ListHistoryRequest, history_client::HistoryClient};
use conclave_testkit::eventually;
use serde_json::{Value, json};
use tonic::transport::Endpoint;

use crate::support::{
    cli::{ok, run},
    client::named,
    fixtures::serving_data_of,
    snapshots::{restore, save},
    users::{add_users, login},
};

/// These fields of each event, oldest first.
pub async fn history(cluster: &Cluster, line: &str, fields: &[&str]) -> Value {
    let shown = run(cluster, &format!("history {line} -o json"))
        .await
        .json();
    let pick = |event: &Value| Value::from_iter(fields.iter().map(|it| event.pointer(it).cloned()));
    shown["events"]
        .as_array()
        .unwrap()
        .iter()
        .map(pick)
        .collect()
}

#[tokio::test]
async fn who_held_a_lock_and_who_ended_it() {
    let cluster = Cluster::ready("history-lock", 3).await;
    add_users(&cluster).await;
    let ann = login(&cluster, "ann");
    let first = ann.session(named("deployer-1")).await.unwrap();
    let second = ann.session(named("deployer-2")).await.unwrap();
    let _forced = first.lock("deploy").await.unwrap();
    let fields = [
        "/holder/name",
        "/holder/user",
        "/action",
        "/user",
        "/address",
        "/detail",
    ];
    let held = history(&cluster, "lock deploy --at 0s --user ann:pw", &fields).await;
    assert_eq!(held, json!([["deployer-1", "ann", "held", "", "", ""]]));

    ok(
        &cluster,
        "unlock deploy --force --reason hung --user root:pw",
    )
    .await;
    let _revoked = second.lock("deploy").await.unwrap();
    ok(
        &cluster,
        &format!("lease revoke {:x} --user root:pw", second.id()),
    )
    .await;
    assert_eq!(
        history(&cluster, "lock deploy --user root:pw", &fields).await,
        json!([
            ["deployer-1", "ann", "forced", "root", "127.0.0.1", "hung"],
            ["deployer-2", "ann", "revoked", "root", "127.0.0.1", ""],
        ])
    );
    let addresses = history(
        &cluster,
        "lock deploy -n 1 --user ann:pw",
        &["/address", "/holder/address"],
    )
    .await;
    assert_eq!(addresses, json!([["", "127.0.0.1"]]));
    let line = format!("session {:x} --user ann:pw", second.id());
    let ended = history(&cluster, &line, &["/subject", "/user"]).await;
    assert_eq!(ended, json!([["session", "root"], ["lock", "root"]]));
    let earlier = history(&cluster, "lock deploy --at 1h --user ann:pw", &fields).await;
    assert_eq!(earlier, json!([]));
}

#[tokio::test]
async fn who_purged_deleted_and_changed_a_role_is_recorded_and_logged_once() {
    let cluster = Cluster::ready("history-calls", 3).await;
    add_users(&cluster).await;
    for line in ["queue put mail a", "queue put mail b", "queue purge mail"] {
        ok(&cluster, &format!("{line} --user ann:pw")).await;
    }
    for line in [
        "kv put cfg/a 1",
        "kv put cfg/b secret",
        "kv put other 1",
        "kv del cfg/ --prefix",
        "kv del other",
    ] {
        ok(&cluster, &format!("{line} --user root:pw")).await;
    }
    let fields = ["/summary", "/user", "/address"];
    let ask =
        async |line: &str| history(&cluster, &format!("{line} --user root:pw"), &fields).await;
    assert_eq!(
        ask("--by ann").await,
        json!([[
            "purged 2 jobs (numbers between 1 and 2)",
            "ann",
            "127.0.0.1"
        ]])
    );
    let deleted = json!([["deleted 2 keys: the prefix cfg/", "root", "127.0.0.1"]]);
    assert_eq!(ask("keys").await, deleted);
    assert_eq!(ask("keys cfg/b").await, deleted);
    assert_eq!(ask("keys other").await, json!([]));
    let granted = "granted readwrite on the prefix deploy/";
    assert_eq!(
        ask("role mailer").await[1],
        json!([granted, "", "127.0.0.1"])
    );

    let logs = String::from_iter((0..3).map(|node| cluster.log(node)));
    let purges = Vec::from_iter(logs.lines().filter(|line| line.contains("purged")));
    assert_eq!(purges.len(), 1, "{purges:?}");
    for field in [r#"name="mail""#, r#"user="ann""#, r#"from="127.0.0.1""#] {
        assert!(purges[0].contains(field), "{purges:?}");
    }
    let all = ok(&cluster, "history -o json --user root:pw").await;
    assert!(!all.contains("secret") && !all.contains("$2"), "{all}");
}

#[tokio::test]
async fn a_user_sees_only_the_history_of_what_it_may_read() {
    let cluster = Cluster::ready("history-users", 1).await;
    add_users(&cluster).await;
    let root = login(&cluster, "root");
    let session = root.session(named("hidden-worker")).await.unwrap();
    let _held = session.lock("hidden").await.unwrap();
    for line in [
        "unlock hidden --force --reason hidden",
        "queue create hidden",
        "queue pause hidden",
        "kv put hidden/a 1",
        "kv del hidden/ --prefix",
        "queue schedule nightly reports x --every 1d",
        "queue run-schedule nightly",
    ] {
        ok(&cluster, &format!("{line} --user root:pw")).await;
    }
    let claim = session.queue("reports").take().await.unwrap().remove(0);
    claim.bury("hidden error").await.unwrap();
    ok(
        &cluster,
        &format!("lease revoke {:x} --user root:pw", session.id()),
    )
    .await;

    let seen = history(&cluster, "--user ann:pw", &["/action"]).await;
    assert_eq!(seen, json!([["declared"], ["enqueued"], ["died"]]));
    assert!(
        !ok(&cluster, "history -o json --user ann:pw")
            .await
            .contains("hidden")
    );
    let line = format!("session {:x} --user ann:pw", session.id());
    assert_eq!(history(&cluster, &line, &["/action"]).await, json!([]));
    for line in ["lock hidden", "queue reports", "role", "members"] {
        let ended = run(&cluster, &format!("history {line} --user ann:pw")).await;
        assert!(
            ended.error_message().contains("permission denied"),
            "{ended:?}"
        );
    }
}

#[tokio::test]
async fn the_attempts_of_a_job_outlast_it_and_stay_text() {
    let cluster = Cluster::ready("history-job", 1).await;
    let (client, hostile) = (cluster.client(), "no\x1b[2J\nway\u{202e}");
    let one = client
        .session(named("worker-1"))
        .await
        .unwrap()
        .queue("mail");
    let two = client.session(named(hostile)).await.unwrap();
    one.put_all(["flaky", "fine"]).await.unwrap();
    one.take()
        .await
        .unwrap()
        .remove(0)
        .nack_for(hostile, Duration::ZERO)
        .await
        .unwrap();
    let _lost = two.queue("mail").take().await.unwrap();
    ok(&cluster, &format!("lease revoke {:x}", two.id())).await;
    for _ in 0..2 {
        one.take().await.unwrap().remove(0).ack().await.unwrap();
    }
    let fields = [
        "/attempt",
        "/action",
        "/holder/name",
        "/holder/address",
        "/detail",
    ];
    assert_eq!(
        history(&cluster, "job 1", &fields).await,
        json!([
            [1, "failed", "worker-1", "127.0.0.1", hostile],
            [2, "failed", hostile, "127.0.0.1", "its worker was lost"],
            [3, "done", "worker-1", "127.0.0.1", ""],
        ])
    );
    assert_eq!(history(&cluster, "job 2", &fields).await, json!([]));

    let session = client.session(named("holder")).await.unwrap();
    let _held = session.lock("deploy").await.unwrap();
    client.force_release("deploy", hostile, None).await.unwrap();
    let table = ok(&cluster, "history --since 1h").await;
    assert_eq!(table.lines().count(), 1 + 5, "{table}");
    for text in [table, cluster.log(0)] {
        assert!(
            !text.contains(['\x1b', '\u{202e}']) && !text.contains("\nway"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_schedule_shows_its_runs_and_their_outcomes_and_runs_on_demand() {
    let cluster = Cluster::ready("history-schedule", 1).await;
    let reports = cluster
        .client()
        .session(named("reporter"))
        .await
        .unwrap()
        .queue("reports");
    ok(
        &cluster,
        "queue schedule often reports x --every 1s --unique k",
    )
    .await;
    let claim = reports.take().await.unwrap().remove(0);
    eventually("a skipped run", || async {
        ok(&cluster, "history schedule often")
            .await
            .contains("skipped for job 1")
            .then_some(())
    })
    .await;
    ok(&cluster, "queue unschedule often").await;
    claim.ack().await.unwrap();
    let mut actions = history(&cluster, "schedule often", &["/action"]).await;
    actions.as_array_mut().unwrap().dedup();
    assert_eq!(
        actions,
        json!([
            ["declared"],
            ["enqueued"],
            ["skipped"],
            ["deleted"],
            ["done"]
        ])
    );

    ok(&cluster, "queue schedule nightly reports x --every 1d").await;
    let next = eventually("the next run time", || async {
        Some(ok(&cluster, "queue schedules").await).filter(|shown| !shown.contains(" - "))
    })
    .await;
    assert_eq!(ok(&cluster, "queue run-schedule nightly").await, "2\n");
    assert_eq!(ok(&cluster, "queue schedules").await, next);
    reports
        .take()
        .await
        .unwrap()
        .remove(0)
        .bury("no data")
        .await
        .unwrap();
    let runs = history(
        &cluster,
        "schedule nightly -n 2",
        &["/action", "/jobs", "/detail"],
    )
    .await;
    assert_eq!(
        runs,
        json!([["enqueued", [2], ""], ["died", [2], "no data"]])
    );
    let missing = run(&cluster, "queue run-schedule often").await;
    assert!(
        missing.error_message().contains("no schedule"),
        "{missing:?}"
    );
}

/// One member's events, in pages of two. The Rust client would move to the leader.
async fn events_at(cluster: &Cluster, node: usize) -> Vec<HistoryEvent> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", cluster.ports(node).0));
    let client = HistoryClient::new(endpoint.unwrap().connect_lazy());
    let (mut events, mut before) = (Vec::new(), 0);
    loop {
        let request = ListHistoryRequest {
            before,
            limit: 2,
            ..ListHistoryRequest::default()
        };
        let page = eventually("a page", || async {
            client.clone().list(request.clone()).await.ok()
        });
        let page = page.await.into_inner();
        events.extend(page.events);
        before = page.next;
        if before == 0 {
            return events;
        }
    }
}

/// Causes five events.
async fn incident(cluster: &Cluster) {
    let client = cluster.client();
    let session = client.session(named("deployer")).await.unwrap();
    let _held = session.lock("deploy").await.unwrap();
    client.force_release("deploy", "hung", None).await.unwrap();
    session.queue("mail").put("x").await.unwrap();
    session
        .queue("mail")
        .take()
        .await
        .unwrap()
        .remove(0)
        .bury("no")
        .await
        .unwrap();
    for line in ["queue redrive mail", "queue pause mail", "queue purge mail"] {
        ok(cluster, line).await;
    }
    session.close().await.unwrap();
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn all_members_agree_after_a_checkpoint_transfer_and_a_restart() {
    const FLAGS: &[&str] = &["--snapshot-count=20", "--log-retention-bytes=1000000"];
    let mut cluster = Cluster::start_with("history-transfer", 3, FLAGS);
    let leader = cluster.leader().await;
    let (away, others) = ((leader + 1) % 3, [leader, (leader + 2) % 3]);
    cluster.kill(away);
    incident(&cluster).await;
    let kv = cluster.client().kv();
    eventually("a compacted log", || async {
        kv.put(Put::new("k", vec![1; 256 << 10])).await.ok()?;
        let log = cluster.log(cluster.leader_of(&others).await);
        let (_, later) = log.split_once("a member will need a checkpoint")?;
        later.contains("compacted the log").then_some(())
    })
    .await;
    let expected = events_at(&cluster, leader).await;
    assert!(expected.len() >= 5, "{expected:?}");
    cluster.spawn(away);
    assert_eq!(events_at(&cluster, away).await, expected);
    assert!(cluster.log(away).contains("installing a checkpoint"));
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.spawn(node));
    for node in 0..3 {
        assert_eq!(events_at(&cluster, node).await, expected);
    }
}

#[tokio::test]
async fn a_restore_keeps_the_history_and_adds_itself() {
    let mut cluster = Cluster::ready("history-restore", 1).await;
    incident(&cluster).await;
    let before = events_at(&cluster, 0).await;
    save(&cluster, "").await;
    restore(&mut cluster).await;
    let after = events_at(&cluster, 0).await;
    assert_eq!((&*after[0].action, &after[1..]), ("restored", &before[..]));
    assert!(
        run(&cluster, "history")
            .await
            .stderr
            .contains("may be missing")
    );
}

#[tokio::test]
async fn data_from_before_the_history_gets_one_that_begins_with_the_upgrade() {
    let cluster = serving_data_of("0.1.2").await;
    assert_eq!(events_at(&cluster, 0).await, []);
    incident(&cluster).await;
    assert_eq!(events_at(&cluster, 0).await.len(), 5);
    let shown = run(&cluster, "history").await;
    assert!(shown.stderr.contains("may be missing"), "{shown:?}");
}
