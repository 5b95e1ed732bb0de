//! `conclave serve --members`: servers that found, join and leave their cluster by themselves.

mod identity;
mod recovery;

use std::{fs, net::TcpStream, time::Duration};

use conclave_client::{Client, Get, Put};
use conclave_harness::{Cluster, Directory};
use conclave_testkit::{eventually, free_ports, http_get, ready, within};

use crate::support::cli::ok;

/// Servers that have not started yet.
fn servers(name: &str, count: usize) -> Cluster {
    let mut cluster = Cluster::start(name, 0);
    (0..count).for_each(|_| cluster.extend());
    cluster
}

fn list(cluster: &Cluster, nodes: &[usize]) -> String {
    let entry = |node: &usize| format!("n{node}=http://127.0.0.1:{}", cluster.ports(*node).1);
    format!(
        "--members={}",
        Vec::from_iter(nodes.iter().map(entry)).join(",")
    )
}

/// Starts a server with a list of the first `listed` ones.
fn start(cluster: &mut Cluster, node: usize, listed: usize, flags: &str) {
    let line = format!("{} {flags}", list(cluster, &Vec::from_iter(0..listed)));
    cluster.spawn_with(node, &Vec::from_iter(line.split_whitespace()));
}

async fn start_all(cluster: &mut Cluster, listed: usize, flags: &str) {
    (0..listed).for_each(|node| start(cluster, node, listed, flags));
    for node in 0..listed {
        ready(cluster.ports(node).0).await;
    }
}

fn wipe(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    fs::remove_file(cluster.log_file(node)).unwrap();
}

async fn logs(cluster: &Cluster, node: usize, text: &str) {
    eventually(text, async || cluster.log(node).find(text)).await;
}

/// Writes the key, and returns its revision.
async fn put(cluster: &Cluster) -> i64 {
    let kv = cluster.client().kv();
    eventually("a write", async || kv.put(Put::new("k", "v")).await.ok())
        .await
        .revision
}

async fn has_key(cluster: &Cluster) -> bool {
    let kv = cluster.client().kv();
    !eventually("a read", async || kv.get(Get::new("k")).await.ok())
        .await
        .kvs
        .is_empty()
}

/// Adds and starts n1 as a learner of n0, and returns its peer URL.
async fn add_learner(cluster: &mut Cluster) -> String {
    let url = format!("http://127.0.0.1:{}", cluster.ports(1).1);
    ok(
        cluster,
        &format!("member add n1 --learner --peer-urls {url}"),
    )
    .await;
    start(cluster, 1, 2, "");
    learner_serves(cluster).await;
    url
}

async fn learner_serves(cluster: &Cluster) {
    let serves = async || http_get(cluster.ports(1).0, "/readyz?exclude=non_learner");
    eventually("a learner", serves).await;
}

fn former_members(cluster: &Cluster, node: usize) -> Vec<String> {
    let paths = fs::read_dir(cluster.data_dir(node)).unwrap();
    let paths = paths.map(|it| it.unwrap().path().display().to_string());
    paths.filter(|it| it.contains("/removed-")).collect()
}

#[tokio::test]
async fn a_new_founder_founds_nothing_while_another_server_knows_that_a_cluster_has_run() {
    let mut cluster = servers("formation-sign", 3);
    let file = cluster.directory().join("has-run");
    fs::write(&file, "").unwrap();
    let restores = format!("--restore-from={}/*.db", cluster.directory().display());
    start(&mut cluster, 0, 3, &restores);
    start(&mut cluster, 1, 3, &restores);
    let flags = format!("{restores} --has-run-file={}", file.display());
    start(&mut cluster, 2, 3, &flags);
    logs(&cluster, 0, "all listed servers are empty, but on n2, ").await;
    assert!(TcpStream::connect(("127.0.0.1", cluster.ports(0).0)).is_err());

    cluster.kill(0);
    let today = jiff::Timestamp::now().strftime("%F");
    start(&mut cluster, 0, 3, &format!("--found-empty={today}"));
    ready(cluster.ports(2).0).await;
}

