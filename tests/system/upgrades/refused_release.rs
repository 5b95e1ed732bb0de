//! Tests what happens when current servers, or the current CLI, meet servers of a release from
//! which no rolling upgrade is possible.
//!
//! The current client refuses such servers, so these tests use etcd's API and that release's CLI.

use std::{collections::BTreeSet, fs, time::Duration};

use conclave_client::{Client, Get, KeyRange};
use conclave_harness::{Cluster, Process, binary, conclave_at, releases::released};
use conclave_proto::etcd::etcdserverpb::{
    Member, MemberListRequest, PutRequest, cluster_client::ClusterClient, kv_client::KvClient,
};
use conclave_testkit::{eventually, ready, soon};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::support::{
    cli::ok,
    members::{assert_equal_despite, channel},
    refusals::assert_start_is_refused,
};

const REFUSED: &str = "0.1.6";
/// The oldest release that is accepted, which every refusal must name.
const REQUIRED: &str = "0.1.7";
/// The apply version of that release.
const REQUIRED_APPLY_VERSION: u32 = 10;

/// How the servers learn of each other.
#[derive(Clone, Copy)]
enum List {
    InitialCluster,
    Members,
}

impl List {
    fn flag(self, cluster: &Cluster) -> Option<String> {
        match self {
            // The harness sets it.
            Self::InitialCluster => None,
            Self::Members => Some(format!("--members={}", cluster.initial_cluster())),
        }
    }

    fn spawn(self, cluster: &mut Cluster, node: usize) {
        cluster.spawn_with(node, self.flag(cluster).as_deref().as_slice());
    }
}

/// Starts servers of the refused release, and waits until they serve.
async fn start_old(name: &str, size: usize, list: List) -> Cluster {
    let mut cluster = Cluster::start(name, 0);
    (0..size).for_each(|_| cluster.extend());
    for node in 0..size {
        cluster.install(node, &released(REFUSED));
        list.spawn(&mut cluster, node);
    }
    for node in 0..size {
        ready(cluster.ports(node).0).await;
    }
    cluster
}

/// Repeats a command of the refused release's CLI at n0 until it succeeds.
async fn ok_old(cluster: &Cluster, line: &str) {
    eventually(line, || async {
        let mut old = conclave_at(&released(REFUSED));
        old.args(["--endpoints", &cluster.endpoints()[0]]);
        let old = Process::start(cluster.directory(), old.args(line.split(' ')));
        (old.ended().await.code == 0).then_some(())
    })
    .await;
}

/// Writes one key after the other through all servers in turn, until it is dropped.
struct Writer {
    /// How many keys were acknowledged.
    written: watch::Receiver<usize>,
    _task: JoinSet<()>,
}

fn key(number: usize) -> String {
    format!("written/{number}")
}

impl Writer {
    fn start(cluster: &Cluster) -> Self {
        let (count, written) = watch::channel(0);
        let endpoints = cluster.endpoints();
        let servers = Vec::from_iter(endpoints.iter().map(|it| KvClient::new(channel(it))));
        let mut task = JoinSet::new();
        task.spawn(async move {
            for mut server in servers.into_iter().cycle() {
                let put = PutRequest {
                    key: key(*count.borrow()).into(),
                    ..PutRequest::default()
                };
                // A server without a majority would keep the writer from the others.
                match timeout(Duration::from_millis(500), server.put(put)).await {
                    Ok(Ok(_)) => count.send_modify(|it| *it += 1),
                    _ => sleep(Duration::from_millis(10)).await,
                }
            }
        });
        Self {
            written,
            _task: task,
        }
    }

    async fn wait_for_progress(&mut self) {
        let goal = *self.written.borrow() + 20;
        soon(self.written.wait_for(|it| *it >= goal)).await.unwrap();
    }

    /// Stops, and returns how many keys were acknowledged.
    fn stop(self) -> usize {
        *self.written.borrow()
    }
}

/// Asserts that n2 has caught up with the others, which have logged no problem but the refusals.
async fn assert_caught_up(cluster: &mut Cluster) {
    assert_equal_despite(cluster, |line| line.contains(REQUIRED)).await;
}

