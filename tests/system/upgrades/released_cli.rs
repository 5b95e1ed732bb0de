//! Tests the last release's CLI with current servers, and during an upgrade with TLS and users.

use std::{process::Command, time::Duration};

use conclave_harness::{
    Cluster, Directory, Ended, Process, binary,
    certificates::{certs, with_tls},
    conclave_at,
    releases::{LAST_RELEASE, released},
};
use conclave_testkit::{eventually, ready};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::support::{
    cli::{fails, ok, run},
    users::add_users,
};

/// Runs the last release's CLI with the settings that the current one would get.
async fn run_old(cluster: &Cluster, line: &str) -> Ended {
    let current = cluster.conclave(line.split(' '));
    let settings = current
        .get_envs()
        .filter_map(|(name, value)| Some((name, value?)));
    let mut old = conclave_at(&released(LAST_RELEASE));
    old.args(current.get_args()).envs(settings);
    Process::start(cluster.directory(), &mut old).ended().await
}

async fn ok_old(cluster: &Cluster, line: &str) -> String {
    let ended = run_old(cluster, line).await;
    assert_eq!(ended.code, 0, "{line}: {ended:?}");
    ended.stdout
}

/// The options are those for which that CLI calls methods by other names. A server that dropped one
/// would still report success, so the current CLI checks each effect.
#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn the_options_of_the_last_releases_cli_take_effect_on_a_current_server() {
    let cluster = Cluster::ready("released-cli", 1).await;
    ok_old(&cluster, "lock nightly --at-least 1h -- true").await;
    fails(&cluster, "lock nightly --try -- true", 73, "minimum hold").await;

    let job = ok_old(&cluster, "queue put q x --keep-result 1h").await;
    ok_old(&cluster, "queue work q --drain -- echo 42").await;
    let wait = format!("queue wait {}", job.trim());
    assert_eq!(ok(&cluster, &wait).await, "42\n");

    ok_old(
        &cluster,
        "queue schedule s q x --every 1d --attempt-timeout 1h",
    )
    .await;
    let job = ok_old(&cluster, "queue run-schedule s").await;
    let shown = run(&cluster, &format!("queue show {} -o json", job.trim())).await;
    assert_eq!(shown.json()["attempt_timeout_ms"], 3_600_000);

    ok_old(&cluster, "queue put groups x --group paused").await;
    ok_old(&cluster, "queue put groups x --group acme").await;
    ok_old(&cluster, "queue pause groups --group paused").await;
    let drain = "queue work groups --drain -- printenv CONCLAVE_JOB_GROUP";
    assert_eq!(ok(&cluster, drain).await, "acme\n");

    for line in [
        "status --check",
        "locks",
        "sessions",
        "history",
        "member list",
    ] {
        ok_old(&cluster, line).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn both_clis_work_at_each_step_of_an_upgrade_with_tls_and_users() {
    let directory = Directory::new("upgrade-secure");
    let files = certs(directory.path(), &["--hosts", "127.0.0.1"]).await;
    let of_servers = files.clone();
    let environment = Box::new(move |_, command: &mut Command| {
        *command = with_tls(command, &of_servers);
        command.arg("--bcrypt-cost=4");
    });
    let old = &*released(LAST_RELEASE);
    let mut cluster = Cluster::start_programs(directory, &[old; 3], environment);
    cluster.use_tls(&files);
    let all_are_ready = async |cluster: &Cluster, line: &str| {
        let is_ready = || async { (run(cluster, line).await.code == 0).then_some(()) };
        eventually("three members that are ready", is_ready).await;
    };
    all_are_ready(&cluster, "status --check").await;
    add_users(&cluster).await;

    for node in 0..3 {
        ok_old(&cluster, &format!("queue put mail {node} --user ann:pw")).await;
        assert_eq!(cluster.stop(node).await, 0);
        cluster.install(node, binary());
        cluster.spawn(node);
        all_are_ready(&cluster, "status --check --user root:pw").await;

        let drained = ok(&cluster, "queue work mail --drain --user ann:pw -- cat").await;
        assert_eq!(drained, node.to_string());
        let upgraded = format!("--endpoints {} --user ann:pw", cluster.endpoints()[node]);
        ok_old(&cluster, &format!("lock deploy {upgraded} -- true")).await;
        let denied = run_old(&cluster, &format!("kv put k v {upgraded}")).await;
        assert!(
            denied.error_message().contains("permission denied"),
            "{denied:?}"
        );
    }
}

/// One server of the last release, at the apply version before that release's own.
async fn with_unfinished_upgrade() -> Cluster {
    let mut cluster = Cluster::start("held-release", 0);
    cluster.extend();
    cluster.install(0, &released(LAST_RELEASE));
    let members = format!("--members={}", cluster.initial_cluster());
    cluster.spawn_with(0, &[&members, "--hold-upgrade"]);
    ready(cluster.ports(0).0).await;
    cluster
}

/// Such a cluster rejects a report that has progress, so the job of a failed attempt would stay claimed.
#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn a_current_worker_gives_its_job_back_to_a_cluster_whose_upgrade_is_unfinished() {
    let cluster = with_unfinished_upgrade().await;
    let job = ok_old(&cluster, "queue put q x").await;

    let worked = run(&cluster, "queue work q --drain -- echo ran").await;
    assert_ne!(worked.code, 0, "{worked:?}");
    assert!(
        worked.stderr.contains("upgrade is finished") && worked.stdout.is_empty(),
        "{worked:?}"
    );
    let show = format!("queue show {} -o json", job.trim());
    let shown = run_old(&cluster, &show).await.json();
    assert_eq!(shown["status"], "ready", "{shown}");
    assert_eq!(shown["attempts"], 0, "{shown}");
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn a_current_server_does_not_join_a_cluster_whose_upgrade_is_unfinished() {
    let mut cluster = with_unfinished_upgrade().await;
    let before = ok_old(&cluster, "member list").await;
    let join = format!("--join={}", cluster.endpoints()[0]);
    cluster.extend();
    // As when the machines boot together, the first calls get no response.
    cluster.signal(0, Signal::STOP);
    cluster.spawn_with(1, &[&join]);
    sleep(Duration::from_secs(2)).await;
    cluster.signal(0, Signal::CONT);
    assert_ne!(cluster.ended(1).await, 0);
    let log = cluster.log(1);
    assert!(log.contains("finish its upgrade first"), "{log}");
    assert_eq!(ok_old(&cluster, "member list").await, before);
}
