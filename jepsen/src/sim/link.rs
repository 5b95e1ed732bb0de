//! What all clients share: the server in use, and numbered calls.

use super::{
    context::{About, Call, CallBody, Reply, SimContext},
    tally::Fault,
};
use conclave_client::requests::Outcome;
use conclave_core::{
    ids::Revision,
    replica::{Answer, AnswerBody, Failure},
    requests::NotRun,
};
use conclave_primitives::{self as primitives, Primitives, contention::Rejection};
use conclave_proto::internal::command;

/// A client's way to the servers.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) actor: usize,
    /// The server in use.
    pub(crate) node: usize,
    calls: u64,
}

/// A call that has no answer yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) id: u64,
    pub(crate) node: usize,
    /// When it was sent, in true time.
    pub(crate) sent_us: u64,
    /// When the client gives it up.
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

    /// Sends a call to the server in use and says under which number.
    pub(crate) fn send(&mut self, body: CallBody, about: About, context: &mut SimContext) -> u64 {
        self.send_to(self.node, body, about, context)
    }

    /// Sends a copy of a numbered call to any server, without waiting for the answer.
    pub(crate) fn send_copy(
        &mut self,
        body: command::Body,
        about: About,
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
        about: About,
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

    /// Sends a call, and notes for how long the client waits for the answer.
    pub(crate) fn call(
        &mut self,
        body: CallBody,
        about: About,
        patience_us: u64,
        context: &mut SimContext,
    ) -> Pending {
        let id = self.send(body, about, context);
        let sent_us = context.now_us;
        let model = &context.checks.serializable.model;
        Pending {
            id,
            node: self.node,
            sent_us,
            until_us: sent_us + patience_us,
            newest: model.revision(),
            compacted: model.compacted(),
        }
    }

    /// Hangs up on a call.
    pub(crate) fn abandon(&self, pending: Pending, context: &mut SimContext) {
        context.send_abandon(pending.node, self.actor, pending.id);
    }

    /// From now on its client must be served in time.
    pub(crate) fn begins(&self, context: &mut SimContext) {
        context.checks.liveness.begins(self.actor, context.now_us);
    }

    /// Its client was served.
    pub(crate) fn served(&self, context: &mut SimContext) {
        context
            .checks
            .liveness
            .completes(self.actor, context.now_us);
    }

    /// Its client gives up or is gone. The checker no longer waits for its operation.
    pub(crate) fn gone(&self, context: &mut SimContext) {
        context.checks.liveness.gone(self.actor);
    }

    /// Switches to another server: mostly to the leader, if a reply named it.
    pub(crate) fn move_on(&mut self, hint: Option<usize>, context: &mut SimContext) {
        self.node = match hint {
            Some(leader) if context.rng.chance(700_000) => leader,
            _ => context.other_server(self.node),
        };
    }
}

/// The outcome of a call: an answer, a final refusal, or whether it may have been applied.
pub(crate) type CallOutcome = Outcome<Answer<Primitives>, Refusal>;

/// A final refusal: the same call would be refused again.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Refusal {
    /// By the primitives.
    Rejected(primitives::Rejection),
    /// Because of the session's record of its requests.
    NotRun(NotRun),
}

/// The outcome that a reply means, and the leader if the reply names it.
pub(crate) fn outcome(reply: Reply) -> (CallOutcome, Option<usize>) {
    let answer = match reply {
        Reply::Answer(answer) => *answer,
        Reply::Failure(Failure::NotLeader { leader }) => {
            return (Outcome::NotApplied, leader.map(super::node::index));
        }
        Reply::Failure(failure) if failure.may_have_applied() => return (Outcome::Unknown, None),
        Reply::Failure(_) | Reply::Refused => return (Outcome::NotApplied, None),
        Reply::Broken | Reply::Event { .. } => return (Outcome::Unknown, None),
    };
    let outcome = match answer.body {
        // Temporary: other requests must end or space be freed first. The client tries again, as it
        // does when servers are overloaded.
        AnswerBody::NoSpace => Outcome::NotApplied,
        AnswerBody::NotRun(NotRun::TooMany)
        | AnswerBody::Machine(Err(primitives::Rejection::Contention(Rejection::TooManyRequests))) => {
            Outcome::NotApplied
        }
        AnswerBody::Denied(why) => panic!("a client may do everything, but was refused: {why}"),
        AnswerBody::NotRun(why) => Outcome::Refused(Refusal::NotRun(why)),
        AnswerBody::Machine(Err(rejection)) => Outcome::Refused(Refusal::Rejected(rejection)),
        AnswerBody::SessionEnded(reason) => Outcome::Refused(Refusal::Rejected(
            primitives::Rejection::Contention(Rejection::SessionEnded(reason)),
        )),
        _ => Outcome::Answered(answer),
    };
    (outcome, None)
}

/// How long a client waits after it was refused for lack of space.
pub(crate) const NO_SPACE_REST_US: u64 = 200_000;

/// Whether a call was refused because the state is at its quota.
pub(crate) fn has_no_space(reply: &Reply) -> bool {
    matches!(reply, Reply::Answer(answer) if matches!(answer.body, AnswerBody::NoSpace))
}
