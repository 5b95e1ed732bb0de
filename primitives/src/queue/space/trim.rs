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
    replacements: usize,
}

impl Queues {
    /// Returns whether the command has changed.
    pub(crate) fn trim(&self, command: &mut QueueCommand, forecast: &Forecast) -> bool {
        let Some(Command::Put(put)) = &mut command.command else {
            return false;
        };
        let (mut added, mut has_changed) = (Added::default(), false);
        for job in &mut put.jobs {
            if added.admits(job, &self.0, forecast) {
                continue;
            }
            (job.body, job.headers, job.lacks_body) = (Bytes::new(), Vec::new(), true);
            has_changed = true;
            // This is no duplicate, so the put fails whatever its other jobs are.
            if job.key.is_empty() || job.replace {
                put.jobs = vec![job.clone()];
                break;
            }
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
            self.replacements += contents;
            return forecast.admits_replacements(self.replacements);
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
