//! Tests `conclave queue work` when it stops, drains or lacks resources, and queue inspection.

use std::{fs, process::Command, time::Duration};

use conclave_client::{Client, Error, NewJob};
use conclave_harness::{Cluster, Process};
use conclave_testkit::eventually;
use rustix::process::Signal;
use tokio::runtime::Handle;

use super::merging::begin;
use crate::support::queues::{ok, queue, stats, until};

const CONCLAVE: &str = env!("CARGO_BIN_EXE_conclave");
const TTL: Duration = Duration::from_secs(30);

async fn put(cluster: &Cluster, count: usize, job: impl Into<NewJob>) {
    let session = cluster.session(&cluster.client(), TTL).await;
    session
        .queue("q")
        .put_all(vec![job.into(); count])
        .await
        .unwrap();
}

/// Starts a shell script in the cluster's directory, with `conclave` as `$0`.
fn shell(cluster: &Cluster, script: &str) -> Process {
    let mut command = Command::new("sh");
    command
        .args(["-c", script, CONCLAVE])
        .current_dir(cluster.directory())
        .env("CONCLAVE_ENDPOINTS", cluster.endpoints().join(","));
    Process::start(cluster.directory(), &mut command)
}

#[tokio::test]
async fn a_take_returns_no_job_after_its_session_was_lost_during_a_pause() {
    let cluster = Cluster::ready("take-paused", 1).await;
    let ttl = Duration::from_secs(3);
    // Without a thread for renewals, blocking the runtime is like pausing the process.
    let client = Client::builder(cluster.endpoints()).runtime(Handle::current());
    let session = cluster.session(&client.connect().unwrap(), ttl).await;
    let mut take = session.queue("q").take().into_future();
    let waited = tokio::time::timeout(Duration::from_millis(300), &mut take).await;
    assert!(waited.is_err());
    // Both calls block the client's only thread while the response arrives.
    let put = cluster.conclave(["queue", "put", "q", "x"]).output();
    assert!(put.unwrap().status.success());
    std::thread::sleep(ttl);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(matches!(take.await, Err(Error::SessionLost(_))));
}

#[tokio::test]
async fn a_claim_dropped_during_its_report_fails_only_if_that_is_rejected() {
    let cluster = Cluster::ready("report-dropped", 1).await;
    ok(&cluster, "create next --jobs-max 1").await;
    put(&cluster, 2, "x").await;
    let session = cluster.session(&cluster.client(), 20 * TTL).await;
    let claims = session.queue("q").take().max(2).await.unwrap();
    for mut claim in claims {
        let report = claim.ack_and_put([NewJob::new("y").queue("next")]);
        drop(begin(report).await);
    }
    until(&cluster, "q", "claimed", 0).await;
    let totals = &stats(&cluster, "q").await["totals"];
    assert_eq!((&totals["done"], &totals["failed"]), (&1.into(), &1.into()));
}

