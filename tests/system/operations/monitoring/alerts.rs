//! Every alert can fire, and none does without a reason.

use std::{fs, process::Command, time::Duration};

use conclave_harness::{
    Cluster, Directory, binary,
    releases::{APPLY_VERSION, LAST_APPLY_VERSION, LAST_RELEASE, released},
};
use conclave_testkit::{eventually, free_ports, http_get, in_repository, lacks};
use serde_json::json;
use tokio::time::sleep;

use super::{ALERTS, has_data, issuer_flag, prometheus, query};
use crate::support::{
    cli::ok,
    members::{reach_version, replace_with},
    users::add_users,
};

const CASES: &str = "tests/system/operations/monitoring/alerts.test.yaml";

#[test]
fn every_alert_fires_in_promtool() {
    if lacks("promtool") {
        return;
    }
    let rules = fs::read_to_string(in_repository(ALERTS)).unwrap();
    let cases = fs::read_to_string(in_repository(CASES)).unwrap();
    for (_, alert) in rules.lines().filter_map(|it| it.split_once("- alert: ")) {
        let fires = format!("alertname: {alert}\n        exp_alerts:\n");
        assert!(cases.contains(&fires), "{alert} fires in no test");
    }
    let output = Command::new("promtool")
        .args(["test", "rules"])
        .arg(in_repository(CASES))
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// A series without the labels that Prometheus adds, and without the values that vary.
fn shape(series: &str) -> Vec<&str> {
    let parts = series.split(['{', ',', '}']).filter(|it| !it.is_empty());
    let kept = parts.filter_map(|part| match part.split_once('=') {
        Some(("job" | "instance", _)) => None,
        Some((label @ ("member" | "peer" | "version" | "method" | "code" | "name"), _)) => {
            Some(label)
        }
        _ => Some(part),
    });
    kept.collect()
}

#[tokio::test]
async fn the_series_of_those_tests_are_in_a_real_scrape() {
    let directory = Directory::new("alert-series");
    let issuer = issuer_flag(&directory);
    let flags = move |_, command: &mut Command| {
        let url = format!("https://127.0.0.1:{}", free_ports(1)[0]);
        command.args(["--auto-tls", "--listen-client-urls", &url, &issuer]);
    };
    let cluster = Cluster::start_in(directory, 2, Box::new(flags));
    cluster.leader().await;
    ok(&cluster, "queue put mail x").await;
    ok(&cluster, "tso safe-point db --advance --keep 1m").await;
    let cases = fs::read_to_string(in_repository(CASES)).unwrap();
    // .ci/postgres checks those of the relay.
    let is_of_server = |rest: &&str| !rest.starts_with("conclave_relay_");
    for rest in cases.split("series: '").skip(1).filter(is_of_server) {
        let (series, _) = rest.split_once('\'').unwrap();
        eventually(series, || async {
            let page = |node| http_get(cluster.ports(node).0, "/metrics");
            let pages = page(0)? + &page(1)?;
            let mut served = pages.lines().filter_map(|it| it.rsplit_once(' '));
            served
                .any(|(it, _)| shape(it) == shape(series))
                .then_some(())
        })
        .await;
    }
}

/// Takes the leader first, and then each successor if it can, which causes the most elections.
async fn restart_all(cluster: &mut Cluster, flags: &[&str]) {
    let mut left = vec![0, 1, 2];
    while !left.is_empty() {
        let mut next = 0;
        for (at, node) in left.iter().enumerate() {
            if cluster.metric(*node, "conclave_is_leader").await == 1 {
                next = at;
            }
        }
        let program = binary();
        replace_with(cluster, left.remove(next), program, flags).await;
        // For Prometheus to see each term.
        sleep(Duration::from_secs(8)).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run alerts"]
async fn no_alert_fires_while_a_busy_cluster_with_users_is_upgraded() {
    let flags = Box::new(|_, command: &mut Command| {
        command.arg("--bcrypt-cost=4");
    });
    let old = &*released(LAST_RELEASE);
    let mut cluster = Cluster::start_programs(Directory::new("alerts-upgrade"), &[old; 3], flags);
    reach_version(&cluster, 0, LAST_APPLY_VERSION).await;
    add_users(&cluster).await;
    let _load = ["lock", "election", "queue"].map(|what| {
        let line = format!("bench {what} --clients 8 --seconds 900 --user root:pw");
        cluster.begin(line.split(' '))
    });
    let port = free_ports(1)[0];
    let _prometheus = prometheus(&cluster, port);
    has_data(port, "count(conclave_info) == 3").await;

    restart_all(&mut cluster, &["--hold-upgrade"]).await;
    restart_all(&mut cluster, &[]).await;
    sleep(Duration::from_secs(30)).await;
    let status = cluster
        .run("status -o json --user root:pw".split(' '))
        .await;
    assert_eq!(status.json()["servers"][0]["apply_version"], APPLY_VERSION);
    has_data(port, "changes(conclave_term[1h]) >= 2").await;
    has_data(
        port,
        "rate(conclave_queue_events_total{event='done'}[20s]) > 0",
    )
    .await;
    // One that is still pending would fire later, unless it is about this machine's disk.
    for alerts in [
        "last_over_time(ALERTS{alertstate='firing',job='c'}[1h])",
        "count_over_time(ALERTS{alertname!~'ConclaveDisk.*'}[20s]) > 15",
    ] {
        assert_eq!(query(port, alerts), Some(json!([])));
    }
}
