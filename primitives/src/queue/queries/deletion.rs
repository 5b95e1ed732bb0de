//! Orders a large deletion so that it starts none of the jobs that it is about to delete.
//!
//! A purge or a large cancel takes several commands, and workers run between them. Suppose that
//! jobs 1, 2 and 3 form a group. If job 1 were deleted first, a worker could start job 2 just
//! before its deletion. So each job must be deleted before all jobs that may hold it back:
//!
//! 1. Jobs that are held for a batch, newest first, except for those of the next kind.
//! 2. Held jobs that *joined late*, oldest first. Such a job joined its own batch when other jobs
//!    were already waiting for that batch.
//! 3. Other unclaimed jobs, newest first, since the jobs of a group wait for older ones.
//! 4. Claimed jobs, which count against the concurrency of their group and queue.
//!
//! The first two kinds order held jobs that wait for each other. If a job waits for a newer held
//! job, the newer one has joined late, so "newest first" is safe for the first kind. And the
//! [test for cycles](crate::queue::commands::batches) lets a job join late only while the batches
//! that it awaits have no held members. Any held job that it waits for is thus newer, and has
//! joined late too, so "oldest first" is safe for the second kind.
//!
//! One case has no safe order. In an unordered group, a job can wait behind a newer one that has a
//! higher priority and a lower group concurrency. Deleting the newer job may let the older one
//! start before its own deletion. This takes a change of the queue's group concurrency between the
//! two puts, and `docs/reference/guarantees.md` lists it as an exception.

use conclave_core::planted;

use crate::queue::JobInfo;

/// The size of the range of ranks for each of the four kinds of jobs.
const SPAN: u64 = 1 << 60;

impl JobInfo {
    /// The job's position in a deletion: deleting jobs by ascending rank starts none of them. A
    /// rank is above 0 and below 2^63.
    pub fn deletion_rank(&self) -> u64 {
        let number = self.number.min(SPAN - 1);
        let obstacles = self.job.obstacles.as_ref();
        let is_held = obstacles.is_some_and(|it| !it.held_for.is_empty());
        if planted!(DeleteTheBlockerFirst) {
            number
        } else if is_held && self.job.joined_late {
            SPAN + number
        } else if is_held {
            SPAN - number
        } else if self.status.is_claimed() {
            4 * SPAN - number
        } else {
            3 * SPAN - number
        }
    }
}
