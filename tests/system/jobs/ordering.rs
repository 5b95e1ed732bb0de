//! Tests halting, group concurrency, fairness, batches, replacing and attempts on real servers.

use std::time::Duration;

use conclave_client::{Error, JobStatus, NewJob};
use conclave_harness::Cluster;
use conclave_testkit::{http_get, ready};
use serde_json::{Value, json};

use super::merging::calls;
use crate::support::queues::{ok, queue, stats, until};

const TTL: Duration = Duration::from_secs(30);

pub async fn value(cluster: &Cluster, line: &str) -> Value {
    queue(cluster, &format!("{line} -o json")).await.json()
}

/// Claims the next job of `q`, which must have this body. Returns its number and token.
pub async fn take(cluster: &Cluster, body: &str) -> String {
    let job = value(cluster, "take q --timeout 1h --wait 20s").await;
    assert_eq!(job["body"], body);
    format!("{} {}", job["number"], job["token"])
}

/// Takes the next job of `q`, and reports on it with `ack` or `nack`.
pub async fn finish(cluster: &Cluster, body: &str, report: &str) {
    let claim = take(cluster, body).await;
    ok(cluster, &format!("{report} {claim}")).await;
}

pub async fn fails(cluster: &Cluster, line: &str, code: i32, text: &str) {
    let ended = queue(cluster, line).await;
    assert_eq!(ended.code, code, "{line}: {ended:?}");
    assert!(ended.stderr.contains(text), "{line}: {ended:?}");
}

/// Asserts that a command succeeds and prints each text, on stdout or stderr.
pub async fn prints(cluster: &Cluster, line: &str, texts: &[&str]) {
    let ended = queue(cluster, line).await;
    let all = format!("{}{}", ended.stdout, ended.stderr);
    let has_all = texts.iter().all(|text| all.contains(text));
    assert!(ended.code == 0 && has_all, "{line}: {ended:?}");
}

#[tokio::test]
async fn a_dead_job_halts_its_group_until_it_is_redriven_or_cancelled() {
    let cluster = Cluster::ready("queue-halt", 1).await;
    ok(&cluster, "create --halt-on-dead q").await;
    ok(&cluster, "put q credit --group ann --attempts 1").await;
    ok(&cluster, "put q debit --group ann").await;
    prints(&cluster, "show 2", &["behind job 1"]).await;
    assert_eq!(value(&cluster, "show 2").await["behind"], 1);

    finish(&cluster, "credit", "nack").await;
    fails(&cluster, "take q", 124, "groups halted").await;
    let advice = "`conclave queue redrive q 1`, or skip with `conclave queue cancel 1`";
    prints(&cluster, "list", &["groups halted", "dead job 1", advice]).await;
    prints(&cluster, "show 2", &["halted by dead job 1", advice]).await;
    prints(
        &cluster,
        "dead q",
        &["dead, halts its group", "1 of 1", advice],
    )
    .await;
    let listed = &value(&cluster, "list").await["queues"][0];
    assert_eq!(listed["halted_groups"], 1);
    assert_eq!(listed["halted_by"], json!([1]));
    assert_eq!(value(&cluster, "show 2").await["halted_by"], 1);
    assert_eq!(value(&cluster, "dead q").await["jobs"][0]["halted_by"], 1);

    ok(&cluster, "redrive q 1").await;
    finish(&cluster, "credit", "nack").await;
    ok(&cluster, "cancel 1").await;
    take(&cluster, "debit").await;
}

#[tokio::test]
async fn metrics_without_queue_names_sum_halted_groups_and_held_jobs() {
    let cluster = Cluster::start_with("queue-sums", 1, &["--metrics-queue-names=never"]);
    ready(cluster.ports(0).0).await;
    ok(&cluster, "create --halt-on-dead q").await;
    ok(&cluster, "put q x --group g --batch b").await;
    ok(&cluster, "put a x --after b").await;
    ok(&cluster, "put z x --after b").await;
    finish(&cluster, "x", "nack --dead").await;
    let metrics = http_get(cluster.ports(0).0, "/metrics").unwrap();
    assert!(metrics.contains("conclave_queue_halted_groups{queue=\"\"} 1\n"));
    assert!(metrics.contains("conclave_queue_held_jobs{queue=\"\"} 2\n"));
}

