//! Tests job queues on real servers, through the CLI and while servers and workers are killed.

use std::{collections::BTreeSet, future::IntoFuture as _, time::Duration};

use conclave_client::{Client, KeyRange, NewJob, PutJob, Session, SessionOptions};
use conclave_harness::{Cluster, Process};
use conclave_testkit::{TIMEOUT, eventually, in_repository};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::support::queues::{stats, until};

const TTL: Duration = Duration::from_secs(30);

#[tokio::test]
async fn queue_commands_put_take_and_finish_jobs() {
    let cluster = Cluster::ready("queue", 1).await;
    let put = [
        "queue", "put", "mail", "hello", "--unique", "k", "--header", "to=me",
    ];
    let first = cluster.run(put).await;
    assert_eq!(first.code, 0, "{first:?}");
    let again = cluster.run(put).await;
    assert_eq!((again.code, &again.stdout), (0, &first.stdout));
    assert!(
        again.error_message().contains("has the same key"),
        "{again:?}"
    );
    let take = ["queue", "take", "mail", "-o", "json"];
    let taken = cluster.run(take).await.json();
    assert_eq!(
        (&taken["body"], &taken["headers"]["to"]),
        (&"hello".into(), &"me".into())
    );
    assert!(taken["suspect"] == false && taken["last_attempt"] == false);
    let none = cluster.run(take).await;
    assert_eq!(
        (none.code, none.error_message()),
        (124, "`mail` has no jobs")
    );

    let (number, token) = (taken["number"].to_string(), taken["token"].to_string());
    let failed = [
        "queue", "nack", &number, &token, "--error", "no\nway", "--delay", "0",
    ];
    assert_eq!(cluster.run(failed).await.code, 0);
    let shown = cluster.run(["queue", "peek", "mail"]).await;
    assert!(shown.stdout.contains("no\\nway"), "{shown:?}");
    let late = cluster.run(["queue", "ack", &number, &token]).await;
    assert_eq!(late.code, 75, "{late:?}");
    let token = cluster.run(take).await.json()["token"].to_string();
    assert_eq!(cluster.run(["queue", "ack", &number, &token]).await.code, 0);
    let nobody = cluster.run(["queue", "pause", "mial"]).await;
    assert!(
        nobody.error_message().contains("`mial` not found"),
        "{nobody:?}"
    );
}

#[tokio::test]
async fn queue_work_puts_the_output_of_each_job_into_the_next_queue() {
    let cluster = Cluster::ready("queue-work", 1).await;
    for body in ["one", "two", "fail", "give up"] {
        assert_eq!(cluster.run(["queue", "put", "a", body]).await.code, 0);
    }
    let script = "read -r body; echo \"$body $CONCLAVE_JOB_ATTEMPT\"
        case $body in fail) echo why >&2; exit 3;; give*) exit 100;; esac";
    let work = [
        "queue", "work", "a", "--drain", "--then", "b", "--", "sh", "-c", script,
    ];
    let worked = cluster.run(work).await;
    assert_eq!(worked.code, 1, "two have failed: {worked:?}");
    assert!(
        worked.stderr.contains("attempt 1: exit code 3"),
        "{worked:?}"
    );
    let peek = ["queue", "peek", "b", "-o", "json"];
    let next = cluster.run(peek).await.json();
    let bodies: Vec<_> = [0, 1].map(|job| next["jobs"][job]["body"].clone()).into();
    assert_eq!(bodies, ["one 1\n", "two 1\n"]);
    let stats = stats(&cluster, "a").await;
    assert_eq!((&stats["retrying"], &stats["dead"]), (&1.into(), &1.into()));
    let dead = cluster
        .run(["queue", "dead", "a", "-o", "json"])
        .await
        .json();
    assert_eq!(dead["jobs"][0]["error"], "exit code 100");
}

#[tokio::test]
async fn a_worker_reports_a_full_next_queue_and_returns_its_job_on_a_signal() {
    let cluster = Cluster::ready("queue-full", 1).await;
    let create = ["queue", "create", "b", "--jobs-max", "1"];
    assert_eq!(cluster.run(create).await.code, 0);
    for queue in ["a", "b"] {
        assert_eq!(cluster.run(["queue", "put", queue, "x"]).await.code, 0);
    }
    let worker = cluster.begin(["queue", "work", "a", "--then", "b", "--", "cat"]);
    eventually("a worker that waits for room", || async {
        worker.stderr().contains("`b` is full").then_some(())
    })
    .await;
    worker.signal(Signal::TERM);
    let ended = worker.ended().await;
    assert_eq!(ended.code, 0);
    assert!(ended.stderr.contains("was released"), "{}", ended.stderr);
    assert_eq!(stats(&cluster, "a").await["ready"], 1);
    assert_eq!(stats(&cluster, "b").await["trouble"][0], "full");
    assert_eq!(stats(&cluster, "none").await["trouble"], json!([]));
    let small = ["queue", "create", "b", "--bytes-max", "1000"];
    assert_eq!(cluster.run(small).await.code, 64);
}

