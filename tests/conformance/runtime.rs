//! What a client must do whatever the habits of its language's runtime are.

use conclave_client::{JobOutcome, NewJob, QueueSettings};
use conclave_testkit::eventually;
use tokio::task::JoinSet;

use super::{
    rules::allow_one_attempt,
    scene::{Scene, Subject},
};
use crate::support::{
    client::LONG,
    queues::{jobs, ok},
};

/// An operator can tell which process ran a job and why it failed.
pub async fn failures_explained(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let host = rustix::system::uname();
    let name = format!("{}/{}", host.nodename().to_string_lossy(), driver.pid());
    let sessions = scene.client.sessions().await.unwrap();
    assert!(sessions.iter().any(|it| it.name == name), "{sessions:?}");

    allow_one_attempt(&scene, "q").await;
    let _serving = driver.send("serve q 1");
    let error_of = async |body| match scene.outcome(scene.put("q", body).await).await {
        JobOutcome::Dead(error) => error,
        outcome => panic!("{body}: {outcome:?}"),
    };
    let error = error_of("wrap").await;
    assert!(
        error.contains("outer") && error.contains("inner"),
        "{error}"
    );
    // Errors of the other languages do not know where they were created.
    let has_place = ["python", "java", "typescript"].contains(&subject.program.language);
    assert!(!has_place || error.contains("\n  at "), "{error}");
    assert_ne!(error_of("garble").await, "");
    scene.assert_served("q").await;
}

/// The process ends as soon as one of two stops has returned, as after a shutdown hook.
pub async fn orderly_stop(subject: &Subject) {
    const JOBS: u64 = 1_000;
    let scene = Scene::new(subject).await;
    // Twice, since it is chance whether a take is in flight.
    for queue in ["q", "r"] {
        allow_one_attempt(&scene, queue).await;
        let brief = vec![NewJob::new("sleep 50"); JOBS as usize];
        scene.session.queue(queue).put_all(brief).await.unwrap();
        let stats = async || scene.client.queues().stats(queue).await.unwrap().unwrap();
        let mut driver = scene.driver(LONG).await;
        let serving = driver.send(format!("serve {queue} 8"));
        eventually("jobs flow", || async {
            (stats().await.ready < JOBS - 32).then_some(())
        })
        .await;

        let stop = format!("stop {} {}", serving.id, LONG.as_millis());
        let (first, second) = (driver.send(&stop), driver.send(&stop));
        tokio::select! {
            _ = first.ok() => {}
            _ = second.ok() => {}
        }
        drop(driver);
        let stats = stats().await;
        assert_eq!((stats.claimed, stats.dead), (0, 0));
    }
}

/// More waits than a client has calls under way. Those that it queues keep their deadline.
pub async fn many_results(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let mut driver = scene.driver(LONG).await;
    let job = || NewJob::new("").keep_result(LONG);
    let mut waits = JoinSet::new();
    for _ in 0..3 {
        let put = scene.session.queue("q").put_all(vec![job(); 700]).await;
        for job in put.unwrap() {
            waits.spawn(driver.send(format!("result q {} 5000", job.number)).reply());
        }
    }
    // A client that starts the deadline only when it sends a wait needs 17 rounds of 128, and a reply
    // may take only 12 times the deadline.
    for reply in waits.join_all().await {
        assert_eq!(reply, Err("WAIT_TIMEOUT".to_owned()));
    }
}

/// A job that kills its process kills its neighbours once, and runs its last attempt without them.
pub async fn crashing_job(subject: &Subject) {
    const ATTEMPTS: u32 = 2;
    let scene = Scene::new(subject).await;
    let settings = QueueSettings {
        attempts_max: Some(ATTEMPTS),
        backoff_ms: Some(1),
        ..QueueSettings::default()
    };
    let queues = scene.client.queues();
    queues.configure("q", settings).await.unwrap();
    let before = scene.put("q", "sleep 1000").await;
    let crashing = scene.put("q", "exit").await;
    let after = scene.put("q", "sleep 1000").await;

    for _ in 0..ATTEMPTS {
        let mut driver = scene.driver(LONG).await;
        let _serving = driver.send("serve q 4");
        driver.exited().await;
        // Spares the wait for the session's expiry.
        let sessions = scene.client.sessions().await.unwrap();
        let suffix = format!("/{}", driver.pid());
        for session in sessions.iter().filter(|it| it.name.ends_with(&suffix)) {
            scene
                .client
                .leases()
                .revoke(session.session_id)
                .await
                .unwrap();
        }
    }
    let mut driver = scene.driver(LONG).await;
    let _serving = driver.send("serve q 4");
    assert!(matches!(scene.outcome(crashing).await, JobOutcome::Dead(_)));
    for healthy in [before, after] {
        assert_eq!(
            scene.outcome(healthy).await,
            JobOutcome::Done("done".into())
        );
    }
}

/// A busy worker runs one of two jobs that have lost two workers, and new jobs beside it.
pub async fn suspects_waiting(subject: &Subject) {
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(LONG).await);
    ok(&scene.cluster, "create q --backoff 1ms").await;
    let (first, lost) = (
        scene.cluster.session(client, LONG).await,
        scene.cluster.session(client, LONG).await,
    );
    first.queue("q").put_all(["sleep 600000"; 3]).await.unwrap();
    let _earlier = first.queue("q").take().max(2).await.unwrap();
    client.leases().revoke(first.id()).await.unwrap();
    let _claims = lost.queue("q").take().max(2).await.unwrap();
    let _serving = driver.send("serve q 4");
    jobs(client, "q", (0, 3)).await;

    client.leases().revoke(lost.id()).await.unwrap();
    jobs(client, "q", (1, 2)).await;
    for _ in 0..3 {
        scene.assert_served("q").await;
    }
    jobs(client, "q", (1, 2)).await;
    let shown = || async {
        let listed = scene.cluster.run(["queue", "peek", "q"]).await.stdout;
        listed.contains("ready, suspect: at most").then_some(())
    };
    eventually("a job that is shown as a suspect", shown).await;
    let listed = scene.cluster.run(["queue", "list"]).await.stdout;
    assert!(listed.contains("suspects wait"), "{listed}");
}
