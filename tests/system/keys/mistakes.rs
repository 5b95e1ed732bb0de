//! Tests that a command about keys fails if it would otherwise do more or less than it says.

use std::fs;

use conclave_client::{Delete, KeyRange, Put, Txn};
use conclave_harness::{Cluster, Ended};

use crate::support::cli::{fails, ok};

/// All keys and values, as `key=value` and separated by spaces.
async fn stored(cluster: &Cluster) -> String {
    let all = cluster.client().kv().get(KeyRange::all()).await.unwrap();
    let pairs = all
        .kvs
        .iter()
        .map(|it| [&it.key[..], b"=", &it.value].concat());
    String::from_utf8(Vec::from_iter(pairs).join(&b' ')).unwrap()
}

async fn import(cluster: &Cluster, prefix: &str, yaml: &str, flags: &[&str]) -> Ended {
    let file = cluster.directory().join("import.yaml");
    fs::write(&file, yaml).unwrap();
    cluster
        .run([&["kv", "import", prefix, file.to_str().unwrap()], flags].concat())
        .await
}

#[tokio::test]
async fn a_delete_of_a_range_or_of_everything_has_to_say_so() {
    let cluster = Cluster::ready("del-mistakes", 1).await;
    import(&cluster, "", "{a: 1, b: 2, c: 3, d: 4}", &[]).await;
    fails(&cluster, "kv del a c", 64, "--range").await;
    fails(&cluster, "kv del a --all", 64, "takes none").await;
    // Two spaces enclose an empty argument.
    fails(&cluster, "kv del a  --range", 64, "is empty").await;
    for line in [
        "kv del  --prefix",
        "kv del  --from",
        "kv rollback  --prefix --prune --rev 1",
    ] {
        fails(&cluster, line, 64, "--all").await;
    }
    for (operation, flag) in [("del a c", "--range"), ("del '' --prefix", "--all")] {
        let ended = cluster.run(["kv", "txn", "--then", operation]).await;
        assert!(ended.code == 64 && ended.stderr.contains(flag), "{ended:?}");
    }
    assert_eq!(import(&cluster, "", "a: 1", &["--prune"]).await.code, 64);
    let kv = cluster.client().kv();
    let unnamed = || Delete::new(KeyRange::prefix(""));
    let in_txn = kv.txn(Txn::default().then([unnamed()])).await.err();
    for error in [kv.delete(unnamed()).await.err(), in_txn] {
        assert!(error.unwrap().to_string().contains("KeyRange::all"));
    }
    ok(&cluster, "kv del a c --range").await;
    assert_eq!(stored(&cluster).await, "c=3 d=4");
    import(&cluster, "", "c: 3", &["--prune", "--all"]).await;
    assert_eq!(ok(&cluster, "kv del --all").await, "1 deleted\n");
}

#[tokio::test]
async fn only_one_claimant_of_a_transaction_succeeds() {
    let cluster = Cluster::ready("txn-code", 1).await;
    let claim = [
        "kv",
        "txn",
        "--if",
        "create(leader) = 0",
        "--then",
        "put leader me",
    ];
    for (flags, code) in [(&[][..], 0), (&[], 73), (&["--conflict-exit-code=0"], 0)] {
        assert_eq!(cluster.run([&claim[..], flags].concat()).await.code, code);
    }
}

#[tokio::test]
async fn an_imported_list_replaces_the_stored_one() {
    let cluster = Cluster::ready("import-lists", 1).await;
    for (yaml, expected) in [
        (
            "{l: [a, {x: 1}, c], l/note: n, l0: o}",
            "l/0=a l/1/x=1 l/2=c l/note=n l0=o",
        ),
        ("l/0: b", "l/0=b l/1/x=1 l/2=c l/note=n l0=o"),
        ("l: [b, {y: 2}]", "l/0=b l/1/y=2 l/note=n l0=o"),
        ("l: [b]", "l/0=b l/note=n l0=o"),
        ("l: []", "l=[] l/note=n l0=o"),
        ("l: [d]", "l/0=d l/note=n l0=o"),
        ("l:", "l= l/note=n l0=o"),
        ("l: [e]", "l/0=e l/note=n l0=o"),
    ] {
        assert_eq!(import(&cluster, "", yaml, &[]).await.code, 0);
        assert_eq!(stored(&cluster).await, expected, "{yaml}");
    }
    let comment = import(&cluster, "", "color: #f00", &[]).await;
    assert!(
        comment.code == 64 && comment.stderr.contains("quote"),
        "{comment:?}"
    );
}

#[tokio::test]
async fn a_watch_stops_at_a_value_that_its_command_might_miss() {
    let cluster = Cluster::ready("watch-large", 1).await;
    let put = Put::new("site", "x".repeat(70_000));
    let revision = cluster.client().kv().put(put).await.unwrap().revision;
    let watch = format!("watch site --events 1 --rev {revision}");
    let advice = format!("--stdin --rev {revision}");
    fails(&cluster, &format!("{watch} -- wc -c"), 1, &advice).await;
    assert_eq!(
        ok(&cluster, &format!("{watch} --stdin -- wc -c")).await,
        "70000\n"
    );
    let next = cluster.client().kv().put(Put::new("site", "y")).await;
    let watch = format!("watch site --rev {}", next.unwrap().revision);
    let line = format!("{watch} --events 1 --prev --stdin -- true");
    fails(&cluster, &line, 1, "omit --prev").await;
}
