//! Starts the current server on the data of three members that were killed under load.
//!
//! Their logs have different ends. The follower `behind` lacks acknowledged writes, the follower
//! `current` has them all, and the leader also has entries that were never committed.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use conclave_client::{Client, JobStatus, KeyRange, KeyValue, Put};
use conclave_harness::{Directory, conclave, releases::LAST_APPLY_VERSION};
use conclave_testkit::{
    Child, ELECTION_TIMEOUT_MS, ServerFlags, eventually, in_repository, io_threads,
};
use serde::Deserialize;
use serde_json::Value;

use super::reserve;
use crate::support::fixtures::fixtures;

const PEER_PORT: &str = ":9380";
const CLIENT_PORT: &str = ":9379";
/// A test listens on this port of the first member's address while it uses the members' addresses.
const RESERVATION_PORT: &str = ":9381";

/// The first line of `killed.json`.
#[derive(Deserialize)]
struct Members {
    initial_cluster: String,
    leader: String,
    current: String,
    behind: String,
    /// Keys that are only in the leader's log.
    uncommitted: Vec<String>,
}

impl Members {
    fn address(&self, name: &str, port: &str) -> String {
        let mut members = self.initial_cluster.split(',');
        let prefix = format!("{name}=http://");
        let peer = members.find_map(|it| it.strip_prefix(&prefix)).unwrap();
        peer.replace(PEER_PORT, port)
    }
}

/// One of its other lines: a write that was acknowledged.
#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum Write {
    Key {
        key: String,
        value: String,
        revision: i64,
    },
    Lock {
        name: String,
        token: u64,
    },
    Counter {
        name: String,
        value: u64,
    },
    Job {
        queue: String,
        number: u64,
        body: String,
    },
    Claim {
        number: u64,
        token: u64,
    },
    Done {
        number: u64,
    },
}

struct Fixture {
    archive: PathBuf,
    members: Members,
    writes: Vec<Write>,
}

impl Fixture {
    fn read(directory: &Path) -> Self {
        let text = fs::read_to_string(directory.join("killed.json")).unwrap();
        let (members, writes) = text.split_once('\n').unwrap();
        let writes = writes.lines().map(|it| serde_json::from_str(it).unwrap());
        Self {
            archive: directory.join("killed.tar.gz"),
            members: serde_json::from_str(members).unwrap(),
            writes: writes.collect(),
        }
    }

    /// The highest of the numbers that `of` finds in the writes, or 0.
    fn highest(&self, of: impl Fn(&Write) -> Option<u64>) -> u64 {
        self.writes.iter().filter_map(of).max().unwrap_or(0)
    }
}

/// Servers on a copy of a fixture's data.
struct Survivors<'a> {
    // Must be dropped before the directory.
    servers: Vec<Child>,
    directory: Directory,
    fixture: &'a Fixture,
}

impl<'a> Survivors<'a> {
    fn unpack(fixture: &'a Fixture) -> Self {
        let directory = Directory::new("killed");
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(&fixture.archive);
        let unpacked = tar.current_dir(directory.path()).output().unwrap();
        assert!(unpacked.status.success(), "{unpacked:?}");
        Self {
            servers: Vec::new(),
            directory,
            fixture,
        }
    }

    async fn json(&self, line: &str) -> Value {
        self.directory.run(&format!("{line} -o json")).await.json()
    }

    async fn has_whole_logs_with_different_ends(&self) {
        let members = &self.fixture.members;
        let mut ends = Vec::new();
        for name in [&members.behind, &members.current, &members.leader] {
            let report = self.json(&format!("check-data {name}")).await;
            assert_eq!(report["whole"], true, "{report}");
            assert!(report["start"]["checkpoint"].as_u64() > Some(0), "{report}");
            ends.push(report["log"]["last_index"].as_u64().unwrap());
        }
        assert!(ends.is_sorted_by(|a, b| a < b), "{ends:?}");
    }

    fn endpoint(&self, name: &str) -> String {
        self.fixture.members.address(name, CLIENT_PORT)
    }

