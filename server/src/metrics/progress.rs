//! Finds stuck and failing queues by comparing scrapes. Prometheus cannot do that for the queues
//! that it sees only as a sum, in which one busy queue hides all others.
//!
//! The rules are those of `ConclaveQueueStuck` and `ConclaveJobsFail` for named queues.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{BuildHasher as _, RandomState},
};

use conclave_primitives::queue::{Counts, Totals};

/// A queue with jobs is stuck if it has completed none for this long. It must match the range in
/// the alert `ConclaveQueueStuck`.
const STUCK_WINDOW_S: u64 = 15 * 60;
/// The period over which failed and completed attempts are compared. It must match the range in the
/// alert `ConclaveJobsFail`.
const FAILING_WINDOW_S: u64 = 10 * 60;
/// Queues that are tracked. Each takes at most about 500 bytes, so this bounds their memory to
/// 5 MB.
const QUEUES_MAX: usize = 10_000;

/// The queues that have jobs or recent attempts, by the hash of their name. Times are Unix seconds.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    queues: BTreeMap<u64, Tracked>,
    hasher: RandomState,
}

/// Since when a queue has been in each state, at every scrape.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trouble {
    pub(super) stuck_since_s: Option<u64>,
    pub(super) failing_since_s: Option<u64>,
}

#[derive(Debug, Default)]
struct Tracked {
    seen_s: u64,
    totals: Totals,
    /// The recent minutes in which attempts ended, oldest first.
    minutes: VecDeque<Minute>,
    trouble: Trouble,
}

#[derive(Debug)]
struct Minute {
    began_s: u64,
    done: u64,
    failed: u64,
}

impl Progress {
    /// Notes a queue's state in the scrape that began at `now_s`.
    pub(crate) fn observe(&mut self, name: &str, counts: Counts, totals: Totals, now_s: u64) {
        let key = self.hasher.hash_one(name);
        if let Some(queue) = self.queues.get_mut(&key) {
            queue.advance(totals, now_s);
            queue.judge(counts, now_s);
            if counts.sum() == 0 && queue.minutes.is_empty() {
                self.queues.remove(&key);
            }
        } else if counts.sum() > 0 && self.queues.len() < QUEUES_MAX {
            self.queues.insert(
                key,
                Tracked {
                    seen_s: now_s,
                    totals,
                    ..Tracked::default()
                },
            );
        }
    }

    /// Ends that scrape. Returns the longest troubles among the queues that are not `named`.
    pub(crate) fn conclude<'a>(
        &mut self,
        named: impl Iterator<Item = &'a str>,
        now_s: u64,
    ) -> Trouble {
        // Forget a queue only after a minute, since a scrape that runs out of time misses queues that
        // still exist.
        self.queues.retain(|_, it| it.seen_s.abs_diff(now_s) <= 60);
        let named = BTreeSet::from_iter(named.map(|it| self.hasher.hash_one(it)));
        let others = self.queues.iter().filter(|(key, _)| !named.contains(key));
        let troubles = others.map(|(_, it)| it.trouble);
        Trouble {
            stuck_since_s: troubles.clone().filter_map(|it| it.stuck_since_s).min(),
            failing_since_s: troubles.filter_map(|it| it.failing_since_s).min(),
        }
    }
}

impl Tracked {
    fn advance(&mut self, totals: Totals, now_s: u64) {
        // Deleting a queue resets its totals.
        let done = totals.done.saturating_sub(self.totals.done);
        let failed = totals.failed.saturating_sub(self.totals.failed);
        (self.totals, self.seen_s) = (totals, now_s);
        self.minutes
            .retain(|it| it.is_within(STUCK_WINDOW_S, now_s));
        match self.minutes.back_mut() {
            Some(last) if last.is_within(60, now_s) => {
                last.done += done;
                last.failed += failed;
            }
            _ if done + failed == 0 => {}
            _ => self.minutes.push_back(Minute {
                began_s: now_s,
                done,
                failed,
            }),
        }
    }

    fn judge(&mut self, counts: Counts, now_s: u64) {
        let is_stuck =
            counts.ready + counts.claimed > 0 && self.minutes.iter().all(|it| it.done == 0);
        let recent = self
            .minutes
            .iter()
            .filter(|it| it.is_within(FAILING_WINDOW_S, now_s));
        let done: u64 = recent.clone().map(|it| it.done).sum();
        let failed: u64 = recent.map(|it| it.failed).sum();
        let since = |holds: bool, known: Option<u64>| holds.then(|| known.unwrap_or(now_s));
        self.trouble = Trouble {
            stuck_since_s: since(is_stuck, self.trouble.stuck_since_s),
            failing_since_s: since(failed > done, self.trouble.failing_since_s),
        };
    }
}

impl Minute {
    fn is_within(&self, window_s: u64, now_s: u64) -> bool {
        self.began_s.abs_diff(now_s) < window_s
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scrapes a queue with one job each minute, beside a busy one. `totals` gives its completed
    /// and failed attempts, or `None` once it is deleted. Returns the minutes in which it got stuck
    /// and began to fail.
    fn after(minutes: u64, totals: fn(u64) -> Option<(u64, u64)>) -> [Option<u64>; 2] {
        let (mut progress, mut trouble) = (Progress::default(), Trouble::default());
        let counts = Counts {
            claimed: 1,
            ..Counts::default()
        };
        for minute in 0..=minutes {
            let others = [("busy", (1_000 * minute, minute)), ("named", (0, minute))];
            for (name, (done, failed)) in
                others.into_iter().chain(totals(minute).map(|it| ("q", it)))
            {
                let totals = Totals {
                    done,
                    failed,
                    ..Totals::default()
                };
                progress.observe(name, counts, totals, 60 * minute);
            }
            trouble = progress.conclude(["named"].into_iter(), 60 * minute);
        }
        [trouble.stuck_since_s, trouble.failing_since_s].map(|it| Some(it? / 60))
    }

    #[test]
    fn a_queue_is_stuck_until_it_completes_a_job_or_is_deleted() {
        assert_eq!(after(40, |_| Some((7, 9))), [Some(1), None]);
        assert_eq!(after(40, |it| Some((it.min(5), 0))), [Some(20), None]);
        assert_eq!(after(40, |it| Some((it / 14, 0))), [None, None]);
        assert_eq!(after(40, |it| (it < 38).then_some((0, it))), [None, None]);
    }

    #[test]
    fn a_queue_fails_while_most_of_its_recent_attempts_do() {
        assert_eq!(after(40, |it| Some((it, 2 * it))), [None, Some(1)]);
        assert_eq!(after(40, |it| Some((it, it))), [None, None]);
        assert_eq!(after(15, |it| Some((it, 900 * it.min(5)))), [None, None]);
    }
}
