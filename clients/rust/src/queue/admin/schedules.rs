//! Schedules, which put a job again and again.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use conclave_proto::v1::{self, ScheduleInfo, queue_client::QueueClient};

use super::Queues;
use crate::{
    error::Error,
    queue::{NewJob, has_options, ms},
    transport::{ANSWER_BYTES_MAX, ATTEMPT_TIMEOUT, LIST_TIMEOUT, PATIENCE, pages},
};

/// When a schedule puts its job.
#[derive(Clone, Debug)]
pub struct Rule(v1::ScheduleJobRequest);

impl Rule {
    /// At the dates of a cron line: five fields, or six with the seconds first. In UTC unless
    /// [`Rule::zone`] sets a time zone.
    pub fn cron(line: impl Into<String>) -> Rule {
        Rule(v1::ScheduleJobRequest {
            cron: line.into(),
            ..v1::ScheduleJobRequest::default()
        })
    }

    /// At this interval, which is at least a second.
    pub fn every(time: Duration) -> Rule {
        Rule(v1::ScheduleJobRequest {
            every_ms: ms(time),
            ..v1::ScheduleJobRequest::default()
        })
    }

    /// The time zone of a cron line, such as `Europe/Berlin`.
    pub fn zone(mut self, name: impl Into<String>) -> Rule {
        self.0.zone = name.into();
        self
    }

    /// After the cluster was down, puts a job for each missed date. By default, it puts one job for
    /// the last missed date.
    pub fn run_missed(mut self) -> Rule {
        self.0.run_missed = true;
        self
    }
}

impl Queues {
    /// Puts a job again and again, by this rule. It replaces a schedule of the same name, and keeps
    /// the dates of that if the rule is the same. So a program can call it at each start.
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
    /// [`Error::InvalidArgument`] for an invalid cron line or an unknown time zone.
    pub async fn schedule(
        &self,
        name: &str,
        rule: Rule,
        job: impl Into<NewJob>,
    ) -> Result<(), Error> {
        self.declare(name, rule, job).await.map(drop)
    }

    /// Like [`Queues::schedule`], and returns the next three dates, or as many as there are. A
    /// member that is not upgraded yet returns none.
    pub async fn declare(
        &self,
        name: &str,
        rule: Rule,
        job: impl Into<NewJob>,
    ) -> Result<Vec<SystemTime>, Error> {
        let request = v1::ScheduleJobRequest {
            name: name.to_owned(),
            job: Some(job.into().0),
            ..rule.0
        };
        let call = |line| {
            let request = request.clone();
            async move {
                match request.job.as_ref().is_some_and(has_options) {
                    true => QueueClient::new(line).declare(request).await,
                    false => QueueClient::new(line).schedule(request).await,
                }
            }
        };
        let scheduled = self.transport.repeat(PATIENCE, LIST_TIMEOUT, call).await;
        let date = |ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms));
        Ok(scheduled
            .map_err(Error::of_newer_call)?
            .next_ms
            .into_iter()
            .filter_map(date)
            .collect())
    }

    /// Deletes a schedule; jobs that it has put stay.
    pub async fn unschedule(&self, name: &str) -> Result<(), Error> {
        let call = |line| {
            let request = v1::UnscheduleJobRequest {
                name: name.to_owned(),
            };
            async move { QueueClient::new(line).unschedule(request).await }
        };
        let ended = self.transport.repeat(PATIENCE, ATTEMPT_TIMEOUT, call).await;
        ended.map(drop)
    }

    /// All schedules in order of name. Linearizable for up to 1,000 schedules; longer lists take
    /// several reads.
    pub async fn schedules(&self) -> Result<Vec<ScheduleInfo>, Error> {
        let page = |after| async {
            let request = v1::ListSchedulesRequest { after, limit: 0 };
            let call = |line| {
                let request = request.clone();
                async move {
                    let mut client =
                        QueueClient::new(line).max_decoding_message_size(ANSWER_BYTES_MAX);
                    client.list_schedules(request).await
                }
            };
            let page = self.transport.read(PATIENCE, LIST_TIMEOUT, call).await?;
            Ok((page.schedules, page.more))
        };
        let name = |info: &ScheduleInfo| {
            let schedule = info.schedule.as_ref();
            schedule.map_or_else(String::new, |schedule| schedule.name.clone())
        };
        pages::all(name, page).await
    }
}
