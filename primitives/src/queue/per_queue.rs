//! What one command has done to each queue so far, and a short name for a queue in indexes.

use std::ops::Deref;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

/// Stands for a queue where a collision is harmless: it only makes two queues count as one when
/// timers or results are shared fairly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueHash(u64);

impl QueueHash {
    /// Stands for the finished batches, and for no queue.
    pub(super) const BATCHES: Self = Self(0);

    pub(super) fn of(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()).max(1))
    }
}

/// Values by queue name, sorted. Most commands affect one queue, which takes no allocation.
#[derive(Clone)]
pub(super) struct PerQueue<Name, T>(SmallVec<[(Name, T); 1]>);

impl<Name: Deref<Target = str> + Clone, T: Default> PerQueue<Name, T> {
    /// A queue's value, which starts as the default.
    pub(super) fn of(&mut self, name: &Name) -> &mut T {
        let at = self.find(name).unwrap_or_else(|at| {
            self.0.insert(at, (name.clone(), T::default()));
            at
        });
        &mut self.0[at].1
    }

    pub(super) fn get(&self, name: &str) -> Option<&T> {
        Some(&self.0[self.find(name).ok()?].1)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.find(name).is_ok()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.0.iter().map(|(name, value)| (&**name, value))
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| (**other).cmp(name))
    }
}

impl<Name, T> Default for PerQueue<Name, T> {
    fn default() -> Self {
        Self(SmallVec::new())
    }
}
