//! Tests the questions of someone on call about the present: where a job is, who loads the cluster,
//! and why a request is slow.

use std::time::Duration;

use conclave_client::NewJob;
use conclave_harness::Cluster;
use conclave_testkit::{eventually, http_get};
use serde_json::json;

use crate::support::{
    cli::{ok, run},
    client::named,
    users::{add_users, login},
};

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn find_locates_one_job_of_100_000_and_redrives_5_000() {
    let cluster = Cluster::ready("find", 1).await;
    let orders = cluster
        .client()
        .session(named("shop"))
        .await
        .unwrap()
        .queue("orders");
    for thousand in 0..100 {
        let job = |n| NewJob::new(format!("Order {n}.")).header("customer", format!("{n}"));
        orders
            .put_all((1..=1_000).map(|n| job(thousand * 1_000 + n)))
            .await
            .unwrap();
    }
    for error in ["Timed out"; 5].into_iter().chain(["declined"]) {
        let claims = orders.take().max(1_000).await.unwrap();
        assert_eq!(claims.len(), 1_000);
        let buried = claims.into_iter().map(|claim| claim.bury(error));
        for result in tokio::task::JoinSet::from_iter(buried).join_all().await {
            result.unwrap();
        }
    }
    let find = async |line: &str| run(&cluster, &format!("queue find orders {line} -o json")).await;
    for line in ["--header customer=99942", "--body-contains 99942."] {
        let found = find(line).await.json();
        assert_eq!(found["jobs"].as_array().unwrap().len(), 1);
        assert_eq!(found["jobs"][0]["body"], "Order 99942.");
    }
    assert_eq!(
        find("--header customer=99942 --dead").await.json(),
        json!({ "jobs": [] })
    );
    let cut = find("--body-contains ORDER").await;
    assert_eq!(cut.json()["jobs"].as_array().unwrap().len(), 100);
    assert!(cut.stderr.contains("raise -n"), "{cut:?}");
    for line in [
        "--cancel",
        "--body-contains= --cancel",
        "--dead --redrive --cancel",
    ] {
        assert_eq!(find(line).await.code, 64, "{line}");
    }

    let redriven = ok(
        &cluster,
        "queue find orders --error-contains timed --redrive",
    )
    .await;
    assert_eq!(redriven.replace(',', ""), "5000 jobs redriven\n");
    ok(&cluster, "queue find orders --dead --cancel -n 400").await;
    let info = cluster
        .client()
        .queues()
        .queue("orders")
        .await
        .unwrap()
        .unwrap();
    assert_eq!((info.ready, info.dead), (99_000, 600));
}

