//! Tests the Rust client with more waits than a session may have, failing handlers, and outages.

use std::{future, time::Duration};

use conclave_client::{Error, Job, JobOutcome, JobStatus, NewJob, Next, Session, SessionOptions};
use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, eventually, soon};
use rustix::process::Signal;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::support::cli::run;

const TTL: Duration = Duration::from_secs(60);

async fn revoke_sessions(cluster: &Cluster) {
    let client = cluster.client();
    for session in client.sessions().await.unwrap() {
        client.leases().revoke(session.session_id).await.unwrap();
    }
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn thousands_of_waiters_for_one_lock_block_neither_its_release_nor_another_lock() {
    let cluster = Cluster::ready("many-waiters", 1).await;
    let session = cluster.session(&cluster.client(), TTL).await;
    let held = session.lock("hot").await.unwrap();
    let mut waiters = JoinSet::new();
    for owner in 0..5_000 {
        waiters.spawn(session.lock("hot").owner(owner.to_string()).into_future());
    }
    cluster.waiters("hot", 1_025).await;
    drop(soon(session.lock("other")).await.unwrap());
    soon(held.release()).await.unwrap();
    for _ in 0..1_100 {
        drop(soon(waiters.join_next()).await.unwrap().unwrap().unwrap());
    }
}

#[tokio::test]
async fn waits_that_never_end_do_not_block_one_that_can() {
    let cluster = Cluster::ready("many-waits", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let held = session.lock("lock").await.unwrap();
    let mut waits = JoinSet::new();
    for number in 0..4_200 {
        let counter = session.counter(number.to_string());
        waits.spawn(async move { counter.wait(1).await });
    }
    let waiter = tokio::spawn(session.lock("lock").owner("waiter").into_future());
    tokio::task::yield_now().await;
    let steps = async {
        session.counter("4199").add(1).await.unwrap();
        waits.join_next().await.unwrap().unwrap().unwrap();
        held.release().await.unwrap();
        drop(waiter.await.unwrap().unwrap());
    };
    // Each step queues behind the polls of the 1,600 waits that have no room in the cluster.
    timeout(10 * TIMEOUT, steps).await.unwrap();
}

#[tokio::test]
async fn a_deadlock_of_nested_locks_with_different_owners_is_reported() {
    let cluster = Cluster::ready("nested", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let a = session.lock("a").owner("1").await.unwrap();
    let b = session.lock("b").owner("2").await.unwrap();
    let mut inner = JoinSet::new();
    inner.spawn(a.lock("b").owner("3").into_future());
    inner.spawn(b.lock("a").owner("4").into_future());
    let cycle = || async { client.deadlocks().await.unwrap().cycles.pop() };
    eventually("a deadlock", cycle).await;
}

#[tokio::test]
async fn a_deadline_holds_without_a_server_and_names_the_cause() {
    let mut cluster = Cluster::ready("deadline", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    cluster.kill(0);
    let tried = client.within(Duration::from_secs(1), session.lock("a"));
    let error = soon(tried).await.unwrap_err().to_string();
    assert!(error.contains("refused"), "{error}");
}

#[tokio::test]
async fn a_put_with_a_limit_says_whether_its_job_may_exist() {
    const LIMIT: Duration = Duration::from_millis(200);
    let mut cluster = Cluster::ready("put-within", 1).await;
    let queue = cluster.session(&cluster.client(), TTL).await.queue("q");
    assert!(queue.put_within(TIMEOUT, "first").await.unwrap().is_new);

    cluster.signal(0, Signal::STOP);
    let error = soon(queue.put_within(LIMIT, "sent")).await.unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}");

    // An attempt may still use the old connection, or be under way at the limit.
    cluster.kill(0);
    let (job, error) = eventually("a put that was never sent", || async {
        let job = NewJob::new("refused").key(format!("{:?}", Instant::now()));
        let error = queue.put_within(LIMIT, job.clone()).await.unwrap_err();
        (!error.may_have_applied()).then_some((job, error))
    })
    .await;
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("refused"), "{error}");

    cluster.spawn(0);
    assert!(queue.put_within(TIMEOUT, job).await.unwrap().is_new);
}

#[tokio::test]
async fn a_worker_outlasts_its_handlers_and_its_session() {
    let cluster = Cluster::ready("worker-outlasts", 1).await;
    run(&cluster, "queue create q --attempts 1 --keep-result 1h").await;
    let client = cluster.client();
    let worker = client.worker("q", SessionOptions::default());
    let _worker = tokio::spawn(worker.grace(Duration::ZERO).run(|job: Job| {
        assert_ne!(job.body(), "early", "before the future");
        async move {
            assert_ne!(job.body(), "late", "in the future");
            if job.body() == "hang" {
                future::pending::<()>().await;
            }
            Ok::<_, Error>(Next::result("done"))
        }
    }));
    let outcome = async |job: NewJob| {
        let session = cluster.session(&client, TTL).await;
        let put = session.queue("q").put(job).await.unwrap();
        soon(client.queues().wait(put.number)).await.unwrap()
    };
    let hang = NewJob::new("hang").attempt_timeout(Duration::from_millis(300));
    for (job, text) in [
        ("early".into(), "before the future"),
        ("late".into(), "in the future"),
        (hang, "timed out"),
    ] {
        let dead = outcome(job).await;
        let is_expected = matches!(&dead, JobOutcome::Dead(error) if error.contains(text));
        assert!(is_expected, "{dead:?}");
    }
    assert_eq!(outcome("ok".into()).await, JobOutcome::Done("done".into()));
    eventually("one session", || async {
        (client.sessions().await.unwrap().len() == 1).then_some(())
    })
    .await;
    revoke_sessions(&cluster).await;
    assert_eq!(outcome("ok".into()).await, JobOutcome::Done("done".into()));
}

#[tokio::test]
async fn a_stop_timeout_releases_running_jobs_and_holds_without_a_server() {
    let mut cluster = Cluster::ready("stop-timeout", 1).await;
    let client = cluster.client();
    let queue = cluster.session(&client, TTL).await.queue("q");
    let number = queue.put("job").await.unwrap().number;
    for is_down in [false, true] {
        let ((stop, stopped), (start, mut started)) = (oneshot::channel(), mpsc::channel(1));
        let worker = queue.worker();
        let worker = worker.until_with_timeout(async { stopped.await.unwrap() });
        let worker = tokio::spawn(worker.run(move |job: Job| {
            start.try_send(job.attempt()).unwrap();
            future::pending::<Result<(), Error>>()
        }));
        assert_eq!(soon(started.recv()).await, Some(1));
        if is_down {
            cluster.kill(0);
        } else {
            let job = client.queues().job(number).await.unwrap().unwrap();
            assert_ne!(job.status(), JobStatus::Ready);
        }
        stop.send(Duration::from_millis(10)).unwrap();
        soon(worker).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_blocks_its_thread_keeps_its_job_after_the_stop_timeout() {
    let cluster = Cluster::ready("stop-blocked", 1).await;
    let client = cluster.client();
    let queue = cluster.session(&client, TTL).await.queue("q");
    queue.put("job").await.unwrap();
    let (start, mut started) = mpsc::channel(1);
    let worker = client.worker("q", SessionOptions::default());
    let (stop, stopped) = oneshot::channel();
    let worker = worker.until_with_timeout(async { stopped.await.unwrap() });
    let worker = tokio::spawn(worker.run(move |_| {
        let start = start.clone();
        async move {
            let (unblock, blocked) = oneshot::channel::<()>();
            start.try_send(unblock).unwrap();
            tokio::task::block_in_place(|| blocked.blocking_recv().ok());
            future::pending::<Result<(), Error>>().await
        }
    }));
    let unblock = soon(started.recv()).await.unwrap();
    stop.send(Duration::ZERO).unwrap();
    soon(worker).await.unwrap().unwrap();
    let early = queue.take().wait(Duration::from_millis(200)).await;
    assert!(early.unwrap().is_empty());
    drop(unblock);
    assert_eq!(soon(queue.take()).await.unwrap()[0].attempt(), 1);
}

#[tokio::test]
async fn a_leader_loop_outlasts_its_session() {
    let cluster = Cluster::ready("lead", 1).await;
    let (client, mut terms) = (cluster.client(), 0);
    let campaign = |session: &Session| session.campaign("primary");
    let led = client.lead(SessionOptions::default(), campaign, |_| {
        terms += 1;
        let (cluster, term) = (&cluster, terms);
        async move {
            if term == 1 {
                revoke_sessions(cluster).await;
                future::pending::<()>().await;
            }
            term
        }
    });
    assert_eq!(soon(Box::pin(led)).await.unwrap(), 2);
}

#[tokio::test]
async fn the_commands_rejoin_after_a_lost_session() {
    let cluster = Cluster::ready("rejoin", 1).await;
    let worker = cluster.begin("queue work q --rejoin -- cat".split(' '));
    let script = "echo term; exec sleep 60";
    let leader = cluster.begin(["elect", "e", "me", "--rejoin", "--", "sh", "-c", script]);
    assert_eq!(run(&cluster, "queue put q a --wait").await.stdout, "a");
    leader.printed("term\n").await;
    revoke_sessions(&cluster).await;
    assert_eq!(run(&cluster, "queue put q b --wait").await.stdout, "b");
    leader.printed("term\nterm\n").await;
    for (process, code) in [(worker, 0), (leader, 143)] {
        process.signal(Signal::TERM);
        assert_eq!(process.ended().await.code, code);
    }
}

#[tokio::test]
async fn a_wait_that_lasts_says_what_it_waits_for() {
    let cluster = Cluster::ready("lasting", 1).await;
    let session = cluster.session(&cluster.client(), TTL).await;
    let _held = session.lock("held").await.unwrap();
    run(&cluster, "kv put shop/color green").await;
    let host = rustix::system::uname();
    let (host, pid) = (host.nodename().to_string_lossy(), std::process::id());
    let holder = format!("`held`: held by {host}/{pid} (session");
    let waits = [
        ("lock shop", "non-lock key `shop/color`"),
        ("elect shop me", "non-lock key `shop/color`"),
        ("lock free --with held", &holder),
        ("barrier b --parties 2", "2 parties at `b`"),
        ("queue put q a --wait", "in `q`, which is ready"),
    ];
    for (process, text) in waits.map(|(line, text)| (cluster.begin(line.split(' ')), text)) {
        let said = || async { process.stderr().contains(text).then_some(()) };
        eventually(text, said).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn an_abandoned_close_frees_the_locks_once_the_cluster_is_back() {
    let mut cluster = Cluster::ready("close-in-outage", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, 10 * TTL).await;
    let _held = session.lock("a").await.unwrap();
    cluster.kill(0);
    let patience = Duration::from_millis(500);
    timeout(patience, session.close()).await.unwrap_err();
    // Longer than the first repetition tries.
    sleep(Duration::from_secs(6)).await;

    cluster.spawn(0);
    cluster.leader().await;
    drop(soon(client.lock("a")).await.unwrap());
}
