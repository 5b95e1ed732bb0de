//! The index of retained jobs, by age and by queue.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use conclave_core::{ids::Revision, keyspace::Record};

use super::JobNumber;
use crate::queue::{per_queue::QueueHash, stored};

/// Queues are ranked for eviction by the size of their results in units of this, and then by age.
/// Among queues with about as much, the oldest result thus goes first. Changing it needs a new
/// apply version.
const RANK_BYTES: u64 = 4 << 10;

/// Orders results by age.
pub(in crate::queue) type Place = (Revision, JobNumber);
/// The queue with the highest loses its oldest result first.
pub(in crate::queue) type Rank = (u64, Option<Reverse<Place>>, QueueHash);

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Results {
    /// For the evictions up to apply version 7.
    pub(in crate::queue) oldest_first: BTreeSet<Place>,
    by_queue: BTreeSet<(QueueHash, Place)>,
    sizes: BTreeMap<QueueHash, u64>,
    ranks: BTreeSet<Rank>,
    bytes: u64,
}

/// The results of one queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Holding {
    pub(in crate::queue) queue: QueueHash,
    pub(in crate::queue) bytes: u64,
    /// The oldest that is indexed.
    pub(in crate::queue) oldest: Option<Place>,
}

impl Holding {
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
            it.oldest_first.insert(place(record));
            it.by_queue.insert((queue, place(record)));
        });
    }

    pub(in crate::queue) fn remove(&mut self, queue: QueueHash, record: &Record) {
        self.change(queue, -record.bytes().cast_signed(), |it| {
            it.oldest_first.remove(&place(record));
            it.by_queue.remove(&(queue, place(record)));
        });
    }

    fn change(&mut self, queue: QueueHash, gain: i64, change: impl FnOnce(&mut Self)) {
        let before = self.of(queue);
        self.ranks.remove(&before.rank());
        change(self);
        self.bytes = self.bytes.saturating_add_signed(gain);
        match before.bytes.saturating_add_signed(gain) {
            0 => drop(self.sizes.remove(&queue)),
            bytes => {
                self.sizes.insert(queue, bytes);
                self.ranks.insert(self.of(queue).rank());
            }
        }
    }

    pub(in crate::queue) fn of(&self, queue: QueueHash) -> Holding {
        Holding {
            queue,
            bytes: self.sizes.get(&queue).copied().unwrap_or(0),
            oldest: self.after(queue, Place::default()),
        }
    }

    /// A queue's next newer result.
    pub(in crate::queue) fn after(&self, queue: QueueHash, place: Place) -> Option<Place> {
        let newer = (Bound::Excluded((queue, place)), Bound::Unbounded);
        let (of, place) = self.by_queue.range(newer).next()?;
        (*of == queue).then_some(*place)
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

fn place(record: &Record) -> Place {
    (record.create_revision, stored::number(&record.key))
}
