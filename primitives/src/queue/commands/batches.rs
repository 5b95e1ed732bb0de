//! Lets a job wait until a set of other jobs has finished (fan-in).
//!
//! A report must run after 1,000 import jobs. The producer puts those in the *batch* `import`, of
//! which they are the *members*, and enqueues the report with `after: ["import"]`. The report is a
//! *waiter*, and is *held* until every member is done or cancelled. A batch may have a million
//! waiters, so the command that finishes it must not touch them all:
//!
//! 1. The batch's record counts its members: 1,000 added, 999 done.
//! 2. The last member completes. That command deletes the record, and writes an *end record* with
//!    the final counts. The batch is then [remembered](super::finished_batches) for a while.
//! 3. A timer releases the waiters one by one, and copies the counts into each.
//! 4. Another timer deletes the end record.
//!
//! If a member was cancelled before it was dead, the batch is *incomplete*. A waiter would run without
//! some of its inputs, so it becomes dead once all of its batches have ended, unless it has
//! `even_if_failed`. Cancelling a dead member is how an operator skips it. That does not apply to such a
//! waiter, or purging a pipeline stage by stage would start its last stage.
//!
//! A dead member keeps its batch unfinished, except for waiters with `even_if_failed`. For those,
//! an end record is written as soon as only dead members are left. The record makes that outcome
//! final: if an operator redrives a dead member after half of these waiters have been released, the
//! other half is still released, with the same counts.
//!
//! **Cycles.** Batches that wait for each other would never finish. The job that closes a cycle
//! always joins a batch that has waiters, and awaits a batch that has a held member. Every such job
//! is rejected, which takes no search of the graph. It also rejects some harmless jobs, such as the
//! middle stage of a long chain that is enqueued last. Enqueuing earlier stages first avoids that.
//!
//! [The index](crate::queue::index::batches) tells successive batches of one name apart. See also
//! `docs/internals/decisions/ordered-queues.md`.

use std::collections::{BTreeMap, BTreeSet};

use conclave_core::{
    apply_version::{BATCH_OUTCOMES_SINCE, FINISHED_BATCHES_SINCE},
    planted,
};
use conclave_proto::internal::{AwaitedBatch, BatchCounts, BatchEnd, JobBatch, JobState, NewJob};
use prost::Message as _;

use super::Commands;
use crate::queue::{
    Rejection,
    conflict::Conflict,
    index::{
        JobNumber,
        batches::{BatchSeries, BatchStep},
    },
    space::Growth,
    stored,
};

/// How the current command has changed batches so far.
#[derive(Debug, Default)]
pub(in crate::queue) struct BatchChanges {
    records: BTreeMap<String, JobBatch>,
    /// The batches that have gained waiters.
    awaited: BTreeSet<String>,
    /// The batches that have gained held members.
    with_held: BTreeSet<String>,
}

/// How a member leaves its batch.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) enum Exit {
    Done,
    Cancelled,
    /// Cancelled while it was dead.
    Skipped,
}

impl Commands<'_, '_> {
    /// Counts all new members of a put before any of its jobs is enqueued, so that a waiter is held
    /// even if it comes before the members in that put.
    pub(in crate::queue) fn join_batches(&mut self, jobs: &[NewJob], newest: JobNumber) {
        for job in jobs.iter().filter(|job| !job.batch.is_empty()) {
            if !self.batches.records.contains_key(&job.batch)
                && let Some(batch) = self.resume_batch(&job.batch)
            {
                let resumed = JobBatch {
                    since: newest,
                    ..batch
                };
                self.batches.records.insert(job.batch.clone(), resumed);
            }
            self.batch_mut(&job.batch, newest).added += 1;
        }
    }

