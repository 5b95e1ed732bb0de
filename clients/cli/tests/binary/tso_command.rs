//! Tests `conclave tso`, and the Rust client's timestamps while leaders are killed.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::{task::JoinSet, time::sleep};

use crate::support::Cluster;

/// The number of bits below a timestamp's wall-clock part.
const COUNTER_BITS: u32 = 18;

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
