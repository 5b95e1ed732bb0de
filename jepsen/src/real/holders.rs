//! Checks the grants of shared locks, semaphores and sets of locks, in real time.
//!
//! When a client receives a grant, every request with a lower token whose hold ends later is ahead
//! of it in the queue, whether that request holds yet or not. All of them must fit together. If
//! those that already hold do not fit, the lock is unsafe. If only the waiting ones do not, they
//! were overtaken.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::checkers::{Verdict, broken};

const ONE_WRITER: &str = "one_writer";
const PERMITS: &str = "permits";
const FIFO: &str = "fifo";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Semaphore { permits: u32, limit: u32 },
}

/// An interval in which a client knew that it held a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) mode: Mode,
    pub(crate) token: u64,
    /// When the client began its request.
    pub(crate) called_us: u64,
    /// When the client first knew that its request was queued.
    pub(crate) queued_us: u64,
    /// When the client received the grant.
    pub(crate) since_us: u64,
    /// When the client began a downgrade.
    pub(crate) downgraded_us: Option<u64>,
    /// The last time at which the client confirmed that it still held the lock.
    pub(crate) until_us: u64,
}

/// The holds of each lock.
#[derive(Debug, Default)]
pub(crate) struct Holders(BTreeMap<String, Vec<Hold>>);

impl Hold {
    fn mode_at(&self, at_us: u64) -> Mode {
        match self.downgraded_us {
            Some(downgraded_us) if downgraded_us <= at_us => Mode::Shared,
            _ => self.mode,
        }
    }
}

impl Holders {
    pub(crate) fn held(&mut self, lock: &str, hold: Hold) {
        self.0.entry(lock.to_owned()).or_default().push(hold);
    }

    pub(crate) fn verdict(&mut self) -> Verdict {
        self.0.iter_mut().try_for_each(|(lock, holds)| {
            grants_fit(lock, holds)?;
            tokens_follow_arrivals(lock, holds)
        })
    }

    /// Whether any lock had two holders at once. A lock that is never shared passes all checks.
    pub(crate) fn were_shared(&mut self) -> bool {
        self.0.values_mut().any(|holds| {
            holds.sort_by_key(|hold| hold.since_us);
            holds
                .windows(2)
                .any(|two| two[1].since_us < two[0].until_us)
        })
    }
}

/// Goes back in time, so that the holds that end after a grant only accumulate.
fn grants_fit(lock: &str, holds: &mut [Hold]) -> Verdict {
    holds.sort_by_key(|hold| Reverse(hold.until_us));
    let mut by_end = holds.iter().peekable();
    let mut by_start = Vec::from_iter(holds.iter());
    by_start.sort_by_key(|hold| Reverse(hold.since_us));
    let mut later = BTreeMap::new();
    for granted in by_start {
        let at_us = granted.since_us;
        while let Some(hold) = by_end.next_if(|hold| hold.until_us > at_us) {
            later.insert(hold.token, hold);
        }
        let ahead = later.range(..granted.token).map(|(_, hold)| *hold);
        let queue = Vec::from_iter(ahead.chain([granted]));
        let holding = Vec::from_iter(queue.iter().copied().filter(|it| it.since_us <= at_us));
        let overtook = || misfit(&queue, at_us).map(|_| FIFO);
        if let Some(checker) = misfit(&holding, at_us).or_else(overtook) {
            let what = format!("{lock} was granted at {at_us} us to the last of {queue:?}");
            return broken(checker, what);
        }
    }
    Ok(())
}

/// The rule that forbids these contenders, in queue order, to hold together at this time.
fn misfit(queue: &[&Hold], at_us: u64) -> Option<&'static str> {
    let mut taken = 0;
    queue.iter().find_map(|hold| match hold.mode_at(at_us) {
        Mode::Exclusive => (queue.len() > 1).then_some(ONE_WRITER),
        Mode::Shared => None,
        Mode::Semaphore { permits, limit } => {
            taken += permits;
            (taken > limit).then_some(PERMITS)
        }
    })
}