#[tokio::test]
async fn a_graceful_stop_does_not_repeat_an_earlier_signal() {
    let cluster = Cluster::ready("work-signal-once", 1).await;
    put(&cluster, 1, "x").await;
    let job = "trap 'echo signalled' USR1; echo started; until [ -e go ]; do sleep 0.1; done; \
               sleep 0.5; true";
    let worker = shell(
        &cluster,
        &format!(r#"exec "$0" queue work q -- sh -c "{job}""#),
    );
    worker.printed("started").await;
    worker.signal(Signal::USR1);
    worker.printed("signalled").await;
    worker.signal(Signal::TERM);
    fs::write(cluster.directory().join("go"), "").unwrap();
    assert_eq!(worker.ended().await.stdout, "started\nsignalled\n");
}

#[tokio::test]
async fn a_graceful_stop_uses_no_attempt_of_a_job_that_never_ran() {
    let cluster = Cluster::ready("work-stop", 1).await;
    ok(&cluster, "create q --attempts 1").await;
    for _ in 0..10 {
        put(&cluster, 1_000, "x").await;
        let worker = cluster.begin(["queue", "work", "q", "--jobs", "8", "--", "cat"]);
        worker.printed("xxxx").await;
        worker.signal(Signal::TERM);
        assert_eq!(worker.ended().await.code, 0);
    }
    assert_eq!(stats(&cluster, "q").await["totals"]["failed"], 0);
}

#[tokio::test]
async fn a_worker_without_enough_descriptors_runs_fewer_jobs_and_fails_none() {
    let cluster = Cluster::ready("work-descriptors", 1).await;
    put(&cluster, 60, "x").await;
    let script = "ulimit -n 64; exec $0 queue work q --drain --jobs 50 -- sleep 0.2";
    let ended = shell(&cluster, script).ended().await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(ended.stderr.contains("fewer jobs"), "{ended:?}");
    let totals = &stats(&cluster, "q").await["totals"];
    assert_eq!(
        (&totals["done"], &totals["failed"]),
        (&60.into(), &0.into())
    );
}

#[tokio::test]
async fn drain_keeps_its_slots_for_jobs_that_jobs_put_and_waits_for_a_limit() {
    let cluster = Cluster::ready("work-drain", 1).await;
    ok(&cluster, "create q --rate 5/s").await;
    put(&cluster, 1, "first").await;
    // The three later jobs finish only if they run concurrently.
    let job = format!(
        "if [ $(cat) = first ]; then sleep 0.3; seq 3 | {CONCLAVE} queue put q --lines; exit; fi
        touch runs.$CONCLAVE_JOB; until [ $(ls runs.* | wc -l) = 3 ]; do sleep 0.05; done"
    );
    fs::write(cluster.directory().join("job"), job).unwrap();
    let worker = shell(&cluster, "exec $0 queue work q --drain --jobs 8 -- sh job");
    assert_eq!(worker.ended().await.code, 0);
    put(&cluster, 3, "x").await;
    ok(&cluster, "work q --drain -- true").await;
    assert_eq!(stats(&cluster, "q").await["totals"]["done"], 7);
}

#[tokio::test]
async fn a_job_waits_for_its_background_processes_but_not_for_a_daemon() {
    let cluster = Cluster::ready("work-daemon", 1).await;
    let job = "setsid timeout 60 sh -c 'until [ -e stop ]; do sleep 0.05; done; echo bye >&2; touch left' &
        (sleep 0.3; echo late) &";
    fs::write(cluster.directory().join("job"), job).unwrap();
    let worker = shell(&cluster, "exec $0 queue work q -- sh job");
    assert_eq!(ok(&cluster, "put q x --wait").await, "late");
    fs::write(cluster.directory().join("stop"), "").unwrap();
    eventually("the last words of the daemon", || async {
        let has_left = cluster.directory().join("left").exists();
        (has_left && worker.stderr().contains("bye")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_command_snoozes_its_job_only_with_the_flag() {
    let cluster = Cluster::ready("work-snooze", 1).await;
    put(&cluster, 1, "x").await;
    let work = [
        "queue", "work", "q", "--drain", "--snooze", "1h", "--", "sh", "-c", "exit 75",
    ];
    assert_eq!(cluster.run(work).await.code, 0);
    let job = queue(&cluster, "show 1 -o json").await.json();
    assert_eq!(
        (&job["status"], &job["attempts"]),
        (&"delayed".into(), &0.into())
    );
    ok(&cluster, "create q --backoff 1h").await;
    ok(&cluster, "reschedule 1").await;
    assert_eq!(cluster.run([&work[..4], &work[6..]].concat()).await.code, 1);
    assert!(ok(&cluster, "peek q").await.contains("again in"));
}

#[tokio::test]
async fn a_worker_without_a_permission_fails_at_once() {
    let cluster = Cluster::ready("work-denied", 1).await;
    let users = cluster.client().users();
    for name in ["root", "ann"] {
        users.add(name, Some("pw")).await.unwrap();
    }
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
    let ann = Client::builder(cluster.endpoints()).user("ann", "pw");
    let session = cluster.session(&ann.connect().unwrap(), TTL).await;
    let worker = session
        .queue("q")
        .worker()
        .run(async |_| Ok::<_, Error>(()));
    let ended = tokio::time::timeout(TTL, worker).await.unwrap();
    assert!(matches!(ended, Err(Error::Server { reason, .. }) if reason == "PERMISSION_DENIED"));
}

#[tokio::test]
async fn lines_with_headers_groups_and_odd_names_are_put_and_shown() {
    let cluster = Cluster::ready("work-lines", 1).await;
    let script = "seq 500 >in; $0 queue put q --lines --group g --header h=$(seq -s, 2000) <in";
    assert_eq!(
        shell(&cluster, script).ended().await.stdout,
        "500 jobs put\n"
    );
    until(&cluster, "q", "blocked", 499).await;
    assert!(ok(&cluster, "list").await.contains(" 499 "));

    let name = "a\x1b[2J";
    ok(&cluster, &format!("create {name} --jobs-max 1")).await;
    ok(&cluster, &format!("put {name} x")).await;
    let full = queue(&cluster, &format!("put {name} x")).await;
    assert!(full.code == 73 && !full.stderr.contains('\x1b'), "{full:?}");
}

#[tokio::test]
async fn a_worker_continues_after_its_binary_is_replaced() {
    let cluster = Cluster::ready("work-replaced", 1).await;
    let worker = shell(&cluster, "cp $0 copy; exec ./copy queue work q -- cat");
    until(&cluster, "q", "waiting", 1).await;
    fs::remove_file(cluster.directory().join("copy")).unwrap();
    put(&cluster, 1, "hello").await;
    worker.printed("hello").await;
}

#[tokio::test]
async fn a_command_may_acknowledge_its_own_job_and_continue() {
    let cluster = Cluster::ready("work-own-ack", 1).await;
    put(&cluster, 1, "x").await;
    let script = "$0 queue ack $CONCLAVE_JOB $CONCLAVE_JOB_TOKEN; sleep 1; echo more";
    let work = [
        "queue", "work", "q", "--drain", "--", "sh", "-c", script, CONCLAVE,
    ];
    assert_eq!(cluster.run(work).await.stdout, "more\n");
}

#[tokio::test]
async fn a_command_that_leaves_its_session_is_stopped_at_its_timeout() {
    let cluster = Cluster::ready("work-setsid", 1).await;
    ok(&cluster, "create q --attempts 1 --attempt-timeout 300ms").await;
    put(&cluster, 1, "x").await;
    let ended = queue(&cluster, "work q --drain --grace 1h -- setsid sleep 600").await;
    assert!(ended.stderr.contains("timed out"), "{ended:?}");
}

#[tokio::test]
async fn a_worker_keeps_its_session_while_its_output_is_read_slowly() {
    let cluster = Cluster::ready("work-slow-reader", 1).await;
    put(&cluster, 1, NewJob::new("x").keep_result(TTL)).await;
    let script = "$0 queue work q --ttl 4s --drain -- head -c 300000 /dev/zero | (sleep 6; wc -c)";
    assert_eq!(
        shell(&cluster, script).ended().await.stdout.trim(),
        "300000"
    );
    assert_eq!(stats(&cluster, "q").await["totals"]["done"], 1);
}

#[tokio::test]
async fn a_result_is_stored_if_retention_is_set_while_the_job_runs() {
    let cluster = Cluster::ready("late-retention", 1).await;
    let run = async |line: &str| cluster.run(line.split(' ')).await;
    let number = run("queue put q body").await.stdout;
    let script = r#""$0" queue work q --drain -- sh -c \
        'conclave queue create q --keep-result 1h >/dev/null; cat'"#;
    let script = format!("PATH=$(dirname \"$0\"):$PATH; {script}");
    assert_eq!(shell(&cluster, &script).ended().await.code, 0);
    let waited = run(&format!("queue wait {}", number.trim())).await;
    assert_eq!(waited.stdout, "body", "{waited:?}");
}

#[tokio::test]
async fn waiting_for_a_job_does_not_shorten_its_retention() {
    let cluster = Cluster::ready("wait-retention", 1).await;
    let run = async |line: &str| cluster.run(line.split(' ')).await;
    run("queue create q --keep-result 24h").await;
    assert_eq!(run("queue put q body --wait=1ms").await.code, 124);
    let take = run("queue take q -o json").await.json();
    let job = cluster.client().queues();
    let job = job.job(take["number"].as_u64().unwrap()).await.unwrap();
    assert_eq!(job.unwrap().job.unwrap().result_kept_ms, 24 * 3_600_000);
}

#[tokio::test]
async fn a_job_fails_if_its_output_is_neither_written_nor_stored() {
    let cluster = Cluster::ready("lost-output", 1).await;
    let run = async |line: String| cluster.run(line.split(' ')).await;
    // More than a pipe holds, so that the reader is gone before the end.
    let work = "--drain -- head -c 300000 /dev/zero";
    for (queue, settings, output, done) in [
        ("full", "", "> /dev/full", 0),
        ("unread", "", "| true", 0),
        ("kept", " --keep-result 1h", "> /dev/full", 1),
    ] {
        run(format!("queue create {queue} --attempts 1{settings}")).await;
        run(format!("queue put {queue} body")).await;
        let script = format!(r#""$0" queue work {queue} {work} {output}"#);
        let ended = shell(&cluster, &script).ended().await;
        assert_eq!(
            ended.stderr.contains("cannot write"),
            done == 0,
            "{ended:?}"
        );
        assert_eq!(stats(&cluster, queue).await["totals"]["done"], done);
    }
}
