//! Tests client and peer TLS with real processes and certificates.

use std::{
    fs,
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
};

use conclave_client::{Client, Error};
use conclave_harness::{
    Cluster, Directory, Ended, Process,
    certificates::{certs, secure, with_certificates},
    conclave,
};
use conclave_testkit::{Proxy, eventually, free_ports, http_get, ready};

use crate::support::{load::Load, members::replace};

const CURRENT: &str = env!("CARGO_BIN_EXE_conclave");

/// Flags that servers get at their next start.
type Flags = Arc<Mutex<Vec<String>>>;

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn certificates_are_replaced_under_load() {
    let (cluster, files) = secure("tls-reload", 3).await;
    cluster.leader().await;
    let load = Load::start(&cluster);
    load.wait_for_progress(50).await;
    let server = files.join("server.pem");
    let before = fs::read(&server).unwrap();
    certs(cluster.directory(), &["--hosts", "127.0.0.1,other.example"]).await;
    assert_ne!(fs::read(&server).unwrap(), before);
    load.wait_for_progress(50).await;
    let ended = cluster.run(["status"]).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    load.stop_and_check(&cluster).await;
}

#[tokio::test]
async fn each_side_names_the_cause_if_only_one_speaks_tls() {
    let (secure, files) = secure("tls-only", 3).await;
    secure.leader().await;
    let run = async |line: &[&str]| -> Ended {
        let mut command = conclave();
        command.arg("kv").args(["put", "a", "b"]).args(line);
        Process::start(secure.directory(), &mut command)
            .ended()
            .await
    };
    let tls = &secure.endpoints()[0];
    let plain = tls.replace("https://", "http://");
    let authority = files.join("ca.pem").display().to_string();

    let ended = run(&["--endpoints", &plain]).await;
    assert_eq!(ended.code, 69, "{ended:?}");
    // The server ends the connection before it logs.
    let logs = async |cluster: &Cluster, reason: &str| {
        eventually(reason, async || cluster.log(0).find(reason)).await;
    };
    logs(&secure, "plaintext connection to a TLS port").await;

    let ended = run(&["--endpoints", tls, "--cacert", &authority]).await;
    assert_eq!(ended.code, 69, "{ended:?}");
    logs(&secure, "presented no certificate").await;

    let ended = run(&["--endpoints", tls, "--cacert", "/none"]).await;
    assert_eq!(ended.code, 64, "{ended:?}");
    assert!(ended.error_message().contains("cannot read /none"));

    let insecure = Cluster::ready("tls-none", 1).await;
    let url = format!("https://{}", insecure.endpoints()[0]);
    let ended = run(&["--endpoints", &url, "--cacert", &authority]).await;
    assert_eq!(ended.code, 69, "{ended:?}");
    logs(&insecure, "TLS connection to a plaintext port").await;
}

#[tokio::test]
async fn a_server_generates_its_own_certificate() {
    let flags = ["--auto-tls", "--peer-auto-tls", "--peer-tls", "only"];
    let environment = move |_, command: &mut Command| {
        let mut port = command
            .get_args()
            .skip_while(|arg| *arg != "--listen-client-urls");
        let url = port.nth(1).unwrap().to_str().unwrap().to_owned();
        // A port that is listed with both schemes accepts both.
        let url = url.replace("http://", "https://");
        command.args(["--listen-client-urls", &url]).args(flags);
    };
    let directory = Directory::new("tls-auto");
    let mut cluster = Cluster::start_in(directory, 3, Box::new(environment));
    cluster.leader().await;
    let made = cluster.data_dir(0).join("fixtures/client/cert.pem");
    let before = fs::read(&made).unwrap();
    let url = format!("https://{}", cluster.endpoints()[0]);
    let line = ["kv", "put", "a", "b", "--endpoints", &url];
    let trusted = async |cluster: &Cluster| {
        let with_file = [&line[..], &["--cacert", made.to_str().unwrap()]].concat();
        cluster.run(with_file).await
    };
    assert_eq!(trusted(&cluster).await.code, 0);
    let ended = cluster.run(line).await;
    assert_eq!(ended.code, 69);
    let reason = ended.error_message();
    assert!(reason.contains("not signed by a trusted CA"), "{reason}");

    cluster.stop(0).await;
    cluster.spawn(0);
    cluster.leader().await;
    assert_eq!(fs::read(&made).unwrap(), before);
    assert_eq!(trusted(&cluster).await.code, 0);

    // A crash can leave an empty key, or the key of another certificate.
    cluster.stop(0).await;
    let key = |side| cluster.data_dir(0).join(format!("fixtures/{side}/key.pem"));
    fs::copy(key("client"), key("peer")).unwrap();
    fs::write(key("client"), "").unwrap();
    cluster.spawn(0);
    cluster.leader().await;
    assert_eq!(trusted(&cluster).await.code, 0);
}

