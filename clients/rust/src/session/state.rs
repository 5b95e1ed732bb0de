//! The client-side session state machine, without clock or I/O: when to send a renewal, how long
//! the session is guaranteed to be alive, and why it ended. The client drives it with real time,
//! the simulator with simulated time.
//!
//! Guarantee: [`SessionState::deadline`] precedes the earliest time at which the cluster can expire
//! the session, provided the client and server clock rates differ by at most 5%. This holds because
//! the client measures from when it *sent* a renewal, and the servers from the later time at which
//! it arrived.
//!
//! Times are in microseconds on a monotonic clock that never jumps and keeps running during suspend
//! (`CLOCK_BOOTTIME` on Linux). Its epoch is arbitrary.

use std::{fmt, time::Duration};

/// A point in time or a duration, in microseconds.
pub type Micros = u64;

/// The percentage of the TTL after which the client abandons the session, allowing for clock drift.
const DEADLINE_PERCENT: u64 = 85;
/// The percentage of the TTL after which `conclave lock` and `conclave elect` start stopping their
/// command, so that it exits before the deadline.
const STOP_PERCENT: u64 = 55;
/// How long renewals may get no response after the leader fails: the longest election with the
/// default 500 ms timeout, plus the time for the next renewal to reach the new leader.
const FAILOVER: Micros = 1_250_000;
/// The longest wait for a response before another renewal is sent.
const ATTEMPT_TIMEOUT_MAX: Micros = 1_000_000;
/// Bounds on the backoff after a failed renewal, and on the minimum time before a response counts
/// as late.
const RETRY_PAUSE_MIN: Micros = 20_000;
const RETRY_PAUSE_MAX: Micros = 500_000;
/// How many times the wait for a late response can double.
const LATE_DOUBLINGS_MAX: u32 = 8;

/// The shortest TTL with which `conclave lock` and `conclave elect` keep their command running
/// while a new leader is elected. It holds for the servers' default election timeout of 500 ms.
/// With a longer one, use ten times that timeout.
pub const FAILOVER_TTL_MIN: Duration = Duration::from_secs(3);

/// The state of a session. See the module for its guarantee.
#[derive(Clone, Debug)]
pub struct SessionState {
    ttl: Micros,
    /// When the last acknowledged renewal was sent, or the request that opened the session.
    confirmed: Micros,
    /// When to send the next renewal, unless a response changes that.
    next_renewal: Micros,
    /// The number of the latest renewal.
    last_attempt: u64,
    /// Renewals sent since the latest one that was acknowledged.
    unacknowledged: u32,
    /// How long the latest acknowledgement took.
    round_trip: Micros,
    lost: Option<LossReason>,
}

/// A renewal that was sent. Pass it back with its outcome, however late that is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    number: u64,
    sent: Micros,
}

/// What to do now; see [`SessionState::poll`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Poll {
    /// Send this renewal now.
    pub renew: Option<Attempt>,
    /// Poll again at this time, or earlier if something happens. `None` if the session is lost.
    pub wake_at: Option<Micros>,
}

/// The status of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// The session is alive, as far as the client knows.
    Active,
    /// Renewals are failing. Unless one succeeds, the session is considered lost in `left`. Bring
    /// protected work to a safe point now.
    Suspect {
        /// Time until the client's own deadline.
        left: Duration,
    },
    /// The session has ended permanently.
    Lost(LossReason),
}

/// Why a session, a lock or a leadership was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossReason {
    /// The session was not renewed in time.
    SessionExpired,
    /// The client closed the session.
    SessionClosed,
    /// The session's lease was revoked through the etcd API.
    Revoked,
    /// An operator force-released the lock or leadership.
    Forced {
        /// The reason that the operator gave.
        reason: String,
    },
    /// Someone deleted the key that represents the lock or leadership.
    KeyDeleted,
    /// Another process took over the session with its credentials.
    Superseded,
    /// The lease no longer exists: it was revoked or has expired.
    LeaseGone,
}

impl SessionState {
    /// Creates the state of a session that the cluster opened with this TTL. `sent` is when the
    /// client sent the request for it.
    pub fn opened(sent: Micros, ttl: Micros) -> SessionState {
        SessionState {
            ttl,
            confirmed: sent,
            next_renewal: sent + interval(ttl),
            last_attempt: 0,
            unacknowledged: 0,
            round_trip: 0,
            lost: None,
        }
    }

