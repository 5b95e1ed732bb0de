//! The driver's commands for the rules that make the shortest call the safe one.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use conclave_client::{
    Error, Job, JobOutcome, NewJob, Next, Rule, WaitError, despite_loss,
    tasks::Task,
    testing::{drain, drain_allowing_real_cluster},
};
use tokio::time::{sleep, timeout};

use super::{Driver, Failure, millis};

const HOUR: Duration = Duration::from_secs(3_600);

impl Driver {
    pub(super) async fn run_safe_call(self: &Arc<Self>, words: &[&str]) -> Result<String, Error> {
        let queue = |name: &str| self.client.queue(name);
        let job = |name: &str, number: &str| queue(name).job(number.parse().unwrap());
        let nothing = async |_: Job| io::Result::Ok(());
        match words[1..] {
            ["result", name, number, limit] => {
                let outcome = timeout(millis(limit), job(name, number).result()).await;
                return match outcome.map_err(|_| Error::WaitTimedOut)?? {
                    JobOutcome::Done(result) => Ok(String::from_utf8_lossy(&result).into_owned()),
                    outcome @ JobOutcome::ResultDropped => Err(named("RESULT_DROPPED", &outcome)),
                    outcome @ JobOutcome::NotFound => Err(named("NOT_FOUND", &outcome)),
                    outcome @ JobOutcome::Cancelled => Err(named("CANCELLED", &outcome)),
                    outcome => Err(named("DEAD", &outcome)),
                };
            }
            ["wait", name, number, limit] => {
                let ended = timeout(millis(limit), job(name, number).wait()).await;
                ended.map_err(|_| Error::WaitTimedOut)?.map_err(of_wait)?;
            }
            ["cancel-job", name, number] => {
                return Ok(job(name, number).cancel().await?.to_string());
            }
            ["schedule", name, schedule] => {
                queue(name)
                    .schedule(schedule, Rule::every(HOUR), "")
                    .await?
            }
            ["unschedule", name, schedule] => queue(name).unschedule(schedule).await?,
            ["put-with", name, body, ref options @ ..] => {
                let job = options
                    .iter()
                    .copied()
                    .fold(NewJob::new(body.to_owned()), with_option);
                let put = queue(name).put(job).await?;
                let kind = if put.is_new { "new" } else { "duplicate" };
                return Ok(format!("{} {kind}", put.number));
            }
            ["within", lock, name] => return Box::pin(self.within(lock, name)).await,
            ["drain-test", name] => match Box::pin(drain(&self.client, name, nothing)).await {
                Err(error @ Error::InvalidArgument { .. }) => return Err(named("REFUSED", &error)),
                drained => drop(drained?),
            },
            ["drain-test", name, "allow"] => {
                drop(Box::pin(drain_allowing_real_cluster(&self.client, name, nothing)).await?);
            }
            ["damaged", name] => {
                let args = BTreeMap::from([("limit", Some(f64::INFINITY))]);
                queue(name).put(Task::<_>::new("cap").job(&args)?).await?;
            }
            _ => return self.run_as_owner(words).await,
        }
        Ok(String::new())
    }

    async fn within(&self, lock: &str, queue: &str) -> Result<String, Error> {
        let queue = self.client.queue(queue);
        let mut first = None;
        let ended = self.client.lock(lock).run(async |guard| {
            // A loss would otherwise drop the block at one of these.
            despite_loss(async {
                self.count(format!("{lock}-entered")).await.ok();
                guard.lost().await;
                sleep(Duration::from_millis(500)).await;
            })
            .await;
            first = Some(queue.put("stale").await);
            despite_loss(queue.put("recorded")).await
        });
        let ended = ended.await;
        match first {
            Some(Err(Error::LockLost { .. })) => Ok("refused".to_owned()),
            Some(_) => Ok("applied".to_owned()),
            None => Err(ended.unwrap_err()),
        }
    }

    pub(super) async fn linger(&self, job: Job, time: Duration) -> Result<Next, Failure> {
        self.count(format!("{}-started", job.queue())).await?;
        job.cancelled().await;
        sleep(time).await;
        self.count(format!("{}-ended", job.queue())).await?;
        Ok(Next::default())
    }
}

fn with_option(job: NewJob, option: &str) -> NewJob {
    match option.split_once('=').unwrap_or((option, "")) {
        ("key", key) => job.key(key),
        ("group", group) => job.group(group),
        ("batch", batch) => job.batch(batch),
        ("after", batch) => job.after(batch),
        ("allow_empty", _) => job.allow_empty(),
        ("replace", _) => job.replace(),
        _ => panic!("unknown option {option}"),
    }
}

fn of_wait(error: WaitError) -> Error {
    match error {
        WaitError::Client(error) => error,
        WaitError::NotFound => named("NOT_FOUND", &error),
        WaitError::Cancelled => named("CANCELLED", &error),
        _ => named("DEAD", &error),
    }
}

/// An error that the driver reports with this reason.
fn named(reason: &str, cause: &impl ToString) -> Error {
    Error::Server {
        reason: reason.to_owned(),
        message: cause.to_string(),
    }
}
