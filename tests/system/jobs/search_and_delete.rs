//! Tests searches, deletes of many jobs, unordered groups and failed batches on real servers.

use conclave_client::{Error, NewJob, Queue};
use conclave_harness::Cluster;
use conclave_testkit::TIMEOUT;
use serde_json::json;

use super::ordering::{fails, finish, prints, take, value};
use crate::support::queues::{ok, queue, stats, until};

async fn start(name: &str) -> (Cluster, Queue) {
    let cluster = Cluster::ready(name, 1).await;
    let session = cluster.session(&cluster.client(), 4 * TIMEOUT).await;
    (cluster, session.queue("q"))
}

/// Enqueues jobs that cannot start, each kind in a call of its own that fills a step: a waiter, a
/// delayed member of its batch in a group, a stage that joins late, and jobs behind the delayed one.
async fn put_stuck(jobs: &Queue) -> Vec<u64> {
    let job = || NewJob::new("doomed");
    let delayed = |batch| job().delay(100 * TIMEOUT).batch(batch).group("g");
    let mut numbers = Vec::new();
    for call in [
        vec![delayed("first"), delayed("second")],
        vec![job().after("second"); 1_000],
        vec![job().batch("second").after("first"); 1_000],
        vec![job().group("g"); 1_000],
    ] {
        let put = jobs.put_all(call).await.unwrap();
        numbers.extend(put.iter().map(|it| it.number));
    }
    numbers
}

#[tokio::test]
async fn no_way_to_delete_many_jobs_hands_one_of_them_to_a_waiting_worker() {
    let (cluster, jobs) = start("queue-bulk").await;
    let worker = tokio::spawn(jobs.take().into_future());
    let queues = cluster.client().queues();
    for way in [
        "find q --body-contains doomed --cancel",
        "cancel",
        "purge q",
        "search",
    ] {
        let numbers = put_stuck(&jobs).await;
        until(&cluster, "q", "waiting", 1).await;
        match way {
            "search" => assert_eq!(
                queues
                    .find("q")
                    .body_contains("doomed")
                    .cancel()
                    .await
                    .unwrap(),
                numbers
            ),
            "cancel" => {
                let numbers = String::from_iter(numbers.iter().map(|it| format!(" {it}")));
                ok(&cluster, &format!("cancel{numbers}")).await;
            }
            line => drop(ok(&cluster, line).await),
        }
        assert!(queues.jobs_after("q", 0, false).await.unwrap().is_empty());
        assert_eq!(stats(&cluster, "q").await["waiting"], 1, "{way}");
    }
    jobs.put("wanted").await.unwrap();
    assert_eq!(worker.await.unwrap().unwrap()[0].body(), "wanted");
}

#[tokio::test]
async fn a_search_selects_by_group_batch_key_and_escaped_text() {
    let (cluster, _jobs) = start("queue-labels").await;
    for line in [
        // A dead job would otherwise keep its key.
        "create q --halt-on-dead=false",
        "put q one --group acme --batch night",
        "put q two --group acme-2 --unique k",
        r#"put q ["M\u00fcller"] --group acme"#,
    ] {
        ok(&cluster, line).await;
    }
    for (conditions, expected) in [
        ("--group acme", vec![1, 3]),
        ("--group acme --batch night", vec![1]),
        ("--unique k", vec![2]),
        ("--body-contains Müller", vec![3]),
        ("--group acme --unique k", vec![]),
    ] {
        let found = value(&cluster, &format!("find q {conditions}")).await;
        let numbers = found["jobs"].as_array().unwrap().iter();
        let numbers = Vec::from_iter(numbers.map(|it| it["number"].as_u64().unwrap()));
        assert_eq!(numbers, expected, "{conditions}");
    }
    fails(
        &cluster,
        "find q --body-contains one --body-contains o --cancel",
        64,
        "once",
    )
    .await;
    let queues = cluster.client().queues();
    let twice = queues.find("q").body_contains("one").body_contains("o");
    for too_wide in [
        queues.find("q"),
        queues.find("q").body_contains("o").group(""),
        twice,
    ] {
        let cancelled = too_wide.cancel().await;
        assert!(matches!(cancelled, Err(Error::InvalidArgument { .. })));
    }
    finish(&cluster, "one", "nack --dead").await;
    finish(&cluster, "two", "nack --dead").await;
    ok(&cluster, "put q newer --unique k").await;
    let redriven = queues.find("q").dead_only().redrive().await.unwrap();
    assert_eq!((redriven.requeued, redriven.skipped), (vec![1], vec![2]));
    assert_eq!(queues.redrive_jobs(&[1]).await.unwrap(), [0; 0]);
    assert_eq!(
        ok(&cluster, "find q --group acme --cancel").await,
        "2 jobs cancelled"
    );
}

#[tokio::test]
async fn a_job_that_is_done_cannot_be_cancelled_and_keeps_its_key_and_result() {
    let cluster = Cluster::ready("queue-too-late", 1).await;
    let put = "put q pay --unique k --unique-for 1h --keep-result 1h";
    ok(&cluster, put).await;
    finish(&cluster, "pay", "ack --result paid").await;
    fails(&cluster, "cancel 1", 1, "already done").await;
    let queues = cluster.client().queues();
    assert!(queues.delete_dead(&[1]).await.unwrap().is_empty());
    assert_eq!(ok(&cluster, put).await, "1");
    assert_eq!(ok(&cluster, "wait 1").await, "paid");
    assert_eq!(queues.delete_jobs(&[1]).await.unwrap(), [1]);
    assert_eq!(ok(&cluster, put).await, "2");
}

