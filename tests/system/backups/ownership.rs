//! Tests that a cluster touches only its own backups, and that none is founded empty beside them.

use std::{collections::BTreeSet, fs, path::PathBuf};

use conclave_harness::{Cluster, Directory, Process};
use conclave_testkit::{eventually, free_ports, ready};
use serde_json::Value;

use crate::support::{
    cli::{fails, ok, run},
    snapshots::{recreate, restore, save},
};

/// A server that is not in etcd's style, on its own ports.
struct Server {
    port: u16,
    flags: String,
}

impl Server {
    /// Without a list, as the image runs it.
    fn plain(data_dir: &str) -> Self {
        let port = free_ports(1)[0];
        let urls = format!("--default-listen-client-urls=http://127.0.0.1:{port}");
        let flags = format!("--data-dir={data_dir} {urls}");
        Self { port, flags }
    }

    fn listed(data_dir: &str) -> Self {
        let Self { port, flags } = Self::plain(data_dir);
        let peer = format!("http://127.0.0.1:{}", free_ports(1)[0]);
        let flags = format!("{flags} --members=default={peer}");
        Self { port, flags }
    }

    fn begin(&self, directory: &Directory, flags: &str) -> Process {
        directory.begin(&format!("serve {} {flags}", self.flags))
    }

    async fn start(&self, directory: &Directory, flags: &str) -> Process {
        let process = self.begin(directory, flags);
        ready(self.port).await;
        process
    }

    async fn status(&self, directory: &Directory) -> Value {
        let line = format!("status -o json --endpoints 127.0.0.1:{}", self.port);
        directory.run(&line).await.json()["servers"][0].clone()
    }
}

const BACKUPS: &str = "--snapshot-dir=backups --snapshot-interval=1s --snapshot-keep=1";

fn backups(directory: &Directory) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(directory.path().join("backups"));
    let paths = entries.into_iter().flatten().map(|it| it.unwrap().path());
    paths.filter(|it| it.extension().unwrap() == "db").collect()
}

/// Waits until a server has saved a snapshot, and deleted it for a later one.
async fn await_pruning(directory: &Directory, others: &BTreeSet<PathBuf>) {
    let new = async || backups(directory).difference(others).next().cloned();
    let first = eventually("a backup", new).await;
    eventually("pruning", async || (!first.exists()).then_some(())).await;
}

async fn logs(server: &Process, text: &str) {
    eventually(text, async || server.stderr().find(text)).await;
}

fn found_empty() -> String {
    format!("--found-empty={}", jiff::Timestamp::now().strftime("%F"))
}

async fn founding_id(cluster: &Cluster) -> Value {
    let id = async || {
        let status = run(cluster, "status -o json").await.json();
        Some(status["servers"][0]["founding_id"].clone()).filter(Value::is_string)
    };
    eventually("a founding ID", id).await
}

/// The only test that listens for peers at the default port.
#[tokio::test]
async fn a_plain_server_that_has_lost_its_disk_begins_only_on_request_and_above_its_tokens() {
    let directory = Directory::new("plain-founding");
    let server = Server::plain("data");
    let flags = format!("{BACKUPS} --has-run-file=has-run");
    let process = server.start(&directory, &flags).await;
    await_pruning(&directory, &BTreeSet::new()).await;
    let before = server.status(&directory).await;
    drop(process);
    let saved = backups(&directory);
    fs::remove_dir_all(directory.path().join("data")).unwrap();

    for (flags, sign) in [
        (BACKUPS, "has backups"),
        ("--has-run-file=has-run", "has run here"),
        ("--has-run-file=has-run --found-empty=2020-01-01", "has run"),
    ] {
        for check in ["--check", ""] {
            let ended = server.begin(&directory, &format!("{flags} {check}"));
            let ended = ended.ended().await;
            assert_eq!(ended.code, 64, "{ended:?}");
            let has = |text| ended.stderr.contains(text);
            assert!(has(sign) && has("CONCLAVE_FOUND_EMPTY="), "{ended:?}");
        }
    }

    let _process = server
        .start(&directory, &format!("{flags} {}", found_empty()))
        .await;
    await_pruning(&directory, &saved).await;
    let after = server.status(&directory).await;
    assert!(after["revision"].as_u64() > before["revision"].as_u64());
    assert_ne!(after["founding_id"], before["founding_id"]);
    assert!(backups(&directory).is_superset(&saved));
}

