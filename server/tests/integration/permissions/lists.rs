//! Tests that lists show only what the caller may read.

use conclave_core::limits::LIST_NAMES_MAX;
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};

use super::{
    Caller,
    cluster::{Teams, bytes},
};

/// Creates an election, a counter, a queue and a schedule with this name. Returns their session.
async fn create(caller: &Caller, name: &str) -> Value {
    let id = caller.ok("Session/Open", json!({"ttl_ms": 600_000})).await["session_id"].take();
    for call in ["Election/Campaign", "Counter/Add"] {
        caller
            .ok(call, json!({"name": name, "session_id": id}))
            .await;
    }
    let job = json!({"queue": name});
    caller.ok("Queue/Put", json!({"jobs": [job]})).await;
    caller
        .ok(
            "Queue/Schedule",
            json!({"name": name, "every_ms": 9_000_000, "job": job}),
        )
        .await;
    id
}

/// Pages through a list as clients do, and returns what `key` points to in each entry.
async fn listed(caller: &Caller, call: &str, entries: &str, key: &str) -> Vec<Value> {
    let (mut request, mut all) = (json!({"limit": 2}), Vec::new());
    for _ in 0..10 {
        let page = caller.ok(call, request.clone()).await;
        let entries = page[entries].as_array().unwrap();
        assert!(entries.len() <= 2);
        all.extend(
            entries
                .iter()
                .map(|entry| entry.pointer(key).unwrap().clone()),
        );
        if page["more"] == false {
            return all;
        }
        request["after"] = entries.last().unwrap().pointer(key).unwrap().clone();
    }
    panic!("{call} does not end");
}

#[tokio::test]
async fn lists_page_past_more_hidden_entries_than_one_read_examines() {
    let teams = Teams::start().await;
    let [root, a, b] = teams.enable().await;
    let hidden = async |at| drop(create(&a, &format!("a{at}")).await);
    stream::iter(0..LIST_NAMES_MAX + 10)
        .for_each_concurrent(64, hidden)
        .await;
    create(&root, "c").await;
    let (names, mut sessions) = (["b1", "b2", "b3"], vec![json!(b.session)]);
    for name in names {
        sessions.push(create(&b, name).await);
    }
    for (call, entries, key) in [
        ("Lock/List", "locks", "/name"),
        ("Election/List", "elections", "/name"),
        ("Counter/List", "counters", "/name"),
        ("Queue/List", "queues", "/name"),
        ("Queue/ListSchedules", "schedules", "/schedule/name"),
    ] {
        assert_eq!(listed(&b, call, entries, key).await, names, "{call}");
    }
    sessions.sort_by_key(Value::as_i64);
    assert_eq!(
        listed(&b, "Session/List", "sessions", "/session_id").await,
        sessions
    );
}

#[tokio::test]
async fn the_list_of_leases_omits_those_of_other_teams() {
    let teams = Teams::start().await;
    let [root, a, b] = teams.enable().await;
    let lease = b.lease().await;
    b.ok("KV/Put", json!({"key": bytes("b"), "lease": lease}))
        .await;
    for (caller, sees) in [(&a, false), (&b, true), (&root, true)] {
        let list = caller.ok("Lease/LeaseLeases", json!({})).await;
        for entry in [json!({"ID": lease}), json!({"ID": b.session})] {
            assert_eq!(list["leases"].as_array().unwrap().contains(&entry), sees);
        }
    }
}
