use std::{error::Error, time::Duration};

use conclave_client::{Job, NewJob, testing};

async fn remind(job: Job) -> Result<(), &'static str> {
    match job.attempt() {
        1 => Err("the mail server is down"),
        _ => Ok(()),
    }
}

#[tokio::test]
async fn a_reminder_is_retried() -> Result<(), Box<dyn Error>> {
    let server = testing::Server::start_program(super::BINARY)?;
    let client = server.client();
    let tomorrow = NewJob::new("ann").delay(Duration::from_secs(86_400));
    client.queue("reminders").put(tomorrow).await?;

    let drained = testing::drain(&client, "reminders", remind).await?;
    assert_eq!(drained.errors, ["the mail server is down"]);
    assert_eq!(drained.completed, 1);
    Ok(())
}