#[tokio::test]
async fn one_list_founds_a_cluster_replaces_a_disk_and_never_repeats_a_revision() {
    let mut cluster = servers("formation", 3);
    let probes = free_ports(1)[0];
    start(
        &mut cluster,
        0,
        3,
        &format!("--listen-metrics-urls=http://127.0.0.1:{probes}"),
    );
    logs(
        &cluster,
        0,
        "none is founded until all listed servers do; start n1",
    )
    .await;
    assert!(http_get(probes, "/livez").is_some() && http_get(probes, "/readyz").is_none());
    assert!(TcpStream::connect(("127.0.0.1", cluster.ports(0).0)).is_err());
    assert_eq!(cluster.stop(0).await, 0);

    start_all(&mut cluster, 3, "").await;
    let revision = put(&cluster).await;
    assert!(!ok(&cluster, "history").await.contains("restore"));
    wipe(&mut cluster, 0);
    start(&mut cluster, 0, 3, "");
    ready(cluster.ports(0).0).await;
    cluster.kill(1);
    assert!(has_key(&cluster).await);

    wipe(&mut cluster, 0);
    start(&mut cluster, 0, 1, "");
    logs(&cluster, 0, "their cluster also has members at").await;
    cluster.kill(2);
    cluster.kill(0);
    start_all(&mut cluster, 1, "").await;
    assert!(!has_key(&cluster).await && put(&cluster).await > revision);
}

#[tokio::test]
async fn a_removed_member_stays_idle_until_it_is_added_again() {
    let mut cluster = servers("formation-idle", 2);
    start_all(&mut cluster, 2, "--keep-revisions").await;
    assert_eq!(put(&cluster).await, 2);
    ok(&cluster, "member remove n1").await;
    logs(&cluster, 1, "stays idle").await;
    assert_eq!(cluster.stop(1).await, 0);
    start(&mut cluster, 1, 2, "");
    let add = format!(
        "member add n1 --peer-urls http://127.0.0.1:{}",
        cluster.ports(1).1
    );
    logs(&cluster, 1, &add).await;
    ok(&cluster, &add).await;
    logs(&cluster, 1, "deleted the files of the removed member").await;
    assert!(former_members(&cluster, 1).is_empty());

    // Its data keeps the other from founding an empty cluster, and outlives joining one.
    let before = cluster.log(1).len();
    ok(&cluster, "member remove n1").await;
    eventually("a second removal", async || {
        cluster.log(1)[before..].find("stays idle")
    })
    .await;
    wipe(&mut cluster, 0);
    start(&mut cluster, 0, 2, "");
    logs(&cluster, 0, "n1 has the data of a former member").await;
    (0..2).for_each(|node| cluster.kill(node));
    start_all(&mut cluster, 1, "").await;
    start(&mut cluster, 1, 2, "--rejoin");
    ready(cluster.ports(1).0).await;
    ok(
        &cluster,
        &format!("check-data {}", former_members(&cluster, 1)[0]),
    )
    .await;
}

#[tokio::test]
async fn a_seat_needs_root_and_a_founder_serves_nobody_without_a_majority() {
    let mut cluster = servers("formation-root", 2);
    let founder = "--create-root --user=root:secret --bcrypt-cost=4";
    start(&mut cluster, 0, 2, founder);
    start(&mut cluster, 1, 2, "");
    logs(&cluster, 1, "set CONCLAVE_USER").await;
    (0..2).for_each(|node| cluster.kill(node));
    start(&mut cluster, 0, 2, founder);
    start(&mut cluster, 1, 2, "--user=root:wrong");
    logs(&cluster, 1, "authentication failed").await;
    assert_eq!(http_get(cluster.ports(0).0, "/readyz"), None);
    let early = "kv put early v --user=root:secret --command-timeout=1s";
    assert_ne!(cluster.run(early.split(' ')).await.code, 0);

    cluster.kill(1);
    start(&mut cluster, 1, 2, "--user=root:secret");
    ready(cluster.ports(1).0).await;
    ok(&cluster, "kv put k v --user=root:secret").await;
    assert!(cluster.client().kv().get(Get::new("k")).await.is_err());
}

