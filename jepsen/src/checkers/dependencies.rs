//! Checks that no job starts before, or without, the work that it depends on.
//!
//! - The next job of a group waits for a worker that was told to stop, and only until that has stopped.
//! - A group halts at a dead job, although its queue has not asked for that.
//! - A waiter does not run if a job of its batch was cancelled, and is told of all that were done.
//! - A scheduled run is given up for lack of room only once the next one is due.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, broken, jobs::Claim, scheduled::EVERY_MS};

const OVERLAP: &str = "stopping_overlap";
const PLACE: &str = "stopping_place";
const HALT: &str = "default_halt";
const WAITER: &str = "waiter";
const LOST_RUN: &str = "lost_run";

/// The TTL of the workers' sessions, and so the longest wait for one that is stopping.
pub(crate) const TTL_MS: u64 = 1_500;

/// What happened in the checked queue. Jobs from before apply version 11 are left out.
#[derive(Clone, Debug)]
pub(crate) enum Fact {
    Put(u64, Job),
    /// With the count of done jobs that a waiter is told.
    Claimed {
        claim: Claim,
        session: i64,
        told_done: u64,
    },
    /// A session has reported an end of this claim, which may be stale.
    Reported {
        claim: Claim,
        session: i64,
        is_done: bool,
    },
    /// The claim was cancelled or has timed out.
    Ended {
        claim: Claim,
        is_cancelled: bool,
    },
    SessionEnded(i64),
}

/// Empty names stand for none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Job {
    pub(crate) group: String,
    pub(crate) batch: String,
    pub(crate) after: String,
}

#[derive(Debug, Default)]
struct Batch {
    done: u64,
    has_cancelled: bool,
    is_awaited: bool,
    /// A job has joined after a waiter, or space was short, so it may have started anew.
    is_uncertain: bool,
}

#[derive(Debug)]
struct Holder {
    session: i64,
    /// Once it was told to stop: the last time at which it keeps its place.
    until_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Dependencies {
    jobs: BTreeMap<u64, Job>,
    batches: BTreeMap<String, Batch>,
    holders: BTreeMap<Claim, Holder>,
}

impl Dependencies {
    /// Checks the facts of an entry, in their order. Unless the cluster `has_space`, it may forget batches.
    pub(crate) fn entry(&mut self, now_ms: u64, facts: Vec<Fact>, has_space: bool) -> Verdict {
        self.holders
            .retain(|_, it| it.until_ms.is_none_or(|until_ms| now_ms <= until_ms));
        for fact in facts {
            match fact {
                Fact::Put(number, job) => self.put(number, job, has_space),
                Fact::Claimed {
                    claim,
                    session,
                    told_done,
                } => self.claimed(claim, session, told_done)?,
                Fact::Reported {
                    claim,
                    session,
                    is_done,
                } => self.reported(claim, session, is_done),
                Fact::Ended {
                    claim,
                    is_cancelled,
                } => self.ended(claim, now_ms, is_cancelled),
                Fact::SessionEnded(session) => self.holders.retain(|_, it| it.session != session),
            }
        }
        Ok(())
    }

    fn put(&mut self, number: u64, job: Job, has_space: bool) {
        let joined = self.batches.entry(job.batch.clone()).or_default();
        joined.is_uncertain |= joined.is_awaited || !has_space;
        let awaited = self.batches.entry(job.after.clone()).or_default();
        awaited.is_awaited = true;
        self.jobs.insert(number, job);
    }

    fn claimed(&mut self, claim: Claim, session: i64, told_done: u64) -> Verdict {
        let number = claim.number;
        let Some(job) = self.jobs.get(&number) else {
            return Ok(());
        };
        let is_peer =
            |it: &&Claim| !job.group.is_empty() && self.jobs[&it.number].group == job.group;
        if let Some(other) = self.holders.keys().find(is_peer) {
            return broken(OVERLAP, format!("job {number} starts beside {other:?}"));
        }
        let batch = &self.batches[&job.after];
        if !job.after.is_empty()
            && !batch.is_uncertain
            && (batch.has_cancelled || batch.done != told_done)
        {
            return broken(
                WAITER,
                format!("job {number} runs, told of {told_done} jobs of {batch:?}"),
            );
        }
        let until_ms = None;
        self.holders.insert(claim, Holder { session, until_ms });
        Ok(())
    }

    fn reported(&mut self, claim: Claim, session: i64, is_done: bool) {
        match self.holders.get(&claim) {
            Some(holder) if holder.until_ms.is_none() => {
                self.batch_of(claim).done += u64::from(is_done)
            }
            Some(holder) if holder.session == session => {}
            _ => return,
        }
        self.holders.remove(&claim);
    }

    fn ended(&mut self, claim: Claim, now_ms: u64, is_cancelled: bool) {
        let Some(holder) = self.holders.get_mut(&claim) else {
            return;
        };
        holder.until_ms = Some(now_ms + TTL_MS);
        self.batch_of(claim).has_cancelled |= is_cancelled;
        if self.jobs[&claim.number].group.is_empty() {
            self.holders.remove(&claim);
        }
    }

