//! Holding a lock, checking the grant, and releasing it once per acquire.

use conclave_client::requests::{Next, Outcome};
use conclave_core::replica::{Answer, AnswerBody, Query};
use conclave_primitives::{
    contention::{Query as LockQuery, QueryResult as LockResult, Rejection},
    coordinator,
};
use conclave_proto::internal::{LockRelease, command, primitive_command};

use super::{LockClient, Step, internal, without_response};
use crate::sim::{
    checks::{is_election, lock_name},
    context::{CallBody, CallInfo, Reply, SimContext},
    link::{CallOutcome, FinalRejection, outcome},
    tally::Operation,
};

/// The maximum number of acquires that share a grant.
const SHARED_MAX: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Holding {
    pub(super) lock: usize,
    pub(super) token: u64,
    /// `None` if the client has crashed since and does not know.
    pub(super) is_reentrant: Option<bool>,
    /// The request IDs of the acquires that share the grant, in order.
    pub(super) entries: Vec<u64>,
    /// The acquire that was released last.
    pub(super) undone: Option<u64>,
    pub(super) until_us: u64,
}

/// A release of one of the acquires that share a grant.
#[derive(Debug)]
pub(super) struct Releasing {
    /// The state after the release; it has no entries if the grant was lost.
    holding: Holding,
    /// The request ID of the acquire to release; 0 for the newest.
    entry: u64,
    request: u64,
    /// How many acquires share the grant afterwards.
    left: usize,
}

/// The purpose of an extra call.
#[derive(Clone, Copy, Debug)]
pub(super) enum ExtraCall {
    Check {
        token: u64,
    },
    Proclaim {
        token: u64,
    },
    StaleRelease,
    /// A second release of the same acquire, while others share the grant.
    UndoneRelease,
    /// A renewal with the previous attachment number.
    OldRenewal {
        session: i64,
    },
}

impl LockClient {
    /// Holds a lock for a while.
    pub(super) fn hold(&mut self, mut holding: Holding, context: &mut SimContext) {
        let hold_us = if context.rng.chance(50_000) {
            context.rng.between(50_000, 600_000)
        } else {
            context.rng.skewed(6_000)
        };
        holding.until_us = context.now_us + hold_us;
        self.retry_us = context.now_us;
        self.maybe_send_extra_call(&holding, context);
        self.step = Step::Hold(holding);
    }

    /// The token of the grant that the client believes it holds.
    fn held(&self) -> Option<u64> {
        let holding = match &self.step {
            Step::Hold(holding) => Some(holding),
            Step::Acquire(acquiring) => acquiring.holding.as_ref(),
            Step::Release(releasing) => {
                Some(&releasing.holding).filter(|holding| !holding.entries.is_empty())
            }
            _ => None,
        };
        holding.map(|holding| holding.token)
    }

    /// Drops a grant. Returns whether the client believed that it held it.
    pub(super) fn lose_grant(&mut self, token: u64, context: &mut SimContext) -> bool {
        if self.held() != Some(token) {
            return false;
        }
        let lock = match &mut self.step {
            Step::Hold(holding) => {
                let lock = holding.lock;
                self.idle_briefly(context);
                lock
            }
            Step::Acquire(acquiring) => {
                acquiring.holding = None;
                acquiring.lock
            }
            Step::Release(releasing) => {
                releasing.holding.entries.clear();
                releasing.holding.lock
            }
            _ => return false,
        };
        self.lost = Some(token);
        context.checks.one_holder.gives_up(lock, token);
        true
    }

    /// A server denies a grant that the client should hold.
    pub(super) fn denied(&self, token: u64, how: &str, context: &mut SimContext) {
        if self.trusts_session(context) {
            let verdict = context.checks.acknowledged.denied(token, how);
            context.checks.note(verdict);
        }
    }

    pub(super) fn trusts_session(&self, context: &SimContext) -> bool {
        let now = self.clock.local(context.now_us);
        self.session
            .as_ref()
            .is_some_and(|session| session.state.lost_at(now).is_none())
    }

    /// Sometimes makes an extra call while holding: a proclamation, a token check, or a stale
    /// release that must be rejected.
    fn maybe_send_extra_call(&mut self, holding: &Holding, context: &mut SimContext) {
        if self.extra_call.is_some() {
            return;
        }
        let (lock, token) = (holding.lock, holding.token);
        if is_election(lock) && context.rng.chance(400_000) {
            self.proclaim(lock, token, context);
        } else if context.rng.chance(50_000) {
            let query = coordinator::Query::Contention(LockQuery::Check {
                name: lock_name(lock),
                token,
            });
            let body = CallBody::Read(Query::Machine(query));
            let call = self.link.send(body, CallInfo::Other, context);
            self.extra_call = Some((call, ExtraCall::Check { token }));
        } else if let Some(undone) = holding.undone
            && context.rng.chance(200_000)
        {
            let session = self.session.as_ref().map_or(0, |session| session.id);
            let about = CallInfo::UndoneRelease { token, session };
            let body = CallBody::Command(self.release_of(lock, token, undone, 0));
            let call = self.link.send(body, about, context);
            self.extra_call = Some((call, ExtraCall::UndoneRelease));
        } else if let Some((before, stale)) = self.released
            && before == lock
            && context.rng.chance(50_000)
        {
            let about = CallInfo::Release {
                lock,
                token: stale,
                session: 0,
                request: 0,
                left: 0,
            };
            let body = CallBody::Command(self.release_of(lock, stale, 0, 0));
            let call = self.link.send(body, about, context);
            self.extra_call = Some((call, ExtraCall::StaleRelease));
        }
    }

