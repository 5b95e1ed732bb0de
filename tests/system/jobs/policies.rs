//! Tests queue timeouts, cancellation, results, limits and timers on real servers.

use std::{
    convert::Infallible,
    future,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use conclave_client::{ClaimEnd, JobOutcome, NewJob, Next};
use conclave_harness::{Cluster, Ended};
use conclave_testkit::{eventually, http_get, running};
use serde_json::json;
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use crate::support::queues::{ok, queue, stats, until};

const TTL: Duration = Duration::from_secs(30);

#[tokio::test]
async fn put_with_wait_prints_the_result_or_says_why_there_is_none() {
    let cluster = Cluster::ready("queue-results", 1).await;
    let script = "read -r body; case $body in
        big) head -c 70000 /dev/zero;; bad) echo why >&2; exit 100;; *) echo \"<$body>\";; esac";
    let _worker = cluster.begin(["queue", "work", "q", "--", "sh", "-c", script]);
    assert_eq!(queue(&cluster, "put q one --wait").await.stdout, "<one>\n");
    assert_eq!(ok(&cluster, "wait 1 --timeout 0").await, "<one>");
    assert_eq!(
        queue(&cluster, "show 1 -o json").await.json()["result"],
        "<one>\n"
    );
    let cancelled = ok(&cluster, "put q x --delay 1h --keep-result 1m").await;
    ok(&cluster, &format!("cancel {cancelled}")).await;
    for (line, code, text) in [
        ("put q big --wait", 2, "result was dropped"),
        ("put q bad --wait", 1, "is dead: exit code 100: why"),
        (&format!("wait {cancelled}"), 1, "was cancelled"),
        ("put idle x --wait=200ms", 124, "conclave queue wait 5"),
        ("wait 99", 1, "does not exist"),
    ] {
        let ended = queue(&cluster, line).await;
        assert_eq!((ended.code, &ended.stdout[..]), (code, ""), "{line}");
        assert!(ended.error_message().contains(text), "{line}: {ended:?}");
    }
    ok(
        &cluster,
        "put q x --unique k --unique-for 1h --keep-result 1ms",
    )
    .await;
    eventually("a result that is gone", || async {
        (queue(&cluster, "wait 6").await.code == 2).then_some(())
    })
    .await;
    let totals =
        json!({ "put": 5, "done": 3, "failed": 1, "dead": 1, "cancelled": 1, "snoozed": 0 });
    assert_eq!(stats(&cluster, "q").await["totals"], totals);
    let metrics = http_get(cluster.ports(0).0, "/metrics").unwrap();
    assert!(metrics.contains("conclave_queue_events_total{queue=\"q\",event=\"done\"} 3"));
}

#[tokio::test]
async fn a_wait_outlasts_its_server_and_totals_outlast_the_jobs() {
    let mut cluster = Cluster::ready("queue-wait", 1).await;
    let waiter = cluster.begin(["queue", "put", "q", "x", "--wait"]);
    until(&cluster, "q", "ready", 1).await;
    eventually("a call that waits", || async {
        let metrics = http_get(cluster.ports(0).0, "/metrics")?;
        metrics.contains("Queue/Wait\"").then_some(())
    })
    .await;
    cluster.kill(0);
    cluster.spawn(0);
    cluster.leader().await;
    ok(&cluster, "work q --drain -- echo done").await;
    assert_eq!(waiter.ended().await.stdout, "done\n");
    assert_eq!(stats(&cluster, "q").await["totals"]["done"], 1);
    assert_eq!(
        queue(&cluster, "list -o json").await.json()["queues"],
        json!([])
    );
}

