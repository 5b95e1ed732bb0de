//! Tests typed tasks in Rust, and between Rust, Python and Go.

use std::{collections::BTreeMap, io, time::Duration};

use conclave_client::{
    Client, JobInfo, JobRef, JobStatus, NewJob,
    tasks::{ResultError, Router, Task, TaskError},
};
use conclave_harness::{Cluster, Process, conclave_at};
use conclave_testkit::{TIMEOUT, eventually, in_repository, soon};
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, time::timeout};

use crate::support::{client::named, queues::ok};

#[derive(Deserialize, Serialize)]
struct Greeting {
    name: String,
    times: usize,
}

#[derive(Debug, Deserialize, Serialize)]
struct Reply {
    text: String,
    language: String,
}

const GREET: Task<Greeting, Reply> = Task::new("greet");

fn greeter() -> Router {
    Router::new().route(GREET, async |greeting, _| {
        let text = vec![format!("hello {}", greeting.name); greeting.times].join(" ");
        let language = "rust".to_owned();
        Ok(Reply { text, language })
    })
}

fn serve(client: &Client, queue: &str, router: Router) {
    tokio::spawn(client.worker(queue, named("tasks")).run_tasks(router));
}

async fn run<A, R>(client: &Client, queue: &str, task: Task<A, R>, job: NewJob) -> Result<R, String>
where
    R: serde::de::DeserializeOwned,
{
    let session = client.session(named("producer")).await.unwrap();
    let put = session.queue(queue).put(job).await.unwrap();
    let result = timeout(TIMEOUT, task.result(&client.queue(queue), put.number)).await;
    result.unwrap().map_err(|error| error.to_string())
}

/// Waits until the job awaits a retry after this attempt.
async fn failed(job: &JobRef, attempt: u32) -> JobInfo {
    eventually("a failed attempt", || async {
        let info = job.status().await.ok()??;
        (info.status() == JobStatus::Retrying && info.attempts == attempt).then_some(info)
    })
    .await
}

