//! When a key may leave its queue, and when it must.

use bytes::Bytes;

use super::{Acquire, Key, Mode, Place, Request, SharedLocks, Standing, WAKEUPS};
use crate::checkers::{Verdict, Violation, broken};

/// A key left its queue without a reason, or stayed despite one.
const PLACES: &str = "places";

/// A successful command that may remove keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A release of this token.
    Released(u64),
    /// A cancel of this session's request.
    Cancelled((i64, u64)),
    Forced {
        place: Place,
        skips_delay: bool,
        /// How long a native holder gets to stop.
        stopping_ms: u64,
    },
    /// This session has asked for a lock.
    Asked(i64),
    /// A put or delete of the keys with this prefix.
    Written(Bytes),
    SessionClosed(i64),
    SessionExpired(i64),
    SessionRevoked(i64),
}

impl Cause {
    fn concerns(&self, place: Place, key: &Key, request: &Request) -> bool {
        let has_stopped = |session: i64| {
            let acquire = &request.acquire;
            key.stopping_ms != 0
                && acquire.delay_ms == 0
                && acquire.id.is_some_and(|id| id.0 == session)
        };
        match self {
            Self::Asked(session) | Self::SessionClosed(session) if has_stopped(*session) => true,
            Self::Asked(_) => false,
            Self::Released(token) => *token == place.1,
            Self::Cancelled(id) => request.acquire.id == Some(*id),
            Self::Forced { place: forced, .. } => *forced == place,
            Self::Written(prefix) => key.name.starts_with(prefix),
            Self::SessionClosed(id) | Self::SessionExpired(id) | Self::SessionRevoked(id) => {
                key.session == Some(*id)
            }
        }
    }

    /// Whether the request's own client gives it up.
    fn is_voluntary(&self) -> bool {
        matches!(self, Self::Released(_) | Self::Cancelled(_))
    }

    fn is_of_another_client(&self) -> bool {
        matches!(
            self,
            Self::Forced { .. } | Self::Written(_) | Self::SessionRevoked(_)
        )
    }

    /// How long the holder of this request gets to stop.
    fn stopping_ms(&self, request: &Request) -> u64 {
        match self {
            Self::Forced {
                skips_delay: false,
                stopping_ms,
                ..
            } if request.acquire.id.is_some() => *stopping_ms,
            _ => 0,
        }
    }

    fn leaves_delay(&self) -> bool {
        match self {
            Self::Forced { skips_delay, .. } => !skips_delay,
            other => matches!(other, Self::SessionExpired(_) | Self::SessionRevoked(_)),
        }
    }
}

impl SharedLocks {
    /// The commands of the current entry that concern a key.
    fn causes_of(&self, place: Place) -> impl Iterator<Item = &Cause> {
        let (key, request) = (&self.keys[&place], &self.requests[&place.1]);
        let causes = self.causes.iter();
        causes.filter(move |cause| cause.concerns(place, key, request))
    }

    fn is_delay_over(&self, key: &Key, request: &Request) -> bool {
        key.session.is_none()
            && self.now_ms > key.written_ms + request.acquire.delay_ms.max(key.stopping_ms)
    }

    pub(super) fn put(
        &mut self,
        revision: u64,
        place: Place,
        name: Bytes,
        session: Option<i64>,
    ) -> Verdict {
        let mut stopping_ms = 0;
        match (self.keys.contains_key(&place), session) {
            (true, None) => stopping_ms = self.begin_delay(revision, place)?,
            (true, Some(_)) => self.overwritten(place)?,
            // A key that no known request created is an etcd client's.
            (false, _) => {
                let acquire = Acquire {
                    locks: [(place.0, Mode::Exclusive)].into(),
                    ..Acquire::default()
                };
                self.requested(place.1, acquire);
            }
        }
        let written_ms = self.now_ms;
        let key = Key {
            name,
            session,
            written_ms,
            stopping_ms,
        };
        self.keys.insert(place, key);
        self.note_disturbance(place);
        Ok(())
    }

