//! Tests history, rollback, import and export, in the client and the CLI.

use std::{fs, time::Duration};

use conclave_client::{
    Bytes, Client, Delete, EventKind, KeyRange, Kv, Put,
    config::{CHANGES_MAX, ConfigError, Entries, HistoryEnd, Import, Rollback},
};
use conclave_harness::{Cluster, Ended};
use conclave_testkit::{Etcd, eventually};
use serde_json::json;

/// Runs a scenario in a namespace: on etcd, if it is installed, and on Conclave.
async fn on_both(name: &str, scenario: impl AsyncFn(Client)) {
    on_etcd(name, &scenario).await;
    on_conclave(name, &scenario).await;
}

async fn on_etcd(name: &str, scenario: impl AsyncFn(Client)) {
    if let Some(etcd) = Etcd::single(name) {
        let client = Client::connect(etcd.endpoints()).unwrap();
        eventually("etcd", || async { client.kv().get("k").await.ok() }).await;
        scenario(client.namespace("ns/")).await;
    }
}

async fn on_conclave(name: &str, scenario: impl AsyncFn(Client)) {
    let cluster = Cluster::ready(name, 1).await;
    scenario(cluster.client().namespace("ns/")).await;
}

async fn put(kv: &Kv, key: &'static str, value: &'static str) -> i64 {
    kv.put(Put::new(key, value)).await.unwrap().revision
}

async fn delete(kv: &Kv, key: &str) -> i64 {
    kv.delete(key).await.unwrap().revision
}

fn entries(pairs: &[(&'static str, &'static str)]) -> Entries {
    pairs
        .iter()
        .map(|(key, value)| ((*key).into(), (*value).into()))
        .collect()
}

fn numbered(count: usize, value: &'static str) -> Entries {
    (0..count)
        .map(|n| (format!("{n:05}").into(), value.into()))
        .collect()
}

async fn exported(kv: &Kv) -> Entries {
    kv.export("c/", None).await.unwrap().entries
}

/// The revisions in the history of `k`, negated for deletions.
async fn history(kv: &Kv, revision: Option<i64>, limit: usize) -> (Vec<i64>, HistoryEnd) {
    let history = kv.history("k", revision, limit).await.unwrap();
    let revisions = history.events.iter().map(|event| match event.kind {
        EventKind::Put => event.kv.mod_revision,
        EventKind::Delete => -event.kv.mod_revision,
    });
    (revisions.collect(), history.end)
}

#[tokio::test]
async fn history_spans_deletions_and_ends_at_the_compaction() {
    on_conclave("history", whole_history).await;
    match Etcd::version() {
        Some([3, 4, ..=30] | [3, 5, ..=12]) => on_etcd("history", history_of_an_old_etcd).await,
        _ => on_etcd("history", whole_history).await,
    }
}

async fn history_of_an_old_etcd(client: Client) {
    let kv = client.kv();
    put(&kv, "k", "1").await;
    delete(&kv, "k").await;
    assert_eq!(history(&kv, None, 9).await, (vec![], HistoryEnd::Unknown));
    let (older, newer) = (put(&kv, "k", "2").await, put(&kv, "k", "3").await);
    let listed = (vec![newer, older], HistoryEnd::Unknown);
    assert_eq!(history(&kv, None, 9).await, listed);
    kv.compact(newer, true).await.unwrap();
    let listed = (vec![newer], HistoryEnd::Compacted { oldest: newer });
    assert_eq!(history(&kv, None, 9).await, listed);
}

async fn whole_history(client: Client) {
    let kv = client.kv();
    assert_eq!(history(&kv, None, 9).await, (vec![], HistoryEnd::Complete));
    let mut all = Vec::new();
    for _ in 0..2 {
        put(&kv, "k2", "").await;
        all.extend([put(&kv, "k", "1").await, put(&kv, "k", "2").await]);
        put(&kv, "k2", "").await;
        all.push(-delete(&kv, "k").await);
    }
    let latest = put(&kv, "k2", "").await;
    all.reverse();
    assert_eq!(
        history(&kv, None, 9).await,
        (all.clone(), HistoryEnd::Complete)
    );
    assert_eq!(
        history(&kv, None, 4).await,
        (all[..4].to_vec(), HistoryEnd::Limit)
    );
    assert_eq!(history(&kv, Some(all[2] - 1), 9).await.0, all[3..]);
    // At a write, at a deletion, between lives, after a write, and after everything.
    for (oldest, kept) in [
        (all[4], 5),
        (-all[3], 4),
        (all[2] - 1, 3),
        (all[1] + 1, 2),
        (latest, 0),
    ] {
        kv.compact(oldest, true).await.unwrap();
        let expected = (all[..kept].to_vec(), HistoryEnd::Compacted { oldest });
        assert_eq!(history(&kv, None, 9).await, expected);
    }
}

