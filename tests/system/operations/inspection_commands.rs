//! Tests the commands that inspect a cluster: `status`, `sessions` and `locks`.

use std::{collections::BTreeSet, time::Duration};

use conclave_client::{Put, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::eventually;
use serde_json::Value;

/// Checks the JSON conventions that scripts rely on: snake case, hex IDs, times in milliseconds.
fn check_conventions(value: &Value) {
    match value {
        Value::Array(values) => values.iter().for_each(check_conventions),
        Value::Object(fields) => {
            for (name, value) in fields {
                let snake = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
                assert!(name.chars().all(snake), "{name}");
                if name.ends_with("_id") {
                    let id = value.as_str().unwrap();
                    assert!(u64::from_str_radix(id, 16).is_ok(), "{name} {id}");
                }
                if name.ends_with("_ms") {
                    // A clock may be behind.
                    let fits = value.is_u64() || name == "ahead_ms" && value.is_i64();
                    assert!(fits, "{name} {value}");
                }
                if name != "metadata" {
                    check_conventions(value);
                }
            }
        }
        _ => {}
    }
}

pub(super) fn fields(value: &Value) -> BTreeSet<&str> {
    value
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect()
}

#[tokio::test]
async fn json_output_of_locks_sessions_and_status_is_complete() {
    let cluster = Cluster::start("json", 3);
    let leader = cluster.leader().await;
    let holder = cluster.begin(["lock", "deploy", "--ttl", "5s"]);
    holder.printed("token").await;
    let _waiter = cluster.begin(["lock", "deploy", "--ttl", "7s"]);
    cluster.waiters("deploy", 1).await;

    let locks = cluster.run(["locks", "-o", "json"]).await.json();
    check_conventions(&locks);
    let lock = &locks["locks"][0];
    assert_eq!(lock["name"], "deploy");
    let (held, waiting) = (&lock["holder"], &lock["waiters"][0]);
    assert_eq!((&held["place"], &waiting["place"]), (&0.into(), &1.into()));
    assert!(held["token"].as_u64() < waiting["token"].as_u64());
    for contender in [held, waiting] {
        let names = [
            "candidate",
            "entries",
            "key",
            "owner",
            "place",
            "session_id",
        ];
        let names = names
            .into_iter()
            .chain(["session_name", "since_ms", "token"]);
        assert_eq!(fields(contender), names.collect());
        let session = contender["session_id"].as_str().unwrap();
        assert_eq!(contender["key"], format!("deploy/{session}"));
    }
    let none = cluster.run(["locks", "unknown", "-o", "json"]).await.json();
    assert_eq!(none, serde_json::json!({ "locks": [] }));

    let sessions = cluster.run(["sessions", "-o", "json"]).await.json();
    check_conventions(&sessions);
    let sessions = sessions["sessions"].as_array().unwrap();
    let ids: BTreeSet<_> = sessions
        .iter()
        .map(|s| &s["session_id"])
        .map(Value::to_string)
        .collect();
    let expected = [held, waiting].map(|contender| contender["session_id"].to_string());
    assert_eq!(ids, BTreeSet::from(expected));
    let ttls: BTreeSet<_> = sessions
        .iter()
        .filter_map(|s| s["ttl_ms"].as_u64())
        .collect();
    assert_eq!(ttls, BTreeSet::from([5_000, 7_000]));

    let status = cluster.run(["status", "-o", "json"]).await.json();
    check_conventions(&status);
    let servers = status["servers"].as_array().unwrap();
    assert_eq!(servers.len(), 3);
    for (node, server) in servers.iter().enumerate() {
        assert_eq!(server["ok"], true);
        assert_eq!(server["endpoint"], cluster.endpoints()[node]);
        assert_eq!(server["member_name"], format!("n{node}"));
        let role = if node == leader { "leader" } else { "follower" };
        assert_eq!(server["role"], role);
        assert_eq!(server["leader_id"], servers[leader]["member_id"]);
        assert_eq!(server["members"].as_array().unwrap().len(), 3);
        for number in ["term", "revision", "applied_index", "sessions", "keys"] {
            assert!(server[number].is_u64(), "{number}");
        }
    }
}

#[tokio::test]
async fn the_table_of_sessions_begins_with_those_that_have_names_or_keys() {
    let cluster = Cluster::ready("session-order", 1).await;
    let client = cluster.client();
    for id in 1..=3 {
        let ttl = Duration::from_secs(600);
        client.leases().grant(ttl, id).await.unwrap();
    }
    client.kv().put(Put::new("k", "v").lease(2)).await.unwrap();
    let worker = client.session(SessionOptions::default()).await.unwrap();
    let worker = format!("{:x}", worker.id());

    let table = cluster.run(["sessions"]).await.stdout;
    let rows = table.lines().skip(1);
    let ids = Vec::from_iter(rows.filter_map(|row| row.split_whitespace().next()));
    assert_eq!(ids, [&worker, "2", "1", "3"], "{table}");

    let json = cluster.run(["sessions", "-o", "json"]).await.json();
    let sessions = json["sessions"].as_array().unwrap();
    let ids = Vec::from_iter(sessions.iter().map(|session| &session["session_id"]));
    assert_eq!(ids, ["1", "2", "3", &worker]);
}

#[tokio::test]
async fn status_shows_the_version_of_each_member_and_the_apply_version() {
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    let cluster = Cluster::start("versions", 3);
    let line = ["status", "--endpoints", &cluster.endpoints()[0]];
    let server = eventually("an apply version", || async {
        let ended = cluster.run([&line[..], &["-o", "json"]].concat()).await;
        let server = (ended.code == 0).then(|| ended.json()["servers"][0].take())?;
        let members = server["members"].as_array()?;
        let has_met_all = members.iter().all(|it| it["version"].is_string());
        (has_met_all && server["apply_version"].is_u64()).then_some(server)
    })
    .await;
    assert_eq!(server["version"], VERSION);
    for member in server["members"].as_array().unwrap() {
        assert_eq!(member["version"], VERSION);
        assert_eq!(member["apply_version_max"], server["apply_version"]);
    }
    let table = cluster.run(line).await;
    let row = Vec::from_iter(table.stdout.lines().nth(1).unwrap().split_whitespace());
    assert_eq!(row[8..], [VERSION, &server["apply_version"].to_string()]);
    assert!(!table.stderr.contains("upgrade"), "{table:?}");
}

#[tokio::test]
async fn status_shows_a_stopped_server_as_unreachable() {
    let mut cluster = Cluster::start("down", 3);
    let leader = cluster.leader().await;
    let down = (leader + 1) % 3;
    cluster.kill(down);
    let status = cluster.run(["status", "-o", "json"]).await.json();
    for (node, server) in status["servers"].as_array().unwrap().iter().enumerate() {
        assert_eq!(server["ok"], node != down);
        assert_eq!(server["error"].is_string(), node == down);
    }
    let table = cluster.run(["status"]).await;
    assert_eq!(table.code, 0);
    assert_eq!(table.stdout.matches("unreachable").count(), 1);
}

#[tokio::test]
async fn tables_do_not_print_control_characters_of_lock_names() {
    let cluster = Cluster::start("tables", 1);
    let client = cluster.client();
    let session = cluster.session(&client, Duration::from_secs(60)).await;
    let _guard = session.lock("wipe\x1b[2J\r\nlock").await.unwrap();
    let table = cluster.run(["locks"]).await;
    assert_eq!(table.code, 0);
    assert_eq!(table.stdout.lines().count(), 2, "{}", table.stdout);
    assert!(!table.stdout.contains(['\x1b', '\r']));
}
