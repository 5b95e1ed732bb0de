//! Servers that start before their addresses, certificates or backup folders exist, as after a power
//! cut. `contrib/packages/tests/service.sh` tests the same under systemd.

use std::{fs, net::TcpListener};

use conclave_client::Put;
use conclave_harness::{Cluster, Directory, certificates::certs};
use conclave_testkit::{eventually, free_ports};

const RETRY: i32 = 75;

/// Returns the exit codes of a start without and with `--exit-to-retry`. They must be the same with
/// and without a list.
async fn exit_codes(directory: &Directory, flags: &str) -> (i32, i32) {
    let peer = format!("http://127.0.0.1:{}", free_ports(1)[0]);
    let code = async |retry: &str| {
        let line = format!("serve --data-dir data --listen-peer-urls {peer} {flags} {retry}");
        let alone = directory.run(&line).await;
        let listed = directory
            .run(&format!("{line} --members default={peer}"))
            .await;
        assert_eq!(alone.code, listed.code, "{alone:?} {listed:?}");
        assert!(!directory.path().join("data/log").exists(), "{line}");
        alone.code
    };
    (code("").await, code("--exit-to-retry").await)
}

#[tokio::test]
async fn only_an_address_that_is_not_there_yet_is_retried() {
    let directory = Directory::new("late-address");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let free = format!("--listen-client-urls http://127.0.0.1:{}", free_ports(1)[0]);
    // No machine has this address, which is reserved for documentation.
    let foreign = "http://192.0.2.1:2379";
    for (flags, expected) in [
        (format!("--listen-client-urls {foreign}"), (1, RETRY)),
        (
            format!("{free} --listen-metrics-urls {foreign}"),
            (1, RETRY),
        ),
        (
            "--listen-client-urls http://late.invalid:2379".to_owned(),
            (1, RETRY),
        ),
        (
            format!(
                "--listen-client-urls http://{}",
                taken.local_addr().unwrap()
            ),
            (1, 1),
        ),
        (
            format!("--listen-client-urls {foreign} --max-txn-ops many"),
            (64, 64),
        ),
    ] {
        assert_eq!(exit_codes(&directory, &flags).await, expected, "{flags}");
    }
}

#[tokio::test]
async fn only_a_file_that_is_missing_or_empty_is_retried() {
    let directory = Directory::new("late-file");
    certs(directory.path(), &["--hosts", "127.0.0.1"]).await;
    fs::write(directory.path().join("empty"), "").unwrap();
    fs::write(directory.path().join("garbage"), "garbage").unwrap();
    let port = free_ports(1)[0];
    let tls = format!(
        "--listen-client-urls https://127.0.0.1:{port} --cert-file certs/server.pem --key-file certs/server-key.pem"
    );
    for setting in [
        "--cert-file ",
        "--key-file ",
        "--trusted-ca-file ",
        "--auth-token jwt,sign-method=RS256,priv-key=",
    ] {
        // `certs` is a directory, which even root cannot read as a file.
        for (file, code) in [
            ("missing", RETRY),
            ("empty", RETRY),
            ("garbage", 64),
            ("certs", 64),
        ] {
            let flags = format!("{tls} {setting}{file}");
            assert_eq!(exit_codes(&directory, &flags).await, (64, code), "{flags}");
        }
    }
    let generated = format!(
        "--listen-client-urls https://127.0.0.1:{port} --auto-tls --trusted-ca-file missing"
    );
    assert_eq!(exit_codes(&directory, &generated).await, (64, RETRY));
    assert_eq!(
        exit_codes(&directory, "--config-file missing").await,
        (64, RETRY)
    );
    assert_eq!(
        exit_codes(&directory, "--config-file garbage").await,
        (64, 64)
    );
    for flags in [
        "--config-file empty",
        "--join 127.0.0.1:1 --cacert missing",
        "--join 127.0.0.1:1 --auth-jwt-token-file missing",
        "--discovery-token t --discovery-endpoints 127.0.0.1:1 --discovery-cacert empty",
    ] {
        let peer = format!("--listen-peer-urls http://127.0.0.1:{}", free_ports(1)[0]);
        let ended = directory
            .run(&format!("serve --exit-to-retry {tls} {peer} {flags}"))
            .await;
        assert_eq!(ended.code, RETRY, "{ended:?}");
        assert!(
            ended
                .error_message()
                .ends_with("the file is missing or empty")
        );
    }
}

#[tokio::test]
async fn a_server_whose_backup_folder_is_unusable_serves_and_saves_once_it_can() {
    let mut cluster = Cluster::start("late-folder", 0);
    // Permissions would not stop root.
    let obstacle = cluster.directory().join("backups");
    fs::write(&obstacle, "").unwrap();
    let folder = format!("--snapshot-dir={}/n0", obstacle.display());
    cluster.extend();
    cluster.spawn_with(0, &[&folder, "--snapshot-interval=1s"]);
    let kv = cluster.client().kv();
    eventually("a write", async || kv.put(Put::new("k", "v")).await.ok()).await;
    eventually("a failed save", async || {
        cluster.log(0).find("cannot save a snapshot")
    })
    .await;
    assert!(cluster.log(0).contains("cannot write to --snapshot-dir"));
    fs::remove_file(&obstacle).unwrap();
    eventually("a snapshot", async || {
        cluster.log(0).find("saved a snapshot")
    })
    .await;

    // As if its disk were unmounted.
    let failures = || cluster.log(0).matches("cannot save a snapshot").count();
    let before = failures();
    fs::rename(&obstacle, obstacle.with_extension("gone")).unwrap();
    eventually("further failures", async || {
        (failures() > before + 1).then_some(())
    })
    .await;
    assert!(!obstacle.exists());
}