/// Migrates peers from plaintext to TLS one member at a time, under load.
#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn members_migrate_to_tls_without_downtime() {
    let directory = Directory::new("tls-change");
    let files = certs(directory.path(), &["--hosts", "127.0.0.1"]).await;
    let flags = Flags::default();
    let environment = {
        let flags = Arc::clone(&flags);
        Box::new(move |_, command: &mut Command| {
            command.args(&*flags.lock().unwrap());
        })
    };
    let current = Path::new(CURRENT);
    let mut cluster = Cluster::start_in(directory, 3, environment);
    cluster.leader().await;
    let load = Load::start(&cluster);
    for mode in ["both", "only"] {
        let mut line = with_certificates(&files, "peer-");
        line.extend(["--peer-tls".to_owned(), mode.to_owned()]);
        *flags.lock().unwrap() = line;
        for node in [1, 2, 0] {
            replace(&mut cluster, node, current).await;
            load.wait_for_progress(30).await;
        }
    }
    let is_secure = |node| {
        let log = cluster.log(node);
        let last = log.rfind("starting").unwrap();
        log[last..].contains("peer_tls=only") && log[last..].contains("connected to a peer")
    };
    assert!((0..3).all(is_secure));

    // A member that still uses plaintext is rejected, and its peers log why.
    flags.lock().unwrap().clear();
    cluster.stop(0).await;
    cluster.spawn(0);
    eventually("a refusal", || async {
        let is_logged = |node| cluster.log(node).contains("plaintext connection");
        (is_logged(1) && is_logged(2)).then_some(())
    })
    .await;
    load.wait_for_progress(10).await;
    load.stop_and_check(&cluster).await;
}

#[tokio::test]
async fn certificates_for_more_hosts_and_clients_are_added() {
    let directory = Directory::new("certs");
    let files = certs(directory.path(), &["--hosts", "a.example"]).await;
    let authority = fs::read(files.join("ca.pem")).unwrap();
    let server = fs::read(files.join("server.pem")).unwrap();
    certs(directory.path(), &["--client", "alice"]).await;
    assert!(files.join("alice.pem").exists());
    assert_eq!(fs::read(files.join("ca.pem")).unwrap(), authority);
    assert_eq!(fs::read(files.join("server.pem")).unwrap(), server);
    certs(directory.path(), &["--client", "api-key"]).await;
    for (arguments, named) in [
        (["--client", "a/b"], "a/b"),
        (["--client", "ca"], "ca"),
        (["--client", "ca-key"], "overwrite"),
        (["--client", "member"], "peer certificate"),
        (["--client", "Server-Key"], "overwrite"),
        (["--client", "alice-key"], "overwrite"),
        (["--client", "api"], "overwrite"),
        (["--hosts", "a b"], "a b"),
        (["--days", "0"], "--days"),
    ] {
        let mut command = conclave();
        command.arg("certs").arg(&files).args(arguments);
        let ended = Process::start(directory.path(), &mut command).ended().await;
        assert_eq!(ended.code, 64, "{ended:?}");
        assert!(ended.stderr.contains(named), "{ended:?}");
    }
}

