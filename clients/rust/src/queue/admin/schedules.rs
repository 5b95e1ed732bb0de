//! Schedules for recurring jobs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use conclave_proto::v1::{self, ScheduleInfo, queue_client::QueueClient};

use super::QueueAdmin;
use crate::{
    error::{Error, invalid},
    queue::{NewJob, PutJob, ms},
    transport::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, pages},
};

/// When a schedule enqueues its job.
#[derive(Clone, Debug)]
pub struct Rule(v1::ScheduleJobRequest);

impl Rule {
    /// Runs on a cron expression: five fields, or six with seconds first. Uses UTC unless
    /// [`Rule::zone`] sets a time zone.
    pub fn cron(line: impl Into<String>) -> Rule {
        Rule(v1::ScheduleJobRequest {
            cron: line.into(),
            ..v1::ScheduleJobRequest::default()
        })
    }

    /// Runs at this interval, which must be at least one second.
    pub fn every(time: Duration) -> Rule {
        Rule(v1::ScheduleJobRequest {
            every_ms: ms(time),
            ..v1::ScheduleJobRequest::default()
        })
    }

    /// Sets the time zone of a cron expression, such as `Europe/Berlin`.
    pub fn zone(mut self, name: impl Into<String>) -> Rule {
        self.0.zone = name.into();
        self
    }

    /// After a cluster outage, enqueues a job for each missed run. By default, only the last missed
    /// run is enqueued.
    pub fn run_missed(mut self) -> Rule {
        self.0.run_missed = true;
        self
    }
}

impl QueueAdmin {
    /// Schedules a recurring job. Replaces its queue's schedule of this name, keeping the run times
    /// if the rule is unchanged, so it is safe to call at every startup.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
    /// use conclave_client::{NewJob, Rule};
    ///
    /// // With the key, no job is put while the last one is not done.
    /// let report = NewJob::new("all").queue("reports").key("nightly");
    /// let at_three = Rule::cron("0 3 * * *").zone("Europe/Berlin");
    /// client.queues().schedule("nightly", at_three, report).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for an invalid cron expression, an unknown time zone, or a job
    /// that joins or awaits a batch. [`Error::Server`] with the reason `NAME_IN_USE` if another queue has
    /// a schedule of this name.
    pub async fn schedule(
        &self,
        name: &str,
        rule: Rule,
        job: impl Into<NewJob>,
    ) -> Result<(), Error> {
        self.declare(name, rule, job).await.map(drop)
    }

    /// Like [`QueueAdmin::schedule`], and returns the next three run times, or as many as remain.
    pub async fn declare(
        &self,
        name: &str,
        rule: Rule,
        job: impl Into<NewJob>,
    ) -> Result<Vec<SystemTime>, Error> {
        self.declare_job(name, rule, job.into().checked("")?).await
    }

    pub(crate) async fn declare_job(
        &self,
        name: &str,
        rule: Rule,
        job: v1::NewJob,
    ) -> Result<Vec<SystemTime>, Error> {
        let request = v1::ScheduleJobRequest {
            name: name.to_owned(),
            job: Some(job),
            ..rule.0
        };
        let call = |line| {
            let request = request.clone();
            async move { QueueClient::new(line).schedule(request).await }
        };
        let scheduled = self
            .transport()?
            .retry(CALL_TIMEOUT, LIST_TIMEOUT, call)
            .await?;
        let wall_time = |ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms));
        Ok(scheduled
            .next_ms
            .into_iter()
            .filter_map(wall_time)
            .collect())
    }

    /// Deletes a schedule of any queue; jobs it has already enqueued are kept.
    pub async fn unschedule(&self, name: &str) -> Result<(), Error> {
        self.unschedule_in(None, name).await
    }

    pub(crate) async fn unschedule_in(&self, queue: Option<&str>, name: &str) -> Result<(), Error> {
        if queue == Some("") {
            return Err(invalid("the name of the queue is empty".to_owned()));
        }
        let transport = self.transport()?;
        transport.allow_write()?;
        let call = |line| {
            let request = v1::UnscheduleJobRequest {
                name: name.to_owned(),
                queue: queue.unwrap_or_default().to_owned(),
            };
            async move { QueueClient::new(line).unschedule(request).await }
        };
        let attempt = || async move {
            if queue.is_some() {
                transport.require_upgrade("a queue's `unschedule`").await?;
            }
            transport.attempt(ATTEMPT_TIMEOUT, call).await
        };
        let ended = transport.retry_until_response(CALL_TIMEOUT, attempt);
        ended.await.map(drop)
    }

    /// Enqueues a schedule's job now, without changing its run times.
    ///
    /// # Errors
    /// [`Error::Server`] with the reason `NO_SCHEDULE`, [`Error::QueueFull`], and
    /// [`Error::OutcomeUnknown`] if no server responded.
    pub async fn run_schedule(&self, name: &str) -> Result<PutJob, Error> {
        let call = |line| {
            let request = v1::RunScheduleRequest {
                name: name.to_owned(),
                ..v1::RunScheduleRequest::default()
            };
            async move { QueueClient::new(line).run_schedule(request).await }
        };
        let run = self.transport()?.once(CALL_TIMEOUT, call).await?;
        Ok(PutJob {
            number: run.number,
            is_new: !run.duplicate,
        })
    }

    /// Lists all schedules by name. Linearizable for up to 1,000 schedules; longer lists take
    /// several reads.
    pub async fn schedules(&self) -> Result<Vec<ScheduleInfo>, Error> {
        let page = |after| async {
            let request = v1::ListSchedulesRequest { after, limit: 0 };
            let call = |line| {
                let request = request.clone();
                async move {
                    let mut client =
                        QueueClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                    client.list_schedules(request).await
                }
            };
            let page = self
                .transport()?
                .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
                .await?;
            Ok((page.schedules, page.more))
        };
        let name = |info: &ScheduleInfo| {
            let schedule = info.schedule.as_ref();
            schedule.map_or_else(String::new, |schedule| schedule.name.clone())
        };
        pages::all(name, page).await
    }
}
