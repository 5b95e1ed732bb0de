//! The barrier workload. A client waits at one of two barriers, sometimes for a number of parties
//! that others disagree with. It retries until it gets a response, withdraws, or crashes.

use conclave_client::requests::{Outcome, Requests};
use conclave_core::{ids::SessionId, replica::AnswerBody, requests::NotRun};
use conclave_primitives::{barrier::Rejection, coordinator};
use conclave_proto::internal::{BarrierCommand, WithdrawRequest, command::Body};

use crate::{
    checkers::barriers::End,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{FinalRejection, NO_SPACE_BACKOFF_US, Pending, has_no_space, outcome},
        tally::{Fault, Operation},
        workloads::{
            client::internal,
            pace::{Pace, Paced},
        },
    },
};

/// Only calls renew a session.
const TTL_MS: u64 = 2_000;

/// How a response ends a wait at a barrier, if it does.
pub(crate) fn end_of(result: Result<&coordinator::Reply, &coordinator::Rejection>) -> Option<End> {
    match result {
        Ok(coordinator::Reply::Barrier(opened)) => Some(End::Opened {
            generation: opened.generation,
            index: opened.index,
        }),
        Err(coordinator::Rejection::Barrier(why)) => match why {
            Rejection::WaitTimedOut => Some(End::TimedOut),
            Rejection::Withdrawn => Some(End::Withdrawn),
            Rejection::SessionEnded(_) => Some(End::SessionEnded),
            Rejection::Invalid(_) | Rejection::OtherParties(_) => None,
        },
        _ => None,
    }
}

#[derive(Debug)]
pub(crate) struct BarrierClient {
    pace: Pace<()>,
    session: Option<(i64, Requests)>,
    /// The request without a response, and its ID.
    wait: Option<(BarrierCommand, u64)>,
}

fn draw_wait(session_id: i64, context: &mut SimContext) -> BarrierCommand {
    let rng = &mut context.rng;
    let usual = [2, 3, 3][rng.index(3)];
    let parties = if rng.chance(100_000) {
        rng.between(1, 4)
    } else {
        usual
    };
    let timed = Some(rng.between(1, 500));
    BarrierCommand {
        name: format!("barrier-{usual}"),
        session_id,
        request: None,
        parties: parties as u32,
        wait_ms: [None, None, Some(0), timed, timed][rng.index(5)],
        party: String::new(),
    }
}

impl BarrierClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: None,
            wait: None,
        }
    }

    /// The wait got its response; `None` if it was rejected before it began.
    fn decided(&mut self, end: Option<End>, context: &mut SimContext) {
        let (Some((_, number)), Some((session, requests))) = (self.wait.take(), &mut self.session)
        else {
            return;
        };
        requests.end(number);
        context.did(match end {
            Some(End::Opened { .. }) => Operation::BarrierOpened,
            Some(End::TimedOut) => Operation::BarrierTimedOut,
            Some(End::Withdrawn) => Operation::BarrierWithdrawn,
            Some(End::SessionEnded) => {
                self.session = None;
                return;
            }
            None => Operation::BarrierRejected,
        });
        if let Some(end) = end {
            let verdict = context.checks.barriers.responded((*session, number), end);
            context.checks.note(verdict);
        }
    }
}

impl Paced for BarrierClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        if context.faults_active() && context.rng.chance(10_000) {
            context.tally.fault(Fault::ClientDeath);
            self.session = None;
        }
        let Some((session, requests)) = &mut self.session else {
            self.wait = None;
            return self.pace.open_session(TTL_MS, (), context);
        };
        let (session_id, is_retry) = (*session, self.wait.is_some());
        let new = || (draw_wait(session_id, context), requests.begin());
        let (wait, number) = self.wait.get_or_insert_with(new).clone();
        let request = Some(internal(requests.number(number)));
        // The next retry shows whether the withdrawal or the last party came first.
        let body = if is_retry && context.rng.chance(300_000) {
            Body::WithdrawRequest(WithdrawRequest {
                session_id,
                request,
            })
        } else {
            coordinator::command(BarrierCommand { request, ..wait })
        };
        if context.rng.chance(50_000) {
            let link = &mut self.pace.link;
            link.send_copy(body.clone(), CallInfo::Other, context);
        }
        let body = CallBody::CommandOf(SessionId(session_id), body);
        let timeout_us = context.rng.between(100_000, 600_000);
        self.pace
            .call_for(timeout_us, body, CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        use conclave_primitives::contention::Rejection::Cancelled;
        let mut idle_us = context.rng.skewed(40_000);
        if has_no_space(&reply) {
            // The server stores this rejection as the request's response, so start over.
            self.session = None;
            self.pace.link.served(context);
            return self.pace.idle(NO_SPACE_BACKOFF_US, context);
        }
        match outcome(reply) {
            (Outcome::Answered(response), _) => match response.body {
                AnswerBody::SessionOpened { session, .. } => {
                    self.session = Some((session.0, Requests::default()));
                }
                AnswerBody::Machine(result) => self.decided(end_of(result.as_ref()), context),
                _ => {}
            },
            (Outcome::Refused(FinalRejection::Rejected(why)), _) => match why {
                coordinator::Rejection::Barrier(_) => self.decided(end_of(Err(&why)), context),
                // It was withdrawn before it arrived.
                coordinator::Rejection::Contention(Cancelled) => {
                    self.decided(Some(End::Withdrawn), context);
                }
                _ => self.session = None,
            },
            (Outcome::Refused(FinalRejection::NotRun(NotRun::UpgradeUnfinished)), _) => {
                idle_us = NO_SPACE_BACKOFF_US;
            }
            (Outcome::Refused(why), _) => unreachable!("unexpected rejection: {why:?}"),
            (Outcome::NotApplied | Outcome::Unknown, hint) => {
                return self.pace.failed(hint, context);
            }
        }
        self.pace.link.served(context);
        self.pace.idle(idle_us, context);
    }
}