    pub(super) fn extra_call_ended(
        &mut self,
        extra_call: ExtraCall,
        reply: Reply,
        context: &mut SimContext,
    ) {
        match (extra_call, outcome(reply).0) {
            (
                ExtraCall::Check { token },
                Outcome::Answered(Answer {
                    body:
                        AnswerBody::Query(coordinator::QueryResult::Contention(LockResult::Checked(
                            held,
                        ))),
                    ..
                }),
            ) => {
                context.did(Operation::Checked);
                if !held && self.held() == Some(token) {
                    self.denied(token, "its check failed", context);
                }
            }
            (ExtraCall::OldRenewal { session }, Outcome::Answered(_)) => {
                let verdict = context.checks.once.served(session, "accepted a renewal");
                context.checks.note(verdict);
            }
            (ExtraCall::OldRenewal { .. }, Outcome::Refused(FinalRejection::NotRun(_))) => {
                context.did(Operation::OldAttachmentRejected);
            }
            (ExtraCall::Proclaim { .. }, Outcome::Answered(_)) => {
                context.did(Operation::Proclaimed)
            }
            (
                extra_call,
                Outcome::Refused(FinalRejection::Rejected(coordinator::Rejection::Contention(
                    Rejection::NotHolder { .. },
                ))),
            ) => match extra_call {
                ExtraCall::Proclaim { token } if self.held() == Some(token) => {
                    self.denied(token, "its proclamation was rejected", context);
                }
                ExtraCall::Proclaim { .. } => context.did(Operation::StaleProclaimRejected),
                ExtraCall::StaleRelease => context.did(Operation::StaleReleaseRejected),
                ExtraCall::UndoneRelease => context.did(Operation::UndoneReleaseRejected),
                ExtraCall::Check { .. } | ExtraCall::OldRenewal { .. } => {}
            },
            _ => {}
        }
    }

    /// Ends this hold: releases one acquire, or acquires the lock again.
    pub(super) fn give_up(&mut self, context: &mut SimContext) {
        let (Step::Hold(holding), Some(session)) = (&self.step, &mut self.session) else {
            return;
        };
        if context.faults_active() && context.rng.chance(10_000) {
            return self.die(context);
        }
        let mut holding = holding.clone();
        self.link.begins(context);
        let again = match holding.is_reentrant {
            Some(false) => 50_000,
            _ => 300_000,
        };
        if !context.draining && holding.entries.len() < SHARED_MAX && context.rng.chance(again) {
            return self.begin_acquire(Some(holding), context);
        }
        // Release a specific acquire by its ID, or the newest.
        let place = context.rng.index(holding.entries.len());
        let entry = if context.rng.chance(500_000) {
            holding.entries.remove(place)
        } else {
            holding.undone = holding.entries.pop();
            0
        };
        if entry != 0 {
            holding.undone = Some(entry);
        }
        let left = holding.entries.len();
        if left == 0 {
            let (lock, token) = (holding.lock, holding.token);
            context.checks.one_holder.gives_up(lock, token);
            context.checks.lock_delay.gives_up(lock, token);
        }
        let request = session.requests.begin();
        self.step = Step::Release(Releasing {
            holding,
            entry,
            request,
            left,
        });
        self.release(context);
    }

    /// The call that releases an acquire. `entry` and `request` may be 0 for none.
    fn release_of(&self, lock: usize, token: u64, entry: u64, request: u64) -> command::Body {
        if let Some(resignation) = self.resignation_of(lock, token, request) {
            return resignation;
        }
        let session = self.session.as_ref();
        let command = LockRelease {
            name: lock_name(lock),
            session_id: session.map_or(0, |session| session.id),
            owner: self.owner.clone(),
            token,
            hold: entry,
            request: session.map(|session| internal(session.requests.number(request))),
        };
        coordinator::command(primitive_command::Contention::LockRelease(command))
    }

    pub(super) fn release(&mut self, context: &mut SimContext) {
        let (Step::Release(releasing), Some(session)) = (&self.step, &self.session) else {
            return;
        };
        let Holding { lock, token, .. } = releasing.holding;
        let (request, left) = (releasing.request, releasing.left);
        let about = CallInfo::Release {
            lock,
            token,
            session: session.id,
            request,
            left,
        };
        let body = self.release_of(lock, token, releasing.entry, request);
        let timeout_us = context.rng.between(200_000, 1_000_000);
        self.pending =
            Some(
                self.link
                    .call(CallBody::Command(body.clone()), about, timeout_us, context),
            );
        self.copy_sometimes(&body, about, context);
    }

    pub(super) fn release_ended(&mut self, outcome: CallOutcome, context: &mut SimContext) {
        let Step::Release(releasing) = &self.step else {
            return;
        };
        let Holding { lock, token, .. } = releasing.holding;
        let (request, left) = (releasing.request, releasing.left);
        match without_response(outcome).next() {
            Next::Repeat => return,
            Next::Done(Ok(())) if left == 0 => {
                context.did(Operation::Released);
                self.released = Some((lock, token));
            }
            Next::Done(Ok(())) => context.did(Operation::ReleasedOneOfSeveral),
            Next::Done(Err(rejection)) => {
                if let FinalRejection::Rejected(coordinator::Rejection::Contention(
                    Rejection::NotHolder { .. },
                )) = rejection
                {
                    self.denied(token, "its release was rejected", context);
                }
                self.lose_grant(token, context);
            }
        }
        if let Some(session) = &mut self.session {
            session.requests.end(request);
        }
        self.link.served(context);
        match &self.step {
            Step::Release(releasing) if !releasing.holding.entries.is_empty() => {
                let holding = releasing.holding.clone();
                self.hold(holding, context);
            }
            _ => self.idle_briefly(context),
        }
    }
}
