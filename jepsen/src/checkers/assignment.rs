//! A job goes to the worker that has waited longest. A wait without an open call is parked: it
//! keeps its position, but gets no jobs. Suspects may skip a worker; see [`super::suspects`].
//!
//! This checks one queue. A wait for several queues is reported to the checker of each.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Verdict, broken,
    queue_facts::{Fact, Listing, Request, Stage},
};

const PARKED: &str = "parked_waits";
const ASSIGNMENT: &str = "assignment";

/// A wait that has had more calls open at once is never parked.
const CALLS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Assignment {
    /// Oldest first.
    waits: BTreeMap<u64, Wait>,
}

#[derive(Debug, Default)]
struct Wait {
    request: Request,
    calls: BTreeSet<u64>,
    is_always_open: bool,
    /// At some point of the current entry, in which the order of calls and jobs is unknown.
    was_open: bool,
    was_parked: bool,
}

impl Wait {
    fn is_open(&self) -> bool {
        self.is_always_open || !self.calls.is_empty()
    }
}

impl Assignment {
    pub(crate) fn entry(&mut self, facts: &[Fact], after: &Listing) -> Verdict {
        for wait in self.waits.values_mut() {
            (wait.was_open, wait.was_parked) = (wait.is_open(), !wait.is_open());
        }
        facts.iter().for_each(|fact| self.call(fact));
        for fact in facts {
            if let Fact::WaitEnded {
                wait,
                has_jobs,
                starts_with_a_suspect,
            } = *fact
            {
                self.ended(wait, has_jobs, starts_with_a_suspect)?;
            }
        }
        let ready = after.iter().find(|(_, job)| job.stage == Stage::Ready);
        match (ready, self.waits.iter().find(|(_, wait)| wait.is_open())) {
            (Some((job, _)), Some((wait, _))) => {
                broken(ASSIGNMENT, format!("wait {wait} does not get job {job}"))
            }
            _ => Ok(()),
        }
    }

    fn call(&mut self, fact: &Fact) {
        match *fact {
            Fact::CallOpened { wait, request, tag } => {
                let wait = self.waits.entry(wait).or_default();
                wait.calls.insert(tag);
                wait.is_always_open |= wait.calls.len() > CALLS_MAX;
                (wait.request, wait.was_open) = (request, true);
            }
            Fact::CallClosed { request, tag } => {
                if let Some(wait) = self.waits.values_mut().find(|it| it.request == request) {
                    wait.calls.remove(&tag);
                    wait.was_parked |= !wait.is_open();
                }
            }
            _ => {}
        }
    }

    fn ended(&mut self, id: u64, has_jobs: bool, may_overtake: bool) -> Verdict {
        let Some(wait) = self.waits.remove(&id).filter(|_| has_jobs) else {
            return Ok(());
        };
        if !wait.was_open {
            return broken(PARKED, format!("wait {id} got jobs without an open call"));
        }
        match self.waits.range(..id).find(|(_, it)| !it.was_parked) {
            Some((older, _)) if !may_overtake => {
                broken(ASSIGNMENT, format!("wait {id} overtook wait {older}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::queue_facts::listing;

    /// Checks an entry while wait 1 is parked, and waits 2 and 3 are open.
    fn check(facts: &[Fact], stages: &[Stage]) -> Result<(), &'static str> {
        let mut checker = Assignment::default();
        let closed = Fact::CallClosed {
            request: (5, 1),
            tag: 9,
        };
        let before = [opened(1), opened(2), opened(3), closed];
        checker.entry(&before, &listing(&[])).unwrap();
        checker
            .entry(facts, &listing(stages))
            .map_err(|it| it.checker)
    }

    fn opened(wait: u64) -> Fact {
        let (request, tag) = ((5, wait), 9);
        Fact::CallOpened { wait, request, tag }
    }

    fn served(wait: u64) -> Fact {
        Fact::WaitEnded {
            wait,
            has_jobs: true,
            starts_with_a_suspect: false,
        }
    }

    #[test]
    fn only_the_oldest_open_wait_gets_a_job() {
        assert_eq!(check(&[served(2), served(3)], &[Stage::Ready]), Ok(()));
        assert_eq!(check(&[opened(1), served(1)], &[]), Ok(()));
        assert_eq!(check(&[served(1)], &[]), Err(PARKED));
        assert_eq!(check(&[served(3)], &[]), Err(ASSIGNMENT));
        assert_eq!(check(&[], &[Stage::Ready]), Err(ASSIGNMENT));
    }
}