#[tokio::test]
async fn history_finds_a_deletion_beyond_the_first_window() {
    let cluster = Cluster::ready("history-far", 1).await;
    let kv = cluster.client().kv();
    let (written, deleted) = (put(&kv, "k", "").await, delete(&kv, "k").await);
    let mut writers = tokio::task::JoinSet::new();
    for kv in vec![kv.clone(); 100] {
        writers.spawn(async move {
            for _ in 0..42 {
                put(&kv, "other", "").await;
            }
        });
    }
    writers.join_all().await;
    assert_eq!(
        history(&kv, None, 9).await,
        (vec![-deleted, written], HistoryEnd::Complete)
    );
}

#[tokio::test]
async fn a_rollback_never_overwrites_a_concurrent_write() {
    on_both("rollback", async |client| {
        let kv = client.kv();
        put(&kv, "c/a", "1").await;
        let old = put(&kv, "c/b", "1").await;
        put(&kv, "c/a", "2").await;
        delete(&kv, "c/b").await;
        put(&kv, "c/new", "2").await;
        for (rollback, key) in [
            (Rollback::key("c/a", old), "c/a"),
            (Rollback::key("c/new", old).prune(), "c/new"),
            (Rollback::prefix("c/", old), "c/a"),
            (Rollback::prefix("c/", old).prune(), "c/newer"),
        ] {
            let plan = kv.plan_rollback(&rollback).await.unwrap();
            let revision = put(&kv, key, "3").await;
            assert!(matches!(plan.apply().await, Err(ConfigError::Conflict)));
            assert_eq!(kv.get(key).await.unwrap().revision, revision);
        }
        let changes = kv.rollback(&Rollback::prefix("c/", old)).await.unwrap();
        assert_eq!((changes.len(), changes.kept), (2, 2));
        let plan = kv.plan_rollback(&Rollback::prefix("c/", old).prune()).await;
        delete(&kv, "c/newer").await;
        assert_eq!(plan.unwrap().apply().await.unwrap().concurrently_deleted, 1);
        assert_eq!(exported(&kv).await, entries(&[("a", "1"), ("b", "1")]));

        let error = async |key, revision| {
            kv.rollback(&Rollback::key(key, revision))
                .await
                .unwrap_err()
        };
        assert!(matches!(
            error("c/new", old).await,
            ConfigError::NotFound { .. }
        ));
        for revision in [0, 999] {
            assert!(matches!(
                error("c/a", revision).await,
                ConfigError::NoSuchRevision { .. }
            ));
        }
        kv.compact(old + 2, true).await.unwrap();
        let compacted = error("c/a", old).await;
        assert!(matches!(compacted, ConfigError::Compacted { oldest, .. } if oldest == old + 2));
    })
    .await;
}

