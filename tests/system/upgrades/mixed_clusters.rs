//! Tests clusters that mix a released version with the current one, as during an upgrade.
//!
//! `.ci/released` builds the released binaries that these tests need.

use std::{
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use conclave_client::{Client, Delete, Get, KeyRange, LockGuard, Op, Put, Txn};
use conclave_harness::{
    Cluster, Directory,
    releases::{APPLY_VERSION, OLDER_RELEASES, recent_releases, released},
};
use conclave_testkit::{TIMEOUT, eventually};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::support::{
    cli::{fails, run},
    client::{reason, revision},
    load::Load,
    members::{UNFINISHED, assert_equal, make_leader, replace},
};

const CURRENT: &str = env!("CARGO_BIN_EXE_conclave");

/// Makes checkpoints frequent. Members also compare their states every 128 entries.
const FLAGS: [&str; 2] = ["--snapshot-count", "200"];
const WRITERS: usize = 4;

/// Clients that write keys and acquire locks until stopped.
struct Work {
    locks: Load,
    stop: Arc<AtomicBool>,
    writers: JoinSet<()>,
    /// The last acknowledged number of each writer.
    written: Vec<Arc<AtomicU64>>,
}

impl Work {
    fn start(cluster: &Cluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let written: Vec<Arc<AtomicU64>> = (0..WRITERS).map(|_| Arc::default()).collect();
        let mut writers = JoinSet::new();
        for (writer, written) in written.iter().enumerate() {
            let (stop, written) = (Arc::clone(&stop), Arc::clone(written));
            writers.spawn(write(writer, cluster.client(), stop, written));
        }
        Self {
            locks: Load::start(cluster),
            stop,
            writers,
            written,
        }
    }

    /// Waits until every client has made progress.
    async fn wait_for_progress(&self) {
        const MORE: u64 = 100;
        let written = || self.written.iter().map(|it| it.load(Ordering::Relaxed));
        let before: Vec<_> = written().collect();
        eventually("writes", || async {
            let mut pairs = written().zip(&before);
            pairs.all(|(now, before)| now > before + MORE).then_some(())
        })
        .await;
        self.locks.wait_for_progress(MORE as usize).await;
    }

    /// Stops the clients and asserts that no acknowledged write was lost.
    async fn stop_and_check(mut self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.writers.join_next().await {
            ended.unwrap();
        }
        let kv = cluster.client().kv();
        for (writer, written) in self.written.iter().enumerate() {
            let keys = KeyRange::prefix(format!("written/{writer}/"));
            let found = kv.get(Get::new(keys)).await.unwrap().kvs;
            assert_eq!(found.len(), 2, "{found:?}");
            assert_eq!(found[0].value, found[1].value, "half of a transaction");
            let value: u64 = str::from_utf8(&found[0].value).unwrap().parse().unwrap();
            // The last write may have been applied without a response.
            let written = written.load(Ordering::Relaxed);
            assert!(value >= written, "{written} was acknowledged: {found:?}");
        }
        self.locks.stop_and_check(cluster).await;
    }
}

/// Writes increasing numbers, using multi-key transactions, deletions and expiring leases.
async fn write(writer: usize, client: Client, stop: Arc<AtomicBool>, written: Arc<AtomicU64>) {
    let key = |name: &str| format!("written/{writer}/{name}");
    for number in 1_u64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let value = number.to_string();
        // Deliberately not in key order: how this is stored depends on the version.
        let mut changes: Vec<Op> = vec![
            Put::new(key("b"), value.clone()).into(),
            Put::new(key("a"), value.clone()).into(),
            Put::new(format!("short/{writer}/{}", number % 10), value).into(),
            Delete::new(format!("short/{writer}/{}", (number + 5) % 10)).into(),
        ];
        if number % 20 == 0
            && let Ok((lease, _)) = client.leases().grant(Duration::from_secs(2), 0).await
        {
            changes.push(Put::new(format!("leased/{writer}"), "").lease(lease).into());
        }
        // While servers stop, an error leaves the outcome unknown.
        if client.kv().txn(Txn::when([]).then(changes)).await.is_ok() {
            written.store(number, Ordering::Relaxed);
        }
    }
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn servers_of_recent_releases_and_current_ones_have_equal_states() {
    for (version, _) in recent_releases() {
        run_mixed(&released(version)).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn servers_of_older_releases_and_current_ones_have_equal_states() {
    for (version, _) in OLDER_RELEASES {
        run_mixed(&released(version)).await;
    }
}

async fn run_mixed(released: &Path) {
    let current = Path::new(CURRENT);
    let flags = Box::new(|_, command: &mut Command| {
        command.args(FLAGS);
    });
    let directory = Directory::new("mixed");
    let mut cluster = Cluster::start_programs(directory, &[released, current, current], flags);
    let work = Work::start(&cluster);
    for leader in [0, 1] {
        make_leader(&cluster, leader).await;
        work.wait_for_progress().await;
        // They recover from checkpoints and from log entries that other versions wrote.
        for node in [0, 2] {
            cluster.kill(node);
            cluster.spawn(node);
            work.wait_for_progress().await;
        }
    }
    work.stop_and_check(&cluster).await;
    assert_equal(&mut cluster).await;
    for node in 0..3 {
        assert!(cluster.log(node).contains("wrote a checkpoint"));
    }
}

/// The server that runs with `--hold-upgrade` until the upgrade is finalized.
const HOLDS: usize = 1;

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn a_rolling_upgrade_from_a_recent_release_loses_no_data_and_can_be_undone() {
    for release in recent_releases() {
        roll(release).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn a_rolling_upgrade_from_an_older_release_loses_no_data_and_can_be_undone() {
    for release in &OLDER_RELEASES[1..] {
        roll(*release).await;
    }
}

async fn roll((version, apply_version): (&str, u32)) {
    let (released, current) = (&*released(version), Path::new(CURRENT));
    let holds = Arc::new(AtomicBool::new(false));
    let flags = {
        let holds = Arc::clone(&holds);
        Box::new(move |node, command: &mut Command| {
            command.args(FLAGS);
            if node == HOLDS && holds.load(Ordering::Relaxed) {
                command.arg("--hold-upgrade");
            }
        })
    };
    let directory = Directory::new("upgrade");
    let mut cluster = Cluster::start_programs(directory, &[released; 3], flags);
    let work = Work::start(&cluster);
    work.wait_for_progress().await;

    holds.store(true, Ordering::Relaxed);
    // Upgrade, downgrade, and upgrade again.
    for program in [current, released, current] {
        for node in 0..3 {
            // The released version may not know the flag.
            if program == released && node == HOLDS {
                continue;
            }
            replace(&mut cluster, node, program).await;
            work.wait_for_progress().await;
        }
    }

    holds.store(false, Ordering::Relaxed);
    replace(&mut cluster, HOLDS, current).await;
    work.wait_for_progress().await;
    work.stop_and_check(&cluster).await;
    assert_equal(&mut cluster).await;

    let is_finished = async || {
        let in_force = status_at(&cluster, 0).await["apply_version"].take();
        (in_force == APPLY_VERSION).then_some(())
    };
    eventually("the upgrade is finished", is_finished).await;
    if apply_version == APPLY_VERSION {
        // Without a switch, the way back stays open.
        replace(&mut cluster, 0, released).await;
        return assert_equal(&mut cluster).await;
    }
    assert_eq!(cluster.stop(0).await, 0);
    cluster.install(0, released);
    cluster.spawn(0);
    assert_eq!(cluster.ended(0).await, 1, "{}", cluster.log(0));
    let log = cluster.log(0);
    let why = log.lines().last().unwrap();
    assert!(why.contains("apply version"), "{why}");
}

/// What `conclave status -o json` prints about one server; null if it does not respond.
async fn status_at(cluster: &Cluster, node: usize) -> Value {
    let line = [
        "status",
        "-o",
        "json",
        "--endpoints",
        &cluster.endpoints()[node],
    ];
    let ended = cluster.run(line).await;
    match ended.code {
        0 => ended.json()["servers"][0].take(),
        _ => Value::Null,
    }
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn status_names_recent_releases() {
    for release in recent_releases() {
        check_status(release).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn status_names_older_releases() {
    for release in OLDER_RELEASES {
        check_status(release).await;
    }
}

async fn check_status((version, apply_version): (&str, u32)) {
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    let (released, current) = (released(version), Path::new(CURRENT));
    let directory = Directory::new("upgrade-status");
    let mut cluster = Cluster::start_programs(
        directory,
        &[&released, current, current],
        Box::new(|_, _| ()),
    );
    let shows = async |cluster: &Cluster, version: &str| {
        eventually(version, || async {
            let server = status_at(cluster, 1).await;
            let mut members = server["members"].as_array()?.iter();
            let first = members.find(|it| it["name"] == "n0")?;
            let is_in_force = first["apply_version_max"] == server["apply_version"];
            (first["version"] == version && is_in_force)
                .then(|| server["apply_version"].as_u64())?
        })
        .await
    };
    assert_eq!(shows(&cluster, version).await, u64::from(apply_version));
    let table = cluster.run(["status"]).await;
    let row = Vec::from_iter(table.stdout.lines().nth(1).unwrap().split_whitespace());
    let number = apply_version.to_string();
    let in_force = if apply_version < 6 { "-" } else { &number };
    assert_eq!(row[8..], [version, in_force], "{table:?}");
    let note = format!("with apply version {apply_version} in force: n0 runs {version} and");
    assert!(table.stderr.contains(&note), "{table:?}");
    let alone = cluster
        .run(["status", "--endpoints", &cluster.endpoints()[0]])
        .await;
    let shown = if apply_version < 6 {
        "<=0.1.2"
    } else {
        version
    };
    assert!(alone.stdout.contains(shown), "{alone:?}");

    replace(&mut cluster, 0, current).await;
    shows(&cluster, VERSION).await;
    eventually("a finished upgrade", || async {
        let table = cluster.run(["status"]).await;
        table.stderr.is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn a_lost_member_of_the_release_is_replaced_once_the_others_are_upgraded() {
    let released = &*released("0.1.0");
    let directory = Directory::new("upgrade-lost");
    let mut cluster = Cluster::start_programs(directory, &[released; 3], Box::new(|_, _| ()));
    let id = eventually("three members that have served", || async {
        let all = cluster.client().members().list().await.ok()?;
        all.iter().all(|it| !it.name.is_empty()).then_some(())?;
        Some(all.iter().find(|it| it.name == "n2")?.id)
    })
    .await;
    cluster.kill(2);
    replace(&mut cluster, 0, Path::new(CURRENT)).await;
    let members = Client::connect(&cluster.endpoints()[..1])
        .unwrap()
        .members();
    let early = members.remove(id).await.unwrap_err().to_string();
    assert!(early.contains("upgrade not finished"), "{early}");
    replace(&mut cluster, 1, Path::new(CURRENT)).await;
    members.remove(id).await.unwrap();
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.install(2, Path::new(CURRENT));
    cluster.join(2).await;
    cluster.kill(0);
    cluster.client().timestamp().await.unwrap();
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn a_member_that_never_started_does_not_hold_the_upgrade_back() {
    let released = &*released("0.1.1");
    let directory = Directory::new("upgrade-vacant");
    let mut cluster = Cluster::start_programs(directory, &[released], Box::new(|_, _| ()));
    let url = format!("http://127.0.0.1:{}", conclave_testkit::free_ports(1)[0]);
    eventually("a vacant seat", || async {
        let add = ["member", "add", "late", "--peer-urls", &url];
        (cluster.run(add).await.code == 0).then_some(())
    })
    .await;
    replace(&mut cluster, 0, Path::new(CURRENT)).await;
    eventually("the new apply version", || async {
        let limit = ["queue", "create", "q", "--concurrency", "1"];
        (cluster.run(limit).await.code == 0).then_some(())
    })
    .await;
}

/// Asserts that a server rejects shared locks, sets and barriers. It is made the leader, since
/// clients move there. Returns its client, and an exclusive lock with this name.
async fn assert_rejects_sharing(cluster: &Cluster, node: usize, name: &str) -> (Client, LockGuard) {
    make_leader(cluster, node).await;
    let client = Client::connect([&cluster.endpoints()[node]]).unwrap();
    let session = cluster.session(&client, 4 * TIMEOUT).await;
    let held = session.lock(name).await.unwrap();
    let before = revision(cluster).await;
    assert_eq!(reason(session.lock("a").shared().await), UNFINISHED);
    assert_eq!(reason(session.lock("a").limit(2).await), UNFINISHED);
    assert_eq!(reason(session.lock("a").with("b").await), UNFINISHED);
    assert_eq!(reason(session.barrier("b", 1).wait().await), UNFINISHED);
    assert_eq!(reason(held.downgrade().await), UNFINISHED);
    assert_eq!(revision(cluster).await, before);
    fails(cluster, "lock a --shared -- true", 1, UNFINISHED).await;
    (client, held)
}

#[tokio::test]
#[ignore = ".ci/run older_upgrades"]
async fn shared_locks_and_barriers_wait_for_the_last_member() {
    let current = Path::new(CURRENT);
    let programs = [&*released("0.1.1"), current, current];
    let directory = Directory::new("upgrade-locks");
    let mut cluster = Cluster::start_programs(directory, &programs, Box::new(|_, _| ()));
    let (old, of_old) = assert_rejects_sharing(&cluster, 0, "old").await;
    assert_eq!(reason(old.deadlocks().await), UNFINISHED);
    assert_eq!(reason(old.barriers().await), UNFINISHED);
    // With a waiter, `conclave locks` also asks for deadlocks.
    let waiter = tokio::spawn(of_old.session().lock("old").owner("next").into_future());
    let line = format!("locks -o json --endpoints {}", cluster.endpoints()[0]);
    let listed = eventually("a list from the old server", || async {
        let listed = run(&cluster, &line).await.json();
        (listed["locks"][0]["waiters_total"] == 1).then_some(listed)
    });
    assert_eq!(listed.await.get("deadlocks"), None);

    // Only a new server rejects `allow_shared`. An old one ignores it, which is safe while no lock
    // can be shared.
    let (new, held) = assert_rejects_sharing(&cluster, 1, "db").await;
    let kv = new.kv().guarded_shared("db", held.token());
    let counter = held.session().counter("c");
    let counter = counter.guarded_shared("db", held.token());
    assert_eq!(reason(kv.put(Put::new("k", "")).await), UNFINISHED);
    assert_eq!(reason(counter.add(1).await), UNFINISHED);

    replace(&mut cluster, 0, current).await;
    let downgraded = || async { held.downgrade().await.ok() };
    eventually("the new apply version", downgraded).await;
    let session = of_old.session();
    let set = session.lock("db").shared().with("a").try_now();
    let _set = set.await.unwrap();
    session.barrier("b", 1).wait().await.unwrap();
    kv.put(Put::new("k", "")).await.unwrap();
    assert_eq!(counter.add(1).await.unwrap(), 1);
    of_old.release().await.unwrap();
    let granted = tokio::time::timeout(TIMEOUT, waiter).await;
    let _granted = granted.unwrap().unwrap().unwrap();
    assert_equal(&mut cluster).await;
}
