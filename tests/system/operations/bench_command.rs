//! Tests `conclave bench`.

use conclave_harness::Cluster;
use serde_json::Value;

use super::inspection_commands::fields;

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn the_lock_benchmark_prints_all_its_figures() {
    let cluster = Cluster::ready("bench", 3).await;
    for hot in [false, true] {
        let line = [
            "bench",
            "lock",
            "--clients",
            "2",
            "--seconds",
            "1",
            "-o",
            "json",
        ];
        let line = line.into_iter().chain(hot.then_some("--hot"));
        let ended = cluster.run(line).await;
        assert_eq!(ended.code, 0, "{ended:?}");
        let last: Value = serde_json::from_str(ended.stdout.lines().last().unwrap()).unwrap();
        let names = "bench hot clients owners held connections seconds ops ops_s ops_s_min \
                     p50_us p99_us max_us handoff_p50_us handoff_p99_us errors violations";
        assert_eq!(fields(&last), names.split_whitespace().collect());
        assert_eq!(last["bench"], "lock");
        assert_eq!(last["hot"], hot);
        assert_eq!(
            (&last["clients"], &last["connections"]),
            (&2.into(), &2.into())
        );
        assert!(last["ops"].as_u64().unwrap() > 0);
        assert_eq!(
            (&last["errors"], &last["violations"]),
            (&0.into(), &0.into())
        );
        assert!(last["p50_us"].as_u64() <= last["max_us"].as_u64());
    }
    let left = cluster.run(["locks", "-o", "json"]).await.json();
    assert_eq!(left, serde_json::json!({ "locks": [] }));
}

#[tokio::test]
async fn the_lock_benchmark_can_share_sessions_among_several_owners() {
    let cluster = Cluster::ready("bench-owners", 1).await;
    let line = "bench lock --clients 6 --owners 3 --held 5 --hot --seconds 1 -o json";
    let ended = cluster.run(line.split(' ')).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let last = ended.json();
    assert!(last["ops"].as_u64().unwrap() > 0);
    assert!(last["handoff_p50_us"].as_u64() > Some(0));
    let left = cluster.run(["locks", "-o", "json"]).await.json();
    assert_eq!(left, serde_json::json!({ "locks": [] }));
}

#[tokio::test]
async fn the_kv_benchmark_finds_no_violation_and_deletes_its_keys() {
    let cluster = Cluster::ready("bench-kv", 3).await;
    let line = "bench kv --clients 5 --reads 50 --value-bytes 8 --seconds 1 -o json";
    let ended = cluster.run(line.split(' ')).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let last = ended.json();
    let names = "bench clients reads value_bytes connections seconds ops ops_s ops_s_min \
                 p50_us p99_us max_us errors violations";
    assert_eq!(fields(&last), names.split_whitespace().collect());
    assert!(last["ops"].as_u64().unwrap() > 5);
    assert_eq!(last["violations"], 0);
    let left = cluster.run(["kv", "get", "", "--prefix"]).await;
    assert_eq!((left.code, left.stdout.as_str()), (0, ""));
}

#[tokio::test]
async fn the_session_benchmark_loses_no_session_and_measures_expiry() {
    let cluster = Cluster::ready("bench-sessions", 1).await;
    for vanish in [false, true] {
        let line = "bench sessions --sessions 9 --ttl 1s --connections 2 --seconds 2 -o json";
        let line = line.split(' ').chain(vanish.then_some("--vanish"));
        let ended = cluster.run(line).await;
        assert_eq!(ended.code, 0, "{ended:?}");
        let last = ended.json();
        assert_eq!((&last["sessions"], &last["lost"]), (&9.into(), &0.into()));
        assert_eq!(last["expired_ms"].is_u64(), vanish);
        let left = cluster.run(["sessions", "-o", "json"]).await.json();
        assert_eq!(left, serde_json::json!({ "sessions": [] }));
    }
}
