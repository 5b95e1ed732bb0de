//! Job queue calls that need no session: inspection, configuration, repair and schedules.

mod batches;
mod claims;
mod deletion;
mod find;
mod groups;
mod matching;
mod options;
mod schedules;

use std::{sync::Arc, time::Duration};

use conclave_proto::v1::{
    self, JobInfo, QueueInfo, ShowJobsRequest, queue_client::QueueClient, show_jobs_request::Which,
};

pub use self::{
    batches::BatchProgress,
    find::{JobSearch, Redriven},
    groups::{GroupLimits, GroupSearch, LargestGroups},
    matching::ChangeProgress,
    options::QueueOptions,
    schedules::Rule,
};
use crate::{
    error::Error,
    namespace::Namespace,
    queue::{
        ms,
        outcome::{self, JobOutcome},
    },
    transport::{
        CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, Transport, impl_with_header, pages,
    },
};

impl_with_header! {
    Native, v1: ConfigureQueueResponse,
    RescheduleJobsResponse,
    RedriveQueueResponse,
    DeleteJobsResponse,
    PurgeQueueResponse,
    RunScheduleResponse,
    ScheduleJobResponse,
    UnscheduleJobResponse,
    ListSchedulesResponse,
    ListQueuesResponse,
    ShowJobsResponse,
}

/// The maximum number of jobs per call.
const JOBS_MAX: usize = 1_000;

/// A cluster's job queues, for operators and programs without a session. Created by
/// [`Client::queues`](crate::Client::queues). All calls fail in a
/// [namespace](crate::Client::namespace).
#[derive(Clone, Debug)]
pub struct QueueAdmin {
    transport: Arc<Transport>,
    namespace: Namespace,
    /// Truncates listed bodies to this length; 0 means no limit.
    body_bytes_max: u32,
}

impl QueueAdmin {
    pub(crate) fn new(transport: Arc<Transport>, namespace: Namespace) -> QueueAdmin {
        QueueAdmin {
            transport,
            namespace,
            body_bytes_max: 0,
        }
    }

    fn transport(&self) -> Result<&Arc<Transport>, Error> {
        self.namespace.allow_queues().map(|()| &self.transport)
    }

    /// Truncates each body to this many bytes, so that more jobs fit in one response.
    #[must_use]
    pub fn with_short_bodies(mut self, bytes: u32) -> QueueAdmin {
        self.body_bytes_max = bytes;
        self
    }

    /// Returns a queue, or `None` if it has no jobs, no settings and no waiting workers.
    pub async fn queue(&self, name: &str) -> Result<Option<QueueInfo>, Error> {
        let request = v1::ListQueuesRequest {
            queue: name.to_owned(),
            ..v1::ListQueuesRequest::default()
        };
        Ok(self.page(request).await?.queues.pop())
    }

    /// Like [`QueueAdmin::queue`], but also finds a queue of which only the totals remain.
    pub async fn stats(&self, name: &str) -> Result<Option<QueueInfo>, Error> {
        let request = v1::ListQueuesRequest {
            queue: name.to_owned(),
            with_idle: true,
            ..v1::ListQueuesRequest::default()
        };
        Ok(self.page(request).await?.queues.pop())
    }

    /// Lists all queues by name. Linearizable for up to 1,000 queues; longer lists take several
    /// reads.
    pub async fn list(&self) -> Result<Vec<QueueInfo>, Error> {
        let page = |after| async {
            let request = v1::ListQueuesRequest {
                after,
                ..v1::ListQueuesRequest::default()
            };
            let page = self.page(request).await?;
            Ok((page.queues, page.more))
        };
        pages::all(|queue: &QueueInfo| queue.name.clone(), page).await
    }