async fn upgrade_one_member(list: List) {
    let mut cluster = start_old("refused-member", 3, list).await;
    let mut writer = Writer::start(&cluster);
    writer.wait_for_progress().await;

    assert_eq!(cluster.stop(2).await, 0);
    cluster.install(2, binary());
    let flag = list.flag(&cluster);
    let remedy = [REQUIRED, "stop all members"];
    assert_start_is_refused(&mut cluster, 2, flag.as_deref().as_slice(), &remedy).await;
    writer.wait_for_progress().await;

    cluster.install(2, &released(REFUSED));
    list.spawn(&mut cluster, 2);
    ready(cluster.ports(2).0).await;
    writer.wait_for_progress().await;
    writer.stop();
    assert_caught_up(&mut cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run refused_release"]
async fn an_upgraded_member_of_a_static_cluster_exits_and_its_old_binary_returns() {
    upgrade_one_member(List::InitialCluster).await;
}

#[tokio::test]
#[ignore = ".ci/run refused_release"]
async fn an_upgraded_member_with_a_list_of_members_exits_and_its_old_binary_returns() {
    upgrade_one_member(List::Members).await;
}

/// Asserts that these servers have the first `count` keys of a [`Writer`].
async fn assert_written(endpoints: &[String], count: usize) {
    let kv = Client::connect(endpoints).unwrap().kv();
    let found = kv.get(Get::new(KeyRange::prefix("written/"))).await;
    let found = BTreeSet::from_iter(found.unwrap().kvs.into_iter().map(|it| it.key));
    let lost = Vec::from_iter((0..count).filter(|it| !found.contains(key(*it).as_bytes())));
    assert!(lost.is_empty(), "{lost:?} of {count}");
}

async fn upgrade_all_but_one(list: List) {
    let mut cluster = start_old("refused-forgotten", 3, list).await;
    let mut writer = Writer::start(&cluster);
    ok_old(&cluster, "queue put q kept --unique k").await;
    writer.wait_for_progress().await;
    // n2 stops last, so that its log may be the longest.
    for node in 0..3 {
        assert_eq!(cluster.stop(node).await, 0);
    }

    for node in 0..2 {
        cluster.install(node, binary());
        list.spawn(&mut cluster, node);
    }
    let upgraded = &cluster.endpoints()[..2];
    cluster.leader().await;
    for server in Client::connect(upgraded).unwrap().status().await {
        assert_eq!(server.status.unwrap().apply_version, REQUIRED_APPLY_VERSION);
    }
    writer.wait_for_progress().await;
    assert_eq!(ok(&cluster, "queue work q --drain -- cat").await, "kept");

    let logged = [0, 1].map(|node| cluster.log(node).len());
    list.spawn(&mut cluster, 2);
    for (node, logged) in logged.into_iter().enumerate() {
        let is_named = || async { cluster.log(node)[logged..].find(REQUIRED) };
        eventually("the remedy", is_named).await;
    }
    writer.wait_for_progress().await;
    assert!(cluster.is_running(0) && cluster.is_running(1));

    cluster.kill(2);
    // The old binary may have complained that it was refused.
    fs::remove_file(cluster.log_file(2)).unwrap();
    cluster.install(2, binary());
    list.spawn(&mut cluster, 2);
    ready(cluster.ports(2).0).await;
    writer.wait_for_progress().await;
    assert_written(upgraded, writer.stop()).await;
    assert_caught_up(&mut cluster).await;
}

#[tokio::test]
#[ignore = ".ci/run refused_release"]
async fn a_stopped_static_cluster_is_upgraded_although_one_member_is_forgotten() {
    upgrade_all_but_one(List::InitialCluster).await;
}

#[tokio::test]
#[ignore = ".ci/run refused_release"]
async fn a_stopped_cluster_with_a_list_of_members_is_upgraded_although_one_is_forgotten() {
    upgrade_all_but_one(List::Members).await;
}

/// The members, as n0 lists them.
async fn members(cluster: &Cluster) -> Vec<Member> {
    eventually("the members", || async {
        let mut server = ClusterClient::new(channel(&cluster.endpoints()[0]));
        let request = MemberListRequest { linearizable: true };
        Some(server.member_list(request).await.ok()?.into_inner().members)
    })
    .await
}

/// Starts n3 with an empty directory. It may exit or wait, but must say why, and change no member.
async fn assert_stays_out(cluster: &mut Cluster, mut writer: Writer, flag: &str) {
    let before = members(cluster).await;
    cluster.spawn_with(3, &[flag]);
    eventually("the remedy", || async { cluster.log(3).find(REQUIRED) }).await;
    writer.wait_for_progress().await;
    if cluster.is_running(3) {
        cluster.kill(3);
    } else {
        assert_ne!(cluster.ended(3).await, 0, "{}", cluster.log(3));
    }
    assert_eq!(members(cluster).await, before);
}

#[tokio::test]
#[ignore = ".ci/run refused_release"]
async fn a_new_server_with_a_list_of_members_does_not_get_itself_added() {
    let mut cluster = start_old("refused-applicant", 3, List::Members).await;
    let writer = Writer::start(&cluster);
    cluster.extend();
    let flag = List::Members.flag(&cluster).unwrap();
    assert_stays_out(&mut cluster, writer, &flag).await;
}

#[tokio::test]
#[ignore = ".ci/run refused_release"]
async fn a_new_server_that_is_to_join_does_not_get_itself_added() {
    let mut cluster = start_old("refused-join", 3, List::InitialCluster).await;
    let writer = Writer::start(&cluster);
    let flag = format!("--join={}", cluster.endpoints()[0]);
    cluster.extend();
    assert_stays_out(&mut cluster, writer, &flag).await;
}

#[tokio::test]
#[ignore = ".ci/run refused_release"]
async fn a_new_server_does_not_take_the_seat_that_an_operator_has_added() {
    let mut cluster = start_old("refused-seat", 3, List::InitialCluster).await;
    let writer = Writer::start(&cluster);
    cluster.extend();
    let url = format!("http://127.0.0.1:{}", cluster.ports(3).1);
    ok_old(&cluster, &format!("member add n3 --peer-urls {url}")).await;
    assert_stays_out(&mut cluster, writer, "--initial-cluster-state=existing").await;
}

/// A server that lacked an option would drop it silently, and grant the lock without it.
#[tokio::test]
#[ignore = ".ci/run refused_release"]
async fn the_cli_names_the_release_that_it_needs_and_runs_no_command() {
    let cluster = start_old("refused-cli", 1, List::InitialCluster).await;
    let ran = cluster.directory().join("ran");
    let line = "lock nightly --at-least 1h -- touch".split(' ');
    let ended = cluster.run(line.chain(ran.to_str())).await;
    assert_ne!(ended.code, 0, "{ended:?}");
    assert!(ended.stderr.contains(REQUIRED), "{ended:?}");
    assert!(!ran.exists());
}
