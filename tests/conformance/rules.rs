//! What every client owes its user in a busy program, behind a proxy, and in an outage.

use std::time::Duration;

use conclave_client::{Error, JobOutcome, NewJob, QueueSettings};
use conclave_harness::Cluster;
use conclave_testkit::{Link, Proxy, eventually, ready};
use rustix::process::Signal;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    driver::{Call, Driver},
    scene::{Scene, Subject, connected, contenders, count_contenders, counter_above},
    way::Way,
};
use crate::support::{
    client::{LONG, MEDIUM, SHORT},
    queues::{jobs, ok, takes_above},
    silencer::Silencer,
};

/// More waiters than a session has request IDs, a connection has streams, or a process has files.
pub async fn many_waiters(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(MEDIUM).await;
    let mut held = driver.send("lock a").granted().await;
    let mut waiting = JoinSet::from_iter((0..5_000).map(|_| driver.send("lock a").granted()));
    sleep(MEDIUM).await;
    assert!(count_contenders(&scene.client, "a").await > Some(1));

    assert_eq!(driver.ok(format!("status {}", held.id)).await, "HELD");
    assert_responsive(&mut driver).await;
    for _ in 0..3 {
        driver.ok(format!("release {}", held.id)).await;
        held = waiting.join_next().await.unwrap().unwrap();
        assert!(scene.client.check("a", held.token).await.unwrap());
    }
}

/// Waiters for different locks cannot queue behind one another.
pub async fn many_held_locks(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let names = Vec::from_iter((0..300).map(|number| format!("held/{number}")));
    let mut held = Vec::new();
    for name in &names {
        held.push(scene.session.lock(name).await.unwrap());
    }
    let mut waiting = Vec::from_iter(names.iter().map(|it| driver.send(format!("lock {it}"))));
    contenders(&scene.client, &names[0], 2).await;

    assert_responsive(&mut driver).await;
    held.pop().unwrap().release().await.unwrap();
    waiting.pop().unwrap().granted().await;
}

/// Asserts that calls succeed which need not wait.
async fn assert_responsive(driver: &mut Driver) {
    let free = driver.send("lock free").granted().await;
    driver.ok(format!("release {}", free.id)).await;
    driver.ok("add other").await;
}

/// More running jobs than nginx allows streams, for longer than the TTL.
pub async fn many_long_jobs(subject: &Subject) {
    const JOBS: u64 = 150;
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(MEDIUM).await);
    let held = driver.send("lock a").granted().await;
    let cancelled = scene.put("q", format!("sleep {}", LONG.as_millis())).await;
    let _serving = driver.send(format!("serve q {JOBS}"));
    // A worker may skip a job that is cancelled before its handler has started.
    scene.assert_served("q").await;
    let bodies = (1..JOBS).map(|_| format!("sleep {}", MEDIUM.as_millis()));
    scene.session.queue("q").put_all(bodies).await.unwrap();
    jobs(client, "q", (0, JOBS)).await;

    client.queues().cancel(&[cancelled]).await.unwrap();
    counter_above(client, "q-ended", 0).await;
    assert_responsive(&mut driver).await;
    jobs(client, "q", (0, 0)).await;
    let totals = client.queues().stats("q").await.unwrap().unwrap().totals;
    let totals = totals.unwrap();
    assert_eq!((totals.done, totals.failed), (JOBS, 0));
    assert_eq!(client.counter_value("q-ended").await.unwrap(), Some(1));
    driver.ok(format!("release {}", held.id)).await;
}

/// nginx closes a connection after 1,000 requests.
pub async fn many_requests(subject: &Subject) {
    const BATCH: u64 = 50;
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let held = driver.send("lock a").granted().await;
    let waiting = driver.send("lock a");
    for first in (1..1_100).step_by(BATCH.try_into().unwrap()) {
        let mut values = Vec::new();
        for addition in Vec::from_iter((0..BATCH).map(|_| driver.send("add c"))) {
            values.push(addition.ok().await.parse::<u64>().unwrap());
        }
        values.sort_unstable();
        assert_eq!(values, Vec::from_iter(first..first + BATCH));
    }
    driver.ok(format!("release {}", held.id)).await;
    waiting.granted().await;
}

