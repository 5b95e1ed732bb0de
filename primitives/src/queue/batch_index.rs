//! The index over the members of batches and the jobs that wait for them.

use std::collections::{BTreeMap, BTreeSet};

use conclave_core::planted;

use super::{entry::Entry, index::JobNumber, status::Counts};

#[derive(Debug, Default, PartialEq)]
pub(super) struct Batches {
    by_name: BTreeMap<String, Batch>,
    /// The names under which jobs still wait for a batch that has finished.
    releasing: BTreeSet<String>,
}

/// Everything under one name, which may span several batches in succession.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Batch {
    /// As in the record of the current batch; `None` if there is none.
    since: Option<JobNumber>,
    /// The unfinished members.
    pub(super) counts: Counts,
    pub(super) dead: BTreeSet<JobNumber>,
    /// The members that wait for other batches.
    pub(super) held_members: usize,
    pub(super) waiters: BTreeSet<JobNumber>,
}

impl Batch {
    /// Whether the batch that this job awaited under the name has finished.
    fn is_finished_for(&self, waiter: JobNumber) -> bool {
        let is_early = planted!(ReleaseAHeldJobEarly) && self.counts.sum() == 1;
        self.since.is_none_or(|since| waiter <= since) || is_early
    }

    /// Whether any job waits for the current batch.
    pub(super) fn is_awaited(&self) -> bool {
        let newest = self.waiters.last();
        newest.is_some_and(|waiter| !self.is_finished_for(*waiter))
    }
}

impl Batches {
    pub(super) fn get(&self, name: &str) -> Option<&Batch> {
        self.by_name.get(name)
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn set_since(&mut self, name: &str, since: Option<JobNumber>) {
        self.change(name, |batch| batch.since = since);
    }

    pub(super) fn insert(&mut self, number: JobNumber, entry: &Entry) {
        if !entry.batch().is_empty() {
            self.change(entry.batch(), |batch| {
                *batch.counts.of(entry.status) += 1;
                batch.dead.extend(entry.status.is_dead().then_some(number));
                batch.held_members += usize::from(entry.is_held());
            });
        }
        for (_, name) in entry.held_for() {
            self.change(name, |batch| batch.waiters.insert(number));
        }
    }

    pub(super) fn remove(&mut self, number: JobNumber, entry: &Entry) {
        if !entry.batch().is_empty() {
            self.change(entry.batch(), |batch| {
                *batch.counts.of(entry.status) -= 1;
                batch.dead.remove(&number);
                batch.held_members -= usize::from(entry.is_held());
            });
        }
        for (_, name) in entry.held_for() {
            self.change(name, |batch| batch.waiters.remove(&number));
        }
    }

    /// A job that is held for a batch that has finished.
    pub(super) fn next_release(&self) -> Option<JobNumber> {
        let name = self.releasing.first()?;
        self.by_name.get(name)?.waiters.first().copied()
    }

    /// Whether the batch that this job awaited under the name has finished.
    pub(super) fn is_finished_for(&self, name: &str, waiter: JobNumber) -> bool {
        self.get(name).is_none_or(|it| it.is_finished_for(waiter))
    }

    fn change<R>(&mut self, name: &str, change: impl FnOnce(&mut Batch) -> R) {
        if !self.by_name.contains_key(name) {
            self.by_name.insert(name.to_owned(), Batch::default());
        }
        let batch = self.by_name.get_mut(name).expect("just inserted");
        change(batch);
        let oldest = batch.waiters.first();
        if !oldest.is_some_and(|waiter| batch.is_finished_for(*waiter)) {
            self.releasing.remove(name);
        } else if !self.releasing.contains(name) {
            self.releasing.insert(name.to_owned());
        }
        if batch.since.is_none() && batch.counts.sum() == 0 && batch.waiters.is_empty() {
            self.by_name.remove(name);
        }
    }
}