#[tokio::test]
async fn schedules_continue_after_an_outage() {
    let mut cluster = Cluster::ready("queue-schedule", 1).await;
    let every = ["queue", "schedule", "poll", "feeds", "all", "--every", "1s"];
    assert_eq!(cluster.run(every).await.code, 0);
    for wrong in ["61 * * * *", "0 0 30 2 *"] {
        let wrong = ["queue", "schedule", "x", "feeds", "--cron", wrong];
        assert_eq!(cluster.run(wrong).await.code, 64);
    }
    let unknown = ["queue", "unschedule", "pol"];
    assert_eq!(cluster.run(unknown).await.code, 1);
    until(&cluster, "feeds", "ready", 2).await;
    cluster.kill(0);
    sleep(Duration::from_secs(4)).await;
    cluster.spawn(0);
    cluster.leader().await;
    let before = stats(&cluster, "feeds").await["ready"].as_u64().unwrap();
    assert!(
        (2..=5).contains(&before),
        "one for all that were missed: {before}"
    );
    until(&cluster, "feeds", "ready", before + 2).await;
    assert_eq!(cluster.run(["queue", "unschedule", "poll"]).await.code, 0);
    let listed = cluster
        .run(["queue", "schedules", "-o", "json"])
        .await
        .json();
    assert_eq!(listed["schedules"], Value::Array(Vec::new()));
}

#[tokio::test]
async fn a_job_is_not_taken_before_it_is_due() {
    let cluster = Cluster::ready("queue-date", 3).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let due_at = std::time::SystemTime::now() + Duration::from_secs(2);
    let queue = session.queue("later");
    queue.put(NewJob::new("x").due(due_at)).await.unwrap();
    assert!(queue.take().try_now().await.unwrap().is_empty());
    let claims = queue.take().wait(TIMEOUT).await.unwrap();
    assert_eq!(claims.len(), 1);
    // All members share this clock, but the cluster's wall-clock time may be slightly ahead of it.
    let early = due_at
        .duration_since(std::time::SystemTime::now())
        .unwrap_or_default();
    assert!(early < Duration::from_millis(100), "{early:?}");
    for claim in claims {
        claim.ack().await.unwrap();
    }
}

