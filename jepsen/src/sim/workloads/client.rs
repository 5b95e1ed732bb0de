//! The lock and election workload. A client opens a session, then acquires, holds and releases,
//! using the client library's session and request logic. It may cancel, retry, send stale requests,
//! close its session, or crash and reattach with the session secret.

mod acquire;
mod comeback;
mod election;
mod hold;

use bytes::Bytes;
use conclave_client::{
    requests::{Outcome, Requests},
    session_state::{Attempt, LossReason, SessionState},
};
use conclave_core::{
    ids::{Attachment, SessionId},
    replica::{AnswerBody, SessionEventBody},
    session::EndReason,
};
use conclave_primitives::{
    contention::{Event as LockEvent, LossReason as GrantLoss, Rejection},
    coordinator,
};
use conclave_proto::internal::{CloseSession, OpenSession, Request, command};
use conclave_proto::v1::RequestNumber;

use crate::{
    checkers::early_expiry::Moment,
    sim::{
        alarm::{Alarm, Owner},
        clock::{self, Clock},
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{CallOutcome, FinalRejection, Link, Pending, has_no_space, outcome},
        tally::{Fault, Operation},
    },
};
use acquire::Acquiring;
use comeback::{Attaching, SavedSession, lock_of};
use hold::{ExtraCall, Holding, Releasing};

#[derive(Debug)]
pub(crate) struct LockClient {
    link: Link,
    alarm: Alarm,
    clock: Clock,
    owner: String,
    ttl_ms: u64,
    session: Option<Session>,
    step: Step,
    /// The current step's call.
    pending: Option<Pending>,
    /// The step makes no call before this time.
    retry_us: u64,
    /// Renewals in flight.
    renewals: Vec<(u64, Attempt)>,
    /// An extra call that the step does not wait for.
    extra_call: Option<(u64, ExtraCall)>,
    /// The lock and token of the last release.
    released: Option<(usize, u64)>,
    /// The token of the last lost grant. Late responses that share this grant are ignored.
    lost: Option<u64>,
    opening: Option<Opening>,
}

/// The session that is being opened.
#[derive(Clone, Debug)]
struct Opening {
    secret: Bytes,
    first_sent: Moment,
    /// When it was first sent, by the client's clock.
    sent: u64,
}

#[derive(Debug)]
struct Session {
    id: i64,
    secret: Bytes,
    state: SessionState,
    requests: Requests,
    /// When its state must be polled again, by the client's clock.
    wake_at: Option<u64>,
}

#[derive(Debug)]
enum Step {
    Open,
    Idle {
        until_us: u64,
    },
    Acquire(Acquiring),
    Hold(Holding),
    Release(Releasing),
    Close,
    /// The process crashed. Later it reattaches to its session, or opens another.
    Gone {
        until_us: u64,
        before: Option<SavedSession>,
    },
    /// Reattaching to its session.
    Attach(Attaching),
    /// Nothing more to do.
    Rest,
}

