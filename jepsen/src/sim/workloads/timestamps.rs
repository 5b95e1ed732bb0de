//! The timestamp workload.

use conclave_client::requests::Outcome;
use conclave_core::replica::AnswerBody;

use crate::sim::{
    context::{CallBody, CallInfo, Reply, SimContext},
    link::{Pending, outcome},
    tally::Operation,
    workloads::pace::{Pace, Paced},
};

#[derive(Debug)]
pub(crate) struct TimestampClient {
    pace: Pace<Ask>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Ask {
    count: u64,
    /// The highest timestamp that any client had at the time of the request.
    known: u64,
}

impl TimestampClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
        }
    }
}

impl Paced for TimestampClient {
    type Call = Ask;

    fn pace(&mut self) -> &mut Pace<Ask> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.wander(context);
        let ask = Ask {
            count: context.rng.skewed(100) + 1,
            known: context.checks.timestamps.highest(),
        };
        let body = CallBody::Timestamps(ask.count);
        self.pace.call(body, CallInfo::Other, ask, context);
    }

    fn ended(&mut self, ask: Ask, _: Pending, reply: Reply, context: &mut SimContext) {
        match outcome(reply) {
            (Outcome::Answered(answer), _) => {
                let AnswerBody::Timestamps { first } = answer.body else {
                    unreachable!("unexpected response: {:?}", answer.body);
                };
                context.did(Operation::Timestamps);
                let verdict = context.checks.timestamps.got(ask.known, first, ask.count);
                context.checks.note(verdict);
            }
            // Rejected until all members are upgraded.
            (Outcome::Refused(_), _) => context.did(Operation::NotUpgraded),
            (Outcome::NotApplied | Outcome::Unknown, hint) => {
                return self.pace.failed(hint, context);
            }
        }
        self.pace.link.served(context);
        let rest_us = context.rng.skewed(10_000);
        self.pace.rest(rest_us, context);
    }
}
