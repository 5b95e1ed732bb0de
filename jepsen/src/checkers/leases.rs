//! Checks that leases last as long as they must, and no longer.
//!
//! An ID may be granted again after its lease has ended, so the checker tracks each incarnation in
//! commit order. Replay checks that a lease's keys are deleted with it, in the same revision. This
//! checker requires:
//!
//! - An ID is granted only while no lease has it, and a server-generated ID was never used before.
//! - A response that a lease is alive, or has ended, was true at some point during the call. An
//!   ended lease therefore never comes back.
//! - No lease expires early, as defined by [`EarlyExpiry`].
//! - The remaining time never exceeds the TTL. If the same member has led since long before the
//!   last renewal's response, the bound shrinks by the time since that response on the member's
//!   clock, less its possible delay in applying the grant. This does not hold while a renewal may
//!   be in flight: a forwarded one may arrive twice, and late.

use std::collections::BTreeMap;

use conclave_core::limits;

use super::{
    Verdict, broken,
    early_expiry::{EarlyExpiry, Moment, NODES_MAX},
    serializable::Origin,
};

pub(crate) const NAME: &str = "leases";

/// Allows for rounding to milliseconds, and one iteration of the leader's event loop.
const SLACK_US: u64 = 5_000;
/// How late, by its own clock, a leader may apply an entry that a quorum has saved. It must save
/// the entry itself, after another save. During each save its event loop runs for a while and then
/// blocks, which its clock counts as at most two heartbeats of 100 ms.
const APPLIES_US: u64 = 2 * (limits::TURNS_DURING_SAVE_US + 2 * 100_000) + SLACK_US;
/// After this long, a new leader has received all messages that were in flight at its election.
const SETTLES_US: u64 = 10_000_000;

/// When each node was last seen as leader.
pub(crate) type Led = [Option<u64>; NODES_MAX];

/// A request about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Renew(i64),
    /// Attaches a key to the lease, which also renews it.
    Bind(i64),
    TimeLeft(i64),
    Revoke(i64),
}

impl Call {
    fn id(self) -> i64 {
        let (Self::Renew(id) | Self::Bind(id) | Self::TimeLeft(id) | Self::Revoke(id)) = self;
        id
    }
}

/// The response to a [`Call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reported {
    Renewed {
        ttl_ms: u64,
    },
    /// A key was attached.
    Bound,
    Left {
        ttl_ms: u64,
        left_ms: u64,
    },
    Revoked,
    Over,
}

/// The current leader, and when it took over.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leader {
    pub(crate) node: usize,
    pub(crate) since_us: u64,
}

#[derive(Debug)]
struct Incarnation {
    /// Identifies this incarnation of the lease ID.
    number: i64,
    ttl_ms: u64,
    opened_us: u64,
    ended_us: Option<u64>,
    /// Renewals in flight, possibly for an earlier incarnation. Those without a response may still
    /// arrive.
    renewing: u64,
    /// The time of the response to the last renewal, or else to the grant, and how much later the
    /// leader may have started to count.
    settled: Option<(Moment, u64)>,
}

impl Incarnation {
    fn is_alive_within(&self, from_us: u64, to_us: u64) -> bool {
        self.opened_us <= to_us && self.ended_us.is_none_or(|ended_us| ended_us >= from_us)
    }

    fn is_alive_throughout(&self, from_us: u64, to_us: u64) -> bool {
        self.opened_us < from_us && self.ended_us.is_none_or(|ended_us| ended_us > to_us)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The incarnations of each ID, in order.
    openings: BTreeMap<i64, Vec<Incarnation>>,
    count: i64,
    /// Committed grants without a response yet: ID, number and TTL.
    granted: BTreeMap<Origin, (i64, i64, u64)>,
    early_expiry: EarlyExpiry,
    /// Renewals that were sent while no lease had the ID.
    in_vain: BTreeMap<i64, u64>,
}

impl Leases {
    /// A committed grant created a lease.
    pub(crate) fn opened(
        &mut self,
        origin: Option<Origin>,
        (chosen, id): (i64, i64),
        ttl_ms: u64,
        at: Moment,
    ) -> Verdict {
        let openings = self.openings.entry(id).or_default();
        let is_alive = openings.last().is_some_and(|last| last.ended_us.is_none());
        let is_wrong = match chosen {
            0 => !openings.is_empty(),
            chosen => chosen != id,
        };
        if is_alive || is_wrong {
            return broken(
                NAME,
                format!("lease {id:x} wrongly granted for requested ID {chosen:x}"),
            );
        }
        self.count += 1;
        let before = openings.last().map_or(0, |last| last.renewing);
        let in_vain = self.in_vain.get(&id).copied().unwrap_or(0);
        openings.push(Incarnation {
            number: self.count,
            ttl_ms,
            opened_us: at.true_us,
            ended_us: None,
            renewing: before + in_vain,
            settled: None,
        });
        if let Some(origin) = origin {
            self.granted.insert(origin, (id, self.count, ttl_ms));
        }
        Ok(())
    }

