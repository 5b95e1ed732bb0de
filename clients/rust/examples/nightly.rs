//! A nightly job that one worker runs, however many workers there are.
//!
//! With `conclave dev` running: `cargo run -p conclave-client --example nightly`

use conclave_client::{Client, Error, NewJob, Put, Rule, Session, SessionOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:2379"])?;
    let session = client.session(SessionOptions::default()).await?;
    run(
        &client,
        &session,
        Rule::cron("0 3 * * *").zone("Europe/Berlin"),
    )
    .await
}

/// Processes jobs until the session is lost.
pub async fn run(client: &Client, session: &Session, when: Rule) -> Result<(), Error> {
    // The key prevents enqueuing a new report while the last one is unfinished.
    let report = NewJob::new("all").queue("reports").key("nightly");
    client.queues().schedule("nightly", when, report).await?;
    let reports = session.queue("reports").worker();
    reports
        .run(|job| {
            let kv = client.kv();
            async move {
                let key = format!("reports/{}", job.number());
                kv.put(Put::new(key, "done")).await.map(drop)
            }
        })
        .await
}
