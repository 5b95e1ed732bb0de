//! Lock acquisition, including reentrant acquires.

use conclave_client::requests::{Acquire, Granted, Message, Next, Outcome};
use conclave_core::replica::{Answer, AnswerBody};
use conclave_primitives::{
    contention::{Rejection, Reply as LockReply},
    coordinator,
};
use conclave_proto::internal::{LockAcquire, LockCancel, Request, primitive_command};

use super::{Holding, LockClient, Step, internal, is_copied, without_response};
use crate::{
    checkers::reentrancy,
    sim::{
        checks::{is_election, lock_name},
        context::{CallBody, CallInfo, SimContext},
        link::{CallOutcome, FinalRejection},
        tally::Operation,
    },
};

/// The probability that an acquire is reentrant, per million.
const REENTRANT: u64 = 500_000;

#[derive(Debug)]
pub(super) struct Acquiring {
    pub(super) lock: usize,
    pub(super) acquire: Acquire,
    pub(super) wait_ms: Option<u64>,
    pub(super) delay_ms: u64,
    /// `None` if the client has crashed since and does not know.
    pub(super) is_reentrant: Option<bool>,
    pub(super) attempts: u32,
    pub(super) withdraw_us: u64,
    /// The grant of this lock that the client already holds.
    pub(super) holding: Option<Holding>,
}

impl Acquiring {
    pub(super) fn is_withdrawn(&self) -> bool {
        self.acquire.message() == Message::Cancel
    }

    pub(super) fn withdraw(&mut self) {
        self.acquire.withdraw();
        self.attempts = 0;
    }
}

impl LockClient {
    /// Acquires a random lock, or reacquires the one in `holding`.
    pub(super) fn begin_acquire(&mut self, holding: Option<Holding>, context: &mut SimContext) {
        let Some(session) = &mut self.session else {
            return;
        };
        let wait_ms = match context.rng.below(100) {
            0..25 => Some(0),
            25..60 => Some(context.rng.between(20, 1_500)),
            _ => None,
        };
        let uses_delay = context.rng.chance(200_000);
        let withdraw_us = if context.rng.chance(80_000) {
            context.now_us + context.rng.between(1_000, 300_000)
        } else {
            u64::MAX
        };
        let lock = match &holding {
            Some(holding) => holding.lock,
            None => context.rng.index(context.settings.locks),
        };
        let delay_ms = if uses_delay && !is_election(lock) {
            context.rng.between(50, 1_000)
        } else {
            0
        };
        self.step = Step::Acquire(Acquiring {
            lock,
            acquire: Acquire::new(session.requests.begin()),
            wait_ms,
            delay_ms,
            is_reentrant: Some(context.rng.chance(REENTRANT) && !is_election(lock)),
            attempts: 0,
            withdraw_us,
            holding,
        });
        self.acquire(context);
    }

    /// Sends an acquire or its cancellation.
    pub(super) fn acquire(&mut self, context: &mut SimContext) {
        let (Step::Acquire(acquiring), Some(session)) = (&mut self.step, &self.session) else {
            return;
        };
        acquiring.attempts += 1;
        let attachment = session.requests.attachment();
        // `wakeups` must know which call waits first. That is ambiguous with duplicates, or if an
        // earlier attachment may have used the same request ID.
        let is_copied = is_copied(context);
        let is_first = acquiring.attempts == 1 && !is_copied && attachment == 1;
        let (name, owner) = (lock_name(acquiring.lock), self.owner.clone());
        let (session_id, request) = (session.id, acquiring.acquire.request());
        let (lock, wait_ms, delay_ms) = (acquiring.lock, acquiring.wait_ms, acquiring.delay_ms);
        let reentrant = acquiring.is_reentrant.unwrap_or_default();
        let message = acquiring.acquire.message();
        let number = session.requests.number(request);
        let campaign = self.campaign_of(lock, wait_ms, request);
        let (command, about, timeout_us) = match message {
            Message::Acquire => (
                campaign.unwrap_or_else(|| {
                    primitive_command::Contention::LockAcquire(LockAcquire {
                        name,
                        session_id,
                        owner,
                        request: Some(internal(number)),
                        wait_ms,
                        delay_ms,
                        reentrant,
                        ..LockAcquire::default()
                    })
                }),
                CallInfo::Acquire {
                    lock,
                    session: session_id,
                    request,
                    first: is_first,
                },
                // The call may time out while the client still waits for the lock.
                context.rng.between(300_000, 3_000_000),
            ),
            Message::Cancel => (
                primitive_command::Contention::LockCancel(LockCancel {
                    name,
                    session_id,
                    owner,
                    hold: request,
                    request: Some(Request {
                        attachment,
                        ..Request::default()
                    }),
                }),
                CallInfo::Other,
                context.rng.between(200_000, 1_000_000),
            ),
        };
        let body = coordinator::command(command);
        if is_copied {
            self.link.send_copy(body.clone(), about, context);
        }
        let call = CallBody::Command(body);
        self.pending = Some(self.link.call(call, about, timeout_us, context));
    }

    pub(super) fn cancel_ended(&mut self, outcome: CallOutcome, context: &mut SimContext) {
        let Step::Acquire(acquiring) = &self.step else {
            return;
        };
        let outcome = without_response(outcome);
        if let Next::Done(_) = acquiring.acquire.cancel_ended(outcome) {
            context.did(match acquiring.holding {
                Some(_) => Operation::CancelledBesideGrant,
                None => Operation::Cancelled,
            });
            self.request_over(context);
        }
    }

