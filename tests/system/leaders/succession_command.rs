//! Tests priorities and transfers through `conclave elect`, also beside etcd's clients.

use std::fs;

use conclave_harness::{Cluster, Process, conclave_at, reported};
use conclave_testkit::{eventually, in_repository, runs, skip};
use rustix::process::Signal;

use crate::support::{
    cli::{fails, run},
    leaders::line_is,
};

/// Keeps a shell running for at most five minutes.
pub const IDLE: &str = "i=0; while [ $((i += 1)) -le 1500 ]; do sleep 0.2; done";

/// The arguments of a candidate whose command logs its start and its end.
fn arguments(cluster: &Cluster, value: &str, flags: &str) -> Vec<String> {
    let log = cluster.directory().join("terms").display().to_string();
    let script = format!(
        "trap 'echo stop {value} >> {log}; exit' TERM; \
         echo start {value} $CONCLAVE_ELECTION_TERM >> {log}; {IDLE}"
    );
    let line = format!("elect db {value} --ttl 60s {flags} -- sh -c");
    let words = line.split_whitespace().map(str::to_owned);
    words.chain([script]).collect()
}

pub fn candidate(cluster: &Cluster, value: &str, flags: &str) -> Process {
    cluster.begin(arguments(cluster, value, flags))
}

/// A candidate whose command ignores SIGTERM, and prints its PID and term.
pub fn stubborn(cluster: &Cluster, flags: &str) -> Process {
    let script = format!("trap '' TERM; echo $$ $CONCLAVE_ELECTION_TERM; {IDLE}");
    let line = format!("elect db stubborn --ttl 60s {flags} -- sh -c");
    cluster.begin(line.split_whitespace().chain([&script[..]]))
}

/// The leaders so far. Asserts that each stopped before the next started, and that terms grew.
fn leaders(cluster: &Cluster) -> Vec<String> {
    let log = fs::read_to_string(cluster.directory().join("terms")).unwrap_or_default();
    let (mut leaders, mut leading, mut highest) = (Vec::new(), None, 0);
    for line in log.lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["start", value, term] => {
                let term: u64 = term.parse().unwrap();
                assert!(leading.is_none() && term > highest, "{log}");
                (leading, highest) = (Some(value), term);
                leaders.push(value.to_owned());
            }
            _ => assert_eq!(line.strip_prefix("stop "), leading.take(), "{log}"),
        }
    }
    leaders
}

