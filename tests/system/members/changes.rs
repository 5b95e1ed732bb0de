//! Tests membership changes.

use std::fs;

use conclave_client::Client;
use conclave_harness::{Cluster, Directory, Process};
use conclave_proto::etcd::etcdserverpb::{AuthRoleAddRequest, auth_client::AuthClient};
use conclave_testkit::{eventually, free_ports, ready};
use tonic::transport::Channel;

use crate::support::load::Load;

async fn remove(cluster: &Cluster, node: usize) {
    let removed = cluster.run(["member", "remove", &format!("n{node}")]).await;
    assert_eq!(removed.code, 0, "{removed:?}");
}

/// Waits until a server exits with `code`, and asserts that it logged `text`.
pub async fn ends(cluster: &mut Cluster, node: usize, code: i32, text: &str) {
    assert_eq!(cluster.ended(node).await, code, "{}", cluster.log(node));
    assert!(cluster.log(node).contains(text), "{}", cluster.log(node));
    fs::remove_file(cluster.log_file(node)).unwrap();
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_cluster_grows_from_one_to_five_and_back_under_load() {
    let mut cluster = Cluster::start_with("grow", 1, &["--snapshot-count", "200"]);
    (1..5).for_each(|_| cluster.extend());
    let load = Load::start(&cluster);
    for node in 1..5 {
        load.wait_for_progress(50).await;
        cluster.join(node).await;
    }
    for _ in 1..5 {
        load.wait_for_progress(50).await;
        let leader = cluster.leader().await;
        remove(&cluster, leader).await;
        ends(&mut cluster, leader, 0, "this member was removed").await;
    }
    let last = cluster.leader().await;
    cluster.kill(last);
    cluster.spawn(last);
    load.wait_for_progress(50).await;
    load.stop_and_check(&cluster).await;
    assert_eq!(cluster.client().members().list().await.unwrap().len(), 1);
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn no_member_comes_back_with_an_empty_directory_until_it_is_removed() {
    let mut cluster = Cluster::founder("lost");
    let mut founding = cluster.command(0);
    for node in 1..3 {
        cluster.extend();
        cluster.join(node).await;
    }
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.spawn_with(2, &["--join", &cluster.endpoints()[0]]);
    ends(&mut cluster, 2, 1, "conclave member remove").await;
    remove(&cluster, 2).await;
    cluster.join(2).await;

    cluster.kill(0);
    fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    let ended = Process::start(cluster.directory(), &mut founding)
        .ended()
        .await;
    assert!(
        ended.error_message().contains("another data directory"),
        "{ended:?}"
    );
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn members_that_were_down_learn_of_membership_changes() {
    let mut cluster = Cluster::start("away", 3);
    // Timestamps, like membership changes, require that all founders have served.
    eventually("a timestamp", || async {
        cluster.client().timestamp().await.ok()
    })
    .await;
    cluster.kill(0);
    for node in 3..5 {
        cluster.extend();
        cluster.join(node).await;
    }
    for node in 1..3 {
        remove(&cluster, node).await;
        ends(&mut cluster, node, 0, "this member was removed").await;
    }
    // Now n0 knows no living member, and n3 needs its vote.
    cluster.kill(4);
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;
    remove(&cluster, 4).await;
    for _ in 0..2 {
        cluster.spawn(4);
        ends(&mut cluster, 4, 0, "this member was removed").await;
    }
}

#[tokio::test]
async fn members_talk_over_unix_sockets() {
    let (directory, ports) = (Directory::new("unix-peers"), free_ports(2));
    let serve = |n: usize, more: &str| {
        let clients = format!("--listen-client-urls http://127.0.0.1:{}", ports[n]);
        directory.begin(&format!(
            "serve --name n{n} --listen-peer-urls unix://n{n}:1 {clients} {more}"
        ))
    };
    let endpoint = format!("127.0.0.1:{}", ports[0]);
    let _servers = [serve(0, ""), serve(1, &format!("--join {endpoint}"))];
    ready(ports[1]).await;
    let members = Client::connect([endpoint]).unwrap().members().list().await;
    assert!(
        members
            .unwrap()
            .iter()
            .any(|it| it.peer_urls == ["unix://n1:1"])
    );
}

#[tokio::test]
async fn a_join_that_cannot_start_leaves_no_member_behind() {
    let mut cluster = Cluster::founder("join-fails");
    ready(cluster.ports(0).0).await;
    cluster.extend();
    let first = cluster.endpoints().remove(0);
    // The first error is detected before the member is added, the second after.
    for (flag, reason) in [
        (format!("--listen-client-urls=http://{first}"), "in use"),
        (
            "--data-dir=/proc/conclave".to_owned(),
            "removed this member from the cluster",
        ),
    ] {
        cluster.spawn_with(1, &["--join", &first, &flag]);
        ends(&mut cluster, 1, 1, reason).await;
        assert_eq!(cluster.client().members().list().await.unwrap().len(), 1);
    }
    cluster.join(1).await;
}

#[tokio::test]
async fn the_first_call_to_a_new_cluster_waits_for_it() {
    let cluster = Cluster::start("first-call", 3);
    let endpoint = format!("http://{}", cluster.endpoints()[0]);
    let channel = Channel::from_shared(endpoint).unwrap();
    let channel = eventually("a connection", || async { channel.connect().await.ok() }).await;
    // Use a raw gRPC client, because Conclave's client would retry.
    let request = AuthRoleAddRequest {
        name: "r".to_owned(),
    };
    AuthClient::new(channel).role_add(request).await.unwrap();
}
