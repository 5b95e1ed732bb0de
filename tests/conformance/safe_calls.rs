//! The ordinary call does what it says, reaches only what it names, and stops when its right to run ends.

use std::time::Duration;

use conclave_client::JobOutcome;
use conclave_testkit::eventually;
use tokio::time::timeout;

use super::{
    driver::Driver,
    scene::{Scene, Subject, contenders, counter_above},
};
use crate::support::{
    client::LONG,
    queues::{jobs, ok, queue},
};

/// Less than the cluster waits for a holder that never says that it has stopped.
const BEFORE_GIVING_UP: Duration = Duration::from_secs(20);

/// A queue's handle reaches neither the jobs nor the schedules of another queue.
pub async fn own_queue(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let _serving = driver.send("serve payroll 1");
    let done = scene.put("payroll", "sleep 0").await;
    assert_eq!(
        driver.ok(format!("result payroll {done} 60000")).await,
        "done"
    );
    assert_eq!(
        driver.fails(format!("result docs {done} 1000")).await,
        "NOT_FOUND"
    );

    let waiting = scene.put("mail", "").await;
    assert_eq!(
        driver.ok(format!("cancel-job docs {waiting}")).await,
        "false"
    );
    assert_eq!(
        driver.ok(format!("cancel-job mail {waiting}")).await,
        "true"
    );

    driver.ok("schedule mail nightly").await;
    assert_eq!(driver.fails("schedule docs nightly").await, "NAME_IN_USE");
    driver.ok("unschedule docs nightly").await;
    assert!(ok(&scene.cluster, "schedules").await.contains("nightly"));
    driver.ok("unschedule mail nightly").await;
    driver.ok("schedule docs nightly").await;
}

/// Without `keep_result`, one can wait for a job's end, but gets no made-up result.
pub async fn result_not_kept(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    // The retained key lets a wait find the job even if it begins after the end.
    let job = ok(&scene.cluster, "put q --unique k --unique-for 1h").await;
    let job = job.trim();
    let (result, end) = (
        driver.send(format!("result q {job} 60000")),
        driver.send(format!("wait q {job} 60000")),
    );
    ok(&scene.cluster, "work q --drain -- echo 42").await;
    end.ok().await;
    let error = result.reply().await.unwrap_err();
    let names_the_option = error.to_lowercase().replace('_', "").contains("keepresult");
    assert!(
        error.starts_with("RESULT_DROPPED") && names_the_option,
        "{error}"
    );
}

/// A put says whether it was a duplicate, and fails if its job would not run as asked.
pub async fn puts_explained(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let first = driver.ok("put-with q x key=k group=g").await;
    let again = driver.ok("put-with q x key=k group=g").await;
    assert_eq!(
        first.strip_suffix(" new").unwrap(),
        again.strip_suffix(" duplicate").unwrap()
    );
    let moved = driver.fails("put-with q x key=k group=h replace").await;
    assert!(moved.starts_with("INVALID_ARGUMENT"), "{moved}");
    ok(&scene.cluster, "create q --attempts 1").await;
    queue(&scene.cluster, "work q --drain -- false").await;
    let dead = driver.fails("put-with q x key=k group=g").await;
    assert!(dead.starts_with("KEY_OF_DEAD_JOB"), "{dead}");
    driver.ok("put-with q x key=k group=g replace").await;

    let unknown = driver.fails("put-with w x after=boko").await;
    assert!(unknown.starts_with("UNKNOWN_BATCH"), "{unknown}");
    driver.ok("put-with w x after=boko allow_empty").await;
    driver.ok("put-with w x batch=book").await;
    driver.ok("put-with w x after=book").await;

    let empty = driver.send("put-with e x group=").reply().await;
    match empty {
        Ok(reply) => assert_eq!(reply, "unsupported"),
        Err(error) => assert!(error.starts_with("INVALID_ARGUMENT"), "{error}"),
    }
    let damaged = driver.fails("damaged e").await;
    assert!(damaged.starts_with("INVALID_ARGUMENT"), "{damaged}");
    assert_eq!(scene.client.queues().stats("e").await.unwrap(), None);
}

/// The next job of a group starts when the cancelled one has stopped: no sooner, and not much later.
pub async fn cancelled_job_stops(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    let grouped = |body| conclave_client::NewJob::new(body).group("g");
    let first = scene.put("q", grouped("linger 1000")).await;
    let second = scene.put("q", grouped("sleep 0")).await;
    let _serving = driver.send("serve q 2");
    counter_above(client, "q-started", 0).await;
    client.queues().cancel(&[first]).await.unwrap();
    let outcome = timeout(BEFORE_GIVING_UP, scene.outcome(second)).await;
    assert_eq!(
        outcome.expect("the worker confirms"),
        JobOutcome::Done("done".into())
    );
    assert_eq!(client.counter_value("q-ended").await.unwrap(), Some(1));
}

/// A handler that returns because it was told to stop has not done its job.
pub async fn stopped_job_returns(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    scene.put("q", "linger 0").await;
    let serving = driver.send("serve q 1");
    counter_above(client, "q-started", 0).await;
    driver.ok(format!("stop {} 1", serving.id)).await;
    jobs(client, "q", (1, 0)).await;
}

/// A handler's wait for a lock ends with its job.
pub async fn wait_ends_with_job(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    let _held = scene.session.lock("a").await.unwrap();
    let job = scene.put("q", "lock a").await;
    let _serving = driver.send("serve q 1");
    contenders(client, "a", 2).await;
    client.queues().cancel(&[job]).await.unwrap();
    contenders(client, "a", 1).await;
}

/// A block whose lock was taken away writes nothing more, and its successor starts when it has ended.
pub async fn lost_block_stops(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    let block = driver.send("within a q");
    counter_above(client, "a-entered", 0).await;
    client
        .force_release("a", "it is stuck", None)
        .await
        .unwrap();
    let next = timeout(BEFORE_GIVING_UP, scene.session.lock("a")).await;
    let _next = next.expect("the holder confirms").unwrap();
    let bodies = ok(&scene.cluster, "peek q").await;
    assert!(
        bodies.contains("recorded") && !bodies.contains("stale"),
        "{bodies}"
    );
    assert_eq!(block.ok().await, "refused");
}

/// A former holder that releases or resigns lets its successor start.
pub async fn forced_holder_confirms(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    for contest in ["lock", "campaign"] {
        let held = driver.send(format!("{contest} a")).granted().await;
        scene
            .client
            .force_release("a", "it is stuck", None)
            .await
            .unwrap();
        driver.ok(format!("lost {}", held.id)).await;
        assert_blocked(&mut driver, "a").await;
        driver.fails(format!("release {}", held.id)).await;
        let is_free = eventually("the lock is free", || async {
            scene.session.lock("a").try_now().await.ok()
        });
        let next = timeout(BEFORE_GIVING_UP, is_free)
            .await
            .expect("the holder confirms");
        next.release().await.unwrap();
    }
}

async fn assert_blocked(driver: &mut Driver, name: &str) {
    assert_eq!(driver.fails(format!("hold {name} 1000")).await, "LOCK_HELD");
}

/// A test that has forgotten its fixture does not consume the jobs of a real cluster.
pub async fn drain_refused(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    scene.put("q", "").await;
    assert_eq!(driver.fails("drain-test q").await, "REFUSED");
    jobs(&scene.client, "q", (1, 0)).await;
    driver.ok("drain-test q allow").await;
    jobs(&scene.client, "q", (0, 0)).await;
}
