//! Tests `conclave dev`, which runs a cluster for the lifetime of a command.

use std::{collections::BTreeSet, env, fs, net::TcpListener, path::Path};

use conclave_harness::{Directory, Ended, Process, conclave};
use conclave_testkit::{TIMEOUT, eventually, free_ports, is_free, running};
use rustix::process::Signal;

use crate::support::disks::on_small_disk;

/// From here on, any outgoing connection can take a port.
const FIRST_EPHEMERAL: u16 = 32_768;

/// Returns a value for `--port`. It and the next port are given to no other test, and it is so high
/// that `dev` searches for all further ports itself, above those that other tests get.
fn port() -> u16 {
    loop {
        let ports = free_ports(2);
        if ports[1] == ports[0] + 1 && ports[0] + 20_000 >= FIRST_EPHEMERAL {
            return ports[0];
        }
    }
}

/// The ports in a list of addresses.
fn ports_in(text: &str) -> Vec<u16> {
    let addresses = text.split("127.0.0.1:").skip(1);
    let port = |it: &str| {
        it.split(|it: char| !it.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    };
    addresses.filter_map(port).collect()
}

/// Starts `conclave dev` with its own temporary directory.
fn dev(directory: &Directory, arguments: &[&str]) -> Process {
    let temporary = directory.path().join("temporary");
    fs::create_dir_all(&temporary).unwrap();
    let mut command = conclave();
    command.arg("dev").args(arguments).env("TMPDIR", &temporary);
    // `dev` itself must put the binary on the `PATH`.
    command.env("PATH", env::var_os("PATH").unwrap());
    Process::start(directory.path(), &mut command)
}

/// Finds the server processes by the data directory in their command line.
fn servers(directory: &Directory) -> Vec<u32> {
    running(directory.path().to_str().unwrap())
}

fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).unwrap().next().is_none()
}

#[tokio::test]
async fn dev_ends_with_its_command_and_leaves_no_servers_or_files() {
    let directory = Directory::new("dev");
    let port = port();
    let script = "echo \"$CONCLAVE_ENDPOINTS\"; \
                  conclave lock x -- sh -c 'echo \"token $CONCLAVE_LOCK_TOKEN\"'; exit 7";
    let text = port.to_string();
    let line = ["--port", &text, "--", "sh", "-c", script];
    let ended = dev(&directory, &line).ended().await;
    assert_eq!(ended.code, 7, "{ended:?}");
    let lines: Vec<&str> = ended.stdout.lines().collect();
    assert_eq!(lines[0], format!("ready endpoints={}", lines[1]));
    let ports = ports_in(lines[1]);
    assert_eq!((ports.len(), ports[0]), (3, port), "{ended:?}");
    assert!(lines[2].starts_with("token "), "{ended:?}");
    assert!(servers(&directory).is_empty());
    assert!(is_empty(&directory.path().join("temporary")));
    assert!(is_free(port));
}

#[tokio::test]
async fn two_clusters_run_side_by_side_on_ports_that_no_outgoing_connection_can_take() {
    let (mut ports, mut clusters) = (BTreeSet::new(), Vec::new());
    for _ in 0..2 {
        let directory = Directory::new("dev-side-by-side");
        let list = directory.path().join("members");
        let script = format!(
            "conclave member list >'{}' && echo listed && exec sleep 600",
            list.display()
        );
        let line = ["--port", &port().to_string(), "--", "sh", "-c", &script];
        let process = dev(&directory, &line);
        process.printed("listed").await;
        ports.extend(ports_in(&fs::read_to_string(list).unwrap()));
        clusters.push((process, directory));
    }
    assert_eq!(ports.len(), 12, "{ports:?}");
    assert!(ports.iter().all(|it| *it < FIRST_EPHEMERAL), "{ports:?}");
    for (process, _directory) in clusters {
        process.signal(Signal::TERM);
        assert_eq!(process.ended().await.code, 143);
    }
}

