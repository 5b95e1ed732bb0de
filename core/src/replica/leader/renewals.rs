//! Session renewals, which the leader serves from memory once a quorum has confirmed it.

use std::mem;

use conclave_proto::internal::{RenewalReply, renewal_reply::Outcome};

use super::{Leader, liveness::Liveness};
use crate::{
    ids::Term,
    machine::Machine,
    planted,
    replica::{
        AnswerBody,
        reads::Unconfirmed,
        requests::{AcceptedRenewal, LeaderRequest, ReplyTo, renewal_reply},
    },
    state::Life,
};

impl<M: Machine> Leader<'_, M> {
    /// Accepts a renewal from any member. It keeps its session alive while it awaits confirmation.
    pub(super) fn take_renewal(&mut self, request: LeaderRequest) {
        let renewal = AcceptedRenewal {
            request,
            arrived_us: self.base.clock.micros(),
        };
        let Some(liveness) = &mut self.own.liveness else {
            return self.own.early.push(renewal);
        };
        if !request.only_asks {
            liveness.renewal_arrived(request.of.session);
        }
        if planted!(RenewWithoutConfirmation) {
            return self.renew(renewal);
        }
        self.reads.add(self.base, Unconfirmed::Renewal(renewal));
    }

    /// Performs a renewal. A quorum has confirmed this leader since it arrived.
    pub(crate) fn renew(&mut self, renewal: AcceptedRenewal) {
        let liveness = self.own.liveness.as_mut().expect("liveness is initialized");
        let LeaderRequest {
            of,
            from,
            only_asks,
        } = renewal.request;
        let id = of.session;
        if liveness.is_expiring(id) {
            return self.own.parked.entry(id).or_default().push(renewal);
        }
        let reply = match self.base.state.sessions().get(id) {
            Some(session) if only_asks => {
                let left_us = liveness.left_us(id, self.base.clock.micros());
                let left_us = planted!(TimeLeftAsGranted, session.ttl_ms * 1_000, left_us);
                RenewalReply {
                    ttl_ms: session.ttl_ms,
                    left_ms: left_us / 1_000,
                    ..renewal_reply(Outcome::Lives)
                }
            }
            Some(session) if session.requests.fences(of.number) => {
                liveness.finish_renewal(id, None);
                renewal_reply(Outcome::Superseded)
            }
            Some(session) => {
                liveness.finish_renewal(id, Some(renewal.arrived_us));
                RenewalReply {
                    ttl_ms: session.ttl_ms,
                    has_news: self
                        .base
                        .recent_events
                        .has_recent_event(id, session, self.base.now),
                    ..renewal_reply(Outcome::Renewed)
                }
            }
            None => return self.renewal_ended(renewal.request),
        };
        from.reply_renewal(self.base, reply);
    }

    /// Lets a session expire although this renewal arrived, since it was not confirmed in time.
    pub(crate) fn abandon_renewal(&mut self, request: LeaderRequest) {
        if let Some(liveness) = self.own.liveness.as_mut().filter(|_| !request.only_asks) {
            liveness.finish_renewal(request.of.session, None);
        }
    }

    fn renewal_ended(&mut self, request: LeaderRequest) {
        match request.from {
            ReplyTo::Here(number) => {
                let reason = self.base.state.system().end_reason(request.of.session);
                self.base.respond(number, AnswerBody::SessionEnded(reason));
            }
            ReplyTo::There { .. } => {
                let reply = RenewalReply {
                    applied: self.base.state.applied(),
                    ..renewal_reply(Outcome::Ended)
                };
                request.from.reply_renewal(self.base, reply);
            }
        }
    }

    /// Updates the deadlines after an applied entry, whose term is `term`, has opened and ended sessions.
    pub(crate) fn track_sessions(&mut self, term: Term, lives: &[Life]) {
        let now_us = self.base.clock.micros();
        let Some(liveness) = &mut self.own.liveness else {
            if self.own.term == term && !self.base.state.system().is_restoring {
                self.begin_liveness();
            }
            return;
        };
        // Handle openings and ends in their order, since an ended session's id may be reused.
        let mut parked = Vec::new();
        for life in lives {
            match *life {
                Life::Opened { session, ttl_ms } => liveness.opened(session, ttl_ms, now_us),
                Life::Ended(session) => {
                    liveness.ended(session);
                    parked.extend(self.own.parked.remove(&session).unwrap_or_default());
                }
            }
        }
        for renewal in parked {
            self.renewal_ended(renewal.request);
        }
    }

    /// Starts tracking deadlines once the term's first entry is applied and all sessions are known.
    fn begin_liveness(&mut self) {
        let state = &self.base.state;
        self.base.clock.raise(state.system().log_time());
        let liveness = Liveness::new(state.sessions(), self.base.clock.micros());
        #[cfg(feature = "plants")]
        let liveness = match self.old.liveness.take() {
            Some(old) if planted!(NewLeaderKeepsOldDeadlines) => liveness.with_deadlines_of(&old),
            _ => liveness,
        };
        self.own.liveness = Some(liveness);
        let end = state.system().timestamps_end();
        self.own.timestamps.begin(end, self.base.now.boot_us);
        #[cfg(feature = "plants")]
        self.own.timestamps.inherit_oracle(self.old.oracle.take());
        for renewal in mem::take(&mut self.own.early) {
            self.take_renewal(renewal.request);
        }
    }
}
