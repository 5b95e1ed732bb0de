//! The safe point workload. A client alternates between getting a timestamp and using it: to pin as
//! the libraries do, to begin a transaction, to hold, to advance, or to raise timestamps. It pauses
//! between any two steps, sometimes beyond its TTL.

use conclave_client::requests::Outcome;
use conclave_core::{ids::SessionId, oracle::first_of, replica::AnswerBody, requests::NotRun};
use conclave_primitives::{coordinator, safe_point::Rejection};
use conclave_proto::internal::{
    RaiseTimestamps, SafePointCommand,
    command::Body,
    safe_point_command::{Command, Hold},
};

use crate::sim::{
    context::{CallBody, CallInfo, Reply, SimContext},
    link::{FinalRejection, Pending, has_no_space, outcome},
    mix::Workload,
    tally::Operation,
    workloads::pace::{Pace, Paced},
};

const TTL_MS: u64 = 3_000;

#[derive(Debug)]
pub(crate) struct SafePointClient {
    pace: Pace<Call>,
    session: Option<Session>,
}

#[derive(Debug, Default)]
struct Session {
    id: i64,
    is_pinned: bool,
    /// The timestamp for the next step.
    fresh: Option<u64>,
    /// The start of the open transaction.
    start: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Call {
    /// `known` is the highest that any client had at the time of the request.
    Timestamps {
        count: u64,
        known: u64,
    },
    Raise {
        floor: u64,
    },
    Pin,
    Advance,
    Other,
}

impl Session {
    fn next_call(&mut self, context: &mut SimContext) -> (CallBody, Call) {
        let Some(fresh) = self.fresh.take() else {
            let (count, known) = (
                context.rng.skewed(1_000_000) + 1,
                context.checks.timestamps.highest(),
            );
            return (
                CallBody::Timestamps(count),
                Call::Timestamps { count, known },
            );
        };
        // With users, a raise needs the role that only the operator has.
        if context.rng.chance(10_000) && !context.settings.mix.has(Workload::Users) {
            let floor = fresh + first_of(context.rng.below(100));
            let body = Body::RaiseTimestamps(RaiseTimestamps { floor });
            return (CallBody::Command(body), Call::Raise { floor });
        }
        let (command, call) = self.choose(fresh, context);
        let body = coordinator::command(SafePointCommand {
            name: "db".to_owned(),
            session_id: self.id,
            request: None,
            command: Some(command),
        });
        (CallBody::CommandOf(SessionId(self.id), body), call)
    }

    fn choose(&mut self, fresh: u64, context: &mut SimContext) -> (Command, Call) {
        let past = fresh.saturating_sub(first_of(context.rng.skewed(2_000)));
        let id = context.rng.below(3).to_string();
        match context.rng.below(10) {
            0..3 => (Command::Advance(past), Call::Advance),
            3 => {
                let (at, ttl_ms) = (past, context.rng.between(10, 2_000));
                (Command::Hold(Hold { id, at, ttl_ms }), Call::Other)
            }
            4 => (Command::Release(id), Call::Other),
            _ if !self.is_pinned => (Command::StartPin(fresh), Call::Pin),
            _ => {
                if context.rng.chance(400_000) {
                    self.start = self.start.xor(Some(fresh));
                }
                (Command::MovePin(self.start.unwrap_or(fresh)), Call::Pin)
            }
        }
    }
}

impl SafePointClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: None,
        }
    }

    fn succeeded(
        &mut self,
        call: Call,
        body: &AnswerBody<coordinator::Coordinator>,
        context: &mut SimContext,
    ) {
        let session = self.session.get_or_insert_default();
        match (call, body) {
            (_, AnswerBody::SessionOpened { session: id, .. }) => session.id = id.0,
            (Call::Timestamps { count, known }, AnswerBody::Timestamps { first }) => {
                session.fresh = Some(*first);
                let verdict = context.checks.timestamps.got(known, *first, count);
                context.checks.note(verdict);
            }
            (Call::Raise { floor }, _) => {
                context.did(Operation::TimestampsRaised);
                context.checks.timestamps.raised(floor);
            }
            (Call::Pin, _) => session.is_pinned = true,
            (Call::Advance, _) => context.did(Operation::SafePointAdvanced),
            _ => {}
        }
    }

    fn rejected(&mut self, why: &FinalRejection, context: &mut SimContext) {
        match why {
            FinalRejection::NotRun(NotRun::UpgradeUnfinished) => {
                context.did(Operation::NotUpgraded)
            }
            FinalRejection::Rejected(coordinator::Rejection::SafePoint(Rejection::TooOld {
                ..
            })) => {}
            _ => self.session = None,
        }
    }
}

impl Paced for SafePointClient {
    type Call = Call;

    fn pace(&mut self) -> &mut Pace<Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let Some(session) = &mut self.session else {
            return self.pace.open_session(TTL_MS, Call::Other, context);
        };
        if let Some(start) = session.start {
            context.did(Operation::PinnedRead);
            context.checks.reads_pinned(session.id, start);
        }
        let (body, call) = session.next_call(context);
        if let CallBody::CommandOf(_, body) = &body
            && context.rng.chance(100_000)
        {
            self.pace
                .link
                .send_copy(body.clone(), CallInfo::Other, context);
        }
        self.pace.call(body, CallInfo::Other, call, context);
    }

    fn ended(&mut self, call: Call, _: Pending, reply: Reply, context: &mut SimContext) {
        if has_no_space(&reply) {
            context.did(Operation::NoSpace);
        } else {
            match outcome(reply) {
                (Outcome::Answered(response), _) => self.succeeded(call, &response.body, context),
                (Outcome::Refused(why), _) => self.rejected(&why, context),
                (Outcome::NotApplied | Outcome::Unknown, hint) => {
                    return self.pace.failed(hint, context);
                }
            }
        }
        self.pace.link.served(context);
        let idle_us = if context.now_us < context.settings.heal_us && context.rng.chance(5_000) {
            context
                .rng
                .below(2_000 * TTL_MS)
                .min(context.settings.heal_us - context.now_us)
        } else {
            context.rng.skewed(60_000)
        };
        self.pace.idle(idle_us, context);
    }
}
