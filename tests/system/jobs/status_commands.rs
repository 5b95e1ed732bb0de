//! Tests the commands that save a job's progress, and those that show what became of a job.

use std::fs;

use conclave_harness::Cluster;
use rustix::process::Signal;
use serde_json::Value;

use crate::support::queues::{ok, queue, stats};

const CONCLAVE: &str = env!("CARGO_BIN_EXE_conclave");

async fn json(cluster: &Cluster, line: &str) -> Value {
    queue(cluster, &format!("{line} -o json")).await.json()
}

/// Claims a job of `q`, and returns its number and token as arguments.
async fn take(cluster: &Cluster) -> String {
    let taken = json(cluster, "take q --wait 30s").await;
    format!("{} {}", taken["number"], taken["token"])
}

/// The value on a line of `queue show` or `queue stats`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut values = text.lines().filter_map(|line| line.strip_prefix(name));
    values.next().map(str::trim)
}

#[tokio::test]
async fn progress_is_saved_shown_handed_on_and_cleared() {
    let cluster = Cluster::ready("command-progress", 1).await;
    ok(&cluster, "put q x").await;
    let claim = take(&cluster).await;
    let value = r#"{"done":18446744073709551615}"#;
    for value in ["-1", value] {
        assert_eq!(ok(&cluster, &format!("progress {claim} {value}")).await, "");
    }
    let invalid = queue(&cluster, &format!("progress {claim} half")).await;
    assert_eq!(invalid.code, 64, "{invalid:?}");
    assert!(invalid.error_message().contains("JSON"));
    assert_eq!(
        field(&ok(&cluster, "show 1").await, "progress"),
        Some(value)
    );

    ok(&cluster, &format!("snooze {claim} 1h")).await;
    let stale = queue(&cluster, &format!("progress {claim} 2")).await;
    assert_eq!(stale.code, 75, "{stale:?}");
    let shown = json(&cluster, "show 1").await;
    assert_eq!(shown["progress"], value);
    assert_eq!(shown["snoozes"], 1);
    assert_eq!(stats(&cluster, "q").await["totals"]["snoozed"], 1);
    assert!(ok(&cluster, "stats q").await.contains("1 snoozed"));

    ok(&cluster, "reschedule 1").await;
    assert_eq!(
        field(&ok(&cluster, "take q").await, "progress"),
        Some(value)
    );
    ok(&cluster, "reschedule 1 --force").await;
    assert_eq!(
        json(&cluster, "take q").await["progress"],
        shown["progress"]
    );
    ok(&cluster, "reschedule 1 --force --clear-progress").await;
    assert_eq!(json(&cluster, "show 1").await["progress"], Value::Null);
    assert_eq!(field(&ok(&cluster, "show 1").await, "progress"), None);
}

#[tokio::test]
async fn a_command_knows_its_job_and_resumes_after_a_snooze_a_kill_and_a_failure() {
    let cluster = Cluster::ready("command-resume", 1).await;
    ok(
        &cluster,
        "create q --backoff 1ms --attempts 3 --keep-result 1h",
    )
    .await;
    ok(&cluster, "put q x --unique k").await;
    let script = r#"
        echo "$CONCLAVE_JOB_KEY [$CONCLAVE_JOB_PROGRESS] $CONCLAVE_JOB_SNOOZES" \
            "$CONCLAVE_JOB_LAST_ATTEMPT" >> "$1"
        step=$((${CONCLAVE_JOB_PROGRESS:-0} + 1))
        "$0" queue progress "$CONCLAVE_JOB" "$CONCLAVE_JOB_TOKEN" $step
        case $step in
            1) exit 75 ;;
            2) echo hanging >&2; exec sleep 600 ;;
            3) exit 1 ;;
        esac
        printf %s "$CONCLAVE_JOB_ENQUEUED""#;
    let log = cluster.directory().join("runs");
    let work = |ttl| {
        let flags = "queue work q --snooze 1ms --ttl".split(' ');
        let command = [
            ttl,
            "--",
            "sh",
            "-c",
            script,
            CONCLAVE,
            log.to_str().unwrap(),
        ];
        cluster.begin(flags.chain(command))
    };
    let killed = work("4s");
    conclave_harness::reported(&killed, "hanging").await;
    let running = json(&cluster, "show 1").await;
    assert_ne!(running["worker"].as_str().unwrap(), "");
    killed.signal(Signal::KILL);

    let _second = work("1m");
    let enqueued: jiff::Timestamp = ok(&cluster, "wait 1").await.parse().unwrap();
    assert_eq!(running["enqueued_ms"], enqueued.as_millisecond());
    let runs = fs::read_to_string(&log).unwrap();
    assert_eq!(runs, "k [] 0 0\nk [1] 1 0\nk [2] 1 0\nk [3] 1 1\n");
}

#[tokio::test]
async fn finished_jobs_are_found_and_shown_with_the_start_of_their_bodies() {
    let cluster = Cluster::ready("command-finished", 1).await;
    let none = queue(&cluster, "find q --finished").await;
    assert_eq!(none.code, 0, "{none:?}");
    assert!(none.stderr.contains("--keep-result"), "{none:?}");
    ok(&cluster, "create q --keep-result 1h").await;
    let long = format!("x{}x", "é".repeat(149));
    ok(&cluster, &format!("put q {long} --group acme --unique k")).await;
    ok(&cluster, &format!("ack {}", take(&cluster).await)).await;
    ok(&cluster, "put q short --group other").await;
    ok(&cluster, "cancel 2").await;
    ok(&cluster, "put q waiting --group acme").await;

    for (conditions, expected) in [
        ("--finished", &[2, 1][..]),
        ("--finished -n 1", &[2]),
        ("--finished --group acme", &[1]),
        ("--finished --unique k", &[1]),
        ("--finished --body-contains SHORT", &[2]),
        ("--group acme", &[3]),
    ] {
        let found = json(&cluster, &format!("find q {conditions}")).await;
        let jobs = found["jobs"].as_array().unwrap().iter();
        let numbers = Vec::from_iter(jobs.map(|job| job["number"].as_u64().unwrap()));
        assert_eq!(numbers, expected, "{conditions}");
    }
    for other in [
        "--cancel",
        "--redrive",
        "--dead",
        "--error-contains x",
        "--batch x",
        "--header a=b",
    ] {
        let rejected = queue(&cluster, &format!("find q --finished {other}")).await;
        assert_eq!(rejected.code, 64, "{other}: {rejected:?}");
    }
    let table = ok(&cluster, "find q --finished --group acme").await;
    let row = table.lines().nth(1).unwrap();
    assert!(
        row.contains(" acme ") && row.ends_with("é... (300 bytes)"),
        "{table}"
    );

    let shown = ok(&cluster, "show 1").await;
    let start = format!("{}... (300 bytes)", &long[..99]);
    assert_eq!(field(&shown, "body"), Some(&start[..]));
    let done = json(&cluster, "show 1").await;
    assert_eq!(done["body"], long[..99]);
    assert_eq!(done["body_bytes"], 300);
    for time in ["enqueued", "started", "finished"] {
        assert!(field(&shown, time).is_some(), "{shown}");
        assert!(done[format!("{time}_ms")].is_u64(), "{done}");
    }
    assert_eq!(json(&cluster, "show 2").await["started_ms"], Value::Null);
    assert_eq!(stats(&cluster, "q").await["kept"], 2);
    let counts = ok(&cluster, "stats q").await;
    assert_eq!(field(&counts, "finished and kept"), Some("2"));
}
