//! Finished jobs that are retained for a while, with their results.
//!
//! They are separate records, so they do not count as jobs of their queue, and evicting one does
//! not free its job's key.

use std::{collections::BTreeSet, ops::Bound};

use conclave_core::{
    apply_version::EVICTIONS_BY_SIZE_SINCE, ids::Revision, keyspace::Record, limits, planted,
};
use conclave_proto::internal::{FinishedJob, Job};
use prost::Message as _;

use super::{
    commands::{Commands, after},
    index::JobNumber,
    stored,
};

/// The index of retained jobs.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Results {
    oldest_first: BTreeSet<(Revision, JobNumber)>,
    bytes: u64,
}

/// How the current command has changed the retained jobs so far.
#[derive(Debug, Default)]
pub(super) struct ResultChanges {
    added_bytes: u64,
    freed_bytes: u64,
    evicted: usize,
    last_evicted: (Revision, JobNumber),
}

impl Results {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn insert(&mut self, record: &Record) {
        self.oldest_first.insert(place(record));
        self.bytes += size(&record.key, record.value.len());
    }

    pub(super) fn remove(&mut self, record: &Record) {
        self.oldest_first.remove(&place(record));
        self.bytes -= size(&record.key, record.value.len());
    }
}

impl Commands<'_, '_> {
    /// Retains a finishing job if it requests that. When space is short, only the result is
    /// dropped: the remainder is smaller than the job that it replaces.
    pub(super) fn keep_finished(&mut self, number: JobNumber, job: &Job, end: FinishedJob) {
        if job.result_kept_ms == 0 {
            return;
        }
        let mut finished = FinishedJob {
            queue: job.queue.clone(),
            attempts: self.state(number).attempts,
            put_ms: job.put_ms,
            until_ms: after(self.context.now(), job.result_kept_ms),
            ..end
        };
        let key = stored::result_key(number);
        if !self.evict_for(size(&key, finished.encoded_len())) && !finished.result.is_empty() {
            finished.result.clear();
            finished.result_dropped = true;
        }
        if planted!(LoseTheResult) {
            finished.result.clear();
        }
        self.turnover.added_bytes += size(&key, finished.encoded_len());
        self.context
            .records
            .put(key, finished.encode_to_vec().into(), None);
    }

    /// Evicts the oldest results until these bytes fit, and returns whether they do.
    fn evict_for(&mut self, bytes: u64) -> bool {
        // A new leader may have stamped this entry before it had applied the upgrade.
        if self.context.quota_bytes() == 0 {
            return false;
        }
        let results = &self.index.results;
        let share = self.context.quota_bytes() / limits::QUOTA_PARTS_RESULTS;
        let budget = share.min(match self.context.space() {
            _ if self.forbids_growth() => results.bytes,
            // Like a queue, they may grow until they are as large as the room that is left.
            Some(space) if space.is_short() => {
                (results.bytes).max(results.bytes.midpoint(space.room()))
            }
            _ => share,
        });
        // Otherwise results would fit one by one, but not when a client merges their reports.
        let needed = match self.has_version(EVICTIONS_BY_SIZE_SINCE) {
            true => (self.turnover.added_bytes + bytes).div_ceil(limits::RECORD_OVERHEAD_BYTES),
            false => 0,
        };
        let evicted_max = limits::RESULTS_EVICTED_MAX + needed as usize;
        let turnover = &mut self.turnover;
        let fits =
            |it: &ResultChanges| results.bytes + it.added_bytes + bytes - it.freed_bytes <= budget;
        let newer = (Bound::Excluded(turnover.last_evicted), Bound::Unbounded);
        for oldest in results.oldest_first.range(newer) {
            // A result that can never fit must not evict the others.
            let is_in_vain = bytes > budget && results.bytes - turnover.freed_bytes <= share;
            if fits(turnover) || is_in_vain || turnover.evicted >= evicted_max {
                break;
            }
            let key = stored::result_key(oldest.1);
            let record = self
                .context
                .records
                .get(&key)
                .expect("every indexed result has a record");
            turnover.freed_bytes += size(&key, record.value.len());
            turnover.evicted += 1;
            turnover.last_evicted = *oldest;
            self.context.records.delete(&key);
        }
        fits(turnover)
    }
}

fn place(record: &Record) -> (Revision, JobNumber) {
    (record.create_revision, stored::number(&record.key))
}

fn size(key: &[u8], value_bytes: usize) -> u64 {
    (key.len() + value_bytes) as u64 + limits::RECORD_OVERHEAD_BYTES
}
