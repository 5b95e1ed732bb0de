//! The decisions of apply version 7. Results are evicted in the same way since version 5.
//!
//! They are frozen, and pinned by the recorded logs in `tests/fixtures`.

use std::ops::Bound;

use conclave_core::{apply_version::EVICTIONS_BY_SIZE_SINCE, limits, space::Space};
use conclave_proto::internal::FinishedJob;
use prost::Message as _;

use super::{Gain, Growth, exceeds_limits};
use crate::queue::{
    Rejection, Shortage,
    commands::{
        Commands,
        results::{self, ResultChanges},
    },
    index::jobs_of_queue::QueueIndex,
    stored,
};

impl Commands<'_, '_> {
    pub(super) fn admit_job_v7(
        &self,
        space: Space,
        queue: &str,
        index: Option<&QueueIndex>,
        gain: Gain,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        match self.admit_v7(space, queue, index, gain, growth) {
            Err(Rejection::Full(Shortage::SharedSpace, _))
                if self.only_moves(space, index, growth) =>
            {
                Ok(())
            }
            admitted => admitted,
        }
    }

    pub(super) fn admit_v7(
        &self,
        space: Space,
        queue: &str,
        index: Option<&QueueIndex>,
        gain: Gain,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        let gained = growth.add_to(queue, index, gain);
        let shortage = exceeds_limits(index, gained)
            .then_some(Shortage::OwnLimit)
            .or_else(|| self.disk_shortage(index, gain, gained, growth))
            .or_else(|| {
                (!has_space(space, index, gained, growth)).then_some(Shortage::SharedSpace)
            });
        shortage.map_or(Ok(()), |it| Err(Rejection::Full(it, queue.to_owned())))
    }

    /// Whether the command only moves jobs, from queues that are at least as large as `to`. That lets
    /// pipelines and cycles run without any room. If jobs could move to a larger queue, a stage
    /// without workers would take all the room, one job at a time. So would new labels, as long as
    /// there is room to lose.
    fn only_moves(&self, space: Space, to: Option<&QueueIndex>, growth: &Growth) -> bool {
        let size = |index: Option<&QueueIndex>| index.map_or(0, QueueIndex::size);
        let is_large = |queue: &str| size(self.index.queue(queue)) >= size(to);
        let adds_labels = growth.projected > growth.new_indexes.cast_signed();
        let has_room = space.room() > 0;
        growth.adds_nothing() && !(adds_labels && has_room) && growth.adds_nothing_to(is_large)
    }

    /// Why the disk has no room for a gain, with which the queue has `gained` this much in all. As
    /// with the quota, jobs may move to a queue that is no larger than the one that they leave.
    fn disk_shortage(
        &self,
        index: Option<&QueueIndex>,
        gain: Gain,
        gained: Gain,
        growth: &Growth,
    ) -> Option<Shortage> {
        let room = self.context.disk_room();
        if gain.payload > 0 && !room.admits_move(payload_bytes(index)) {
            return Some(Shortage::FreeSpace);
        }
        // Records reach the disk too, with each checkpoint, but a pipeline must still drain.
        let counts_records = room.is_full() && growth.sum(|_| true, |it| it.jobs) > 0;
        let on_disk = |it: &Gain| it.payload + if counts_records { it.bytes } else { 0 };
        let gain = u64::try_from(on_disk(&gained)).ok().filter(|it| *it > 0)?;
        let size = |index: Option<&QueueIndex>| index.map_or(0, QueueIndex::total_bytes);
        let is_large = |queue: &str| size(self.index.queue(queue)) >= size(index);
        let total = growth.sum(|_| true, on_disk);
        let is_admitted = room.admits(payload_bytes(index), gain, total.max(0).cast_unsigned())
            || total <= 0 && growth.sum(is_large, on_disk) <= 0;
        (!is_admitted).then(|| {
            if room.is_bound_by_free_space() {
                Shortage::FreeSpace
            } else {
                Shortage::DiskLimit
            }
        })
    }

    /// `space` is `None` before version 7.
    pub(super) fn fit_result_v7(
        &mut self,
        space: Option<Space>,
        key: &[u8],
        finished: &mut FinishedJob,
    ) {
        if !self.evict_for(space, results::size(key, finished.encoded_len())) {
            results::drop_result(finished);
        }
    }

    /// Evicts the oldest results until these bytes fit, and returns whether they do.
    fn evict_for(&mut self, space: Option<Space>, bytes: u64) -> bool {
        // A new leader may have stamped this entry before it had applied the upgrade.
        if self.context.quota_bytes() == 0 {
            return false;
        }
        let results = &self.index.results;
        let share = self.context.quota_bytes() / limits::QUOTA_PARTS_RESULTS;
        let budget = share.min(match space {
            _ if self.forbids_growth() => results.bytes(),
            // Like a queue, the results may grow until they are as large as the room that is left.
            Some(space) if space.is_short() => {
                results.bytes().max(results.bytes().midpoint(space.room()))
            }
            _ => share,
        });
        // Allow more evictions for larger results. Otherwise results would fit one by one, but not when
        // a client merges their reports.
        let needed = if self.has_version(EVICTIONS_BY_SIZE_SINCE) {
            (self.result_changes.added_bytes + bytes).div_ceil(limits::RECORD_OVERHEAD_BYTES)
        } else {
            0
        };
        let evicted_max = limits::RESULTS_EVICTED_MAX + needed as usize;
        let result_changes = &mut self.result_changes;
        let fits = |it: &ResultChanges| {
            results.bytes() + it.added_bytes + bytes - it.freed_bytes <= budget
        };
        let newer = (
            Bound::Excluded(result_changes.last_evicted),
            Bound::Unbounded,
        );
        for oldest in results.oldest_first.range(newer) {
            // A result that can never fit must not evict the others.
            let is_in_vain =
                bytes > budget && results.bytes() - result_changes.freed_bytes <= share;
            if fits(result_changes) || is_in_vain || result_changes.evicted >= evicted_max {
                break;
            }
            let key = stored::result_key(oldest.1);
            let record = self
                .context
                .records
                .get(&key)
                .expect("every indexed result has a record");
            result_changes.freed_bytes += results::size(&key, record.value.len());
            result_changes.evicted += 1;
            result_changes.last_evicted = *oldest;
            self.context.records.delete(&key);
        }
        fits(result_changes)
    }
}

pub(super) fn has_space(
    space: Space,
    index: Option<&QueueIndex>,
    gained: Gain,
    growth: &Growth,
) -> bool {
    let gain = gained.bytes + gained.overhead;
    let size = index.map_or(0, QueueIndex::size);
    let total = growth.projected.max(0);
    gain <= 0 || space.admits(size, gain.cast_unsigned(), total.cast_unsigned())
}

fn payload_bytes(index: Option<&QueueIndex>) -> u64 {
    index.map_or(0, |it| it.payload_bytes)
}
