//! Starts the current server on data written by released binaries. The fixtures are in
//! `tests/released`, whose README explains how to create them.

mod issuer_keys;
mod killed;

use std::{fs, net::TcpListener, path::Path, time::Duration};

use conclave_harness::{Directory, Ended, Process, conclave};
use conclave_testkit::{ServerFlags, eventually, free_ports, within};
use serde_json::Value;

use crate::support::fixtures::{fixtures, unpacked};

/// A server running on a fixture's data.
struct Server {
    endpoint: String,
    // Must be dropped before the directory.
    _process: Process,
    directory: Directory,
}

impl Server {
    async fn start(directory: Directory) -> Self {
        let ports = free_ports(2);
        let endpoint = format!("127.0.0.1:{}", ports[0]);
        let flags = ServerFlags {
            name: "released".to_owned(),
            data_dir: directory.path().join("data"),
            listen_client_urls: format!("http://{endpoint}"),
            listen_peer_urls: format!("http://127.0.0.1:{}", ports[1]),
            advertise_client_urls: None,
            initial_advertise_peer_urls: None,
            // Must match the fixture, because the member's identity derives from it.
            initial_cluster: Some("released=http://localhost:2380".to_owned()),
        };
        let mut command = conclave();
        flags.add_to(command.arg("serve"));
        let process = Process::start(directory.path(), &mut command);
        let server = Self {
            endpoint,
            _process: process,
            directory,
        };
        eventually("a server that serves", || async {
            let ended = server.run(&["kv", "get", "ready"]).await;
            (ended.code == 0).then_some(())
        })
        .await;
        server
    }

    async fn run(&self, arguments: &[&str]) -> Ended {
        let mut command = conclave();
        command
            .args(arguments)
            .args(["--endpoints", &self.endpoint]);
        Process::start(self.directory.path(), &mut command)
            .ended()
            .await
    }

    async fn json(&self, arguments: &[&str]) -> Value {
        let arguments = [arguments, &["-o", "json"]].concat();
        self.run(&arguments).await.json()
    }

    /// Reruns the queries recorded with the release and compares the responses.
    async fn has_contents_of(&self, recorded: &Path) {
        let contents = fs::read_to_string(recorded).unwrap();
        assert!(!contents.is_empty());
        for line in contents.lines() {
            let recorded: Value = serde_json::from_str(line).unwrap();
            let arguments = recorded["arguments"].as_array().unwrap();
            let arguments: Vec<_> = arguments.iter().map(|it| it.as_str().unwrap()).collect();
            let mut now = self.json(&arguments).await;
            // The leader may have added run times to each schedule, using one revision each.
            if let Some(then) = recorded["printed"]["revision"].as_u64()
                && (then..=then + SCHEDULES).contains(&now["revision"].as_u64().unwrap())
            {
                now["revision"] = then.into();
            }
            assert_contains(&now, &recorded["printed"], &arguments.join(" "));
        }
    }

    /// Checks a lock handoff. The fixture's first fill has a lock with a holder and a waiter.
    async fn passes_on_its_locks(&self) {
        let before = self.json(&["locks", "first/lock"]).await;
        let next = &before["locks"][0]["waiters"][0];
        let ended = self
            .run(&[
                "unlock",
                "first/lock",
                "--force",
                "--skip-delay",
                "--reason",
                "test",
            ])
            .await;
        assert_eq!(ended.code, 0, "{ended:?}");
        let after = self.json(&["locks", "first/lock"]).await;
        let holder = &after["locks"][0]["holder"];
        assert!(holder["token"].is_u64());
        for field in ["session_id", "token"] {
            assert_eq!(holder[field], next[field], "{after}");
        }
    }
}

/// Listens on an address that is part of a fixture. Each belongs to one test, so this waits only
/// while another run of that test uses it.
async fn reserve(address: &str) -> TcpListener {
    let bind = async || TcpListener::bind(address).ok();
    within(Duration::from_secs(300), address, bind).await
}

/// The maximum number of schedules in a fixture.
const SCHEDULES: u64 = 2;

/// Fields that depend on elapsed time.
const TIMES: [&str; 10] = [
    "since_ms",
    "age_ms",
    "next_age_ms",
    "oldest_ready_ms",
    "left_ms",
    "within_ms",
    "benched_ms",
    "at_least_left_ms",
    "delay_left_ms",
    "expires_in_ms",
];