impl LockClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        let rate = clock::draw_rate(&mut context.rng);
        let owners = ["", "", "worker", "a b/é:%"];
        let mut client = Self {
            link: Link::new(actor, context),
            alarm: Alarm::new(Owner::Actor(actor)),
            clock: Clock::new(0, context.rng.below(1 << 40), rate),
            owner: owners[context.rng.index(owners.len())].to_owned(),
            ttl_ms: [500, 700, 1_000, 2_000, 4_000][context.rng.index(5)],
            session: None,
            step: Step::Open,
            pending: None,
            retry_us: 0,
            renewals: Vec::new(),
            extra_call: None,
            released: None,
            lost: None,
            opening: None,
        };
        client.alarm.set(context.rng.below(200_000), context);
        client
    }

    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.step, Step::Gone { .. })
    }

    fn actor(&self) -> usize {
        self.link.actor
    }

    /// Called for each alarm event, including obsolete ones.
    pub(crate) fn wake(&mut self, context: &mut SimContext) {
        if !self.alarm.fires(context) {
            return;
        }
        if let Some(pending) = self.pending
            && pending.until_us <= context.now_us
        {
            self.link.abandon(pending, context);
            self.step_ended(Reply::Broken, context);
        }
        self.make_progress(context);
    }

    /// Handles a response or event from a server.
    pub(crate) fn handle_reply(&mut self, id: u64, reply: Reply, context: &mut SimContext) {
        if self.is_gone() {
            return;
        }
        if let Reply::Event { session, body } = reply {
            self.reported(session, body, context);
        } else if self.pending.is_some_and(|pending| pending.id == id) {
            self.step_ended(reply, context);
        } else if let Some(place) = self.renewals.iter().position(|(call, _)| *call == id) {
            let (_, attempt) = self.renewals.swap_remove(place);
            self.renewal_ended(attempt, reply, context);
        } else if let Some((call, extra_call)) = self.extra_call
            && call == id
        {
            self.extra_call = None;
            self.extra_call_ended(extra_call, reply, context);
        }
        self.make_progress(context);
    }

    fn make_progress(&mut self, context: &mut SimContext) {
        self.renew(context);
        self.act(context);
        let step_us = match (&self.step, self.pending) {
            (Step::Rest, _) => u64::MAX,
            (
                Step::Gone { until_us, .. }
                | Step::Idle { until_us }
                | Step::Hold(Holding { until_us, .. }),
                _,
            ) => *until_us,
            (Step::Acquire(acquiring), Some(pending)) if !acquiring.is_withdrawn() => {
                pending.until_us.min(acquiring.withdraw_us)
            }
            (_, Some(pending)) => pending.until_us,
            (_, None) => self.retry_us,
        };
        let wake_at = self.session.as_ref().and_then(|session| session.wake_at);
        let renew_us = wake_at.map_or(u64::MAX, |local_us| self.clock.true_at(local_us));
        self.alarm.set(step_us.min(renew_us), context);
    }

    // --- the session ------------------------------------------------------

    /// Renews the session if due, or detects its loss.
    fn renew(&mut self, context: &mut SimContext) {
        let now = self.clock.local(context.now_us);
        let Some(session) = &mut self.session else {
            return;
        };
        let poll = session.state.poll(now);
        session.wake_at = poll.wake_at;
        let id = session.id;
        if let Some(attempt) = poll.renew {
            if !self.renewals.is_empty() && context.rng.chance(500_000) {
                // An earlier renewal is still pending, so try another server.
                self.link.switch_server(None, context);
                context.attach(id, self.link.actor, self.link.node);
            }
            let body = CallBody::Renew(Attachment {
                session: SessionId(id),
                number: session.requests.attachment(),
            });
            let call = self
                .link
                .send(body, CallInfo::Renew { session: id }, context);
            self.renewals.push((call, attempt));
            if self.renewals.len() > 8 {
                self.renewals.remove(0);
            }
        }
        if poll.wake_at.is_none() {
            self.lose_session(context);
        }
    }

    fn renewal_ended(&mut self, attempt: Attempt, reply: Reply, context: &mut SimContext) {
        let now = self.clock.local(context.now_us);
        let Some(session) = &mut self.session else {
            return;
        };
        match outcome(reply) {
            (Outcome::Answered(_), _) => {
                session.state.renewed(now, attempt);
                if session.state.lost_at(now).is_none() {
                    let until_us = self.clock.true_at(session.state.deadline());
                    context.checks.one_holder.renewed(self.link.actor, until_us);
                    let sent_us = self.clock.true_at(session.state.confirmed());
                    context.checks.lock_delay.renewed(self.link.actor, sent_us);
                    context.did(Operation::Renewed);
                }
            }
            (
                Outcome::Refused(FinalRejection::Rejected(coordinator::Rejection::Contention(
                    Rejection::SessionEnded(reason),
                ))),
                _,
            ) => {
                session.state.ended(now, loss(reason));
            }
            (_, hint) => {
                session.state.renewal_failed(now, attempt);
                self.link.switch_server(hint, context);
            }
        }
    }

    /// Handles a session event.
    fn reported(
        &mut self,
        of: i64,
        body: SessionEventBody<coordinator::Event>,
        context: &mut SimContext,
    ) {
        let now = self.clock.local(context.now_us);
        match body {
            // This event is for older attachments, and the client has the newest.
            SessionEventBody::SessionAttached { .. } => {}
            SessionEventBody::SessionEnded(reason) => {
                if let Some(session) = self.session.as_mut().filter(|session| session.id == of) {
                    session.state.ended(now, loss(reason));
                }
            }
            SessionEventBody::Machine(coordinator::Event::Contention(LockEvent::GrantLost {
                grant,
                reason,
            })) => {
                let (lock, token) = (lock_of(&grant.lock, context), grant.token);
                if self.lose_grant(token, context) && !matches!(reason, GrantLoss::SessionEnded(_))
                {
                    context.checks.lock_delay.gives_up(lock, token);
                }
            }
            SessionEventBody::Machine(_) => {}
        }
    }

    /// Drops the session, with its grants and requests.
    fn lose_session(&mut self, context: &mut SimContext) {
        self.session = None;
        self.renewals.clear();
        self.extra_call = None;
        self.released = None;
        self.lost = None;
        context.checks.one_holder.gone(self.actor());
        if context.checks.lock_delay.lost(self.actor()) {
            context.did(Operation::LostWithDelay);
        }
        self.link.served(context);
        if let Some(pending) = self.pending.take() {
            self.link.abandon(pending, context);
        }
        self.step = if context.draining {
            Step::Rest
        } else {
            Step::Open
        };
        self.retry_us = context.now_us;
    }

    /// Crashes the client without closing its session.
    fn die(&mut self, context: &mut SimContext) {
        context.tally.fault(Fault::ClientDeath);
        context.trace(format_args!("client {} crashes", self.actor()));
        let before = self.session.as_ref().map(|session| SavedSession {
            id: session.id,
            secret: session.secret.clone(),
        });
        let comes_back = context.rng.chance(600_000);
        self.lose_session(context);
        self.link.gone(context);
        let until_us = context.now_us
            + if comes_back {
                context.rng.between(1_000, 600_000)
            } else {
                context.rng.between(100_000, 3_000_000)
            };
        let before = before.filter(|_| comes_back);
        self.step = Step::Gone { until_us, before };
    }

    // --- the steps --------------------------------------------------------

    /// Performs the next action, if one is due.
    fn act(&mut self, context: &mut SimContext) {
        match &mut self.step {
            Step::Gone { until_us, before } if *until_us <= context.now_us => {
                let before = before.take();
                self.step = match before {
                    _ if context.draining => Step::Rest,
                    Some(before) => Step::Attach(Attaching::begin(before)),
                    None => Step::Open,
                };
            }
            Step::Acquire(acquiring)
                if !acquiring.is_withdrawn() && acquiring.withdraw_us <= context.now_us =>
            {
                if context.faults_active() && context.rng.chance(200_000) {
                    return self.die(context);
                }
                acquiring.withdraw();
                if let Some(pending) = self.pending.take() {
                    self.link.abandon(pending, context);
                }
                self.retry_us = context.now_us;
            }
            _ => {}
        }
        if self.pending.is_some() || self.retry_us > context.now_us {
            return;
        }
        match &self.step {
            Step::Open => self.open(context),
            Step::Idle { until_us } if *until_us <= context.now_us => self.choose(context),
            Step::Acquire(_) => self.acquire(context),
            Step::Hold(holding) if holding.until_us <= context.now_us => self.give_up(context),
            Step::Release(_) => self.release(context),
            Step::Attach(_) => self.attach(context),
            Step::Close => self.close(context),
            Step::Idle { .. } | Step::Hold(_) | Step::Gone { .. } | Step::Rest => {}
        }
    }

    /// Handles the result of the current step's call.
    fn step_ended(&mut self, reply: Reply, context: &mut SimContext) {
        let Some(pending) = self.pending.take() else {
            return;
        };
        let has_space = !has_no_space(&reply);
        let (outcome, hint) = outcome(reply);
        if let Outcome::Refused(FinalRejection::Rejected(coordinator::Rejection::Contention(
            Rejection::SessionEnded(reason),
        ))) = &outcome
            && let Some(session) = &mut self.session
        {
            session
                .state
                .ended(self.clock.local(context.now_us), loss(*reason));
        }
        if matches!(outcome, Outcome::NotApplied | Outcome::Unknown) {
            context.did(Operation::Unknown);
            self.retry_us = context.now_us + context.rng.between(5_000, 60_000);
            self.link.switch_server(hint, context);
            if let Some(session) = &self.session {
                context.attach(session.id, self.link.actor, self.link.node);
            }
        }
        if let (Outcome::Refused(FinalRejection::NotRun(why)), Some(session)) =
            (&outcome, &self.session)
        {
            let verdict = context
                .checks
                .once
                .rejected(session.id, &format!("{why:?}"));
            context.checks.note(verdict);
        }
        match &self.step {
            Step::Open => self.opened(&outcome, context),
            Step::Attach(_) => self.attach_ended(pending, outcome, context),
            Step::Acquire(acquiring) if acquiring.is_withdrawn() => {
                self.cancel_ended(outcome, context);
            }
            // The server stores this rejection as the request's response, so a retry is useless.
            Step::Acquire(_) if !has_space => self.request_over(context),
            Step::Acquire(_) => self.acquire_ended(outcome, context),
            Step::Release(_) => self.release_ended(outcome, context),
            Step::Close => self.closed(&outcome, context),
            Step::Idle { .. } | Step::Hold(_) | Step::Gone { .. } | Step::Rest => {}
        }
    }

    fn idle_briefly(&mut self, context: &mut SimContext) {
        // A long idle period lets late messages from earlier steps arrive.
        let idle_us = if context.rng.chance(20_000) {
            context.rng.between(100_000, 2_000_000)
        } else {
            context.rng.skewed(10_000)
        };
        self.step = Step::Idle {
            until_us: context.now_us + idle_us,
        };
        self.retry_us = context.now_us;
    }

    fn open(&mut self, context: &mut SimContext) {
        self.link.begins(context);
        // Do not retry an old open request: the session might end before the response arrives.
        let now = self.clock.local(context.now_us);
        let is_old = |opening: &Opening| now > opening.sent + self.ttl_ms * 500;
        let opening = self.opening.take().filter(|opening| !is_old(opening));
        let opening = opening.unwrap_or_else(|| Opening {
            secret: secret(context),
            first_sent: context.moment(),
            sent: now,
        });
        let body = command::Body::OpenSession(OpenSession {
            ttl_ms: self.ttl_ms,
            name: format!("client-{}", self.actor()),
            metadata: [("seed".to_owned(), "simulated".to_owned())].into(),
            secret: opening.secret.clone(),
        });
        let about = CallInfo::Open {
            first_sent: opening.first_sent,
        };
        self.opening = Some(opening);
        let timeout_us = context.rng.between(200_000, 1_000_000);
        self.copy_sometimes(&body, about, context);
        let call = CallBody::Command(body);
        self.pending = Some(self.link.call(call, about, timeout_us, context));
    }

    /// Sometimes duplicates a call, which must still execute only once.
    fn copy_sometimes(&mut self, body: &command::Body, about: CallInfo, context: &mut SimContext) {
        if is_copied(context) {
            self.link.send_copy(body.clone(), about, context);
        }
    }

    fn opened(&mut self, outcome: &CallOutcome, context: &mut SimContext) {
        let response = match outcome {
            Outcome::Answered(response) => response,
            // The session ended before the client got the response.
            Outcome::Refused(_) => {
                self.opening = None;
                return;
            }
            Outcome::NotApplied | Outcome::Unknown => return,
        };
        let (AnswerBody::SessionOpened { session, ttl_ms }, Some(opening)) =
            (&response.body, self.opening.take())
        else {
            return;
        };
        self.session = Some(Session {
            id: session.0,
            secret: opening.secret,
            state: SessionState::opened(opening.sent, ttl_ms * 1_000),
            requests: Requests::default(),
            wake_at: None,
        });
        context.did(Operation::SessionOpened);
        context.attach(session.0, self.link.actor, self.link.node);
        self.link.served(context);
        self.idle_briefly(context);
    }

    fn choose(&mut self, context: &mut SimContext) {
        if context.draining {
            self.step = Step::Rest;
            return;
        }
        self.link.begins(context);
        if context.rng.chance(10_000) {
            self.step = Step::Close;
            return self.close(context);
        }
        self.begin_acquire(None, context);
    }

    fn close(&mut self, context: &mut SimContext) {
        let Some(live) = &self.session else {
            return;
        };
        let session = live.id;
        let body = command::Body::CloseSession(CloseSession {
            session_id: session,
            attachment: live.requests.attachment(),
        });
        let timeout_us = context.rng.between(200_000, 1_000_000);
        let call = CallBody::Command(body);
        self.pending = Some(
            self.link
                .call(call, CallInfo::Close { session }, timeout_us, context),
        );
    }

    fn closed(&mut self, outcome: &CallOutcome, context: &mut SimContext) {
        if let Outcome::Answered(_) = outcome {
            context.did(Operation::SessionClosed);
            self.lose_session(context);
        }
    }
}

