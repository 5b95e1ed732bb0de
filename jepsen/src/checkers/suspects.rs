//! Checks the limits on what lost workers cost jobs. It counts runs and derives limits by itself.
//!
//! - No worker holds more suspects than one of them allows, in all its queues together.
//! - A job dies only in its last attempt, and runs no more often than it has attempts. If it has lost a
//!   worker before, it runs that attempt as its worker's only suspect.
//! - Before apply version 11, a job with several attempts that was lost with others ran up to ten times.
//! - No worker waits beside a job that it may take, whether that is the first suspect or no suspect.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, broken};

const LIMIT: &str = "suspect_limit";
const EARLY_DEATH: &str = "early_death";
const RUNS: &str = "runs_of_a_job";
const IDLE: &str = "idle_worker";

const RUNS_MAX: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fact {
    Claimed {
        number: u64,
        session: i64,
        attempts_max: u32,
    },
    Done(u64),
    SessionEnded {
        session: i64,
        /// Whether no attempt is returned any more.
        is_strict: bool,
    },
}

#[derive(Debug, Default)]
struct Job {
    attempts_max: u32,
    runs: u32,
    /// `None` unless it is a suspect.
    limit: Option<usize>,
    session: Option<i64>,
    is_dead: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Suspects {
    jobs: BTreeMap<u64, Job>,
}

impl Suspects {
    /// The facts must come in the order of their revisions.
    pub(crate) fn fact(&mut self, fact: Fact) -> Verdict {
        match fact {
            Fact::Claimed {
                number,
                session,
                attempts_max,
            } => return self.claimed(number, session, attempts_max),
            Fact::Done(number) => drop(self.jobs.remove(&number)),
            Fact::SessionEnded { session, is_strict } => self.lost(session, is_strict),
        }
        Ok(())
    }

    fn claimed(&mut self, number: u64, session: i64, attempts_max: u32) -> Verdict {
        if !self.may_take(session, number) {
            let held = self.limits_of(session);
            return broken(
                LIMIT,
                format!("{session:x} got job {number} beside the limits {held:?}"),
            );
        }
        let job = self.jobs.entry(number).or_default();
        (job.attempts_max, job.session, job.runs) = (attempts_max, Some(session), job.runs + 1);
        if job.is_dead {
            broken(RUNS, format!("job {number} runs once more: {job:?}"))
        } else {
            Ok(())
        }
    }

    fn lost(&mut self, session: i64, is_strict: bool) {
        let suspects = self.limits_of(session).len();
        let lost = Vec::from_iter(
            self.jobs
                .values_mut()
                .filter(|it| it.session == Some(session)),
        );
        let jobs = lost.len();
        for job in lost {
            let is_spared = !is_strict && jobs > 1 && job.attempts_max > 1 && job.runs < RUNS_MAX;
            (job.session, job.is_dead) = (None, job.runs >= job.attempts_max && !is_spared);
            let half = job.limit.map_or(jobs, |_| suspects) / 2;
            job.limit = if is_strict && job.runs + 1 >= job.attempts_max {
                Some(1)
            } else {
                (job.runs > 1).then_some(half.max(1))
            };
        }
    }

    /// Checks a queue after an entry: its dead jobs, its ready ones in order, and who waits in it.
    pub(crate) fn settled(&self, dead: &[u64], ready: &[u64], waiting: &BTreeSet<i64>) -> Verdict {
        for number in dead {
            let job = self.jobs.get(number);
            if !job.is_some_and(|it| it.is_dead) {
                return broken(EARLY_DEATH, format!("job {number} is dead: {job:?}"));
            }
        }
        let first = |is_suspect| {
            ready
                .iter()
                .find(|it| self.limit(**it).is_some() == is_suspect)
        };
        for number in [false, true].into_iter().filter_map(first) {
            if let Some(session) = waiting.iter().find(|it| self.may_take(**it, *number)) {
                return broken(IDLE, format!("{session:x} waits beside job {number}"));
            }
        }
        Ok(())
    }

    fn may_take(&self, session: i64, number: u64) -> bool {
        self.limit(number).is_none_or(|own| {
            let held = self.limits_of(session);
            held.iter().chain([&own]).all(|limit| held.len() < *limit)
        })
    }

    fn limit(&self, number: u64) -> Option<usize> {
        self.jobs.get(&number)?.limit
    }

    fn limits_of(&self, session: i64) -> Vec<usize> {
        let held = self.jobs.values().filter(|it| it.session == Some(session));
        held.filter_map(|it| it.limit).collect()
    }
}
