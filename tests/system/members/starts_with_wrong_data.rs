//! Tests lost disks, leftovers of other restores, and starts that would serve the wrong data.

use std::fs;

use conclave_client::{Client, Get, Put};
use conclave_harness::Cluster;
use conclave_testkit::{eventually, http_get, ready};

use super::changes::ends;
use crate::support::snapshots::{fill, restore, save};

const FORCE: &str = "--force-new-cluster";
const SERVE: &str =
    "serve --listen-client-urls http://127.0.0.1:0 --listen-peer-urls http://127.0.0.1:0";

async fn put(cluster: &Cluster, value: &'static str) {
    let kv = Client::connect(&cluster.endpoints()[..1]).unwrap().kv();
    eventually("a put", || async {
        kv.put(Put::new("k", value)).await.ok()
    })
    .await;
}

async fn assert_value(cluster: &Cluster, value: &str) {
    let kv = Client::connect(&cluster.endpoints()[..1]).unwrap().kv();
    let found = eventually("a get", || async { kv.get(Get::new("k")).await.ok() }).await;
    assert_eq!(found.kvs[0].value, value);
}

async fn assert_kept_out(cluster: &Cluster, node: usize) {
    eventually("a rejection", || async {
        cluster
            .log(node)
            .contains("different histories")
            .then_some(())
    })
    .await;
    assert_eq!(http_get(cluster.ports(node).0, "/readyz"), None);
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_founder_from_another_restore_of_the_same_file_is_rejected() {
    let mut cluster = Cluster::start("attempts", 5);
    put(&cluster, "saved").await;
    save(&cluster, "").await;
    let founders = format!("--initial-cluster {}", cluster.initial_cluster());
    // In the second round, n4 keeps running.
    for (restored, value) in [(0..5, "first"), (0..4, "second")] {
        ready(cluster.ports(4).0).await;
        restored.clone().for_each(|node| cluster.kill(node));
        for node in restored {
            fill(&cluster, node, &founders).await;
            cluster.spawn(node);
        }
        assert_value(&cluster, "saved").await;
        put(&cluster, value).await;
    }
    assert_kept_out(&cluster, 4).await;
    assert_value(&cluster, "second").await;
}

#[tokio::test]
async fn a_member_that_joined_another_restore_cannot_change_the_members() {
    let mut cluster = Cluster::founder("attempts-grown");
    put(&cluster, "saved").await;
    save(&cluster, "").await;
    let alone = format!("--initial-cluster {}", cluster.initial_cluster());
    restore(&mut cluster).await;
    cluster.extend();
    cluster.join(1).await;
    cluster.kill(0);
    fill(&cluster, 0, &alone).await;
    cluster.spawn(0);
    assert_kept_out(&cluster, 1).await;
    put(&cluster, "second").await;
}

#[tokio::test]
async fn a_sole_founder_with_an_emptied_volume_stays_stopped() {
    for is_restored in [false, true] {
        let mut cluster = Cluster::founder("emptied");
        let alone = ["--initial-cluster", &cluster.initial_cluster()];
        put(&cluster, "v").await;
        if is_restored {
            save(&cluster, "").await;
            restore(&mut cluster).await;
        }
        cluster.extend();
        cluster.join(1).await;
        cluster.kill(0);
        fs::remove_dir_all(cluster.data_dir(0)).unwrap();
        cluster.spawn_with(0, &alone);
        ends(&mut cluster, 0, 1, "another data directory").await;
        cluster.kill(1);
        cluster.spawn_with(0, &alone);
        ends(&mut cluster, 0, 1, "another data directory").await;
        // Follow the error message's advice for an obsolete cluster.
        fs::remove_file(cluster.data_dir(0).join("replaced")).unwrap();
        cluster.spawn_with(0, &alone);
        put(&cluster, "new").await;
    }
}

#[tokio::test]
async fn a_server_with_wrong_flags_does_not_stop_a_sole_founder() {
    let mut cluster = Cluster::founder("wrong-flags");
    put(&cluster, "v").await;
    // Otherwise the new server would not get as far as dialling.
    cluster.kill(0);
    cluster.extend();
    cluster.spawn(1);
    eventually("its start", || async {
        http_get(cluster.ports(1).0, "/version")
    })
    .await;
    cluster.spawn(0);
    eventually("a rejection", || async {
        cluster.log(1).contains("belongs to cluster").then_some(())
    })
    .await;
    assert_value(&cluster, "v").await;
    assert!(!cluster.data_dir(0).join("replaced").exists());
}

#[tokio::test]
async fn servers_on_an_extended_list_bootstrap_no_second_cluster() {
    let mut cluster = Cluster::founder("extended");
    put(&cluster, "v").await;
    (1..5).for_each(|_| cluster.extend());
    (1..5).for_each(|node| cluster.spawn(node));
    eventually("their warnings", || async {
        let waits = |node| cluster.log(node).contains("not bootstrapping");
        (1..5).all(waits).then_some(())
    })
    .await;
    // A restart of the old member is no occasion either.
    cluster.kill(0);
    tokio::time::sleep(std::time::Duration::from_millis(1_500)).await;
    assert!((1..5).all(|node| !cluster.data_dir(node).exists()));
    assert_eq!(cluster.stop(4).await, 0);

    fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.spawn(0);
    put(&cluster, "new").await;
}

#[tokio::test]
async fn a_failed_start_does_not_rearm_force_new_cluster() {
    let mut cluster = Cluster::founder("force-twice");
    put(&cluster, "v").await;
    cluster.kill(0);
    cluster.spawn_with(0, &[FORCE]);
    assert_value(&cluster, "v").await;
    let twin = cluster
        .own_directory()
        .run(&format!("{SERVE} --name n0"))
        .await;
    assert!(twin.error_message().contains("in use"), "{twin:?}");
    cluster.kill(0);
    cluster.spawn_with(0, &[FORCE]);
    assert_value(&cluster, "v").await;
    assert!(cluster.log(0).contains("ignoring --force-new-cluster"));
}

#[tokio::test]
async fn a_forced_start_accepts_a_new_address_and_a_corrupt_member_list() {
    let mut cluster = Cluster::start("force-corrupt", 2);
    put(&cluster, "v").await;
    (0..2).for_each(|node| cluster.kill(node));
    let file = cluster.data_dir(0).join("members.json");
    fs::write(&file, "{").unwrap();
    cluster.spawn_with(0, &[FORCE]);
    assert_value(&cluster, "v").await;

    cluster.kill(0);
    fs::write(&file, "{").unwrap();
    cluster.spawn(0);
    ends(&mut cluster, 0, 1, "remove the file").await;
    fs::remove_file(&file).unwrap();
    cluster.spawn(0);
    assert_value(&cluster, "v").await;

    cluster.kill(0);
    let moved = format!("http://localhost:{}", cluster.ports(0).1);
    cluster.spawn_with(0, &[FORCE, "--initial-advertise-peer-urls", &moved]);
    assert_value(&cluster, "v").await;
    let members = cluster.client().members().list().await.unwrap();
    assert_eq!(members[0].peer_urls, [moved]);
    for kept in ["before-force", "before-force.1"] {
        assert!(
            cluster.data_dir(0).join(kept).join("log").is_dir(),
            "{kept}"
        );
    }
}

#[tokio::test]
async fn no_server_starts_next_to_data_that_was_meant_for_it() {
    let mut cluster = Cluster::founder("neighbours");
    put(&cluster, "v").await;
    save(&cluster, "").await;
    cluster.kill(0);
    let directory = cluster.own_directory();
    let rejects = async |flags: &str, reason: &str| {
        let ended = directory.run(&format!("{SERVE} {flags}")).await;
        assert!(ended.error_message().contains(reason), "{flags}: {ended:?}");
    };
    let create = |path| fs::create_dir_all(directory.path().join(path)).unwrap();
    rejects("--data-dir n0.conclave/default", "has data").await;
    assert!(!cluster.data_dir(0).join("default").exists());
    for (restored, served) in [
        ("a", "a/default"),
        ("b/default", "b"),
        ("n0.conclave/new", "n0.conclave"),
        ("e/default.conclave", "e/other"),
    ] {
        let line = format!("snapshot restore saved --data-dir {restored}");
        assert_eq!(directory.run(&line).await.code, 0);
        rejects(&format!("--data-dir {served}"), "was restored to").await;
    }
    create("c");
    fs::copy(
        directory.path().join("saved"),
        directory.path().join("c/db"),
    )
    .unwrap();
    rejects("--data-dir c", "has a snapshot").await;
    create("d.etcd/member/snap");
    rejects("--name d", "d.etcd").await;
    create("n0.conclave/member/snap");
    rejects("--name n0", "etcd data").await;
}

#[tokio::test]
async fn a_member_without_a_leader_does_not_stop_a_machine_that_was_reused() {
    let mut cluster = Cluster::start("reused", 2);
    put(&cluster, "old").await;
    (0..2).for_each(|node| cluster.kill(node));
    fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    let alone = format!("n0=http://127.0.0.1:{}", cluster.ports(0).1);
    cluster.spawn_with(0, &["--initial-cluster", &alone]);
    put(&cluster, "new").await;
    cluster.kill(0);
    (0..2).for_each(|node| cluster.spawn(node));
    eventually("a rejection", || async {
        cluster.log(1).contains("belongs to cluster").then_some(())
    })
    .await;
    assert_value(&cluster, "new").await;
}
