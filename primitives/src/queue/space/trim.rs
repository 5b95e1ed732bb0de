//! Keeps the bodies of a put out of the log if the disks are expected to reject the put.
//!
//! A put is logged first, and is rejected only when it is applied. A producer that tries 300 jobs
//! of 50 KB on a full disk would thus write another 15 MB to that disk. The member that receives a
//! put cannot reject it by itself: the put may be the retry of a request that has succeeded, or its
//! job may be a duplicate of a unique key. Both must succeed, and only applying can detect them.
//!
//! So the member logs the put, but first trims each job that the [`Forecast`] expects not to fit:
//!
//! - A job with a unique key and without `replace` may be a duplicate, which needs no space. It
//!   loses its body and headers, and is marked `lacks_body`.
//! - A job that replaces an existing one may need no space either, and keeps its body.
//! - Any other job would fail the whole put. The put shrinks to one empty job with that mark.
//!
//! Applying never stores a job with the mark. If the job is a duplicate, the put succeeds as usual,
//! and otherwise it is rejected. A put for which the log has [no room](Forecast::rejects_all) even
//! without bodies shrinks to one empty job, and then fails even if it is a duplicate.
//!
//! If the forecast is too pessimistic, a put that would just have fitted fails with `QUEUE_FULL`.
//! If it is too optimistic, the put is logged whole and then rejected. Neither case loses an
//! accepted job. See "Disks" in `docs/internals/decisions/isolation.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::space::Forecast;
use conclave_proto::internal::{NewJob, QueueCommand, queue_command::Command};

use super::growth::Resource;
use crate::queue::{Queues, index::Index, payload};

/// The payload bytes that the earlier jobs of a put add, for each queue and in total.
#[derive(Default)]
struct Added {
    payloads_by_queue: BTreeMap<String, i64>,
    payloads: i64,
}

impl Queues {
    /// Trims a put, and returns whether it has changed. Core calls this only for commands in the
    /// flow of a queue's new jobs. A report in that flow has no claims, so it is treated as a put.
    pub(crate) fn trim(&self, command: &mut QueueCommand, forecast: &Forecast) -> bool {
        let jobs = match &mut command.command {
            Some(Command::Put(put)) => &mut put.jobs,
            Some(Command::Finish(finish)) => &mut finish.jobs,
            _ => return false,
        };
        let mut added = Added::default();
        let mut has_changed = false;
        for job in &mut *jobs {
            if added.admits(job, &self.0, forecast) {
                continue;
            }
            let may_be_duplicate = !job.key.is_empty() && !job.replace;
            if !may_be_duplicate || forecast.rejects_all() {
                // Keep only a stub of this job: it fails the whole put, so the others are not needed.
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
            // A replacement may need no room at all.
            return !forecast.rejects_all();
        }
        let bytes = forecast.payload_bytes(contents);
        let gained = self.payloads_by_queue.entry(job.queue.clone()).or_default();
        let gain = *gained + bytes;
        let total = self.payloads + bytes;
        // A job with a key may be a duplicate, so it does not count against the later jobs.
        if job.key.is_empty() {
            (*gained, self.payloads) = (gain, total);
        }
        forecast.admits_job(Resource::Payloads.of_queue(queue), gain, total)
    }
}
