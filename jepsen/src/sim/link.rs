//! The connection logic of simulated clients: server selection, call IDs and outcomes.

use super::{
    context::{Call, CallBody, CallInfo, Reply, SimContext},
    tally::Fault,
};
use conclave_client::requests::Outcome;
use conclave_core::{
    ids::Revision,
    replica::{Answer, AnswerBody, Failure},
    requests::NotRun,
};
use conclave_primitives::{Coordinator, contention::Rejection, coordinator};
use conclave_proto::internal::command;

/// A client's connection to the cluster.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) actor: usize,
    /// The server in use.
    pub(crate) node: usize,
    calls: u64,
}

/// A call in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) id: u64,
    pub(crate) node: usize,
    /// When it was sent, in true time.
    pub(crate) sent_us: u64,
    /// When the call times out.
    pub(crate) until_us: u64,
    /// The newest revision that was committed when it was sent, as far as any node knew.
    pub(crate) newest: Revision,
    /// The revision of the newest compaction at that time.
    pub(crate) compacted: Revision,
}

impl Link {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        let node = context.any_server();
        Self {
            actor,
            node,
            calls: 0,
        }
    }

    /// Sends a call to the current server, and returns its ID.
    pub(crate) fn send(
        &mut self,
        body: CallBody,
        about: CallInfo,
        context: &mut SimContext,
    ) -> u64 {
        self.send_to(self.node, body, about, context)
    }

    /// Sends a duplicate of a request to a random server, without waiting for the response.
    pub(crate) fn send_copy(
        &mut self,
        body: command::Body,
        about: CallInfo,
        context: &mut SimContext,
    ) {
        context.tally.fault(Fault::CallRepeated);
        let node = context.any_server();
        self.send_to(node, CallBody::Command(body), about, context);
    }

    fn send_to(
        &mut self,
        node: usize,
        body: CallBody,
        about: CallInfo,
        context: &mut SimContext,
    ) -> u64 {
        self.calls += 1;
        let call = Call {
            actor: self.actor,
            id: self.calls,
            sent: context.moment(),
            body,
            about,
        };
        context.trace(format_args!(
            "client {}.{} calls node {}: {:?}",
            self.actor, self.calls, node, call.body
        ));
        context.send_call(node, call);
        self.calls
    }

    /// Sends a call with a timeout.
    pub(crate) fn call(
        &mut self,
        body: CallBody,
        about: CallInfo,
        timeout_us: u64,
        context: &mut SimContext,
    ) -> Pending {
        let id = self.send(body, about, context);
        let sent_us = context.now_us;
        let model = &context.checks.serializable.model;
        Pending {
            id,
            node: self.node,
            sent_us,
            until_us: sent_us + timeout_us,
            newest: model.revision(),
            compacted: model.compacted(),
        }
    }

    /// Notifies the server that a call was abandoned.
    pub(crate) fn abandon(&self, pending: Pending, context: &mut SimContext) {
        context.send_abandon(pending.node, self.actor, pending.id);
    }

    /// Reports the start of an operation to the liveness checker.
    pub(crate) fn begins(&self, context: &mut SimContext) {
        context.checks.liveness.begins(self.actor, context.now_us);
    }

    /// Reports its completion.
    pub(crate) fn served(&self, context: &mut SimContext) {
        context
            .checks
            .liveness
            .completes(self.actor, context.now_us);
    }

    /// Reports that the client gave up or is gone, so the checker stops waiting for its operation.
    pub(crate) fn gone(&self, context: &mut SimContext) {
        context.checks.liveness.gone(self.actor);
    }

    /// Switches to another server, usually the leader if a response named it.
    pub(crate) fn switch_server(&mut self, hint: Option<usize>, context: &mut SimContext) {
        self.node = match hint {
            Some(leader) if context.rng.chance(700_000) => leader,
            _ => context.other_server(self.node),
        };
    }
}

/// The outcome of a call: a response, a final rejection, or whether it may have been applied.
pub(crate) type CallOutcome = Outcome<Answer<Coordinator>, FinalRejection>;

/// A final rejection: a retry would be rejected too.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FinalRejection {
    /// By the primitives.
    Rejected(coordinator::Rejection),
    /// Because of the session's record of its requests.
    NotRun(NotRun),
}

/// Classifies a reply, and returns the leader if the reply names it.
pub(crate) fn outcome(reply: Reply) -> (CallOutcome, Option<usize>) {
    let response = match reply {
        Reply::Answer(response) => *response,
        Reply::Failure(Failure::NotLeader { leader }) => {
            return (Outcome::NotApplied, leader.map(super::node::index));
        }
        Reply::Failure(failure) if failure.may_have_applied() => return (Outcome::Unknown, None),
        Reply::Failure(_) | Reply::Refused => return (Outcome::NotApplied, None),
        Reply::Broken | Reply::Event { .. } => return (Outcome::Unknown, None),
    };
    let outcome = match response.body {
        // Temporary, until other requests end or space is freed. The client retries, as on
        // overload.
        AnswerBody::NoSpace => Outcome::NotApplied,
        AnswerBody::NotRun(NotRun::TooMany)
        | AnswerBody::Machine(Err(coordinator::Rejection::Contention(
            Rejection::TooManyRequests,
        ))) => Outcome::NotApplied,
        AnswerBody::Denied(why) => panic!("a client with full access was denied: {why}"),
        AnswerBody::NotRun(why) => Outcome::Refused(FinalRejection::NotRun(why)),
        AnswerBody::Machine(Err(rejection)) => {
            Outcome::Refused(FinalRejection::Rejected(rejection))
        }
        AnswerBody::SessionEnded(reason) => Outcome::Refused(FinalRejection::Rejected(
            coordinator::Rejection::Contention(Rejection::SessionEnded(reason)),
        )),
        _ => Outcome::Answered(response),
    };
    (outcome, None)
}

/// The backoff after a rejection for lack of space.
pub(crate) const NO_SPACE_BACKOFF_US: u64 = 200_000;

/// Whether a call was rejected because the state is at its quota.
pub(crate) fn has_no_space(reply: &Reply) -> bool {
    matches!(reply, Reply::Answer(response) if matches!(response.body, AnswerBody::NoSpace))
}