    /// Returns whether to send a renewal now, and when to poll again. Marks the session lost if its
    /// deadline has passed.
    pub fn poll(&mut self, now: Micros) -> Poll {
        self.advance(now);
        if self.lost.is_some() {
            return Poll {
                renew: None,
                wake_at: None,
            };
        }
        let renew = (now >= self.next_renewal).then(|| self.start_attempt(now));
        let change = if now < self.suspect_from() {
            self.suspect_from()
        } else {
            self.deadline()
        };
        Poll {
            renew,
            wake_at: Some(change.min(self.next_renewal)),
        }
    }

    /// Handles the acknowledgement of a renewal.
    pub fn renewed(&mut self, now: Micros, attempt: Attempt) {
        self.advance(now);
        if self.lost.is_some() {
            return;
        }
        self.confirmed = self.confirmed.max(attempt.sent);
        self.round_trip = now.saturating_sub(attempt.sent);
        if attempt.number == self.last_attempt {
            self.unacknowledged = 0;
            self.next_renewal = attempt.sent + interval(self.ttl);
        }
    }

    /// Handles the acknowledgement of a renewal that [`SessionState::poll`] did not ask for.
    pub(crate) fn confirm(&mut self, now: Micros, sent: Micros) {
        self.advance(now);
        if self.lost.is_none() {
            self.confirmed = self.confirmed.max(sent);
        }
    }

    /// How many renewals [`SessionState::poll`] has asked for.
    pub(crate) fn attempts(&self) -> u64 {
        self.last_attempt
    }

    /// Time until half of the TTL has passed without a confirmed renewal; `None` if the session is lost.
    pub(crate) fn until_overdue(&self, now: Micros) -> Option<Duration> {
        let wait = Duration::from_micros((self.confirmed + self.ttl / 2).saturating_sub(now));
        self.lost_at(now).is_none().then_some(wait)
    }

    /// Handles a renewal that failed without a response about the session. Schedules another soon,
    /// even if later renewals are in flight: this failure may come from a follower that has lost
    /// its leader, while the later ones wait on a hung leader.
    pub fn renewal_failed(&mut self, now: Micros, attempt: Attempt) {
        self.advance(now);
        if attempt.sent > self.confirmed && now < attempt.sent + self.answer_timeout() {
            self.next_renewal = self.next_renewal.min(now + self.retry_pause());
        }
    }

    /// Ends the session, because the cluster reports that it has ended or the client closes it. The
    /// first reason is kept.
    pub fn ended(&mut self, now: Micros, reason: LossReason) {
        self.advance(now);
        self.lost.get_or_insert(reason);
    }

    /// The status of the session at `now`.
    pub fn status(&self, now: Micros) -> Status {
        match self.lost_at(now) {
            Some(reason) => Status::Lost(reason),
            None if now < self.suspect_from() => Status::Active,
            None => Status::Suspect {
                left: self.remaining(now),
            },
        }
    }

    /// Why the session is lost at `now`; `None` if it is not.
    pub fn lost_at(&self, now: Micros) -> Option<LossReason> {
        let expired = now >= self.deadline();
        self.lost
            .clone()
            .or_else(|| expired.then_some(LossReason::SessionExpired))
    }

    /// When the latest acknowledged renewal was sent, or the request that opened the session.
    pub fn confirmed(&self) -> Micros {
        self.confirmed
    }

    /// When the client considers the session lost: 85% of the TTL after it sent the latest
    /// acknowledged renewal.
    pub fn deadline(&self) -> Micros {
        self.confirmed + self.ttl / 100 * DEADLINE_PERCENT
    }

    /// Time until the deadline; zero if the session is lost.
    pub fn remaining(&self, now: Micros) -> Duration {
        let left = match self.lost {
            Some(_) => 0,
            None => self.deadline().saturating_sub(now),
        };
        Duration::from_micros(left)
    }

    /// The longest wait for a response before another renewal is sent.
    pub fn attempt_timeout(&self) -> Micros {
        (self.ttl / 6).min(ATTEMPT_TIMEOUT_MAX)
    }

