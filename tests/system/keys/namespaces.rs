//! Tests `Client::namespace` and `--namespace`.

use std::time::Duration;

use conclave_client::{
    Bytes, Client, Compare, Delete, Error, KeyRange, Op, OpResult, Put, Txn, Watch,
};
use conclave_harness::{Cluster, Process};

const TTL: Duration = Duration::from_secs(60);

async fn keys(client: &Client) -> Vec<Bytes> {
    let found = client.kv().get(KeyRange::all()).await.unwrap();
    found.kvs.into_iter().map(|kv| kv.key).collect()
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert!(
        matches!(result, Err(Error::InvalidArgument { .. })),
        "{result:?}"
    );
}

#[tokio::test]
async fn writes_stay_in_the_namespace() {
    let cluster = Cluster::ready("namespace-keys", 1).await;
    let root = cluster.client();
    let inner = root.namespace("a/").namespace("b/");
    let kv = inner.kv();
    let mut lowest = inner.watch(Watch::new("").previous()).await.unwrap();
    for key in ["\0", "a/a", "a/b/\0", "a/b0", "k"] {
        root.kv().put(Put::new(key, "root")).await.unwrap();
    }
    let previous = kv
        .put(Put::new("\0", "inner").previous())
        .await
        .unwrap()
        .previous;
    assert_eq!(previous.unwrap().key, "\0");
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(lowest.next().await.unwrap());
    }
    assert_eq!(events[1].kv.value, "inner");
    assert_eq!(events[1].previous.as_ref().unwrap().key, "\0");

    let exists = Compare::version("k").exceeds(0);
    let nested = Txn::when([exists]).otherwise([Put::new("k", "inner")]);
    let ops: [Op; 2] = [nested.into(), Delete::new("\0").previous().into()];
    let done = kv.txn(Txn::default().then(ops)).await.unwrap();
    assert!(matches!(&done.results[1], OpResult::Deleted(it) if it.previous[0].key == "\0"));
    assert_eq!(keys(&root).await, ["\0", "a/a", "a/b/k", "a/b0", "k"]);

    assert_invalid(kv.put(Put::new("", "")).await);
    assert_invalid(kv.delete(KeyRange::between("", "z")).await);
    let deleted = kv.delete(Delete::new(KeyRange::all()).previous()).await;
    assert_eq!(deleted.unwrap().previous[0].key, "k");
    assert_eq!(keys(&root).await, ["\0", "a/a", "a/b0", "k"]);
}

#[tokio::test]
async fn primitives_are_in_the_namespace_and_queues_are_rejected() {
    let cluster = Cluster::ready("namespace-names", 1).await;
    let root = cluster.client();
    let mut held = Vec::new();
    for prefix in ["a/", "b/", "c/"] {
        let client = root.namespace(prefix);
        let session = cluster.session(&client, TTL).await;
        let lock = session.lock("l").try_now().await.unwrap();
        let leader = session.campaign("e").try_now().await.unwrap();
        assert_eq!((lock.name(), leader.name()), ("l", "e"));
        let counter = session.counter("n").guarded("l", lock.token());
        assert_eq!(counter.add(1).await.unwrap(), 1);
        let sequence = session.sequence("s").guarded("e", leader.term());
        let next = sequence.next("").await.unwrap();
        assert_eq!(keys(&client).await, [leader.key(), lock.key(), &next.key]);
        held.push((lock, leader));
    }
    let (client, (lock, leader)) = (root.namespace("b/"), &held[1]);
    let locks = client.locks().await.unwrap();
    let listed = locks.iter().find(|it| it.name == "l").unwrap();
    assert_eq!(listed.holder.as_ref().unwrap().key, lock.key());
    assert_eq!(root.locks().await.unwrap().len(), 3 * locks.len());
    let (elections, counters) = (
        client.elections().await.unwrap(),
        client.counters().await.unwrap(),
    );
    assert_eq!(Vec::from_iter(elections.iter().map(|it| &it.name)), ["e"]);
    assert_eq!(Vec::from_iter(counters.iter().map(|it| &it.name)), ["n"]);
    assert_eq!(client.lock_info("l").await.unwrap().unwrap().name, "l");
    assert_eq!(client.leader("e").await.unwrap().unwrap().key, leader.key());
    let observed = client.observe("e").next().await.unwrap();
    assert_eq!(observed.leader.unwrap().key, leader.key());
    assert_eq!(client.delete_counter("n").await.unwrap(), 1);
    assert_eq!(client.counter_value("n").await.unwrap(), None);
    assert_eq!(
        root.namespace("a/").counter_value("n").await.unwrap(),
        Some(1)
    );
    assert!(client.check("l", lock.token()).await.unwrap());

    let session = lock.session();
    assert_invalid(session.lock("").await);
    assert_invalid(session.queue("q").put("job").await);
    assert_invalid(session.queue("q").take().await);
    assert_invalid(client.queues().list().await);

    let credentials = session.credentials();
    assert_invalid(root.namespace("a/").resume(&credentials, |_, _| true).await);
    let guarded = client.kv().guarded(lock.name(), lock.token());
    guarded.put(Put::new("k", "")).await.unwrap();
    assert_eq!(root.kv().get("b/k").await.unwrap().count, 1);
    let resumed = client.resume(&credentials, |_, _| true).await.unwrap();
    assert_eq!(
        (resumed.guards[0].name(), resumed.guards[0].key()),
        ("l", lock.key())
    );
    let released = client.force_release("l", "test", None).await.unwrap();
    assert_eq!(released.key, lock.key());
}

#[tokio::test]
async fn commands_under_a_lock_inherit_the_namespace() {
    let cluster = Cluster::ready("namespace-cli", 1).await;
    let script = "
        conclave kv put k v --guard
        conclave lock l --try -- true || test $? = 73
        conclave --namespace '' lock l --try -- true
        conclave --namespace '' queue put q job --guard
        conclave --namespace b/ kv put k v --guard 2>&1 | grep 'outside the namespace'
        conclave queue put q job 2>&1 | grep cluster-wide
        conclave role grant r read --everything 2>&1 | grep 'full keys'";
    let ended = cluster
        .run(["--namespace", "a/", "lock", "l", "--", "sh", "-exc", script])
        .await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(keys(&cluster.client()).await, ["a/k"]);
    for (namespace, code) in [("a/", 0), ("", 1), ("a/\r", 64)] {
        let mut get = cluster.conclave(["kv", "get", "k"]);
        get.env("CONCLAVE_NAMESPACE", namespace);
        assert_eq!(
            Process::start(cluster.directory(), &mut get)
                .ended()
                .await
                .code,
            code
        );
    }
}
