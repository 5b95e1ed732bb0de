//! Checks shared locks, semaphores and sets of locks.
//!
//! The checker keeps its own queues. It takes their keys from the history of the keyspace, and
//! their modes from the committed commands, so it shares nothing with the servers' index. After
//! each revision, the granted requests must be exactly those that fit ([`rule`]). A key may go only
//! for a reason ([`keys`]). What clients are told must agree with this history.

mod keys;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub(crate) use self::{keys::Cause, rule::Mode};
use super::{Verdict, broken};

/// A response or event contradicts the history, or is missing.
const TOLD: &str = "told";
/// A request waits although it fits, or beyond its timeout.
const WAKEUPS: &str = "wakeups";

/// A request for one or more locks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Acquire {
    /// The session and request ID. `None` for an etcd client's key.
    pub(crate) id: Option<(i64, u64)>,
    pub(crate) locks: BTreeMap<usize, Mode>,
    pub(crate) wait_ms: Option<u64>,
    pub(crate) delay_ms: u64,
}

/// A key in the queue of a lock.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub(crate) name: Bytes,
    /// `None` during a lock-delay.
    pub(crate) session: Option<i64>,
    /// When it was last written, in log time.
    written_ms: u64,
    /// If its holder was forced out: how long that gets to stop. Otherwise 0.
    stopping_ms: u64,
}

/// A lock, and the token of a key in its queue.
pub(crate) type Place = (usize, u64);

/// Something that happened at a revision. The numbers are tokens.
#[derive(Clone, Debug)]
pub(crate) enum Fact {
    /// This request creates its keys.
    Requested(Acquire),
    /// A key was created or rewritten, and is now bound to this session.
    Put(Place, Bytes, Option<i64>),
    Deleted(Place),
    Downgraded(Place),
    Granted(u64),
    /// The servers reported that a wait failed, or that a grant was lost.
    Failed(u64),
    /// A try of these locks was rejected.
    Busy(BTreeMap<usize, Mode>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Waits,
    /// It stopped waiting, without a grant.
    Left,
    /// It was granted at this revision.
    Holds(u64),
    /// It held from the first revision until the second. Its remaining keys still block others.
    Held(u64, u64),
}

#[derive(Debug)]
struct Request {
    acquire: Acquire,
    requested_ms: u64,
    standing: Standing,
    /// Another client interfered with it, so its own client may wrongly believe that it holds.
    is_disturbed: bool,
}

impl Request {
    fn was_granted(&self) -> bool {
        matches!(self.standing, Standing::Holds(_) | Standing::Held(..))
    }

    fn is_overdue(&self, now_ms: u64) -> bool {
        let wait_ms = self.acquire.wait_ms;
        wait_ms.is_some_and(|wait_ms| now_ms > self.requested_ms + wait_ms)
    }
}

/// How often situations occurred that no client can see.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    /// Grants next to another holder.
    pub(crate) together: u64,
    /// Grants that took the last permit of their limit, next to another holder.
    pub(crate) last_permits: u64,
    /// Keys that became lock-delays.
    pub(crate) delays: u64,
}

#[derive(Debug, Default)]
pub(crate) struct SharedLocks {
    pub(crate) coverage: Coverage,
    /// All queues, each in order.
    keys: BTreeMap<Place, Key>,
    /// All requests that ever had a key, by token.
    requests: BTreeMap<u64, Request>,
    /// Their tokens, by session and request ID.
    tokens: BTreeMap<(i64, u64), u64>,
    /// The log time and the commands of the current entry.
    now_ms: u64,
    causes: Vec<Cause>,
    /// The requests that failed at the current revision, until that is reported.
    unreported: BTreeSet<u64>,
}

impl SharedLocks {
    /// The keys of all queues.
    pub(crate) fn keys(&self) -> &BTreeMap<Place, Key> {
        &self.keys
    }

    /// An entry with these commands begins.
    pub(crate) fn begin_entry(&mut self, now_ms: u64, causes: Vec<Cause>) {
        (self.now_ms, self.causes) = (now_ms, causes);
    }