/// Simulates `. /etc/default/etcd` on a machine that runs a member of another cluster.
#[tokio::test]
async fn dev_ignores_environment_settings_of_another_server() {
    let directory = Directory::new("dev-environment");
    let port = port().to_string();
    let metrics = format!("http://127.0.0.1:{}", free_ports(1)[0]);
    let mut command = conclave();
    command
        .args(["dev", "--port", &port, "--", "true"])
        .env("TMPDIR", directory.path())
        .env("ETCD_INITIAL_CLUSTER_STATE", "existing")
        .env("ETCD_LISTEN_METRICS_URLS", metrics);
    let ended = Process::start(directory.path(), &mut command).ended().await;
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[tokio::test]
async fn a_signal_ends_dev_with_its_command_and_servers() {
    let directory = Directory::new("dev-signals");
    let port = port().to_string();
    let process = dev(&directory, &["--nodes", "1", "--port", &port]);
    process.printed("Ctrl-C").await;
    process.signal(Signal::INT);
    assert_eq!(process.ended().await.code, 0);

    let line = ["--nodes", "1", "--port", &port, "--", "sleep", "60"];
    let process = dev(&directory, &line);
    process.printed("ready").await;
    process.signal(Signal::TERM);
    assert_eq!(process.ended().await.code, 143);
    assert!(servers(&directory).is_empty());
    assert!(is_empty(&directory.path().join("temporary")));

    let line = ["--nodes", "1", "--port", &port, "--", "./no-such-command"];
    let ended = dev(&directory, &line).ended().await;
    assert_eq!(ended.code, 127, "{ended:?}");
    assert!(ended.error_message().contains("no-such-command"));
}

#[tokio::test]
async fn no_server_survives_when_dev_is_killed() {
    let directory = Directory::new("dev-killed");
    let process = dev(&directory, &["--port", &port().to_string()]);
    process.printed("ready").await;
    assert_eq!(servers(&directory).len(), 3);
    process.signal(Signal::KILL);
    assert_eq!(process.ended().await.code, 137);
    eventually("the end of the servers", || async {
        servers(&directory).is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
async fn dev_names_a_port_in_use() {
    let directory = Directory::new("dev-port");
    let port = port();
    let _taken = TcpListener::bind(("127.0.0.1", port + 1)).unwrap();
    let ended = dev(&directory, &["--port", &port.to_string()])
        .ended()
        .await;
    assert_eq!(ended.code, 1);
    let taken = (port + 1).to_string();
    assert!(ended.error_message().contains(&taken), "{ended:?}");
    assert_eq!(ended.stdout, "");
    assert!(is_empty(&directory.path().join("temporary")));
}

#[tokio::test]
async fn dev_keeps_its_data_if_a_data_directory_is_given() {
    let directory = Directory::new("dev-data");
    let data = directory.path().join("data");
    let port = port().to_string();
    let script = "conclave lock x -- sh -c 'echo \"token $CONCLAVE_LOCK_TOKEN\"'";
    let kept = data.to_str().unwrap();
    let line = ["--nodes", "1", "--port", &port, "--data-dir", kept];
    let line = [&line[..], &["--", "sh", "-c", script]].concat();
    let token = |ended: Ended| -> u64 {
        assert_eq!(ended.code, 0, "{ended:?}");
        let (_, token) = ended.stdout.split_once("token ").unwrap();
        token.trim().parse().unwrap()
    };
    let first = token(dev(&directory, &line).ended().await);
    let second = token(dev(&directory, &line).ended().await);
    assert!(second > first, "{second} after {first}");
    assert!(!is_empty(&data));
}

#[tokio::test]
async fn members_with_data_find_each_other_although_the_port_has_changed() {
    let directory = Directory::new("dev-moved");
    let data = directory.path().join("data").display().to_string();
    let run = async |port: u16, command: &[&str]| {
        let line = ["--port", &port.to_string(), "--data-dir", &data, "--"];
        dev(&directory, &[&line, command].concat()).ended().await
    };
    let (first, second) = (port(), port());
    let ended = run(first, &["conclave", "kv", "put", "a", "kept"]).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let ended = run(second, &["conclave", "kv", "get", "a"]).await;
    assert!(ended.stdout.contains("kept"), "{ended:?}");

    let _taken = TcpListener::bind(("127.0.0.1", first + 1)).unwrap();
    let ended = run(second, &["true"]).await;
    assert_eq!(ended.code, 1, "{ended:?}");
    assert!(ended.error_message().contains("--data-dir"), "{ended:?}");
}

#[tokio::test]
async fn dev_reports_at_once_that_a_server_cannot_start() {
    let directory = Directory::new("dev-ends");
    let data = directory.path().join("data");
    fs::create_dir_all(&data).unwrap();
    // The other servers would wait for this one.
    fs::write(data.join("node2"), "no directory").unwrap();
    let (port, data) = (port().to_string(), data.display().to_string());
    let ended = dev(&directory, &["--port", &port, "--data-dir", &data]);
    let ended = ended.ended().await;
    assert_eq!(ended.code, 1, "{ended:?}");
    assert!(ended.stderr.contains("server node2 exited"), "{ended:?}");
    assert!(servers(&directory).is_empty());
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn dev_takes_jobs_in_a_small_tmp() {
    for size in ["64m", "128m"] {
        let directory = Directory::new("dev-small");
        let temporary = directory.path().join("temporary");
        let wrapper = on_small_disk();
        // Together, the three logs get more than the smaller disk holds.
        let script = "for _ in $(seq 25); do head -c 900000 /dev/zero | conclave queue put q --file /dev/stdin; conclave queue purge q; done";
        let mut command = std::process::Command::new(wrapper);
        command.args([
            "dev",
            "--port",
            &port().to_string(),
            "--",
            "sh",
            "-ec",
            script,
        ]);
        command.envs([("TMPDIR", &temporary), ("DISK_PATH", &temporary)]);
        command.envs([
            ("DISK_BYTES", size),
            ("DISK_PROGRAM", env!("CARGO_BIN_EXE_conclave")),
        ]);
        let ended = Process::start(directory.path(), &mut command)
            .ended_within(4 * TIMEOUT)
            .await;
        assert_eq!(ended.code, 0, "{size}: {ended:?}");
    }
}
