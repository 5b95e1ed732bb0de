//! The index over the jobs of one queue.

use std::{collections::BTreeMap, sync::Arc};

use conclave_core::{
    ids::Revision, keyspace::Record, limits, numbered::NumberSet, planted, space::Footprint,
};
use conclave_proto::internal::{Queue, QueueObstacles, QueueOrdering, QueuePolicy, StoppingClaim};

use super::{
    Entries, JobNumber, entry::Entry, group::Group, groups::Groups, ready::Ready, waiters::Waiters,
};
use crate::queue::{
    cost,
    status::{Counts, Stage, Status},
    stored,
};

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct QueueIndex {
    /// Shared with the entries of its jobs.
    pub(in crate::queue) name: Arc<str>,
    /// `None` if the queue was never configured.
    pub(in crate::queue) settings: Option<Queue>,
    jobs: NumberSet,
    /// The jobs that can be claimed, of each group only the next.
    ready: Ready,
    pub(in crate::queue) groups: Groups,
    /// Live jobs that wait for a batch, by [`Entry::joined_late`].
    held: [NumberSet; 2],
    /// Jobs by key, excluding dead jobs that have given theirs up.
    keys: BTreeMap<String, JobNumber>,
    /// The jobs of each [`Stage`].
    stages: [NumberSet; 4],
    pub(in crate::queue) waits: Waiters,
    counts: Counts,
    /// The claims that have ended but keep their places.
    pub(in crate::queue) stopping: usize,
    /// The total size of the job records.
    pub(in crate::queue) bytes: u64,
    /// The total size of their payloads.
    pub(in crate::queue) payload_bytes: u64,
    /// The sums of [`Entry::record_bytes`] and [`Entry::uncounted_bytes`].
    record_bytes: u64,
    uncounted_bytes: u64,
    /// Whether the queue is throttled until a later entry.
    pub(in crate::queue) is_throttled: bool,
    /// Sums over the current jobs.
    pub(in crate::queue) failures: u64,
    pub(in crate::queue) deaths: u64,
    /// When the totals record last changed, if there is one.
    pub(in crate::queue) totals_revision: Option<Revision>,
}

