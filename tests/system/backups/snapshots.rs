//! Tests snapshots, restores and forced starts. Tests with etcd are in `tests/etcd/runbooks.rs`.

use std::{fs, time::Duration};

use conclave_client::{Client, Error, Get, Put, Watch};
use conclave_harness::{Cluster, Process, certificates::secure_with, conclave_at};
use conclave_proto::etcd::{
    v3electionpb::{CampaignRequest, election_client::ElectionClient},
    v3lockpb::{LockRequest, lock_client::LockClient},
};
use conclave_testkit::{TIMEOUT, eventually, ready};
use tonic::transport::Channel;

use crate::support::snapshots::{restore, restore_with, save};

const TTL: Duration = Duration::from_secs(600);

/// Gets a new token and timestamp, and asserts that both exceed `before`.
async fn assert_advances(before: (u64, u64), cluster: &Cluster) -> (u64, u64) {
    let client = cluster.client();
    let lock = cluster
        .session(&client, TTL)
        .await
        .lock("fence")
        .await
        .unwrap();
    let now = (lock.token(), client.timestamp().await.unwrap());
    lock.release().await.unwrap();
    assert!(
        now.0 > before.0 && now.1 > before.1,
        "{now:?} after {before:?}"
    );
    now
}

#[tokio::test]
async fn restores_of_one_file_repeat_no_token_and_no_timestamp() {
    let mut cluster = Cluster::start("restore-twice", 1);
    let mut newest = assert_advances((0, 0), &cluster).await;
    save(&cluster, "").await;
    for _ in 0..2 {
        // Each leader reserves more timestamps.
        for _ in 0..5 {
            cluster.kill(0);
            cluster.spawn(0);
            newest = assert_advances(newest, &cluster).await;
        }
        restore(&mut cluster).await;
        newest = assert_advances(newest, &cluster).await;
    }
}

#[tokio::test]
async fn a_restore_keeps_keys_leases_and_counters_and_frees_locks_and_jobs() {
    let mut cluster = Cluster::start("restore", 1);
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let _held = session.lock("held").await.unwrap();
    let lease = client.lease(TTL).await.unwrap();
    client
        .kv()
        .put(Put::new("k", "v").lease(lease.id()))
        .await
        .unwrap();
    let keys = client.kv().get(Get::new("k")).await.unwrap().kvs;
    assert_eq!(cluster.run(["counter", "add", "c", "7"]).await.code, 0);
    session.queue("q").put_all(["job"]).await.unwrap();
    let worker = cluster.begin([
        "queue",
        "work",
        "q",
        "--",
        "sh",
        "-c",
        "echo taken; sleep 60",
    ]);
    worker.printed("taken").await;
    save(&cluster, "").await;
    drop(worker);
    let undone = client.kv().put(Put::new("k", "undone")).await.unwrap();
    restore(&mut cluster).await;

    let client = cluster.client();
    assert_eq!(client.kv().get(Get::new("k")).await.unwrap().kvs, keys);
    let old = client
        .kv()
        .get(Get::new("k").at_revision(keys[0].mod_revision))
        .await;
    assert!(matches!(old, Err(Error::Compacted { .. })), "{old:?}");
    assert_eq!(client.locks().await.unwrap(), []);
    assert_eq!(client.sessions().await.unwrap().len(), 1, "only the lease");
    // A new member receives the restored state as a checkpoint.
    cluster.extend();
    cluster.join(1).await;
    assert_eq!(cluster.run(["member", "remove", "n0"]).await.code, 0);
    assert_eq!(cluster.ended(0).await, 0);
    let watch = Watch::new("k").from_revision(undone.revision + 1);
    let mut watching = cluster.client().watch(watch).await.unwrap();
    let received = tokio::time::timeout(TIMEOUT, watching.next())
        .await
        .unwrap();
    assert!(
        matches!(received, Err(Error::Compacted { .. })),
        "{received:?}"
    );
    assert_eq!(cluster.run(["counter", "get", "c"]).await.stdout, "7\n");
    cluster
        .begin(["queue", "work", "q", "--", "cat"])
        .printed("job")
        .await;
}

