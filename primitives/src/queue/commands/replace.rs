//! Gives a job with a unique key new contents, so that the latest body runs.
//!
//! A document is saved three times, and each save enqueues a job with the key `doc-7` to index it.
//! Ordinary deduplication would drop the later puts, and index the first version. A put with
//! `replace` overwrites the existing job instead. The hard case is a job that is running:
//!
//! ```text
//! event                     contents   state
//! a worker claims the job   v1         claimed
//! a put replaces it         v2         claimed, `restart` is set
//! the worker completes v1   v2         ready, with 0 attempts
//! ```
//!
//! The contents are overwritten at once, and the claim stays valid. However that claim ends,
//! [`restarted`] then turns the `restart` field into a fresh state. The new contents could not be
//! kept elsewhere until then, because [the end of a session](crate::queue) can rewrite only the
//! state. A job that is replaced during a claim also moves to the back of its queue.
//!
//! One side effect is accepted. If the worker retries its take after the replacement, because the
//! response was lost, it reads v2, and v2 then runs a second time. Jobs run at least once anyway.

use conclave_core::{apply_version::GROUP_TURNS_SINCE, ids::LogTime, planted};
use conclave_proto::internal::{
    Job, JobState, NewJob,
    job_state::{Restart, State, Turn},
};
use prost::Message as _;

use super::{Commands, or};
use crate::queue::{
    Rejection,
    index::JobNumber,
    payload,
    space::{Gain, Growth},
    status::Status,
    stored,
};

impl Commands<'_, '_> {
    /// Whether `new` becomes a separate job that takes over the unique key of job `number`. That is
    /// so if the old job is done, and is stored only to retain its key.
    pub(in crate::queue) fn is_superseded(&self, number: JobNumber, new: &NewJob) -> bool {
        new.replace && matches!(Status::of(&self.state(number)), Status::Done(_))
    }

    /// Gives an unfinished job the contents of `new`. If there is no room, it fails without a
    /// write.
    pub(in crate::queue) fn replace(
        &mut self,
        number: JobNumber,
        new: Job,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        let key = stored::job_key(number);
        let record = self.context.records.get(&key);
        let record = record.expect("a job that holds a key has a record");
        let old = stored::job(record);
        let old_bytes = record.value.len();
        let old_payload = payload::bytes(&old);
        // The new body stays in the record, since the ID of a payload is never used twice.
        let job = Job {
            priority: old.priority,
            group: old.group,
            put_ms: old.put_ms,
            enqueued_ms: old.enqueued_ms,
            after: old.after,
            halt_on_dead: old.halt_on_dead,
            halts_by_default: old.halts_by_default,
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
        if !planted!(KeepOldProgress) {
            self.clear_progress(number);
        }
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
            // The new body must not expire while it waits for the current claim to end.
            state.expires_ms = LogTime::MAX;
            // A job that is replaced during each run would otherwise starve all others.
            state.turn = self.back_of_queue().or(state.turn);
            self.rewrite_claimed(number, &state);
        }
        Ok(())
    }

    /// The logical time that ranks a job behind all existing ones; `None` if this apply version
    /// does not move replaced jobs. The schema calls every such time a `Turn`.
    pub(super) fn back_of_queue(&self) -> Option<Turn> {
        self.has_version(GROUP_TURNS_SINCE).then(|| Turn {
            newest: self.newest(),
            token: self.context.records.revision(),
            position: 0,
        })
    }
}

/// The state in which a job starts anew if it was replaced. Any other state is returned unchanged.
pub(in crate::queue) fn restarted(state: JobState) -> JobState {
    let Some(restart) = state.restart else {
        return state;
    };
    JobState {
        state: Some(match restart.due_ms {
            0 => State::WaitsUntilMs(restart.not_before_ms),
            due_ms => State::DueMs(due_ms),
        }),
        suspect_until_ms: 0,
        ..unattempted(state)
    }
}

/// Forgets a job's attempts, for a replacement or a redrive.
pub(super) fn unattempted(state: JobState) -> JobState {
    JobState {
        attempts: 0,
        error: String::new(),
        restart: None,
        losses: None,
        snoozes: 0,
        started_ms: 0,
        finished_ms: 0,
        ..state
    }
}
