//! Servers with one list whose disks belong to different clusters, or change while they wait.
//! The tests that need machines with their own DNS and mounts are in `machines`.

use std::{fs, path::Path, process::Command, time::Duration};

use conclave_harness::{
    Cluster, binary,
    releases::{LAST_RELEASE, released},
};
use conclave_testkit::{http_get, ready, within};
use rustix::process::Signal;
use serde_json::Value;

use super::{
    add_learner, has_key, learner_serves, list, logs, ok, put, servers, start, start_all, wipe,
};

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-aT").args([from, to]).status();
    assert!(copied.unwrap().success());
}

/// Starts a server with a list of only itself.
async fn start_alone(cluster: &mut Cluster, node: usize) {
    let alone = list(cluster, &[node]);
    cluster.spawn_with(node, &[&alone]);
    ready(cluster.ports(node).0).await;
}

fn is_ready(cluster: &Cluster, node: usize) -> bool {
    http_get(cluster.ports(node).0, "/readyz").is_some()
}

async fn assert_split(cluster: &Cluster) {
    let text = "belong to 2 different clusters";
    let check = cluster.run(["status", "--check", "-o", "json"]).await;
    assert_eq!(check.code, 1, "{check:?}");
    let json: Value = serde_json::from_str(&check.stdout).unwrap();
    assert!(json["problem"].as_str().unwrap().contains(text));
    assert!(check.stderr.contains(text));
    assert!(cluster.run(["status"]).await.stderr.contains(text));
}

#[tokio::test]
async fn the_check_tells_a_cluster_from_its_copy() {
    let mut cluster = servers("identity-check", 2);
    start_alone(&mut cluster, 0).await;
    cluster.kill(0);
    copy(&cluster.data_dir(0), &cluster.data_dir(1));
    start_alone(&mut cluster, 0).await;
    start_alone(&mut cluster, 1).await;
    assert_split(&cluster).await;
    let port = cluster.ports(0).0;
    let aliases = format!("127.0.0.1:{port},localhost:{port}");
    ok(&cluster, &format!("status --check --endpoints {aliases}")).await;

    cluster.kill(0);
    cluster.kill(1);
    start(&mut cluster, 1, 2, "");
    logs(&cluster, 1, "only voter at the address of n0").await;
    start(&mut cluster, 0, 2, "");
    put(&cluster).await;
    fs::rename(cluster.data_dir(1), cluster.directory().join("away")).unwrap();
    // It could not tell this from an unmount, after which it must not count as empty.
    assert_eq!(cluster.ended(1).await, 1);
    start(&mut cluster, 1, 2, "");
    ready(cluster.ports(1).0).await;
    ok(&cluster, "status --check").await;
    assert!(has_key(&cluster).await);
}

#[tokio::test]
async fn a_second_forced_start_waits_and_does_not_take_over() {
    let mut cluster = servers("identity-forced", 2);
    start_all(&mut cluster, 2, "").await;
    (0..2).for_each(|node| cluster.kill(node));
    start(&mut cluster, 0, 2, "--force-new-cluster");
    ready(cluster.ports(0).0).await;
    start(&mut cluster, 1, 2, "--force-new-cluster");
    logs(&cluster, 1, "but n0 belongs to cluster").await;
    assert!(is_ready(&cluster, 0) && !cluster.log(0).contains("stopping, since"));
    cluster.kill(0);
    start(&mut cluster, 0, 2, "");
    ready(cluster.ports(0).0).await;
    assert!(!is_ready(&cluster, 1));

    wipe(&mut cluster, 0);
    start(&mut cluster, 0, 2, "--force-new-cluster");
    assert_eq!(cluster.ended(0).await, 1);
    assert!(cluster.log(0).contains("--force-new-cluster"));
    start(&mut cluster, 0, 2, "");
    ready(cluster.ports(0).0).await;
    ok(&cluster, "status --check").await;
}

#[tokio::test]
async fn a_serving_voter_stops_for_a_cluster_that_does_not_list_it() {
    let mut cluster = servers("identity-late", 2);
    start_alone(&mut cluster, 0).await;
    cluster.kill(0);
    start_alone(&mut cluster, 1).await;
    cluster.kill(1);
    start(&mut cluster, 0, 2, "");
    ready(cluster.ports(0).0).await;
    start_alone(&mut cluster, 1).await;
    logs(&cluster, 0, "waiting: this server has the data").await;
    assert!(!is_ready(&cluster, 0) && is_ready(&cluster, 1));
}

#[tokio::test]
async fn a_reverted_sole_voter_stops_with_a_list_and_without() {
    let mut cluster = servers("identity-reverted", 2);
    let (data, image) = (cluster.data_dir(0), cluster.directory().join("image"));
    start_alone(&mut cluster, 0).await;
    cluster.kill(0);
    copy(&data, &image);
    start_all(&mut cluster, 2, "").await;
    wipe(&mut cluster, 0);
    copy(&image, &data);
    // Its fellow has no majority without it, so only the roster gives it away.
    start(&mut cluster, 0, 2, "");
    logs(&cluster, 0, "waiting: ").await;
    cluster.kill(0);
    cluster.kill(1);
    start(&mut cluster, 1, 2, "");
    start(&mut cluster, 0, 2, "");
    logs(&cluster, 0, "waiting: this server's data is older").await;
    cluster.kill(0);
    cluster.spawn(0);
    assert_eq!(cluster.ended(0).await, 1);
    assert!(
        cluster
            .log(0)
            .contains("it is older than what another member knows")
    );
}