/// A member hangs behind a balancer that closes no connection, such as a Kubernetes Service. New
/// connections to the only address work.
pub async fn connections_hung(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let proxy = Proxy::start(scene.front.endpoints[0].clone()).await;
    let mut driver = connected(subject.program.start(&proxy.endpoints, MEDIUM)).await;
    let held = driver.send("lock a").granted().await;
    let other = scene.session.lock("b").await.unwrap();
    let (waiting, _serving) = (driver.send("lock b"), driver.send("serve q 1"));
    contenders(&scene.client, "b", 2).await;
    takes_above(&scene.client, "q", 0).await;

    proxy.set(Link::Hung);
    sleep(MEDIUM).await;
    assert_eq!(driver.ok(format!("status {}", held.id)).await, "HELD");
    other.release().await.unwrap();
    waiting.granted().await;
    scene.assert_served("q").await;
    scene.client.force_release("a", "test", None).await.unwrap();
    assert_eq!(driver.ok(format!("lost {}", held.id)).await, "FORCED test");
}

pub async fn allow_one_attempt(scene: &Scene<'_>, queue: &str) {
    let settings = QueueSettings {
        attempts_max: Some(1),
        ..QueueSettings::default()
    };
    let queues = scene.client.queues();
    queues.configure(queue, settings).await.unwrap();
}

/// The worker has one slot, so each job also shows that the previous one has freed it.
pub async fn handlers_fail(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    allow_one_attempt(&scene, "q").await;
    let serving = driver.send("serve q 1");
    let hanging = NewJob::new("hang").attempt_timeout(Duration::from_secs(1));
    for job in [NewJob::new("fail"), NewJob::new("crash"), hanging] {
        let outcome = scene.outcome(scene.put("q", job).await).await;
        assert!(matches!(outcome, JobOutcome::Dead(_)), "{outcome:?}");
    }
    scene.assert_served("q").await;

    scene.put("q", "hang").await;
    jobs(&scene.client, "q", (0, 1)).await;
    driver.ok(format!("stop {} 100", serving.id)).await;
}

/// Deadlines hold while the server hangs, after it has died, and if it was never reached.
pub async fn no_server(subject: &Subject) {
    let mut scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let mut workers = Vec::new();
    for queue in ["q", "r"] {
        scene
            .put(queue, format!("sleep {}", LONG.as_millis()))
            .await;
        workers.push(driver.send(format!("serve {queue} 2")));
        jobs(&scene.client, queue, (0, 1)).await;
    }

    scene.cluster.signal(0, Signal::STOP);
    give_up(&mut driver, &workers[0]).await;
    scene.cluster.kill(0);
    let mut late = subject.program.start(&scene.front.endpoints, LONG);
    let serving = late.send("serve q 1");
    let (_, message) = tokio::join!(
        give_up(&mut driver, &workers[1]),
        give_up(&mut late, &serving)
    );
    let causes = ["connect", "502", &scene.front.endpoints[0]];
    let names_cause = causes.iter().any(|it| message.to_lowercase().contains(it));
    assert!(names_cause, "no cause in: {message}");
}

/// Tries a lock and stops a worker, both with a deadline. Returns the error of the first.
async fn give_up(driver: &mut Driver, worker: &Call) -> String {
    /// Ten times the deadlines, but less than a client that ignores them keeps retrying.
    const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
    let trying = timeout(REPLY_TIMEOUT, driver.send("try a 2000").reply());
    let error = trying.await.expect("the deadline holds").unwrap_err();
    assert!(error.starts_with("UNAVAILABLE "), "{error}");
    let stopping = timeout(REPLY_TIMEOUT, driver.ok(format!("stop {} 500", worker.id)));
    stopping.await.expect("the stop timeout holds");
    error
}