    pub(super) fn acquire_ended(&mut self, outcome: CallOutcome, context: &mut SimContext) {
        let Step::Acquire(acquiring) = &self.step else {
            return;
        };
        let outcome = match outcome {
            Outcome::Answered(Answer {
                body:
                    AnswerBody::Machine(Ok(coordinator::Reply::Contention(LockReply::Granted {
                        key,
                        token,
                    }))),
                revision,
                ..
            }) => Outcome::Answered(Granted {
                key,
                token,
                revision,
            }),
            Outcome::Refused(rejection) => Outcome::Refused(rejection),
            Outcome::NotApplied => Outcome::NotApplied,
            Outcome::Answered(_) | Outcome::Unknown => Outcome::Unknown,
        };
        match acquiring.acquire.acquire_ended(outcome) {
            Next::Repeat | Next::Done(Err(FinalRejection::NotRun(_))) => {}
            Next::Done(Ok(granted)) => self.granted(granted.token, context),
            Next::Done(Err(FinalRejection::Rejected(coordinator::Rejection::Contention(
                rejection,
            )))) => {
                self.rejected(&rejection, context);
            }
            Next::Done(Err(FinalRejection::Rejected(other))) => {
                unreachable!("not a lock rejection: {other:?}")
            }
        }
    }

    fn rejected(&mut self, rejection: &Rejection, context: &mut SimContext) {
        match rejection {
            Rejection::Held => context.did(Operation::Held),
            Rejection::WaitTimedOut => context.did(Operation::WaitTimedOut),
            Rejection::AlreadyContending { token } => {
                let verdict = context.checks.acknowledged.still_contending(*token);
                context.checks.note(verdict);
            }
            _ => {}
        }
        if let Step::Acquire(acquiring) = &self.step
            && let Some(holding) = &acquiring.holding
        {
            let token = holding.token;
            let may_share = [acquiring.is_reentrant, holding.is_reentrant];
            match rejection {
                Rejection::AlreadyContending { token: other } if *other == token => {
                    context.did(Operation::NotShared);
                    if may_share == [Some(true); 2] {
                        self.denied(token, "its reentrant acquire failed", context);
                    }
                }
                Rejection::SessionEnded(_) | Rejection::Cancelled => {}
                _ => {
                    self.denied(token, "its next acquire did not find it", context);
                    self.lose_grant(token, context);
                }
            }
        }
        self.request_over(context);
    }

    /// Ends the request. The client continues with the grant that it holds, if any.
    pub(super) fn request_over(&mut self, context: &mut SimContext) {
        let (Step::Acquire(acquiring), Some(session)) = (&mut self.step, &mut self.session) else {
            return self.idle_briefly(context);
        };
        session.requests.end(acquiring.acquire.request());
        let holding = acquiring.holding.take();
        self.link.served(context);
        match holding {
            Some(holding) => self.hold(holding, context),
            None => self.idle_briefly(context),
        }
    }

    fn granted(&mut self, token: u64, context: &mut SimContext) {
        let Step::Acquire(acquiring) = &self.step else {
            return;
        };
        let (lock, wait_ms, delay_ms) = (acquiring.lock, acquiring.wait_ms, acquiring.delay_ms);
        let (is_reentrant, entry) = (acquiring.is_reentrant, acquiring.acquire.request());
        self.request_over(context);
        if !self.trusts_session(context) || self.lost == Some(token) {
            return;
        }
        if let Step::Hold(holding) = &mut self.step {
            if holding.token == token {
                context.did(Operation::Shared);
                let may_share = ![is_reentrant, holding.is_reentrant].contains(&Some(false));
                holding.entries.push(entry);
                context.checks.note(reentrancy::joined(token, may_share));
                return;
            }
            let before = holding.token;
            self.denied(before, "its next acquire got a different token", context);
            self.lose_grant(before, context);
        }
        context.did(match wait_ms {
            Some(0) => Operation::GrantedByTry,
            Some(_) => Operation::GrantedInTime,
            None => Operation::GrantedWithoutLimit,
        });
        self.believe(lock, token, context);
        let verdict = context.checks.tokens_grow.believes(lock, token);
        context.checks.note(verdict);
        self.hold(
            Holding {
                lock,
                token,
                is_reentrant,
                entries: vec![entry],
                undone: None,
                until_us: 0,
            },
            context,
        );
        self.guard(lock, token, delay_ms, context);
    }

    /// Reports that the client now believes it holds the lock.
    pub(super) fn believe(&self, lock: usize, token: u64, context: &mut SimContext) {
        let Some(session) = &self.session else { return };
        let until_us = self.clock.true_at(session.state.deadline());
        let (now_us, actor) = (context.now_us, self.actor());
        let verdict = context
            .checks
            .one_holder
            .believes(now_us, lock, actor, token, until_us);
        context.checks.note(verdict);
    }

    /// Reports the lock delay, if any, during which no other client may be granted the lock.
    fn guard(&self, lock: usize, token: u64, delay_ms: u64, context: &mut SimContext) {
        let Some(session) = self.session.as_ref().filter(|_| delay_ms > 0) else {
            return;
        };
        let sent_us = self.clock.true_at(session.state.confirmed());
        let times = (self.ttl_ms * 1_000, delay_ms * 1_000);
        let guards = &mut context.checks.lock_delay;
        guards.holds(lock, self.link.actor, token, sent_us, times);
    }
}