#[tokio::test]
async fn only_a_certificate_of_the_peer_ca_replaces_a_member() {
    let mut cluster = servers("formation-tls", 3);
    let at = cluster.directory().display().to_string();
    for name in ["own", "other"] {
        ok(&cluster, &format!("certs {at}/{name} --hosts 127.0.0.1")).await;
    }
    let trusted = ["own", "other"].map(|it| fs::read(format!("{at}/{it}/peer/ca.pem")).unwrap());
    fs::write(format!("{at}/other/peer/ca.pem"), trusted.concat()).unwrap();
    let tls = |name: &str| {
        format!(
            "--peer-tls=only --peer-trusted-ca-file={at}/{name}/peer/ca.pem \
             --peer-cert-file={at}/{name}/peer/member.pem --peer-key-file={at}/{name}/peer/member-key.pem"
        )
    };
    let root = " --create-root --user=root:secret --bcrypt-cost=4";
    start_all(&mut cluster, 3, &(tls("own") + root)).await;
    let client = Client::builder(cluster.endpoints()).user("root", "secret");
    let members = client.connect().unwrap().members();
    let ids = async || Vec::from_iter(members.list().await.unwrap().iter().map(|it| it.id));
    let before = ids().await;
    for stranger in [tls("other"), String::new()] {
        wipe(&mut cluster, 2);
        start(&mut cluster, 2, 3, &(stranger + root));
        logs(&cluster, 2, "no cluster responds").await;
        assert_eq!(ids().await, before);
    }
    cluster.kill(2);
    start(&mut cluster, 2, 3, &tls("own"));
    ready(cluster.ports(2).0).await;
    assert_ne!(ids().await, before);
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn servers_wait_for_a_forced_start_and_a_leftover_stays_out() {
    let mut cluster = servers("formation-force", 3);
    start_all(&mut cluster, 3, "").await;
    put(&cluster).await;
    ready(cluster.ports(2).0).await;
    cluster.kill(1);
    wipe(&mut cluster, 0);
    start(&mut cluster, 0, 3, "");
    logs(&cluster, 0, "restart one survivor with --force-new-cluster").await;
    assert_eq!(cluster.stop(2).await, 0);
    start(&mut cluster, 2, 3, "--force-new-cluster");
    ready(cluster.ports(0).0).await;
    start(&mut cluster, 1, 3, "");
    logs(&cluster, 1, "this server has the data of cluster").await;
    assert!(has_key(&cluster).await);
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn a_member_that_learns_of_its_removal_after_its_start_can_join_again() {
    let mut cluster = servers("formation-late", 3);
    start_all(&mut cluster, 3, "").await;
    cluster.kill(2);
    put(&cluster).await;
    ok(&cluster, "member remove n2").await;
    (0..2).for_each(|node| cluster.kill(node));
    // As if this flag had been applied once, and then forgotten. It must never apply again.
    let forced = cluster.data_dir(2).join("forced");
    fs::write(&forced, "").unwrap();
    start(&mut cluster, 2, 3, "--force-new-cluster --rejoin");
    cluster.metric(2, "conclave_leader_priority").await;
    (0..2).for_each(|node| start(&mut cluster, node, 3, ""));
    logs(&cluster, 2, "deleted the files of the removed member").await;
    assert!(forced.exists());
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn a_learner_stays_one_and_neither_a_twin_nor_a_namesake_evicts_it() {
    let mut cluster = servers("formation-learner", 3);
    start_all(&mut cluster, 1, "").await;
    let url = add_learner(&mut cluster).await;
    wipe(&mut cluster, 1);
    start(&mut cluster, 1, 2, "");
    learner_serves(&cluster).await;

    start(
        &mut cluster,
        2,
        2,
        &format!("--name n1 --initial-advertise-peer-urls {url}"),
    );
    logs(
        &cluster,
        2,
        "another process responds at this server's address",
    )
    .await;
    cluster.kill(2);
    let renamed = list(&cluster, &[0, 2]).replace("n2", "n1");
    cluster.spawn_with(2, &["--name=n1", &renamed]);
    logs(&cluster, 2, "name or address, but not both").await;
    let members = cluster.client().members().list().await.unwrap();
    assert!(members.iter().any(|it| it.name == "n1" && it.is_learner));
    assert!(!cluster.log(1).contains("stays idle"));
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn a_cluster_returns_from_its_newest_backup_but_not_from_a_damaged_one() {
    let mut cluster = servers("formation-restore", 2);
    let backups = cluster.directory().join("backups");
    let flags = format!("--restore-from={}/*.db", backups.display());
    start(
        &mut cluster,
        0,
        2,
        &format!("{flags} --snapshot-dir={}", backups.display()),
    );
    start(&mut cluster, 1, 2, &flags);
    logs(&cluster, 0, "--restore-from cannot be read").await;
    cluster.kill(0);
    start(&mut cluster, 0, 2, &flags);
    fs::create_dir(&backups).unwrap();
    ready(cluster.ports(0).0).await;
    for name in ["1", "2"] {
        ok(
            &cluster,
            &format!("snapshot save {}/{name}.db", backups.display()),
        )
        .await;
        put(&cluster).await;
    }
    let revision = put(&cluster).await;
    let mut damaged = fs::read(backups.join("2.db")).unwrap();
    *damaged.last_mut().unwrap() ^= 1;
    fs::write(backups.join("3.db"), damaged).unwrap();
    (0..2).for_each(|node| wipe(&mut cluster, node));
    (0..2).for_each(|node| start(&mut cluster, node, 2, &flags));
    logs(&cluster, 0, "3.db: ").await;
    fs::remove_file(backups.join("3.db")).unwrap();
    logs(&cluster, 0, "giving the lock holders").await;
    cluster.kill(0);
    start(&mut cluster, 0, 2, &flags);
    let serves = async || http_get(cluster.ports(1).0, "/readyz");
    within(Duration::from_secs(120), "the restore", serves).await;
    assert!(has_key(&cluster).await && put(&cluster).await > revision);
    assert!(
        cluster
            .metric(0, "conclave_automatic_restore_snapshot_age_seconds")
            .await
            > 0
    );
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn a_founder_with_an_outdated_list_yields_to_its_former_cluster() {
    let mut cluster = servers("formation-outdated", 3);
    start_all(&mut cluster, 3, "").await;
    put(&cluster).await;
    (1..3).for_each(|node| cluster.kill(node));
    wipe(&mut cluster, 0);
    start_all(&mut cluster, 1, "").await;
    (1..3).for_each(|node| cluster.spawn(node));
    logs(&cluster, 0, "n0 has the data of a former member").await;
    assert!(has_key(&cluster).await);
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn an_added_member_joins_although_its_list_spells_the_others_differently() {
    let mut cluster = servers("formation-spelling", 3);
    start_all(&mut cluster, 1, "").await;
    let url = format!("http://127.0.0.1:{}", cluster.ports(1).1);
    let add = format!("member add n1 --learner --peer-urls {url}");
    ok(&cluster, &add).await;
    let members = list(&cluster, &[0, 1, 2]).replacen("127.0.0.1", "localhost", 1);
    // n2 was not added, so n1's vacant seat does not let it join.
    cluster.spawn_with(2, &[&members]);
    logs(&cluster, 2, "which has no entry of this list").await;
    cluster.kill(2);
    cluster.spawn_with(1, &[&members]);
    learner_serves(&cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run formation"]
async fn a_renamed_member_replaces_itself_and_deletes_the_packs_that_outlived_it() {
    let mut cluster = servers("formation-renamed", 3);
    let first = list(&cluster, &[0]).replace("n0", "old");
    cluster.spawn_with(0, &["--name=old", &first]);
    put(&cluster).await;
    (1..3).for_each(|node| start(&mut cluster, node, 3, ""));
    // Its address alone could be one that another environment has reused.
    logs(&cluster, 1, "which has no entry of this list").await;
    assert_eq!(cluster.stop(0).await, 0);
    start(&mut cluster, 0, 3, "");
    ready(cluster.ports(1).0).await;
    ready(cluster.ports(2).0).await;
    eventually("the new name", async || {
        ok(&cluster, "member list").await.find("n0")
    })
    .await;
    wipe(&mut cluster, 0);
    let packs = cluster.data_dir(0).join("payloads");
    fs::create_dir_all(&packs).unwrap();
    fs::write(packs.join(format!("pack-{:020}", 1)), "bodies").unwrap();
    start(&mut cluster, 0, 3, "");
    logs(&cluster, 0, "deleted the files of the removed member").await;
}

#[tokio::test]
async fn nothing_is_founded_from_different_lists_or_if_a_cluster_is_expected() {
    let mut cluster = servers("formation-lists", 2);
    start(&mut cluster, 0, 2, "--initial-cluster-state=existing");
    let reversed = list(&cluster, &[1, 0]);
    cluster.spawn_with(1, &[&reversed]);
    logs(&cluster, 0, "n1 has another list").await;
    logs(&cluster, 1, "n0 has another list").await;
    cluster.kill(1);
    start(&mut cluster, 1, 2, "");
    logs(&cluster, 0, "there is no snapshot").await;
}

#[tokio::test]
async fn wrong_settings_are_rejected_and_create_nothing() {
    let directory = Directory::new("formation-usage");
    for (flags, message) in [
        ("--members a", "--members: `a` is not name=url"),
        (
            "--members b=http://127.0.0.1:1",
            "which --members does not list",
        ),
        (
            "--members a=http://127.0.0.1:1,a=http://127.0.0.1:2",
            "lists `a` twice",
        ),
        (
            "--members a=http://127.0.0.1:1 --create-root",
            "CONCLAVE_PASSWORD",
        ),
        ("--restore-from backup.db", "--members"),
    ] {
        let ended = directory.run(&format!("serve --name a {flags}")).await;
        assert!(
            ended.code != 0 && ended.stderr.contains(message),
            "{ended:?}"
        );
        assert!(!directory.path().join("a.conclave").exists());
    }
}
