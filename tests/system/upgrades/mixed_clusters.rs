//! Tests clusters that mix the last release with the current code, as during an upgrade.
//!
//! `.ci/released` builds the released binary that these tests need.

use std::{
    ffi::OsStr,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use conclave_client::{Client, Delete, Get, KeyRange, Op, Put, Txn};
use conclave_harness::{
    Cluster, Directory, Environment, Process, binary,
    releases::{APPLY_VERSION, LAST_APPLY_VERSION, LAST_RELEASE, UPGRADE_SWITCHES, released},
};
use conclave_testkit::{eventually, free_ports, ready};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::support::{
    load::Load,
    members::{assert_equal, make_leader, reach_version, replace},
    refusals::assert_start_is_refused,
};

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
        // Deliberately not in key order, since all members must store them in the same one.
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

/// A cluster of the last release, in which all members but the first are upgraded.
async fn with_one_old_member(name: &str, flags: Environment) -> Cluster {
    let released = &*released(LAST_RELEASE);
    let mut cluster = Cluster::start_programs(Directory::new(name), &[released; 3], flags);
    for node in 1..3 {
        reach_version(&cluster, node, LAST_APPLY_VERSION).await;
        replace(&mut cluster, node, binary()).await;
    }
    cluster
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn the_first_member_of_an_open_cluster_refuses_with_the_line_that_completes_the_upgrade() {
    let (old, directory) = (&*released(LAST_RELEASE), Directory::new("open"));
    let line = Arc::new(Mutex::new(("CONCLAVE_VERSION", "1")));
    let variable = Arc::clone(&line);
    let more_ports = free_ports(3);
    let environment = Box::new(move |node: usize, command: &mut Command| {
        let arguments = Vec::from_iter(command.get_args().map(OsStr::to_owned));
        let at = arguments.iter().position(|it| it == "--initial-cluster");
        command.env("CONCLAVE_MEMBERS", &arguments[at.unwrap() + 1]);
        let open = format!("http://0.0.0.0:{}", more_ports[node]);
        command.env("CONCLAVE_LISTEN_CLIENT_HTTP_URLS", open);
        command.envs([*variable.lock().unwrap()]);
    });
    let mut cluster = Cluster::start_programs(directory, &[old; 3], environment);
    for node in 0..3 {
        ready(cluster.ports(node).0).await;
    }
    let work = Work::start(&cluster);
    work.wait_for_progress().await;

    let needed = "CONCLAVE_TRUSTED_NETWORK=clients";
    cluster.install(2, binary());
    let checked = Process::start(cluster.directory(), cluster.command(2).arg("--check"));
    let checked = checked.ended().await;
    assert!(
        checked.code == 64 && checked.stderr.contains(needed),
        "{checked:?}"
    );
    cluster.stop(2).await;
    assert_start_is_refused(&mut cluster, 2, &[], &[needed]).await;
    *line.lock().unwrap() = ("CONCLAVE_TRUSTED_NETWOK", "clients");
    assert_start_is_refused(&mut cluster, 2, &[], &["CONCLAVE_TRUSTED_NETWORK?"]).await;
    work.wait_for_progress().await;

    // The old program can return, also with the line.
    *line.lock().unwrap() = ("CONCLAVE_TRUSTED_NETWORK", "clients");
    cluster.install(2, old);
    cluster.spawn(2);
    ready(cluster.ports(2).0).await;
    for node in 0..3 {
        replace(&mut cluster, node, binary()).await;
        work.wait_for_progress().await;
    }
    reach_version(&cluster, 0, APPLY_VERSION).await;
    work.stop_and_check(&cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn servers_of_the_last_release_and_current_ones_have_equal_states() {
    let flags = Box::new(|_, command: &mut Command| {
        command.args(FLAGS);
    });
    let mut cluster = with_one_old_member("mixed", flags).await;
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
async fn a_rolling_upgrade_loses_no_data_and_can_be_undone() {
    let (released, current) = (&*released(LAST_RELEASE), binary());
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
    reach_version(&cluster, HOLDS, LAST_APPLY_VERSION).await;
    let work = Work::start(&cluster);
    work.wait_for_progress().await;

    holds.store(true, Ordering::Relaxed);
    // Upgrade, downgrade, and upgrade again.
    for program in [current, released, current] {
        for node in 0..3 {
            replace(&mut cluster, node, program).await;
            work.wait_for_progress().await;
        }
        let in_force = &status_at(&cluster, 0).await["apply_version"];
        assert_eq!(*in_force, LAST_APPLY_VERSION);
    }

    holds.store(false, Ordering::Relaxed);
    replace(&mut cluster, HOLDS, current).await;
    work.wait_for_progress().await;
    work.stop_and_check(&cluster).await;
    assert_equal(&mut cluster).await;

    reach_version(&cluster, 0, APPLY_VERSION).await;
    if !UPGRADE_SWITCHES {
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
async fn status_names_the_release_of_each_member() {
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    let mut cluster = with_one_old_member("upgrade-status", Box::new(|_, _| ())).await;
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
    assert_eq!(
        shows(&cluster, LAST_RELEASE).await,
        u64::from(LAST_APPLY_VERSION)
    );
    let table = cluster.run(["status"]).await;
    let row = Vec::from_iter(table.stdout.lines().nth(1).unwrap().split_whitespace());
    let in_force = LAST_APPLY_VERSION.to_string();
    assert_eq!(row[8..], [LAST_RELEASE, &in_force], "{table:?}");
    let note = format!("with apply version {in_force} in force: n0 runs {LAST_RELEASE} and");
    assert!(table.stderr.contains(&note), "{table:?}");

    replace(&mut cluster, 0, binary()).await;
    shows(&cluster, VERSION).await;
    eventually("a finished upgrade", || async {
        let table = cluster.run(["status"]).await;
        table.stderr.is_empty().then_some(())
    })
    .await;
}
