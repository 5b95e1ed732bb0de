//! The Rust client's helpers for a user's own tests.

mod guide;

use std::{fs, io, sync::Mutex, time::Duration};

use conclave_client::{
    Client, Job, NewJob, Next, Queue, QueueSettings, SessionOptions,
    testing::{Server, drain},
};
use conclave_testkit::{eventually, in_repository};
use tokio::net::TcpStream;

const BINARY: &str = env!("CARGO_BIN_EXE_conclave");
const HOUR: Duration = Duration::from_secs(3_600);

async fn start() -> (Server, Client, Queue) {
    let server = Server::start_program(BINARY).unwrap();
    let client = server.client();
    let session = client.session(SessionOptions::default()).await.unwrap();
    (server, client, session.queue("q"))
}

#[test]
fn the_manual_shows_the_test_that_runs_here() {
    let code = include_str!("test_helpers/guide.rs").replace("_program(super::BINARY)", "()");
    for page in ["docs/guides/testing.md", "clients/rust/README.md"] {
        let text = fs::read_to_string(in_repository(page));
        assert!(text.unwrap().contains(&code), "{page}");
    }
}

#[tokio::test]
async fn each_server_is_empty_and_stops_when_dropped() {
    let (first, _, queue) = start().await;
    queue.put("a").await.unwrap();
    let (_second, client, _) = start().await;
    assert_eq!(client.queues().list().await.unwrap(), []);
    let endpoint = first.endpoint().to_owned();
    drop(first);
    eventually("the stop", || async {
        TcpStream::connect(&endpoint).await.err()
    })
    .await;
    let missing = Server::start_program("no-such-program").unwrap_err();
    assert!(missing.to_string().contains("CONCLAVE_BINARY"));
}

#[tokio::test]
async fn a_drain_runs_jobs_in_the_order_of_their_times_and_groups() {
    let (_server, client, queue) = start().await;
    let jobs = [
        NewJob::new("late").delay(9 * HOUR).group("g"),
        NewJob::new("behind").group("g"),
        NewJob::new("snoozes").delay(HOUR),
        NewJob::new("panics").attempts(2),
    ];
    queue.put_all(jobs).await.unwrap();
    let ran = Mutex::new(Vec::new());
    let work = |job: Job| {
        let is_first = !ran.lock().unwrap().contains(job.body());
        ran.lock().unwrap().push(job.body().clone());
        async move {
            io::Result::Ok(match &job.body()[..] {
                b"panics" => panic!("wrong"),
                b"snoozes" if is_first => Next::snooze(HOUR),
                b"snoozes" => NewJob::new("next").delay(8 * HOUR).into(),
                _ => Next::default(),
            })
        }
    };
    let drained = drain(&client, "q", work).await.unwrap();
    assert_eq!(drained.errors, ["the worker panicked: wrong"; 2]);
    assert_eq!(drained.completed, 4);
    assert_eq!(drain(&client, "q", work).await.unwrap().completed, 0);
    let expected = [
        "panics", "panics", "snoozes", "snoozes", "late", "behind", "next",
    ];
    assert_eq!(*ran.lock().unwrap(), expected);
}

#[tokio::test]
async fn a_drain_leaves_a_paused_queue_alone() {
    let (_server, client, queue) = start().await;
    let paused = QueueSettings {
        paused: Some(true),
        ..QueueSettings::default()
    };
    client.queues().configure("q", paused).await.unwrap();
    queue.put("a").await.unwrap();
    let drained = drain(&client, "q", async |_| io::Result::Ok(())).await;
    assert_eq!(drained.unwrap().remaining, 1);
}

#[tokio::test]
#[should_panic(expected = "after 1000 attempts")]
async fn an_endless_drain_fails() {
    let (_server, client, queue) = start().await;
    queue.put("a").await.unwrap();
    let _drained = drain(&client, "q", async |_| io::Result::Ok(NewJob::new("a")))
        .await
        .unwrap();
}
