//! Tests `conclave tso`, and the Rust client's timestamps while leaders are killed.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use conclave_harness::{Cluster, Ended};
use tokio::{task::JoinSet, time::sleep};

use crate::support::timestamps::{COUNTER_BITS, HOUR};

async fn tso(cluster: &Cluster, line: &str, code: i32) -> Ended {
    let ended = cluster.run(format!("tso {line}").split_whitespace()).await;
    assert_eq!(ended.code, code, "{line}: {ended:?}");
    ended
}

/// Runs `conclave tso` with these arguments, and asserts success.
pub async fn ok(cluster: &Cluster, line: &str) -> Ended {
    tso(cluster, line, 0).await
}

/// Like [`ok`], and returns the timestamp that is printed.
pub async fn number(cluster: &Cluster, line: &str) -> u64 {
    ok(cluster, line).await.stdout.trim().parse().unwrap()
}

pub async fn fails(cluster: &Cluster, line: &str, code: i32, text: &str) {
    let ended = tso(cluster, line, code).await;
    assert!(ended.stderr.contains(text), "{line}: {ended:?}");
}

#[tokio::test]
async fn tso_prints_increasing_timestamps_that_contain_the_wall_clock_time() {
    let cluster = Cluster::ready("tso", 1).await;
    let one = cluster.run(["tso"]).await;
    assert_eq!(one.code, 0);
    let one: u64 = one.stdout.trim().parse().unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let wall_time = Duration::from_millis(one >> COUNTER_BITS);
    assert!(
        now.abs_diff(wall_time) < Duration::from_secs(60),
        "{wall_time:?}"
    );
    let more = cluster.run(["tso", "-n", "3"]).await.stdout;
    let more: Vec<u64> = more.lines().map(|line| line.parse().unwrap()).collect();
    assert!(more[0] > one);
    assert_eq!(more[1..], [more[0] + 1, more[0] + 2]);
    let json = cluster.run(["tso", "-n", "5", "-o", "json"]).await.json();
    let first: u64 = json["first"].as_str().unwrap().parse().unwrap();
    assert!(first > more[2]);
    assert_eq!(json["count"], 5);
    for wrong in ["0", "1000001", "x"] {
        assert_eq!(cluster.run(["tso", "-n", wrong]).await.code, 64);
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn timestamps_grow_while_leaders_are_killed() {
    let mut cluster = Cluster::ready("tso-killed", 3).await;
    let mut tasks = JoinSet::new();
    for _ in 0..3 {
        let client = cluster.client();
        tasks.spawn(async move {
            let mut got = Vec::new();
            while got.len() < 2_000 {
                // Two tasks of one client share requests.
                let (one, other) = tokio::join!(client.timestamp(), client.timestamp());
                // The cluster may be unavailable for a while.
                let both = one.ok().into_iter().chain(other.ok());
                let before = got.last().copied().unwrap_or(0);
                let mut both: Vec<u64> = both.collect();
                both.sort_unstable();
                assert!(both.iter().all(|timestamp| *timestamp > before));
                got.extend(both);
                sleep(Duration::from_millis(1)).await;
            }
            got
        });
    }
    cluster.crash_leader_twice().await;
    let mut all: Vec<u64> = tasks.join_all().await.concat();
    let count = all.len();
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), count, "each is unique");
}

#[tokio::test]
async fn a_raise_is_reported_needs_force_beyond_a_day_and_survives_a_crash() {
    let mut cluster = Cluster::ready("tso-raise", 1).await;
    let now = number(&cluster, "").await;
    let (near, far) = (now + 24 * HOUR - HOUR / 60, now + 240 * HOUR);
    fails(&cluster, &format!("raise {far}"), 1, "TOO_FAR_AHEAD").await;
    fails(&cluster, "raise 0", 64, "expected a timestamp").await;
    fails(&cluster, &format!("raise {} --force", u64::MAX), 64, "2^62").await;
    assert!(!cluster.run(["status"]).await.stderr.contains("timestamps"));

    ok(&cluster, &format!("raise {near}")).await;
    ok(&cluster, &format!("raise {now}")).await;
    assert!(number(&cluster, "").await > near);
    for line in ["status", "tso accept-clock"] {
        let notes = cluster.run(line.split(' ')).await.stderr;
        assert!(notes.contains("timestamps are 24h ahead"), "{notes}");
    }

    let raised = ok(&cluster, &format!("raise {far} --force -o json")).await;
    assert_eq!(raised.json()["above"], far.to_string());
    cluster.kill(0);
    cluster.spawn(0);
    cluster.leader().await;
    assert!(number(&cluster, "").await > far);
    let status = cluster.run(["status", "-o", "json"]).await.json();
    let ahead_ms = status["servers"][0]["timestamps_ahead_ms"].as_u64();
    assert!(ahead_ms > Some(239 * 3_600_000), "{status}");
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_raise_and_a_pin_outlast_their_leader() {
    let mut cluster = Cluster::ready("tso-raise-leader", 3).await;
    let client = cluster.client();
    let session = cluster.session(&client, Duration::from_secs(600)).await;
    let pin = session.safe_point("db").pin().await.unwrap();
    let above = pin.timestamp() + HOUR;
    ok(&cluster, &format!("raise {above}")).await;
    cluster.kill(cluster.leader().await);
    cluster.leader().await;
    assert!(number(&cluster, "").await > above);
    assert!(number(&cluster, "safe-point db --advance --keep 0").await <= pin.timestamp());
    pin.finish().unwrap();
}
