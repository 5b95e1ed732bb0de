//! Measures the Rust client with its defaults.
//! `bench/run rust-client` builds it with two versions of the client.
//!
//! Arguments: the endpoints, and the seconds for each case. Prints lines of the form `CASE RATE`.

#![expect(clippy::print_stdout, reason = "the figures are its output")]

use std::{
    env,
    time::{Duration, Instant},
};

use conclave_client::{Client, Error, Session, SessionOptions};
use tokio::{runtime::Builder, task::JoinSet};

#[derive(Clone, Copy)]
enum Operation {
    LockPair,
    Job,
    Timestamp,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(env::args().skip(1));
    let [endpoints, seconds] = &arguments[..] else {
        return Err("usage: ENDPOINTS SECONDS".into());
    };
    let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
    for (flavor, mut builder) in [
        ("current-thread", Builder::new_current_thread()),
        ("multi-thread", Builder::new_multi_thread()),
    ] {
        let runtime = builder.enable_all().build()?;
        for (name, operation) in [
            ("lock-pairs", Operation::LockPair),
            ("jobs", Operation::Job),
            ("timestamps", Operation::Timestamp),
        ] {
            for callers in [1, 64] {
                let rate = runtime.block_on(measure(endpoints, operation, callers, duration))?;
                println!("{name}-{callers}-{flavor} {rate:.0}");
            }
        }
    }
    Ok(())
}

/// Returns the operations per second of tasks that share a new client and a session.
async fn measure(
    endpoints: &str,
    operation: Operation,
    callers: u32,
    duration: Duration,
) -> Result<f64, Error> {
    let client = Client::connect(endpoints.split(','))?;
    let session = client.session(SessionOptions::default()).await?;
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for caller in 0..callers {
        let client = client.clone();
        let session = session.clone();
        tasks.spawn(async move {
            let name = format!("bench-{caller}");
            let mut done = 0_u32;
            while started.elapsed() < duration {
                perform(operation, &client, &session, &name).await?;
                done += 1;
            }
            Ok::<_, Error>(done)
        });
    }
    let done: Result<u32, Error> = tasks.join_all().await.into_iter().sum();
    let rate = f64::from(done?) / started.elapsed().as_secs_f64();
    session.close().await?;
    Ok(rate)
}

async fn perform(
    operation: Operation,
    client: &Client,
    session: &Session,
    name: &str,
) -> Result<(), Error> {
    match operation {
        Operation::LockPair => session.lock(name).await?.release().await,
        Operation::Job => {
            let queue = session.queue("bench");
            queue.put(vec![0; 100]).await?;
            for claim in queue.take().await? {
                claim.ack().await?;
            }
            Ok(())
        }
        Operation::Timestamp => client.timestamp().await.map(drop),
    }
}
