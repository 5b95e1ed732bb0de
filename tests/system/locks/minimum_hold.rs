//! Tests the minimum hold of a lock.

use std::time::Duration;

use conclave_harness::Cluster;
use conclave_testkit::TIMEOUT;

use crate::support::{
    cli::{fails, run},
    client::reason,
    snapshots,
};

#[tokio::test]
async fn a_minimum_hold_outlasts_its_holder_until_an_operator_ends_it() {
    const JOB: &str = "lock job --at-least 1h -- false";
    const UNLOCK: &str = "unlock job --force --reason test";
    let cluster = Cluster::ready("at-least", 1).await;
    assert_eq!(run(&cluster, JOB).await.code, 1);
    fails(&cluster, JOB, 73, "minimum hold (--at-least) that ends in").await;
    assert!(cluster.lock("job").await["at_least_left_ms"].is_u64());
    fails(&cluster, "locks", 0, "minimum hold").await;
    fails(&cluster, UNLOCK, 1, "its minimum hold ends in").await;
    let ended = run(&cluster, &format!("{UNLOCK} --skip-delay")).await;
    assert_eq!((ended.code, &*ended.stderr), (0, ""));
    for text in [ended.stdout, run(&cluster, "history lock job").await.stdout] {
        assert!(text.contains("ended the minimum hold"), "{text}");
    }

    let holder = cluster.begin("lock job --at-least 1h --ttl 60s".split(' '));
    holder.printed("token").await;
    fails(&cluster, UNLOCK, 0, "again with --skip-delay").await;
    assert_eq!(holder.ended().await.code, 75);
    fails(&cluster, "lock job --try", 73, "minimum hold").await;
}

#[tokio::test]
async fn a_host_that_loses_is_quiet_on_request_unless_no_host_can_win() {
    let cluster = Cluster::ready("at-least-quiet", 1).await;
    let failed = run(
        &cluster,
        "lock job --at-least 1h --conflict-exit-code 0 -- false",
    )
    .await;
    assert_eq!(failed.code, 1);
    let loud = run(&cluster, "lock job --at-least 1h -- false").await;
    assert_eq!((loud.code, loud.stderr.lines().count()), (73, 1));
    let holder = cluster.begin("lock held --ttl 60s".split(' '));
    holder.printed("token").await;
    for (flags, code) in [
        ("job --at-least 1h", 0),
        ("held --try", 9),
        ("held --wait 100ms", 0),
    ] {
        let lost = run(
            &cluster,
            &format!("lock {flags} --conflict-exit-code {code} -- echo ran"),
        )
        .await;
        assert_eq!((lost.code, &*lost.stdout, &*lost.stderr), (code, "", ""));
    }
    run(&cluster, "kv put settings/color red").await;
    fails(
        &cluster,
        "lock settings --try --conflict-exit-code 0",
        73,
        "settings/color",
    )
    .await;
    fails(&cluster, "lock a --conflict-exit-code 0", 64, "--try").await;
}

#[tokio::test]
async fn a_restore_counts_the_age_of_its_snapshot_towards_minimum_holds() {
    let mut cluster = Cluster::ready("at-least-restore", 1).await;
    run(&cluster, "lock long --at-least 1h -- true").await;
    run(&cluster, "lock short --at-least 5s -- true").await;
    snapshots::save(&cluster, "").await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    snapshots::restore(&mut cluster).await;
    assert_eq!(run(&cluster, "lock short --try -- true").await.code, 0);
    let left_ms = cluster.lock("long").await["at_least_left_ms"].as_u64();
    assert!(left_ms.unwrap() <= 3_595_000);
}

#[tokio::test]
async fn a_minimum_hold_needs_one_exclusive_lock_and_no_wait() {
    let cluster = Cluster::ready("at-least-invalid", 1).await;
    fails(&cluster, "lock a --at-least 25h", 64, "at most 24 h").await;
    fails(&cluster, "lock a --at-least 1m --wait 1s", 64, "--wait").await;
    let session = cluster.session(&cluster.client(), TIMEOUT).await;
    let lock = || session.lock("a").at_least(Duration::from_nanos(1));
    for request in [
        lock().shared(),
        lock().limit(2),
        lock().with("b"),
        lock().wait(TIMEOUT),
    ] {
        assert_eq!(reason(request.await), "INVALID_ARGUMENT");
    }
    assert!(lock().at_least(Duration::ZERO).shared().await.is_ok());
}
