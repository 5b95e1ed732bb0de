//! The commands that write [the record of a group](group_record): an operator's pause and limits, a
//! snooze of the group, the claims that spend its tokens, and its timer.

use std::collections::BTreeMap;

use conclave_core::{keyspace::KeyRange, limits, planted};
use conclave_proto::internal::{JobGroup, QueueConfigureGroup};

use super::{Commands, after};
use crate::{
    Invalid,
    name::validate_name,
    queue::{
        Rejection, Taken, cost,
        group_record::{self, UNTIL_RESUMED},
        index::{entry::Entry, jobs_of_queue::QueueIndex},
        rate,
        space::{Gain, Growth},
        stored,
    },
};

impl Commands<'_, '_> {
    pub(in crate::queue) fn configure_group(
        &mut self,
        change: &QueueConfigureGroup,
    ) -> Result<(), Rejection> {
        let QueueConfigureGroup { queue, group, .. } = change;
        validate_name(queue).map_err(Rejection::Invalid)?;
        validate_group(group).map_err(Rejection::Invalid)?;
        let before = self.group_record(queue, group).unwrap_or_default();
        let own_rate = rate::merged(change.rate, before.rate);
        let record = JobGroup {
            paused_until_ms: self.pause_end(change, before.paused_until_ms),
            rate: own_rate.filter(|rate| rate.rate_max() != 0),
            concurrency: change.concurrency.unwrap_or(before.concurrency),
            ..before
        };
        let mut growth = Growth::default();
        let created = self.create_queue(queue, &mut growth);
        // A resume works without space, even if it then cannot create the queue.
        if record.paused_until_ms != 0 || group_record::has_own_limits(&record) {
            created?;
            self.make_room_for_record(queue, group, &mut growth)?;
        }
        // Allowed above the quota: a paused group may fill it, and must be resumed to drain.
        self.context.gives_back();
        self.record_group_change(change, &before, &record);
        self.write_group(queue, group, record);
        Ok(())
    }

    /// When a group's pause ends after a change. Only a resume shortens it.
    fn pause_end(&self, change: &QueueConfigureGroup, before: u64) -> u64 {
        match (change.paused, change.pause_ms) {
            (None, _) | (Some(true), Some(0)) => before,
            (Some(false), _) => 0,
            (Some(true), None) => UNTIL_RESUMED,
            (Some(true), Some(ms)) if planted!(ShortenAPause) => after(self.context.now(), ms),
            (Some(true), Some(ms)) => before.max(after(self.context.now(), ms)),
        }
    }

    /// Pauses the group of a job for a snooze. Returns whether it has a group, and there was space.
    pub(super) fn pause_for_snooze(&mut self, job: &Entry, ms: u64, growth: &mut Growth) -> bool {
        let (queue, group) = (&*job.queue, job.group());
        if group.is_empty() || self.make_room_for_record(queue, group, growth).is_err() {
            return false;
        }
        let mut record = self.group_record(queue, group).unwrap_or_default();
        record.paused_until_ms = record.paused_until_ms.max(after(self.context.now(), ms));
        self.write_group(queue, group, record);
        true
    }

    /// Counts a group's record, unless it exists or is reserved. Counts nothing if there is no room.
    fn make_room_for_record(
        &self,
        queue: &str,
        group: &str,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        let index = self.index.queue(queue);
        let is_reserved = index.is_some_and(|index| index.groups.reserves_record(group));
        if is_reserved || self.group_record(queue, group).is_some() {
            return Ok(());
        }
        let bytes = cost::of_group_record(queue, group).cast_signed();
        self.make_room(queue, index, Gain::overhead(bytes), growth)
            .inspect_err(|_| _ = growth.add(&queue.into(), Gain::overhead(-bytes)))
    }

    /// Spends a token of its group's rate for each of these new claims in one queue.
    pub(super) fn spend_group_tokens(&mut self, queue: &QueueIndex, taken: &[Taken]) {
        let jobs = taken.iter().flat_map(|taken| &taken.job);
        let mut starts = BTreeMap::<&str, usize>::new();
        for job in jobs.filter(|job| !job.group.is_empty()) {
            *starts.entry(&job.group).or_default() += 1;
        }
        let now = self.context.now();
        for (group, tokens) in starts {
            if planted!(ForgetTheRateOfAnEmptyGroup)
                && queue.group(group).is_some_and(|it| it.len() == tokens)
            {
                continue;
            }
            let mut record = self.group_record(&queue.name, group).unwrap_or_default();
            if let Some(level) = group_record::level(&record, queue.settings.as_ref(), now) {
                record.bucket = Some(level.after_spending(tokens).to_stored());
                self.write_group(&queue.name, group, record);
            }
        }
    }

    /// Updates the record that is due first among a queue's groups.
    pub(super) fn fire_group_timer(&mut self, queue: &str) {
        let first = self.index.queue(queue).and_then(|it| it.groups.first_due());
        let group = first.expect("a queue with a group timer is indexed");
        let record = self.group_record(queue, group).unwrap_or_default();
        self.write_group(queue, group, record);
    }

    /// Deletes up to `max` records of a queue's groups, and returns whether that were all.
    pub(super) fn delete_group_records(&mut self, queue: &str, max: usize) -> bool {
        let range = KeyRange::prefix(&stored::group_key(queue, ""));
        let mut records = self.context.view().records.range(&range);
        for record in records.by_ref().take(max) {
            self.context.records.delete(&record.key);
        }
        records.next().is_none()
    }

    fn group_record(&self, queue: &str, group: &str) -> Option<JobGroup> {
        let record = self.context.records.get(&stored::group_key(queue, group));
        record.map(stored::group)
    }

    fn write_group(&mut self, queue: &str, group: &str, record: JobGroup) {
        let settings = self.index.queue(queue).and_then(|it| it.settings.as_ref());
        let key = stored::group_key(queue, group);
        match group_record::updated(record, settings, self.context.now()) {
            Some(record) => self.context.records.put_message(&key, &record, None),
            None => _ = self.context.records.delete(&key),
        }
    }
}

fn validate_group(name: &str) -> Result<(), Invalid> {
    match name.len() {
        0 => Err(Invalid::NameEmpty),
        1..=limits::JOB_LABEL_BYTES_MAX => Ok(()),
        _ => Err(Invalid::NameTooLong),
    }
}
