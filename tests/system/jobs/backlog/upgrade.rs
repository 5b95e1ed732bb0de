//! Backlogs in clusters with servers of the last release, and beside jobs that releases have stored.

use std::process::Command;

use conclave_harness::{
    Cluster, Directory, binary,
    releases::{LAST_RELEASE, released},
};

use super::{checkpoint, drain, move_to_a_new_member, packs, put, queue};
use crate::support::{
    fixtures::restored_from,
    members::{assert_equal, replace_with},
    queues::ok,
};

const FLAGS: [&str; 2] = ["--snapshot-count=50", "--log-retention-bytes=1000000"];

fn start_last_release(name: &str, size: usize) -> Cluster {
    let flags = Box::new(|_, command: &mut Command| {
        command.args(FLAGS);
    });
    let old = &*released(LAST_RELEASE);
    Cluster::start_programs(Directory::new(name), &vec![old; size], flags)
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn packs_survive_an_upgrade_that_is_first_rolled_back() {
    let (old, new) = (&*released(LAST_RELEASE), binary());
    let mut cluster = start_last_release("packs-upgrade", 3);
    let queue = queue(&cluster).await;
    put(&queue, 0..20).await;
    checkpoint(&cluster, 0..3).await;
    let mut next = 20;
    // The first member holds the upgrade, so that the way back stays open.
    for program in [new, old, new] {
        for node in 0..3 {
            let flags: &[&str] = if node == 0 { &["--hold-upgrade"] } else { &[] };
            replace_with(&mut cluster, node, program, flags).await;
            put(&queue, next..next + 20).await;
            next += 20;
        }
        checkpoint(&cluster, 0..3).await;
        assert!((0..3).all(|node| !packs(&cluster, node).is_empty()));
    }
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.spawn(node));
    drain(&cluster, 0..next).await;
    assert_equal(&mut cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn a_new_member_receives_the_packs_of_a_leader_of_the_last_release() {
    let mut cluster = start_last_release("backlog-old-leader", 1);
    put(&queue(&cluster).await, 0..340).await;
    move_to_a_new_member(&mut cluster).await;
    drain(&cluster, 0..340).await;
}

/// 0.1.3 kept all bodies in memory, and there they stay.
#[tokio::test]
#[ignore = ".ci/run disks"]
async fn bodies_from_before_packs_outlast_checkpoints_and_reach_a_new_member() {
    let mut cluster = restored_from("0.1.3", 1).await;
    cluster.spawn_with(0, &FLAGS);
    put(&queue(&cluster).await, 0..340).await;
    checkpoint(&cluster, [0]).await;
    assert!(!packs(&cluster, 0).is_empty());
    move_to_a_new_member(&mut cluster).await;
    cluster.kill(1);
    cluster.spawn(1);
    drain(&cluster, 0..340).await;
    let old = ok(&cluster, "work first/parked --drain -- cat").await;
    assert_eq!(old, "untaken");
}