    /// How long to accept the response to a renewal. This is longer than the wait before the next
    /// one, since a late acknowledgement still extends the session, for example under load.
    pub fn answer_timeout(&self) -> Micros {
        2 * self.attempt_timeout()
    }

    fn suspect_from(&self) -> Micros {
        self.confirmed + self.ttl / 3 * 2
    }

    pub(crate) fn retry_pause(&self) -> Micros {
        (self.ttl / 60).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)
    }

    /// The wait for a response before also trying another server. It is short when responses are
    /// fast, and doubles while none arrive.
    fn late_after(&self) -> Micros {
        let earliest = (self.ttl / 24).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        let late = earliest.max(2 * self.round_trip);
        let late = late << self.unacknowledged.min(LATE_DOUBLINGS_MAX);
        late.min(self.attempt_timeout())
    }

    fn start_attempt(&mut self, now: Micros) -> Attempt {
        self.next_renewal = now + self.late_after();
        self.last_attempt += 1;
        self.unacknowledged = self.unacknowledged.saturating_add(1);
        Attempt {
            number: self.last_attempt,
            sent: now,
        }
    }

    /// Ends the session if its deadline has passed, so that a late response cannot revive it.
    fn advance(&mut self, now: Micros) {
        if self.lost.is_none() {
            self.lost = self.lost_at(now);
        }
    }
}

/// The time between successful renewals: a third of the TTL. For a short TTL it shrinks to as
/// little as a sixth, so that a leader election does not stop a command.
fn interval(ttl: Micros) -> Micros {
    let until_stopped = ttl / 100 * STOP_PERCENT;
    until_stopped
        .saturating_sub(FAILOVER)
        .clamp(ttl / 6, ttl / 3)
}