/// Whether a call is sent twice.
fn is_copied(context: &mut SimContext) -> bool {
    context.faults_active() && context.rng.chance(50_000)
}

fn secret(context: &mut SimContext) -> Bytes {
    let halves = [context.rng.next(), context.rng.next()];
    halves.map(u64::to_le_bytes).concat().into()
}

/// Converts a request ID to its log format.
pub(super) fn internal(number: RequestNumber) -> Request {
    let RequestNumber {
        attachment,
        request: number,
        acknowledged,
        unfinished,
    } = number;
    Request {
        attachment,
        number,
        acknowledged,
        unfinished,
    }
}

fn without_response(outcome: CallOutcome) -> Outcome<(), FinalRejection> {
    match outcome {
        Outcome::Answered(_) => Outcome::Answered(()),
        Outcome::Refused(rejection) => Outcome::Refused(rejection),
        Outcome::NotApplied => Outcome::NotApplied,
        Outcome::Unknown => Outcome::Unknown,
    }
}

/// Converts a session's end reason to the client library's type.
fn loss(reason: EndReason) -> LossReason {
    match reason {
        // No record of it: it ended long ago.
        EndReason::Expired | EndReason::Unknown => LossReason::SessionExpired,
        EndReason::Closed => LossReason::SessionClosed,
        EndReason::Revoked => LossReason::Revoked,
    }
}
