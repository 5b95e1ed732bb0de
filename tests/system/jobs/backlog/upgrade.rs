//! Backlogs in clusters with released servers.

use std::{
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use conclave_client::{Put, Queue};
use conclave_harness::{
    Cluster, Directory, Process, binary, conclave_at,
    releases::{recent_releases, released},
};
use conclave_testkit::{TIMEOUT, eventually};
use tokio::{sync::watch, time};

use super::{
    TTL, checkpoint, disk_status, drain, move_to_a_new_member, packed, packs, put, queue,
    space::{assert_a_lock_is_granted, fill},
    work,
};
use crate::support::{
    disks::on_small_disk,
    members::{assert_equal, replace, replace_with},
    queues::ok,
    snapshots::save,
};

/// The last release that kept all bodies in memory.
const RELEASE: &str = "0.1.3";
const FLAGS: [&str; 2] = ["--snapshot-count=50", "--log-retention-bytes=1000000"];
/// The jobs that wait in the busy queue.
const WAITING: u64 = 40;

/// Passes jobs through a queue and counts them, until nobody watches.
async fn keep_busy(queue: Queue, done: watch::Sender<u64>) {
    put(&queue, 0..WAITING).await;
    let mut next = 0;
    while done.send(next).is_ok() {
        put(&queue, next + WAITING..next + WAITING + 1).await;
        work(&queue, [next]).await;
        next += 1;
        time::sleep(Duration::from_millis(20)).await;
    }
    work(&queue, next..next + WAITING).await;
}

async fn wait_for_progress(done: &mut watch::Receiver<u64>, jobs: u64) {
    let goal = *done.borrow() + jobs;
    let reached = time::timeout(TIMEOUT, done.wait_for(|it| *it >= goal));
    reached.await.unwrap().unwrap();
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn a_backlog_survives_an_upgrade_under_load_that_is_first_rolled_back() {
    let (old, new) = (&*released(RELEASE), binary());
    let holds = Arc::new(AtomicBool::new(false));
    let flags = {
        let holds = Arc::clone(&holds);
        move |node, command: &mut Command| {
            command.args(FLAGS);
            command.args((node == 0 && holds.load(Ordering::Relaxed)).then_some("--hold-upgrade"));
        }
    };
    let directory = Directory::new("backlog-upgrade");
    let mut cluster = Cluster::start_programs(directory, &[old; 3], Box::new(flags));
    let queue = queue(&cluster).await;
    put(&queue, 0..200).await;
    let busy = cluster.session(&cluster.client(), TTL).await.queue("busy");
    let (counter, mut done) = watch::channel(0);
    let load = tokio::spawn(keep_busy(busy, counter));

    holds.store(true, Ordering::Relaxed);
    let mut next = 200;
    for program in [new, old, new] {
        for node in 0..3 {
            replace(&mut cluster, node, program).await;
            put(&queue, next..next + 10).await;
            next += 10;
            wait_for_progress(&mut done, 5).await;
        }
        checkpoint(&cluster, 0..3).await;
        assert!((0..3).all(|node| packs(&cluster, node).is_empty()));
    }

    holds.store(false, Ordering::Relaxed);
    replace(&mut cluster, 0, new).await;
    let has_switched = async || (disk_status(&cluster, 0).await["used_bytes"] != 0).then_some(());
    eventually("bodies on disk", has_switched).await;
    put(&queue, next..next + 100).await;
    wait_for_progress(&mut done, WAITING).await;
    checkpoint(&cluster, 0..3).await;
    assert!((0..3).all(|node| !packs(&cluster, node).is_empty()));
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.spawn(node));
    drain(&cluster, 0..next + 100).await;
    drop(done);
    load.await.unwrap();
    assert_equal(&mut cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn packs_survive_an_upgrade_from_a_recent_release_that_is_first_rolled_back() {
    for (version, _) in recent_releases() {
        upgrade_with_packs(&released(version)).await;
    }
}

async fn upgrade_with_packs(old: &Path) {
    let new = binary();
    let flags = Box::new(|_, command: &mut Command| {
        command.args(FLAGS);
    });
    let mut cluster = Cluster::start_programs(Directory::new("packs-upgrade"), &[old; 3], flags);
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
#[ignore = ".ci/run older_upgrades"]
async fn a_full_cluster_of_0_1_4_grants_locks_throughout_its_upgrade() {
    let flags = Box::new(|_, command: &mut Command| {
        command.arg("--quota-backend-bytes=1048576");
    });
    let old = &*released("0.1.4");
    let mut cluster = Cluster::start_programs(Directory::new("full-upgrade"), &[old; 3], flags);
    let jobs = fill(&queue(&cluster).await, 0).await;
    let small = cluster.session(&cluster.client(), TTL).await.queue("small");
    while small.put_all(["job"; 20]).await.is_ok() {}
    // That release let keys take the space that these jobs have reserved.
    cluster
        .client()
        .kv()
        .put(Put::new("key", vec![0; 300_000]))
        .await
        .unwrap();
    for node in 0..3 {
        if node == 1 {
            let status = super::explained::await_notice(&cluster, "upgrade").await;
            assert!(
                status.to_string().contains("finished, keys cannot grow"),
                "{status}"
            );
        }
        replace(&mut cluster, node, binary()).await;
        assert_a_lock_is_granted(&cluster).await;
    }
    let kv = cluster.client().kv();
    eventually("the new rule for keys", || async {
        kv.delete("more").await.unwrap();
        kv.put(Put::new("more", "")).await.err()
    })
    .await;
    assert_a_lock_is_granted(&cluster).await;
    drain(&cluster, 0..jobs).await;
    ok(&cluster, "purge small").await;
    kv.put(Put::new("more", "")).await.unwrap();
    assert_equal(&mut cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn a_member_warns_before_the_switch_if_its_disk_will_be_too_small_for_the_jobs() {
    let directory = Directory::new("small-upgrade");
    let (path, old) = (directory.path().join("n0.conclave"), released("0.1.4"));
    let wrapper = on_small_disk();
    let environment = Box::new(move |_, command: &mut Command| {
        command
            .env("DISK_PATH", &path)
            .env("DISK_BYTES", "96m")
            .env("DISK_PROGRAM", env!("CARGO_BIN_EXE_conclave"));
    });
    let cluster = Cluster::start_programs(directory, &[&wrapper, &old], environment);
    let queue = queue(&cluster).await;
    for _ in 0..70 {
        queue.put_all(vec!["job"; 1_000]).await.unwrap();
    }
    let warning =
        "once the upgrade is finished, keys cannot grow, and all queues are full: the disk of n0";
    eventually("a warning", async || cluster.log(0).find(warning)).await;
    let shown = cluster.run(["status"]).await.stderr;
    assert!(
        shown.contains(warning) && shown.contains("--hold-upgrade"),
        "{shown}"
    );
    assert_eq!(cluster.run(["kv", "put", "new", "value"]).await.code, 0);
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn a_new_member_receives_the_packs_of_a_leader_of_a_recent_release() {
    for (version, _) in recent_releases() {
        move_from(version).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn a_new_member_receives_the_backlog_of_a_leader_without_packs() {
    move_from(RELEASE).await;
}

async fn move_from(release: &str) {
    let flags = Box::new(|_, command: &mut Command| {
        command.args(FLAGS);
    });
    let directory = Directory::new("backlog-old-leader");
    let mut cluster = Cluster::start_programs(directory, &[&released(release)], flags);
    put(&queue(&cluster).await, 0..340).await;
    move_to_a_new_member(&mut cluster).await;
    drain(&cluster, 0..340).await;
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn the_release_rejects_a_snapshot_with_bodies() {
    let (cluster, _) = packed("backlog-old-restore", 5).await;
    save(&cluster, "").await;
    for verb in ["status", "restore"] {
        let mut command = conclave_at(&released(RELEASE));
        command.args(["snapshot", verb, "saved"]);
        command.current_dir(cluster.directory());
        let ended = Process::start(cluster.directory(), &mut command)
            .ended()
            .await;
        assert!(ended.error_message().contains("newer version"), "{ended:?}");
    }
}