    pub(in crate::queue) fn leave_batch(&mut self, number: JobNumber, exit: Exit) {
        let name = self.index.entry(number).map_or("", |entry| entry.batch());
        if !name.is_empty() {
            let is_strict = self.has_version(FINISHED_BATCHES_SINCE);
            let batch = self.batch_mut(name, 0);
            match exit {
                Exit::Done => batch.done += 1,
                Exit::Cancelled | Exit::Skipped => batch.cancelled += 1,
            }
            batch.is_incomplete |= is_strict && matches!(exit, Exit::Cancelled);
        }
    }

    /// Removes the unknown batches from `job.after`, and rejects the job if it might close a cycle.
    ///
    /// Returns whether the job [joins late](crate::queue::queries::deletion): it is held, and its
    /// own batch already has waiters.
    pub(in crate::queue) fn hold(&mut self, job: &mut NewJob) -> Result<bool, Rejection> {
        job.after.sort_unstable();
        job.after.dedup();
        let may_be_empty = !job.reject_unknown_batches;
        let unknown = job
            .after
            .extract_if(.., |name| !self.await_batch(name, may_be_empty));
        if let Some(name) = unknown.last().filter(|_| !may_be_empty) {
            return Err(Conflict::UnknownBatch.about(&name));
        }
        if job.after.is_empty() {
            return Ok(false);
        }
        let changes = &mut self.batches;
        let indexed = &self.index.batches;
        let is_awaited = changes.awaited.contains(&job.batch)
            || indexed.get(&job.batch).is_some_and(BatchSeries::is_awaited);
        if !job.batch.is_empty() {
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
        Ok(is_awaited)
    }

    /// Whether a new waiter can wait for this batch. If that has finished, it ends once more with this
    /// command, which releases the waiter.
    fn await_batch(&mut self, name: &str, may_be_empty: bool) -> bool {
        if !self.has_version(FINISHED_BATCHES_SINCE) {
            return self.is_unfinished(name);
        }
        if !self.batches.records.contains_key(name) && !self.is_unfinished(name) {
            let remembered = self.remembered(name);
            let Some(batch) = remembered.filter(|it| !(may_be_empty && it.was_awaited)) else {
                return false;
            };
            let since = self.newest();
            let ended = JobBatch { since, ..batch };
            self.batches.records.insert(name.to_owned(), ended);
        }
        self.batch_mut(name, 0).was_awaited = true;
        true
    }

    pub(in crate::queue) fn run_batch_step(&mut self, name: &str, step: BatchStep) {
        match step {
            BatchStep::Release(number) => self.release(number),
            BatchStep::Forget(revision) => {
                let key = stored::batch_end_key(revision, name);
                self.context.records.delete(&key);
            }
        }
    }

    /// Stops a job from waiting for the batches that have ended.
    fn release(&mut self, number: JobNumber) {
        let entry = self.index.entry(number).expect("a waiter is indexed");
        let mut state = self.state(number);
        let even_if_failed = entry.even_if_failed();
        for (bit, name) in entry.held_for() {
            let batch = self.index.batches.get(name);
            let Some(batch) = batch.filter(|it| it.releases(number, even_if_failed)) else {
                continue;
            };
            state.released |= bit;
            let end = batch.end_for(number, even_if_failed);
            state.awaited.extend(end.map(|end| AwaitedBatch {
                position: bit.trailing_zeros(),
                counts: end.counts,
            }));
        }
        state.awaited.sort_unstable_by_key(|it| it.position);
        if planted!(CountDeadJobsAsDone) {
            for counts in state.awaited.iter_mut().flat_map(|it| &mut it.counts) {
                counts.done += std::mem::take(&mut counts.dead);
            }
        }
        let is_last = entry.held_for().all(|(bit, _)| state.released & bit != 0);
        if is_last && !even_if_failed && !planted!(RunAWaiterWithoutItsJobs) {
            state = self.dead_if_incomplete(number, state);
        }
        self.rewrite_unclaimed(number, state);
    }

    /// The state of a waiter whose batches have all ended.
    fn dead_if_incomplete(&self, number: JobNumber, state: JobState) -> JobState {
        let Some(awaited) = state.awaited.iter().find(|it| is_incomplete(it)) else {
            return state;
        };
        let entry = self.index.entry(number).expect("a waiter is indexed");
        let name = entry.awaited(awaited.position);
        let error = format!("jobs of the batch `{name}` were cancelled");
        let error = self.fitting_error(number, &state.error, &error, &mut Growth::default());
        self.retries(number).dead(state, &error)
    }

    /// Whether a dead job has never run, because a batch that it awaited was incomplete.
    pub(in crate::queue) fn lacked_inputs(&self, number: JobNumber) -> bool {
        let state = self.state(number);
        state.attempts == 0 && state.awaited.iter().any(is_incomplete)
    }

    /// Whether this job, which may be new in this command, will wait for the batch's next end.
    pub(in crate::queue) fn waits_for(&self, number: JobNumber, name: &String) -> bool {
        let Some(entry) = self.index.entry(number) else {
            let record = self.context.records.get(&stored::job_key(number));
            return record.is_some_and(|it| stored::job(it).after.contains(name));
        };
        let batch = self.index.batches.get(name);
        entry.held_for().any(|(_, held)| held == name)
            && batch.is_some_and(|it| !it.releases(number, entry.even_if_failed()))
    }

    /// Writes the end record of a batch that has only dead members left, which releases the waiters
    /// with `even_if_failed`.
    pub(in crate::queue) fn end_failed_batch(&mut self, name: &str) {
        let record = self.context.records.get(&stored::batch_key(name));
        let batch = stored::batch(record.expect("a batch with jobs has a record"));
        let dead = self.index.batches.get(name).map_or(0, |it| it.counts.dead);
        self.write_end(name, &batch, dead as u64);
    }

    pub(in crate::queue) fn write_batches(&mut self) {
        let mut position = 0;
        while let Some((name, mut batch)) = self.batches.records.pop_first() {
            let key = stored::batch_key(&name);
            if has_unfinished(&batch) {
                let value = batch.encode_to_vec().into();
                self.context.records.put(key, value, None);
                continue;
            }
            self.context.records.delete(&key);
            let indexed = self.index.batches.get(&name);
            let is_awaited = indexed.is_some_and(BatchSeries::is_awaited)
                || self.batches.awaited.contains(&name) && self.has_version(FINISHED_BATCHES_SINCE);
            if is_awaited && self.has_version(BATCH_OUTCOMES_SINCE) {
                self.write_end(&name, &batch, 0);
            }
            if self.has_version(FINISHED_BATCHES_SINCE) {
                // A waiter from before the switch has not marked its batch.
                (batch.since, batch.was_awaited) = (0, batch.was_awaited || is_awaited);
                self.remember_batch(&name, batch, position);
                position += 1;
            }
        }
    }

    fn write_end(&mut self, name: &str, batch: &JobBatch, dead: u64) {
        let end = BatchEnd {
            since: batch.since,
            up_to: self.newest(),
            counts: Some(BatchCounts {
                done: batch.done,
                dead,
                cancelled: batch.cancelled,
                is_incomplete: batch.is_incomplete,
            }),
        };
        let key = stored::batch_end_key(self.context.records.revision(), name);
        self.context
            .records
            .put(key, end.encode_to_vec().into(), None);
    }

    pub(in crate::queue) fn is_unfinished(&self, name: &str) -> bool {
        match self.batches.records.get(name) {
            Some(batch) => has_unfinished(batch),
            None => self.context.records.get(&stored::batch_key(name)).is_some(),
        }
    }

    /// The batch's record as this command will write it. `since` is the newest job number, and is
    /// used only if the batch is new.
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

fn is_incomplete(awaited: &AwaitedBatch) -> bool {
    awaited.counts.is_some_and(|it| it.is_incomplete)
}

fn has_unfinished(batch: &JobBatch) -> bool {
    batch.added > batch.done.saturating_add(batch.cancelled)
}