impl LossReason {
    /// A stable, machine-readable name.
    pub fn code(&self) -> &'static str {
        match self {
            LossReason::SessionExpired => "session_expired",
            LossReason::SessionClosed => "session_closed",
            LossReason::Revoked => "revoked",
            LossReason::Forced { .. } => "forced",
            LossReason::KeyDeleted => "key_deleted",
            LossReason::Superseded => "superseded",
            LossReason::LeaseGone => "lease_gone",
        }
    }
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LossReason::Forced { reason } => write!(f, "forced: {reason}"),
            _ => f.write_str(self.code()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TTL: Micros = 12_000_000;

    #[test]
    fn a_session_is_renewed_a_third_of_its_ttl_after_the_last_renewal_was_sent() {
        let mut state = SessionState::opened(100, TTL);
        assert_eq!(
            state.poll(100),
            Poll {
                renew: None,
                wake_at: Some(100 + TTL / 3)
            }
        );
        let attempt = state.poll(100 + TTL / 3).renew.expect("due");
        state.renewed(100 + TTL / 3 + 700, attempt);
        assert_eq!(
            state.poll(100 + TTL / 3 + 700).wake_at,
            Some(100 + 2 * (TTL / 3))
        );
    }

    #[test]
    fn a_session_without_successful_renewals_becomes_suspect_and_then_lost() {
        let mut state = SessionState::opened(0, TTL);
        let first = state.poll(TTL / 3).renew.expect("due");
        state.renewal_failed(TTL / 3 + 10, first);
        let wake = state.poll(TTL / 3 + 10).wake_at.expect("alive");
        assert_eq!(wake, TTL / 3 + 10 + 200_000);
        assert!(state.poll(wake).renew.is_some());
        assert_eq!(state.status(wake), Status::Active);
        let late = TTL / 3 * 2;
        assert!(matches!(state.status(late), Status::Suspect { .. }));
        assert_eq!(
            state.status(state.deadline()),
            Status::Lost(LossReason::SessionExpired)
        );
    }

    #[test]
    fn a_renewal_extends_the_session_from_the_time_it_was_sent() {
        let mut state = SessionState::opened(0, TTL);
        let first = state.poll(TTL / 3).renew.expect("due");
        let second = state
            .poll(TTL / 3 + 1_000_000)
            .renew
            .expect("the first timed out");
        state.renewed(TTL / 3 + 1_500_000, first);
        assert_eq!(state.deadline(), TTL / 3 + TTL / 100 * 85);
        state.renewed(TTL / 3 + 1_600_000, second);
        assert_eq!(state.deadline(), TTL / 3 + 1_000_000 + TTL / 100 * 85);
    }

    /// The role of the server that hangs: one of three, and the one that the client has been using.
    #[derive(Clone, Copy, Debug)]
    enum Hangs {
        /// The other two elect a leader within a second, then fail the renewals they forwarded.
        Leader,
        Follower,
    }

    /// The longest time without an acknowledged renewal, measured at each acknowledgement.
    fn longest_gap(ttl: Micros, hangs: Hangs, since: Micros) -> Micros {
        const ROUND_TRIP: Micros = 5_000;
        let leads_from = match hangs {
            Hangs::Leader => since + 1_000_000,
            Hangs::Follower => since,
        };
        let mut state = SessionState::opened(0, ttl);
        let mut responses: Vec<(Micros, Attempt, bool)> = Vec::new();
        let (mut now, mut gap, mut is_first) = (0, 0, true);
        while now < since + 2 * ttl {
            let poll = state.poll(now);
            if let Some(attempt) = poll.renew {
                let is_silent = now >= since && std::mem::take(&mut is_first);
                if !is_silent {
                    let is_renewed = now < since || now >= leads_from;
                    let arrives_at = if is_renewed { now } else { leads_from } + ROUND_TRIP;
                    responses.push((arrives_at, attempt, is_renewed));
                }
            }
            let Some(wake_at) = poll.wake_at else {
                return Micros::MAX;
            };
            responses.sort_by_key(|(at, ..)| std::cmp::Reverse(*at));
            let Some((at, attempt, is_renewed)) = responses.pop_if(|(at, ..)| *at <= wake_at)
            else {
                now = wake_at;
                continue;
            };
            now = at;
            gap = gap.max(now - state.confirmed());
            if is_renewed {
                state.renewed(now, attempt);
            } else {
                state.renewal_failed(now, attempt);
            }
        }
        gap
    }

    #[test]
    fn one_hung_server_of_three_does_not_stop_commands() {
        let shortest = u64::try_from(FAILOVER_TTL_MIN.as_micros()).unwrap();
        for ttl in [
            shortest, 4_000_000, 5_000_000, 8_000_000, 10_000_000, 60_000_000,
        ] {
            for hangs in [Hangs::Leader, Hangs::Follower] {
                for since in (0..ttl).step_by(50_000) {
                    let gap = longest_gap(ttl, hangs, since);
                    let stopped = ttl / 100 * STOP_PERCENT;
                    assert!(gap < stopped, "{ttl} {hangs:?} {since}: {gap}");
                }
            }
        }
    }

    #[test]
    fn renewals_are_bounded_with_and_without_responses() {
        for ttl in [500_000, 3_000_000, 10_000_000, 86_400_000_000] {
            let mut state = SessionState::opened(0, ttl);
            let (mut now, mut sent) = (0, 0);
            while now < 10 * ttl {
                let poll = state.poll(now);
                if let Some(attempt) = poll.renew {
                    sent += 1;
                    // A round trip to another continent.
                    state.renewed(now + (ttl / 20).min(150_000), attempt);
                }
                now = state.poll(now).wake_at.expect("it is renewed");
            }
            // The first renewal may be sent twice, since the latency is not known yet.
            let most = if ttl < 6_000_000 { 60 } else { 30 };
            assert!(sent <= most + 1, "{ttl}: {sent}");
            let mut renewals = 0;
            while let Some(wake_at) = state.poll(now).wake_at {
                now = wake_at;
                renewals += u32::from(state.poll(now).renew.is_some());
            }
            let most = u32::try_from(ttl / ATTEMPT_TIMEOUT_MAX).unwrap().max(10);
            assert!(renewals <= most, "{ttl}: {renewals}");
        }
    }

    #[test]
    fn the_first_reason_for_losing_a_session_is_kept() {
        let mut state = SessionState::opened(0, TTL);
        state.ended(5, LossReason::Revoked);
        state.ended(6, LossReason::SessionClosed);
        assert_eq!(state.status(u64::MAX), Status::Lost(LossReason::Revoked));
        assert_eq!(
            state.poll(7),
            Poll {
                renew: None,
                wake_at: None
            }
        );
    }

    #[test]
    fn a_renewal_acknowledged_after_the_deadline_does_not_revive_the_session() {
        let mut state = SessionState::opened(0, TTL);
        let attempt = state.poll(TTL / 3).renew.expect("due");
        state.renewed(state.deadline(), attempt);
        assert_eq!(state.status(0), Status::Lost(LossReason::SessionExpired));
    }

    /// What happens to one renewal.
    #[derive(Clone, Copy, Debug)]
    enum Fate {
        Acknowledged { there: Micros, back: Micros },
        ResponseLost,
        Failed { after: Micros },
    }

    fn fate() -> impl Strategy<Value = Fate> {
        let delay = || prop_oneof![0..20_000_u64, 0..3_000_000_u64];
        prop_oneof![
            3 => (delay(), delay()).prop_map(|(there, back)| Fate::Acknowledged { there, back }),
            1 => Just(Fate::ResponseLost),
            1 => delay().prop_map(|after| Fate::Failed { after }),
        ]
    }

    /// A message that reaches the client, at a time on the client's clock.
    #[derive(Clone, Copy, Debug)]
    enum Response {
        Renewed(Attempt, Micros),
        Failed(Attempt),
    }

    proptest! {
        /// Simulates a client and a server in client time. The server's clock runs up to 5% faster
        /// or slower, and it expires the session one TTL after the last renewal arrived.
        #[test]
        fn the_client_gives_up_a_session_before_the_server_can_expire_it(
            ttl in 500_000..60_000_000_u64,
            server_percent in 95..=105_u64,
            opening in 0..200_000_u64,
            fates in prop::collection::vec(fate(), 1..60),
            lateness in prop::collection::vec(0..300_000_u64, 8),
        ) {
            let mut state = SessionState::opened(0, ttl);
            let server_ttl = ttl * 100 / server_percent;
            let mut expiry = opening + server_ttl;
            let mut responses: Vec<(Micros, Response)> = Vec::new();
            let mut now = opening;
            let mut sent: Option<Micros> = None;
            let mut fates = fates.into_iter();
            let mut lateness = lateness.into_iter().cycle();
            let mut lost = false;
            loop {
                // The client must give up before the server can end the session.
                prop_assert!(state.deadline() <= expiry, "{} > {expiry}", state.deadline());
                let poll = state.poll(now);
                if matches!(state.status(now), Status::Lost(_)) {
                    lost = true;
                } else {
                    prop_assert!(!lost, "lost is final");
                }
                if let Some(attempt) = poll.renew {
                    prop_assert!(!lost);
                    if let Some(before) = sent {
                        prop_assert!(now >= before + RETRY_PAUSE_MIN, "{before}, {now}");
                    }
                    sent = Some(now);
                    match fates.next() {
                        Some(Fate::Acknowledged { there, back }) => {
                            let renewed = Response::Renewed(attempt, now + there + server_ttl);
                            responses.push((now + there + back, renewed));
                        }
                        Some(Fate::Failed { after }) => {
                            responses.push((now + after, Response::Failed(attempt)));
                        }
                        Some(Fate::ResponseLost) | None => {}
                    }
                }
                responses.sort_by_key(|(at, _)| *at);
                let next_response = responses.first().map(|(at, _)| *at);
                match (poll.wake_at, next_response) {
                    (_, Some(at)) if poll.wake_at.is_none_or(|wake| at <= wake) => {
                        now = now.max(at);
                        match responses.remove(0).1 {
                            Response::Renewed(attempt, until) => {
                                // The server saw the renewal, even if the client ignores this.
                                expiry = expiry.max(until);
                                state.renewed(now, attempt);
                            }
                            Response::Failed(attempt) => state.renewal_failed(now, attempt),
                        }
                    }
                    (Some(wake), _) => {
                        prop_assert!(wake > now, "polls itself without end");
                        now = wake + lateness.next().expect("endless");
                    }
                    (None, _) => break,
                }
            }
            prop_assert!(lost);
        }
    }
}