#[tokio::test]
async fn commands_warn_when_they_do_less_or_more_than_asked() {
    let cluster = Cluster::ready("queue-warnings", 1).await;
    ok(&cluster, "put q old --unique k").await;
    let backlog = ["--halt-on-dead applies only to later jobs, not to the 1 job"];
    prints(&cluster, "create q --halt-on-dead=false", &backlog).await;
    prints(&cluster, "create q --halt-on-dead", &backlog).await;
    assert_eq!(queue(&cluster, "create q --halt-on-dead").await.stderr, "");
    finish(&cluster, "old", "nack --dead").await;
    ok(&cluster, "put q new --unique k --group g").await;
    prints(
        &cluster,
        "redrive q",
        &["0 jobs redriven", "not redriven: 1 job"],
    )
    .await;
    finish(&cluster, "new", "nack --dead").await;
    ok(&cluster, "put q next --group g").await;
    prints(&cluster, "purge q --dead", &["1 halted group continues"]).await;
    take(&cluster, "next").await;
    prints(&cluster, "purge q", &["since claimed: 1 job"]).await;
}

#[tokio::test]
async fn a_follow_up_job_can_inherit_the_group_and_batch() {
    let cluster = Cluster::ready("queue-inherit", 1).await;
    ok(&cluster, "put first x --group ann --batch night").await;
    ok(&cluster, "put last x --after night --even-if-failed").await;
    let work = |line: &'static str, variable: &'static str| {
        let command = ["--drain", "--", "printenv", variable];
        cluster.run(line.split(' ').chain(command))
    };
    let first = work("queue work first --then q --inherit", "CONCLAVE_JOB_GROUP").await;
    assert_eq!(first.code, 0, "{first:?}");
    let follower = value(&cluster, "show 3").await;
    assert_eq!([&follower["group"], &follower["batch"]], ["ann", "night"]);
    fails(&cluster, "take last", 124, "jobs held").await;

    finish(&cluster, "ann\n", "nack --dead").await;
    until(&cluster, "last", "ready", 1).await;
    prints(&cluster, "show 2", &["night: 1 done, 1 dead, 0 cancelled"]).await;
    let last = work("queue work last", "CONCLAVE_JOB_AWAITED").await;
    let counts = json!({ "night": { "done": 1, "dead": 1, "cancelled": 0 } });
    assert_eq!(last.json(), counts);
}

#[tokio::test]
async fn changing_matches_respects_the_limit_and_earlier_steps_and_reports_what_is_left() {
    let (cluster, jobs) = start("queue-matches").await;
    ok(&cluster, "create q --halt-on-dead").await;
    ok(&cluster, "put q x --unique k").await;
    ok(&cluster, "put q x --group g").await;
    for _ in 0..2 {
        finish(&cluster, "x", "nack --dead").await;
    }
    ok(&cluster, "put q newer --unique k").await;
    let one = "find q --body-contains x --redrive -n 1";
    fails(&cluster, one, 1, "not redriven: 1 job").await;
    let cut = ["1 job cancelled", "stopped at match 1"];
    prints(&cluster, "find q --dead --cancel -n 1", &cut).await;
    let lifted = ["1 job cancelled", "1 halted group continues"];
    prints(&cluster, "find q --dead --cancel -n 1", &lifted).await;
    prints(&cluster, "find typo --dead --cancel", &["0 jobs", "`typo`"]).await;

    for _ in 0..3 {
        jobs.put_all(vec!["x"; 1_000]).await.unwrap();
    }
    let mut search = cluster.client().queues().find("q").body_contains("x");
    let seen = search.step().await.unwrap().unwrap();
    let later = jobs.put("x").await.unwrap().number;
    let rest = Vec::from_iter(seen.last().unwrap().number + 1..later);
    assert_eq!(search.cancel().await.unwrap(), rest);
}

/// Asserts that the dead job 1 of `q` is named as what holds the waiter 3, and follows the advice.
async fn assert_stuck(cluster: &Cluster, batch: &str) {
    ok(
        cluster,
        &format!("put last x --after {batch} --even-if-failed"),
    )
    .await;
    finish(cluster, "first", "nack --dead").await;
    let advice = format!(
        "job 2 of batch `{batch}` is stuck behind dead job 1; retry with \
         `conclave queue redrive q 1`, or skip with `conclave queue cancel 1`"
    );
    for line in ["show 3", "list", "stats last", &format!("batch {batch}")] {
        prints(cluster, line, &[&advice]).await;
    }
    for line in ["show 3", "stats last", &format!("batch {batch}")] {
        assert_eq!(value(cluster, line).await["stuck_behind"], 1, "{line}");
    }
    ok(cluster, "cancel 1").await;
    finish(cluster, "second", "ack").await;
    until(cluster, "last", "ready", 1).await;
}

#[tokio::test]
async fn a_waiter_names_the_dead_job_that_halts_a_group_of_its_batch() {
    let cluster = Cluster::ready("queue-stuck-group", 1).await;
    ok(&cluster, "create q --halt-on-dead").await;
    ok(&cluster, "put q first --group g --batch night").await;
    ok(&cluster, "put q second --group g --batch night").await;
    assert_stuck(&cluster, "night").await;
}

#[tokio::test]
async fn a_waiter_names_the_dead_job_that_holds_a_later_stage() {
    let cluster = Cluster::ready("queue-stuck-stage", 1).await;
    ok(&cluster, "put q first --batch early").await;
    ok(&cluster, "put q second --after early --batch late").await;
    assert_stuck(&cluster, "late").await;
}