/// Processes jobs until none are left, and returns their numbers.
async fn work(client: Client) -> Vec<u64> {
    let options = SessionOptions {
        ttl: TTL,
        ..SessionOptions::default()
    };
    let session = eventually("a session", || async {
        client.session(options.clone()).await.ok()
    })
    .await;
    let queue = session.queue("jobs");
    let mut done = Vec::new();
    loop {
        // Drop a take in flight. Any jobs it claimed must return to the queue.
        let dropped = queue.take().max(3).into_future();
        drop(timeout(Duration::from_millis(1), dropped).await);
        let claims = queue.take().max(5).wait(Duration::from_secs(8)).await;
        let claims = claims.unwrap();
        if claims.is_empty() {
            return done;
        }
        for claim in claims {
            done.push(claim.number());
            claim.ack().await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn each_job_is_done_once_while_leaders_are_killed() {
    const JOBS: usize = 2_000;
    let mut cluster = Cluster::ready("queue-once", 3).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let mut workers = JoinSet::new();
    for _ in 0..4 {
        workers.spawn(work(cluster.client()));
    }
    let put = async |session: Session| {
        let mut put = BTreeSet::new();
        for _ in 0..JOBS / 10 {
            let jobs = session.queue("jobs").put_all(["x"; 10]).await.unwrap();
            put.extend(jobs.iter().map(|job: &PutJob| job.number));
        }
        put
    };
    let putting = tokio::spawn(put(session));
    cluster.crash_leader_twice().await;
    let put = putting.await.unwrap();
    assert_eq!(put.len(), JOBS);
    let mut done = Vec::new();
    while let Some(worker) = workers.join_next().await {
        done.extend(worker.unwrap());
    }
    assert_eq!(done.len(), JOBS);
    assert_eq!(done.into_iter().collect::<BTreeSet<_>>(), put);
}

#[expect(dead_code, reason = "its `main` is for people")]
#[path = "../../../clients/rust/examples/pipeline.rs"]
mod pipeline;

#[expect(dead_code, reason = "its `main` is for people")]
#[path = "../../../clients/rust/examples/nightly.rs"]
mod nightly;

async fn keys(client: &Client, prefix: &'static str) -> Vec<(String, String, i64)> {
    let found = client
        .kv()
        .get(conclave_client::Get::new(KeyRange::prefix(prefix)))
        .await;
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let kvs = found.unwrap().kvs.into_iter();
    kvs.map(|kv| (text(kv.key.into()), text(kv.value.into()), kv.version))
        .collect()
}

#[tokio::test]
async fn the_pipeline_example_works() {
    let cluster = Cluster::ready("example-pipeline", 3).await;
    let client = cluster.client();
    let (running, stopped) = tokio::sync::watch::channel(());
    let stop = move || {
        let mut stopped = stopped.clone();
        async move { stopped.changed().await.unwrap_or_default() }
    };
    let working = tokio::spawn({
        let client = client.clone();
        async move { pipeline::run(&client, stop).await }
    });
    let both = || async { client.sessions().await.ok().filter(|it| it.len() == 2) };
    for lost in eventually("both workers", both).await {
        client.leases().revoke(lost.session_id).await.unwrap();
    }
    let texts = cluster.session(&client, TTL).await.queue("texts");
    texts.put_all(["one", "two of them"]).await.unwrap();
    let found = eventually("both results", || async {
        Some(keys(&client, "words/").await).filter(|keys| keys.len() == 2)
    })
    .await;
    let expected = [("words/one", "1"), ("words/two of them", "3")];
    let found = found.iter().map(|(key, value, _)| (&key[..], &value[..]));
    assert!(found.eq(expected));
    drop(running);
    working.await.unwrap().unwrap();
}

#[tokio::test]
async fn the_nightly_example_runs_its_job_once_each_time() {
    let cluster = Cluster::ready("example-nightly", 1).await;
    let client = cluster.client();
    let mut programs = JoinSet::new();
    for _ in 0..3 {
        let client = client.clone();
        let every = conclave_client::Rule::every(Duration::from_secs(1));
        programs.spawn(async move { nightly::run(&client, every, std::future::pending()).await });
    }
    let reports = eventually("three reports", || async {
        Some(keys(&client, "reports/").await).filter(|keys| keys.len() >= 3)
    })
    .await;
    assert!(
        reports.iter().all(|(_, _, version)| *version == 1),
        "{reports:?}"
    );
    programs.shutdown().await;
}

#[tokio::test]
async fn the_python_example_works_with_code_generated_from_the_schemas() {
    let python = in_repository("target/tools/grpcio/bin/python3");
    let script = in_repository("clients/python/worker.py");
    let imported = std::process::Command::new(&python)
        .args(["-c", "import grpc_tools"])
        .output();
    if !imported.is_ok_and(|output| output.status.success()) {
        conclave_testkit::skip("grpcio-tools in target/tools/grpcio (.ci/tools)");
        return;
    }
    let cluster = Cluster::ready("example-python", 1).await;
    let mut command = std::process::Command::new(&python);
    command
        .arg(&script)
        .args([&cluster.endpoints()[0], "texts", "lengths"]);
    let worker = Process::start(cluster.directory(), &mut command);
    assert_eq!(
        cluster.run(["queue", "put", "texts", "hello"]).await.code,
        0
    );
    until(&cluster, "lengths", "ready", 1).await;
    let taken = cluster
        .run(["queue", "take", "lengths", "-o", "json"])
        .await
        .json();
    assert_eq!(taken["body"], "5", "{}", worker.stderr());

    // The cluster rejects follow-up jobs without a queue, which must not stall the worker.
    let mut command = std::process::Command::new(&python);
    command
        .arg(&script)
        .args([&cluster.endpoints()[0], "rejected", ""]);
    let _worker = Process::start(cluster.directory(), &mut command);
    for line in [
        "queue create rejected --attempts 1",
        "queue put rejected a",
        "queue put rejected b",
    ] {
        assert_eq!(cluster.run(line.split(' ')).await.code, 0);
    }
    until(&cluster, "rejected", "dead", 2).await;
}
