//! Accepts the commands that followers forward, each at most once.

use std::collections::BTreeMap;

use conclave_proto::internal::{Command, Forward, Origin, command};

use super::Leader;
use crate::{
    ids::{NodeId, RequestNumber, SessionId, Term},
    limits,
    machine::Machine,
    replica::outbox::Outbox,
};

/// The latest forwarded request that a leader accepted from each peer process. Retained until this
/// process leads again, so that an accepted request is never reported as rejected.
#[derive(Debug, Default)]
pub(super) struct AcceptedForwards {
    /// The last term in which this node led.
    term: Term,
    newest: BTreeMap<(NodeId, u64), RequestNumber>,
}

impl AcceptedForwards {
    pub(super) fn new(term: Term) -> Self {
        Self {
            term,
            newest: BTreeMap::new(),
        }
    }

    /// Whether a request is new. A process sends them in increasing order, so a lower number is a
    /// duplicate or was overtaken, and must not run.
    fn is_new(&self, node: NodeId, boot: u64, number: RequestNumber) -> bool {
        let newest = self.newest.get(&(node, boot));
        newest.is_none_or(|newest| number > *newest)
    }

    fn accept(&mut self, node: NodeId, boot: u64, number: RequestNumber) -> bool {
        let is_new = self.is_new(node, boot, number);
        if is_new {
            self.newest.insert((node, boot), number);
        }
        is_new
    }

    /// Rejects forwarded requests on a non-leader. Only the leader of their term can have accepted
    /// them, so reject only those that this process, as that leader, never accepted. Ignore the
    /// rest.
    pub(super) fn reject(&self, outbox: &mut Outbox, from: NodeId, forward: Forward) {
        for origin in forward.commands.into_iter().filter_map(|it| it.origin) {
            if forward.term == self.term && self.is_new(from, forward.boot, origin.number) {
                outbox.reject_command((from, forward.boot), origin.number);
            }
        }
    }
}

impl<M: Machine> Leader<'_, M> {
    pub(super) fn take_forwarded(
        &mut self,
        from: NodeId,
        forward: Forward,
        accepted: &mut Vec<Command>,
    ) {
        let Forward {
            boot,
            term,
            commands,
            renewed,
        } = forward;
        if term != self.accepted_forwards.term {
            // Drop requests that were forwarded in another term. The sender rejects them once it
            // applies a later one.
            return;
        }
        let before = accepted.len();
        for command in commands {
            if !may_be_forwarded::<M>(from, boot, &command) {
                tracing::warn!(peer = %from, "dropped a malformed command");
                continue;
            }
            let number = command.origin.as_ref().map(|origin| origin.number);
            if number.is_none_or(|number| self.accepted_forwards.accept(from, boot, number)) {
                accepted.push(command);
            }
        }
        // A network duplicate does not prove that a session is still alive.
        if accepted.len() > before {
            self.take_piggybacked(renewed.into_iter().map(SessionId));
        }
    }
}

/// Whether a peer may forward this command. A leader-only or unknown command would stop every node
/// once it is in the log.
fn may_be_forwarded<M: Machine>(from: NodeId, boot: u64, command: &Command) -> bool {
    let from_sender =
        |origin: &Origin| NodeId(origin.node) == from && origin.boot == boot && origin.number > 0;
    match &command.body {
        Some(command::Body::PublishMember(member)) => member.node == from.0,
        Some(command::Body::AttachSession(attach))
            if attach.wanted.len() > limits::REQUESTS_OPEN_MAX =>
        {
            false
        }
        Some(
            command::Body::OpenSession(_)
            | command::Body::AttachSession(_)
            | command::Body::CloseSession(_)
            | command::Body::WithdrawRequest(_)
            | command::Body::GuardedWrite(_)
            | command::Body::GrantLease(_)
            | command::Body::RevokeLease(_)
            | command::Body::Txn(_)
            | command::Body::Put(_)
            | command::Body::DeleteRange(_)
            | command::Body::Compact(_)
            | command::Body::NoSpace(_)
            | command::Body::AcceptClocks(_)
            | command::Body::RaiseTimestamps(_)
            | command::Body::ChangeAuth(_)
            | command::Body::ChangeMembers(_),
        ) => command.origin.as_ref().is_some_and(from_sender),
        Some(command::Body::Machine(bytes)) => {
            command.origin.as_ref().is_some_and(from_sender) && M::decode(bytes.clone()).is_some()
        }
        Some(
            command::Body::ExpireSessions(_)
            | command::Body::RaiseApplyVersion(_)
            | command::Body::ReserveTimestamps(_)
            | command::Body::FinishRestore(_),
        )
        | None => false,
    }
}
