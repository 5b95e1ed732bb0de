//! Tests what happens between the moment that a job is told to stop and the end of its handler.

use std::{fs, sync::Arc, time::Duration};

use conclave_client::{Error, Job, NewJob, SessionOptions};
use conclave_harness::{Cluster, Process, reported};
use conclave_testkit::soon;
use rustix::process::Signal;
use tokio::sync::{Notify, mpsc};

use crate::support::{
    client::LONG,
    queues::{ok, stats, until},
};

/// Well below the 30 seconds after which a place is freed anyway.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(20);

/// A worker whose job `first` runs until a SIGTERM, and then until the file `go` exists.
fn worker(cluster: &Cluster) -> Process {
    let script = r#"name=$(cat); echo "$name starts"; [ "$name" = first ] || exit 0
        trap 'echo told; until [ -e go ]; do sleep 0.05; done; echo first stops; exit 0' TERM
        echo ready; sleep 600 & wait"#;
    let line = "queue work q --jobs 2 --ttl 10m --grace 10m -- sh -c".split(' ');
    let mut command = cluster.conclave(line.chain([script]));
    Process::start(
        cluster.directory(),
        command.current_dir(cluster.directory()),
    )
}

#[tokio::test]
async fn the_next_job_of_a_group_starts_once_a_cancelled_command_has_exited() {
    let cluster = Cluster::ready("stop-command", 1).await;
    let first = ok(&cluster, "put q first --group ann").await;
    ok(&cluster, "put q second --group ann").await;
    let worker = worker(&cluster);
    worker.printed("ready").await;
    ok(&cluster, &format!("cancel {first}")).await;
    worker.printed("told").await;
    assert!(ok(&cluster, "list").await.contains("jobs stopping"));
    assert_eq!(stats(&cluster, "q").await["stopping"], 1);
    fs::write(cluster.directory().join("go"), "").unwrap();
    let next = worker.printed("first stops\nsecond starts");
    tokio::time::timeout(CONFIRMED_WITHIN, next).await.unwrap();
}

#[tokio::test]
async fn a_command_that_gets_a_second_signal_gives_its_job_back() {
    let cluster = Cluster::ready("stop-twice", 1).await;
    ok(&cluster, "put q first --attempts 1").await;
    fs::write(cluster.directory().join("go"), "").unwrap();
    let worker = worker(&cluster);
    worker.printed("ready").await;
    worker.signal(Signal::TERM);
    reported(&worker, "signal again").await;
    worker.signal(Signal::TERM);
    assert_eq!(worker.ended().await.code, 0);
    assert_eq!(stats(&cluster, "q").await["ready"], 1);
}

#[tokio::test]
async fn a_worker_frees_a_place_once_its_handler_has_returned_or_is_dropped() {
    let cluster = Cluster::ready("stop-handler", 1).await;
    let client = cluster.client();
    for (name, grace) in [("returns", LONG), ("dropped", Duration::from_millis(100))] {
        let queue = client.queue(name);
        let jobs = ["first", "second"].map(|body| NewJob::new(body).group("ann").keep_result(LONG));
        let put = queue.put_all(jobs).await.unwrap();
        let go = Arc::new(Notify::new());
        let gate = Arc::clone(&go);
        let handle = move |job: Job| {
            let gate = Arc::clone(&gate);
            async move {
                if job.body() == "first" {
                    gate.notified().await;
                }
                Ok::<_, Error>(())
            }
        };
        let options = SessionOptions {
            ttl: LONG,
            ..SessionOptions::default()
        };
        tokio::spawn(
            client
                .worker(name, options)
                .concurrency(2)
                .grace(grace)
                .run(handle),
        );
        until(&cluster, name, "claimed", 1).await;
        queue.job(put[0].number).cancel().await.unwrap();
        if name == "returns" {
            assert_eq!(stats(&cluster, name).await["stopping"], 1);
            go.notify_one();
        }
        let second = queue.job(put[1].number);
        tokio::time::timeout(CONFIRMED_WITHIN, second.wait())
            .await
            .unwrap()
            .unwrap();
    }
}

#[tokio::test]
async fn a_rejected_completion_frees_the_place_too() {
    let cluster = Cluster::ready("stop-complete", 1).await;
    let queue = cluster.session(&cluster.client(), LONG).await.queue("q");
    queue.put(NewJob::new("x").group("ann")).await.unwrap();
    let mut claim = queue.take().await.unwrap().remove(0);
    queue.job(claim.number()).cancel().await.unwrap();
    assert_eq!(stats(&cluster, "q").await["stopping"], 1);
    let completed = claim.ack_and_put(["next"]).await;
    assert!(matches!(completed, Err(Error::ClaimLost { .. })));
    assert_eq!(stats(&cluster, "q").await["stopping"], 0);
}

#[tokio::test]
async fn the_waits_of_a_handler_end_with_its_job() {
    let cluster = Cluster::ready("stop-waits", 1).await;
    let client = cluster.client();
    let _held = client.lock("busy").await.unwrap();
    let never = client.queue("idle").put("x").await.unwrap().number;
    let job = client.queue("q").put("x").await.unwrap().number;
    let (sender, mut ended) = mpsc::unbounded_channel();
    let own = client.clone();
    let handle = move |_| {
        let (client, sender) = (own.clone(), sender.clone());
        async move {
            let session = client.shared_session().await?;
            let (counter, barrier) = (session.counter("c"), session.barrier("b", 2));
            let queues = client.queues();
            let errors = tokio::join!(
                async { client.lock("busy").await.err() },
                async { counter.wait(1).await.err() },
                async { barrier.wait().await.err() },
                async { queues.wait(never).await.err() },
            );
            sender.send(<[_; 4]>::from(errors)).unwrap();
            Ok::<_, Error>(())
        }
    };
    tokio::spawn(client.queue("q").worker().grace(LONG).run(handle));
    cluster.waiters("busy", 1).await;
    client.queue("q").job(job).cancel().await.unwrap();
    for error in soon(ended.recv()).await.unwrap() {
        assert!(matches!(error, Some(Error::ClaimLost { .. })), "{error:?}");
    }
}