    /// Returns how long its holder gets to stop.
    fn begin_delay(&mut self, revision: u64, place: Place) -> Result<u64, Violation> {
        let request = &self.requests[&place.1];
        if !(request.was_granted() && self.causes_of(place).any(Cause::leaves_delay)) {
            broken(PLACES, format!("{place:?} became a delay: {request:?}"))?;
        }
        let stopping_ms = self
            .causes_of(place)
            .map(|it| it.stopping_ms(request))
            .max();
        self.coverage.delays += 1;
        self.end_request(revision, place);
        Ok(stopping_ms.unwrap_or(0))
    }

    /// Only a single exclusive contender keeps its place. It becomes an etcd client's key.
    fn overwritten(&mut self, place: Place) -> Verdict {
        let is_delay = self.keys[&place].session.is_none();
        let request = self.requests.get_mut(&place.1).expect("it has a key");
        if is_delay || !request.acquire.locks.values().eq([&Mode::Exclusive]) {
            return broken(PLACES, format!("{place:?} changed in place: {request:?}"));
        }
        request.acquire = Acquire {
            locks: request.acquire.locks.clone(),
            ..Acquire::default()
        };
        Ok(())
    }

    pub(super) fn deleted(&mut self, revision: u64, place: Place) -> Verdict {
        let (key, request) = (&self.keys[&place], &self.requests[&place.1]);
        let causes = || self.causes_of(place);
        let has_reason = match request.standing {
            Standing::Waits => request.is_overdue(self.now_ms) || causes().next().is_some(),
            Standing::Left => true,
            Standing::Holds(_) | Standing::Held(..) => {
                causes().any(|it| {
                    request.acquire.delay_ms + it.stopping_ms(request) == 0 || !it.leaves_delay()
                }) || self.is_delay_over(key, request)
            }
        };
        if !has_reason {
            let what = format!("{place:?} was deleted at {}: {request:?}", self.now_ms);
            return broken(PLACES, what);
        }
        self.end_request(revision, place);
        self.keys.remove(&place);
        Ok(())
    }

    /// Ends the wait or the grant of the request that loses this key.
    fn end_request(&mut self, revision: u64, place: Place) {
        self.note_disturbance(place);
        let is_voluntary = self.causes_of(place).any(Cause::is_voluntary);
        let request = self.requests.get_mut(&place.1).expect("it has a key");
        request.standing = match request.standing {
            Standing::Waits => Standing::Left,
            Standing::Holds(from) => Standing::Held(from, revision),
            Standing::Left | Standing::Held(..) => return,
        };
        if request.standing == Standing::Left || !is_voluntary {
            self.unreported.insert(place.1);
        }
    }

    fn note_disturbance(&mut self, place: Place) {
        let is_disturbed = self.causes_of(place).any(Cause::is_of_another_client);
        let request = self.requests.get_mut(&place.1).expect("it has a key");
        request.is_disturbed |= is_disturbed;
    }

    /// Checks that the entry removed all keys that it had to.
    pub(crate) fn end_entry(&self) -> Verdict {
        for (place, key) in &self.keys {
            let request = &self.requests[&place.1];
            let is_overdue = request.standing == Standing::Waits && request.is_overdue(self.now_ms);
            if is_overdue || self.is_delay_over(key, request) {
                let what = format!("{place:?} is overdue at {}: {request:?}", self.now_ms);
                return broken(WAKEUPS, what);
            }
            // A cancel need not end a lock-delay.
            let is_given_up = self.causes_of(*place).any(|cause| match cause {
                Cause::Cancelled(_) => key.session.is_some(),
                other => other.is_voluntary(),
            });
            if is_given_up || request.standing == Standing::Left {
                return broken(PLACES, format!("{place:?} is left over: {request:?}"));
            }
        }
        Ok(())
    }
}
