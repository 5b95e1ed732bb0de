//! How long a queue keeps jobs and their keys. A model follows the log, and must equal the queue.

use std::collections::BTreeMap;

use super::{
    Verdict, broken,
    queue_facts::{CLAIM_MS, Fact, Listing, Report, Stage},
};

/// A key excludes other jobs until its job is dead, or has been done for its retention time.
const KEYS: &str = "key_retention";
/// A waiting job dies when its maximum wait is over, and is deleted after the time for dead jobs.
const MAXIMUM_WAIT: &str = "maximum_wait";
/// A purge deletes exactly the unclaimed jobs, or the dead ones, up to its number.
const PURGES: &str = "purges";

pub(crate) const KEY_KEPT_MS: u64 = 1_000;
pub(crate) const WAITING_MS_MAX: u64 = 700;
pub(crate) const DEAD_MS_MAX: u64 = 1_200;

#[derive(Debug, Default)]
pub(crate) struct Retention {
    jobs: BTreeMap<u64, Job>,
}

#[derive(Debug)]
struct Job {
    key: String,
    put_ms: u64,
    state: State,
    /// When it entered that state.
    since_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Claimed,
    Dead,
    Done,
}

impl Retention {
    /// Starts an entry. Call it for each one, since timers fire then.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.jobs.retain(|_, job| {
            if job.state == State::Claimed && now_ms > job.since_ms + CLAIM_MS {
                job.state = State::Waiting;
            }
            if job.state == State::Waiting && now_ms > job.put_ms + WAITING_MS_MAX {
                (job.state, job.since_ms) = (State::Dead, now_ms);
            }
            match job.state {
                State::Dead => now_ms <= job.since_ms + DEAD_MS_MAX,
                State::Done => now_ms <= job.since_ms + KEY_KEPT_MS,
                State::Waiting | State::Claimed => true,
            }
        });
    }

    pub(crate) fn entry(&mut self, now_ms: u64, facts: &[Fact], after: &Listing) -> Verdict {
        facts.iter().try_for_each(|it| self.follow(now_ms, it))?;
        let has_purge = facts.iter().any(|it| matches!(it, Fact::Purged { .. }));
        for number in self.jobs.keys().chain(after.keys()) {
            let expected = self.jobs.get(number).map(|job| job.state);
            let found = after.get(number).map(|job| match job.stage {
                Stage::Ready | Stage::Suspect | Stage::Blocked => State::Waiting,
                Stage::Claimed(_) => State::Claimed,
                Stage::Dead => State::Dead,
                Stage::Done => State::Done,
            });
            let name = match (expected, found) {
                _ if expected == found => continue,
                (None, _) | (_, None) if has_purge => PURGES,
                (Some(State::Done), _) | (_, Some(State::Done)) => KEYS,
                _ => MAXIMUM_WAIT,
            };
            return broken(name, format!("job {number} is {found:?}, not {expected:?}"));
        }
        Ok(())
    }

    fn follow(&mut self, now_ms: u64, fact: &Fact) -> Verdict {
        let (number, from, to) = match *fact {
            Fact::Put {
                number,
                ref key,
                is_new,
            } => return self.put(now_ms, number, key, is_new),
            Fact::Purged { up_to, dead_only } => {
                self.jobs.retain(|number, job| {
                    let is_spared = dead_only && job.state != State::Dead;
                    *number > up_to || job.state == State::Claimed || is_spared
                });
                return Ok(());
            }
            Fact::Claimed { number, .. } => (number, State::Waiting, State::Claimed),
            Fact::Reported(number, Report::Done) => (number, State::Claimed, State::Done),
            Fact::Reported(number, Report::Failed) => (number, State::Claimed, State::Waiting),
            _ => return Ok(()),
        };
        let Some(job) = self.jobs.get_mut(&number).filter(|job| job.state == from) else {
            return broken(MAXIMUM_WAIT, format!("{fact:?}, which is not {from:?}"));
        };
        (job.state, job.since_ms) = (to, now_ms);
        if to == State::Done && job.key.is_empty() {
            self.jobs.remove(&number);
        }
        Ok(())
    }

    fn put(&mut self, now_ms: u64, number: u64, key: &str, is_new: bool) -> Verdict {
        let has_key = |job: &Job| !key.is_empty() && job.key == key && job.state != State::Dead;
        let holder = self.jobs.iter().find(|(_, job)| has_key(job));
        let holder = holder.map(|(number, _)| *number);
        if holder != (!is_new).then_some(number) {
            let what = format!("a put of `{key}`, which {holder:?} has, returned job {number}");
            return broken(KEYS, what);
        }
        self.jobs.entry(number).or_insert_with(|| Job {
            key: key.to_owned(),
            put_ms: now_ms,
            state: State::Waiting,
            since_ms: now_ms,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::queue_facts::{claimed, listing, put};

    fn keyed(number: u64) -> Fact {
        let (key, is_new) = ("k".to_owned(), true);
        Fact::Put {
            number,
            key,
            is_new,
        }
    }

    /// Checks an entry after job 1 with a key was done at time 0, and job 2 was enqueued.
    fn check(now_ms: u64, facts: &[Fact], stages: &[Stage]) -> Result<(), &'static str> {
        let mut checker = Retention::default();
        let first = [
            keyed(1),
            claimed(1),
            Fact::Reported(1, Report::Done),
            put(2),
        ];
        let jobs = listing(&[Stage::Done, Stage::Ready]);
        checker.entry(0, &first, &jobs).unwrap();
        checker.advance(now_ms);
        checker
            .entry(now_ms, facts, &listing(stages))
            .map_err(|it| it.checker)
    }

    #[test]
    fn finds_a_freed_key_a_wrong_wait_and_a_wrong_purge() {
        let (waiting, dead) = ([Stage::Done, Stage::Ready], [Stage::Done, Stage::Dead]);
        assert_eq!(check(WAITING_MS_MAX, &[], &waiting), Ok(()));
        assert_eq!(check(WAITING_MS_MAX, &[], &dead), Err(MAXIMUM_WAIT));
        assert_eq!(check(WAITING_MS_MAX + 1, &[], &waiting), Err(MAXIMUM_WAIT));
        assert_eq!(check(KEY_KEPT_MS, &[], &dead), Ok(()));
        assert_eq!(check(KEY_KEPT_MS + 1, &[], &dead), Err(KEYS));
        assert_eq!(check(1, &[keyed(3)], &waiting), Err(KEYS));
        let purged = |up_to, dead_only| [Fact::Purged { up_to, dead_only }];
        assert_eq!(check(1, &purged(2, false), &[]), Ok(()));
        assert_eq!(check(1, &purged(1, false), &[]), Err(PURGES));
        assert_eq!(check(1, &purged(2, true), &[]), Err(PURGES));
    }
}