    fn spawn(&mut self, name: &str) {
        let members = &self.fixture.members;
        let [client, peer] =
            [CLIENT_PORT, PEER_PORT].map(|port| format!("http://{}", members.address(name, port)));
        let data_dir = self.directory.path().join(name);
        let log = data_dir.with_extension("log");
        let flags = ServerFlags {
            initial_cluster: Some(members.initial_cluster.clone()),
            ..ServerFlags::new(name, data_dir, &client, &peer)
        };
        let mut command = conclave();
        flags.add_to(command.arg("serve"));
        command
            .arg(format!("--election-timeout={ELECTION_TIMEOUT_MS}"))
            .env("CONCLAVE_IO_THREADS", io_threads(self.servers.len()));
        let server = Child::spawn_with_log(&mut command, &log);
        self.servers.push(server.unwrap());
    }

    /// Waits until the member serves, and returns a client of only that member.
    async fn client(&self, name: &str) -> Client {
        let client = Client::connect([self.endpoint(name)]).unwrap();
        eventually("a member that serves", || async {
            let status = client.status().await.remove(0).status.ok()?;
            (status.apply_version >= LAST_APPLY_VERSION).then_some(())?;
            client.kv().get("ready").await.ok()
        })
        .await;
        client
    }

    /// Checks every acknowledged write at this member.
    async fn has_all_writes(&self, name: &str) {
        let client = self.client(name).await;
        let (keys, queues) = (keys(&client).await, client.queues());
        let locks = client.locks().await.unwrap();
        let mut counters = BTreeMap::new();
        for write in &self.fixture.writes {
            let job = async |number: &u64| queues.job(*number).await.unwrap();
            let is_there = match write {
                Write::Key {
                    key,
                    value,
                    revision,
                } => keys
                    .get(key.as_bytes())
                    .is_some_and(|it| it.value == *value && it.mod_revision == *revision),
                Write::Lock { name, token } => locks.iter().any(|it| {
                    it.name == *name && it.holder.as_ref().is_some_and(|it| it.token == *token)
                }),
                Write::Counter { name, value } => {
                    counters.insert(name, *value);
                    true
                }
                Write::Job {
                    queue,
                    number,
                    body,
                } => {
                    let job = job(number).await.and_then(|it| it.job);
                    job.is_some_and(|it| it.queue == *queue && it.body == *body)
                }
                Write::Claim { number, token } => {
                    let day = Duration::from_hours(24);
                    let is_claimed = job(number)
                        .await
                        .is_some_and(|it| it.status() == JobStatus::Claimed);
                    is_claimed && queues.extend(*number, *token, day).await.is_ok()
                }
                Write::Done { number } => job(number).await.is_none(),
            };
            assert!(is_there, "{name} lacks {write:?}");
        }
        for (counter, last) in counters {
            let line = format!("counter get {counter} --endpoints {}", self.endpoint(name));
            let value = self.json(&line).await["value"].as_u64().unwrap();
            // One more addition may have been under way.
            assert!((last..=last + 1).contains(&value), "{value} after {last}");
        }
    }

    /// Checks that new revisions, tokens and job numbers are above all that the release gave out.
    async fn goes_on(&self, name: &str) {
        let fixture = self.fixture;
        let revision = fixture.highest(|write| match write {
            Write::Key { revision, .. } => Some(revision.unsigned_abs()),
            Write::Lock { token, .. } => Some(*token),
            _ => None,
        });
        let claim_token = fixture.highest(|write| match write {
            Write::Claim { token, .. } => Some(*token),
            _ => None,
        });
        let number = fixture.highest(|write| match write {
            Write::Job { number, .. } | Write::Done { number } => Some(*number),
            _ => None,
        });
        assert!(revision > 0);

        let client = self.client(name).await;
        let guard = client.lock("new/lock").await.unwrap();
        assert!(guard.token() > revision);
        guard.release().await.unwrap();
        client.kv().put(Put::new("new/key", "x")).await.unwrap();
        let written = keys(&client).await[&b"new/key"[..]].mod_revision;
        assert!(written.unsigned_abs() > revision);

        let endpoint = self.endpoint(name);
        let put = self
            .directory
            .run(&format!("queue put new/queue x --endpoints {endpoint}"))
            .await;
        assert_eq!(put.code, 0, "{put:?}");
        let (queues, minute) = (client.queues(), Duration::from_mins(1));
        let taken = queues.take("new/queue", 1, minute, Duration::ZERO).await;
        let job = taken.unwrap().remove(0);
        assert!(job.number > number && job.token > claim_token, "{job:?}");
        assert!(
            queues
                .set_progress(job.number, job.token, "1")
                .await
                .unwrap()
        );
        queues.ack(job.number, job.token).await.unwrap();
    }

