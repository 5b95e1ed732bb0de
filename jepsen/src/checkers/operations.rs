//! Checks unordered groups, the outcomes of batches, searches and deletes in several steps, on
//! linearizable listings of the jobs of one queue. Its client enqueues each batch in one call.

use std::collections::BTreeMap;

use conclave_primitives::queue::{JobInfo, Status};

use super::{Verdict, broken};

/// A group with room for a claim offers its best due job, whatever its other jobs wait for.
const UNORDERED: &str = "jobs_unordered";
/// A waiter is released once its batch is over, and learns what became of each member.
const OUTCOME: &str = "jobs_outcome";
/// A job that only others hold back does not start while all of them are being cancelled.
const DELETE_ORDER: &str = "jobs_delete_order";
/// A search returns only matches.
const SEARCH: &str = "jobs_search";

pub(crate) const GROUP_CONCURRENCY: u32 = 2;
/// The members of each batch.
const MEMBERS: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct OperationsChecker {
    /// The revision at which each job was first seen held for a batch that is over.
    releasable: BTreeMap<u64, u64>,
}

impl OperationsChecker {
    pub(crate) fn check(&mut self, jobs: &[JobInfo], revision: u64) -> Verdict {
        for job in jobs {
            check_group(job, jobs)?;
            self.check_waiter(job, jobs, revision)?;
        }
        Ok(())
    }

    /// The priority of a waiter is the number of members that fail.
    fn check_waiter(&mut self, waiter: &JobInfo, jobs: &[JobInfo], revision: u64) -> Verdict {
        let (number, Some(batch)) = (waiter.number, waiter.job.after.first()) else {
            return Ok(());
        };
        let Some(counts) = waiter.job.awaited.first().and_then(|it| it.counts) else {
            let mut members = jobs.iter().filter(|it| it.job.batch == *batch);
            let is_over = members.all(|it| matches!(it.status, Status::Dead(_)));
            if is_over && *self.releasable.entry(number).or_insert(revision) < revision {
                return broken(OUTCOME, format!("job {number} has no outcome"));
            }
            return Ok(());
        };
        let failing = u64::from(waiter.job.priority.unsigned_abs());
        let failed = counts.dead + counts.cancelled;
        if counts.done + failed == MEMBERS && failed >= failing {
            Ok(())
        } else {
            broken(
                OUTCOME,
                format!("job {number} was released with {counts:?}"),
            )
        }
    }
}

fn check_group(job: &JobInfo, jobs: &[JobInfo]) -> Verdict {
    if job.status != Status::Ready || job.job.group.is_empty() {
        return Ok(());
    }
    let peers = || jobs.iter().filter(|it| it.job.group == job.job.group);
    let claims = peers().filter(|it| matches!(it.status, Status::Claimed(_)));
    let is_offered = |it: &JobInfo| it.status == Status::Ready && !it.is_blocked;
    let is_served = peers().any(|it| is_offered(it) && it.job.priority >= job.job.priority);
    if is_served || claims.count() >= GROUP_CONCURRENCY as usize {
        Ok(())
    } else {
        broken(UNORDERED, format!("job {} is blocked", job.number))
    }
}

/// Checks a queue in which no job can start unless its blocker goes first.
pub(crate) fn check_stuck(jobs: &[JobInfo]) -> Verdict {
    let is_free = |it: &&JobInfo| it.attempts > 0 || (it.status == Status::Ready && !it.is_blocked);
    match jobs.iter().find(is_free) {
        Some(job) => broken(DELETE_ORDER, format!("job {} can start", job.number)),
        None => Ok(()),
    }
}

pub(crate) fn check_found(jobs: &[JobInfo], group: &str) -> Verdict {
    match jobs.iter().find(|it| it.job.group != group) {
        Some(job) => broken(SEARCH, format!("job {} is in another group", job.number)),
        None => Ok(()),
    }
}
