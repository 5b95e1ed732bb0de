//! Finds the dead job that indirectly keeps a batch from ending, so that an operator can be told.
//!
//! A waiter with `even_if_failed` is released once a batch has only dead members left. But a member
//! can also be alive and unable to start, because of a dead job elsewhere. The batch then never
//! ends, even for such a waiter, and its own counts show no dead job:
//!
//! ```text
//! job 9 --awaits--> batch `load` --member--> job 7 --awaits--> batch `extract` --member--> job 3
//! (even_if_failed)                           (held)                                        (dead)
//! ```
//!
//! Job 7 does not accept failures, so it stays held until job 3 is redriven or deleted. Likewise, a
//! member may be behind a dead job that halts its group. The search follows awaited batches
//! transitively, and for `load` it returns `(7, 3)`.
//!
//! The result is only a diagnosis, and applying never uses it. It becomes `stuck` and
//! `stuck_behind` in a batch's progress, from which the CLI advises which job to redrive. The
//! search is bounded, so it may miss a cause.

use std::collections::BTreeSet;

use crate::queue::index::{Index, JobNumber};

/// The most members to examine in each batch. A few suffice: once nothing in a batch can run any
/// more, each of its waiting members leads to a dead job.
const MEMBERS_MAX: usize = 16;
/// The most jobs to examine in all, so that a long chain of batches cannot hold up the event loop.
/// Beyond this, no cause is reported.
const STEPS_MAX: usize = 256;

/// A member of the batch that cannot start, and the dead job that is the cause.
pub(in crate::queue) fn in_batch(index: &Index, name: &str) -> Option<(JobNumber, JobNumber)> {
    let mut seen = BTreeSet::from([name]);
    // The stack of jobs to examine, each paired with the member of `name` that depends on it.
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
