//! The order in which to delete jobs that do not fit in one step.
//!
//! Workers run between the steps, so each job must go before all that may hold it back:
//!
//! 1. Held jobs, newest first, apart from the next kind.
//! 2. Held jobs that *joined late*, when their batch already had waiters, oldest first. The rule
//!    against cycles ensures that the held jobs which they await are newer, and joined late too.
//! 3. Other unclaimed jobs, newest first, since those of a group wait for older ones.
//! 4. Claimed jobs, which count against the concurrency of their group and queue.
//!
//! One case has no such order. An unordered job can be behind a newer one of a higher priority, and
//! starts without that one if it has a higher group concurrency.

use conclave_core::planted;

use crate::queue::JobInfo;

/// The ranks of one kind of jobs.
const SPAN: u64 = 1 << 60;

impl JobInfo {
    /// Deleting jobs by ascending rank starts none of them. It is above 0, and below 2^63.
    #[doc(hidden)]
    pub fn deletion_rank(&self) -> u64 {
        let number = self.number.min(SPAN - 1);
        let obstacles = self.job.obstacles.as_ref();
        match obstacles.is_some_and(|it| !it.held_for.is_empty()) {
            _ if planted!(DeleteTheBlockerFirst) => number,
            true if self.job.joined_late => SPAN + number,
            true => SPAN - number,
            false if self.status.is_claimed() => 4 * SPAN - number,
            false => 3 * SPAN - number,
        }
    }
}
