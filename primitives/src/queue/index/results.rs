//! The index of retained jobs, by age and by queue. The finished batches count as one more queue.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use conclave_core::{ids::Revision, keyspace::Record};

use super::JobNumber;
use crate::queue::{per_queue::QueueHash, stored};

/// Queues are ranked for eviction by the size of their results in units of this, and then by age.
/// Among queues with about as much, the oldest result thus goes first. Changing it needs a new
/// apply version.
const RANK_BYTES: u64 = 4 << 10;

/// Orders results by age.
pub(in crate::queue) type AgeKey = (Revision, JobNumber);
/// The queue with the highest loses its oldest result first.
pub(in crate::queue) type Rank = (u64, Option<Reverse<AgeKey>>, QueueHash);

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Results {
    /// For the evictions up to apply version 7.
    pub(in crate::queue) oldest_first: BTreeSet<AgeKey>,
    by_queue: BTreeSet<(QueueHash, AgeKey)>,
    sizes: BTreeMap<QueueHash, Size>,
    ranks: BTreeSet<Rank>,
    batches: BTreeMap<AgeKey, Arc<str>>,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Size {
    jobs: usize,
    bytes: u64,
}

/// The space that the results of one queue take.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct QueueUsage {
    pub(in crate::queue) queue: QueueHash,
    pub(in crate::queue) bytes: u64,
    /// The queue's oldest result in the index.
    pub(in crate::queue) oldest: Option<AgeKey>,
}

impl QueueUsage {
    pub(in crate::queue) fn rank(self) -> Rank {
        (
            self.bytes / RANK_BYTES,
            self.oldest.map(Reverse),
            self.queue,
        )
    }
}

impl Results {
    pub(in crate::queue) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(in crate::queue) fn insert(&mut self, queue: QueueHash, record: &Record) {
        self.change(queue, record.bytes().cast_signed(), |it| {
            it.oldest_first.insert(age_key(record));
            it.by_queue.insert((queue, age_key(record)));
        });
    }

    pub(in crate::queue) fn remove(&mut self, queue: QueueHash, record: &Record) {
        self.change(queue, -record.bytes().cast_signed(), |it| {
            it.oldest_first.remove(&age_key(record));
            it.by_queue.remove(&(queue, age_key(record)));
        });
    }

    pub(in crate::queue) fn insert_batch(&mut self, name: Arc<str>, record: &Record) {
        let (owner, age_key) = (QueueHash::BATCHES, batch_age_key(record));
        self.change(owner, record.bytes().cast_signed(), |it| {
            it.by_queue.insert((owner, age_key));
            it.batches.insert(age_key, name);
        });
    }

    pub(in crate::queue) fn remove_batch(&mut self, record: &Record) {
        let (owner, age_key) = (QueueHash::BATCHES, batch_age_key(record));
        self.change(owner, -record.bytes().cast_signed(), |it| {
            it.by_queue.remove(&(owner, age_key));
            it.batches.remove(&age_key);
        });
    }

    /// The key of a result's record.
    pub(in crate::queue) fn key(&self, queue: QueueHash, age_key: AgeKey) -> Bytes {
        if queue == QueueHash::BATCHES {
            stored::finished_batch_key(&self.batches[&age_key])
        } else {
            stored::result_key(age_key.1)
        }
    }

    /// Adds one record if `gain` is positive, and otherwise removes one.
    fn change(&mut self, queue: QueueHash, gain: i64, change: impl FnOnce(&mut Self)) {
        let before = self.of(queue);
        self.ranks.remove(&before.rank());
        change(self);
        self.bytes = self.bytes.saturating_add_signed(gain);
        match before.bytes.saturating_add_signed(gain) {
            0 => drop(self.sizes.remove(&queue)),
            bytes => {
                let jobs = self
                    .count(queue)
                    .wrapping_add_signed(gain.signum() as isize);
                self.sizes.insert(queue, Size { jobs, bytes });
                self.ranks.insert(self.of(queue).rank());
            }
        }
    }

    pub(in crate::queue) fn of(&self, queue: QueueHash) -> QueueUsage {
        QueueUsage {
            queue,
            bytes: self.sizes.get(&queue).map_or(0, |it| it.bytes),
            oldest: self.after(queue, AgeKey::default()),
        }
    }

    /// How many retained jobs a queue has.
    pub(in crate::queue) fn count(&self, queue: QueueHash) -> usize {
        self.sizes.get(&queue).map_or(0, |it| it.jobs)
    }

    /// A queue's results, or only those that are older than `before`.
    pub(in crate::queue) fn newest_first(
        &self,
        queue: QueueHash,
        before: Option<AgeKey>,
    ) -> impl Iterator<Item = AgeKey> {
        let before = before.unwrap_or((Revision::MAX, JobNumber::MAX));
        let older = (queue, AgeKey::default())..(queue, before);
        self.by_queue.range(older).rev().map(|(_, it)| *it)
    }

    /// A queue's next newer result.
    pub(in crate::queue) fn after(&self, queue: QueueHash, age_key: AgeKey) -> Option<AgeKey> {
        let newer = (Bound::Excluded((queue, age_key)), Bound::Unbounded);
        let (of, age_key) = self.by_queue.range(newer).next()?;
        (*of == queue).then_some(*age_key)
    }

    /// The highest rank below this one, or of all.
    pub(in crate::queue) fn rank_below(&self, rank: Option<Rank>) -> Option<Rank> {
        let lower = (
            Bound::Unbounded,
            rank.map_or(Bound::Unbounded, Bound::Excluded),
        );
        self.ranks.range(lower).next_back().copied()
    }
}

fn batch_age_key(record: &Record) -> AgeKey {
    let position = stored::finished_batch(record).position;
    (record.mod_revision, position.into())
}

fn age_key(record: &Record) -> AgeKey {
    (record.create_revision, stored::number(&record.key))
}
