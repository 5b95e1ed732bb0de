//! Servers that come back after a removal, a lost disk or a lost majority, and what they advise.

use conclave_testkit::{TIMEOUT, eventually, ready, within};

use super::{add_learner, has_key, list, logs, ok, put, servers, start, start_all, wipe};

const FORCE: &str = "--force-new-cluster";

#[tokio::test]
async fn a_server_that_shares_only_its_own_entry_replaces_itself() {
    let mut cluster = servers("recovery-own-entry", 3);
    start_all(&mut cluster, 2, "").await;
    put(&cluster).await;
    let url = format!("http://127.0.0.1:{}", cluster.ports(2).1);
    ok(&cluster, &format!("member add n2 --peer-urls {url}")).await;
    let members = list(&cluster, &[0, 1, 2]).replacen("127.0.0.1", "localhost", 2);
    cluster.spawn_with(2, &[&members]);
    ready(cluster.ports(2).0).await;

    wipe(&mut cluster, 2);
    cluster.spawn_with(2, &[&members]);
    logs(&cluster, 2, "removed this server's former member").await;
    ready(cluster.ports(2).0).await;
    assert!(has_key(&cluster).await);
}

#[tokio::test]
async fn a_first_start_advises_no_forced_start_and_a_rejoining_is_announced() {
    let mut cluster = servers("recovery-rejoin", 3);
    start(&mut cluster, 1, 3, "");
    logs(&cluster, 1, "waiting: no cluster responds").await;
    for command in ["status", "status --check"] {
        let ended = cluster.run(command.split(' ')).await;
        assert!(
            ended.error_message().contains("may be waiting"),
            "{ended:?}"
        );
    }
    start(&mut cluster, 0, 3, "");
    start(&mut cluster, 2, 3, "");
    for node in 0..3 {
        ready(cluster.ports(node).0).await;
        assert!(!cluster.log(node).contains(FORCE), "{}", cluster.log(node));
    }

    let removed = cluster.run(["member", "remove", "n2"]).await;
    assert_eq!(removed.code, 0, "{removed:?}");
    logs(&cluster, 2, "stays idle").await;
    cluster.kill(2);
    start(&mut cluster, 2, 3, "--rejoin");
    ready(cluster.ports(2).0).await;
    let log = cluster.log(2);
    let is_warning =
        |line: &str| line.contains("WARN") && line.contains("joins again as a new one");
    assert!(log.lines().any(is_warning), "{log}");
}

#[tokio::test]
async fn a_removed_server_stays_out_of_a_forced_cluster_that_does_not_list_it() {
    let mut cluster = servers("recovery-removed-forced", 2);
    start_all(&mut cluster, 2, "").await;
    ok(&cluster, "member remove n1").await;
    logs(&cluster, 1, "stays idle").await;
    cluster.kill(1);
    cluster.kill(0);
    start(&mut cluster, 0, 1, FORCE);
    ready(cluster.ports(0).0).await;
    start(&mut cluster, 1, 2, "");
    logs(&cluster, 1, "`conclave member add n1 --peer-urls").await;
}

#[tokio::test]
async fn a_server_that_finds_only_an_unrelated_cluster_says_that_first() {
    let mut cluster = servers("recovery-unrelated", 2);
    start_all(&mut cluster, 1, "").await;
    let members = list(&cluster, &[0, 1]).replace("n0", "other");
    cluster.spawn_with(1, &[&members]);
    logs(
        &cluster,
        1,
        "waiting: only an unrelated cluster responds, at other",
    )
    .await;
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn a_server_that_reaches_only_a_learner_names_the_forced_start() {
    let mut cluster = servers("recovery-learner", 3);
    start_all(&mut cluster, 1, "").await;
    add_learner(&mut cluster).await;
    cluster.kill(0);
    start(&mut cluster, 2, 3, "");
    let timeout = 3 * TIMEOUT;
    within(timeout, "the advice", async || cluster.log(2).find(FORCE)).await;
}

#[tokio::test]
async fn a_forced_start_takes_its_address_from_the_list() {
    let mut cluster = servers("recovery-address", 1);
    start_all(&mut cluster, 1, "").await;
    let port = cluster.ports(0).1;
    let renamed = format!("--members=n0=http://localhost:{port}");
    assert_eq!(cluster.stop(0).await, 0);
    // The empty value takes the place of the harness's own.
    cluster.spawn_with(0, &[&renamed, "--initial-advertise-peer-urls", ""]);
    logs(
        &cluster,
        0,
        "if most addresses have changed, see \"Disasters\"",
    )
    .await;
    ready(cluster.ports(0).0).await;
    assert_eq!(cluster.stop(0).await, 0);
    cluster.spawn_with(0, &[&renamed, "--initial-advertise-peer-urls", "", FORCE]);
    ready(cluster.ports(0).0).await;
    let recorded = format!("http://localhost:{port}");
    eventually("the listed address", async || {
        ok(&cluster, "member list").await.find(&recorded)
    })
    .await;
}
