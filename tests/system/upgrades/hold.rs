//! Tests which data `--hold-upgrade` accepts, and that repairs during a held upgrade keep the way
//! back, or say that they end it.

use std::fs;

use conclave_client::{Client, Put};
use conclave_harness::{
    Cluster,
    releases::{APPLY_VERSION, LAST_APPLY_VERSION, LAST_RELEASE, UPGRADE_SWITCHES, released},
};
use conclave_testkit::{eventually, in_repository, ready};

use crate::support::{
    cli::{ok, run},
    fixtures::{FIXTURE_MEMBER, restored_from, unpacked, with_data_of},
    members::{reach_version, replace},
    refusals::assert_start_is_refused,
};

const HOLD: &str = "--hold-upgrade";
const FORCE: &str = "--force-new-cluster";
const SWITCHED: &str = "the cluster has switched to a new apply version";
/// What a server says if the hold cannot keep its data at their apply version.
const REFUSAL: [&str; 2] = [HOLD, "0.1.7"];

/// Restores a release's snapshot into three members. Those in `holders` hold the upgrade.
async fn restored(release: &str, holders: &[usize]) -> Cluster {
    let mut cluster = restored_from(release, 3).await;
    for node in 0..3 {
        cluster.spawn_with(node, holders.contains(&node).then_some(HOLD).as_slice());
    }
    cluster
}

/// One member with a release's data, for a forced start.
fn survivor(release: &str) -> Cluster {
    let cluster = with_data_of(release);
    // The member's record has its old name and address.
    fs::remove_file(cluster.data_dir(0).join("members.json")).unwrap();
    cluster
}

/// Starts one member on the last release's data, with `--force-new-cluster` and the hold.
fn forced() -> Cluster {
    let mut cluster = survivor(LAST_RELEASE);
    cluster.spawn_with(0, &[FORCE, HOLD, "--former-holders-stopped=false"]);
    cluster
}

/// The apply version in force, once every member has said which it accepts.
async fn settled_version(cluster: &Cluster) -> u32 {
    ready(cluster.ports(0).0).await;
    let client = Client::connect([&cluster.endpoints()[0]]).unwrap();
    eventually("the members' versions", || async {
        let status = client.status().await.remove(0).status.ok()?;
        let lowest = status.members.iter().map(|it| it.apply_version_max).min();
        (lowest == Some(status.apply_version)).then_some(status.apply_version)
    })
    .await
}

#[tokio::test]
async fn data_that_cannot_keep_its_version_is_refused_and_left_unchanged() {
    let flags = [&FIXTURE_MEMBER[..], &[HOLD]].concat();
    for release in ["0.1.0", "0.1.2", "0.1.6"] {
        let mut cluster = with_data_of(release);
        assert_start_is_refused(&mut cluster, 0, &flags, &REFUSAL).await;
    }
}

#[tokio::test]
async fn a_repair_of_such_data_is_refused_with_the_hold_and_upgrades_it_without() {
    for (mut cluster, flags) in [
        (survivor("0.1.6"), &[FORCE][..]),
        (restored_from("0.1.6", 1).await, &[]),
    ] {
        assert_start_is_refused(&mut cluster, 0, &[flags, &[HOLD]].concat(), &REFUSAL).await;
        cluster.spawn_with(0, flags);
        assert_eq!(settled_version(&cluster).await, APPLY_VERSION);
        assert_eq!(ok(&cluster, "counter get first/counter").await, "7\n");
    }
}

#[tokio::test]
async fn a_restore_says_if_it_changes_the_apply_version() {
    let fixture = unpacked(&in_repository("tests/released/0.1.1"));
    let restored = fixture.run("snapshot restore snapshot").await;
    assert!(
        restored.stderr.contains("upgrades this data"),
        "{restored:?}"
    );
}

#[tokio::test]
async fn a_new_cluster_with_the_hold_has_the_version_of_the_last_release() {
    let cluster = Cluster::start_with("hold-new", 3, &[HOLD]);
    assert_eq!(settled_version(&cluster).await, LAST_APPLY_VERSION);
    ok(&cluster, "queue put q job").await;
    assert_eq!(ok(&cluster, "queue work q --drain -- cat").await, "job");
}

#[tokio::test]
async fn a_restore_keeps_the_apply_version_while_any_member_holds_the_upgrade() {
    let cluster = restored(LAST_RELEASE, &[2]).await;
    assert_eq!(settled_version(&cluster).await, LAST_APPLY_VERSION);
    assert!(!cluster.log(0).contains(SWITCHED));
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_restore_without_the_hold_finishes_the_upgrade_and_logs_that_once() {
    let mut cluster = restored("0.1.2", &[]).await;
    let status = cluster.own_directory().run("snapshot status saved -o json");
    assert_eq!(status.await.json()["apply_version"], 5);
    assert_eq!(settled_version(&cluster).await, APPLY_VERSION);
    let switches = |cluster: &Cluster| cluster.log(0).matches(SWITCHED).count();
    let logged = switches(&cluster);
    assert!(logged > 0, "{}", cluster.log(0));
    assert_eq!(cluster.stop(0).await, 0);
    cluster.spawn(0);
    assert_eq!(settled_version(&cluster).await, APPLY_VERSION);
    assert_eq!(switches(&cluster), logged);
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn the_last_release_takes_over_after_a_repair_with_the_hold() {
    for (mut cluster, size) in [(restored(LAST_RELEASE, &[0]).await, 3), (forced(), 1)] {
        settled_version(&cluster).await;
        let put = Put::new("repaired", "yes");
        cluster.client().kv().put(put).await.unwrap();
        for node in 0..size {
            replace(&mut cluster, node, &released(LAST_RELEASE)).await;
            assert!(!cluster.log(node).contains("skipped a checkpoint"));
        }
        let found = cluster.client().kv().get("repaired").await.unwrap();
        assert_eq!(found.kvs.len(), 1);
    }
}

#[tokio::test]
async fn a_forced_start_keeps_the_apply_version_until_the_hold_ends() {
    let mut cluster = forced();
    assert_eq!(settled_version(&cluster).await, LAST_APPLY_VERSION);
    assert_eq!(cluster.stop(0).await, 0);
    cluster.spawn(0);
    reach_version(&cluster, 0, APPLY_VERSION).await;
    assert_eq!(cluster.log(0).contains(SWITCHED), UPGRADE_SWITCHES);
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn removing_the_only_holder_warns_if_that_finishes_an_upgrade() {
    let mut cluster = restored(LAST_RELEASE, &[1, 2]).await;
    settled_version(&cluster).await;
    for (node, finishes) in [(2, false), (1, UPGRADE_SWITCHES)] {
        let removed = eventually("a removal", || async {
            let removed = run(&cluster, &format!("member remove n{node}")).await;
            (removed.code == 0).then_some(removed)
        });
        let warning = removed.await.stderr;
        assert_eq!(warning.contains("finishes the upgrade"), finishes);
        assert_eq!(cluster.ended(node).await, 0);
    }
    assert_eq!(settled_version(&cluster).await, APPLY_VERSION);
    let log = cluster.log(0);
    for text in [SWITCHED, "removing the only member"] {
        assert_eq!(log.contains(text), UPGRADE_SWITCHES, "{log}");
    }
}
