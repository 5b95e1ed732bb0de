//! Finds the dead job that keeps a batch from ending, even for waiters that accept failures.

use std::collections::BTreeSet;

use crate::queue::index::{Index, JobNumber};

/// The most members to examine in each batch. A few suffice: once a batch has come to a halt, each
/// of its members leads to a dead job.
const MEMBERS_MAX: usize = 16;
/// The most jobs to examine in all, so that a long chain of batches cannot hold up the event loop.
/// Beyond this, no cause is reported.
const STEPS_MAX: usize = 256;

/// A member of the batch that cannot start, and the dead job that is the cause.
pub(in crate::queue) fn in_batch(index: &Index, name: &str) -> Option<(JobNumber, JobNumber)> {
    let mut seen = BTreeSet::from([name]);
    // Each job comes with the member that waits for it.
    let mut open = Vec::from_iter(members(index, name).map(|it| (it, it)));
    open.reverse();
    for _ in 0..STEPS_MAX {
        let (member, number) = open.pop()?;
        let Some(entry) = index.entry(number) else {
            continue;
        };
        let halted_by = index.group_of(entry).and_then(|it| it.halted_by());
        if let Some(dead) = halted_by.filter(|dead| *dead < number) {
            return Some((member, dead));
        }
        for (_, name) in entry.held_for() {
            let batch = index.batches.get(name);
            let Some(batch) = batch.filter(|it| !it.releases(number, entry.even_if_failed()))
            else {
                continue;
            };
            if let Some(dead) = batch.dead.first().filter(|_| !entry.even_if_failed()) {
                return Some((member, *dead));
            } else if seen.insert(name) {
                open.extend(members(index, name).map(|it| (member, it)));
            }
        }
    }
    None
}

fn members(index: &Index, name: &str) -> impl Iterator<Item = JobNumber> {
    let batch = index.batches.get(name).into_iter();
    batch.flat_map(|it| it.dependent.iter()).take(MEMBERS_MAX)
}
