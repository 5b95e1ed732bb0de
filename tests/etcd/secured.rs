//! Tests etcd's tools and clients against servers with TLS and authentication.

use std::{path::Path, process::Command};

use conclave_harness::{
    Cluster, Directory,
    certificates::{certs, secure, with_tls},
};
use conclave_testkit::{Etcd, eventually};

use crate::{
    etcdctl::{Line, SCRIPTS, Shell, Variables, compare},
    go_client,
    packages::{ETCD3, GRPCIO, NODE, PATRONI, Package},
    reference::version,
};

/// Returns `etcdctl` options as environment variables. The other client scripts read them too.
fn variables(files: &Path) -> Variables {
    let file = |name: &str| files.join(name).display().to_string();
    vec![
        ("ETCDCTL_CACERT", file("ca.pem")),
        ("ETCDCTL_CERT", file("client.pem")),
        ("ETCDCTL_KEY", file("client-key.pem")),
        ("ETCDCTL_USER", "root:pw".to_owned()),
    ]
}

/// Waits until the servers are available, then enables authentication.
async fn add_users(shell: &Shell) {
    eventually("a server that serves", || async {
        let ended = shell.start("get a", "").ended().await;
        (ended.code == 0).then_some(())
    })
    .await;
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "auth enable",
    ] {
        let ended = shell.start(line, "").ended().await;
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
    }
}

async fn cluster(size: usize) -> (Cluster, Variables) {
    let (cluster, files) = secure("secured", size).await;
    cluster.leader().await;
    let users = cluster.client().users();
    users.add("root", Some("pw")).await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
    (cluster, variables(&files))
}

#[tokio::test]
#[ignore = ".ci/run etcd_tls"]
async fn etcdctl_sees_no_difference_with_tls_and_users() {
    let Some(version) = version() else { return };
    let mut found = Vec::new();
    for (name, script) in SCRIPTS {
        let directory = Directory::new("secured-reference");
        let files = certs(directory.path(), &["--hosts", "127.0.0.1"]).await;
        let change = |command: Command| with_tls(&command, &files);
        let reference = Etcd::start_changed("secured-etcd", 1, change);
        let urls = reference.endpoints().iter();
        let urls: Vec<_> = urls.map(|it| format!("https://{it}")).collect();
        let mut theirs = Shell::with("secured-theirs", &urls, variables(&files));
        let (cluster, files) = secure("secured-conclave", 1).await;
        let mut ours = Shell::with("secured-ours", &cluster.endpoints(), variables(&files));
        tokio::join!(add_users(&theirs), add_users(&ours));
        // Older `etcdctl` lists members without credentials, which servers reject since 3.7.
        let works = |line: &&Line| version == "3.7." || !line.command().contains("--cluster");
        let script: Vec<Line> = script.iter().filter(works).copied().collect();
        found.extend(compare(name, &script, &mut theirs, &mut ours).await);
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

async fn works(package: &Package, size: usize) {
    if !package.is_installed() {
        return;
    }
    let (cluster, variables) = cluster(size).await;
    let addresses = cluster.endpoints();
    let addresses = addresses.iter().map(|it| it.replace("https://", ""));
    let addresses: Vec<_> = addresses.collect();
    let directory = cluster.directory();
    package.run_with(directory, &addresses, &variables).await;
}

#[tokio::test]
async fn python_etcd3_works_with_tls_and_users() {
    works(&ETCD3, 1).await;
}

#[tokio::test]
#[ignore = ".ci/run etcd_tls"]
async fn patroni_works_with_tls_and_users() {
    works(&PATRONI, 3).await;
}

#[tokio::test]
async fn grpcio_works_with_tls_and_users() {
    works(&GRPCIO, 2).await;
}

#[tokio::test]
#[ignore = ".ci/run etcd_tls"]
async fn node_etcd3_works_with_tls_and_users() {
    works(&NODE, 3).await;
}

#[tokio::test]
#[ignore = ".ci/run etcd_tls"]
async fn the_go_client_works_with_tls_and_users() {
    if go_client::is_installed() {
        let (cluster, variables) = cluster(3).await;
        go_client::printed_with(&cluster.endpoints(), &variables).await;
    }
}
