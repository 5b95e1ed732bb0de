//! Checks that no session expires early.
//!
//! Let S be the true time at which a client sent an acknowledged renewal (or open request). The
//! leader counts the TTL from no earlier than the arrival of that request, so not from before S. So
//! does every later leader, since each starts with a full TTL after the round that confirmed the
//! renewal. This gives two bounds on the true time T at which any node has applied the expiry:
//!
//! 1. A leader's clock runs at most 5 % fast, so `T - S >= TTL / 1.05`.
//! 2. A leader's own stall expires no session: each event loop iteration advances its session clock
//!    by the time since the previous one, capped at two heartbeats. Let `A(t)` be that sum up to
//!    `t`, by the clock of the node that proposed the expiry, with the same cap on the pending
//!    iteration. Then `A(T) - A(S) >= TTL`. `A` must be monotonic: it pauses while the node is down
//!    and resumes at its restart, after which the leader counts every TTL from no earlier than that
//!    restart. The checker cannot see which node proposed the expiry, so it reports a violation if
//!    the bound holds for none of those that led between S and T.
//!
//! Both bounds allow for [`SLACK_US`], since session clocks count in milliseconds. A client trusts
//! its session for 0.85 TTL by its own clock, which is at most 0.85 / 0.95 = 0.895 TTL in true
//! time. That is less than the 1 / 1.05 = 0.952 TTL of the first bound.

use std::collections::BTreeMap;

use super::{Verdict, broken};

const NAME: &str = "early_expiry";

/// Rounding to milliseconds on the way in and out, twice.
const SLACK_US: u64 = 4_000;

/// The maximum cluster size.
pub(crate) const NODES_MAX: usize = 16;

/// A point in time on all clocks that the checker uses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Moment {
    pub(crate) true_us: u64,
    /// `A` for each node, by its own clock.
    pub(crate) stall_free_us: [u64; NODES_MAX],
}

#[derive(Debug)]
struct TrackedSession {
    ttl_us: u64,
    /// When the newest acknowledged renewal was sent.
    renewed: Moment,
    expired: Option<(Moment, [bool; NODES_MAX])>,
}

#[derive(Debug, Default)]
pub(crate) struct EarlyExpiry {
    sessions: BTreeMap<i64, TrackedSession>,
    /// Sessions that expired before the response to their open request was seen.
    unknown: BTreeMap<i64, (Moment, [bool; NODES_MAX])>,
}

impl EarlyExpiry {
    /// A node acknowledges a renewal or open request that was sent at `sent`.
    pub(crate) fn renewed(&mut self, session: i64, sent: Moment, ttl_ms: u64) -> Verdict {
        let unknown = self.unknown.remove(&session);
        let watched = self.sessions.entry(session).or_insert(TrackedSession {
            ttl_us: ttl_ms * 1_000,
            renewed: sent,
            expired: unknown,
        });
        if sent.true_us > watched.renewed.true_us {
            watched.renewed = sent;
        }
        watched.verdict(session)
    }

    /// A node applied the expiry. `led` marks the nodes that led since [`EarlyExpiry::renewed_at`].
    pub(crate) fn expired(&mut self, session: i64, at: Moment, led: [bool; NODES_MAX]) -> Verdict {
        let Some(watched) = self.sessions.get_mut(&session) else {
            self.unknown.entry(session).or_insert((at, led));
            return Ok(());
        };
        if watched.expired.is_some() {
            return Ok(());
        }
        watched.expired = Some((at, led));
        watched.verdict(session)
    }

    /// When the newest acknowledged renewal of a session was sent.
    pub(crate) fn renewed_at(&self, session: i64) -> Option<u64> {
        self.sessions
            .get(&session)
            .map(|watched| watched.renewed.true_us)
    }
}

impl TrackedSession {
    fn verdict(&self, session: i64) -> Verdict {
        let Some((at, led)) = &self.expired else {
            return Ok(());
        };
        let elapsed = at.true_us.saturating_sub(self.renewed.true_us);
        if elapsed + SLACK_US < self.ttl_us * 100 / 105 {
            return broken(
                NAME,
                format!(
                    "session {session:x} with a TTL of {} us expired {elapsed} us after an \
                     acknowledged renewal was sent",
                    self.ttl_us
                ),
            );
        }
        let counted = |node: usize| {
            at.stall_free_us[node].saturating_sub(self.renewed.stall_free_us[node]) + SLACK_US
        };
        let leaders = || (0..NODES_MAX).filter(|node| led[*node]);
        if leaders().next().is_some() && leaders().all(|node| counted(node) < self.ttl_us) {
            return broken(
                NAME,
                format!(
                    "session {session:x} with a TTL of {} us expired {elapsed} us after an \
                     acknowledged renewal was sent, including time when its leader was stalled",
                    self.ttl_us
                ),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(true_us: u64, leader_us: u64) -> Moment {
        let mut stall_free_us = [true_us; NODES_MAX];
        stall_free_us[1] = leader_us;
        Moment {
            true_us,
            stall_free_us,
        }
    }

    const LED: [bool; NODES_MAX] = {
        let mut led = [false; NODES_MAX];
        led[1] = true;
        led
    };

    #[test]
    fn finds_a_session_that_expires_before_its_ttl() {
        let mut checker = EarlyExpiry::default();
        checker.renewed(1, moment(0, 0), 1_000).unwrap();
        checker.renewed(1, moment(500_000, 500_000), 1_000).unwrap();
        let verdict = checker.expired(1, moment(1_400_000, 1_400_000), LED);
        assert_eq!(verdict.unwrap_err().checker, "early_expiry");
    }

    #[test]
    fn finds_an_early_expiry_by_a_renewal_that_is_reported_later() {
        let mut checker = EarlyExpiry::default();
        checker.renewed(1, moment(0, 0), 1_000).unwrap();
        checker
            .expired(1, moment(1_000_000, 1_000_000), LED)
            .unwrap();
        assert!(checker.renewed(1, moment(600_000, 600_000), 1_000).is_err());
        checker
            .expired(2, moment(1_000_000, 1_000_000), LED)
            .unwrap();
        assert!(checker.renewed(2, moment(600_000, 600_000), 1_000).is_err());
    }

    #[test]
    fn finds_an_expiry_caused_by_a_stall_of_the_leader() {
        let mut checker = EarlyExpiry::default();
        checker.renewed(1, moment(0, 0), 1_000).unwrap();
        assert!(checker.expired(1, moment(2_000_000, 700_000), LED).is_err());
    }

    #[test]
    fn accepts_an_expiry_that_is_early_only_because_of_a_fast_clock() {
        let mut checker = EarlyExpiry::default();
        checker.renewed(1, moment(0, 0), 1_000).unwrap();
        checker.expired(1, moment(953_000, 1_000_650), LED).unwrap();
    }
}