#[tokio::test]
async fn groups_take_turns_up_to_their_concurrency() {
    let cluster = Cluster::ready("queue-fair", 1).await;
    ok(&cluster, "create q --fair --group-concurrency 2").await;
    for job in [
        "a1 --group a",
        "a2 --group a",
        "a3 --group a",
        "b1 --group b",
    ] {
        ok(&cluster, &format!("put q {job}")).await;
    }
    let first = take(&cluster, "a1").await;
    take(&cluster, "b1").await;
    take(&cluster, "a2").await;
    fails(&cluster, "take q", 124, "none is ready").await;
    ok(&cluster, &format!("ack {first}")).await;
    take(&cluster, "a3").await;
    prints(&cluster, "stats q", &["group concurrency  2", "\nfair "]).await;
}

#[tokio::test]
async fn conflicting_settings_and_options_change_nothing() {
    let cluster = Cluster::ready("queue-conflicts", 1).await;
    ok(&cluster, "create q --halt-on-dead --fair").await;
    let before = stats(&cluster, "q").await;
    for (line, text) in [
        (
            "create q --group-concurrency 2 --attempts 3",
            "concurrency above 1",
        ),
        ("create q --dead-max 1d", "halts on dead jobs"),
        ("put q x --replace", "--unique"),
        (
            "put q x --replace --unique k --after b",
            "cannot be used with",
        ),
        ("put q x --after b --group g", "cannot be used with"),
        ("put q x --batch b --unique k", "cannot be used with"),
        ("put q x --attempts 0", "at least 1"),
        ("schedule s q --every 1h --replace", "--unique"),
    ] {
        fails(&cluster, line, 64, text).await;
    }
    assert_eq!(stats(&cluster, "q").await, before);

    // The switch and the setting that it excludes change in one step.
    ok(&cluster, "create q --halt-on-dead=false --dead-max 1d").await;
    let ordering = json!({ "halt_on_dead": false, "group_concurrency": 1, "fair": true });
    assert_eq!(stats(&cluster, "q").await["ordering"], ordering);
    ok(&cluster, "create q --fair=false").await;
    assert_eq!(stats(&cluster, "q").await["ordering"]["fair"], false);
}

#[tokio::test]
async fn a_job_is_held_until_its_batches_are_finished() {
    let cluster = Cluster::ready("queue-batches", 1).await;
    ok(&cluster, "put q one --batch pages").await;
    ok(&cluster, "put q two --batch pages").await;
    ok(&cluster, "put art x --batch it's").await;
    ok(&cluster, "put q bind --after pages --after it's").await;
    let held = "held for batches `it's`, `pages`";
    prints(&cluster, "show 4", &[held, r"queue batch 'it'\''s'"]).await;
    prints(&cluster, "list", &["jobs held", held]).await;
    assert_eq!(
        stats(&cluster, "q").await["held_for"],
        json!(["it's", "pages"])
    );

    finish(&cluster, "one", "ack").await;
    finish(&cluster, "two", "nack --dead").await;
    let progress = json!({
        "name": "pages", "finished": false, "total": 2, "done": 1, "cancelled": 0, "waiting": 0,
        "claimed": 0, "dead": 1, "first_dead": 2, "stuck": null, "stuck_behind": null, "awaited_by": 1,
    });
    assert_eq!(value(&cluster, "batch pages").await, progress);
    prints(
        &cluster,
        "batch pages",
        &["1 of 2 jobs finished", "queue show 2"],
    )
    .await;

    let work = "work art --drain -- printenv CONCLAVE_JOB_BATCH";
    assert_eq!(ok(&cluster, work).await, "it's");
    fails(&cluster, "take q", 124, "jobs held").await;
    ok(&cluster, "cancel 2").await;
    take(&cluster, "bind").await;
    prints(&cluster, "batch pages", &["finished"]).await;
}

#[tokio::test]
async fn jobs_that_could_wait_for_each_other_are_rejected() {
    let cluster = Cluster::ready("queue-cycles", 1).await;
    fails(&cluster, "put q x --batch a --after a", 1, "its own batch").await;
    ok(&cluster, "put q x --batch a").await;
    ok(&cluster, "put q x --batch b --after a").await;
    fails(
        &cluster,
        "put q x --batch a --after b",
        1,
        "wait for each other",
    )
    .await;

    let session = cluster.session(&cluster.client(), TTL).await;
    let job = NewJob::new("x").batch("a").after("b");
    let error = session.queue("q").put(job).await.unwrap_err();
    assert!(
        matches!(&error, Error::DependencyCycle { batch, .. } if batch == "a"),
        "{error:?}"
    );
    assert_eq!(stats(&cluster, "q").await["totals"]["put"], 2);
}

