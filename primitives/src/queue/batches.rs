//! Batches, and the jobs that are held until they finish.
//!
//! A batch has a record while it has unfinished jobs. A name can be used again afterwards, and job
//! numbers tell the batches apart: a job awaits only a batch that began before it was enqueued.
//! Finishing thus changes one record, however many jobs wait. A timer then releases them one by one.

use std::collections::{BTreeMap, BTreeSet};

use conclave_proto::internal::{JobBatch, NewJob};
use prost::Message as _;

use super::{
    Error, batch_index::Batch, commands::Commands, conflict::Conflict, index::JobNumber, stored,
};

/// How the current command has changed batches so far.
#[derive(Debug, Default)]
pub(super) struct BatchChanges {
    records: BTreeMap<String, JobBatch>,
    /// The batches that have gained waiters.
    awaited: BTreeSet<String>,
    /// The batches that have gained held members.
    with_held: BTreeSet<String>,
}

/// How a member leaves its batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Exit {
    Done,
    Cancelled,
}

impl Commands<'_, '_> {
    /// Counts new members before any job is enqueued, so that a waiter may precede them.
    pub(super) fn join_batches(&mut self, jobs: &[NewJob], newest: JobNumber) {
        for job in jobs.iter().filter(|job| !job.batch.is_empty()) {
            self.batch_mut(&job.batch, newest).added += 1;
        }
    }

    pub(super) fn leave_batch(&mut self, number: JobNumber, exit: Exit) {
        let name = self.index.entry(number).map_or("", |entry| entry.batch());
        if !name.is_empty() {
            let batch = self.batch_mut(name, 0);
            match exit {
                Exit::Done => batch.done += 1,
                Exit::Cancelled => batch.cancelled += 1,
            }
        }
    }

    /// Reduces `job.after` to the unfinished batches, and checks that awaiting them forms no cycle.
    ///
    /// The last job of any cycle joins an awaited batch and awaits one that has a held member. That
    /// takes no search to test, at the price of rejecting some jobs that would close no cycle.
    pub(super) fn hold(&mut self, job: &mut NewJob) -> Result<(), Error> {
        job.after.sort_unstable();
        job.after.dedup();
        job.after.retain(|name| self.is_unfinished(name));
        if job.after.is_empty() {
            return Ok(());
        }
        let (changes, indexed) = (&mut self.batches, &self.index.batches);
        if !job.batch.is_empty() {
            let is_awaited = changes.awaited.contains(&job.batch)
                || indexed.get(&job.batch).is_some_and(Batch::is_awaited);
            let has_held = |name: &String| {
                changes.with_held.contains(name)
                    || indexed.get(name).is_some_and(|it| it.held_members > 0)
            };
            if is_awaited && job.after.iter().any(has_held) {
                return Err(Conflict::Cycle.about(&job.batch));
            }
            changes.with_held.insert(job.batch.clone());
        }
        changes.awaited.extend(job.after.iter().cloned());
        Ok(())
    }

    /// Stops a job from waiting for the batches that have finished.
    pub(super) fn release(&mut self, number: JobNumber) {
        let mut state = self.state(number);
        let held_for = self.index.entry(number).into_iter();
        for (bit, name) in held_for.flat_map(|entry| entry.held_for()) {
            if self.index.batches.is_finished_for(name, number) {
                state.released |= bit;
            }
        }
        self.rewrite_unclaimed(number, state);
    }

    pub(super) fn write_batches(&mut self) {
        for (name, batch) in &self.batches.records {
            let key = stored::batch_key(name);
            if has_unfinished(batch) {
                let value = batch.encode_to_vec().into();
                self.context.records.put(key, value, None);
            } else {
                self.context.records.delete(&key);
            }
        }
    }

    fn is_unfinished(&self, name: &str) -> bool {
        match self.batches.records.get(name) {
            Some(batch) => has_unfinished(batch),
            None => self.context.records.get(&stored::batch_key(name)).is_some(),
        }
    }

    /// The batch as this command will write it. A new one begins after the job `since`.
    fn batch_mut(&mut self, name: &str, since: JobNumber) -> &mut JobBatch {
        if !self.batches.records.contains_key(name) {
            let record = self.context.records.get(&stored::batch_key(name));
            let new = JobBatch {
                since,
                ..JobBatch::default()
            };
            let batch = record.map_or(new, stored::batch);
            self.batches.records.insert(name.to_owned(), batch);
        }
        self.batches.records.get_mut(name).expect("just inserted")
    }
}

fn has_unfinished(batch: &JobBatch) -> bool {
    batch.added > batch.done.saturating_add(batch.cancelled)
}
