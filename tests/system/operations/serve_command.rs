//! Tests `conclave serve` with operator mistakes. Each must produce a one-line error and the right
//! exit code, and leave existing data untouched.

use std::{
    collections::BTreeMap,
    fs,
    net::TcpListener,
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
};

use conclave_harness::{Cluster, Directory, Ended, Process, conclave};
use conclave_testkit::{eventually, free_ports};
use rustix::process::Signal;
use serde_json::Value;

/// Reads all files under a directory.
fn contents(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        let bytes = fs::read(&path).unwrap_or_default();
        found.insert(path.display().to_string(), bytes);
    }
    found
}

/// Runs a server that is expected to fail at startup.
async fn failed_start(directory: &Directory, arguments: &[&str]) -> Ended {
    let mut command = conclave();
    command
        .arg("serve")
        .args(arguments)
        .current_dir(directory.path());
    Process::start(directory.path(), &mut command).ended().await
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

#[tokio::test]
async fn wrong_serve_flags_are_usage_errors_and_create_no_files() {
    let directory = Directory::new("serve-flags");
    let cases = [
        ("--no-such-flag", "--no-such-flag"),
        ("-no-such-flag", "--no-such-flag"),
        (
            "--name x --initial-cluster a=http://h:1,b=http://i:1",
            "`x`",
        ),
        ("--name ", "name"),
        ("--listen-client-urls 127.0.0.1:1", "--listen-client-urls"),
        ("--listen-client-urls http://127.0.0.1", "missing port"),
        (
            "--listen-peer-urls http://127.0.0.1:99999",
            "--listen-peer-urls",
        ),
        (
            "--listen-peer-urls https://127.0.0.1:1",
            "https requires a certificate",
        ),
        (
            "--listen-client-urls http://0.0.0.0:1",
            "--advertise-client-urls",
        ),
        ("--initial-cluster default", "name=url"),
        (
            "--initial-cluster default=http://h:1,default=http://i:1",
            "twice",
        ),
        (
            "--heartbeat-interval 200 --election-timeout 500",
            "--election-timeout",
        ),
        ("--max-request-bytes 1", "--max-request-bytes"),
        ("--transfer-bytes-per-second 48", "at least 1048576"),
        ("--leader-priority -1", "--leader-priority"),
        ("--initial-cluster-state joined", "--initial-cluster-state"),
        ("--cert-file x", "--cert-file"),
        ("--name", "--name"),
        ("--election-timeout soon", "'soon'"),
        ("--initial-cluster default=\"http://h:1\"", "quotation"),
        ("--log-level =", "--log-level"),
        ("--log-level debugg", "debug, info, warn or error"),
    ];
    for (line, reported) in cases {
        let arguments = &Vec::from_iter(line.split(' '));
        let ended = failed_start(&directory, arguments).await;
        assert_eq!(ended.code, 64, "{arguments:?} {ended:?}");
        assert!(
            ended.error_message().contains(reported),
            "{arguments:?} {ended:?}"
        );
    }
    let made = contents(directory.path());
    assert!(
        made.keys().all(|path| path.contains(".std")),
        "{:?}",
        made.keys()
    );
}

/// Variables that Ansible, Puppet, Helm charts and Kubernetes set for etcd.
const ETCD_ENVIRONMENT: &[(&str, &str)] = &[
    ("ETCD_AUTH_TOKEN_TTL", "300"),
    ("ETCD_AUTO_TLS", "False"),
    ("ETCD_BCRYPT_COST", "10"),
    ("ETCD_CERT_FILE", ""),
    ("ETCD_CLIENT_CERT_AUTH", "0"),
    ("ETCD_DISCOVERY_FALLBACK", "proxy"),
    ("ETCD_FORCE_NEW_CLUSTER", "f"),
    ("ETCD_HEARTBEAT_INTERVAL", "200"),
    ("ETCD_INITIAL_CLUSTER_STATE", ""),
    ("ETCD_PEER_CLIENT_CERT_AUTH", "false"),
    ("ETCD_PROXY", "off"),
    ("ETCD_SELF_SIGNED_CERT_VALIDITY", "1"),
    ("ETCD_SERVICE_PORT", "2379"),
    ("ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", "0s"),
];

/// Flags of etcd 3.4 to 3.7, taken from unit files and manifests.
const ETCD_FLAGS: &[&str] = &[
    "--experimental-initial-corrupt-check",
    "--feature-gates=InitialCorruptCheck=true",
    "--corrupt-check-time",
    "5m",
    "--compact-hash-check-time=1m",
    "--bootstrap-defrag-threshold-megabytes=100",
    "--enable-distributed-tracing",
    "--distributed-tracing-address=localhost:4317",
    "--log-level=debug",
    "--log-level=info",
    "--pre-vote",
];

#[tokio::test]
async fn etcd_settings_without_effect_are_accepted() {
    let directory = Directory::new("serve-etcd");
    let ports = free_ports(3);
    let name = "n".repeat(200);
    let clients = format!("{}, {},", url(ports[0]), url(ports[1]));
    let mut command = conclave();
    command
        .arg("serve")
        .args(ETCD_FLAGS)
        .args(["--initial-cluster", &format!("{name}={},", url(ports[2]))])
        .args(["--name", &name, "--data-dir", "data"])
        .envs(ETCD_ENVIRONMENT.iter().copied())
        .env("ETCD_LISTEN_CLIENT_URLS", clients)
        .env("ETCD_LISTEN_PEER_URLS", url(ports[2]))
        .current_dir(directory.path());
    let server = Process::start(directory.path(), &mut command);
    for port in &ports[..2] {
        let server = status(&directory, &url(*port)).await;
        assert_eq!(server["member_name"], name);
    }
    let reported = server.stderr();
    assert!(
        reported.contains("--corrupt-check-time has no effect"),
        "{reported}"
    );
    assert!(!reported.contains("ETCD_SERVICE_PORT"), "{reported}");
    assert!(!reported.contains("ETCD_AUTO_TLS"), "{reported}");
}

/// Waits until a server responds, and returns its status.
pub async fn status(directory: &Directory, endpoint: &str) -> Value {
    eventually("a server", || async {
        let mut status = conclave();
        status.args(["status", "-o", "json", "--endpoints", endpoint]);
        let ended = Process::start(directory.path(), &mut status).ended().await;
        (ended.code == 0).then(|| ended.json()["servers"][0].clone())
    })
    .await
}

#[tokio::test]
async fn serve_accepts_flags_with_one_dash_and_environment_variables() {
    let directory = Directory::new("serve-env");
    let ports = free_ports(2);
    let mut command = conclave();
    command
        .arg("serve")
        .args([
            "-data-dir",
            "data",
            &format!("-listen-client-urls={}", url(ports[0])),
        ])
        .env("ETCD_NAME", "theirs")
        .env("CONCLAVE_NAME", "ours")
        .env("ETCD_LISTEN_PEER_URLS", url(ports[1]))
        .env("ETCD_QUOTA_BACKEND_BYTES", "1")
        .env("ETCD_INITIAL_CLUSTER", "")
        .current_dir(directory.path());
    let _server = Process::start(directory.path(), &mut command);
    let server = status(&directory, &url(ports[0])).await;
    assert_eq!(server["member_name"], "ours");
    assert_eq!(server["members"][0]["peer_urls"][0], url(ports[1]));
    assert!(directory.path().join("data").is_dir());
}

/// Returns the command and client URL of a standalone server on free ports, with data in `data`.
pub fn alone(directory: &Directory) -> (Command, String) {
    let ports = free_ports(2);
    let mut command = conclave();
    command
        .args(["serve", "--data-dir", "data"])
        .args(["--listen-client-urls", &url(ports[0])])
        .args(["--listen-peer-urls", &url(ports[1])])
        .current_dir(directory.path());
    (command, url(ports[0]))
}

#[tokio::test]
async fn clients_can_connect_to_every_listen_address() {
    let directory = Directory::new("serve-listen");
    let (mut command, client) = alone(&directory);
    let http = url(free_ports(1)[0]);
    let socket = format!("unix://{}", directory.path().join("socket").display());
    command
        .args(["--listen-client-urls", &socket])
        .args(["--listen-client-http-urls", &http])
        .args(["--advertise-client-urls", "http://0.0.0.0:2379"]);
    for _ in 0..2 {
        // The second server finds the stale socket of the first.
        let server = Process::start(directory.path(), &mut command);
        for endpoint in [&client, &client.replace("http", "HTTP"), &http, &socket] {
            assert_eq!(status(&directory, endpoint).await["member_name"], "default");
        }
        assert!(server.stderr().contains("other machines cannot dial"));
        server.signal(Signal::KILL);
        server.ended().await;
    }
}

#[tokio::test]
async fn serve_names_a_port_or_data_directory_in_use() {
    let mut cluster = Cluster::ready("serve-use", 1).await;
    let directory = Directory::new("serve-port");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = url(taken.local_addr().unwrap().port());
    let free = free_ports(2);
    for (client, peer) in [(&taken, &url(free[1])), (&url(free[0]), &taken)] {
        let line = ["--listen-client-urls", client, "--listen-peer-urls", peer];
        let ended = failed_start(&directory, &line).await;
        assert_eq!(ended.code, 1);
        assert_eq!(
            ended.error_message(),
            format!("{taken} is in use by another process, or by another URL of this server")
        );
        assert!(!directory.path().join("default.conclave").exists());
    }

    let data = cluster.data_dir(0);
    let before = contents(&data);
    let line = [
        "--listen-client-urls",
        &url(free[0]),
        "--listen-peer-urls",
        &url(free[1]),
    ];
    let line = [&line[..], &["--data-dir", data.to_str().unwrap()]].concat();
    let ended = failed_start(&directory, &line).await;
    assert_eq!(ended.code, 1);
    assert!(ended.error_message().contains("in use by another process"));
    assert!(contents(&data).keys().eq(before.keys()));
    assert!(cluster.is_running(0));
    assert_eq!(cluster.run(["lock", "x", "--", "true"]).await.code, 0);
}

#[tokio::test]
async fn a_data_directory_of_another_member_is_rejected_unchanged() {
    let mut cluster = Cluster::ready("serve-other", 3).await;
    for node in 0..3 {
        cluster.stop(node).await;
    }
    let before = contents(&cluster.data_dir(0));
    let data = cluster.data_dir(0);
    let line = ["--name", "n1", "--data-dir", data.to_str().unwrap()];
    let ended = failed_start(cluster.own_directory(), &line).await;
    assert_eq!(ended.code, 1, "{ended:?}");
    assert!(
        ended.error_message().contains("another member"),
        "{ended:?}"
    );
    assert!(ended.error_message().contains(data.to_str().unwrap()));
    assert_eq!(contents(&data), before);
    // The directory is still usable.
    for node in 0..3 {
        cluster.spawn(node);
    }
    cluster.leader().await;
}

/// Membership flags apply only to the first start.
#[tokio::test]
async fn a_data_directory_keeps_its_ids_and_members_whatever_the_flags_say() {
    let flags: Arc<Mutex<Vec<String>>> = Arc::default();
    let environment = {
        let flags = Arc::clone(&flags);
        Box::new(move |_, command: &mut Command| {
            command.args(&*flags.lock().unwrap());
        })
    };
    let mut cluster = Cluster::start_in(Directory::new("serve-ids"), 3, environment);
    cluster.leader().await;
    let ids = async |cluster: &Cluster| {
        let listed = cluster.run(["status", "-o", "json"]).await.json();
        let servers = listed["servers"].as_array().unwrap().iter();
        let ids: Vec<Value> = servers.map(|server| server["member_id"].clone()).collect();
        ids
    };
    let before = ids(&cluster).await;
    assert!(before.iter().all(|id| !id.is_null()), "{before:?}");
    let others = "n0=http://10.0.0.1:1,n1=http://10.0.0.2:1,n2=http://10.0.0.3:1";
    for line in [
        vec!["--initial-cluster-token", "other"],
        // Repeated lists are concatenated, so this names additional members.
        vec!["--initial-cluster", others],
        vec!["--initial-cluster-state", "existing"],
    ] {
        *flags.lock().unwrap() = line.into_iter().map(str::to_owned).collect();
        for node in 0..3 {
            cluster.stop(node).await;
            cluster.spawn(node);
        }
        cluster.leader().await;
        assert_eq!(ids(&cluster).await, before);
    }
    assert!(
        cluster
            .log(0)
            .contains("members differ from the data directory")
    );
}

#[tokio::test]
async fn a_member_with_an_emptied_data_directory_cannot_rejoin() {
    let mut cluster = Cluster::start("serve-emptied", 3);
    let holder = {
        cluster.leader().await;
        let holder = cluster.begin(["lock", "held"]);
        holder.printed("token").await;
        holder
    };
    let leader = cluster.leader().await;
    let emptied = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.kill(emptied);
    fs::remove_dir_all(cluster.data_dir(emptied)).unwrap();
    cluster.spawn(emptied);
    let reported = |cluster: &Cluster| {
        let log = cluster.log(emptied);
        let last = log.lines().last().unwrap_or_default().to_owned();
        assert!(last.starts_with("conclave: member "), "{last}");
        assert!(last.contains("another data directory"), "{last}");
    };
    assert_eq!(cluster.ended(emptied).await, 1);
    reported(&cluster);
    // It would form a majority with the remaining member, so it must not vote.
    cluster.kill(leader);
    cluster.spawn(emptied);
    assert_eq!(cluster.ended(emptied).await, 1);
    reported(&cluster);
    cluster.spawn(leader);
    cluster.leader_of(&[leader, other]).await;
    holder.signal(Signal::TERM);
    assert_eq!(
        holder.ended().await.code,
        0,
        "it held the lock all the time"
    );
}

#[tokio::test]
async fn members_with_different_initial_clusters_do_not_form_a_cluster() {
    let directory = Directory::new("serve-disagree");
    let ports = free_ports(6);
    let list = |token: usize| {
        let members = (0..3).map(|n| format!("n{n}={}", url(ports[2 * n + 1])));
        // The third member is configured with a fourth.
        let extra = (token == 2).then(|| "n3=http://127.0.0.1:1".to_owned());
        members.chain(extra).collect::<Vec<_>>().join(",")
    };
    let servers: Vec<Process> = (0..3)
        .map(|n| {
            let mut command = conclave();
            command
                .args([
                    "serve",
                    "--name",
                    &format!("n{n}"),
                    "--initial-cluster",
                    &list(n),
                ])
                .args(["--listen-client-urls", &url(ports[2 * n])])
                .args(["--listen-peer-urls", &url(ports[2 * n + 1])])
                .current_dir(directory.path());
            Process::start(directory.path(), &mut command)
        })
        .collect();
    // Servers that start together reject each other. A later one does not even bootstrap, and the
    // earlier ones wait for it.
    let names_cause = |server: &Process| {
        let log = server.stderr();
        log.contains("--initial-cluster or --initial-cluster-token differ")
            || log.contains("give them the same --initial-cluster")
    };
    eventually("a refusal in a log", async || {
        servers.iter().position(names_cause)
    })
    .await;
    for server in &servers {
        eventually("a reason to wait in the log", async || {
            let waits = server
                .stderr()
                .contains("the first start waits for members");
            (waits || names_cause(server)).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn every_line_of_a_json_log_is_json() {
    let directory = Directory::new("json-log");
    let mut command = conclave();
    // The server warns of three settings, and then fails at its address.
    command
        .args(["serve", "--max-wals", "3", "--data-dir", "data"])
        .args(["--listen-client-urls=x", "--listen-client-urls=y"])
        .env("CONCLAVE_VERSION", "1")
        .env("ETCD_LOG_FORMAT", "json")
        .current_dir(directory.path());
    let ended = Process::start(directory.path(), &mut command).ended().await;
    let parse = |line| serde_json::from_str::<Value>(line).expect(line);
    let lines = Vec::from_iter(ended.stderr.lines().map(parse));
    let levels = Vec::from_iter(lines.iter().map(|it| &it["level"]));
    assert_eq!(levels, ["WARN", "WARN", "WARN", "ERROR"], "{ended:?}");
    let unknown = "ignoring unknown settings: CONCLAVE_VERSION";
    assert_eq!(lines[1]["fields"]["message"], unknown);
}