#[tokio::test]
async fn the_last_replacement_runs_also_if_the_job_is_claimed() {
    let cluster = Cluster::ready("queue-replace", 1).await;
    ok(&cluster, "put q v1 --unique doc --replace --delay 1h").await;
    prints(
        &cluster,
        "put q v2 --unique doc --replace",
        &["replaced job 1"],
    )
    .await;
    let claim = take(&cluster, "v2").await;
    for body in ["v3", "v4"] {
        let put = value(&cluster, &format!("put q {body} --unique doc --replace")).await;
        assert_eq!(put, json!({ "jobs": [1], "known": [1] }));
    }
    prints(&cluster, "show 1", &["replaced: runs again"]).await;
    ok(&cluster, &format!("ack {claim}")).await;
    finish(&cluster, "v4", "ack").await;
    fails(&cluster, "take q", 124, "has no jobs").await;
}

#[tokio::test]
async fn a_schedule_replaces_its_job_and_limits_its_attempts() {
    let cluster = Cluster::ready("queue-schedule-replace", 1).await;
    ok(&cluster, "put q old --unique k --delay 1h").await;
    ok(
        &cluster,
        "schedule s q new --every 1s --unique k --replace --attempts 2",
    )
    .await;
    until(&cluster, "q", "ready", 1).await;
    let job = value(&cluster, "show 1").await;
    assert_eq!(
        (&job["body"], &job["attempts_max"]),
        (&json!("new"), &json!(2))
    );
}

#[tokio::test]
async fn a_follow_up_job_keeps_its_batch_unfinished() {
    let cluster = Cluster::ready("queue-follow-up", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let jobs = session.queue("q");
    let report = NewJob::new("report").after("crawl");
    let put = jobs.put_all([report, NewJob::new("root").batch("crawl")]);
    let report = put.await.unwrap()[0].number;

    let mut root = jobs.take().await.unwrap().remove(0);
    let link = NewJob::new("link").batch(root.batch());
    root.ack_and_put([link]).await.unwrap();
    let progress = client.queues().batch("crawl").await.unwrap();
    assert_eq!(
        (progress.total, progress.done, progress.awaited_by),
        (2, 1, 1)
    );
    let held = client.queues().job(report).await.unwrap().unwrap();
    assert_eq!(held.status(), JobStatus::Blocked);
    finish(&cluster, "link", "ack").await;
    take(&cluster, "report").await;
}

#[tokio::test]
async fn merged_puts_keep_their_attempts_and_jobs_of_batches_are_not_merged() {
    let cluster = Cluster::ready("queue-merged-options", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let jobs = session.queue("q");
    let member = || jobs.put(NewJob::new("x").batch("b"));
    tokio::try_join!(member(), member(), member()).unwrap();
    assert_eq!(calls(&cluster, "Put"), 3);

    let limited = |max| jobs.put(NewJob::new("x").attempts(max));
    let puts = tokio::try_join!(limited(0), limited(0), limited(7)).unwrap();
    assert_eq!(calls(&cluster, "Put"), 4);
    for (put, max) in [(puts.1, 0), (puts.2, 7)] {
        let info = client.queues().job(put.number).await.unwrap();
        assert_eq!(info.unwrap().job.unwrap().attempts_max, max);
    }
}

#[tokio::test]
async fn a_call_with_new_options_may_have_the_maximum_size() {
    let cluster = Cluster::ready("queue-large-batch", 1).await;
    let client = cluster.client();
    let jobs = cluster.session(&client, TTL).await.queue("q");
    // The first call nearly fills the stream, and the second shares its message.
    let job = |bytes| NewJob::new(vec![b'x'; bytes]).batch("b");
    let put = |bytes| jobs.put_all([job(bytes), job(bytes)]);
    tokio::try_join!(put(440 << 10), put(639 << 10)).unwrap();
    assert_eq!(client.queues().batch("b").await.unwrap().total, 4);
}
