//! Tests that repairs during a held upgrade keep the way back, or say that they end it.

use std::{fs, process::Command};

use conclave_client::{Client, Put};
use conclave_harness::{
    Cluster, Directory,
    releases::{APPLY_VERSION, released},
};
use conclave_testkit::{eventually, in_repository, ready};

use crate::support::{fixtures::unpacked, members::replace, snapshots::fill};

const HOLD: &[&str] = &["--hold-upgrade"];
const SWITCHED: &str = "the cluster has switched to a new apply version";

fn fixture(release: &str) -> Directory {
    let fixtures = in_repository("tests/released");
    unpacked(&fixtures.join(release))
}

/// Restores a release's snapshot into three members. Those in `holders` hold the upgrade.
async fn restored(release: &str, holders: &[usize]) -> Cluster {
    let mut cluster = Cluster::ready("hold", 3).await;
    let saved = cluster.directory().join("saved");
    fs::copy(fixture(release).path().join("snapshot"), saved).unwrap();
    (0..3).for_each(|node| cluster.kill(node));
    for node in 0..3 {
        let members = format!("--initial-cluster {}", cluster.initial_cluster());
        fill(&cluster, node, &members).await;
        cluster.spawn_with(node, if holders.contains(&node) { HOLD } else { &[] });
    }
    cluster
}

/// The apply version in force, once every member has said which it accepts.
async fn settled_version(cluster: &Cluster, node: usize) -> u32 {
    ready(cluster.ports(node).0).await;
    let client = Client::connect([&cluster.endpoints()[node]]).unwrap();
    eventually("the members' versions", || async {
        let status = client.status().await.remove(0).status.ok()?;
        let lowest = status.members.iter().map(|it| it.apply_version_max).min();
        (lowest == Some(status.apply_version)).then_some(status.apply_version)
    })
    .await
}

#[tokio::test]
async fn a_restore_keeps_the_apply_version_while_any_member_holds_the_upgrade() {
    let cluster = restored("0.1.2", &[2]).await;
    assert_eq!(settled_version(&cluster, 0).await, 5);
    let status = cluster.own_directory().run("snapshot status saved -o json");
    assert_eq!(status.await.json()["apply_version"], 5);
    assert!(!cluster.log(0).contains(SWITCHED));
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn a_restore_without_the_hold_finishes_the_upgrade() {
    let cluster = restored("0.1.2", &[]).await;
    assert_eq!(settled_version(&cluster, 0).await, APPLY_VERSION);
    assert!(cluster.log(0).contains(SWITCHED), "{}", cluster.log(0));
}

#[tokio::test]
async fn data_that_cannot_keep_its_version_is_not_upgraded_silently() {
    let restored = fixture("0.1.1").run("snapshot restore snapshot").await;
    assert!(
        restored.stderr.contains("upgrades this data"),
        "{restored:?}"
    );
    let mut cluster = forced("0.1.1");
    assert_eq!(cluster.ended(0).await, 1);
    assert!(cluster.log(0).contains("would finish the upgrade"));
}

/// Starts one member on a release's data, with `--force-new-cluster` and the hold.
fn forced(release: &str) -> Cluster {
    let directory = fixture(release);
    let path = directory.path();
    fs::rename(path.join("data"), path.join("n0.conclave")).unwrap();
    // The member's record has its old name and address.
    fs::remove_file(path.join("n0.conclave/members.json")).unwrap();
    let flags = |_, command: &mut Command| {
        command.args(["--force-new-cluster", "--hold-upgrade"]);
    };
    Cluster::start_in(directory, 1, Box::new(flags))
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn the_old_release_takes_over_after_a_repair_with_the_hold() {
    for (mut cluster, size) in [(restored("0.1.2", &[0]).await, 3), (forced("0.1.2"), 1)] {
        settled_version(&cluster, 0).await;
        let put = Put::new("repaired", "yes");
        cluster.client().kv().put(put).await.unwrap();
        for node in 0..size {
            replace(&mut cluster, node, &released("0.1.2")).await;
            assert!(!cluster.log(node).contains("skipped a checkpoint"));
        }
        let found = cluster.client().kv().get("repaired").await.unwrap();
        assert_eq!(found.kvs.len(), 1);
    }
}

#[tokio::test]
async fn a_forced_start_keeps_the_apply_version_until_the_hold_ends() {
    let mut cluster = forced("0.1.2");
    assert_eq!(settled_version(&cluster, 0).await, 5);
    for _ in 0..2 {
        assert_eq!(cluster.stop(0).await, 0);
        cluster.spawn_with(0, &["--hold-upgrade=false"]);
        let is_finished =
            async || (settled_version(&cluster, 0).await == APPLY_VERSION).then_some(());
        eventually("the switch", is_finished).await;
        assert_eq!(cluster.log(0).matches(SWITCHED).count(), 1);
    }
}

#[tokio::test]
#[ignore = ".ci/run disks"]
async fn removing_the_only_holder_says_that_it_finishes_the_upgrade() {
    let mut cluster = restored("0.1.2", &[1, 2]).await;
    settled_version(&cluster, 0).await;
    for (node, is_last) in [(2, false), (1, true)] {
        let removed = eventually("a removal", || async {
            let removed = cluster.run(["member", "remove", &format!("n{node}")]).await;
            (removed.code == 0).then_some(removed)
        });
        let warning = removed.await.stderr;
        assert_eq!(warning.contains("finishes the upgrade"), is_last);
        assert_eq!(cluster.ended(node).await, 0);
    }
    assert_eq!(settled_version(&cluster, 0).await, APPLY_VERSION);
    let log = cluster.log(0);
    assert!(
        log.contains(SWITCHED) && log.contains("removing the only member"),
        "{log}"
    );
}
