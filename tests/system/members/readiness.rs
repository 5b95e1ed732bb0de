//! Tests what commands report about a cluster that is running but unavailable.

use std::net::TcpListener;

use conclave_harness::{Cluster, Directory};
use conclave_testkit::{eventually, ready};
use serde_json::json;

#[tokio::test]
async fn commands_name_the_member_that_a_first_start_waits_for() {
    let mut cluster = Cluster::start("missing", 0);
    (0..3).for_each(|_| cluster.extend());
    (0..2).for_each(|node| cluster.spawn(node));
    eventually("two connected members", || async {
        let status = cluster.run(["status"]).await;
        (status.stderr.matches("waiting for n2").count() == 2).then_some(())
    })
    .await;
    let status = cluster.run(["status", "-o", "json"]).await.json();
    assert_eq!(status["servers"][0]["missing_members"], json!(["n2"]));
    let commands = [
        ("status --check", 1),
        ("status --user a:b", 69),
        ("kv get a", 69),
        ("lock a -- true", 69),
        ("member list", 69),
    ];
    for (command, code) in commands.map(|(line, code)| (cluster.begin(line.split(' ')), code)) {
        let ended = command.ended().await;
        assert_eq!(ended.code, code, "{ended:?}");
        assert!(
            ended.error_message().contains("waiting for n2"),
            "{ended:?}"
        );
    }
}

#[tokio::test]
async fn the_check_needs_a_majority_but_no_user() {
    let mut cluster = Cluster::start_with("check", 2, &["--bcrypt-cost=4"]);
    ready(cluster.ports(0).0).await;
    let users = cluster.client().users();
    users.add("root", None).await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
    let check = ["status", "--check", "--endpoints", &cluster.endpoints()[0]];
    assert_eq!(cluster.run(check).await.code, 0);
    for (node, reason) in [(1, "no connection to n1"), (0, "refused")] {
        cluster.kill(node);
        let ended = cluster.run(check).await;
        assert_eq!(ended.code, 1);
        assert!(ended.error_message().contains(reason), "{ended:?}");
    }
}

#[tokio::test]
async fn the_limits_of_etcdctl_apply() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let get = format!(
        "kv get a --endpoints http://{}",
        silent.local_addr().unwrap()
    );
    for (flag, value, code) in [
        ("--command-timeout", "50ms", 69),
        ("--insecure-transport", "false", 64),
    ] {
        let ended = Directory::new("limits")
            .run(&format!("{flag}={value} {get}"))
            .await;
        assert_eq!(ended.code, code, "{ended:?}");
        assert!(ended.error_message().starts_with(flag), "{ended:?}");
    }
}
