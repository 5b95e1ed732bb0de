//! Saves how far a job has got, so that an application can show that and a later attempt can resume.
//!
//! An export has written 30,000 of 50,000 rows when a deployment kills its worker. That worker has
//! saved `{"done":29800}` a moment before, so the next attempt skips those rows.
//!
//! **Rules.**
//! - Only a valid claim can save a value, and only for the body that it has received. A replacement
//!   deletes the value, and the running claim cannot save another.
//! - The value stays through failures, lost workers, snoozes, deaths and redrives. It is deleted
//!   when the job is done or deleted, or when an operator clears it.
//! - All values together are one [consumer](conclave_core::space::Room) of space. One that does not
//!   fit is dropped, and the previous one stays. A value that is no longer than that always fits.
//!
//! Each value is a record of its own, and not a part of the job's state. It therefore takes neither
//! the space that is reserved for errors nor that of its queue, which is full just when a backlog
//! makes progress interesting. Saving it also leaves the indexes of the queue alone.

use conclave_core::{keyspace::Record, planted};
use conclave_proto::internal::{JobClaim, JobProgress};

use super::{Commands, results::size};
use crate::queue::{index::JobNumber, stored};

/// The claims whose values were not saved.
#[derive(Default)]
pub(super) struct Unsaved {
    pub(super) stale: Vec<JobClaim>,
    pub(super) dropped: Vec<JobClaim>,
}

impl Commands<'_, '_> {
    pub(super) fn save_progress(&mut self, updates: Vec<JobProgress>) -> Unsaved {
        let mut unsaved = Unsaved::default();
        let mut gained = 0;
        let index = self.index;
        let is_live = |number| index.find(number).is_some_and(|(_, it)| it.is_live());
        for JobProgress { claim, value } in updates {
            let claim = claim.unwrap_or_default();
            match self.claimed(Some(claim)) {
                Ok((_, state, _)) if state.restart.is_some() => continue,
                Ok(_) => {}
                Err(_) if planted!(AcceptStaleProgress) && is_live(claim.number) => {}
                Err(claim) => {
                    unsaved.stale.push(claim);
                    continue;
                }
            }
            let key = stored::progress_key(claim.number);
            let before = self.context.records.get(&key).map_or(0, Record::bytes);
            let gain = size(&key, value.len()).cast_signed() - before.cast_signed();
            if gain > 0 && !self.has_space_for_progress(gained + gain) {
                unsaved.dropped.push(JobClaim {
                    is_progress_dropped: true,
                    ..claim
                });
                continue;
            }
            gained += gain;
            self.has_saved_progress = true;
            self.context
                .records
                .put_slices(&key, value.as_bytes(), None);
        }
        unsaved
    }

    /// Deletes a job's progress. Most jobs have none, and cost no lookup.
    #[inline]
    pub(in crate::queue) fn clear_progress(&mut self, number: JobNumber) {
        if self.has_saved_progress || self.index.progress.has(number) {
            self.context.records.delete(&stored::progress_key(number));
        }
    }
}