#[tokio::test]
async fn a_sole_voter_whose_list_of_members_lags_behind_its_log_resumes() {
    let mut cluster = servers("identity-lagging", 2);
    start_alone(&mut cluster, 0).await;
    add_learner(&mut cluster).await;
    let file = cluster.data_dir(0).join("members.json");
    let before = fs::read(&file).unwrap();
    ok(&cluster, "member promote n1").await;
    ready(cluster.ports(1).0).await;
    cluster.kill(0);
    fs::write(&file, before).unwrap();
    start(&mut cluster, 0, 2, "");
    ready(cluster.ports(0).0).await;
    assert!(!cluster.log(0).contains("is older than"));
}

#[tokio::test]
async fn a_learner_that_restarts_after_its_removal_joins_as_a_learner() {
    let mut cluster = servers("identity-learner", 2);
    start_alone(&mut cluster, 0).await;
    add_learner(&mut cluster).await;
    wipe(&mut cluster, 1);
    // Without room for a learner, it stays between its removal and its addition.
    cluster.kill(0);
    start(&mut cluster, 0, 2, "--max-learners=0");
    start(&mut cluster, 1, 2, "");
    logs(&cluster, 1, "removed this server's former member").await;
    (0..2).for_each(|node| cluster.kill(node));
    (0..2).for_each(|node| start(&mut cluster, node, 2, ""));
    learner_serves(&cluster).await;
    let members = cluster.client().members().list().await.unwrap();
    assert!(members.iter().any(|it| it.name == "n1" && it.is_learner));
    let json = fs::read_to_string(cluster.data_dir(0).join("members.json")).unwrap();
    assert!(json.contains("LEARNER") && !cluster.data_dir(1).join("learner").exists());
}

#[tokio::test]
async fn data_that_is_copied_under_a_waiting_server_or_taken_from_a_running_one_ends_it() {
    let mut cluster = servers("identity-files", 2);
    let (data, away) = (cluster.data_dir(0), cluster.directory().join("away"));
    start_alone(&mut cluster, 0).await;
    put(&cluster).await;
    fs::rename(&data, &away).unwrap();
    assert_eq!(cluster.ended(0).await, 1);
    assert!(cluster.log(0).contains("was moved or deleted") && !data.exists());

    // The first part of a copy ends it, both into its directory and in place of it.
    for is_in_place in [true, false] {
        fs::remove_file(cluster.log_file(0)).unwrap();
        start(&mut cluster, 0, 2, "");
        logs(&cluster, 0, "waiting: no cluster responds").await;
        cluster.signal(0, Signal::STOP);
        if !is_in_place {
            fs::remove_dir_all(&data).unwrap();
        }
        fs::create_dir_all(&data).unwrap();
        copy(&away.join("log"), &data.join("log"));
        cluster.signal(0, Signal::CONT);
        assert_eq!(cluster.ended(0).await, 1);
        assert!(cluster.log(0).contains("its files have changed"));
        fs::remove_dir_all(&data).unwrap();
    }
    fs::rename(&away, &data).unwrap();
    start_all(&mut cluster, 2, "").await;
    assert!(has_key(&cluster).await);
}

#[tokio::test]
async fn founding_beside_other_snapshots_is_reported_or_refused() {
    const METRIC: &str = "conclave_founded_beside_backups_timestamp_seconds";
    let mut cluster = servers("identity-backups", 1);
    let backups = cluster.directory().join("backups");
    fs::create_dir(&backups).unwrap();
    let strict = format!("--restore-from={}/new-*.db", backups.display());
    let flag = format!("{strict} --restore-strict=false");
    start_all(&mut cluster, 1, &strict).await;
    assert_eq!(cluster.metric(0, METRIC).await, 0);
    assert!(!cluster.run(["status"]).await.stderr.contains("EMPTY"));
    ok(
        &cluster,
        &format!("snapshot save {}/old.db", backups.display()),
    )
    .await;

    wipe(&mut cluster, 0);
    start(&mut cluster, 0, 1, &strict);
    logs(&cluster, 0, "its folder has the snapshot old.db; correct").await;
    assert!(!is_ready(&cluster, 0));
    for _ in 0..2 {
        cluster.kill(0);
        start_all(&mut cluster, 1, &flag).await;
        assert!(cluster.metric(0, METRIC).await > 0);
        let status = cluster.run(["status"]).await;
        assert!(status.stderr.contains("n0 founded this cluster EMPTY"));
    }
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn two_clusters_with_several_voters_go_on_but_are_reported() {
    let mut cluster = servers("identity-rivals", 4);
    let pairs = [list(&cluster, &[0, 1]), list(&cluster, &[2, 3])];
    (0..4).for_each(|node| cluster.spawn_with(node, &[&pairs[node / 2]]));
    for node in 0..4 {
        ready(cluster.ports(node).0).await;
    }
    cluster.kill(2);
    cluster.kill(3);
    cluster.kill(0);
    start(&mut cluster, 0, 4, "");
    ready(cluster.ports(0).0).await;
    (2..4).for_each(|node| cluster.spawn_with(node, &[&pairs[1]]));
    let is_reported = async || {
        cluster
            .log(0)
            .find("a listed server belongs to another cluster")
    };
    within(Duration::from_secs(120), "an error", is_reported).await;
    assert!((0..4).all(|node| is_ready(&cluster, node)));
    assert_split(&cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn servers_of_the_last_release_and_current_ones_found_and_replace_each_other() {
    let mut cluster = servers("identity-mixed", 3);
    (0..2).for_each(|node| cluster.install(node, &released(LAST_RELEASE)));
    start_all(&mut cluster, 3, "").await;
    put(&cluster).await;
    for node in [2, 0, 1] {
        wipe(&mut cluster, node);
        if node == 1 {
            cluster.install(node, binary());
        }
        start(&mut cluster, node, 3, "");
        ready(cluster.ports(node).0).await;
    }
    ok(&cluster, "status --check").await;
    assert!(has_key(&cluster).await);
}
