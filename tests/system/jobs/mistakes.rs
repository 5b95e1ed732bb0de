//! Tests that a call about jobs fails if it would otherwise mean something else than it says.

use std::{collections::BTreeMap, io, time::Duration};

use conclave_client::{
    JobOutcome, NewJob, Next, Rule, WaitError,
    tasks::{ResultError, Router, Task},
    testing::drain,
};
use conclave_harness::{Cluster, reported};
use conclave_testkit::soon;

use crate::support::{
    cli::fails,
    client::reason,
    queues::{ok, until},
};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

#[tokio::test]
async fn a_result_that_was_not_kept_is_no_empty_result() {
    let cluster = Cluster::ready("not-kept", 1).await;
    let queue = cluster.client().queue("q");
    let job = queue.job(queue.put("40+2").await.unwrap().number);
    let number = job.number().to_string();
    let strict = cluster.begin(["queue", "wait", &number]);
    let lenient = cluster.begin(["queue", "wait", &number, "--no-result"]);
    let work = async {
        for waiter in [&strict, &lenient] {
            reported(waiter, "still waiting").await;
        }
        ok(&cluster, "work q --drain -- echo 42").await;
    };
    let all = Box::pin(async { tokio::join!(job.result(), job.wait(), work) });
    let (result, waited, ()) = soon(all).await;
    assert_eq!(result.unwrap(), JobOutcome::ResultDropped);
    waited.unwrap();
    let (strict, lenient) = (strict.ended().await, lenient.ended().await);
    assert!(
        strict.code == 2 && strict.stderr.contains("--keep-result"),
        "{strict:?}"
    );
    assert_eq!((lenient.code, &lenient.stdout[..]), (0, ""));

    let job = queue.job(
        queue
            .put(NewJob::new("x").keep_result(YEAR))
            .await
            .unwrap()
            .number,
    );
    job.cancel().await.unwrap();
    assert!(matches!(job.wait().await, Err(WaitError::Cancelled)));
    let wait = format!("queue wait {} --no-result", job.number());
    fails(&cluster, &wait, 1, "cancelled").await;
}

#[tokio::test]
async fn a_task_has_only_its_own_results_and_only_unchanged_ones() {
    const RATIO: Task<(), Option<f64>> = Task::new("ratio");
    const LENIENT: Task<(), Option<f64>> = Task::new("lenient").strict(false);
    let cluster = Cluster::ready("task-results", 1).await;
    let client = cluster.client();
    let queue = client.queue("q");
    let router = [RATIO, LENIENT]
        .into_iter()
        .fold(Router::new(), |router, task| {
            router.route(task, async |(), _| Ok(Some(f64::INFINITY)))
        });
    tokio::spawn(queue.worker().run_tasks(router));
    let strict = queue.put(RATIO.job(&()).unwrap()).await.unwrap().number;
    let lenient = queue.put(LENIENT.job(&()).unwrap()).await.unwrap().number;
    let dropped = soon(RATIO.result(&queue, strict)).await;
    assert!(matches!(dropped, Err(ResultError::Dropped)), "{dropped:?}");
    assert_eq!(soon(LENIENT.result(&queue, lenient)).await.unwrap(), None);
    for (task, queue) in [(RATIO, &queue), (LENIENT, &client.queue("other"))] {
        let foreign = task.result(queue, lenient).await;
        assert!(matches!(foreign, Err(ResultError::NotFound)), "{foreign:?}");
    }
    let args = BTreeMap::from([("limit", f64::NAN)]);
    assert_eq!(reason(Task::<_>::new("cap").job(&args)), "INVALID_ARGUMENT");
}

#[tokio::test]
async fn an_empty_name_or_a_time_in_another_unit_is_rejected() {
    let cluster = Cluster::ready("job-input", 1).await;
    let queue = cluster.client().queue("q");
    let job = || NewJob::new("x");
    for job in [
        job().group(""),
        job().key(""),
        job().batch(""),
        job().allow_empty(),
        job().delay(57 * YEAR),
    ] {
        assert_eq!(reason(queue.put(job).await), "INVALID_ARGUMENT");
    }
    let scheduled = queue.schedule("s", Rule::every(YEAR), job().key("")).await;
    assert_eq!(reason(scheduled), "INVALID_ARGUMENT");
    let quartz = |line: &str| queue.schedule("s", Rule::cron(line), job());
    assert_eq!(reason(quartz("0 45 17 ? * 6L *").await), "INVALID_ARGUMENT");
    quartz("0 45 17 ? * FRI *").await.unwrap();
    for flag in ["group", "unique", "batch", "after"] {
        fails(&cluster, &format!("queue put q x --{flag}="), 64, flag).await;
    }
    fails(&cluster, "queue work q --ttl 30000 -- true", 64, "30000ms").await;
    fails(&cluster, "lease grant 30000.0", 64, "30000ms").await;

    let number = queue.put(job().attempts(1)).await.unwrap().number;
    let snooze = async |_| io::Result::Ok(Next::snooze(57 * YEAR));
    tokio::spawn(queue.worker().run(snooze));
    let error = soon(queue.job(number).wait()).await.unwrap_err();
    assert!(error.to_string().contains("20 years"), "{error}");
}

#[tokio::test]
async fn a_search_says_that_it_matches_a_part() {
    let cluster = Cluster::ready("find-flags", 1).await;
    ok(&cluster, "put q order-170").await;
    for flag in ["--body", "--error"] {
        let line = format!("queue find q {flag} order-17 --cancel");
        fails(&cluster, &line, 64, &format!("{flag}-contains")).await;
    }
    assert!(
        ok(&cluster, "find q --body-contains order-17")
            .await
            .contains("order-170")
    );
}

#[tokio::test]
async fn a_drain_leaves_a_real_cluster_alone() {
    let cluster = Cluster::ready("drain-real", 1).await;
    ok(&cluster, "put q renewal --delay 30d").await;
    let drained = drain(&cluster.client(), "q", async |_| io::Result::Ok(())).await;
    assert_eq!(reason(drained), "NOT_DISPOSABLE");
    until(&cluster, "q", "delayed", 1).await;
}
