//! Tests that a save succeeds if a restore would get the file, and only then.

use std::{io, sync::OnceLock, thread};

use conclave_client::Put;
use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, eventually, within};

use super::{
    Storage,
    gateway::{Request, Rule},
    logged, save,
};

const OLD: &str = "a-20200101T000000Z.db";

/// The folder `prod` has the backup [`OLD`].
async fn start(name: &str) -> (Cluster, Storage) {
    let (cluster, storage) = tokio::join!(Cluster::ready(name, 1), Storage::start("http"));
    storage
        .must(&save(&cluster, &format!("s3://backups/prod/{OLD}")))
        .await;
    (cluster, storage)
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_save_neither_hides_a_folder_nor_succeeds_in_a_hidden_one() {
    let (cluster, storage) = start("s3-folder").await;
    storage.put("deep/er/file", "a").await;
    storage.put("odd/a%09b", "a").await;
    for folder in ["prod", "deep", "deep//er", "odd"] {
        let line = save(&cluster, &format!("s3://backups/{folder}"));
        storage.fails(&line, &[], "it is a folder").await;
    }
    storage.must(&save(&cluster, "s3://backups/pro")).await;
    assert_eq!(storage.files("s3://backups/prod").await, [OLD]);

    storage.put("prod", "a slip").await;
    for line in [
        &save(&cluster, "s3://backups/prod/b.db"),
        &save(&cluster, "s3://backups/prod/a.db --keep 1"),
        "snapshot list s3://backups/prod",
    ] {
        storage.fails(line, &[], "has the name of the folder").await;
    }
    storage.must("snapshot status s3://backups/prod/b.db").await;

    let member = storage.member("1");
    logged(&member, "a restore could not find it", 2).await;
    assert!(!member.log(0).contains("saved a snapshot"));
}

fn ignore_ranges(request: Request) -> io::Result<()> {
    request.alter(|head, _| {
        *head = head
            .replace("206 Partial", "200 ")
            .replace("Content-Range", "X")
    })
}

fn garble_the_end(request: Request) -> io::Result<()> {
    if request.is_read() {
        request.alter(|_, body| *body.last_mut().unwrap() ^= 1)
    } else {
        request.pass()
    }
}

fn list_nothing(request: Request) -> io::Result<()> {
    if request.is_listing() {
        request.answer(200, "<ListBucketResult/>")
    } else {
        request.pass()
    }
}

fn lose_the_upload(request: Request) -> io::Result<()> {
    if request.completes_upload() {
        request.answer(200, "<Result><ETag>a</ETag></Result>")
    } else {
        request.pass()
    }
}

fn fail_to_list(request: Request) -> io::Result<()> {
    if request.is_listing() {
        request.answer(400, "broken")
    } else {
        request.pass()
    }
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_failed_check_is_an_error_that_keeps_the_new_file_and_the_old() {
    let (cluster, storage) = start("s3-checks").await;
    for (folder, rule, text) in [
        ("a", ignore_ranges as Rule, "ignores the header Range"),
        ("b", garble_the_end, "corrupt"),
        ("c", list_nothing, "does not list it"),
        ("d", fail_to_list, "could not find it"),
    ] {
        let folder = format!("s3://backups/{folder}");
        storage
            .must(&save(&cluster, &format!("{folder}/{OLD}")))
            .await;
        let line = save(&cluster, &format!("{folder}/a.db --keep 1"));
        storage.behind(rule).fails(&line, &[], text).await;
        assert_eq!(storage.files(&folder).await.len(), 2, "{text}");
    }
    assert_eq!(cluster.run(["kv", "put", "a", "1"]).await.code, 0);
    let line = save(&cluster, &format!("s3://backups/prod/{OLD}"));
    storage
        .behind(lose_the_upload)
        .fails(&line, &[], "another snapshot")
        .await;

    let (unreadable, list) = (
        storage.behind(ignore_ranges),
        "snapshot list s3://backups/prod",
    );
    unreadable.fails(list, &[], "none of its snapshots").await;
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_member_does_not_resume_its_schedule_from_a_corrupt_file() {
    let storage = Storage::start("http").await;
    let hourly = &[("CONCLAVE_SNAPSHOT_INTERVAL", "1h")];
    let mut member = storage.behind(garble_the_end).member_with("1", hourly);
    logged(&member, "comes back corrupt", 1).await;
    member.kill(0);
    let successor = storage.behind(garble_the_end).member_with("1", hourly);
    logged(&successor, "comes back corrupt", 1).await;
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn keys_that_may_not_list_or_read_save_with_a_warning() {
    let (cluster, storage) = start("s3-write-only").await;
    let rules: [(Rule, &str); 3] = [
        (|it| it.deny_if(Request::is_read), "may not read"),
        (|it| it.deny_if(Request::is_listing), "may not list its"),
        (
            |it| it.deny_if(|it| it.head.starts_with("GET")),
            "may not list or read",
        ),
    ];
    for (n, (rule, text)) in rules.into_iter().enumerate() {
        let line = save(&cluster, &format!("s3://backups/{n}.db --keep 0"));
        let saved = storage.behind(rule).must(&line).await;
        assert!(saved.stderr.contains(text), "{saved:?}");
    }
    assert_eq!(storage.files("s3://backups").await.len(), 3);
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn pruning_prevents_no_save_and_can_be_turned_off() {
    let (cluster, storage) = start("s3-no-deleting").await;
    let storage = storage.behind(|it| it.deny_if(|it| it.head.starts_with("DELETE")));
    let line = |keep| save(&cluster, &format!("s3://backups/prod/a.db --keep {keep}"));
    storage.fails(&line(1), &[], "--keep 0").await;
    assert_eq!(storage.files("s3://backups/prod").await.len(), 2);
    storage.must(&line(0)).await;

    let member = storage.member("0");
    logged(&member, "saved a snapshot", 3).await;
    assert!(!member.log(0).contains("cannot delete"));
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_slow_check_holds_up_no_other_snapshot() {
    static STALLED: OnceLock<()> = OnceLock::new();
    let storage = Storage::start("http").await;
    let slow = storage.behind(|request| {
        if request.head.contains("bytes=4194304-") {
            STALLED.set(()).ok();
            thread::sleep(TIMEOUT);
        }
        request.pass()
    });
    // With this quota, only one snapshot of over 4 MiB is produced at a time.
    let member = slow.member_with("0", &[("CONCLAVE_QUOTA_BACKEND_BYTES", "16777216")]);
    member.leader().await;
    for n in 0..5 {
        let put = Put::new(format!("k{n}"), vec![n; 900_000]);
        member.client().kv().put(put).await.unwrap();
    }
    eventually("the check", || async { STALLED.get() }).await;
    storage.must(&save(&member, "other.db")).await;
    assert!(!member.log(0).contains("waits for an earlier one"));
}

/// MinIO refuses these keys, which S3 allows.
fn list_odd_keys(request: Request) -> io::Result<()> {
    if !request.head.contains("prefix=prod%2F ") {
        return request.pass();
    }
    let odd = ["prod//", "prod/../", "prod/&#0;/"]
        .map(|it| format!("<CommonPrefixes>\n<Prefix>{it}</Prefix></CommonPrefixes>"));
    let (xml, end) = (
        String::from_utf8(request.forward()?.1).unwrap(),
        "</ListBucketResult>",
    );
    request.answer(200, &xml.replace(end, &(odd.concat() + end)))
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn odd_keys_in_the_folder_stop_neither_saves_nor_restores() {
    let (cluster, storage) = start("s3-odd").await;
    for key in ["prod/%01", "prod/b%09.db", "prod/c%26d"] {
        storage.put(key, "a").await;
    }
    let storage = storage.behind(list_odd_keys);
    storage
        .must(&save(&cluster, "s3://backups/prod/a.db --keep 1"))
        .await;
    let files = storage.files("s3://backups/prod").await;
    assert!(files.len() == 1 && files[0] != OLD, "{files:?}");
    // It first pauses for former lock holders.
    let founder = storage.founder("prod");
    within(3 * TIMEOUT, "the restore", async || {
        founder.stderr().find(&files[0])
    })
    .await;
}