    async fn page(&self, request: v1::ListQueuesRequest) -> Result<v1::ListQueuesResponse, Error> {
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client =
                    QueueClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.list(request).await
            }
        };
        self.transport()?
            .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
            .await
    }

    /// Waits indefinitely until a job is completed, dead or cancelled. To get the result, or the
    /// outcome of an already finished job, the job must be [kept](crate::NewJob::keep_result).
    /// The job may be in any queue; [`Queue::job`](crate::Queue::job) reaches only those of one.
    ///
    /// # Errors
    /// [`Error::Unreachable`] only at the start: the wait survives later outages.
    pub async fn wait(&self, number: u64) -> Result<JobOutcome, Error> {
        outcome::of_job(self.transport()?, number).await
    }

    /// Deletes all unclaimed jobs in a queue, or only the dead ones. Deletion runs in batches;
    /// after each, `progress` receives the number of jobs deleted so far. Returns the total.
    pub async fn purge(
        &self,
        queue: &str,
        dead_only: bool,
        progress: impl FnMut(u64),
    ) -> Result<u64, Error> {
        let request = v1::PurgeQueueRequest {
            queue: queue.to_owned(),
            dead_only,
            ..v1::PurgeQueueRequest::default()
        };
        self.purge_all(request, progress).await
    }

    /// Deletes a queue with its settings and all its jobs, including claimed ones; later reports on
    /// those are rejected. `progress` and the result are as in [`QueueAdmin::purge`].
    pub async fn delete(&self, queue: &str, progress: impl FnMut(u64)) -> Result<u64, Error> {
        let request = v1::PurgeQueueRequest {
            queue: queue.to_owned(),
            with_settings: true,
            ..v1::PurgeQueueRequest::default()
        };
        self.purge_all(request, progress).await
    }

    async fn purge_all(
        &self,
        mut request: v1::PurgeQueueRequest,
        mut progress: impl FnMut(u64),
    ) -> Result<u64, Error> {
        let mut deleted = 0;
        loop {
            let call = |line| {
                let request = request.clone();
                async move { QueueClient::new(line).purge(request).await }
            };
            let purged = self
                .transport()?
                .retry(CALL_TIMEOUT, LIST_TIMEOUT, call)
                .await?;
            deleted += purged.deleted;
            progress(deleted);
            if purged.after >= purged.up_to {
                return Ok(deleted);
            }
            (request.after, request.up_to) = (purged.after, purged.up_to);
        }
    }

    /// Lists the jobs that will run next, in order; at most 1,000, and 1 MiB in total.
    pub async fn next(&self, queue: &str, max: u32) -> Result<Vec<JobInfo>, Error> {
        self.show(self.some(queue, Which::Next, 0, max)).await
    }

    /// Like [`QueueAdmin::next`], followed by the jobs awaiting a retry.
    pub async fn peek(&self, queue: &str, max: u32) -> Result<Vec<JobInfo>, Error> {
        let request = ShowJobsRequest {
            with_retrying: true,
            ..self.some(queue, Which::Next, 0, max)
        };
        self.show(request).await
    }

    /// Lists a queue's jobs with numbers above `number`, or only the dead ones, by number; at most
    /// 1,000, and 1 MiB in total. To paginate, call again with the last number until the result is
    /// empty.
    pub async fn jobs_after(
        &self,
        queue: &str,
        number: u64,
        dead_only: bool,
    ) -> Result<Vec<JobInfo>, Error> {
        let which = if dead_only { Which::Dead } else { Which::All };
        self.show(self.some(queue, which, number, 0)).await
    }

    fn some(&self, queue: &str, which: Which, after: u64, limit: u32) -> ShowJobsRequest {
        ShowJobsRequest {
            queue: queue.to_owned(),
            which: which.into(),
            after,
            limit,
            body_bytes_max: self.body_bytes_max,
            ..ShowJobsRequest::default()
        }
    }

    /// The job with this number, in any queue and with its whole body; `None` if it does not exist.
    /// [`Queue::job`](crate::Queue::job) reaches only the jobs of one queue.
    pub async fn job(&self, number: u64) -> Result<Option<JobInfo>, Error> {
        self.short_job(number, 0).await
    }

    /// Asks for only this much of the body; 0 means all.
    pub(super) async fn short_job(
        &self,
        number: u64,
        body_bytes_max: u32,
    ) -> Result<Option<JobInfo>, Error> {
        let request = ShowJobsRequest {
            number,
            body_bytes_max,
            ..ShowJobsRequest::default()
        };
        Ok(self.show(request).await?.into_iter().next())
    }

    async fn show(&self, request: ShowJobsRequest) -> Result<Vec<JobInfo>, Error> {
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client =
                    QueueClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.show(request).await
            }
        };
        let shown = self
            .transport()?
            .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
            .await?;
        Ok(shown.jobs)
    }

    /// Requeues all dead jobs in a queue and resets their attempt counts. Returns how many it
    /// has requeued: a job stays dead if another one has taken its key.
    pub async fn redrive(&self, queue: &str) -> Result<u64, Error> {
        let mut request = v1::RedriveQueueRequest {
            queue: queue.to_owned(),
            ..v1::RedriveQueueRequest::default()
        };
        let mut redriven = 0;
        loop {
            let call = |line| {
                let request = request.clone();
                async move { QueueClient::new(line).redrive(request).await }
            };
            let step = self
                .transport()?
                .retry(CALL_TIMEOUT, LIST_TIMEOUT, call)
                .await?;
            redriven += step.redriven;
            if step.after >= step.up_to {
                return Ok(redriven);
            }
            (request.after, request.up_to) = (step.after, step.up_to);
        }
    }

    /// Reschedules jobs to run after `delay`; dead jobs restart with their attempt counts reset.
    /// With `claimed`, this includes claimed jobs, and later reports from their workers are
    /// rejected. The jobs keep their progress. Returns the numbers of the rescheduled jobs, in
    /// ascending order.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if no server responded: some jobs may have been rescheduled.
    pub async fn reschedule(
        &self,
        numbers: &[u64],
        delay: Duration,
        claimed: bool,
    ) -> Result<Vec<u64>, Error> {
        let how = v1::RescheduleJobsRequest {
            delay_ms: ms(delay),
            claimed,
            ..v1::RescheduleJobsRequest::default()
        };
        self.requeue(numbers, how).await
    }

    /// Like [`QueueAdmin::reschedule`], but also deletes the [progress](crate::Job::set_progress) of
    /// the jobs, so that they start from the beginning.
    ///
    /// # Errors
    /// As [`QueueAdmin::reschedule`].
    pub async fn reschedule_and_clear_progress(
        &self,
        numbers: &[u64],
        delay: Duration,
        claimed: bool,
    ) -> Result<Vec<u64>, Error> {
        let how = v1::RescheduleJobsRequest {
            delay_ms: ms(delay),
            claimed,
            clear_progress: true,
            ..v1::RescheduleJobsRequest::default()
        };
        self.requeue(numbers, how).await
    }

    /// Requeues those of these jobs that are dead, and resets their attempt counts. Returns their
    /// numbers, in ascending order.
    ///
    /// # Errors
    /// As [`QueueAdmin::reschedule`].
    pub async fn redrive_jobs(&self, numbers: &[u64]) -> Result<Vec<u64>, Error> {
        let how = v1::RescheduleJobsRequest {
            dead_only: true,
            ..v1::RescheduleJobsRequest::default()
        };
        self.requeue(numbers, how).await
    }

    async fn requeue(
        &self,
        numbers: &[u64],
        how: v1::RescheduleJobsRequest,
    ) -> Result<Vec<u64>, Error> {
        // Oldest first, so that no job of a group starts before an earlier one is back.
        let mut numbers = numbers.to_vec();
        let mut rescheduled = Vec::new();
        numbers.sort_unstable();
        for numbers in numbers.chunks(JOBS_MAX) {
            let request = v1::RescheduleJobsRequest {
                numbers: numbers.to_vec(),
                ..how.clone()
            };
            rescheduled.extend(self.requeue_once(request).await?.numbers);
        }
        Ok(rescheduled)
    }

    async fn requeue_once(
        &self,
        request: v1::RescheduleJobsRequest,
    ) -> Result<v1::RescheduleJobsResponse, Error> {
        let call = |line| {
            let request = request.clone();
            async move { QueueClient::new(line).reschedule(request).await }
        };
        self.transport()?.once(CALL_TIMEOUT, call).await
    }
}