/// Asserts that `now` contains everything in `recorded`. It may have additional fields.
fn assert_contains(now: &Value, recorded: &Value, path: &str) {
    match recorded {
        Value::Object(fields) => {
            for (name, recorded) in fields {
                // Halting is the default since apply version 11, for jobs that are enqueued from then on.
                let was_default = name == "halt_on_dead" && recorded == false;
                if !TIMES.contains(&name.as_str()) && !was_default {
                    assert_contains(&now[name], recorded, &format!("{path}.{name}"));
                }
            }
        }
        Value::Array(items) => {
            let (now, recorded) = (sorted(now.as_array().unwrap()), sorted(items));
            assert_eq!(now.len(), recorded.len(), "{path}: {now:?}");
            for (at, (now, recorded)) in now.iter().zip(recorded).enumerate() {
                assert_contains(now, recorded, &format!("{path}[{at}]"));
            }
        }
        _ => assert_eq!(now, recorded, "{path}"),
    }
}

/// Sorts sessions, whose order is unspecified. Other lists keep their order.
fn sorted(items: &[Value]) -> Vec<&Value> {
    let mut items: Vec<_> = items.iter().collect();
    if items.iter().all(|item| item["opened_revision"].is_u64()) {
        items.sort_by_key(|item| item["session_id"].as_str().unwrap());
    }
    items
}

/// Returns the checkpoint and entries that a start would load, according to `check-data`.
async fn start_of(directory: &Directory) -> Value {
    let mut command = conclave();
    command
        .args(["check-data", "-o", "json"])
        .arg(directory.path().join("data"));
    let ended = Process::start(directory.path(), &mut command).ended().await;
    let report = ended.json();
    assert_eq!(report["whole"], true, "{report}");
    report["start"].clone()
}

#[tokio::test]
async fn data_directories_of_earlier_releases_can_be_opened() {
    for fixture in fixtures() {
        let directory = unpacked(&fixture);
        let start = start_of(&directory).await;
        // An unreadable checkpoint would otherwise go unnoticed, since the log has the same data.
        assert!(start["checkpoint"].as_u64() > Some(0), "{start}");
        assert!(start["entries"].as_u64() > Some(0), "{start}");
        let server = Server::start(directory).await;
        server.has_contents_of(&fixture.join("contents.json")).await;
        server.passes_on_its_locks().await;
    }
}

/// The fixture's log is complete, so the server can start without checkpoints.
#[tokio::test]
async fn logs_of_earlier_releases_can_be_replayed_without_checkpoints() {
    for fixture in fixtures() {
        let directory = unpacked(&fixture);
        let checkpoints = fs::read_dir(directory.path().join("data/checkpoints")).unwrap();
        let checkpoints: Vec<_> = checkpoints.map(|entry| entry.unwrap().path()).collect();
        assert!(!checkpoints.is_empty());
        for checkpoint in checkpoints {
            fs::remove_dir_all(checkpoint).unwrap();
        }
        let start = start_of(&directory).await;
        assert_eq!(start["checkpoint"].as_u64().unwrap_or(0), 0, "{start}");
        let server = Server::start(directory).await;
        server.has_contents_of(&fixture.join("contents.json")).await;
        server.passes_on_its_locks().await;
    }
}

#[tokio::test]
async fn snapshots_of_earlier_releases_can_be_restored() {
    for fixture in fixtures() {
        let directory = unpacked(&fixture);
        fs::remove_dir_all(directory.path().join("data")).unwrap();
        let line = "snapshot restore snapshot --name released --data-dir data -o json";
        let revision = directory.run(line).await.json()["revision"].to_string();
        let restored = Server::start(directory).await;
        let original = Server::start(unpacked(&fixture)).await;
        let all = ["kv", "get", "--prefix", "", "--rev", &revision];
        let mut expected = original.json(&all).await["kvs"].take();
        let mut found = restored.json(&all[..4]).await["kvs"].take();
        // The sessions of locks, elections and slots have ended.
        for keys in [&mut expected, &mut found] {
            keys.as_array_mut().unwrap().retain(|it| {
                let key = it["key"].as_str().unwrap();
                !["/lock/", "/election/", "/slots/"]
                    .iter()
                    .any(|name| key.contains(name))
            });
        }
        assert!(expected[3].is_object(), "{expected}");
        assert_eq!(found, expected);
        let lease = restored.json(&["lease", "ttl", "1a"]).await;
        assert_eq!(lease["ttl_ms"], 1_000_000_000);
    }
}

#[tokio::test]
async fn restores_of_earlier_releases_are_replayed_with_their_own_revisions_and_numbers() {
    for name in ["restored", "moved"] {
        let recorded = format!("{name}.json");
        let mut fixtures = fixtures();
        fixtures.retain(|it| it.join(&recorded).exists());
        assert!(!fixtures.is_empty());
        for fixture in fixtures {
            let directory = unpacked(&fixture);
            let data = directory.path().join("data");
            fs::remove_dir_all(&data).unwrap();
            fs::rename(directory.path().join(name), data).unwrap();
            let server = Server::start(directory).await;
            server.has_contents_of(&fixture.join(&recorded)).await;
        }
    }
}
