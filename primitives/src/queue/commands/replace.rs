//! Replacing the job that has a unique key.
//!
//! The job's record is overwritten at once, even during a claim, whose state only notes a restart.
//! So the end of a session, which can rewrite nothing but that state, adopts the new body like any
//! other end of a claim. A worker that repeats its take meanwhile gets the new body one run early.
//! For the same reason, it is the replacement that moves a claimed job to the back of its queue.

use conclave_core::{ids::LogTime, planted};
use conclave_proto::internal::{
    Job, JobState, NewJob,
    job_state::{Restart, State},
};
use prost::Message as _;

use super::{Commands, or};
use crate::queue::{
    Error,
    index::JobNumber,
    payload,
    space::{Gain, Growth},
    status::Status,
    stored,
};

impl Commands<'_, '_> {
    /// Whether `new` takes the key of this job, which has finished and only retains it.
    pub(in crate::queue) fn is_superseded(&self, number: JobNumber, new: &NewJob) -> bool {
        new.replace && matches!(Status::of(&self.state(number)), Status::Done(_))
    }

    /// Gives an unfinished job the contents of `new`. Fails before it writes.
    pub(in crate::queue) fn replace(
        &mut self,
        number: JobNumber,
        new: Job,
        growth: &mut Growth,
    ) -> Result<(), Error> {
        let key = stored::job_key(number);
        let record = self.context.records.get(&key);
        let record = record.expect("a job that holds a key has a record");
        let (old, old_bytes) = (stored::job(record), record.value.len());
        let old_payload = payload::bytes(&old);
        // The new body stays in the record, since the ID of a payload is never used twice.
        let job = Job {
            priority: old.priority,
            group: old.group,
            put_ms: old.put_ms,
            after: old.after,
            halt_on_dead: old.halt_on_dead,
            group_concurrency: old.group_concurrency,
            unordered: old.unordered,
            even_if_failed: old.even_if_failed,
            // Earlier callers may be waiting for the result.
            result_kept_ms: old.result_kept_ms.max(new.result_kept_ms),
            ..new
        };
        let value = job.encode_to_vec();
        let gain = Gain {
            bytes: value.len() as i64 - old_bytes as i64,
            payload: -i64::from(old_payload),
            ..Gain::default()
        };
        self.make_room(&job.queue, self.index.queue(&job.queue), gain, growth)?;
        self.context.records.put_slices(&key, &value, None);
        let mut state = JobState {
            expires_ms: or(job.expires_ms, LogTime::MAX),
            restart: Some(Restart {
                not_before_ms: job.not_before_ms,
                due_ms: job.due_ms,
            }),
            ..self.state(number)
        };
        if !Status::of(&state).is_claimed() {
            self.write(number, &restarted(state), None);
        } else if !planted!(LoseAReplacement) {
            // It cannot start before the claim ends, however long that takes.
            state.expires_ms = LogTime::MAX;
            // A job that is replaced during each run would otherwise starve all others.
            state.turn = self.back_of_queue().or(state.turn);
            self.rewrite_claimed(number, &state);
        }
        Ok(())
    }
}

/// The state in which a replaced job starts anew. Other states are unchanged.
pub(in crate::queue) fn restarted(state: JobState) -> JobState {
    let Some(restart) = state.restart else {
        return state;
    };
    JobState {
        attempts: 0,
        error: String::new(),
        state: Some(match restart.due_ms {
            0 => State::WaitsUntilMs(restart.not_before_ms),
            due_ms => State::DueMs(due_ms),
        }),
        restart: None,
        suspect_until_ms: 0,
        losses: None,
        ..state
    }
}