#[tokio::test]
async fn after_a_restore_users_log_in_again_and_only_root_adds_members() {
    let mut cluster = Cluster::start("restore-users", 1);
    assert_advances((0, 0), &cluster).await;
    let users = cluster.client().users();
    users.add("root", Some("secret")).await.unwrap();
    users.add("ann", Some("other")).await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
    let root = Client::builder(cluster.endpoints())
        .user("root", "secret")
        .connect()
        .unwrap();
    root.members().list().await.unwrap();
    save(&cluster, "--user root:secret").await;
    restore(&mut cluster).await;
    cluster.extend();
    let first = cluster.endpoints().remove(0);
    cluster.spawn_with(1, &["--join", &first, "--user", "ann:other"]);
    assert_eq!(cluster.ended(1).await, 1);
    assert!(cluster.log(1).contains("permission denied"));
    cluster.spawn_with(1, &["--join", &first, "--user", "root:secret"]);
    ready(cluster.ports(1).0).await;
    assert_eq!(root.members().list().await.unwrap().len(), 2);
}

#[tokio::test]
async fn restore_rejects_a_corrupt_file_or_a_used_directory_without_changes() {
    let cluster = Cluster::start("restore-wrong", 1);
    ready(cluster.ports(0).0).await;
    save(&cluster, "").await;
    let directory = cluster.own_directory();
    let whole = fs::read(directory.path().join("saved")).unwrap();
    let mut flipped = whole.clone();
    flipped[10_000] ^= 1;
    for (bytes, reason) in [
        (&[][..], "not a Conclave or etcd"),
        (&[b'x'; 10_000], "not a Conclave or etcd"),
        (&flipped, "hash mismatch"),
        (&whole[..20_000], "truncated"),
        (&whole[..whole.len() - 32], "--skip-hash-check"),
    ] {
        fs::write(directory.path().join("wrong"), bytes).unwrap();
        let ended = directory.run("snapshot restore wrong --data-dir new").await;
        assert!(ended.error_message().contains(reason), "{ended:?}");
        assert!(!directory.path().join("new").exists());
    }
    let ended = directory.run("snapshot restore saved --name n0").await;
    assert!(ended.error_message().contains("is not empty"), "{ended:?}");
    // Simulate a restore that was killed.
    fs::create_dir_all(directory.path().join("default.conclave/restore.part")).unwrap();
    let ports = "--listen-client-urls http://127.0.0.1:0 --listen-peer-urls http://127.0.0.1:0";
    let ended = directory.run(&format!("serve {ports}")).await;
    assert!(
        ended.error_message().contains("did not finish"),
        "{ended:?}"
    );
    assert_eq!(directory.run("check-data default.conclave").await.code, 1);
    let ended = directory
        .run("snapshot restore wrong --skip-hash-check")
        .await;
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[tokio::test]
async fn a_forced_start_keeps_the_last_write_and_happens_once() {
    const FORCE: &[&str] = &["--force-new-cluster"];
    let mut cluster = Cluster::start("force", 2);
    let before = assert_advances((0, 0), &cluster).await;
    cluster
        .client()
        .kv()
        .put(Put::new("last", "v"))
        .await
        .unwrap();
    (0..2).for_each(|node| cluster.kill(node));
    cluster.spawn_with(0, FORCE);
    assert_advances(before, &cluster).await;
    let found = cluster.client().kv().get(Get::new("last")).await.unwrap();
    assert_eq!(found.kvs.len(), 1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.join(1).await;
    cluster.kill(0);
    cluster.spawn_with(0, FORCE);
    ready(cluster.ports(0).0).await;
    assert!(cluster.log(0).contains("ignoring --force-new-cluster"));
    assert_eq!(cluster.client().members().list().await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_member_saves_snapshots_and_deletes_only_its_own_old_ones() {
    let mut cluster = Cluster::start("periodic", 0);
    let backups = cluster.directory().join("backups");
    fs::create_dir(&backups).unwrap();
    let foreign = ["n0-notes.db", "n1-20200101T000000Z.db"];
    for name in foreign.iter().chain(&["n0-20200101T000000Z.db.part"]) {
        fs::write(backups.join(name), "").unwrap();
    }
    cluster.extend();
    let directory = backups.to_str().unwrap();
    cluster.spawn_with(
        0,
        &[
            "--snapshot-dir",
            directory,
            "--snapshot-interval=1s",
            "--snapshot-keep=2",
            "--restore-strict=false",
        ],
    );
    let names = eventually("two of three snapshots", || async {
        let saved = cluster.log(0).matches("saved a snapshot").count();
        let files = fs::read_dir(&backups).unwrap();
        let mut names: Vec<_> = files.map(|it| it.unwrap().file_name()).collect();
        names.sort();
        (saved >= 3 && names.len() == 4).then_some(names)
    })
    .await;
    cluster.kill(0);
    assert_eq!(names[2..], foreign);
    let line = format!("snapshot status backups/{} -o json", names[1].display());
    assert_eq!(
        cluster.own_directory().run(&line).await.json()["origin"],
        "conclave"
    );
}

#[tokio::test]
async fn save_keeps_the_newest_of_its_own_files_and_list_checks_them() {
    let mut cluster = Cluster::ready("series", 1).await;
    let backups = cluster.directory().join("backups");
    fs::create_dir(&backups).unwrap();
    let (future, foreign) = ("a-29990101T000000Z.db", "a-b-20200101T000000Z.db");
    let (old, killed) = ("a-20200101T000000Z.db", "a-20200102T000000Z.db.part");
    let kept = "a-20200103T000000Z.db";
    for name in [future, foreign, old, killed, kept] {
        fs::write(backups.join(name), "").unwrap();
    }
    let endpoint = cluster.endpoints().remove(0);
    let line = format!("snapshot save backups/a.db --endpoints {endpoint} --keep");
    let saved = cluster.own_directory().run(&format!("{line} 2")).await;
    assert_eq!(saved.code, 0, "{saved:?}");
    assert!(!backups.join(killed).exists());
    fs::remove_file(backups.join(kept)).expect("a file from the future took its place");

    // A run that fails leaves as many as it is to keep.
    cluster.kill(0);
    let directory = cluster.own_directory();
    let failing = format!("{line} 1 --command-timeout 200ms");
    assert_ne!(directory.run(&failing).await.code, 0);
    let listed = directory.run("snapshot list backups -o json").await.json();
    let [new, second, third] = &listed["snapshots"].as_array().unwrap()[..] else {
        panic!("{listed}");
    };
    assert_eq!([&second["file"], &third["file"]], [future, foreign]);
    assert_eq!(new["status"], "intact");
    assert_ne!(second["status"], "intact");

    let new = backups.join(new["file"].as_str().unwrap());
    let mut bytes = fs::read(&new).unwrap();
    for (missing, code, what) in [(32, 0, "only the hash"), (32 + 4096, 1, "a page")] {
        fs::write(&new, &bytes[..bytes.len() - missing]).unwrap();
        let listed = directory.run("snapshot list backups").await;
        assert_eq!(listed.code, code, "it lacks {what}: {listed:?}");
    }
    bytes[10_000] ^= 1;
    fs::write(new, bytes).unwrap();
    let listed = directory.run("snapshot list backups").await;
    assert!(listed.stdout.contains("no valid hash"), "{listed:?}");
    assert_eq!(listed.code, 1, "no file can be restored");
    let ended = directory.run("snapshot save - --keep 1").await;
    assert!(ended.error_message().contains("ends in .db"), "{ended:?}");
}

#[tokio::test]
async fn the_manual_rehearses_a_restore_beside_the_running_cluster() {
    if conclave_testkit::lacks("curl") {
        return;
    }
    let cluster = Cluster::ready("rehearsal", 1).await;
    assert_eq!(cluster.run(["queue", "put", "mail", "a"]).await.code, 0);
    save(&cluster, "").await;
    let manual = include_str!("../../../docs/operating/backup.md");
    let (_, section) = manual.split_once("## Rehearse a restore").unwrap();
    let ports = conclave_testkit::free_ports(2);
    let script = section
        .split("```")
        .nth(1)
        .unwrap()
        .replacen("sh\n", "trap 'kill $! || true' EXIT\n", 1)
        .replace("backup.db", "saved")
        .replace("12379", &ports[0].to_string())
        .replace("12380", &ports[1].to_string());
    let mut shell = conclave_at("sh".as_ref());
    shell
        .args(["-ec", &script])
        .env("no_proxy", "127.0.0.1")
        .current_dir(cluster.directory());
    let ended = Process::start(cluster.directory(), &mut shell)
        .ended()
        .await;
    assert!(
        ended.code == 0 && ended.stdout.contains("mail"),
        "{ended:?}"
    );
}

#[tokio::test]
async fn the_backups_of_an_empty_cluster_do_not_replace_those_with_data() {
    // Their snapshots have no founding ID, like those of earlier releases.
    let [old, new] = ["full", "empty"].map(|it| Cluster::start_with(it, 1, &["--hold-upgrade"]));
    tokio::join!(old.leader(), new.leader());
    assert_eq!(old.run(["kv", "put", "a", "1"]).await.code, 0);
    let directory = new.own_directory();
    let save = async |cluster: &Cluster, what: &str| {
        let line = format!(
            "snapshot save {what} --endpoints {}",
            cluster.endpoints()[0]
        );
        directory.run(&line).await
    };
    assert_eq!(save(&old, "a-20200101T000000Z.db").await.code, 0);
    let saved = save(&new, "a.db --keep 1").await;
    assert!(saved.stderr.contains("its revision is higher"), "{saved:?}");
    let listed = &directory.run("snapshot list . -o json").await.json()["snapshots"];
    assert_eq!([&listed[0]["revision"], &listed[1]["revision"]], [2, 1]);

    // Once the revision has caught up, the last intact backup still stays.
    let [first, intact, damaged] =
        [1, 2, 3].map(|day| directory.path().join(format!("a-2020010{day}T000000Z.db")));
    let mut bytes = fs::read(&first).unwrap();
    fs::write(&intact, &bytes).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(damaged, bytes).unwrap();
    assert_eq!(new.run(["kv", "put", "b", "1"]).await.code, 0);
    let saved = save(&new, "a.db --keep 1").await;
    assert!(saved.stderr.contains("it is the last backup"), "{saved:?}");
    assert!(intact.exists() && !first.exists());
}

#[tokio::test]
async fn revisions_have_14_digits_until_large_ones_are_requested() {
    let mut cluster = Cluster::start("digits", 1);
    let mut newest = assert_advances((0, 0), &cluster).await;
    for (flags, digits) in [
        ("", 14),
        (
            "--bump-revision 1000000000 --mark-compacted=true --wal-dir wal",
            14,
        ),
        ("--large-revisions", 15),
        ("", 15),
    ] {
        save(&cluster, "").await;
        restore_with(&mut cluster, flags).await;
        newest = assert_advances(newest, &cluster).await;
        assert_eq!(newest.0.to_string().len(), digits, "{flags}");
    }
}

#[tokio::test]
async fn a_restore_if_empty_leaves_data_alone_and_takes_no_other_files_for_it() {
    let cluster = Cluster::ready("if-empty", 1).await;
    save(&cluster, "").await;
    let directory = cluster.own_directory();
    let line = |file, to| format!("snapshot restore {file} --if-empty --data-dir {to}");
    let first = directory.run(&line("saved", "d")).await;
    assert!(first.stdout.contains("restored revision"), "{first:?}");
    let again = directory.run(&line("pruned", "d")).await;
    assert!(
        again.code == 0 && again.stderr.contains("restored nothing"),
        "{again:?}"
    );
    let beside = directory.run(&line("saved", ".")).await;
    assert!(beside.error_message().contains("not empty"), "{beside:?}");
}

#[tokio::test]
async fn a_planned_move_keeps_the_revisions_and_a_floor_raises_timestamps() {
    let mut cluster = Cluster::start("planned", 1);
    let put = async |cluster: &Cluster| {
        let kv = cluster.client().kv();
        kv.put(Put::new("k", "v")).await.unwrap().revision
    };
    ready(cluster.ports(0).0).await;
    let saved = put(&cluster).await;
    let floor = cluster.client().timestamp().await.unwrap() + (3_600_000 << 18);
    save(&cluster, "").await;
    restore_with(&mut cluster, "--keep-revisions").await;
    assert_eq!(put(&cluster).await, saved + 1);
    let flags = format!("--keep-revisions --bump-revision 500 --min-timestamp {floor}");
    restore_with(&mut cluster, &flags).await;
    assert_eq!(put(&cluster).await, saved + 501);
    assert_eq!(cluster.client().timestamp().await.unwrap(), floor + 1);

    // The choice of revisions does not stick to the data.
    save(&cluster, "").await;
    restore(&mut cluster).await;
    assert_eq!(put(&cluster).await.to_string().len(), 14);
    assert!(cluster.client().timestamp().await.unwrap() > floor + 1);

    let mut ids = std::collections::BTreeSet::new();
    for flags in [
        "",
        "--keep-revisions",
        "--keep-revisions --bump-revision 1",
        "--min-timestamp 1",
    ] {
        let line = format!(
            "snapshot restore saved -o json --data-dir d{} {flags}",
            ids.len()
        );
        let restored = cluster.own_directory().run(&line).await;
        assert!(ids.insert(restored.json()["cluster_id"].to_string()));
        assert_eq!(
            restored.stderr.contains("tokens repeat"),
            flags.contains("keep")
        );
    }
}

/// Returns the next job and sequence numbers, and lease 7's tokens from etcd's lock and election.
async fn numbers(cluster: &Cluster) -> [u64; 4] {
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let channel = Channel::from_shared(format!("http://{}", cluster.endpoints()[0]))
        .unwrap()
        .connect_lazy();
    let lock = LockRequest {
        name: "lock".into(),
        lease: 7,
    };
    let key = LockClient::new(channel.clone())
        .lock(lock)
        .await
        .unwrap()
        .into_inner()
        .key;
    let campaign = CampaignRequest {
        name: "election".into(),
        lease: 7,
        value: "v".into(),
    };
    let won = ElectionClient::new(channel)
        .campaign(campaign)
        .await
        .unwrap()
        .into_inner();
    [
        session.queue("q").put("").await.unwrap().number,
        session.sequence("s").next("").await.unwrap().number,
        client.kv().get(Get::new(key)).await.unwrap().kvs[0]
            .create_revision
            .unsigned_abs(),
        won.leader.unwrap().rev.unsigned_abs(),
    ]
}

#[tokio::test]
async fn a_restore_repeats_no_job_number_sequence_number_or_token_of_a_lease() {
    let mut cluster = Cluster::start("numbers", 1);
    ready(cluster.ports(0).0).await;
    cluster.client().leases().grant(TTL, 7).await.unwrap();
    numbers(&cluster).await;
    save(&cluster, "").await;
    let mut before = numbers(&cluster).await;
    for _ in 0..2 {
        restore(&mut cluster).await;
        let first = numbers(&cluster).await;
        assert!(
            first.iter().zip(before).all(|(a, b)| *a > b),
            "{first:?} after {before:?}"
        );
        before = numbers(&cluster).await;
        assert_eq!(before, [first[0] + 1, first[1] + 1, first[2], first[3]]);
    }
}

#[tokio::test]
async fn without_a_majority_a_snapshot_is_saved_on_request_and_marked() {
    let mut cluster = Cluster::start("stale", 2);
    assert_advances((0, 0), &cluster).await;
    cluster.client().kv().put(Put::new("k", "v")).await.unwrap();
    let is_stale = async |cluster: &Cluster, flags| {
        save(cluster, flags).await;
        let status = cluster
            .own_directory()
            .run("snapshot status saved -o json")
            .await
            .json();
        assert_eq!(status["keys"], 1);
        status["possibly_stale"].as_bool().unwrap()
    };
    assert!(!is_stale(&cluster, "--allow-stale").await);
    cluster.kill(1);
    let line = format!("snapshot save none --endpoints {}", cluster.endpoints()[0]);
    let strict = cluster.own_directory().run(&line).await;
    assert!(
        strict.error_message().contains("--allow-stale"),
        "{strict:?}"
    );
    assert!(is_stale(&cluster, "--allow-stale").await);
    assert!(is_stale(&cluster, "--data-dir n1.conclave").await);
    let busy = cluster
        .own_directory()
        .run("snapshot save none --data-dir n0.conclave")
        .await;
    assert!(busy.error_message().contains("in use"), "{busy:?}");
}

#[tokio::test]
async fn only_root_gets_a_stale_snapshot() {
    let mut cluster = Cluster::start("stale-users", 2);
    assert_advances((0, 0), &cluster).await;
    let users = cluster.client().users();
    for name in ["root", "ann"] {
        users.add(name, Some("secret")).await.unwrap();
    }
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
    let [root, ann] = ["root", "ann"].map(|name| {
        Client::builder(&cluster.endpoints()[..1])
            .user(name, "secret")
            .connect()
            .unwrap()
    });
    for client in [&root, &ann] {
        client.timestamp().await.unwrap();
    }
    cluster.kill(1);
    let download = async |client: &Client| client.snapshot_allowing_stale().await?.next().await;
    assert!(download(&root).await.unwrap().is_some());
    let denied = download(&ann).await.unwrap_err().to_string();
    assert!(denied.contains("permission denied"), "{denied}");
}

#[tokio::test]
async fn a_client_certificate_needs_no_majority() {
    let (mut cluster, _) = secure_with("stale-tls", 2, &["--client-cert-auth"]).await;
    assert_advances((0, 0), &cluster).await;
    cluster.kill(1);
    let file = cluster.directory().join("saved");
    let saved = cluster
        .run(["snapshot", "save", "--allow-stale", file.to_str().unwrap()])
        .await;
    assert_eq!(saved.code, 0, "{saved:?}");
}

#[tokio::test]
async fn a_slow_save_reports_progress_and_excludes_later_writes() {
    let cluster = Cluster::start_with("slow", 1, &["--transfer-bytes-per-second=1048576"]);
    let kv = cluster.client().kv();
    for number in 0..20 {
        let put = Put::new(format!("{number}"), vec![1; 256 << 10]);
        kv.put(put).await.unwrap();
    }
    let line = format!("snapshot save saved --endpoints {}", cluster.endpoints()[0]);
    let save = cluster.own_directory().begin(&line);
    let has_progress = || async { save.stderr().contains(" of 5 MiB\n").then_some(()) };
    eventually("a line of progress", has_progress).await;
    kv.delete("7").await.unwrap();
    assert_eq!(save.ended().await.code, 0);
    let status = cluster.own_directory().run("snapshot status saved -o json");
    assert_eq!(status.await.json()["keys"], 20);
}
