//! Checks the guarantees of ordered queues on linearizable listings of all jobs of a queue.

use std::collections::BTreeMap;

use super::{Verdict, broken};

/// No job is claimed while an earlier job of its halting group is dead.
const HALT: &str = "jobs_halt";
/// A group never has more claims than its concurrency.
const GROUP_CONCURRENCY: &str = "jobs_group_concurrency";
/// A job is held exactly as long as its batch has jobs, and released by the next entry.
const HELD: &str = "jobs_held";
/// A replaced job stays until a later claim has completed it.
const REPLACE: &str = "jobs_replace";

/// The group concurrency of a checked queue. One that halts allows no more than 1.
pub(crate) fn concurrency(halts: bool) -> u32 {
    if halts { 1 } else { 2 }
}

/// A job in a listing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listed {
    pub(crate) number: u64,
    pub(crate) group: String,
    pub(crate) batch: String,
    /// The batch that it was told to await. Each name is used once, in one call.
    pub(crate) after: String,
    pub(crate) is_claimed: bool,
    pub(crate) is_dead: bool,
    pub(crate) is_held: bool,
}

/// The checker of one queue, which has one client. Revisions and tokens can be any numbers that
/// increase with the client's writes.
#[derive(Debug)]
pub(crate) struct OrderChecker {
    halts: bool,
    concurrency: usize,
    /// The revision at which each job was first seen held for a finished batch.
    releasable: BTreeMap<u64, u64>,
    /// The revision of each replacement that no claim may have completed yet.
    replaced: BTreeMap<u64, u64>,
}

impl OrderChecker {
    pub(crate) fn new(halts: bool) -> Self {
        Self {
            halts,
            concurrency: concurrency(halts) as usize,
            releasable: BTreeMap::new(),
            replaced: BTreeMap::new(),
        }
    }

    pub(crate) fn replaced(&mut self, number: u64, revision: u64) {
        self.replaced.insert(number, revision);
    }

    /// An ack is about to be sent, and may apply at any later time.
    pub(crate) fn acking(&mut self, number: u64, token: u64) {
        self.replaced
            .retain(|job, revision| *job != number || token < *revision);
    }

    pub(crate) fn check(&mut self, jobs: &[Listed], revision: u64) -> Verdict {
        for job in jobs {
            self.check_group(job, jobs)?;
            self.check_hold(job, jobs, revision)?;
        }
        let is_gone = |number: &&u64| jobs.iter().all(|job| job.number != **number);
        match self.replaced.keys().find(is_gone) {
            Some(number) => broken(REPLACE, format!("job {number} never ran its last body")),
            None => Ok(()),
        }
    }

    fn check_group(&self, job: &Listed, jobs: &[Listed]) -> Verdict {
        if !job.is_claimed || job.group.is_empty() {
            return Ok(());
        }
        let (number, peers) = (job.number, jobs.iter().filter(|it| it.group == job.group));
        if self.halts && peers.clone().any(|it| it.is_dead && it.number < number) {
            return broken(HALT, format!("job {number} overtook a dead job"));
        }
        match peers.filter(|it| it.is_claimed).count() {
            claims if claims > self.concurrency => broken(
                GROUP_CONCURRENCY,
                format!("the group of job {number} has {claims} claims"),
            ),
            _ => Ok(()),
        }
    }

    fn check_hold(&mut self, job: &Listed, jobs: &[Listed], revision: u64) -> Verdict {
        let number = job.number;
        let must_wait = !job.after.is_empty() && jobs.iter().any(|it| it.batch == job.after);
        if must_wait && (job.is_claimed || !job.is_held) {
            return broken(HELD, format!("job {number} was released early"));
        }
        if !must_wait
            && job.is_held
            && *self.releasable.entry(number).or_insert(revision) < revision
        {
            return broken(HELD, format!("job {number} is not released"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_job_that_stays_held() {
        let jobs = [Listed {
            after: "a".to_owned(),
            is_held: true,
            ..Listed::default()
        }];
        let mut ordering = OrderChecker::new(false);
        assert_eq!(ordering.check(&jobs, 7), Ok(()));
        assert_eq!(ordering.check(&jobs, 7), Ok(()));
        assert_eq!(ordering.check(&jobs, 8).unwrap_err().checker, HELD);
    }

    #[test]
    fn only_a_later_claim_may_complete_a_replaced_job() {
        let mut ordering = OrderChecker::new(false);
        ordering.replaced(1, 10);
        ordering.acking(1, 9);
        assert_eq!(ordering.check(&[], 12).unwrap_err().checker, REPLACE);
        ordering.acking(1, 11);
        assert_eq!(ordering.check(&[], 12), Ok(()));
    }
}
