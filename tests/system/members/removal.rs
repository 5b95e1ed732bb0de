//! Tests `conclave member remove` with several members, as the chart's hook runs it.

use std::net::TcpListener;

use conclave_harness::{Cluster, Directory, Ended};
use conclave_testkit::{eventually, ready};
use serde_json::json;

async fn remove(cluster: &Cluster, line: &str) -> Ended {
    cluster
        .run(format!("member remove {line}").split(' '))
        .await
}

async fn start(name: &str, size: usize) -> Cluster {
    let cluster = Cluster::start_with(name, size, &["--bcrypt-cost=4"]);
    for node in 0..size {
        ready(cluster.ports(node).0).await;
    }
    eventually("the names of all members", || async {
        let members = cluster.client().members().list().await.ok()?;
        members.iter().all(|it| !it.name.is_empty()).then_some(())
    })
    .await;
    cluster
}

async fn names(cluster: &Cluster) -> Vec<String> {
    let list = async || cluster.client().members().list().await.ok();
    let members = eventually("the members", list).await;
    members.into_iter().map(|it| it.name).collect()
}

#[tokio::test]
async fn the_leader_and_the_only_endpoint_can_be_removed_together() {
    let cluster = start("remove-leader", 3).await;
    let leader = cluster.leader().await;
    let (asked, kept) = ((leader + 1) % 3, (leader + 2) % 3);
    let line = format!("--if-present n{asked} n{leader} n{leader} n6 -o json");
    let endpoint = &cluster.endpoints()[asked];
    let removed = remove(&cluster, &format!("{line} --endpoints {endpoint}")).await;
    assert_eq!(removed.json()["removed"].as_array().unwrap().len(), 2);
    assert_eq!(names(&cluster).await, [format!("n{kept}")]);
    assert_eq!(remove(&cluster, &line).await.json()["removed"], json!([]));
}

#[tokio::test]
async fn members_that_are_down_go_first_and_a_refusal_removes_nobody() {
    let mut cluster = start("remove-down", 3).await;
    cluster.kill(2);
    cluster.leader().await;
    for (line, says) in [
        ("n2 n6", "no member has"),
        ("--if-present --force n0 n1 n2", "no majority would remain"),
    ] {
        let refused = remove(&cluster, line).await;
        assert!(
            refused.code == 1 && refused.stderr.contains(says),
            "{refused:?}"
        );
    }
    assert_eq!(names(&cluster).await.len(), 3);
    remove(&cluster, "n1 n2 -o json").await.json();
    assert_eq!(names(&cluster).await, ["n0"]);
}

#[tokio::test]
async fn without_a_leader_only_voters_are_an_obstacle() {
    let mut cluster = start("remove-leaderless", 2).await;
    let enable = "auth enable --create-root --user root --password pw -o json";
    cluster.run(enable.split(' ')).await.json();
    let wrong = remove(&cluster, "--if-present n1 --user root:wrong").await;
    assert_ne!(wrong.code, 0, "{wrong:?}");
    for (line, code) in [("--if-present --force n1", 1), ("--if-present n2", 0)] {
        eventually(line, async || {
            (remove(&cluster, line).await.code == code).then_some(())
        })
        .await;
    }

    cluster.kill(1);
    let code = async |line: &str| {
        remove(&cluster, &format!("--if-present --user root:pw {line}"))
            .await
            .code
    };
    let codes = tokio::join!(code("n2 n3"), code("n1 n2"), code("n0"), code("--force n1"));
    assert_eq!(codes, (0, 69, 69, 0));
}

#[tokio::test]
async fn an_absent_cluster_needs_no_credentials_but_a_silent_one_is_an_error() {
    let mut cluster = Cluster::start("remove-absent", 1);
    cluster.kill(0);
    let line =
        "--if-present n3 --user root --cacert none.pem --cert none.pem --key none.pem -o json";
    assert_eq!(remove(&cluster, line).await.json()["removed"], json!([]));

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let line = format!("member remove --if-present n3 --endpoints {address}");
    assert_eq!(Directory::new("remove-silent").run(&line).await.code, 69);
}
