//! Indexes the jobs of [batches](crate::queue::commands::batches) and the jobs that wait for them,
//! and finds the waiters that can be released.
//!
//! Releasing many waiters takes many log entries, and a producer may meanwhile start a new batch
//! with the same name. The remaining waiters must not wait for that one too. Job numbers tell the
//! batches apart, because they only increase:
//!
//! ```text
//! newest job   event
//!    100       the first batch `import` begins       since = 100
//!    104       job 104 waits for `import`
//!    110       the batch ends                        end record: since = 100, up_to = 110
//!    115       a second batch `import` begins        since = 115
//!    117       job 117 waits for `import`
//! ```
//!
//! A waiter belongs to the end record with `since < waiter <= up_to`, since it was enqueued while
//! that batch was unfinished. So job 104 is released, and told how the first batch ended. No end
//! record covers job 117, and it is newer than the current batch's `since`, so it stays held.

use std::collections::{BTreeMap, BTreeSet};

use conclave_core::{ids::Revision, numbered::NumberSet, planted};
use conclave_proto::internal::BatchEnd;

use super::{JobNumber, entry::Entry};
use crate::queue::{cost, status::Counts};

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Batches {
    by_name: BTreeMap<String, BatchSeries>,
    /// The approximate size of the batches' records.
    pub(in crate::queue) record_bytes: u64,
    /// The names that have a pending [`BatchStep`].
    with_steps: BTreeSet<String>,
    /// The batches that [have failed](BatchSeries::has_failed). A timer records that right after
    /// the command, so this is empty between commands.
    failed: BTreeSet<String>,
}

/// The successive batches of one name: the current one, if any, and the end records of earlier ones
/// whose waiters are still being released.
#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct BatchSeries {
    /// The newest job number when the current batch began; `None` if there is no current batch.
    since: Option<JobNumber>,
    /// The unfinished members.
    pub(in crate::queue) counts: Counts,
    pub(in crate::queue) dead: BTreeSet<JobNumber>,
    /// The number of members that are themselves held for other batches.
    pub(in crate::queue) held_members: usize,
    /// The waiting members that a dead job could keep from starting: held ones, and those of groups
    /// that halt on a dead job.
    pub(in crate::queue) dependent: NumberSet,
    /// The jobs that are held for this name, without and with [`Entry::even_if_failed`]. Each set
    /// is released oldest first.
    waiters: [BTreeSet<JobNumber>; 2],
    /// The end records, by the revision at which they were written.
    ends: BTreeMap<Revision, BatchEnd>,
}

/// One step of the work that follows the end of a batch. A timer runs each step.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) enum BatchStep {
    /// Release this waiter.
    Release(JobNumber),
    /// Delete this end record, whose counts all of its waiters have copied.
    Forget(Revision),
}

/// The kinds of waiters, as values of `even_if_failed`.
const KINDS: [bool; 2] = [false, true];

impl BatchSeries {
    /// Whether this waiter can stop waiting, because the batch that it awaited has ended.
    pub(in crate::queue) fn releases(&self, waiter: JobNumber, even_if_failed: bool) -> bool {
        let is_early = planted!(ReleaseAHeldJobEarly) && self.counts.sum() == 1;
        self.since.is_none_or(|since| waiter <= since)
            || self.end_for(waiter, even_if_failed).is_some()
            || is_early
    }

    /// The end record that releases this waiter. A batch that ended under an apply version without
    /// end records has none.
    pub(in crate::queue) fn end_for(
        &self,
        waiter: JobNumber,
        even_if_failed: bool,
    ) -> Option<&BatchEnd> {
        self.ends.values().find(|end| {
            let has_dead = end.counts.is_some_and(|counts| counts.dead > 0);
            end.since < waiter && waiter <= end.up_to && (even_if_failed || !has_dead)
        })
    }

    pub(in crate::queue) fn waiter_count(&self) -> usize {
        self.waiters.iter().map(BTreeSet::len).sum()
    }

    /// Whether any job waits for the current batch.
    pub(in crate::queue) fn is_awaited(&self) -> bool {
        KINDS.into_iter().any(|kind| self.is_awaited_by(kind))
    }

    fn is_awaited_by(&self, even_if_failed: bool) -> bool {
        let newest = self.waiters[usize::from(even_if_failed)].last();
        newest.is_some_and(|waiter| !self.releases(*waiter, even_if_failed))
    }