    fn batch_of(&mut self, claim: Claim) -> &mut Batch {
        let name = &self.jobs[&claim.number].batch;
        self.batches.get_mut(name).expect("its put has added it")
    }

    /// Checks the queue after an entry: the ended claims that keep their places, and its dead jobs.
    pub(crate) fn settled(&self, stopping: &BTreeSet<Claim>, dead: &[u64]) -> Verdict {
        let is_known = |it: &&Claim| self.jobs.contains_key(&it.number);
        let mut kept = stopping.iter().filter(is_known);
        if let Some(claim) = kept.find(|it| !self.holders.contains_key(it)) {
            return broken(PLACE, format!("{claim:?} has stopped, but keeps its place"));
        }
        let group = |number: u64| Some(&self.jobs.get(&number)?.group).filter(|it| !it.is_empty());
        for (&Claim { number, .. }, _) in
            self.holders.iter().filter(|(_, it)| it.until_ms.is_none())
        {
            let is_ahead =
                |it: &&u64| **it < number && group(**it).is_some() && group(**it) == group(number);
            if let Some(dead) = dead.iter().find(is_ahead) {
                return broken(
                    HALT,
                    format!("job {number} has overtaken the dead job {dead}"),
                );
            }
        }
        Ok(())
    }
}

/// A schedule has given up the run at `run_ms` for lack of room.
pub(crate) fn gave_up_run(run_ms: u64, wall_ms: u64) -> Verdict {
    if run_ms + EVERY_MS <= wall_ms {
        return Ok(());
    }
    broken(
        LOST_RUN,
        format!("the run at {run_ms} ms was given up at {wall_ms} ms"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(number: u64) -> Claim {
        Claim { number, token: 7 }
    }

    fn claimed(number: u64, told_done: u64) -> Fact {
        Fact::Claimed {
            claim: claim(number),
            session: 1,
            told_done,
        }
    }

    fn reported(number: u64, session: i64) -> Fact {
        Fact::Reported {
            claim: claim(number),
            session,
            is_done: true,
        }
    }

    fn cancelled(number: u64) -> Fact {
        Fact::Ended {
            claim: claim(number),
            is_cancelled: true,
        }
    }

    /// Jobs 1 and 2 form a group, and job 4 awaits the batch of job 3. Then come these facts.
    fn after(facts: Vec<Fact>) -> Result<Dependencies, &'static str> {
        let job = |group: &str, batch: &str, after: &str| Job {
            group: group.into(),
            batch: batch.into(),
            after: after.into(),
        };
        let jobs = [
            job("g", "", ""),
            job("g", "", ""),
            job("", "b", ""),
            job("", "", "b"),
        ];
        let puts = (1..).zip(jobs).map(|(number, job)| Fact::Put(number, job));
        let mut checker = Dependencies::default();
        let verdict = checker.entry(0, puts.chain(facts).collect(), true);
        verdict.map(|()| checker).map_err(|it| it.checker)
    }

    #[test]
    fn finds_a_job_that_starts_while_another_is_stopping() {
        let next = |report| after(vec![claimed(1, 0), cancelled(1), report, claimed(2, 0)]).err();
        assert_eq!(next(reported(1, 2)), Some(OVERLAP));
        assert_eq!(next(reported(1, 1)), None);
        assert_eq!(next(Fact::SessionEnded(1)), None);
    }

    #[test]
    fn finds_a_place_that_is_kept_too_long() {
        let mut checker = after(vec![claimed(1, 0), cancelled(1)]).unwrap();
        for (now_ms, expected) in [(TTL_MS, None), (TTL_MS + 1, Some(PLACE))] {
            checker.entry(now_ms, Vec::new(), true).unwrap();
            let verdict = checker.settled(&[claim(1)].into(), &[]);
            assert_eq!(verdict.err().map(|it| it.checker), expected);
        }
    }

    #[test]
    fn finds_a_job_that_has_overtaken_a_dead_one() {
        let checker = after(vec![claimed(2, 0)]).unwrap();
        let verdict = checker.settled(&BTreeSet::new(), &[1]);
        assert_eq!(verdict.unwrap_err().checker, HALT);
    }

    #[test]
    fn finds_a_waiter_that_runs_without_its_jobs_or_is_told_too_few() {
        let waiter = |end, told_done| after(vec![claimed(3, 0), end, claimed(4, told_done)]).err();
        assert_eq!(waiter(reported(3, 1), 1), None);
        assert_eq!(waiter(reported(3, 1), 0), Some(WAITER));
        assert_eq!(waiter(cancelled(3), 0), Some(WAITER));
    }

    #[test]
    fn finds_a_run_that_is_given_up_before_the_next_one() {
        assert_eq!(gave_up_run(0, EVERY_MS), Ok(()));
        assert_eq!(gave_up_run(1, EVERY_MS).unwrap_err().checker, LOST_RUN);
    }
}