/// The queue is ordered by token, so a request that began after another was queued has a higher one.
fn tokens_follow_arrivals(lock: &str, holds: &mut [Hold]) -> Verdict {
    holds.sort_by_key(|hold| hold.token);
    let mut last_called_us = 0;
    for two in holds.windows(2) {
        last_called_us = two[0].called_us.max(last_called_us);
        if two[0].token == two[1].token || two[1].queued_us < last_called_us {
            let what = format!("{lock}: a later request's token is not above {:?}", two[1]);
            return broken(FIFO, what);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        Mode::{Exclusive, Shared},
        *,
    };

    fn hold(mode: Mode, token: u64, since_us: u64, until_us: u64) -> Hold {
        Hold {
            mode,
            token,
            called_us: 0,
            queued_us: since_us,
            since_us,
            downgraded_us: None,
            until_us,
        }
    }

    fn of(permits: u32, limit: u32) -> Mode {
        Mode::Semaphore { permits, limit }
    }

    fn holders(holds: &[Hold]) -> Holders {
        Holders([("a".to_owned(), holds.to_vec())].into())
    }

    fn found(holds: &[Hold]) -> Option<&'static str> {
        holders(holds).verdict().err().map(|it| it.checker)
    }

    #[test]
    fn accepts_holders_that_fit_in_any_order_of_responses() {
        let holds = [
            hold(Exclusive, 1, 10, 20),
            hold(Shared, 2, 25, 40),
            hold(of(2, 2), 3, 22, 40),
            // A limit applies only to its own request.
            hold(of(1, 3), 4, 21, 40),
            hold(Exclusive, 5, 40, 50),
        ];
        assert_eq!(found(&holds), None);
        assert!(holders(&holds).were_shared());
        assert!(!holders(&holds[..2]).were_shared());
    }

    #[test]
    fn finds_a_writer_together_with_another_holder() {
        for (first, second) in [(Exclusive, Shared), (of(1, 2), Exclusive)] {
            let holds = [hold(first, 1, 10, 20), hold(second, 2, 19, 30)];
            assert_eq!(found(&holds), Some(ONE_WRITER));
        }
    }

    #[test]
    fn a_writer_admits_readers_only_once_it_downgrades() {
        let writer = Hold {
            downgraded_us: Some(15),
            ..hold(Exclusive, 1, 10, 20)
        };
        assert_eq!(found(&[writer, hold(Shared, 2, 16, 30)]), None);
        for wrong in [hold(Shared, 2, 14, 30), hold(Exclusive, 2, 16, 30)] {
            assert_eq!(found(&[writer, wrong]), Some(ONE_WRITER));
        }
    }

    #[test]
    fn finds_a_permit_too_many() {
        let holds = [
            hold(of(2, 3), 1, 10, 20),
            hold(of(1, 3), 2, 11, 20),
            hold(of(1, 3), 3, 12, 20),
        ];
        assert_eq!(found(&holds[..2]), None);
        assert_eq!(found(&holds), Some(PERMITS));
    }

    #[test]
    fn finds_a_request_that_overtakes_a_writer_or_a_larger_request() {
        for waiting in [Exclusive, of(2, 2)] {
            let holds = [
                hold(of(1, 2), 1, 10, 20),
                hold(waiting, 2, 30, 40),
                hold(Shared, 3, 15, 18),
            ];
            assert_eq!(found(&holds), Some(FIFO));
        }
    }

    #[test]
    fn finds_a_token_that_is_repeated_or_lower_than_an_earlier_one() {
        for token in [1, 2] {
            let late = Hold {
                called_us: 11,
                ..hold(Shared, token, 12, 20)
            };
            assert_eq!(found(&[hold(Shared, 2, 10, 20), late]), Some(FIFO));
        }
    }
}
