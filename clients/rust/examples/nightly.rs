//! A nightly job that one worker runs, however many workers there are.
//!
//! With `conclave dev` running: `cargo run -p conclave-client --example nightly`

use conclave_client::{Client, Error, NewJob, Put, Rule};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:2379"])?;
    let when = Rule::cron("0 3 * * *").zone("Europe/Berlin");
    run(&client, when, terminated()).await
}

/// Processes jobs, also after an outage. When `stop` resolves, it finishes the running job.
pub async fn run(
    client: &Client,
    when: Rule,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Error> {
    // The key prevents enqueuing a new report while the last one is unfinished.
    let report = NewJob::new("all").queue("reports").key("nightly");
    client.queues().schedule("nightly", when, report).await?;
    client
        .queue("reports")
        .worker()
        .until(stop)
        .run(|job| {
            let kv = client.kv();
            async move {
                let key = format!("reports/{}", job.number());
                kv.put(Put::new(key, "done")).await.map(drop)
            }
        })
        .await
}

/// Resolves at SIGTERM or Ctrl-C.
async fn terminated() {
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}