/// nginx rejects a request of more than 1 MiB with 413, and counts a whole stream as one request.
pub async fn too_large(subject: &Subject) {
    const BODY_BYTES_MAX: usize = 1 << 20;
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let held = driver.send("lock a").granted().await;
    let waiting = driver.send("lock a");
    let mut enqueued = 0;
    for (bytes, fits) in [
        (BODY_BYTES_MAX, subject.way != Way::Nginx),
        (5 * BODY_BYTES_MAX, false),
    ] {
        let (large, small) = (
            driver.send(format!("fill q {bytes}")),
            driver.send("fill q 1"),
        );
        small.ok().await;
        let reply = large.reply().await;
        assert_eq!(reply.is_ok(), fits, "{bytes} bytes: {reply:?}");
        let is_temporary = |it: String| it.starts_with("UNAVAILABLE") || it.starts_with("OUTCOME");
        assert!(!reply.clone().is_err_and(is_temporary), "{reply:?}");
        enqueued += 1 + u64::from(fits);
    }
    // Each of these fits, but their sum does not.
    for bytes in [10_000, 400_000] {
        let fills = (0..=BODY_BYTES_MAX / bytes).map(|_| driver.send(format!("fill q {bytes}")));
        for fill in Vec::from_iter(fills) {
            fill.ok().await;
            enqueued += 1;
        }
    }
    jobs(&scene.client, "q", (enqueued, 0)).await;
    driver.ok(format!("release {}", held.id)).await;
    waiting.granted().await;
}

/// Workers and leader loops outlast their sessions, and may start during the outage.
pub async fn long_outage(subject: &Subject) {
    let mut scene = Scene::new(subject).await;
    let mut driver = scene.driver(SHORT).await;
    let _loops = ["serve q 1", "lead e"].map(|it| driver.send(it));
    scene.assert_served("q").await;
    let terms = counter_above(&scene.client, "e", 0).await;

    scene.cluster.kill(0);
    let mut late = subject.program.start(&scene.front.endpoints, SHORT);
    let _late_loops = ["serve r 1", "lead f"].map(|it| late.send(it));
    sleep(3 * SHORT).await;
    restart(&mut scene.cluster).await;
    counter_above(&scene.client, "e", terms).await;
    counter_above(&scene.client, "f", 0).await;
    scene.assert_served("q").await;
    scene.assert_served("r").await;
}

async fn restart(cluster: &mut Cluster) {
    cluster.spawn(0);
    ready(cluster.ports(0).0).await;
}

pub async fn deadlock(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (mut one, mut other) = (scene.driver(LONG).await, scene.driver(LONG).await);
    let (aborted, nested) = (one.send("nest a b c"), other.send("nest b a c"));
    let cycle = eventually("a reported deadlock", || async {
        scene.client.deadlocks().await.ok()?.cycles.pop()
    })
    .await;
    let mut locks = Vec::from_iter(cycle.waits.iter().map(|it| &it.lock));
    locks.sort_unstable();
    assert_eq!(locks, ["a", "b"]);
    one.ok(format!("abort {}", aborted.id)).await;
    nested.ok().await;
}

/// The dead worker's session lives on, and its take is first in line.
pub async fn worker_killed(subject: &Subject) {
    let scene = Scene::new(subject).await;
    allow_one_attempt(&scene, "q").await;
    let (mut killed, mut live) = (scene.driver(LONG).await, scene.driver(LONG).await);
    killed.send("serve q 1");
    let takes = takes_above(&scene.client, "q", 0).await;
    let _serving = live.send("serve q 1");
    takes_above(&scene.client, "q", takes).await;

    drop(killed);
    sleep(SHORT).await;
    scene.assert_served("q").await;
}

