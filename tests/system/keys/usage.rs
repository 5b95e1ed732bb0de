//! Tests `conclave kv usage`.

use conclave_client::{Put, Txn};
use conclave_harness::Cluster;
use conclave_testkit::eventually;
use serde_json::{Value, json};

use crate::support::{cli::ok, users::add_users};

async fn put(cluster: &Cluster, keys: impl IntoIterator<Item = Vec<u8>>, value_bytes: usize) {
    let puts = keys
        .into_iter()
        .map(|key| Put::new(key, vec![1; value_bytes]));
    let kv = cluster.client().kv();
    for some in Vec::from_iter(puts).chunks(100) {
        kv.txn(Txn::when([]).then(some.to_vec())).await.unwrap();
    }
}

fn numbered(prefix: &str, count: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..count).map(move |at| format!("{prefix}{at:04}").into_bytes())
}

async fn usage(cluster: &Cluster, line: &str) -> Value {
    let line = format!("kv usage -o json {line}");
    cluster.run(line.split_whitespace()).await.json()
}

#[tokio::test]
async fn prefixes_are_listed_by_size_and_add_up_to_what_the_quota_counts() {
    let cluster = Cluster::ready("usage", 1).await;
    let empty = json!({ "keys": 0, "bytes": 0, "entries": [], "omitted": 0 });
    assert_eq!(usage(&cluster, "").await, empty);
    let ended = cluster.run(["kv", "usage", "none/"]).await;
    assert!(ended.code == 0 && ended.stdout.is_empty(), "{ended:?}");
    assert!(ended.stderr.contains("no such keys"), "{ended:?}");

    let before = cluster.metric(0, "conclave_state_bytes").await;
    put(&cluster, numbered("app/users/", 2_500), 6).await;
    put(&cluster, numbered("app/files/", 3), 100_000).await;
    put(&cluster, [b"\xff\xff/a".to_vec(), b"\x1b[2J\n".to_vec()], 0).await;
    let all = usage(&cluster, "").await;
    let entries = json!([
        { "name": "app/", "is_prefix": true, "keys": 2_503, "bytes": 1_301_182 },
        { "name": "\x1b[2J\n", "is_prefix": false, "keys": 1, "bytes": 385 },
        { "name_base64": "//8v", "is_prefix": true, "keys": 1, "bytes": 384 },
    ]);
    assert_eq!(all["entries"], entries);
    let after = cluster.metric(0, "conclave_state_bytes").await;
    assert_eq!(all["bytes"], after - before);
    let table = "\
SIZE     SHARE  KEYS  NAME
1.2 MiB  100%   2503  app/
385 B    0%     1     \\u{1b}[2J\\n
384 B    0%     1     \\xff\\xff/

1.2 MiB in 2505 keys
";
    assert_eq!(ok(&cluster, "kv usage").await, table);

    let mut expected = json!({
        "keys": 2_503,
        "bytes": 1_301_182,
        "entries": [{ "name": "app/users/", "is_prefix": true, "keys": 2_500, "bytes": 1_000_000 }],
        "omitted": 1,
    });
    assert_eq!(usage(&cluster, "app/ --limit 1").await, expected);
    expected["entries"][0]["name"] = "users/".into();
    assert_eq!(
        usage(&cluster, "--namespace app/ --limit 1").await,
        expected
    );
    let flat = cluster.run(["kv", "usage", "app/users/"]).await;
    assert!(flat.stderr.contains("20 of 2500 rows"), "{flat:?}");
}

#[tokio::test]
async fn a_page_that_begins_next_to_the_internal_keys_does_not_add_them() {
    let cluster = Cluster::ready("usage-internal", 1).await;
    let election = cluster.begin(["elect", "db", "value", "--", "sleep", "60"]);
    let has_internal = async || (usage(&cluster, "_conclave/").await["keys"] != 0).then_some(());
    eventually("an internal key", has_internal).await;
    let before = usage(&cluster, "").await["keys"].as_u64().unwrap();
    put(&cluster, numbered("_conclave-", 20), 0).await;
    assert_eq!(usage(&cluster, "").await["keys"], before + 20);
    drop(election);
}

#[tokio::test]
async fn compactions_during_the_scan_change_nothing() {
    let cluster = Cluster::ready("usage-compacted", 1).await;
    put(&cluster, numbered("a/", 5_000), 0).await;
    let kv = cluster.client().kv();
    let compact_forever = async {
        loop {
            let written = kv.put(Put::new("b", "")).await.unwrap();
            kv.compact(written.revision, false).await.unwrap();
        }
    };
    tokio::select! {
        usage = usage(&cluster, "a/") => assert_eq!(usage["keys"], 5_000),
        () = compact_forever => {}
    }
}

#[tokio::test]
async fn a_restricted_user_is_told_to_name_a_readable_prefix() {
    let cluster = Cluster::ready("usage-users", 1).await;
    put(
        &cluster,
        numbered("mail/", 30).chain(numbered("secret/", 1)),
        0,
    )
    .await;
    add_users(&cluster).await;
    ok(
        &cluster,
        "role grant mailer read --prefix mail/ --user root:pw",
    )
    .await;
    assert_eq!(usage(&cluster, "mail/ --user ann:pw").await["keys"], 30);
    let ended = cluster.run(["kv", "usage", "--user", "ann:pw"]).await;
    assert!(ended.code == 1 && ended.stdout.is_empty(), "{ended:?}");
    assert!(ended.error_message().contains("name a prefix"), "{ended:?}");
}