#[tokio::test]
async fn serving_clients_needs_no_system_cas() {
    let directory = Directory::new("tls-no-cas");
    let files = certs(directory.path(), &["--hosts", "127.0.0.1"]).await;
    let empty = directory.path().join("empty");
    fs::create_dir(&empty).unwrap();
    let [tls, metrics, peer] = free_ports(3)[..] else {
        unreachable!()
    };
    let mut command = conclave();
    command
        .args(["serve", "--data-dir=data"])
        .arg(format!("--listen-client-urls=https://127.0.0.1:{tls}"))
        .arg(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"))
        .arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"))
        // Only the certificate and its key.
        .args(&with_certificates(&files, "")[..4])
        .env("SSL_CERT_DIR", &empty)
        .env_remove("SSL_CERT_FILE")
        .current_dir(directory.path());
    let _server = Process::start(directory.path(), &mut command);
    ready(metrics).await;
}

#[tokio::test]
async fn each_address_keeps_its_own_scheme() {
    let directory = Directory::new("tls-schemes");
    let files = certs(directory.path(), &["--hosts", "127.0.0.1"]).await;
    let [tls, plain, metrics, peer_tls, peer_plain] = free_ports(5)[..] else {
        unreachable!()
    };
    let flags = ["", "peer-"]
        .map(|prefix| with_certificates(&files, prefix).join(" "))
        .join(" ");
    let server = directory.begin(&format!(
        "serve --listen-client-urls https://127.0.0.1:{tls},http://127.0.0.1:{plain} \
         --listen-peer-urls https://127.0.0.1:{peer_tls},http://127.0.0.1:{peer_plain} \
         --listen-metrics-urls http://127.0.0.1:{metrics} --client-cert-auth {flags}"
    ));
    ready(metrics).await;
    let put = |port| {
        directory
            .begin(&format!("kv put a b --endpoints 127.0.0.1:{port}"))
            .ended()
    };
    assert_eq!(put(plain).await.code, 0);
    assert_ne!(put(metrics).await.code, 0);
    let warning = format!("clients need no certificate at http://127.0.0.1:{plain}");
    assert!(server.stderr().contains(&warning));
    for (port, who) in [(tls, "client"), (peer_tls, "peer")] {
        assert_eq!(http_get(port, "/readyz"), None);
        let line = format!("refused the connection of a {who}");
        eventually(&line, || async {
            server.stderr().contains(&line).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_restriction_that_cannot_be_enforced_stops_the_start() {
    let directory = Directory::new("tls-unenforced");
    let ports = free_ports(2);
    let pairs = "--cert-file c --key-file k --peer-cert-file c --peer-key-file k";
    let auto = "--auto-tls --peer-auto-tls";
    let client = ["--client-crl-file x", "--client-cert-allowed-hostname x"];
    let peer = [
        "--peer-crl-file x",
        "--peer-cert-allowed-hostname x",
        "--peer-cert-allowed-cn x",
    ];
    let client_ca = ["--client-cert-auth", "--trusted-ca-file x"];
    let peer_ca = ["--peer-client-cert-auth", "--peer-trusted-ca-file x"];
    let all = [&client[..], &peer, &client_ca, &peer_ca].concat();
    for (scheme, own, flags, reason) in [
        ("http", pairs, &all[..], "cannot be enforced without TLS"),
        ("https", pairs, &client, "requires --trusted-ca-file"),
        ("https", pairs, &peer, "requires --peer-trusted-ca-file"),
        ("https", auto, &peer, "cannot be enforced with --peer-auto"),
        (
            "https",
            auto,
            &peer_ca,
            "cannot be enforced with --peer-auto",
        ),
    ] {
        for flag in flags {
            let line = format!(
                "serve --listen-client-urls {scheme}://127.0.0.1:{} \
                 --listen-peer-urls {scheme}://127.0.0.1:{} {own} {flag}",
                ports[0], ports[1]
            );
            let ended = directory.run(&line).await;
            let expected = format!("{} {reason}", flag.trim_end_matches(" x"));
            assert!(
                ended.code == 64 && ended.stderr.contains(&expected),
                "{ended:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_rejected_certificate_is_not_retried() {
    let (cluster, files) = secure("tls-rejected", 1).await;
    cluster.leader().await;
    let proxy = Proxy::start(format!("127.0.0.1:{}", cluster.ports(0).0)).await;
    let endpoint = format!("--endpoints=https://{}", proxy.endpoints[0]);
    // With the first CA file the server rejects the client; with the second, the reverse.
    for ca in ["ca.pem", "client.pem"] {
        for command in [
            "kv get a",
            "kv put a b",
            "lock a",
            "kv watch a",
            "tso",
            "locks",
        ] {
            let line = format!("{command} {endpoint} --cacert={}", files.join(ca).display());
            let before = proxy.accepted();
            let ended = cluster.own_directory().run(&line).await;
            assert_eq!(ended.code, 69, "{line}: {ended:?}");
            assert!(ended.error_message().contains("certificate"), "{ended:?}");
            // Retries until the timeout would be dozens.
            assert!((1..=5).contains(&(proxy.accepted() - before)), "{line}");
        }
    }
    let client = Client::builder(cluster.endpoints()).ca_file(files.join("client.pem"));
    let error = client.connect().unwrap().kv().get("a").await.unwrap_err();
    assert!(matches!(error, Error::Handshake { .. }) && !error.is_retryable());
}
