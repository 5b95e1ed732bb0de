//! A web service that runs as any number of instances, and needs no restart after an outage.
//!
//! With `conclave dev` running:
//!
//! ```sh
//! cargo run -p conclave-client --features tasks --example service -- 127.0.0.1:8080
//! curl localhost:8080/notes/todo -d 'buy milk'    # appends a line, under a lock
//! curl localhost:8080/primes/1000000              # runs a job on any instance
//! conclave kv get stats/notes                     # written by the leader alone
//! ```

use std::{env, error, sync::Arc, time::Duration};

use axum::{
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use conclave_client::{
    Client, Error, Get, KeyRange, Leadership, Put, Queue, Session, SessionOptions,
    tasks::{Router, Task},
};
use serde::{Deserialize, Serialize};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    task::spawn_blocking,
    time::{error::Elapsed, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// How long a request may wait for the cluster, a lock or a job.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the requests and the leader, and then the running jobs, may take to finish at a stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Keeps each job short, since nothing can stop a computation in `spawn_blocking`.
const BELOW_MAX: u64 = 1_000_000;

type Failure = Box<dyn error::Error + Send + Sync>;
type Reply = Result<String, (StatusCode, String)>;

/// What the handlers share. These handles stay valid during and after an outage.
#[derive(Clone)]
struct App {
    client: Client,
    primes: Queue,
}

#[derive(Serialize, Deserialize)]
struct Numbers {
    below: u64,
}

const COUNT_PRIMES: Task<Numbers, usize> = Task::new("count_primes");

#[tokio::main]
async fn main() -> Result<(), Failure> {
    tracing_subscriber::fmt::init();
    let address = env::args().nth(1);
    let endpoints = env::var("CONCLAVE_ENDPOINTS");
    let client = Client::connect(endpoints.as_deref().unwrap_or("127.0.0.1:2379").split(','))?;
    let listener = TcpListener::bind(address.as_deref().unwrap_or("127.0.0.1:8080")).await?;
    let stop = CancellationToken::new();
    tokio::spawn(cancel_at_signal(stop.clone()));
    run(client, SessionOptions::default(), listener, stop).await
}

/// Serves until `stop` is cancelled. An error that no retry can cure, such as a wrong password, ends
/// all parts, so that the process exits instead of running without its worker or its leader.
pub async fn run(
    client: Client,
    leader_options: SessionOptions,
    listener: TcpListener,
    stop: CancellationToken,
) -> Result<(), Failure> {
    let app = App {
        primes: client.queue("primes"),
        client,
    };
    let routes = axum::Router::new()
        .route("/notes/{name}", post(append))
        .route("/primes/{below}", get(primes))
        .with_state(app.clone());

    // The worker stops after the web server, since a request may be waiting for its job.
    let drained = CancellationToken::new();
    let web = async {
        let stopped = stop.clone().cancelled_owned();
        tokio::select! {
            served = axum::serve(listener, routes).with_graceful_shutdown(stopped) => served?,
            // axum would wait for ever for a client that stalls in the middle of its request.
            () = async { sleep(timeout_after(stop.clone()).await).await } => {}
        }
        drained.cancel();
        Ok::<_, Failure>(())
    };
    tokio::try_join!(
        web,
        work(&app.primes, drained.clone()),
        stand_by(&app.client, leader_options, stop.clone())
    )?;
    if let Err(error) = app.client.close().await {
        tracing::warn!(%error, "failed to close the session; it will expire");
    }
    Ok(())
}

/// Appends a line to a note, and returns the whole note. After a 503, the line may have been added.
async fn append(State(app): State<App>, Path(name): Path<String>, line: String) -> Reply {
    let key = format!("notes/{name}");
    let lock = app.client.lock(format!("editing/{name}"));
    let appended = lock.run(async |guard| {
        // If this process is paused and loses the lock, the guard rejects its late write.
        let kv = app.client.kv().guarded(guard.name(), guard.token());
        let found = app.client.kv().get(KeyRange::key(key.clone())).await?;
        let before = found.kvs.first().map_or(&[][..], |note| &note.value);
        let note = format!("{}{line}\n", String::from_utf8_lossy(before));
        kv.put(Put::new(key, note.clone())).await?;
        Ok::<_, Error>(note)
    });
    reply(timeout(REQUEST_TIMEOUT, async { Ok(appended.await??) }).await)
}

/// Counts the primes below a number, on whichever instance is free.
async fn primes(State(app): State<App>, Path(below): Path<u64>) -> Reply {
    if below > BELOW_MAX {
        return Err((StatusCode::BAD_REQUEST, format!("at most {BELOW_MAX}\n")));
    }
    let counted = async {
        let job = app
            .primes
            .put(COUNT_PRIMES.job(&Numbers { below })?)
            .await?;
        let count = COUNT_PRIMES.result(&app.primes, job.number).await?;
        Ok(format!("{count}\n"))
    };
    reply(timeout(REQUEST_TIMEOUT, counted).await)
}

/// Turns a failure or a missed deadline into a 503.
fn reply(result: Result<Result<String, Failure>, Elapsed>) -> Reply {
    let result = result.unwrap_or_else(|late| Err(late.into()));
    result.map_err(|error| {
        tracing::warn!(error, "a request has failed");
        (StatusCode::SERVICE_UNAVAILABLE, "try again\n".to_owned())
    })
}

async fn work(queue: &Queue, stop: CancellationToken) -> Result<(), Failure> {
    let tasks = Router::new().route(COUNT_PRIMES, async |numbers, _job| {
        // On the runtime's own threads, this would hold up the web server.
        let count = move || (2..numbers.below).filter(|n| is_prime(*n)).count();
        Ok(spawn_blocking(count).await?)
    });
    let worker = queue.worker().concurrency(2);
    let worker = worker.until_with_timeout(timeout_after(stop));
    Ok(worker.run_tasks(tasks).await?)
}

fn is_prime(number: u64) -> bool {
    (2..=number.isqrt()).all(|divisor| !number.is_multiple_of(divisor))
}

/// Runs `publish_stats` in one instance at a time.
async fn stand_by(
    client: &Client,
    options: SessionOptions,
    stop: CancellationToken,
) -> Result<(), Failure> {
    let campaign = |session: &Session| session.campaign("statistician");
    let lead = |leadership| publish_stats(client, leadership);
    client
        .lead_until_with_timeout(options, timeout_after(stop), campaign, lead)
        .await?;
    Ok(())
}

/// Counts the notes every second. It returns only to step down, since a result would end the loop.
async fn publish_stats(client: &Client, leadership: Arc<Leadership>) {
    let kv = client.kv().guarded(leadership.name(), leadership.term());
    while !leadership.is_stepping_down() {
        let round = async {
            let notes = Get::new(KeyRange::prefix("notes/")).count_only();
            let count = client.kv().get(notes).await?.count;
            kv.put(Put::new("stats/notes", count.to_string())).await
        };
        if let Err(error) = round.await {
            tracing::warn!(%error, "failed to count the notes");
        }
        tokio::select! {
            () = sleep(Duration::from_secs(1)) => {}
            () = leadership.stepping_down() => {}
        }
    }
}

async fn timeout_after(stop: CancellationToken) -> Duration {
    stop.cancelled().await;
    STOP_TIMEOUT
}

async fn cancel_at_signal(stop: CancellationToken) {
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    stop.cancel();
}
