//! The event queue, ordered by time and then by insertion.

use std::{cmp::Reverse, collections::BinaryHeap};

/// The heap holds indexes, so that events need not move.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    things: Vec<Option<T>>,
    free: Vec<usize>,
    scheduled: u64,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            heap: BinaryHeap::new(),
            things: Vec::new(),
            free: Vec::new(),
            scheduled: 0,
        }
    }
}

impl<T> Queue<T> {
    pub(crate) fn push(&mut self, at_us: u64, thing: T) {
        let place = self.free.pop().unwrap_or(self.things.len());
        if place == self.things.len() {
            self.things.push(None);
        }
        self.things[place] = Some(thing);
        self.heap.push(Reverse((at_us, self.scheduled, place)));
        self.scheduled += 1;
    }

    pub(crate) fn pop(&mut self) -> Option<(u64, T)> {
        let Reverse((at_us, _, place)) = self.heap.pop()?;
        self.free.push(place);
        let thing = self.things[place]
            .take()
            .expect("heap entries point to occupied slots");
        Some((at_us, thing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_scheduling_order() {
        let mut queue = Queue::default();
        for (at_us, name) in [(5, 'a'), (3, 'b'), (5, 'c'), (1, 'd')] {
            queue.push(at_us, name);
        }
        assert_eq!(queue.pop(), Some((1, 'd')));
        queue.push(3, 'e');
        let rest: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(rest, [(3, 'b'), (3, 'e'), (5, 'a'), (5, 'c')]);
    }
}