    /// Checks a revision. Its facts start with the request, followed by the changes of keys.
    pub(crate) fn revision(&mut self, revision: u64, facts: Vec<Fact>) -> Verdict {
        let mut granted = Vec::new();
        for fact in facts {
            match fact {
                Fact::Requested(acquire) => self.requested(revision, acquire),
                Fact::Put(place, name, session) => self.put(revision, place, name, session)?,
                Fact::Deleted(place) => self.deleted(revision, place)?,
                Fact::Downgraded(place) => self.downgraded(place)?,
                Fact::Granted(token) => {
                    self.granted(revision, token)?;
                    granted.push(token);
                }
                Fact::Failed(token) => self.failed(token)?,
                Fact::Busy(locks) => self.check_busy(&locks)?,
            }
        }
        for token in granted {
            self.check_grant(token)?;
        }
        if let Some(token) = self.unreported.first() {
            return broken(TOLD, format!("{token} lost a key, and was not notified"));
        }
        self.check_waiters()
    }

    fn requested(&mut self, token: u64, acquire: Acquire) {
        self.tokens.extend(acquire.id.map(|id| (id, token)));
        self.requests.entry(token).or_insert(Request {
            acquire,
            requested_ms: self.now_ms,
            standing: Standing::Waits,
            is_disturbed: false,
        });
    }

    fn granted(&mut self, revision: u64, token: u64) -> Verdict {
        match self.requests.get_mut(&token) {
            Some(request) if request.standing == Standing::Waits => {
                request.standing = Standing::Holds(revision);
                Ok(())
            }
            other => broken(TOLD, format!("{token} is granted, but is {other:?}")),
        }
    }

    fn failed(&mut self, token: u64) -> Verdict {
        self.unreported.remove(&token);
        match self.standing(token) {
            Some(Standing::Left | Standing::Held(..)) => Ok(()),
            other => broken(TOLD, format!("{token} is reported lost, but is {other:?}")),
        }
    }

    fn downgraded(&mut self, (lock, token): Place) -> Verdict {
        let request = self.requests.get_mut(&token);
        let request = request.filter(|it| matches!(it.standing, Standing::Holds(_)));
        match request.and_then(|it| it.acquire.locks.get_mut(&lock)) {
            Some(mode @ Mode::Exclusive) => *mode = Mode::READER,
            Some(Mode::Shared { .. }) => {}
            None => return broken(TOLD, format!("{token} downgraded lock {lock} without it")),
        }
        Ok(())
    }

    fn standing(&self, token: u64) -> Option<Standing> {
        self.requests.get(&token).map(|request| request.standing)
    }

    /// A client was told that its request was granted with a token, or else failed. etcd clients
    /// have no request ID.
    pub(crate) fn responded(&self, id: Option<(i64, u64)>, token: Option<u64>) -> Verdict {
        let known = id.map_or(token, |id| self.tokens.get(&id).copied());
        let granted = known.filter(|it| self.requests.get(it).is_some_and(Request::was_granted));
        if granted == token {
            return Ok(());
        }
        let what = format!("{id:?} got the token {token:?}, but the history has {granted:?}");
        broken(TOLD, what)
    }

    /// A client that trusts its session believes that it holds a grant.
    pub(crate) fn believes(&self, token: u64) -> Verdict {
        match self.requests.get(&token) {
            Some(it) if it.is_disturbed || matches!(it.standing, Standing::Holds(_)) => Ok(()),
            other => broken(TOLD, format!("{token} is trusted, but is {other:?}")),
        }
    }

    /// A client was told whether a grant was held at a revision.
    pub(crate) fn checked(&self, token: u64, revision: u64, is_held: bool) -> Verdict {
        let standing = self.standing(token);
        let was_held = match standing {
            Some(Standing::Holds(from)) => from <= revision,
            Some(Standing::Held(from, until)) => (from..until).contains(&revision),
            Some(Standing::Waits | Standing::Left) | None => false,
        };
        if was_held == is_held {
            return Ok(());
        }
        let what = format!("a check of {token} at {revision} gave {is_held}, but {standing:?}");
        broken(TOLD, what)
    }
}