    /// The first node applied the end of a lease. `led` is `Some` if it expired.
    pub(crate) fn ended(&mut self, id: i64, at: Moment, led: Option<&Led>) -> Verdict {
        let Some(last) = self.openings.get_mut(&id).and_then(|all| all.last_mut()) else {
            return Ok(());
        };
        last.ended_us.get_or_insert(at.true_us);
        let number = last.number;
        let Some(led) = led else { return Ok(()) };
        let since = self.early_expiry.renewed_at(number).unwrap_or(0);
        let led = led.map(|led_us| led_us.is_some_and(|led_us| led_us >= since));
        self.early_expiry.expired(number, at, led)
    }

    /// A grant sent at `sent` got its response. `reported` has the ID and TTL if it created a
    /// lease.
    pub(crate) fn grant_responded(
        &mut self,
        origin: Origin,
        reported: Option<(i64, u64)>,
        sent: Moment,
        at: Moment,
    ) -> Verdict {
        let known = self.granted.remove(&origin);
        if known.map(|(id, _, ttl_ms)| (id, ttl_ms)) != reported {
            return broken(
                NAME,
                format!("grant returned {reported:?}, expected {known:?}"),
            );
        }
        let Some((id, number, ttl_ms)) = known else {
            return Ok(());
        };
        if let Some(opening) = self.opening(id, number) {
            opening.settled.get_or_insert((at, APPLIES_US));
        }
        self.early_expiry.renewed(number, sent, ttl_ms)
    }

    /// A client sends a renewal. `to_another`: the target is not known to be the leader.
    pub(crate) fn renewing(&mut self, id: i64, to_another: bool) {
        let count = 1 + u64::from(to_another);
        let last = self.openings.get_mut(&id).and_then(|all| all.last_mut());
        match last.filter(|last| last.ended_us.is_none()) {
            // A forwarded renewal may arrive twice, so it always counts as in flight.
            Some(last) => last.renewing += count,
            None => *self.in_vain.entry(id).or_default() += 1,
        }
    }

    /// Checks the response to a lease request.
    pub(crate) fn responded(
        &mut self,
        call: Call,
        reported: Reported,
        (sent, at): (Moment, Moment),
        leader: Leader,
    ) -> Verdict {
        let id = call.id();
        let within = (sent.true_us, at.true_us);
        let openings = self.openings.entry(id).or_default();
        let mut meant = openings
            .iter_mut()
            .filter(|opening| opening.is_alive_within(within.0, within.1));
        let (first, second) = (meant.next(), meant.next());
        if reported == Reported::Over {
            let is_alive = first.is_some_and(|one| one.is_alive_throughout(within.0, within.1));
            return if is_alive {
                broken(NAME, format!("live lease {id:x} reported as ended"))
            } else {
                Ok(())
            };
        }
        let Some(opening) = first else {
            return broken(
                NAME,
                format!("{call:?} returned {reported:?}, but the lease had already ended"),
            );
        };
        if second.is_some() {
            // The response may refer to either of two incarnations.
            return Ok(());
        }
        let granted_ms = opening.ttl_ms;
        match reported {
            Reported::Renewed { .. } | Reported::Bound => {
                let ttl_ms = match reported {
                    Reported::Renewed { ttl_ms } => ttl_ms,
                    _ => granted_ms,
                };
                if opening.opened_us < sent.true_us {
                    opening.renewing = opening.renewing.saturating_sub(1);
                }
                if opening.renewing == 0 {
                    opening.settled = Some((at, SLACK_US));
                }
                let number = opening.number;
                self.early_expiry.renewed(number, sent, ttl_ms)
            }
            Reported::Left { ttl_ms, left_ms } => {
                if ttl_ms == opening.ttl_ms && left_ms <= opening.left_ms_max(sent, leader) {
                    return Ok(());
                }
                let what = format!("{opening:?} reported with {left_ms} of {ttl_ms} ms left");
                broken(NAME, what)
            }
            Reported::Revoked | Reported::Over => Ok(()),
        }
    }

