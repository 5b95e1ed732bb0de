//! Tests how the Rust client's worker runs jobs that may be crashing their workers.

use std::{future, task::Poll, time::Duration};

use conclave_client::{Client, Error, Job, NewJob, Queue, SessionOptions};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::timeout,
};

use crate::{
    queue_policies::ok,
    support::{Cluster, TIMEOUT, eventually},
};

const TTL: Duration = Duration::from_secs(600);

/// A queue whose jobs have two attempts.
struct Scene {
    cluster: Cluster,
    client: Client,
    queue: Queue,
}

/// A worker with four slots, whose jobs run until the test ends them.
struct Served {
    started: mpsc::UnboundedReceiver<(Job, oneshot::Sender<()>)>,
    stop: oneshot::Sender<Duration>,
    worker: JoinHandle<Result<(), Error>>,
}

impl Scene {
    async fn new() -> Self {
        let cluster = Cluster::ready("isolation", 1).await;
        ok(&cluster, "create q --attempts 2").await;
        let client = cluster.client();
        let queue = cluster.session(&client, TTL).await.queue("q");
        Self {
            cluster,
            client,
            queue,
        }
    }

    /// Enqueues and claims jobs. Awaiting the result loses their worker, which makes them suspects.
    async fn doomed(&self, count: usize) -> impl Future<Output = ()> {
        self.queue.put_all(vec!["suspect"; count]).await.unwrap();
        let session = self.cluster.session(&self.client, TTL).await;
        let claims = session.queue("q").take().max(100).await.unwrap();
        assert_eq!(claims.len(), count);
        async move {
            self.client.leases().revoke(session.id()).await.unwrap();
            drop(claims);
        }
    }

    fn serve(&self) -> Served {
        let ((starts, started), (stop, stopped)) = (mpsc::unbounded_channel(), oneshot::channel());
        let worker = self.client.worker("q", options()).concurrency(4);
        let worker = worker.until_with_timeout(async { stopped.await.unwrap_or_default() });
        let worker = tokio::spawn(worker.run(move |job| {
            let (end, ended) = oneshot::channel();
            starts.send((job, end)).unwrap();
            ended
        }));
        Served {
            started,
            stop,
            worker,
        }
    }

    /// The numbers of unclaimed jobs, claimed jobs and waiting takes.
    async fn counts(&self) -> (u64, u64, u64) {
        let it = self.client.queues().stats("q").await.unwrap().unwrap();
        (it.ready + it.retrying, it.claimed, it.waiting)
    }

    async fn until(&self, counts: (u64, u64, u64)) {
        eventually(&format!("the counts {counts:?}"), || async {
            (self.counts().await == counts).then_some(())
        })
        .await;
    }

    /// Starts an ordinary job, and lets the worker find two suspects. Returns the end of that job.
    async fn draining(&self) -> (Served, oneshot::Sender<()>) {
        let lose = self.doomed(2).await;
        self.queue.put("ordinary").await.unwrap();
        let mut served = self.serve();
        let (_, end) = served.next().await;
        self.until((0, 3, 1)).await;
        lose.await;
        self.until((2, 1, 0)).await;
        (served, end)
    }
}

impl Served {
    async fn next(&mut self) -> (Job, oneshot::Sender<()>) {
        let started = timeout(TIMEOUT, self.started.recv()).await;
        started.unwrap().unwrap()
    }

    async fn stop_at_once(self) {
        self.stop.send(Duration::ZERO).unwrap();
        let ended = timeout(TIMEOUT, self.worker).await;
        ended.unwrap().unwrap().unwrap();
    }
}

fn options() -> SessionOptions {
    SessionOptions {
        ttl: TTL,
        ..SessionOptions::default()
    }
}

#[tokio::test]
async fn suspects_wait_in_the_queue_for_running_jobs_and_then_run_one_by_one() {
    let scene = Scene::new().await;
    let (mut served, end) = scene.draining().await;
    assert!(served.started.is_empty());
    end.send(()).unwrap();
    for left in [1, 0] {
        let (job, end) = served.next().await;
        assert_eq!((job.attempt(), scene.counts().await), (2, (left, 1, 0)));
        end.send(()).unwrap();
    }
    scene.queue.put_all(["ordinary"; 4]).await.unwrap();
    scene.until((0, 4, 0)).await;
}

#[tokio::test]
async fn a_stop_ends_the_wait_for_running_jobs() {
    let scene = Scene::new().await;
    let (served, _end) = scene.draining().await;
    served.stop_at_once().await;
    scene.until((3, 0, 0)).await;
}

#[tokio::test]
async fn a_stop_at_any_point_costs_no_suspect_its_last_attempt() {
    let scene = Scene::new().await;
    scene.doomed(2).await.await;
    for polls in 0.. {
        // The worker polls its stop whenever it wakes.
        let (starts, mut started) = mpsc::unbounded_channel();
        let mut left = polls;
        let (seen, was_seen) = oneshot::channel();
        let stop = async move {
            let countdown = future::poll_fn(|_| {
                left -= 1;
                if left < 0 {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            });
            tokio::select! {
                () = countdown => {}
                _ = started.recv() => seen.send(()).unwrap(),
            }
            Duration::ZERO
        };
        let worker = scene.queue.worker().concurrency(4).until_with_timeout(stop);
        let run = worker.run(|_| {
            starts.send(()).ok();
            future::pending::<Result<(), Error>>()
        });
        timeout(TIMEOUT, run).await.unwrap().unwrap();
        scene.until((2, 0, 0)).await;
        if was_seen.await.is_ok() {
            break;
        }
    }
}

#[tokio::test]
async fn a_worker_continues_when_its_suspect_is_cancelled_or_its_session_is_lost() {
    let scene = Scene::new().await;
    scene.doomed(2).await.await;
    let mut served = scene.serve();
    let (cancelled, _hangs) = served.next().await;
    ok(&scene.cluster, &format!("cancel {}", cancelled.number())).await;
    let (lost, _hangs) = served.next().await;
    scene.queue.put("ordinary").await.unwrap();
    let info = scene.client.queues().job(lost.number()).await.unwrap();
    let session = info.unwrap().session_id;
    scene.client.leases().revoke(session).await.unwrap();
    assert_eq!(served.next().await.0.body(), "ordinary");
}

#[tokio::test]
async fn retries_after_ordinary_failures_run_together() {
    let scene = Scene::new().await;
    let jobs = vec![NewJob::new("failed"); 3];
    scene.queue.put_all(jobs).await.unwrap();
    for claim in scene.queue.take().max(3).await.unwrap() {
        claim.nack_for("failed", Duration::ZERO).await.unwrap();
    }
    let _served = scene.serve();
    scene.until((0, 3, 1)).await;
}