#[tokio::test]
async fn keys_with_a_lease_are_left_alone() {
    let cluster = Cluster::ready("config-leases", 1).await;
    let (client, kv) = (cluster.client(), cluster.client().kv());
    let lease = client.lease(Duration::from_secs(60)).await.unwrap();
    let bind = async |key, value| {
        kv.put(Put::new(key, value).lease(lease.id()))
            .await
            .unwrap()
    };
    bind("c/gone", "1").await;
    let old = bind("c/live", "1").await.revision;
    delete(&kv, "c/gone").await;
    bind("c/live", "2").await;
    let session = cluster.session(&client, Duration::from_secs(60)).await;
    let leader = session.campaign("c/e").await.unwrap();

    let export = kv.export("", None).await.unwrap();
    assert_eq!((export.entries.len(), export.leased), (0, 2));
    let changes = kv
        .rollback(&Rollback::prefix("", old).prune())
        .await
        .unwrap();
    assert_eq!((changes.revision, changes.leased), (None, 3));
    kv.import(&Import::new("", entries(&[("c/a", "1")])).prune())
        .await
        .unwrap();
    assert!(client.check("c/e", leader.term()).await.unwrap());

    let import = Import::new("c/", entries(&[("live", "3"), ("b", "1")]));
    assert!(matches!(
        kv.import(&import).await,
        Err(ConfigError::Leased { .. })
    ));
    let gone = kv
        .rollback(&Rollback::key("c/gone", old).keep_lease())
        .await;
    assert!(matches!(gone, Err(ConfigError::WasLeased { .. })));
    for rollback in [
        Rollback::key("c/live", old),
        Rollback::key("c/live", 1).prune(),
    ] {
        assert!(matches!(
            kv.rollback(&rollback).await,
            Err(ConfigError::Leased { .. })
        ));
    }
    assert_eq!(kv.import(&import.keep_lease()).await.unwrap().len(), 2);
    kv.rollback(&Rollback::key("c/live", old).keep_lease())
        .await
        .unwrap();
    let live = kv.get("c/live").await.unwrap().kvs.remove(0);
    assert_eq!((live.value, live.lease), (Bytes::from("1"), lease.id()));
}

#[tokio::test]
async fn an_import_of_any_allowed_size_is_one_revision() {
    on_both("import", async |client| {
        let kv = client.kv();
        for count in [1, 63, 64, 65, 129, CHANGES_MAX] {
            let before = kv
                .delete(Delete::new(KeyRange::all()))
                .await
                .unwrap()
                .revision;
            let import = Import::new("c/", numbered(count, "1"));
            assert_eq!(kv.import(&import).await.unwrap().revision, Some(before + 1));
            assert_eq!(exported(&kv).await, numbered(count, "1"));
            let again = kv.import(&import).await.unwrap();
            assert_eq!((again.revision, again.unchanged), (None, count));
        }
        let before = kv.get("k").await.unwrap().revision;
        let many = kv
            .import(&Import::new("c/", numbered(CHANGES_MAX + 1, "2")))
            .await;
        assert!(
            matches!(many, Err(ConfigError::TooManyChanges { .. })),
            "{many:?}"
        );
        // Servers reject these sizes at different layers.
        for bytes in [1_600_000, 5_000_000] {
            let large = [("a".into(), vec![0; bytes].into())].into();
            let large = kv.import(&Import::new("c/", large)).await;
            assert!(
                matches!(large, Err(ConfigError::TooLarge { .. })),
                "{large:?}"
            );
        }
        let pruned = kv
            .import(&Import::new("c/", numbered(2, "2")).prune())
            .await;
        assert_eq!(pruned.unwrap().revision, Some(before + 1));
        assert_eq!(exported(&kv).await, numbered(2, "2"));
        let old = kv.export("c/", Some(before)).await.unwrap();
        assert_eq!(old.entries, numbered(CHANGES_MAX, "1"));
    })
    .await;
}

#[tokio::test]
async fn concurrent_imports_and_exports_never_mix() {
    let cluster = Cluster::ready("import-race", 1).await;
    let kv = cluster.client().kv();
    // With a condition per key, and with one on the range; the latter export has several pages.
    for count in [2, 200] {
        let base = numbered(count, "0");
        let with = |key: usize| {
            let mut entries = base.clone();
            entries.insert(format!("{key:05}").into(), "1".into());
            entries
        };
        let files = [with(0), with(count - 1), base.clone()];
        let [first, second, reset] = files.clone().map(|file| Import::new("c/", file));
        for _ in 0..10 {
            kv.import(&reset).await.unwrap();
            let (one, other, during) =
                tokio::join!(kv.import(&first), kv.import(&second), exported(&kv));
            one.and(other).unwrap();
            assert!(files.contains(&during) && files[..2].contains(&exported(&kv).await));
        }
    }
}

#[tokio::test]
async fn an_import_that_only_prunes_conflicts_with_a_concurrent_one() {
    let cluster = Cluster::ready("prune-race", 1).await;
    let kv = cluster.client().kv();
    let import = |keys: &[&'static str]| {
        let pairs: Vec<_> = keys.iter().map(|key| (*key, "1")).collect();
        Import::new("c/", entries(&pairs)).prune()
    };
    kv.import(&import(&["a", "b", "c"])).await.unwrap();
    let late = kv.plan_import(&import(&["a", "c"])).await.unwrap();
    kv.import(&import(&["a", "b"])).await.unwrap();
    assert!(matches!(late.apply().await, Err(ConfigError::Conflict)));
    assert_eq!(exported(&kv).await, entries(&[("a", "1"), ("b", "1")]));
}

