//! What a retained job remembers of itself, so that one can tell later whose it was.
//!
//! Support is asked why a customer's export of yesterday was empty. The job is gone, but its summary
//! has the customer as its group, the task's name at the start of its body, and its times.
//!
//! Applying cannot read a [payload] from disk. So a put copies the start of such a
//! body into the job's record, if the job is to be retained. If a queue begins to retain jobs only
//! later, its older jobs with large bodies are remembered without them.

use bytes::Bytes;
use conclave_core::limits;
use conclave_proto::internal::{Job, JobState, JobSummary};

use super::payload;

/// The part of a body that is remembered.
pub(super) fn body_start(body: &Bytes) -> Bytes {
    body.slice(..body.len().min(limits::JOB_BODY_KEPT_BYTES))
}

/// The summary of a job that finishes at the wall-clock time `finished_ms`.
pub(super) fn of(job: &Job, state: &JobState, finished_ms: u64) -> JobSummary {
    JobSummary {
        group: job.group.clone(),
        key: job.key.clone(),
        body_start: match job.payload {
            Some(_) => job.body_start.clone(),
            None => body_start(&job.body),
        },
        body_bytes: payload::body_bytes(job) as u32,
        snoozes: state.snoozes,
        enqueued_ms: job.enqueued_ms,
        started_ms: state.started_ms,
        finished_ms,
    }
}

/// A job without the data that may be personal, for retaining it although it has not asked for that.
pub(super) fn anonymous(job: Job) -> Job {
    Job {
        queue: job.queue,
        put_ms: job.put_ms,
        enqueued_ms: job.enqueued_ms,
        ..Job::default()
    }
}

/// Adds a summary to what else is left of its job.
pub(super) fn added_to(rest: Job, summary: JobSummary) -> Job {
    Job {
        group: summary.group,
        key: summary.key,
        body: summary.body_start,
        snoozes: summary.snoozes,
        enqueued_ms: summary.enqueued_ms,
        started_ms: summary.started_ms,
        finished_ms: summary.finished_ms,
        ..rest
    }
}