#[tokio::test]
async fn a_command_is_stopped_when_its_job_is_cancelled_or_times_out() {
    let cluster = Cluster::ready("queue-stop", 1).await;
    ok(&cluster, "create q --attempts 1").await;
    let script = "read -r body; [ $body = deaf ] && trap '' TERM; [ $body = fine ] || sleep 98761";
    let work = [
        "queue", "work", "q", "--grace", "200ms", "--", "sh", "-c", script,
    ];
    let worker = cluster.begin(work);
    let sleeps = || running("98761").len();
    let idle = eventually("a worker", || async { Some(sleeps()).filter(|it| *it > 0) }).await;
    for body in ["hangs", "deaf"] {
        let number = ok(&cluster, &format!("put q {body}")).await;
        eventually("a command", || async { (sleeps() > idle).then_some(()) }).await;
        ok(&cluster, &format!("cancel {number}")).await;
        let timed_out = queue(
            &cluster,
            &format!("put q {body} --attempt-timeout 300ms --wait"),
        )
        .await;
        assert!(
            timed_out.error_message().contains("timed out"),
            "{timed_out:?}"
        );
        ok(&cluster, "put q fine --wait").await;
        assert_eq!(sleeps(), idle);
    }
    assert!(
        worker.stderr().contains("job 1: the job was cancelled"),
        "{}",
        worker.stderr()
    );
}