impl QueueIndex {
    pub(in crate::queue) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }

    /// Counts a job whose record and payload have these sizes, whatever its state.
    pub(in crate::queue) fn admit(&mut self, number: JobNumber, bytes: u64, payload_bytes: u32) {
        self.jobs.insert(number);
        self.bytes += bytes;
        self.payload_bytes += u64::from(payload_bytes);
    }

    pub(in crate::queue) fn dismiss(&mut self, number: JobNumber, bytes: u64, payload_bytes: u32) {
        self.jobs.remove(number);
        self.bytes -= bytes;
        self.payload_bytes -= u64::from(payload_bytes);
    }

    /// Indexes the state of a job, which `entries` must contain.
    pub(in crate::queue) fn insert(&mut self, number: JobNumber, entries: &Entries) {
        let entry = entries.get(number).expect("the job is indexed");
        *self.counts.of(entry.status) += 1;
        self.record_bytes += entry.record_bytes();
        self.uncounted_bytes += entry.uncounted_bytes();
        let (failures, deaths) = entry.failures_and_deaths();
        self.failures += failures;
        self.deaths += deaths;
        if let Some(stage) = entry.status.stage() {
            self.stages[stage as usize].insert(number);
        }
        let has_key = !entry.key().is_empty() && (!entry.status.is_dead() || entry.keeps_key());
        if has_key && !planted!(ForgetTheKeysOfJobs) {
            self.keys.insert(entry.key().to_owned(), number);
        }
        if entry.is_held() && entry.status.is_live() {
            self.held[usize::from(entry.joined_late())].insert(number);
        }
        if Group::includes(entry) {
            self.change_group(entry.group(), entries, |group| group.insert(number, entry));
        } else if entry.status == Status::Ready && !entry.is_held() {
            self.ready.insert(entry.rank(number), entry.suspect_limit());
        }
    }

    pub(in crate::queue) fn remove(&mut self, number: JobNumber, entry: &Entry, entries: &Entries) {
        *self.counts.of(entry.status) -= 1;
        self.record_bytes -= entry.record_bytes();
        self.uncounted_bytes -= entry.uncounted_bytes();
        let (failures, deaths) = entry.failures_and_deaths();
        self.failures -= failures;
        self.deaths -= deaths;
        if let Some(stage) = entry.status.stage() {
            self.stages[stage as usize].remove(number);
        }
        if self.keys.get(entry.key()) == Some(&number) {
            self.keys.remove(entry.key());
        }
        self.held[usize::from(entry.joined_late())].remove(number);
        if Group::includes(entry) {
            self.change_group(entry.group(), entries, |group| group.remove(number, entry));
        } else if entry.status == Status::Ready {
            self.ready.remove(entry.rank(number));
        }
    }

    fn change_group(&mut self, name: &str, entries: &Entries, change: impl FnOnce(&mut Group)) {
        self.groups
            .change(&self.name, name, &mut self.ready, entries, change);
    }

    pub(super) fn set_settings(&mut self, settings: Option<Queue>) {
        self.groups.adopt(settings.as_ref());
        self.settings = settings;
    }

    /// Indexes the new record of a group, or with `None` its deletion.
    pub(super) fn set_group_record(
        &mut self,
        name: &str,
        record: Option<&Record>,
        entries: &Entries,
    ) {
        let bytes = record.map_or(0, Record::bytes);
        let record = record.map(stored::group);
        self.groups.set_timer(name, record.as_ref());
        let mut replaced_bytes = 0;
        self.change_group(name, entries, |group| {
            replaced_bytes = group.set_record(record, bytes);
        });
        self.groups.record_bytes = self.groups.record_bytes + bytes - replaced_bytes;
    }

    /// Adds or removes the record, of this size, of a claim that keeps its place.
    pub(super) fn set_stopping(
        &mut self,
        claim: (Revision, JobNumber),
        (stopping, bytes): (&StoppingClaim, u64),
        is_stopping: bool,
        entries: &Entries,
    ) {
        let uncounted = cost::of_stopping(&self.name, &stopping.group).saturating_sub(bytes);
        if is_stopping {
            self.stopping += 1;
            self.record_bytes += bytes;
            self.uncounted_bytes += uncounted;
        } else {
            self.stopping -= 1;
            self.record_bytes -= bytes;
            self.uncounted_bytes -= uncounted;
        }
        if !stopping.group.is_empty() {
            self.change_group(&stopping.group, entries, |group| {
                group.set_stopping(claim, stopping, is_stopping);
            });
        }
    }

    /// A group that has jobs.
    pub(in crate::queue) fn group(&self, name: &str) -> Option<&Group> {
        self.groups.get(name).filter(|group| !group.is_empty())
    }

    /// What this group reserves, while it has jobs, for a record that does not exist.
    pub(in crate::queue) fn unused_reserve(&self, group: &str) -> u64 {
        if self.groups.has_rate() && self.groups.get(group).and_then(Group::record).is_none() {
            cost::of_group_record(&self.name, group)
        } else {
            0
        }
    }

    /// Whether it has jobs, settings or records of groups. The index of any other queue is not
    /// counted: idle ones are few, and one with only waits is a cost of those.
    pub(in crate::queue) fn is_stored(&self) -> bool {
        self.settings.is_some() || !self.jobs.is_empty() || !self.groups.is_empty()
    }

    pub(in crate::queue) fn footprint(&self) -> Footprint {
        let own = u64::from(self.is_stored()) * cost::QUEUE_BYTES;
        Footprint {
            uncounted_bytes: own + self.groups.uncounted_bytes() + self.uncounted_bytes,
            job_bytes: self.bytes + self.record_bytes + self.groups.record_bytes,
            batch_bytes: 0,
            payload_bytes: self.payload_bytes,
        }
    }

    /// The size of its jobs as users see it, in memory or on disk.
    pub(in crate::queue) fn total_bytes(&self) -> u64 {
        self.bytes + self.payload_bytes
    }

    /// The queue's part of the projected size.
    pub(in crate::queue) fn size(&self) -> u64 {
        let footprint = self.footprint();
        footprint.uncounted_bytes + footprint.job_bytes
    }

    pub(in crate::queue) fn ordering(&self) -> QueueOrdering {
        let ordering = self.settings.as_ref().and_then(|it| it.ordering);
        ordering.unwrap_or_default()
    }

    pub(in crate::queue) fn has_groups(&self) -> bool {
        self.groups.counts().with_jobs > 0
    }

    pub(in crate::queue) fn has_halted_groups(&self) -> bool {
        self.groups.counts().halted > 0
    }

    pub(in crate::queue) fn obstacles(&self) -> QueueObstacles {
        let groups = self.groups.counts();
        QueueObstacles {
            held: self.held.iter().map(|it| it.len() as u64).sum(),
            halted_groups: groups.halted,
            paused_groups: groups.paused,
            rate_limited_groups: groups.at_rate,
            stopping: self.stopping as u64,
            first_dead: 0,
            suspects: self.ready.suspects().len() as u64,
        }
    }

    /// Whether the queue must hand out jobs now.
    pub(in crate::queue) fn is_matched(&self) -> bool {
        !self.is_throttled && self.has_deliverable_jobs()
    }

    /// Whether there are ready jobs for waiting requests.
    pub(in crate::queue) fn has_deliverable_jobs(&self) -> bool {
        self.waits.want(&self.ready) && !self.is_paused() && self.free_claims() > 0
    }

    /// The wait that gets those next.
    pub(in crate::queue) fn next_wait(&self) -> Option<Revision> {
        self.waits.first_for(&self.ready)
    }

    /// How many more claims the concurrency limit allows.
    pub(in crate::queue) fn free_claims(&self) -> usize {
        let max = self.policy().concurrency_max() as usize;
        let max = max * (1 + usize::from(planted!(DoubleTheConcurrency)));
        match max {
            0 => usize::MAX,
            max => max.saturating_sub(self.counts.claimed + self.stopping),
        }
    }

    pub(in crate::queue) fn policy(&self) -> QueuePolicy {
        let policy = self.settings.as_ref().and_then(|settings| settings.policy);
        policy.unwrap_or_default()
    }

    /// When the totals last changed, if nothing else is left of the queue.
    pub(in crate::queue) fn idle_since(&self) -> Option<Revision> {
        self.totals_revision.filter(|_| self.is_unused())
    }

    /// Whether users would say that it does not exist. Its workers may still be stopping.
    pub(in crate::queue) fn is_unused(&self) -> bool {
        !self.is_stored() && self.waits.len() == 0 && !self.is_throttled
    }

    pub(in crate::queue) fn is_paused(&self) -> bool {
        self.settings.as_ref().is_some_and(Queue::paused)
    }

    /// The jobs that can be claimed now. Of each group it has only the next.
    pub(in crate::queue) fn ready(&self) -> &Ready {
        &self.ready
    }

    pub(in crate::queue) fn with_key(&self, key: &str) -> Option<JobNumber> {
        self.keys.get(key).copied()
    }

    /// A job that waits only for its group's rate counts as ready, like one that waits for the queue's.
    pub(in crate::queue) fn counts(&self) -> Counts {
        let ready = self.ready.len() + self.groups.counts().at_rate as usize;
        Counts {
            ready,
            blocked: self.counts.ready.saturating_sub(ready),
            ..self.counts
        }
    }

    /// Whether a ready job counts as ready, rather than being blocked by its group or held.
    pub(in crate::queue) fn is_next(&self, number: JobNumber, entry: &Entry) -> bool {
        match self.group(entry.group()) {
            Some(group) => group.is_head(number) && !group.is_paused(),
            None => !entry.is_held(),
        }
    }

    /// The number of jobs of any status.
    pub(in crate::queue) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Whether the queue has the maximum number of waiting requests.
    pub(in crate::queue) fn is_at_waiter_limit(&self) -> bool {
        self.waits.len() >= limits::QUEUE_WAITS_MAX
    }

    /// All jobs, or only those of one stage, after a number and in order.
    pub(in crate::queue) fn jobs_after(
        &self,
        number: JobNumber,
        stage: Option<Stage>,
    ) -> impl Iterator<Item = JobNumber> {
        self.jobs_between(number, JobNumber::MAX, stage)
    }

    /// The same for the numbers in `(after, up_to]`.
    pub(in crate::queue) fn jobs_between(
        &self,
        after: JobNumber,
        up_to: JobNumber,
        stage: Option<Stage>,
    ) -> impl DoubleEndedIterator<Item = JobNumber> {
        let jobs = stage.map_or(&self.jobs, |stage| &self.stages[stage as usize]);
        between(jobs, after, up_to)
    }

    /// The held jobs with numbers in `(after, up_to]`, in the
    /// [order](crate::queue::queries::deletion) in which to delete them.
    pub(in crate::queue) fn held_between(
        &self,
        after: JobNumber,
        up_to: JobNumber,
    ) -> impl Iterator<Item = JobNumber> {
        let [early, late] = &self.held;
        let early = between(early, after, up_to).rev();
        early.chain(between(late, after, up_to))
    }

    pub(in crate::queue) fn oldest_ready(&self) -> Option<JobNumber> {
        self.ready.oldest()
    }
}

fn between(
    jobs: &NumberSet,
    after: JobNumber,
    up_to: JobNumber,
) -> impl DoubleEndedIterator<Item = JobNumber> {
    let first = after.checked_add(1).into_iter();
    first.flat_map(move |first| jobs.range(first..=up_to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_job_follows_the_highest_number() {
        let (mut jobs, highest) = (NumberSet::default(), JobNumber::MAX);
        jobs.insert(highest);
        assert_eq!(between(&jobs, highest - 1, highest).count(), 1);
        assert_eq!(between(&jobs, highest, highest).count(), 0);
    }
}
