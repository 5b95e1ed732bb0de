//! Tests the commands that limit, pause and list the groups of a queue.

use conclave_harness::Cluster;
use serde_json::{Value, json};

use crate::support::queues::{ok, queue, stats};

async fn json(cluster: &Cluster, line: &str) -> Value {
    queue(cluster, &format!("{line} -o json")).await.json()
}

/// Claims a job of `q`, and returns its number and token as arguments.
async fn take(cluster: &Cluster) -> String {
    let taken = json(cluster, "take q").await;
    format!("{} {}", taken["number"], taken["token"])
}

/// Asserts that a command succeeds with this note on stderr, or with none if it is empty.
async fn notes(cluster: &Cluster, line: &str, note: &str) {
    let ended = queue(cluster, line).await;
    let is_noted = ended.stderr.contains(note) && ended.stderr.is_empty() == note.is_empty();
    assert!(ended.code == 0 && is_noted, "{line}: {ended:?}");
}

async fn shows(cluster: &Cluster, line: &str, text: &str) {
    let shown = ok(cluster, line).await;
    let words = Vec::from_iter(shown.split_whitespace()).join(" ");
    assert!(words.contains(text), "{line}: {shown}");
}

#[tokio::test]
async fn a_group_at_its_rate_is_explained_and_gets_limits_of_its_own() {
    let cluster = Cluster::ready("command-group-rate", 1).await;
    ok(&cluster, "create q --group-rate 1/h --group-burst 1").await;
    for group in ["acme", "acme", "acme", "acme", "bolt"] {
        ok(&cluster, &format!("put q x --group {group}")).await;
    }
    ok(&cluster, &format!("ack {}", take(&cluster).await)).await;
    shows(&cluster, "show 2", "ready, its group is at its rate of 1/h").await;
    shows(&cluster, "stats q", "group rate 1/h").await;
    let info = stats(&cluster, "q").await;
    let hourly = json!({"rate_max": 1, "rate_period_ms": 3_600_000, "burst_max": 1});
    assert_eq!(info["group_rate"], hourly);
    assert_eq!(info["rate_limited_groups"], 1);
    let listed = json(&cluster, "groups q --limit 1").await;
    assert_eq!(listed["total"], 2);
    assert_eq!(listed["groups"][0]["name"], "acme");
    assert_eq!(listed["groups"][0]["effective_rate"], hourly);
    assert_eq!(listed["groups"][0]["rate"], Value::Null);
    shows(&cluster, "groups q acme", "- rate limit").await;
    let share = "1 of 2 groups, with 3 of the queue's 4 waiting jobs";
    notes(&cluster, "groups q --limit 1", share).await;

    notes(&cluster, "limit q acme --burst 5", "has no effect").await;
    notes(&cluster, "limit q acme --rate 20/s --concurrency 16", "").await;
    notes(&cluster, "limit q acme --burst 2", "").await;
    shows(&cluster, "groups q --all", "20/s, 16").await;
    let rate = &json(&cluster, "groups q acme").await["groups"][0]["rate"];
    assert_eq!(rate["burst_max"], 2);
    notes(&cluster, "work q --drain -- true", "").await;
    ok(&cluster, "limit q acme --rate 0 --concurrency 0").await;
    ok(&cluster, "create q --group-rate 0").await;
    assert_eq!(stats(&cluster, "q").await["group_rate"], Value::Null);
    assert_eq!(json(&cluster, "groups q").await["groups"], json!([]));

    for (line, code) in [
        ("limit q  --rate 1/s", 64),
        ("groups q ", 64),
        ("limit typo acme --rate 1/s", 1),
        ("pause typo --group acme", 1),
    ] {
        assert_eq!(queue(&cluster, line).await.code, code, "{line}");
    }
    notes(&cluster, "groups typo", "not found").await;
}

#[tokio::test]
async fn a_paused_group_is_explained_left_by_a_drain_and_resumed() {
    let cluster = Cluster::ready("command-group-pause", 1).await;
    ok(&cluster, "put q x --group acme").await;
    notes(&cluster, "pause q --group acme", "").await;
    notes(&cluster, "pause q --group acme --for 1s", "a longer pause").await;
    notes(&cluster, "pause q --group a\x1b[2J --for 1h", "has no jobs").await;
    shows(
        &cluster,
        "groups q --paused",
        "a\u{fffd}[2J 0 0 0 - - paused for",
    )
    .await;
    shows(&cluster, "show 1", "status its group is paused advice").await;
    shows(&cluster, "show 1", "`conclave queue resume q --group acme`").await;
    assert_eq!(json(&cluster, "show 1").await["group_info"]["paused"], true);
    shows(&cluster, "list", "groups paused").await;
    assert_eq!(stats(&cluster, "q").await["paused_groups"], 2);
    notes(&cluster, "resume q", "has 2 paused groups").await;
    let left = "`q` still has 1 job: groups paused";
    notes(&cluster, "work q --drain -- false", left).await;
    notes(&cluster, "resume q --group acme", "").await;
    notes(&cluster, "resume q --group acme", "was not paused").await;

    let snooze = async || format!("snooze {} 2h --group", take(&cluster).await);
    notes(&cluster, &snooze().await, "").await;
    shows(&cluster, "show 1", "its group is paused for ").await;
    ok(&cluster, "put q y").await;
    notes(&cluster, &snooze().await, "it has no group").await;

    // The recipe in the help of `queue pause`.
    ok(&cluster, "resume q --group acme").await;
    ok(&cluster, "put q z --group acme").await;
    let script = r#"echo "$CONCLAVE_JOB"
        conclave queue pause "$CONCLAVE_QUEUE" --group="$CONCLAVE_JOB_GROUP" --for 1h && exit 75"#;
    let work = "queue work q --drain --snooze 1ms -- sh -c".split(' ');
    let worked = cluster.run(work.chain([script])).await;
    assert_eq!((worked.code, &worked.stdout[..]), (0, "1\n"), "{worked:?}");

    let history = cluster.run(["history", "queue", "q", "-o", "json"]).await;
    let history = history.json();
    let events = history["events"].as_array().unwrap().iter();
    let of_acme = events.filter(|event| event["detail"].as_str().unwrap().starts_with("acme"));
    let actions = Vec::from_iter(of_acme.map(|event| event["action"].as_str().unwrap()));
    assert_eq!(actions.first(), Some(&"group_paused"));
    assert!(actions.contains(&"group_resumed"), "{actions:?}");
}
