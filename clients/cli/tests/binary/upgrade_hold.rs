//! Tests that repairs during a held upgrade keep the way back, or say that they end it.

use std::{fs, path::Path, process::Command};

use conclave_client::Client;

use crate::{
    released::unpacked,
    snapshots::fill,
    support::{Cluster, Directory, eventually, ready},
};

const HOLD: &[&str] = &["--hold-upgrade"];
const SWITCHED: &str = "the cluster has switched to a new apply version";

fn fixture(release: &str) -> Directory {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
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
    for (release, version) in [("0.1.1", 4), ("0.1.2", 5)] {
        let cluster = restored(release, &[2]).await;
        assert_eq!(settled_version(&cluster, 0).await, version);
        let status = cluster.own_directory().run("snapshot status saved -o json");
        assert_eq!(status.await.json()["apply_version"], version);
        assert!(!cluster.log(0).contains(SWITCHED));
    }
}

#[tokio::test]
async fn a_restore_without_the_hold_follows_the_newest_rules() {
    let cluster = restored("0.1.1", &[]).await;
    assert_eq!(settled_version(&cluster, 0).await, 6);
    let revision = cluster.client().kv().get("any").await.unwrap().revision;
    assert_eq!(revision.to_string().len(), 14, "version 4 would give 15");
    assert!(cluster.log(0).contains(SWITCHED), "{}", cluster.log(0));
}

#[tokio::test]
async fn a_forced_start_keeps_the_apply_version_until_the_hold_ends() {
    let directory = fixture("0.1.2");
    let path = directory.path();
    fs::rename(path.join("data"), path.join("n0.conclave")).unwrap();
    // The member's record has its old name and address.
    fs::remove_file(path.join("n0.conclave/members.json")).unwrap();
    let flags = |_, command: &mut Command| {
        command.args(["--force-new-cluster", "--hold-upgrade"]);
    };
    let mut cluster = Cluster::start_in(directory, 1, Box::new(flags));
    assert_eq!(settled_version(&cluster, 0).await, 5);
    for _ in 0..2 {
        assert_eq!(cluster.stop(0).await, 0);
        cluster.spawn_with(0, &["--hold-upgrade=false"]);
        let is_finished = async || (settled_version(&cluster, 0).await == 6).then_some(());
        eventually("the switch", is_finished).await;
        assert_eq!(cluster.log(0).matches(SWITCHED).count(), 1);
    }
}

#[tokio::test]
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
    assert_eq!(settled_version(&cluster, 0).await, 6);
    let log = cluster.log(0);
    assert!(
        log.contains(SWITCHED) && log.contains("removing the only member"),
        "{log}"
    );
}
