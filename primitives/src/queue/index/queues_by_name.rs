//! The indexes of all queues, by name and by what must happen to them next.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use conclave_core::{ids::Revision, space::Footprint};

use super::jobs_of_queue::QueueIndex;

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct QueuesByName {
    /// Boxed, since the nodes of a map are often half empty.
    by_name: BTreeMap<Arc<str>, Box<QueueIndex>>,
    /// The sum over all queues.
    footprint: Footprint,
    /// Queues that have both ready jobs and waiting requests. `fire` hands these jobs over right
    /// after the command, so this is empty between commands.
    matched: BTreeSet<Arc<str>>,
    /// Queues with only their totals left, by when those last changed.
    idle: BTreeSet<(Revision, Arc<str>)>,
}

impl QueuesByName {
    pub(in crate::queue) fn get(&self, name: &str) -> Option<&QueueIndex> {
        self.by_name.get(name).map(Box::as_ref)
    }

    /// All queues after this name, sorted by name.
    pub(in crate::queue) fn after(&self, name: &str) -> impl Iterator<Item = (&str, &QueueIndex)> {
        let behind = (Bound::Excluded(name), Bound::Unbounded);
        let behind = self.by_name.range::<str, _>(behind);
        behind.map(|(name, queue)| (&**name, &**queue))
    }

    pub(in crate::queue) fn first_matched(&self) -> Option<&QueueIndex> {
        self.get(self.matched.first()?)
    }

    /// The queues with only their totals left, least recently used first.
    pub(in crate::queue) fn idle(&self) -> impl ExactSizeIterator<Item = &str> {
        self.idle.iter().map(|(_, name)| &**name)
    }

    pub(in crate::queue) fn footprint(&self) -> Footprint {
        self.footprint
    }

    /// Modifies a queue. Creates it if needed, and removes it if nothing is left of it.
    pub(in crate::queue) fn change(&mut self, name: &str, change: impl FnOnce(&mut QueueIndex)) {
        let queue = match self.by_name.get_mut(name) {
            Some(queue) => queue,
            None => {
                let queue = Box::new(QueueIndex::new(name));
                self.by_name.entry(Arc::clone(&queue.name)).or_insert(queue)
            }
        };
        let before = queue.footprint();
        let was_matched = queue.is_matched();
        let idle_before = queue.idle_since();
        change(queue);
        let now = queue.footprint();
        let sum = &mut self.footprint;
        sum.uncounted_bytes = sum.uncounted_bytes + now.uncounted_bytes - before.uncounted_bytes;
        sum.job_bytes = sum.job_bytes + now.job_bytes - before.job_bytes;
        sum.payload_bytes = sum.payload_bytes + now.payload_bytes - before.payload_bytes;
        match (was_matched, queue.is_matched()) {
            (false, true) => drop(self.matched.insert(Arc::clone(&queue.name))),
            (true, false) => drop(self.matched.remove(name)),
            _ => {}
        }
        let idle_since = queue.idle_since();
        if idle_before != idle_since {
            let place = |since| (since, Arc::clone(&queue.name));
            if let Some(place) = idle_before.map(place) {
                self.idle.remove(&place);
            }
            self.idle.extend(idle_since.map(place));
        }
        if queue.is_unused() && idle_since.is_none() && queue.stopping == 0 {
            self.by_name.remove(name);
        }
    }
}
