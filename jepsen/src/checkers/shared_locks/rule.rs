//! Who holds a lock: the longest prefix of its queue that fits. Computed from scratch each time.

use std::collections::BTreeMap;

use super::{Request, SharedLocks, Standing, TOLD, WAKEUPS};
use crate::checkers::{Verdict, broken};

/// A writer holds together with another holder.
const ONE_WRITER: &str = "one_writer";
/// A holder and those ahead of it have more permits than its limit.
const PERMITS: &str = "permits";
/// A request passed one that waits.
const FIFO: &str = "fifo";
/// A set was granted with only some of its locks.
const WHOLE_SET: &str = "whole_set";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Exclusive,
    Shared { permits: u32, limit: u32 },
}

impl Mode {
    /// Shared, without permits.
    pub(crate) const READER: Self = Self::Shared {
        permits: 0,
        limit: u32::MAX,
    };

    fn permits(self) -> u32 {
        match self {
            Self::Exclusive => 0,
            Self::Shared { permits, .. } => permits,
        }
    }

    /// How many permits it leaves of its limit behind these contenders; `None` if it does not fit.
    fn room_behind(self, ahead: &[Self]) -> Option<u32> {
        match self {
            Self::Exclusive => ahead.is_empty().then_some(0),
            Self::Shared { .. } if ahead.contains(&Self::Exclusive) => None,
            Self::Shared { permits, limit } => {
                limit.checked_sub(permits + ahead.iter().map(|it| it.permits()).sum::<u32>())
            }
        }
    }
}

impl SharedLocks {
    /// The contenders ahead of a token, in order.
    fn ahead(&self, lock: usize, token: u64) -> impl Iterator<Item = (&Request, Mode)> {
        let places = self.keys.range((lock, 0)..(lock, token));
        let requests = places.map(|((_, token), _)| &self.requests[token]);
        requests.map(move |request| (request, request.acquire.locks[&lock]))
    }

    /// Whether a contender with this token fits, and so do all that are ahead of it.
    fn fits(&self, lock: usize, token: u64, mode: Mode) -> bool {
        let mut queue: Vec<Mode> = self.ahead(lock, token).map(|(_, mode)| mode).collect();
        queue.push(mode);
        (0..queue.len()).all(|at| queue[at].room_behind(&queue[..at]).is_some())
    }

    fn all_fit(&self, token: u64, locks: &BTreeMap<usize, Mode>) -> bool {
        let mut locks = locks.iter();
        locks.all(|(lock, mode)| self.fits(*lock, token, *mode))
    }

    /// Checks a new grant. It stays valid, since queues grow only at the end and modes only weaken.
    pub(super) fn check_grant(&mut self, token: u64) -> Verdict {
        let locks = self.requests[&token].acquire.locks.clone();
        let has = |(lock, mode): (&usize, &Mode)| {
            self.keys.contains_key(&(*lock, token)) && self.fits(*lock, token, *mode)
        };
        if locks.iter().any(has) && !locks.iter().all(has) {
            let what = format!("{token} is granted with only a part of {locks:?}");
            return broken(WHOLE_SET, what);
        }
        let mut locks = locks.into_iter();
        locks.try_for_each(|(lock, mode)| self.check_holder(lock, token, mode))
    }

    fn check_holder(&mut self, lock: usize, token: u64, mode: Mode) -> Verdict {
        let ahead = self.ahead(lock, token).filter(|(it, _)| it.was_granted());
        let holders: Vec<Mode> = ahead.map(|(_, mode)| mode).collect();
        let room = mode.room_behind(&holders);
        if !holders.is_empty() {
            self.coverage.together += 1;
            self.coverage.last_permits += u64::from(room == Some(0));
        }
        let checker = match room {
            Some(_) if self.fits(lock, token, mode) => return Ok(()),
            Some(_) => FIFO,
            None if mode == Mode::Exclusive || holders.contains(&Mode::Exclusive) => ONE_WRITER,
            None => PERMITS,
        };
        let ahead = self.ahead(lock, token);
        let ahead: Vec<_> = ahead.map(|(it, mode)| (mode, it.standing)).collect();
        let what = format!("{token} got lock {lock} as {mode:?} behind {ahead:?}");
        broken(checker, what)
    }

    /// Checks that no request waits although it fits, and that no try waits at all. Sets then
    /// cannot deadlock: the oldest one fits once the holders are gone.
    pub(super) fn check_waiters(&self) -> Verdict {
        for (_, token) in self.keys.keys() {
            let Request {
                acquire, standing, ..
            } = &self.requests[token];
            let is_try = acquire.wait_ms == Some(0);
            if *standing == Standing::Waits && (is_try || self.all_fit(*token, &acquire.locks)) {
                return broken(WAKEUPS, format!("{token} must not wait: {acquire:?}"));
            }
        }
        Ok(())
    }

    pub(super) fn check_busy(&self, locks: &BTreeMap<usize, Mode>) -> Verdict {
        if self.all_fit(u64::MAX, locks) {
            broken(TOLD, format!("a try of {locks:?} failed, but fits"))
        } else {
            Ok(())
        }
    }
}
