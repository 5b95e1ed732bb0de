//! Session deadlines, held in memory by the leader for one term.
//!
//! They are created once the leader has applied the first entry of its term. Every session then
//! gets a full TTL, since the new leader does not know which renewals its predecessor confirmed.

use std::collections::{BTreeMap, BTreeSet};

use crate::{ids::SessionId, session::Sessions};

/// Deadlines on the node's [`Clock`](crate::clock::Clock), in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    sessions: BTreeMap<SessionId, TrackedSession>,
    by_deadline: BTreeSet<(u64, SessionId)>,
}

#[derive(Debug)]
struct TrackedSession {
    ttl_us: u64,
    deadline_us: u64,
    /// Renewals that wait for a quorum to confirm this leader.
    renewals: u32,
    /// Its expiry is proposed but not yet applied.
    expiring: bool,
}

impl Liveness {
    pub(crate) fn new(sessions: &Sessions, now_us: u64) -> Self {
        let mut liveness = Self::default();
        for (id, session) in sessions.iter() {
            liveness.opened(id, session.ttl_ms, now_us);
        }
        liveness
    }

    /// Planted bug: keeps the deadlines of the previous leadership.
    #[cfg(feature = "plants")]
    pub(crate) fn with_deadlines_of(mut self, old: &Self) -> Self {
        for (id, tracked) in &mut self.sessions {
            if let Some(old) = old.sessions.get(id) {
                self.by_deadline.remove(&(tracked.deadline_us, *id));
                tracked.deadline_us = old.deadline_us;
                self.by_deadline.insert((tracked.deadline_us, *id));
            }
        }
        self
    }

    pub(crate) fn opened(&mut self, id: SessionId, ttl_ms: u64, now_us: u64) {
        let ttl_us = ttl_ms.saturating_mul(1_000);
        let deadline_us = now_us.saturating_add(ttl_us);
        self.sessions.insert(
            id,
            TrackedSession {
                ttl_us,
                deadline_us,
                renewals: 0,
                expiring: false,
            },
        );
        self.by_deadline.insert((deadline_us, id));
    }

    pub(crate) fn ended(&mut self, id: SessionId) {
        if let Some(tracked) = self.sessions.remove(&id) {
            self.by_deadline.remove(&(tracked.deadline_us, id));
        }
    }

    /// Records a renewal, which blocks expiry while it awaits confirmation. If expiry is already
    /// proposed, the renewal gets its outcome instead. Returns whether the session exists.
    pub(crate) fn renewal_arrived(&mut self, id: SessionId) -> bool {
        let tracked = self.sessions.get_mut(&id);
        tracked.map(|tracked| tracked.renewals += 1).is_some()
    }

    /// Finishes a renewal: confirmed (with its arrival time) or abandoned.
    pub(crate) fn finish_renewal(&mut self, id: SessionId, confirmed_arrival_us: Option<u64>) {
        let Some(tracked) = self.sessions.get_mut(&id) else {
            return;
        };
        tracked.renewals = tracked.renewals.saturating_sub(1);
        if let Some(arrived_us) = confirmed_arrival_us {
            let deadline_us = arrived_us
                .saturating_add(tracked.ttl_us)
                .max(tracked.deadline_us);
            self.by_deadline.remove(&(tracked.deadline_us, id));
            self.by_deadline.insert((deadline_us, id));
            tracked.deadline_us = deadline_us;
        }
    }

    pub(crate) fn left_us(&self, id: SessionId, now_us: u64) -> u64 {
        let tracked = self.sessions.get(&id);
        tracked.map_or(0, |tracked| tracked.deadline_us.saturating_sub(now_us))
    }

    /// Whether this session's expiry is proposed but not yet applied.
    pub(crate) fn is_expiring(&self, id: SessionId) -> bool {
        self.sessions
            .get(&id)
            .is_some_and(|tracked| tracked.expiring)
    }

    /// Takes expired sessions until their total `work` reaches `max`. Each is returned once.
    pub(crate) fn expire(
        &mut self,
        now_us: u64,
        max: usize,
        work: impl Fn(SessionId) -> usize,
    ) -> Vec<SessionId> {
        let mut due = Vec::new();
        let mut left = max;
        for (deadline_us, id) in &self.by_deadline {
            if *deadline_us >= now_us || left == 0 {
                break;
            }
            let tracked = self
                .sessions
                .get_mut(id)
                .expect("both maps hold the same sessions");
            if tracked.renewals == 0 && !tracked.expiring {
                left = left.saturating_sub(work(*id));
                tracked.expiring = true;
                due.push(*id);
            }
        }
        due
    }

    /// Records that the expiry of these sessions could not be proposed.
    pub(crate) fn expiry_dropped(&mut self, ids: &[SessionId]) {
        for id in ids {
            if let Some(tracked) = self.sessions.get_mut(id) {
                tracked.expiring = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId(1);

    fn one(ttl_ms: u64) -> Liveness {
        let mut liveness = Liveness::default();
        liveness.opened(A, ttl_ms, 0);
        liveness
    }

    #[test]
    fn a_session_expires_once_after_its_ttl() {
        let mut liveness = one(1);
        assert_eq!(liveness.expire(1_000, 10, |_| 1), []);
        assert_eq!(liveness.expire(1_001, 10, |_| 1), [A]);
        assert_eq!(liveness.expire(2_000, 10, |_| 1), []);
        assert!(liveness.is_expiring(A));
        liveness.expiry_dropped(&[A]);
        assert_eq!(liveness.expire(2_000, 10, |_| 1), [A]);
    }

    #[test]
    fn a_confirmed_renewal_extends_the_session_from_its_arrival() {
        let mut liveness = one(1);
        liveness.renewal_arrived(A);
        assert_eq!(liveness.expire(5_000, 10, |_| 1), [], "its renewal waits");
        liveness.finish_renewal(A, Some(900));
        assert_eq!(liveness.expire(1_900, 10, |_| 1), []);
        assert_eq!(liveness.expire(1_901, 10, |_| 1), [A]);
    }

    #[test]
    fn expiry_respects_the_work_limit_but_always_progresses() {
        let mut liveness = Liveness::default();
        for id in 1..=5 {
            liveness.opened(SessionId(id), 1, 0);
        }
        let work = |id: SessionId| if id.0 == 3 { 100 } else { 2 };
        let mut next = || liveness.expire(2_000, 4, work);
        assert_eq!(next(), [SessionId(1), SessionId(2)]);
        assert_eq!(next(), [SessionId(3)]);
        assert_eq!(next(), [SessionId(4), SessionId(5)]);
        assert_eq!(next(), []);
    }

    #[test]
    fn an_abandoned_renewal_does_not_extend_the_session() {
        let mut liveness = one(1);
        liveness.renewal_arrived(A);
        liveness.finish_renewal(A, None);
        assert_eq!(liveness.expire(1_001, 10, |_| 1), [A]);
    }

    #[test]
    fn a_late_renewal_never_shortens_the_session() {
        let mut liveness = one(1);
        liveness.renewal_arrived(A);
        liveness.renewal_arrived(A);
        liveness.finish_renewal(A, Some(800));
        liveness.finish_renewal(A, Some(100));
        assert_eq!(liveness.expire(1_700, 10, |_| 1), []);
    }
}
