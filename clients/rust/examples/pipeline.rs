//! A two-stage pipeline: completing a first-stage job atomically enqueues a second-stage job.
//!
//! With `conclave dev` running: `cargo run -p conclave-client --example pipeline`

use std::str::{self, Utf8Error};

use conclave_client::{Client, Error, NewJob, Put};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:2379"])?;
    let texts = client.queue("texts");
    texts.put_all(["one", "one two", "one two three"]).await?;
    // To see the results: conclave kv get --prefix words/
    run(&client, terminated).await
}

/// Processes jobs, also after an outage. Any number of processes can share the work. When the
/// futures from `stop` resolve, it finishes the running jobs.
pub async fn run<S>(client: &Client, stop: impl Fn() -> S) -> Result<(), Error>
where
    S: Future<Output = ()> + Send + 'static,
{
    let worker = |queue| client.queue(queue).worker().until(stop());
    let count = worker("texts").concurrency(4).run(async |job| {
        let text = str::from_utf8(job.body())?;
        let words = text.split_whitespace().count();
        let count = NewJob::new(words.to_string()).header("text", text);
        Ok::<_, Utf8Error>(count.queue("counts"))
    });
    let keep = worker("counts").run(|job| {
        let kv = client.kv();
        async move {
            // A job may run again if its worker is lost, so this write is idempotent.
            let key = format!("words/{}", job.headers()["text"]);
            kv.put(Put::new(key, job.body().clone())).await.map(drop)
        }
    });
    tokio::try_join!(count, keep).map(drop)
}

/// Resolves at SIGTERM or Ctrl-C.
async fn terminated() {
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}
