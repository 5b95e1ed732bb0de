//! The counter and sequence workload. A client increments a shared counter, waits for a value, and
//! puts sequence keys. It retries each request until it gets a response or its session ends.

use conclave_client::requests::{Outcome, Requests};
use conclave_core::{ids::SessionId, replica::AnswerBody, requests::NotRun};
use conclave_primitives::{coordinator, counter::Rejection, sequence};
use conclave_proto::internal::{
    CounterAdd, CounterCommand, CounterWait, Request, SequenceCommand, SequenceNext, command,
    counter_command::Command, sequence_command,
};

use crate::sim::{
    context::{CallBody, CallInfo, Reply, SimContext},
    link::{FinalRejection, NO_SPACE_BACKOFF_US, Pending, has_no_space, outcome},
    tally::Operation,
    workloads::pace::{Pace, Paced},
};

/// Long enough for a session that is renewed only by its calls.
const TTL_MS: u64 = 8_000;

#[derive(Debug)]
pub(crate) struct CounterClient {
    pace: Pace<()>,
    session: Option<(i64, Requests)>,
    pending_request: Option<PendingRequest>,
}

/// A request with an ID and no response yet.
#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    number: u64,
    /// The time of the first attempt.
    called_us: u64,
    what: RequestKind,
}

#[derive(Clone, Copy, Debug)]
enum RequestKind {
    /// Adds 1. `known` is the counter's value as known at the first call.
    Add {
        known: i64,
    },
    Wait {
        at_least: i64,
        wait_ms: u64,
    },
    /// Puts the next key of a sequence, optionally attached to the session.
    Next {
        known: i64,
        is_bound: bool,
    },
}

impl RequestKind {
    fn choose(context: &mut SimContext) -> Self {
        let known = context.checks.counted.known();
        match context.rng.below(10) {
            0..6 => {
                context.checks.counted.begins();
                Self::Add { known }
            }
            6..8 => Self::Wait {
                at_least: known + context.rng.below(20).cast_signed(),
                wait_ms: context.rng.between(0, 1_000),
            },
            _ => {
                context.checks.sequence_numbers.begins();
                Self::Next {
                    known: context.checks.sequence_numbers.known(),
                    is_bound: context.rng.chance(500_000),
                }
            }
        }
    }

    fn command(self, session_id: i64, request: Request) -> command::Body {
        let command = match self {
            Self::Add { .. } => Command::Add(CounterAdd {
                amount: 1,
                ..CounterAdd::default()
            }),
            Self::Wait { at_least, wait_ms } => Command::Wait(CounterWait {
                at_least,
                wait_ms: Some(wait_ms),
            }),
            Self::Next { is_bound, .. } => {
                return coordinator::command(SequenceCommand {
                    name: "guests".to_owned(),
                    session_id,
                    request: Some(request),
                    command: Some(sequence_command::Command::Next(SequenceNext {
                        lease: if is_bound { session_id } else { 0 },
                        ..SequenceNext::default()
                    })),
                });
            }
        };
        coordinator::command(CounterCommand {
            name: "all".to_owned(),
            session_id,
            request: Some(request),
            command: Some(command),
        })
    }
}

impl CounterClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: None,
            pending_request: None,
        }
    }

    /// Retries the pending request, or starts a new one.
    fn send_request(&mut self, context: &mut SimContext) {
        let Some((session, requests)) = &mut self.session else {
            return;
        };
        let pending = *self.pending_request.get_or_insert_with(|| PendingRequest {
            number: requests.begin(),
            called_us: context.now_us,
            what: RequestKind::choose(context),
        });
        let number = requests.number(pending.number);
        let request = Request {
            attachment: number.attachment,
            number: number.request,
            acknowledged: number.acknowledged,
            unfinished: number.unfinished,
        };
        let body = pending.what.command(*session, request);
        if context.rng.chance(100_000) {
            self.pace
                .link
                .send_copy(body.clone(), CallInfo::Other, context);
        }
        let body = CallBody::CommandOf(SessionId(*session), body);
        self.pace.call(body, CallInfo::Other, (), context);
    }

    /// The request was applied or rejected.
    fn decided(&mut self, result: Result<i64, &Rejection>, context: &mut SimContext) {
        let Some(pending) = self.pending_request.take() else {
            return;
        };
        if let Some((_, requests)) = &mut self.session {
            requests.end(pending.number);
        }
        let (now_us, counted) = (context.now_us, &mut context.checks.counted);
        let verdict = match (pending.what, result) {
            (RequestKind::Add { known }, Ok(sum)) => {
                context.tally.operation(Operation::Counted);
                counted.added(now_us, known, sum)
            }
            (RequestKind::Wait { at_least, .. }, Ok(value)) => {
                context.tally.operation(Operation::CountReached);
                counted.reached(now_us, at_least, value)
            }
            (RequestKind::Wait { at_least, wait_ms }, Err(Rejection::WaitTimedOut)) => {
                context.tally.operation(Operation::CountNotReached);
                counted.timed_out(pending.called_us, wait_ms, at_least)
            }
            (RequestKind::Next { known, .. }, Ok(number)) => {
                context.tally.operation(Operation::SequenceNumber);
                context.checks.sequence_numbers.added(now_us, known, number)
            }
            (_, Err(_)) => return self.lost(),
        };
        context.checks.note(verdict);
    }

    /// The session has ended. The outcome of the last request stays unknown.
    fn lost(&mut self) {
        self.session = None;
        self.pending_request = None;
    }
}

impl Paced for CounterClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        match self.session {
            None => self.pace.open_session(TTL_MS, (), context),
            Some(_) if self.pending_request.is_none() && context.rng.chance(5_000) => {
                // Simulate a crash: the keys are deleted when the session expires.
                self.lost();
                self.pace.open_session(TTL_MS, (), context);
            }
            Some(_) => self.send_request(context),
        }
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        if has_no_space(&reply) {
            // The server stores this rejection as the request's response.
            if let (Some(pending), Some((_, requests))) =
                (self.pending_request.take(), &mut self.session)
            {
                requests.end(pending.number);
            }
            context.did(Operation::NoSpace);
            self.pace.link.served(context);
            return self.pace.idle(NO_SPACE_BACKOFF_US, context);
        }
        match outcome(reply) {
            (Outcome::Answered(response), _) => match response.body {
                AnswerBody::SessionOpened { session, .. } => {
                    self.session = Some((session.0, Requests::default()));
                }
                AnswerBody::Machine(Ok(coordinator::Reply::Counter(value))) => {
                    self.decided(Ok(value), context);
                }
                AnswerBody::Machine(Ok(coordinator::Reply::Sequence(sequence::Reply::Next(
                    number,
                )))) => self.decided(Ok(number.cast_signed()), context),
                other => unreachable!("unexpected response: {other:?}"),
            },
            (
                Outcome::Refused(FinalRejection::Rejected(coordinator::Rejection::Counter(why))),
                _,
            ) => {
                self.decided(Err(&why), context);
            }
            (Outcome::Refused(FinalRejection::NotRun(NotRun::UpgradeUnfinished)), _) => {
                context.did(Operation::NotUpgraded);
            }
            (Outcome::Refused(_), _) => self.lost(),
            (Outcome::NotApplied, hint) => return self.pace.failed(hint, context),
            (Outcome::Unknown, hint) => return self.pace.failed(hint, context),
        }
        self.pace.link.served(context);
        let idle_us = context.rng.skewed(30_000);
        self.pace.idle(idle_us, context);
    }
}
