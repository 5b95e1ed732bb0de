//! A two-stage pipeline: completing a first-stage job atomically enqueues a second-stage job.
//!
//! With `conclave dev` running: `cargo run -p conclave-client --example pipeline`

use std::str::{self, Utf8Error};

use conclave_client::{Client, Error, NewJob, Put, Session, SessionOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:2379"])?;
    let session = client.session(SessionOptions::default()).await?;
    let texts = session.queue("texts");
    texts.put_all(["one", "one two", "one two three"]).await?;
    // To see the results: conclave kv get --prefix words/
    run(&client, &session).await
}

/// Processes jobs until the session is lost. Any number of processes can share the work.
pub async fn run(client: &Client, session: &Session) -> Result<(), Error> {
    let count = session
        .queue("texts")
        .worker()
        .concurrency(4)
        .run(async |job| {
            let text = str::from_utf8(job.body())?;
            let words = text.split_whitespace().count();
            let count = NewJob::new(words.to_string()).header("text", text);
            Ok::<_, Utf8Error>(count.queue("counts"))
        });
    let keep = session.queue("counts").worker().run(|job| {
        let kv = client.kv();
        async move {
            // A job may run again if its worker is lost, so this write is idempotent.
            let key = format!("words/{}", job.headers()["text"]);
            kv.put(Put::new(key, job.body().clone())).await.map(drop)
        }
    });
    tokio::try_join!(count, keep).map(drop)
}