#[tokio::test]
async fn a_task_enqueued_in_each_language_runs_in_the_others() {
    let python = in_repository("target/tools/python-driver/bin/python3");
    let go = in_repository("target/tools/go-tasks");
    if !python.exists() || !go.exists() {
        return conclave_testkit::skip("Python's and Go's examples of tasks (.ci/tools)");
    }
    let cluster = Cluster::ready("tasks-languages", 1).await;
    let (client, script) = (
        cluster.client(),
        in_repository("clients/python/examples/tasks.py"),
    );
    let example = |language: &str, arguments: &[&str]| {
        let mut command = conclave_at(if language == "go" { &go } else { &python });
        command
            .args((language == "python").then_some(&script))
            .args(arguments)
            .env("CONCLAVE_ENDPOINTS", cluster.endpoints().join(","))
            .env("PYTHONPATH", in_repository("clients/python/src"));
        Process::start(cluster.directory(), &mut command)
    };
    serve(&client, "rust", greeter());
    let _workers = ["python", "go"].map(|language| example(language, &["work", language]));

    for worker in ["rust", "python", "go"] {
        let expected = format!("{worker}: hello <Zoë> hello <Zoë>");
        for producer in ["python", "go"] {
            let ended = example(producer, &["greet", worker, "<Zoë>", "2"]).ended();
            let ended = ended.await;
            assert_eq!(ended.stdout.trim(), expected, "{producer}: {ended:?}");
        }
        let name = "<Zoë>".to_owned();
        let job = GREET.job(&Greeting { name, times: 2 }).unwrap();
        let reply = run(&client, worker, GREET, job).await.unwrap();
        assert_eq!(format!("{}: {}", reply.language, reply.text), expected);

        for (body, cause) in [
            ("to ann", "not a task"),
            (r#"{"task": "greet", "args": ["ann", 1]}"#, "args"),
            (
                r#"{"task": "greet", "args": {"name": "", "times": "1"}}"#,
                "times",
            ),
        ] {
            let error = run(&client, worker, GREET, body.into()).await.unwrap_err();
            let is_clear = error.contains("is dead") && error.contains(cause);
            assert!(is_clear, "{worker}, {body}: {error}");
        }
        for (body, cause) in [
            (r#"{"task": "wave"}"#, "wave"),
            (
                r#"{"task": "greet", "args": {"name": "", "times": 1, "loud": 1}}"#,
                "loud",
            ),
        ] {
            let queue = client.queue(worker);
            let job = queue.job(queue.put(body).await.unwrap().number);
            let error = failed(&job, 1).await.error;
            assert!(error.contains(cause), "{worker}, {body}: {error}");
        }
    }
}

#[tokio::test]
async fn a_handler_fails_snoozes_or_gives_up() {
    const FLAKY: Task<(), u32> = Task::new("flaky");
    const BROKEN: Task<()> = Task::new("broken");
    const HOPELESS: Task<()> = Task::new("hopeless");
    const ODD: Task<(), BTreeMap<(u8, u8), u8>> = Task::new("odd");
    let cluster = Cluster::ready("tasks-rust", 1).await;
    let client = cluster.client();
    let has_snoozed = std::sync::atomic::AtomicBool::new(false);
    let router = Router::new()
        .route(FLAKY, move |(), job| {
            let has_snoozed = has_snoozed.swap(true, std::sync::atomic::Ordering::Relaxed);
            std::future::ready(match job.attempt() {
                _ if !has_snoozed => Err(TaskError::snooze(Duration::ZERO)),
                1 => Err("not yet".into()),
                attempt => Ok(attempt),
            })
        })
        .route(BROKEN, async |(), _| Err(io::Error::other("no disk"))?)
        .route(HOPELESS, async |(), _| Err(TaskError::permanent("never")))
        .route(ODD, async |(), _| Ok([((1, 2), 3)].into()));
    serve(&client, "q", router);

    let job = FLAKY.job(&()).unwrap();
    assert_eq!(run(&client, "q", FLAKY, job).await, Ok(2));
    let job = BROKEN.job(&()).unwrap().attempts(1);
    let error = run(&client, "q", BROKEN, job).await.unwrap_err();
    let expected = format!("the job is dead: no disk\n  at {}:", file!());
    assert!(error.starts_with(&expected), "{error}");
    let error = run(&client, "q", HOPELESS, HOPELESS.job(&()).unwrap()).await;
    assert_eq!(error.unwrap_err(), "the job is dead: never");
    let error = run(&client, "q", ODD, ODD.job(&()).unwrap()).await;
    assert_eq!(error.unwrap_err(), ResultError::Dropped.to_string());
    let missing = FLAKY.result(&client.queue("q"), 999).await;
    assert!(matches!(missing, Err(ResultError::NotFound)), "{missing:?}");
}

#[tokio::test]
async fn an_old_worker_leaves_a_new_task_and_its_group_to_a_new_worker() {
    const WAVE: Task<(), String> = Task::new("wave");
    let cluster = Cluster::ready("tasks-deployment", 1).await;
    // No retry comes by itself, and the backoff differs from the worker's delay.
    ok(&cluster, "create q --backoff 1h").await;
    let client = cluster.client();
    let queue = client.queue("q");
    let (stop, stopped) = oneshot::channel::<()>();
    let old = queue.worker().until(async { stopped.await.unwrap() });
    let old = tokio::spawn(old.run_tasks(greeter()));

    let name = "ann".to_owned();
    let jobs = [WAVE.job(&()), GREET.job(&Greeting { name, times: 1 })];
    let put = queue
        .put_all(jobs.map(|job| job.unwrap().group("ann")))
        .await
        .unwrap();
    let wave = queue.job(put[0].number);
    let greet = queue.job(put[1].number);
    for attempt in 1..=7 {
        let info = failed(&wave, attempt).await;
        assert!(info.error.starts_with("unknown task \"wave\""), "{info:?}");
        // The worker's minute, and then the queue's backoff.
        let seconds = if attempt < 7 { 30..=60 } else { 61..=7_200 };
        assert!(seconds.contains(&(info.left_ms() / 1_000)), "{info:?}");
        if attempt < 7 {
            ok(&cluster, &format!("reschedule {}", wave.number())).await;
        }
    }
    let blocked = greet.status().await.unwrap().unwrap();
    assert_eq!(blocked.status(), JobStatus::Blocked);
    stop.send(()).unwrap();
    soon(old).await.unwrap().unwrap();

    serve(
        &client,
        "q",
        greeter().route(WAVE, async |(), _| Ok("waved".to_owned())),
    );
    ok(&cluster, &format!("reschedule {}", wave.number())).await;
    assert_eq!(soon(WAVE.result_of(&wave)).await.unwrap(), "waved");
    assert_eq!(
        soon(GREET.result_of(&greet)).await.unwrap().text,
        "hello ann"
    );
    let foreign = WAVE
        .result_of(&client.queue("other").job(wave.number()))
        .await;
    assert!(matches!(foreign, Err(ResultError::NotFound)), "{foreign:?}");
}

#[test]
#[should_panic = "task \"greet\" has two handlers"]
fn a_task_has_one_handler() {
    drop(greeter().route(Task::<()>::new("greet"), async |(), _| Ok(())));
}