async fn have_led(cluster: &Cluster, values: &[&str]) {
    let what = values.join(", ");
    eventually(&what, || async {
        (leaders(cluster) == values).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_preempted_or_transferred_leader_stops_its_command_and_stands_by() {
    let cluster = Cluster::ready("elect-transfer", 1).await;
    let client = cluster.client();
    fails(&cluster, "elect db --transfer", 1, "no leader").await;
    let zero = "elect db a --priority 0 --preempt-after 1s";
    fails(&cluster, zero, 64, "above 0").await;
    let _a = candidate(&cluster, "a", "");
    have_led(&cluster, &["a"]).await;
    let _b = candidate(&cluster, "b", "--priority 7 --preempt-after 100ms");
    have_led(&cluster, &["a", "b"]).await;
    line_is(&client, &["b", "a"]).await;
    let table = run(&cluster, "elections").await.stdout;
    assert!(table.contains("7, preempts after 100ms"), "{table}");
    fails(&cluster, "elect db --transfer --to x", 1, "NO_SUCCESSOR").await;
    fails(&cluster, "elect db --transfer --within 25h", 64, "24").await;

    let moved = run(&cluster, "elect db --transfer --to a -o json").await;
    assert_eq!(moved.json()["leader"]["value"], "a");
    have_led(&cluster, &["a", "b", "a"]).await;
    line_is(&client, &["a", "b"]).await;
    let listed = run(&cluster, "elections db -o json").await.json();
    let candidates = &listed["elections"][0]["candidates"];
    assert_eq!(candidates[0]["chosen"], true);
    assert_eq!(candidates[1]["priority"], 7);
}

#[tokio::test]
async fn a_command_that_ignores_a_transfer_is_killed_at_the_deadline() {
    let cluster = Cluster::ready("elect-deadline", 1).await;
    let client = cluster.client();
    let leader = stubborn(&cluster, "--try");
    leader.printed("\n").await;
    let pid = leader.stdout().split(' ').next().unwrap().parse().unwrap();
    let _idle = cluster.begin("elect db idle --ttl 60s".split(' '));
    line_is(&client, &["stubborn", "idle"]).await;
    let target = candidate(&cluster, "target", "");
    line_is(&client, &["stubborn", "idle", "target"]).await;
    let transfer = cluster.begin("elect db --transfer --to target --within 1h".split(' '));
    reported(&transfer, "waiting for `stubborn`").await;
    reported(&leader, "asked to give up").await;
    let table = run(&cluster, "elections").await.stdout;
    assert!(
        table.contains("steps down within") && table.contains("chosen"),
        "{table}"
    );
    fails(&cluster, "elect db --transfer --to idle", 1, "in progress").await;
    assert!(runs(pid));

    target.signal(Signal::TERM);
    line_is(&client, &["stubborn", "idle"]).await;
    let hurried = run(&cluster, "elect db --transfer --within 100ms").await;
    assert!(
        hurried.stdout.ends_with("  idle\n") && !runs(pid),
        "{hurried:?}"
    );
    assert_eq!(leader.ended().await.code, 75);
    let failed = transfer.ended().await;
    assert!(
        failed.code == 1 && failed.stderr.contains("another candidate"),
        "{failed:?}"
    );

    // A leader without a command resigns at once.
    let _last = candidate(&cluster, "last", "");
    line_is(&client, &["idle", "last"]).await;
    assert_eq!(
        run(&cluster, "elect db --transfer --within 1h").await.code,
        0
    );
    line_is(&client, &["last", "idle"]).await;
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn etcd_clients_and_priorities_share_an_election() {
    let tools = in_repository("target/tools");
    let etcdctl = tools.join("etcd-3.7/etcdctl");
    if !etcdctl.exists() {
        return skip(&format!("{} (.ci/tools)", etcdctl.display()));
    }
    let mut cluster = Cluster::ready("elect-mixed", 1).await;
    let (client, endpoint) = (cluster.client(), cluster.endpoints().remove(0));
    let _low = candidate(&cluster, "low", "--priority 1 --rejoin");
    have_led(&cluster, &["low"]).await;
    let mut etcd = conclave_at(&etcdctl);
    etcd.args(["--endpoints", &endpoint, "elect", "db", "etcd"]);
    let etcd = Process::start(cluster.directory(), &mut etcd);
    line_is(&client, &["low", "etcd"]).await;
    let _mid = candidate(&cluster, "mid", "--priority 5");
    line_is(&client, &["low", "etcd", "mid"]).await;
    let _high = candidate(&cluster, "high", "--priority 9");
    line_is(&client, &["low", "etcd", "high", "mid"]).await;
    fails(&cluster, "elect db --transfer --to high", 1, "NO_SUCCESSOR").await;

    cluster.kill(0);
    cluster.spawn(0);
    line_is(&client, &["low", "etcd", "high", "mid"]).await;
    assert_eq!(etcd.stdout(), "");

    assert_eq!(run(&cluster, "elect db --transfer").await.code, 0);
    etcd.printed("etcd").await;
    let log = fs::read_to_string(cluster.directory().join("terms")).unwrap();
    assert!(log.ends_with("stop low\n"), "{log}");
    line_is(&client, &["etcd", "high", "mid", "low"]).await;
    fails(&cluster, "elect db --transfer", 1, "NOT_TRANSFERABLE").await;
    assert_eq!(leaders(&cluster), ["low"]);
    etcd.signal(Signal::INT);
    have_led(&cluster, &["low", "high"]).await;
    assert_eq!(run(&cluster, "elect db --transfer --to low").await.code, 0);
    have_led(&cluster, &["low", "high", "low"]).await;
}
