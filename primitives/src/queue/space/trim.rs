//! Drops the bodies of a put that the disks are [expected to reject](Forecast), before it is logged.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::space::Forecast;
use conclave_proto::internal::{NewJob, QueueCommand, queue_command::Command};

use super::growth::Resource;
use crate::queue::{Queues, index::Index, payload};

/// What the earlier jobs of a put add.
#[derive(Default)]
struct Added {
    payloads_by_queue: BTreeMap<String, i64>,
    payloads: i64,
}

impl Queues {
    /// Returns whether the command has changed. Only for the flow of new jobs, in which a report has
    /// no claims, and so is just a put.
    pub(crate) fn trim(&self, command: &mut QueueCommand, forecast: &Forecast) -> bool {
        let jobs = match &mut command.command {
            Some(Command::Put(put)) => &mut put.jobs,
            Some(Command::Finish(finish)) => &mut finish.jobs,
            _ => return false,
        };
        let (mut added, mut has_changed) = (Added::default(), false);
        for job in &mut *jobs {
            if added.admits(job, &self.0, forecast) {
                continue;
            }
            let may_be_duplicate = !job.key.is_empty() && !job.replace;
            if !may_be_duplicate || forecast.rejects_all() {
                // One job fails the whole put, so the others are not needed.
                *jobs = vec![NewJob {
                    queue: job.queue.clone(),
                    lacks_body: true,
                    ..NewJob::default()
                }];
                return true;
            }
            (job.body, job.headers, job.lacks_body) = (Bytes::new(), Vec::new(), true);
            has_changed = true;
        }
        has_changed
    }
}

impl Added {
    /// Counts a job, and returns whether it may fit.
    fn admits(&mut self, job: &NewJob, index: &Index, forecast: &Forecast) -> bool {
        let queue = index.queue(&job.queue);
        let contents = payload::contents_bytes(&job.body, &job.headers);
        if job.replace && queue.is_some_and(|it| it.with_key(&job.key).is_some()) {
            // It may need no room at all.
            return !forecast.rejects_all();
        }
        let bytes = forecast.payload_bytes(contents);
        let gained = self.payloads_by_queue.entry(job.queue.clone()).or_default();
        let (gain, total) = (*gained + bytes, self.payloads + bytes);
        // A job with a key may be a duplicate, which takes nothing from the later ones.
        if job.key.is_empty() {
            (*gained, self.payloads) = (gain, total);
        }
        forecast.admits_job(Resource::Payloads.of_queue(queue), gain, total)
    }
}
