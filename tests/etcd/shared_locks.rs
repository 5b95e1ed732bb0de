//! Tests `etcdctl lock`, which uses Go's `concurrency.Mutex`, against shared holders.

use std::process::{Command, Stdio};

use conclave_harness::{Cluster, Process};
use conclave_testkit::TIMEOUT;
use rustix::process::Signal;
use tokio::time::timeout;

use crate::reference::installed;

#[tokio::test]
async fn etcdctl_waits_for_all_shared_holders_and_excludes_later_ones() {
    if !installed() {
        return;
    }
    let cluster = Cluster::ready("etcd-shared", 1).await;
    let session = cluster.session(&cluster.client(), TIMEOUT).await;
    let db = |owner| session.lock("db").owner(owner);
    let reader = db("reader").shared().await.unwrap();
    let permit = db("permit").limit(2).with("other").await.unwrap();
    let mut command = Command::new("etcdctl");
    command
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", &cluster.endpoints()[0], "lock", "db"])
        .stdin(Stdio::null());
    let etcdctl = Process::start(cluster.directory(), &mut command);
    cluster.waiters("db", 1).await;
    let late = tokio::spawn(db("late").shared().into_future());
    cluster.waiters("db", 2).await;

    // etcdctl watches the key directly ahead of its own, and must then look again.
    permit.release().await.unwrap();
    assert_eq!(cluster.lock("db").await["waiters_total"], 2);
    assert_eq!(etcdctl.stdout(), "");
    reader.release().await.unwrap();
    etcdctl.printed("db/").await;
    let listed = cluster.lock("db").await;
    assert_eq!(listed["holder"].get("shared"), None);
    assert_eq!(listed["waiters_total"], 1);
    assert!(!late.is_finished());
    etcdctl.signal(Signal::INT);
    let late = timeout(TIMEOUT, late).await.unwrap().unwrap().unwrap();
    late.release().await.unwrap();
}