    /// Whether only dead members are left, and a waiter with `even_if_failed` has no end record
    /// yet.
    fn has_failed(&self) -> bool {
        let is_over = self.counts.dead == self.counts.sum() || planted!(GiveUpOnABatchEarly);
        self.counts.dead > 0 && is_over && self.is_awaited_by(true)
    }

    fn next_step(&self) -> Option<BatchStep> {
        let oldest = |kind: bool| Some((*self.waiters[usize::from(kind)].first()?, kind));
        let mut oldest = KINDS.into_iter().filter_map(oldest);
        let Some((waiter, _)) = oldest.find(|(waiter, kind)| self.releases(*waiter, *kind)) else {
            return self.ends.keys().next().copied().map(BatchStep::Forget);
        };
        // Delete an end record as soon as no waiter needs it. Otherwise they would pile up while
        // the name is in constant use.
        let is_past = |end: &BatchEnd| {
            let mut oldest = self.waiters.iter().filter_map(BTreeSet::first);
            oldest.all(|waiter| *waiter > end.up_to)
        };
        Some(match self.ends.first_key_value() {
            Some((revision, end)) if is_past(end) => BatchStep::Forget(*revision),
            _ => BatchStep::Release(waiter),
        })
    }

    fn is_unused(&self) -> bool {
        self.since.is_none() && self.counts.sum() + self.waiter_count() + self.ends.len() == 0
    }
}

impl Batches {
    pub(in crate::queue) fn get(&self, name: &str) -> Option<&BatchSeries> {
        self.by_name.get(name)
    }

    pub(in crate::queue) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(in crate::queue) fn set_since(&mut self, name: &str, since: Option<JobNumber>) {
        self.change(name, |batch| batch.since = since);
    }

    pub(in crate::queue) fn set_end(
        &mut self,
        name: &str,
        revision: Revision,
        end: Option<BatchEnd>,
    ) {
        self.change(name, |batch| match end {
            Some(end) => batch.ends.insert(revision, end),
            None => batch.ends.remove(&revision),
        });
    }

    pub(in crate::queue) fn insert(&mut self, number: JobNumber, entry: &Entry) {
        if !entry.batch().is_empty() {
            self.change(entry.batch(), |batch| {
                *batch.counts.of(entry.status) += 1;
                batch.dead.extend(entry.status.is_dead().then_some(number));
                batch.held_members += usize::from(entry.is_held());
                if entry.status.is_waiting() && (entry.is_held() || entry.halts()) {
                    batch.dependent.insert(number);
                }
            });
        }
        for (_, name) in entry.held_for() {
            let kind = usize::from(entry.even_if_failed());
            self.change(name, |batch| batch.waiters[kind].insert(number));
        }
    }

    pub(in crate::queue) fn remove(&mut self, number: JobNumber, entry: &Entry) {
        if !entry.batch().is_empty() {
            self.change(entry.batch(), |batch| {
                *batch.counts.of(entry.status) -= 1;
                batch.dead.remove(&number);
                batch.held_members -= usize::from(entry.is_held());
                batch.dependent.remove(number);
            });
        }
        for (_, name) in entry.held_for() {
            let kind = usize::from(entry.even_if_failed());
            self.change(name, |batch| batch.waiters[kind].remove(&number));
        }
    }

    pub(in crate::queue) fn has_steps(&self) -> bool {
        !self.with_steps.is_empty()
    }

    /// The next step of each name that has one.
    pub(in crate::queue) fn next_steps(&self) -> impl Iterator<Item = (&str, BatchStep)> {
        let names = self.with_steps.iter();
        names.filter_map(|name| Some((name.as_str(), self.by_name.get(name)?.next_step()?)))
    }

    pub(in crate::queue) fn first_failed(&self) -> Option<&str> {
        self.failed.first().map(String::as_str)
    }

    fn change<R>(&mut self, name: &str, change: impl FnOnce(&mut BatchSeries) -> R) {
        if !self.by_name.contains_key(name) {
            self.by_name.insert(name.to_owned(), BatchSeries::default());
            self.record_bytes += cost::of_batch_record(name);
        }
        let batch = self.by_name.get_mut(name).expect("just inserted");
        change(batch);
        set(&mut self.with_steps, name, batch.next_step().is_some());
        set(&mut self.failed, name, batch.has_failed());
        if batch.is_unused() {
            self.by_name.remove(name);
            self.record_bytes -= cost::of_batch_record(name);
        }
    }
}

fn set(names: &mut BTreeSet<String>, name: &str, is_member: bool) {
    if !is_member {
        names.remove(name);
    } else if !names.contains(name) {
        names.insert(name.to_owned());
    }
}