    fn opening(&mut self, id: i64, number: i64) -> Option<&mut Incarnation> {
        let openings = self.openings.get_mut(&id)?;
        openings.iter_mut().find(|opening| opening.number == number)
    }
}

impl Incarnation {
    /// The upper bound on the remaining time for a request sent at `sent`.
    fn left_ms_max(&self, sent: Moment, leader: Leader) -> u64 {
        let settled = self.settled.filter(|(settled, _)| {
            self.renewing == 0 && leader.since_us + SETTLES_US < settled.true_us
        });
        let passed_us = settled.map_or(0, |(settled, late_us)| {
            let counted = |moment: Moment| moment.stall_free_us[leader.node];
            let passed_us = counted(sent).saturating_sub(counted(settled));
            passed_us.saturating_sub(late_us)
        });
        self.ttl_ms.saturating_sub(passed_us / 1_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = (1, 1, 1);

    fn at(ms: u64) -> Moment {
        Moment {
            true_us: ms * 1_000,
            stall_free_us: [ms * 1_000; NODES_MAX],
        }
    }

    /// A two-second lease, granted at 10 ms by a long-standing leader.
    fn granted() -> Leases {
        let mut leases = Leases::default();
        leases.opened(Some(ORIGIN), (7, 7), 2_000, at(10)).unwrap();
        leases
            .grant_responded(ORIGIN, Some((7, 2_000)), at(5), at(12))
            .unwrap();
        leases
    }

    fn respond(leases: &mut Leases, call: Call, reported: Reported, times: (u64, u64)) -> Verdict {
        leases.responded(
            call,
            reported,
            (at(times.0), at(times.1)),
            Leader::default(),
        )
    }

    const RENEWED: Reported = Reported::Renewed { ttl_ms: 2_000 };
    const EXPIRED: Led = [Some(u64::MAX); NODES_MAX];

    #[test]
    fn finds_a_grant_of_a_lease_id_in_use() {
        let mut leases = granted();
        let verdict = leases.opened(None, (7, 7), 2_000, at(20));
        assert_eq!(verdict.unwrap_err().checker, NAME);
        leases.ended(7, at(30), None).unwrap();
        leases.opened(None, (7, 7), 2_000, at(40)).unwrap();
        leases.ended(7, at(50), None).unwrap();
        assert!(leases.opened(None, (0, 7), 2_000, at(60)).is_err());
        assert!(leases.opened(None, (8, 9), 2_000, at(60)).is_err());
        assert!(
            leases
                .grant_responded(ORIGIN, Some((7, 2_000)), at(1), at(2))
                .is_err()
        );
    }

    #[test]
    fn finds_a_lease_that_ends_too_soon_or_is_renewed_after_its_end() {
        let mut leases = granted();
        assert!(respond(&mut leases, Call::Renew(7), Reported::Over, (20, 30)).is_err());
        leases.ended(7, at(50), None).unwrap();
        respond(&mut leases, Call::Renew(7), Reported::Over, (40, 60)).unwrap();
        respond(&mut leases, Call::Renew(7), RENEWED, (40, 60)).unwrap();
        assert!(respond(&mut leases, Call::Renew(7), RENEWED, (51, 60)).is_err());
        assert!(respond(&mut leases, Call::Revoke(7), Reported::Revoked, (51, 60)).is_err());
    }

    #[test]
    fn finds_an_early_lease_expiry_from_a_late_response() {
        assert!(granted().ended(7, at(1_000), Some(&EXPIRED)).is_err());
        let mut leases = granted();
        leases.renewing(7, false);
        leases.ended(7, at(2_010), Some(&EXPIRED)).unwrap();
        let verdict = respond(&mut leases, Call::Renew(7), RENEWED, (1_000, 2_020));
        assert_eq!(verdict.unwrap_err().checker, "early_expiry");
        // The next lease with that ID is tracked separately.
        let mut leases = granted();
        leases.ended(7, at(2_010), Some(&EXPIRED)).unwrap();
        leases.opened(None, (7, 7), 2_000, at(2_020)).unwrap();
        respond(&mut leases, Call::Renew(7), RENEWED, (3_000, 3_001)).unwrap();
        assert!(leases.ended(7, at(4_000), Some(&EXPIRED)).is_err());
    }

    #[test]
    fn finds_a_remaining_ttl_that_is_too_long() {
        let left = |left_ms| Reported::Left {
            ttl_ms: 2_000,
            left_ms,
        };
        let mut leases = granted();
        let call = Call::TimeLeft(7);
        // A recently elected leader may have restarted the TTL.
        respond(&mut leases, call, left(2_000), (900, 910)).unwrap();
        assert!(respond(&mut leases, call, left(2_001), (20, 30)).is_err());
        let from = SETTLES_US / 1_000;
        let (renewed, queried) = ((from + 100, from + 110), (from + 200, from + 210));
        leases.renewing(7, false);
        respond(&mut leases, Call::Renew(7), RENEWED, renewed).unwrap();
        respond(&mut leases, call, left(1_900), queried).unwrap();
        assert!(respond(&mut leases, call, left(1_950), queried).is_err());
        leases.renewing(7, true);
        respond(&mut leases, Call::Renew(7), RENEWED, renewed).unwrap();
        respond(&mut leases, call, left(1_950), queried).unwrap();
    }
}