#[tokio::test]
async fn cancelling_the_matches_spares_the_results_of_finished_jobs() {
    let cluster = Cluster::ready("find-finished", 1).await;
    let put = "queue put mail x --header customer=42 --keep-result 1h";
    let done = ok(&cluster, put).await;
    ok(&cluster, "queue work mail --drain -- echo sent").await;
    ok(&cluster, put).await;
    let cancel = "queue find mail --header customer=42 --cancel";
    assert_eq!(ok(&cluster, cancel).await, "1 job cancelled\n");
    assert_eq!(ok(&cluster, cancel).await, "0 jobs cancelled\n");
    let wait = format!("queue wait {}", done.trim());
    assert_eq!(ok(&cluster, &wait).await, "sent\n");
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn the_busiest_caller_and_its_sessions_are_named() {
    let cluster = Cluster::ready("callers", 3).await;
    add_users(&cluster).await;
    let session = login(&cluster, "ann")
        .session(named("mailer"))
        .await
        .unwrap();
    // One endpoint is enough to ask every member.
    for endpoint in cluster.endpoints() {
        // The anonymous calls of the set-up count too, and there are more on a slow machine.
        let busiest = eventually("ann to be the busiest", || async {
            for _ in 0..70 {
                session.queue("mail").put("x").await.unwrap();
            }
            let line = format!("callers -o json --user root:pw --endpoints {endpoint}");
            let busiest = run(&cluster, &line).await.json()["callers"][0].take();
            (busiest["user"] == "ann").then_some(busiest)
        })
        .await;
        assert_eq!(busiest["address"], "127.0.0.1");
        assert!(busiest["methods"]["Queue/Put"].as_f64().unwrap() > 0.0);
    }
    assert!(!ok(&cluster, "callers --user ann:pw").await.contains("root"));
    let listed = &run(&cluster, "sessions -o json --user root:pw")
        .await
        .json()["sessions"][0];
    let fields = json!([listed["user"], listed["address"], listed["metadata"]]);
    assert_eq!(fields, json!(["ann", "127.0.0.1", {}]));
}

#[tokio::test]
async fn slow_requests_are_logged_with_their_phases_and_waits_are_not_slow() {
    let cluster = Cluster::start_with("slow", 1, &["--warning-unary-request-duration=1us"]);
    cluster.leader().await;
    let client = cluster.client();
    let (first, second) = (
        client.session(named("a")).await,
        client.session(named("b")).await,
    );
    let held = first.unwrap().lock("deploy").await.unwrap();
    let waiter = tokio::spawn(second.unwrap().lock("deploy").into_future());
    cluster.waiters("deploy", 1).await;
    held.release().await.unwrap();
    let _held = waiter.await.unwrap().unwrap();
    assert_eq!(
        run(&cluster, "queue take none --wait 100ms").await.code,
        124
    );
    let metrics = http_get(cluster.ports(0).0, "/metrics").unwrap();
    let measured = r#"conclave_request_duration_seconds_count{method="Lock/Acquire"} 1"#;
    assert!(metrics.lines().any(|line| line == measured), "{metrics}");
    assert!(
        !metrics.contains(r#"duration_seconds_count{method="Queue/Take"}"#),
        "{metrics}"
    );

    let line = eventually("a line that stands for several", || async {
        client.queues().queue("mail").await.unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
        let is_it =
            |line: &&str| line.contains(r#"call="Queue/List""#) && !line.ends_with("omitted=0");
        cluster.log(0).lines().find(is_it).map(str::to_owned)
    });
    let line = line.await;
    for field in [
        "slow request",
        r#"from="127.0.0.1""#,
        r#"queue="mail""#,
        "queue_ms=",
        "replication_ms=",
        "apply_ms=",
    ] {
        assert!(line.contains(field), "{line}");
    }
    eventually("a line with a key", || async {
        client.kv().get("a\nb").await.unwrap();
        cluster.log(0).contains(r#"key="a\nb""#).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_wait_that_a_stop_ends_is_not_slow() {
    let mut cluster = Cluster::ready("slow-stop", 1).await;
    let _worker = cluster.begin(["queue", "work", "mail", "--", "true"]);
    let queues = cluster.client().queues();
    eventually("the wait", async || {
        let queue = queues.queue("mail").await.ok()?;
        queue.filter(|it| it.waiting == 1)
    })
    .await;
    // Longer than a request may take without a warning.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(cluster.stop(0).await, 0);
    assert!(!cluster.log(0).contains(r#"call="Queue/Take""#));
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn one_member_reports_the_callers_of_all_and_hides_other_users() {
    let cluster = Cluster::ready("callers-balanced", 3).await;
    add_users(&cluster).await;
    login(&cluster, "root").kv().get("a").await.unwrap();
    let ann = login(&cluster, "ann");
    let reports = eventually("each member to hear from the others", || async {
        let reports = ann.callers().await.into_iter();
        let reports = Vec::from_iter(reports.filter_map(|(_, report)| report.ok()));
        (reports.len() == 3 && reports.iter().all(|it| it.others.len() == 2)).then_some(reports)
    });
    for report in reports.await {
        for other in &report.others {
            assert_ne!(other.member_id, report.member_id);
            // Each member has received her request for its status.
            let users = Vec::from_iter(other.callers.iter().map(|it| &it.user));
            assert_eq!(users, ["ann"]);
        }
    }
}
