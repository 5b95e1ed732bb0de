//! Compares the Rust client's namespace with the `namespace` package of etcd's Go client.

use std::{fs, process::Command, time::Duration};

use conclave_client::{
    Bytes, Client, Compare, Error, Get, KeyRange, KeyValue, OpResult, Put, Txn, Watch,
};
use conclave_harness::{Cluster, Process};
use conclave_testkit::in_repository;

use crate::go_client::{PROGRAM, is_installed};

/// Keys in the namespace `ns/` and on both sides of it.
const KEYS: [&[u8]; 10] = [
    b"a",
    b"ns",
    b"ns/",
    b"ns/\0",
    b"ns/a",
    b"ns/ab",
    b"ns/ns/a",
    b"ns/\xff\xff",
    b"ns0",
    b"z",
];
/// Ranges in etcd's encoding. Each contains a key.
const RANGES: [(&[u8], &[u8]); 7] = [
    (b"a", b""),
    (b"a", b"b"),
    (b"ns/", b"ns0"),
    (b"\0", b"\0"),
    (b"ab", b"\0"),
    (b"\xff", b"\0"),
    (b"\0", b"\xff\xff\xff"),
];

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn keys(kvs: impl IntoIterator<Item = KeyValue>) -> String {
    Vec::from_iter(kvs.into_iter().map(|kv| hex(&kv.key))).join(" ")
}

/// The results of a get, a nested transaction and a watch from `revision`.
async fn results(client: &Client, range: KeyRange, revision: i64) -> [String; 3] {
    let found = client.kv().get(range.clone()).await.unwrap();
    let exists = Compare::version(range.clone()).exceeds(0);
    let inner = Txn::when([exists]).then([Get::new(range.clone())]);
    let mut done = client.kv().txn(Txn::default().then([inner])).await.unwrap();
    let OpResult::Txn(mut inner) = done.results.remove(0) else {
        panic!("not a transaction")
    };
    let OpResult::Found(nested) = inner.results.remove(0) else {
        panic!("not a read")
    };
    let watch = client.watch(Watch::new(range).from_revision(revision));
    let events = watch.await.unwrap().next().await.unwrap();
    let watched = events.into_iter().map(|event| event.kv);
    [keys(found.kvs), keys(nested.kvs), keys(watched)]
}

#[tokio::test]
async fn a_namespace_selects_the_same_keys_and_locks_as_in_go() {
    if !is_installed() {
        return;
    }
    let cluster = Cluster::ready("go-namespace", 1).await;
    let (root, ttl) = (cluster.client(), Duration::from_secs(60));
    let client = root.namespace("ns/");
    let puts = KEYS.map(|key| Put::new(key, "v"));
    let written = root.kv().txn(Txn::default().then(puts)).await.unwrap();
    let (mut script, mut expected) = (String::new(), Vec::new());
    for (key, end) in RANGES {
        for verb in ["get", "txn", "watch"] {
            script += &format!("{verb},{},{},{}\n", hex(key), hex(end), written.revision);
        }
        expected.extend(results(&client, KeyRange::between(key, end), written.revision).await);
    }
    let go = async |script: &str| {
        let path = cluster.directory().join("script");
        fs::write(&path, script).unwrap();
        let mut command = Command::new(in_repository(PROGRAM));
        command.args(["namespace", &cluster.endpoints()[0], "ns/"]);
        command.stdin(fs::File::open(path).unwrap());
        let ended = Process::start(cluster.directory(), &mut command)
            .ended()
            .await;
        assert_eq!(ended.code, 0, "{ended:?}");
        Vec::from_iter(ended.stdout.lines().map(str::to_owned))
    };
    assert_eq!(go(&script).await, expected);

    let lease = root.lease(ttl).await.unwrap();
    for key in ["a", "ns/b", "z"] {
        root.kv()
            .put(Put::new(key, "").lease(lease.id()))
            .await
            .unwrap();
    }
    let info = client.leases().info(lease.id(), true).await.unwrap();
    assert_eq!(info.unwrap().keys, [Bytes::from("b")]);
    let session = cluster.session(&client, ttl).await;
    let _held = session.lock("ours").await.unwrap();
    let (ours, theirs) = (hex(b"ours"), hex(b"theirs"));
    let script = format!("lease,,,{}\nlock,{ours},,\nlock,{theirs},,\n", lease.id());
    assert_eq!(
        go(&script).await,
        ["[62]", "mutex: Locked by another session", "<nil>"]
    );
    let second = session.lock("theirs").try_now().await;
    assert!(matches!(second, Err(Error::LockHeld)), "{second:?}");
}