#[tokio::test]
async fn handlers_return_results_snooze_bury_and_learn_of_a_cancellation() {
    let cluster = Cluster::ready("queue-handlers", 1).await;
    let client = cluster.client();
    let (queues, queue) = (
        client.queues(),
        cluster.session(&client, TTL).await.queue("q"),
    );
    let (end_sender, mut claim_ends) = mpsc::unbounded_channel();
    let snoozes = Arc::new(AtomicUsize::new(0));
    let worker = queue
        .worker()
        .grace(Duration::from_secs(2))
        .run(move |job| {
            let (end_sender, snoozes) = (end_sender.clone(), Arc::clone(&snoozes));
            async move {
                Ok::<_, Infallible>(match &job.body()[..] {
                    b"bury" => Next::bury("hopeless"),
                    b"hang" => {
                        end_sender.send(job.cancelled().await).unwrap();
                        future::pending().await
                    }
                    _ if snoozes.fetch_add(1, Ordering::Relaxed) < 2 => {
                        Next::snooze(Duration::from_millis(20))
                    }
                    _ => Next::result(format!("attempt {}", job.attempt())),
                })
            }
        });
    let _worker = tokio::spawn(worker);
    let put = async |job: NewJob| queue.put(job.keep_result(TTL)).await.unwrap().number;
    let hangs = put("hang".into()).await;
    until(&cluster, "q", "claimed", 1).await;
    assert_eq!(queues.cancel(&[hangs]).await.unwrap(), [hangs]);
    assert_eq!(claim_ends.recv().await, Some(ClaimEnd::Cancelled));
    for (number, outcome) in [
        (hangs, JobOutcome::Cancelled),
        (
            put("bury".into()).await,
            JobOutcome::Dead("hopeless".into()),
        ),
        (
            put("snooze".into()).await,
            JobOutcome::Done("attempt 1".into()),
        ),
    ] {
        assert_eq!(queues.wait(number).await.unwrap(), outcome);
    }
    put(NewJob::new("hang").attempt_timeout(Duration::from_millis(50))).await;
    assert_eq!(claim_ends.recv().await, Some(ClaimEnd::TimedOut));
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn limits_hold_across_workers_and_a_change_of_leader() {
    const JOBS: usize = 400;
    let mut cluster = Cluster::ready("queue-limits", 3).await;
    ok(&cluster, "create q --concurrency 5 --rate 100/s").await;
    let client = cluster.client();
    let producer = cluster.session(&client, TTL).await.queue("q");
    let [live, most, starts] = [0; 3].map(|it| Arc::new(AtomicUsize::new(it)));
    let (began, mut workers) = (Instant::now(), JoinSet::new());
    for _ in 0..20 {
        let counts = [&live, &most, &starts].map(Arc::clone);
        let worker = cluster.session(&client, TTL).await.queue("q").worker();
        workers.spawn(worker.run(move |job| {
            let [live, most, starts] = counts.clone();
            async move {
                most.fetch_max(live.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                starts.fetch_add(1, Ordering::SeqCst);
                // The first jobs hit the concurrency limit, the rest the rate limit.
                sleep(Duration::from_millis(if job.number() <= 20 {
                    500
                } else {
                    0
                }))
                .await;
                live.fetch_sub(1, Ordering::SeqCst);
                Ok::<_, Infallible>(())
            }
        }));
    }
    producer.put_all(["x"; JOBS]).await.unwrap();
    let limit = async |cluster: &Cluster, limit: &str| {
        eventually(limit, || async {
            let problems = stats(cluster, "q").await["trouble"].to_string();
            problems.contains(limit).then_some(())
        })
        .await;
    };
    limit(&cluster, "concurrency limit").await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    eventually("all jobs", || async {
        let started = starts.load(Ordering::SeqCst);
        let allowed = 2 + began.elapsed().as_millis() as usize / 10;
        assert!(started <= allowed, "{started} of {allowed}");
        (started == JOBS).then_some(())
    })
    .await;
    assert_eq!(most.load(Ordering::SeqCst), 5);

    ok(&cluster, "create slow --rate 1/h").await;
    ok(&cluster, "put slow a").await;
    ok(&cluster, "put slow b").await;
    ok(&cluster, "take slow").await;
    limit_is_named(&queue(&cluster, "take slow").await);
    ok(&cluster, "create slow --rate 0").await;
    ok(&cluster, "take slow").await;
}

fn limit_is_named(ended: &Ended) {
    assert_eq!(ended.code, 124);
    assert!(ended.error_message().contains("rate limit"), "{ended:?}");
}

#[tokio::test]
async fn bad_settings_change_nothing() {
    let cluster = Cluster::ready("queue-settings", 1).await;
    ok(&cluster, "create q --backoff 6h").await;
    for flags in [
        "--backoff-max 1h",
        "--jitter 101",
        "--rate 1.5/s",
        "--rate 1/0s",
        "--rate 1/400d",
    ] {
        let ended = queue(&cluster, &format!("create q --attempts 3 {flags}")).await;
        assert_eq!(ended.code, 64, "{flags}: {ended:?}");
    }
    let stats = stats(&cluster, "q").await;
    assert_eq!(stats["settings"]["attempts_max"], 25);
    assert_eq!(stats["policy"]["backoff_ms_max"], 6 * 3_600_000);
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_restart_does_not_reset_a_delay() {
    let mut cluster = Cluster::ready("queue-delay", 1).await;
    ok(&cluster, "put q x --delay 1d").await;
    let age_ms = async |cluster: &Cluster| {
        let shown = queue(cluster, "show 1 -o json").await.json();
        shown["age_ms"].as_u64().unwrap()
    };
    eventually("an older job", || async {
        (age_ms(&cluster).await > 8_000).then_some(())
    })
    .await;
    cluster.kill(0);
    cluster.spawn(0);
    cluster.leader().await;
    assert!(age_ms(&cluster).await > 4_000);
}

#[tokio::test]
async fn a_scheduled_job_knows_its_time_and_printed_times_can_be_parsed() {
    let cluster = Cluster::ready("queue-dates", 1).await;
    let printed = ok(&cluster, "schedule s q --every 1s").await;
    assert_eq!(printed.lines().count(), 3, "{printed}");
    let worker = cluster.begin([
        "queue",
        "work",
        "q",
        "--",
        "printenv",
        "CONCLAVE_JOB_SCHEDULED",
    ]);
    worker.printed("Z\n").await;
    let second = printed.lines().next().unwrap()[17..19].to_owned();
    assert_eq!(worker.stdout()[17..19], second);

    let declare = [
        "queue",
        "schedule",
        "far",
        "q",
        "--cron",
        "0 0 9 1 1 * 2099",
    ];
    let far = cluster
        .conclave(declare)
        .env("TZ", "Asia/Tokyo")
        .output()
        .unwrap();
    let far = String::from_utf8(far.stdout).unwrap();
    assert_eq!(far, "2099-01-01 18:00:00 +09:00\n");
    let mut left = Vec::new();
    for date in [far.trim(), "2099-01-01 04:00"] {
        let mut put = cluster.conclave(["queue", "put", "later", "x", "--at", date]);
        let number = put.env("TZ", "America/New_York").output().unwrap().stdout;
        let show = format!("show {} -o json", String::from_utf8(number).unwrap().trim());
        left.push(
            queue(&cluster, &show).await.json()["left_ms"]
                .as_u64()
                .unwrap(),
        );
    }
    assert!(left[0].abs_diff(left[1]) < 600_000, "{left:?}");
}