#[tokio::test]
async fn staging_restores_a_backup_of_production_only_on_request_and_leaves_its_files() {
    let directory = Directory::new("staging");
    let (production, staging) = (Server::listed("production"), Server::listed("staging"));
    let process = production.start(&directory, BACKUPS).await;
    await_pruning(&directory, &BTreeSet::new()).await;
    let original = production.status(&directory).await;
    drop(process);
    let saved = backups(&directory);

    let restores = format!("{BACKUPS} --restore-from=backups/*.db");
    for (flags, advice) in [
        (BACKUPS, "CONCLAVE_FOUND_EMPTY="),
        (&restores, "CONCLAVE_RESTORE_FOREIGN=true"),
    ] {
        logs(&staging.begin(&directory, flags), advice).await;
    }

    let process = staging.begin(&directory, &format!("{restores} --restore-foreign"));
    logs(&process, "30 seconds").await;
    tokio::time::sleep(conclave_testkit::TIMEOUT).await;
    ready(staging.port).await;
    await_pruning(&directory, &saved).await;
    let copy = staging.status(&directory).await;
    assert_ne!(copy["founding_id"], original["founding_id"]);
    assert!(backups(&directory).is_superset(&saved));

    // The newest file is staging's now, and production passes over it.
    drop(process);
    fs::remove_dir_all(directory.path().join("production")).unwrap();
    logs(&production.begin(&directory, &restores), "30 seconds").await;
}

#[tokio::test]
async fn a_restore_in_place_keeps_the_founding_id_and_an_empty_cluster_replaces_no_backup() {
    let mut cluster = Cluster::ready("founding-id", 1).await;
    let original = founding_id(&cluster).await;
    save(&cluster, "").await;
    restore(&mut cluster).await;
    assert_eq!(founding_id(&cluster).await, original);
    save(&cluster, "").await;

    recreate(&mut cluster).await;
    assert_ne!(founding_id(&cluster).await, original);
    let file = cluster.directory().join("saved");
    let contents = fs::read(&file).unwrap();
    let line = format!("snapshot save {}", file.display());
    fails(&cluster, &line, 1, "backup of another cluster").await;
    assert_eq!(fs::read(&file).unwrap(), contents);
    ok(&cluster, &format!("{line} --force")).await;
}

#[tokio::test]
async fn a_raise_of_the_timestamps_is_saved_at_once() {
    let directory = Directory::new("raise-saved");
    let server = Server::listed("data");
    let _process = server.start(&directory, "--snapshot-dir=backups").await;
    let count = |count| (backups(&directory).len() == count).then_some(());
    eventually("the first backup", async || count(1)).await;
    let soon = (jiff::Timestamp::now().as_millisecond() + 60_000) << 18;
    let line = format!("tso raise {soon} --endpoints 127.0.0.1:{}", server.port);
    let raised = directory.run(&line).await;
    assert_eq!(raised.code, 0, "{raised:?}");
    eventually("another backup", async || count(2)).await;
}

#[tokio::test]
async fn settings_that_cannot_work_stop_the_start() {
    let directory = Directory::new("impossible");
    let server = Server::listed("data");
    fs::write(directory.path().join("empty.yml"), "\n").unwrap();
    fs::write(directory.path().join("key.yml"), "data_dir: x\n").unwrap();
    for (flags, text) in [
        ("--snapshot-dir=gs://backups/prod", "s3://"),
        ("--snapshot-dir=S3://backups/prod", "s3://"),
        ("--snapshot-dir=nas:/backups", "s3://"),
        ("--snapshot-dir=~/backups", "./"),
        ("--bcrypt-cost=3", "4 to 31"),
        ("--metrics=all", "basic or extensive"),
        ("--config-file=empty.yml", "is empty"),
        ("--config-file=key.yml", "did you mean `data-dir`"),
        ("--auto-tls", "plaintext"),
        (
            "--listen-peer-urls=http://0.0.0.0:1",
            "TRUSTED_NETWORK=peers",
        ),
    ] {
        for check in ["", "--check"] {
            let ended = server.begin(&directory, &format!("{flags} {check}"));
            let ended = ended.ended().await;
            assert_eq!(ended.code, 64, "{flags} {check}: {ended:?}");
            assert!(ended.stderr.contains(text), "{flags} {check}: {ended:?}");
        }
    }
    assert!(!directory.path().join("data").exists());

    drop(server.start(&directory, "--quota-backend-bytes=8Gi").await);
    fs::write(directory.path().join("data.yml"), "data-dir: data\n").unwrap();
    let other = Server::listed("other");
    let ended = other.begin(&directory, "--config-file=data.yml");
    assert!(ended.ended().await.stderr.contains("whose data has data"));
}