#[tokio::test]
async fn likely_mistakes_destroy_no_key_file_or_lock_delay() {
    let cluster = with_files("config-mistakes").await;
    let client = cluster.client();
    for (line, code) in [
        ("rollback c --prefix --prune --rev 1", 64),
        ("rollback c/ --prune --rev 1", 1),
        ("export typo/ b.yml", 1),
    ] {
        assert_eq!(run(&cluster, line).await.code, code, "{line}");
    }
    let session = client.session(Default::default()).await.unwrap();
    let delay = Duration::from_secs(60);
    let lock = session.lock("c/l").lock_delay(delay).await.unwrap();
    client.force_release("c/l", "test", None).await.unwrap();
    assert_eq!(exported(&client.kv()).await.len(), 2);
    let revived = Rollback::key(lock.key().clone(), lock.token().cast_signed());
    assert!(matches!(
        client.kv().rollback(&revived.keep_lease()).await,
        Err(ConfigError::Leased { .. })
    ));
    assert_eq!(run(&cluster, "import c/ b.yml --prune").await.code, 0);
    assert_eq!(exported(&client.kv()).await[&b"A"[..]], "no");
    assert!(client.lock_info("c/l").await.unwrap().is_some());
}

async fn run(cluster: &Cluster, line: &str) -> Ended {
    let endpoint = &cluster.endpoints()[0];
    cluster
        .own_directory()
        .run(&format!("--endpoints {endpoint} kv {line}"))
        .await
}

/// Starts a cluster with some files, and imports `a.env` at revision 2.
async fn with_files(name: &str) -> Cluster {
    let cluster = Cluster::ready(name, 1).await;
    let write = |name, text: &str| fs::write(cluster.directory().join(name), text).unwrap();
    write("a.env", "\u{feff}export A=01\r\nB='x\r\ny' # comment\r\n");
    write("b.yml", "A: no\nC:\n  d: !!binary /w==\n");
    write("bad.env", "A=1\n\nA=2\n");
    write("empty.env", "");
    assert_eq!(
        run(&cluster, "import c/ a.env -o json").await.json()["revision"],
        2
    );
    cluster
}

#[tokio::test]
async fn dry_runs_and_bad_input_change_nothing() {
    let cluster = with_files("config-errors").await;
    let kv = cluster.client().kv();
    assert_eq!(exported(&kv).await, entries(&[("A", "01"), ("B", "x\ny")]));
    let planned = run(&cluster, "import c/ b.yml --prune --dry-run")
        .await
        .stdout;
    assert!(
        planned.starts_with("update  c/A\ndelete  c/B\ncreate  c/C/d\n"),
        "{planned}"
    );
    for (line, code, text) in [
        (
            "import c/ bad.env",
            64,
            "bad.env: line 3: duplicate key `A`, also on line 1",
        ),
        ("import c/ empty.env --prune", 64, "entire prefix"),
        ("import c a.env", 64, "as in `c/`"),
        ("import c/ missing.json", 64, "cannot read missing.json"),
        ("import c/ /dev/zero", 64, "larger than 64 MiB"),
        ("rollback c/A --rev 99", 1, "the cluster is at revision 2"),
        ("rollback c/A --rev 1", 1, "--prune"),
        ("history c/none", 1, "no changes"),
    ] {
        let ended = run(&cluster, line).await;
        assert!(
            ended.code == code && ended.error_message().contains(text),
            "{ended:?}"
        );
    }
    assert_eq!(kv.get("k").await.unwrap().revision, 2);
}