    /// Checks that all three members have the same keys, and returns those.
    async fn agreed_keys(&self) -> Keys {
        let members = &self.fixture.members;
        let agreed = keys(&self.client(&members.leader).await).await;
        for name in [&members.current, &members.behind] {
            assert_eq!(keys(&self.client(name).await).await, agreed, "{name}");
        }
        agreed
    }
}

type Keys = BTreeMap<Vec<u8>, KeyValue>;

async fn keys(client: &Client) -> Keys {
    let found = client.kv().get(KeyRange::prefix("")).await.unwrap();
    let keys = found.kvs.into_iter();
    keys.map(|it| (it.key.to_vec(), it)).collect()
}

async fn start_all(fixture: &Fixture) {
    let members = &fixture.members;
    let names = [&members.behind, &members.current, &members.leader];
    let mut survivors = Survivors::unpack(fixture);
    survivors.has_whole_logs_with_different_ends().await;
    for name in names {
        survivors.spawn(name);
    }
    for name in names {
        survivors.has_all_writes(name).await;
    }
    survivors.goes_on(&members.behind).await;
    survivors.agreed_keys().await;
}

async fn start_two_and_then_the_third(fixture: &Fixture, pair: [&str; 2], third: &str) {
    let members = &fixture.members;
    let mut survivors = Survivors::unpack(fixture);
    for name in pair {
        survivors.spawn(name);
    }
    for name in pair {
        survivors.has_all_writes(name).await;
    }
    survivors.goes_on(pair[0]).await;

    survivors.spawn(third);
    survivors.has_all_writes(third).await;
    let keys = survivors.agreed_keys().await;
    // The longer log wins the election. Without the leader, the end of its log is overwritten.
    assert!(!members.uncommitted.is_empty());
    for key in &members.uncommitted {
        assert_eq!(
            keys.contains_key(key.as_bytes()),
            third != members.leader,
            "{key}"
        );
    }
}

async fn start_in_each_way(release: &str) {
    let fixture = Fixture::read(&in_repository("tests/released").join(release));
    let Members {
        leader,
        current,
        behind,
        ..
    } = &fixture.members;
    let _reserved = reserve(&fixture.members.address("m1", RESERVATION_PORT)).await;
    start_all(&fixture).await;
    start_two_and_then_the_third(&fixture, [behind, current], leader).await;
    start_two_and_then_the_third(&fixture, [behind, leader], current).await;
    start_two_and_then_the_third(&fixture, [current, leader], behind).await;
}

/// Defines a test for each release, so that they run side by side.
macro_rules! releases {
    ($($test:ident: $release:literal,)*) => {
        $(
            #[tokio::test]
            async fn $test() {
                start_in_each_way($release).await;
            }
        )*

        #[test]
        fn every_release_has_a_test() {
            for fixture in fixtures() {
                assert!([$($release),*].iter().any(|it| fixture.ends_with(it)), "{fixture:?}");
            }
        }
    };
}

releases! {
    members_of_0_1_0_keep_their_writes: "0.1.0",
    members_of_0_1_1_keep_their_writes: "0.1.1",
    members_of_0_1_2_keep_their_writes: "0.1.2",
    members_of_0_1_3_keep_their_writes: "0.1.3",
    members_of_0_1_4_keep_their_writes: "0.1.4",
    members_of_0_1_5_keep_their_writes: "0.1.5",
    members_of_0_1_6_keep_their_writes: "0.1.6",
    members_of_0_1_7_keep_their_writes: "0.1.7",
}
