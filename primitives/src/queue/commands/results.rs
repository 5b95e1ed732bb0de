//! Finished jobs that are retained for a while, with their results.
//!
//! They are separate records, so they do not count as jobs of their queue, and evicting one does
//! not free its job's key. All results together are one consumer of space. When they may not grow,
//! the queue that has most loses its oldest.

use std::collections::{BTreeMap, BTreeSet};

use conclave_core::{apply_version::JOB_STATUS_SINCE, limits, planted, space::Room};
use conclave_proto::internal::{FinishedJob, Job};
use prost::Message as _;

use super::{Commands, after};
use crate::queue::{
    index::{
        JobNumber,
        results::{AgeKey, QueueUsage, Rank, Results},
    },
    per_queue::QueueHash,
    stored, summary,
};

/// How the current command has changed the retained jobs so far.
#[derive(Debug, Default)]
pub(in crate::queue) struct ResultChanges {
    pub(in crate::queue) added_bytes: u64,
    pub(in crate::queue) freed_bytes: u64,
    /// The number of evictions and the last one, up to apply version 7.
    pub(in crate::queue) evicted: usize,
    pub(in crate::queue) last_evicted: AgeKey,
    /// Boxed, since most commands have none.
    usages: Option<Box<UsageOverlay>>,
}

/// The usage of the queues whose results the command has changed or looked at. It takes precedence
/// over the index, which does not change during a command.
#[derive(Debug, Default)]
struct UsageOverlay {
    by_queue: BTreeMap<QueueHash, QueueUsage>,
    ranks: BTreeSet<Rank>,
    /// The overlay includes every queue that has at least this rank in the index.
    down_to: Option<Rank>,
}

impl UsageOverlay {
    fn of(&self, queue: QueueHash, index: &Results) -> QueueUsage {
        self.by_queue
            .get(&queue)
            .copied()
            .unwrap_or_else(|| index.of(queue))
    }

    fn set(&mut self, usage: QueueUsage) {
        if let Some(before) = self.by_queue.insert(usage.queue, usage) {
            self.ranks.remove(&before.rank());
        }
        self.ranks.insert(usage.rank());
    }

    /// Adds bytes to a queue's usage, and returns the previous usage.
    fn add(&mut self, queue: QueueHash, bytes: u64, index: &Results) -> QueueUsage {
        let before = self.of(queue, index);
        let bytes = before.bytes + bytes;
        self.set(QueueUsage { bytes, ..before });
        before
    }

    fn largest(&mut self, index: &Results) -> Option<QueueUsage> {
        while let Some(rank @ (.., queue)) = index.rank_below(self.down_to)
            && Some(&rank) > self.ranks.last()
        {
            self.down_to = Some(rank);
            self.set(self.of(queue, index));
        }
        self.ranks.last().map(|(.., queue)| self.by_queue[queue])
    }
}

impl Commands<'_, '_> {
    /// Retains a finishing job if it requests that. When space is short, its result and its
    /// summary are dropped: the remainder is smaller than the job that it replaces.
    pub(in crate::queue) fn keep_finished(
        &mut self,
        number: JobNumber,
        job: &Job,
        end: FinishedJob,
    ) {
        if job.result_kept_ms == 0 {
            return;
        }
        let state = self.state(number);
        let has_summary = self.has_version(JOB_STATUS_SINCE);
        let mut finished = FinishedJob {
            queue: job.queue.clone(),
            attempts: state.attempts,
            summary: has_summary.then(|| summary::of(job, &state, self.context.date_ms())),
            put_ms: job.put_ms,
            until_ms: after(self.context.now(), job.result_kept_ms),
            ..end
        };
        let key = stored::result_key(number);
        self.fit_result(&key, &mut finished);
        if planted!(LoseTheResult) {
            finished.result.clear();
        }
        self.result_changes.added_bytes += size(&key, finished.encoded_len());
        self.context
            .records
            .put(key, finished.encode_to_vec().into(), None);
    }

    /// Evicts other results for this one, or else drops it with the summary. The rest of the job is
    /// kept in any case.
    pub(in crate::queue) fn fit_result_into(
        &mut self,
        room: Room,
        key: &[u8],
        finished: &mut FinishedJob,
    ) {
        let queue = QueueHash::of(&finished.queue);
        if self.make_room_for_result(room, queue, size(key, finished.encoded_len())) {
            return;
        }
        drop_result(finished);
        let bytes = size(key, finished.encoded_len());
        if !self.make_room_for_result(room, queue, bytes) {
            let usages = self.result_changes.usages.get_or_insert_default();
            usages.add(queue, bytes, &self.index.results);
        }
    }

    /// Adds these bytes to a queue's usage, and evicts results until they fit. Returns whether they
    /// do. If not, it changes nothing.
    pub(in crate::queue) fn make_room_for_result(
        &mut self,
        room: Room,
        queue: QueueHash,
        bytes: u64,
    ) -> bool {
        let index = &self.index.results;
        let records = self.context.view().records;
        let share = self.context.quota_bytes() / limits::QUOTA_PARTS_RESULTS;
        let added = self.result_changes.added_bytes + bytes;
        let mut freed = self.result_changes.freed_bytes;
        let usages = self.result_changes.usages.get_or_insert_default();
        let own = usages.add(queue, bytes, index);
        let mut evicted = Vec::new();
        while !fits(room, share, index.bytes(), added, freed) {
            let largest = usages.largest(index);
            let Some((usage, oldest)) = largest.and_then(|it| Some((it, it.oldest?))) else {
                evicted
                    .into_iter()
                    .rev()
                    .for_each(|(before, _)| usages.set(before));
                usages.set(own);
                return false;
            };
            let record = records.get(&index.key(usage.queue, oldest));
            let record = record.expect("every indexed result has a record");
            freed += record.bytes();
            usages.set(QueueUsage {
                bytes: usage.bytes - record.bytes(),
                oldest: index.after(usage.queue, oldest),
                ..usage
            });
            evicted.push((usage, &record.key));
        }
        self.result_changes.freed_bytes = freed;
        for (_, key) in evicted {
            self.context.records.delete(key);
        }
        true
    }
}

/// Whether results of this total size may change so.
fn fits(room: Room, share: u64, size: u64, added: u64, freed: u64) -> bool {
    let after = size + added - freed;
    let gain = added as i64 - freed as i64;
    if after > share {
        // The results exceed their share, as after the quota was lowered. They shrink in steps, so that
        // no command takes long.
        return freed >= 2 * added;
    }
    // Like follow-up jobs, a few may pass the threshold, so that a backlog drains with its results.
    room.admits(size, gain, gain) || room.is_small(after) && room.admits_follow_ups(gain)
}

pub(in crate::queue) fn drop_result(finished: &mut FinishedJob) {
    finished.result_dropped |= !finished.result.is_empty();
    finished.result.clear();
    finished.summary = None;
}

pub(in crate::queue) fn size(key: &[u8], value_bytes: usize) -> u64 {
    (key.len() + value_bytes) as u64 + limits::RECORD_OVERHEAD_BYTES
}