#[tokio::test]
async fn the_commands_export_import_and_roll_back() {
    let cluster = with_files("config-files").await;
    let kv = cluster.client().kv();
    assert_eq!(run(&cluster, "import c/ b.yml --prune").await.code, 0);
    let expected = json!({ "A": "no", "C/d": { "$base64": "/w==" } });
    assert_eq!(run(&cluster, "export c/").await.json(), expected);
    for (file, prefix) in [("out.json", "j/"), ("out.yaml", "y/")] {
        assert_eq!(
            run(&cluster, &format!("export c/ {file} -o json"))
                .await
                .json()["keys"],
            2
        );
        assert_eq!(
            run(&cluster, &format!("import {prefix} {file}")).await.code,
            0
        );
        assert_eq!(
            kv.export(prefix, None).await.unwrap().entries,
            exported(&kv).await
        );
    }
    assert!(
        run(&cluster, "export c/ a.env")
            .await
            .error_message()
            .contains("binary")
    );
    assert_eq!(
        run(&cluster, "import c/ a.env --dry-run -o json")
            .await
            .json()["created"],
        1
    );

    assert_eq!(run(&cluster, "rollback c/A --rev 2").await.code, 0);
    kv.compact(4, true).await.unwrap();
    let history = run(&cluster, "history c/A -o json").await.json();
    let values = [
        &history["events"][0]["value"],
        &history["events"][1]["value"],
    ];
    assert_eq!(
        (values, &history["end"]),
        ([&json!("01"), &json!("no")], &json!("compacted"))
    );
    let note = run(&cluster, "history c/A").await.stderr;
    assert!(note.contains("before revision 4"), "{note}");
    // The write at revision 3 was still current at the compaction; the one at 2 was not.
    assert!(
        run(&cluster, "rollback c/A --rev 2")
            .await
            .error_message()
            .contains("compacted")
    );
    assert_eq!(run(&cluster, "rollback c/A --rev 3").await.code, 0);
    assert_eq!(kv.get("c/A").await.unwrap().kvs[0].value, "no");
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn an_export_of_any_size_can_be_imported_and_undone_in_steps() {
    let cluster = Cluster::ready("in-steps", 1).await;
    let kv = cluster.client().kv();
    let large = (0..300).map(|n| (format!("{n}").into(), vec![b'x'; 7_000].into()));
    for entries in [large.collect(), numbered(CHANGES_MAX + 1, "1")] {
        let import = Import::new("c/", entries.clone()).prune().in_steps();
        kv.import(&import).await.unwrap();
        let export = run(&cluster, "export c/ c.json").await;
        assert!(export.stderr.contains("--in-steps"), "{export:?}");
        let atomic = run(&cluster, "import d/ c.json").await;
        assert!(atomic.code == 64 && atomic.stderr.contains("--in-steps"));
        let done = run(&cluster, "import d/ c.json --in-steps -o json").await;
        assert_eq!(kv.export("d/", None).await.unwrap().entries, entries);
        let before = &done.json()["base_revision"];
        let undo = format!("rollback 'd/' --prefix --prune --in-steps --rev {before}");
        assert!(done.stderr.contains(&undo), "{done:?}");
        assert_eq!(run(&cluster, &undo.replace('\'', "")).await.code, 0);
        assert!(kv.export("d/", None).await.unwrap().entries.is_empty());
    }

    let import = Import::new("e/", numbered(100, "1")).in_steps();
    let plan = kv.plan_import(&import).await.unwrap();
    put(&kv, "e/00099", "theirs").await;
    let error = plan.apply().await.unwrap_err();
    assert!(matches!(error, ConfigError::Incomplete { changed: 64, .. }));
    assert_eq!(kv.import(&import).await.unwrap().len(), 36);
}

#[tokio::test]
async fn a_document_can_be_chosen_and_no_file_gets_a_misleading_name() {
    let cluster = Cluster::ready("documents", 1).await;
    fs::write(cluster.directory().join("a.yml"), "a: 1\n---\na: 2\n").unwrap();
    let rejected = run(&cluster, "import c/ a.yml").await;
    assert!(rejected.error_message().contains("--document"));
    assert_eq!(run(&cluster, "import c/ a.yml --document 2").await.code, 0);
    assert_eq!(run(&cluster, "export c/").await.json(), json!({ "a": "2" }));
    assert_eq!(run(&cluster, "export c/ x.toml").await.code, 64);
    assert!(!cluster.directory().join("x.toml").exists());
    assert_eq!(run(&cluster, "export c/ x.toml --format env").await.code, 0);
    for name in ["x.conf", "x.cfg"] {
        assert_eq!(run(&cluster, &format!("export c/ {name}")).await.code, 0);
        assert_eq!(run(&cluster, &format!("import d/ {name}")).await.code, 0);
    }
}
