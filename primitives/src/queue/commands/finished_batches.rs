//! Remembers a finished batch, so that it does not matter who is faster: its producer or its workers.
//!
//! A producer puts six pages in the batch `book`, then four more, and then the job that awaits them.
//! If the workers finish the first six in between, the batch ends, and the waiter would be told of
//! four pages. If they finish all ten, the waiter could not tell its batch from a misspelled one.
//!
//! **Rules.**
//! - A finished batch leaves a record for [`limits::BATCH_REMEMBERED_MS`]. All these records count as
//!   the [results](super::results) of one queue, and are evicted like those.
//! - A waiter for a remembered batch is released, or made dead, as if it had come in time.
//! - A new member continues the counts, unless a job has awaited the batch. That waiter has been
//!   released, is dead or was cancelled, so this round is over, and the member starts a new batch.
//!   Likewise, a waiter that allows an empty batch then belongs to a new round without members.

use conclave_core::{limits, planted};
use conclave_proto::internal::{FinishedBatch, JobBatch};
use prost::Message as _;

use super::{Commands, after, results::size};
use crate::queue::stored;

impl Commands<'_, '_> {
    pub(super) fn remembered(&self, name: &str) -> Option<JobBatch> {
        let record = self.context.records.get(&stored::finished_batch_key(name));
        stored::finished_batch(record?).batch
    }

    /// Forgets a batch that gets a new member, and returns the counts that it continues.
    pub(super) fn resume_batch(&mut self, name: &str) -> Option<JobBatch> {
        let batch = self.remembered(name)?;
        let key = stored::finished_batch_key(name);
        self.context.records.delete(&key);
        (!batch.was_awaited && !planted!(RestartAFinishedBatch)).then_some(batch)
    }

    /// Remembers a batch if there is room. `position` must be unique within the command.
    pub(super) fn remember_batch(&mut self, name: &str, batch: JobBatch, position: u32) {
        let key = stored::finished_batch_key(name);
        let before = self.context.records.get(&key).map(stored::finished_batch);
        if before.is_some_and(|it| it.batch == Some(batch)) {
            return;
        }
        let until_ms = after(self.context.now(), limits::BATCH_REMEMBERED_MS);
        let finished = FinishedBatch {
            batch: Some(batch),
            until_ms: before.map_or(until_ms, |it| it.until_ms),
            position,
        };
        if before.is_some() || self.fit_finished_batch(size(&key, finished.encoded_len())) {
            self.context.records.put_message(&key, &finished, None);
        }
    }
}
