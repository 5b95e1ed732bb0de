use std::time::Duration;

use conclave_client::{Client, Error, GroupRate, Job, NewJob, Next};

async fn enqueue(client: &Client) -> Result<(), Error> {
    let five_a_second = GroupRate { rate_max: Some(5), ..Default::default() };
    client.queues().configure("hooks", five_a_second).await?;
    client.queue("hooks").put(NewJob::new("order 17 is paid").group("acme")).await.map(drop)
}

async fn deliver(job: Job) -> Result<Next, String> {
    let response = post(job.group(), job.body()).await?;    // your HTTP client
    match response.status {
        200..300 => Ok(Next::default()),
        429 | 503 => {
            // The header may be missing, or be a date.
            let seconds = response.retry_after.and_then(|it| it.parse().ok()).unwrap_or(60);
            Ok(Next::snooze_group(Duration::from_secs(seconds)))
        }
        status => Err(format!("status {status}")),
    }
}