/// The follow-up job of a worker does not fit. That is no fault of the job, so it keeps its attempt.
pub async fn space_short(subject: &Subject) {
    // In memory, large bodies use up the quota quickly.
    let flags = &["--quota-backend-bytes=1048576", "--queue-disk-bytes=0"];
    let scene = Scene::with_flags(subject, flags).await;
    let job = scene.put("from", "job").await;
    for bytes in [20_000, 0] {
        loop {
            match scene.session.queue("to").put(vec![0; bytes]).await {
                Ok(_) => {}
                Err(Error::QueueFull { .. }) => break,
                Err(error) => panic!("{error}"),
            }
        }
    }
    let mut driver = scene.driver(LONG).await;
    let stopped = driver.send("work from to 0");
    jobs(&scene.client, "from", (0, 1)).await;
    sleep(Duration::from_secs(2)).await;
    let stats = scene.client.queues().stats("from").await.unwrap().unwrap();
    assert_eq!((stats.claimed, stats.totals.unwrap().failed), (1, 0));
    driver.ok(format!("abort {}", stopped.id)).await;
    jobs(&scene.client, "from", (1, 0)).await;

    let _working = driver.send("work from to 0");
    jobs(&scene.client, "from", (0, 1)).await;
    assert_eq!(scene.cluster.run(["queue", "purge", "to"]).await.code, 0);
    assert_eq!(scene.outcome(job).await, JobOutcome::Done("".into()));
    jobs(&scene.client, "to", (1, 0)).await;
}

/// More matches than one step changes. No worker gets one because the job before it went first.
pub async fn matches_changed(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    let (queue, job) = (scene.session.queue("q"), NewJob::new("doomed").group("g"));
    ok(&scene.cluster, "create q --group-concurrency 1000").await;
    queue.put(job.clone().key("k")).await.unwrap();
    for _ in 0..2 {
        queue.put_all(vec![job.clone(); 550]).await.unwrap();
        let claims = queue.take().max(1_000).await.unwrap().into_iter();
        let buried = JoinSet::from_iter(claims.map(|claim| claim.bury("broken")));
        assert!(buried.join_all().await.iter().all(Result::is_ok));
    }
    queue.put(NewJob::new("spared").key("k")).await.unwrap();
    assert_eq!(driver.ok("redrive q doomed").await, "1100 1");
    let stats = client.queues().stats("q").await.unwrap().unwrap();
    assert_eq!((stats.ready + stats.blocked, stats.dead), (1_101, 1));

    let queue = scene.session.queue("r");
    queue.put(job.clone().delay(LONG)).await.unwrap();
    for _ in 0..2 {
        queue.put_all(vec![job.clone(); 1_000]).await.unwrap();
    }
    let worker = tokio::spawn(queue.take().into_future());
    takes_above(client, "r", 0).await;
    assert_eq!(driver.ok("cancel r doomed").await, "2001 0");
    assert_eq!(driver.ok("cancel r doomed").await, "0 0");
    queue.put("wanted").await.unwrap();
    assert_eq!(worker.await.unwrap().unwrap()[0].body(), "wanted");
}

/// Only renewals can tell the worker that a claim has ended.
pub async fn cancelled_in_silence(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let silencer = Silencer::start(scene.front.endpoints[0].clone()).await;
    silencer.silence();
    let client = &scene.client;
    let mut driver = connected(subject.program.start(&silencer.endpoints, MEDIUM)).await;
    let long = format!("sleep {}", LONG.as_millis());
    scene.put("q", long.clone()).await;
    let cancelled = scene.put("q", long).await;
    let _serving = driver.send("serve q 3");
    jobs(client, "q", (0, 2)).await;
    scene.assert_served("q").await;

    client.queues().cancel(&[cancelled]).await.unwrap();
    counter_above(client, "q-ended", 0).await;
    scene.assert_served("q").await;
    assert_eq!(client.counter_value("q-ended").await.unwrap(), Some(1));
    jobs(client, "q", (0, 1)).await;
}
