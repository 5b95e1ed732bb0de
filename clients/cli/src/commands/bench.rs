//! `conclave bench`: benchmarks a running cluster and validates its responses.
//!
//! Everything runs on one thread, so observations are totally ordered: if a client acquires a lock
//! before the previous holder has begun to release it, the cluster has granted the lock twice.

pub(crate) mod args;
mod contention;
mod kv;
mod queue;
mod sessions;
mod tally;
mod tso;
mod workers;

use std::time::Duration;

use conclave_client::{Client, Error, Session, SessionOptions};
use tokio::task::{JoinError, JoinHandle, spawn_local};

use self::args::{BenchArgs, BenchCommand};
use crate::common::{
    connect::connect,
    failure::{Failure, GENERAL},
    global::Global,
};

/// Maximum concurrent calls during setup.
const SETUP_CONCURRENCY: usize = 1_024;
/// The default number of connections.
const CONNECTIONS: u32 = 4;
/// Backoff after an error, to avoid hammering a cluster that is down.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);

/// Runs the benchmark and prints the results.
pub(crate) async fn run(args: BenchArgs, global: Global) -> Result<u8, Failure> {
    match args.what {
        BenchCommand::Lock(load) => contention::run(load.into(), global).await,
        BenchCommand::Election(load) => contention::run(load.into(), global).await,
        BenchCommand::Kv(load) => kv::run(load, global).await,
        BenchCommand::Queue(load) => match load.workers {
            Some(workers) => workers::run(load, workers, global).await,
            None => Box::pin(queue::run(load, global)).await,
        },
        BenchCommand::Tso(load) => tso::run(load, global).await,
        BenchCommand::Sessions(load) => sessions::run(load, global).await,
    }
}

fn connections(requested: Option<u32>, clients: u32) -> u32 {
    requested.unwrap_or_else(|| clients.min(CONNECTIONS))
}

/// Creates one client per connection.
async fn clients(global: &Global, connections: u32) -> Result<Vec<Client>, Failure> {
    let mut clients = Vec::new();
    for _ in 0..connections {
        let client = connect(global)?;
        client.find_leader().await;
        clients.push(client);
    }
    Ok(clients)
}

/// Opens sessions, spread evenly across the clients.
async fn open(
    clients: &[Client],
    count: usize,
    options: &SessionOptions,
) -> Result<Vec<Session>, Failure> {
    let clients: Vec<&Client> = clients.iter().cycle().take(count).collect();
    let mut sessions = Vec::with_capacity(count);
    for some in clients.chunks(SETUP_CONCURRENCY) {
        let opening = some.iter().map(|client| {
            let client = Client::clone(client);
            let options = options.clone();
            spawn_local(async move { client.session(options).await })
        });
        for opened in all(opening.collect()).await? {
            sessions.push(opened?);
        }
    }
    Ok(sessions)
}

/// Closes sessions. Any that cannot be closed will expire.
async fn close(sessions: Vec<Session>) -> Result<(), Failure> {
    let mut sessions = sessions.into_iter().peekable();
    while sessions.peek().is_some() {
        let closing = sessions.by_ref().take(SETUP_CONCURRENCY).map(|session| {
            spawn_local(async move {
                if let Err(error) = session.close().await {
                    tracing::debug!(%error, "failed to close the session; it will expire");
                }
            })
        });
        all(closing.collect()).await?;
    }
    Ok(())
}

/// Waits for all tasks and returns their results.
async fn all<T>(running: Vec<JoinHandle<T>>) -> Result<Vec<T>, Failure> {
    let mut results = Vec::with_capacity(running.len());
    for task in running {
        results.push(joined(task.await)?);
    }
    Ok(results)
}

/// Converts a task panic into a failure.
fn joined<T>(result: Result<T, JoinError>) -> Result<T, Failure> {
    result.map_err(|error| Failure::new(GENERAL, format!("a client stopped early: {error}")))
}

fn is_lost(error: &Error) -> bool {
    matches!(error, Error::SessionLost(_))
}
