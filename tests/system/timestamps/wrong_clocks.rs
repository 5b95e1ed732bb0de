//! Tests with wall clocks that are off by hours or days, on one server or on all.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use conclave_client::Client;
use conclave_harness::{Cluster, Directory};
use conclave_testkit::{
    eventually,
    shim::{self, Shim},
};
use serde_json::Value;
use tokio::{task::JoinSet, time::sleep};

const HOUR_MS: i64 = 60 * 60 * 1_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The tolerance for comparisons with a clock.
const TOLERANCE_MS: u64 = 30_000;

fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis().try_into().unwrap()
}

/// Returns the clock offsets that the leader reports, by member. Empty if there is no clock alarm.
async fn wrong_clocks(cluster: &Cluster) -> Option<Vec<i64>> {
    let status = cluster.run(["status", "-o", "json"]).await;
    let status = status.json();
    let servers = status["servers"].as_array()?;
    let leader = servers.iter().find(|server| server["role"] == "leader")?;
    let is_alarmed = leader["alarms"].as_array()?.contains(&Value::from("CLOCK"));
    let clocks = leader["clocks"].as_array()?.iter();
    let clocks: Vec<_> = clocks.filter_map(|it| it["ahead_ms"].as_i64()).collect();
    assert!(is_alarmed || clocks.iter().all(|ahead_ms| ahead_ms.abs() < 1_000));
    (clocks.len() == 3).then_some(if is_alarmed { clocks } else { Vec::new() })
}

/// Waits until exactly `count` clocks are wrong, each by `ahead_ms`.
async fn wait_for_skew(cluster: &Cluster, count: usize, ahead_ms: i64) {
    eventually("word of the clocks", || async {
        let wrong = wrong_clocks(cluster).await?;
        let mut off = wrong.iter().filter(|it| it.abs() >= 1_000);
        let is_it = |it: &i64| it.abs_diff(ahead_ms) < TOLERANCE_MS;
        (off.clone().count() == count && off.all(is_it)).then_some(())
    })
    .await;
}

async fn only_one_is_named(cluster: &Cluster, member: &str) {
    let named = cluster.run(["status"]).await.stderr;
    assert_eq!(named.matches(": the clock of").count(), 1, "{named}");
    assert!(
        named.contains(&format!("the clock of {member} is")),
        "{named}"
    );
}

/// Requests timestamps in a loop and asserts that each exceeds all earlier ones of any client.
async fn take(client: Client, highest: Arc<AtomicU64>, stops: Arc<AtomicBool>) {
    while !stops.load(Ordering::Relaxed) {
        let before = highest.load(Ordering::SeqCst);
        let timestamp = client.timestamp().await.unwrap();
        assert!(timestamp > before, "{timestamp} after {before}");
        highest.fetch_max(timestamp, Ordering::SeqCst);
        sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn timestamps_grow_and_wrong_clocks_are_reported_to_operators() {
    let directory = Directory::new("clocks");
    let library = match shim::compile(directory.path()) {
        Ok(library) => library,
        Err(why) => {
            conclave_testkit::skip(&format!("a C compiler: {why}"));
            return;
        }
    };
    let control = |node| directory.path().join(format!("n{node}.clock"));
    let shims = [0, 1, 2].map(|node| Arc::new(Shim::new(&library, control(node)).unwrap()));
    let preloaded = shims.clone();
    let environment = move |node: usize, command: &mut _| preloaded[node].preload(command);
    let cluster = Cluster::start_in(directory, 3, Box::new(environment));
    let set = |nodes: &[usize], ahead_ms| {
        for node in nodes {
            shims[*node].shift_wall_clock(ahead_ms).unwrap();
        }
    };
    let (highest, stops) = (
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    eventually("a timestamp", || async {
        cluster.client().timestamp().await.ok()
    })
    .await;
    let mut takers = JoinSet::new();
    for _ in 0..3 {
        takers.spawn(take(
            cluster.client(),
            Arc::clone(&highest),
            Arc::clone(&stops),
        ));
    }
    wait_for_skew(&cluster, 0, 0).await;
    for ahead_ms in [HOUR_MS, -HOUR_MS, 2 * DAY_MS, -2 * DAY_MS] {
        set(&[1], ahead_ms);
        wait_for_skew(&cluster, 1, ahead_ms).await;
        only_one_is_named(&cluster, "n1").await;
        set(&[1], 0);
        wait_for_skew(&cluster, 0, 0).await;
        set(&[0, 1, 2], ahead_ms);
        if ahead_ms < 0 {
            wait_for_skew(&cluster, 3, ahead_ms).await;
            set(&[0, 1, 2], 0);
            wait_for_skew(&cluster, 0, 0).await;
            continue;
        }
        eventually("timestamps with the new date", || async {
            let wall_ms = i64::try_from(highest.load(Ordering::SeqCst) >> 18).unwrap();
            (wall_ms.abs_diff(now_ms() + ahead_ms) < TOLERANCE_MS).then_some(())
        })
        .await;
        let leader = cluster.leader().await;
        assert!(cluster.log(leader).contains("cluster time jumps"));
        set(&[0, 1, 2], 0);
        wait_for_skew(&cluster, 3, -ahead_ms).await;
        let accepted = cluster.run(["tso", "accept-clock", "-o", "json"]).await;
        let wall_ms = accepted.json()["date_ms"].as_i64().unwrap();
        assert!(wall_ms.abs_diff(now_ms()) < TOLERANCE_MS);
        wait_for_skew(&cluster, 0, 0).await;
    }
    stops.store(true, Ordering::Relaxed);
    while let Some(taken) = takers.join_next().await {
        taken.unwrap();
    }
}
