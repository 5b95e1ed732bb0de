//! Tests snapshots that go through pipes and links.

use std::path::Path;

use conclave_client::Put;
use conclave_harness::{Cluster, Ended, Process, conclave_at};

/// A member whose one key is larger than a pipe's buffer.
async fn with_a_key(name: &str) -> Cluster {
    let cluster = Cluster::start(name, 1);
    let put = Put::new("key", vec![7; 1 << 20]);
    cluster.client().kv().put(put).await.unwrap();
    cluster
}

async fn shell(cluster: &Cluster, script: &str) -> Ended {
    let mut bash = conclave_at(Path::new("bash"));
    bash.args(["-eo", "pipefail", "-c", script])
        .current_dir(cluster.directory())
        .env("CONCLAVE_ENDPOINTS", &cluster.endpoints()[0]);
    Process::start(cluster.directory(), &mut bash).ended().await
}

#[tokio::test]
async fn a_snapshot_reaches_every_kind_of_output() {
    let cluster = with_a_key("pipe-out").await;
    for script in [
        "conclave snapshot save - > saved; test ! -e ./-",
        "conclave snapshot save - -o json 2> summary | cat > saved; grep -q sha256 summary",
        "conclave snapshot save >(cat > saved); wait $!",
        "mkfifo fifo; cat fifo > saved & conclave snapshot save fifo; wait $!; test -p fifo",
        "ln -s /proc/self/fd/1 out; conclave snapshot save out > saved; test -L out",
        "exec 3> held; ln held saved; conclave snapshot save /dev/fd/3",
        "ln -s saved new; conclave snapshot save new; conclave snapshot save new; test -L new",
    ] {
        let checked = format!("{script} >&2; conclave snapshot status saved -o json; rm saved");
        let ended = shell(&cluster, &checked).await;
        assert_eq!(ended.code, 0, "{script}: {ended:?}");
        assert!(ended.stdout.contains(r#""keys":1"#), "{script}: {ended:?}");
    }
}

#[tokio::test]
async fn a_save_fails_if_its_reader_leaves_or_its_device_is_full() {
    let cluster = with_a_key("pipe-fails").await;
    for (script, why) in [
        ("conclave snapshot save - | head -c 1", "Broken pipe"),
        ("conclave snapshot save /dev/full", "No space left"),
    ] {
        let ended = shell(&cluster, script).await;
        assert_eq!(ended.code, 1, "{ended:?}");
        assert!(ended.stderr.contains(why), "{ended:?}");
    }
}

#[tokio::test]
async fn the_command_timeout_ends_a_save_that_nobody_reads() {
    let cluster = with_a_key("pipe-stalls").await;
    for script in [
        "mkfifo unopened; conclave snapshot save unopened --command-timeout 1s",
        "mkfifo unread; conclave snapshot save - --command-timeout 1s 1<> unread",
    ] {
        let ended = shell(&cluster, script).await;
        assert!(ended.stderr.contains("--command-timeout"), "{ended:?}");
    }
}

#[tokio::test]
async fn a_snapshot_is_restored_from_a_pipe_unless_it_is_incomplete() {
    let mut cluster = with_a_key("pipe-in").await;
    cluster.kill(0);
    let save = "conclave snapshot save - --data-dir n0.conclave 2> /dev/null";
    assert_eq!(shell(&cluster, &format!("{save} > saved")).await.code, 0);
    let restore = "TMPDIR=/missing conclave snapshot restore - --data-dir new/data -o json";
    for (source, why) in [
        ("true", "stdin: it is empty"),
        ("yes", "stdin: it is not a Conclave or etcd snapshot"),
        ("head -c 100000 saved", "stdin: it is truncated"),
        ("cat saved /dev/zero", "stdin: it goes on far beyond"),
        ("head -c -32 saved", "stdin: the file has no trailing hash"),
    ] {
        let ended = shell(&cluster, &format!("{source} | {restore}")).await;
        assert!(ended.code == 1 && ended.stderr.contains(why), "{ended:?}");
        assert!(!cluster.directory().join("new").exists());
    }
    for script in [
        &format!("{save} | {restore}"),
        "conclave snapshot status - -o json < saved",
        "conclave snapshot status <(cat saved) -o json",
    ] {
        assert_eq!(shell(&cluster, script).await.json()["keys"], 1, "{script}");
    }
}
