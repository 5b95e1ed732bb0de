//! Tracks pending client requests. Each gets exactly one response: its result, an unknown outcome
//! or a timeout. Queued waits, such as for a lock, have no timeout.
//!
//! - `forwarding`: sending requests to the leader, and handling its replies;
//! - `outcomes`: responding once an entry is applied, at once or after a wait.

mod forwarding;
mod outcomes;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use conclave_proto::internal::Command;

use self::outcomes::Waiters;
use super::{Failure, base::Base};
use crate::{
    ids::{Index, NodeId, RequestNumber, SessionId, Term},
    limits,
    machine::Machine,
    planted,
};

/// This node's pending client requests, by request number.
#[derive(Debug, Default)]
pub(super) struct Clients {
    /// Commands that were proposed, or forwarded to the leader.
    commands: BTreeMap<RequestNumber, Pending>,
    /// Renewals that were forwarded to the leader.
    renewals: BTreeMap<RequestNumber, (Pending, SessionId)>,
    /// Renewals of sessions that the leader reports as ended. The reason is known at this index.
    renewals_ended: BTreeSet<(Index, RequestNumber)>,
    /// Timestamp requests to the leader, by the number of their first client request.
    timestamps: BTreeMap<RequestNumber, (Pending, TimestampCounts)>,
    waiters: Waiters,
    /// The leader and term at the end of the last iteration.
    served_under: Option<(NodeId, Term)>,
    /// No command from before this term is pending.
    settled_term: Term,
}

/// The client requests that share one request to the leader, and how many timestamps each wants.
type TimestampCounts = Vec<(RequestNumber, u64)>;

/// A request that was forwarded, or is being proposed here.
#[derive(Debug)]
struct Pending {
    /// The leader and term at that time.
    under: (NodeId, Term),
    deadline_us: u64,
}

impl Pending {
    fn new<M: Machine>(base: &Base<M>, leader: NodeId) -> Self {
        Self {
            under: (leader, base.consensus.term()),
            deadline_us: base.request_deadline_us(),
        }
    }
}

impl Clients {
    /// Whether any request awaits a response from the leader.
    pub(super) fn wait_for_leader(&self) -> bool {
        !self.commands.is_empty() || !self.renewals.is_empty() || !self.timestamps.is_empty()
    }

    pub(super) fn is_pending(&self, command: RequestNumber) -> bool {
        self.commands.contains_key(&command)
    }

    /// Registers commands as pending under this leader, and returns them. Fails any beyond the limit.
    pub(super) fn admit<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leader: NodeId,
        arrived: Vec<(RequestNumber, Command)>,
    ) -> Vec<Command> {
        let mut admitted = Vec::new();
        for (number, command) in arrived {
            if self.commands.len() >= limits::PENDING_COMMANDS_MAX {
                base.fail(number, Failure::Overloaded);
            } else {
                self.commands.insert(number, Pending::new(base, leader));
                admitted.push(command);
            }
        }
        admitted
    }

    /// Rejects commands that are not in the log and never will be. This node's clients get `failure`.
    pub(super) fn reject<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        commands: Vec<Command>,
        failure: Failure,
    ) {
        for origin in commands.into_iter().filter_map(|command| command.origin) {
            if !base.is_own_origin(&origin) {
                let sender = (NodeId(origin.node), origin.boot);
                base.outbox.reject_command(sender, origin.number);
            } else if self.commands.remove(&origin.number).is_some() {
                base.fail(origin.number, failure);
            }
        }
    }

    /// Fails the requests that a change of the leader or the term has lost.
    pub(super) fn follow_leader<M: Machine>(&mut self, base: &mut Base<M>) {
        let now_under = base.leader_and_term();
        if mem::replace(&mut self.served_under, now_under) != now_under {
            self.fail_forwarded(base, |under| Some(under) != now_under);
        }
        self.reject_lost_commands(base);
    }

    /// Fails the renewals and timestamp requests pending under the matching leaders and terms. They
    /// are safe to retry, whereas commands wait until their outcome is known.
    pub(super) fn fail_forwarded<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        is_lost: impl Fn((NodeId, Term)) -> bool,
    ) {
        self.fail_timestamps(base, |pending| is_lost(pending.under));
        for (number, _) in self.renewals.extract_if(.., |_, (it, _)| is_lost(it.under)) {
            base.fail(number, Failure::OutcomeUnknown);
        }
    }

    /// Retrying is safe, since unused timestamps are harmless.
    fn fail_timestamps<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        is_lost: impl Fn(&Pending) -> bool,
    ) {
        let lost = self.timestamps.extract_if(.., |_, (it, _)| is_lost(it));
        for (number, _) in lost.flat_map(|(_, (_, counts))| counts) {
            base.redirect(number);
        }
    }

    /// Rejects the commands that an earlier leader did not commit, so that they can be retried.
    /// Only the leader of a command's term can append it, in that term. So once an entry of a later
    /// term is applied, it has been applied too, or never will be.
    fn reject_lost_commands<M: Machine>(&mut self, base: &mut Base<M>) {
        let term = planted!(
            RejectACommandTooEarly,
            base.consensus.term(),
            base.state.term()
        );
        if mem::replace(&mut self.settled_term, term) == term {
            return;
        }
        for (number, _) in self.commands.extract_if(.., |_, it| it.under.1 < term) {
            base.redirect(number);
        }
    }

    /// Continues with the state of an installed checkpoint, which may or may not include the pending
    /// commands.
    pub(super) fn resume<M: Machine>(&mut self, base: &mut Base<M>) {
        self.fail_forwarded(base, |_| true);
        for (number, _) in mem::take(&mut self.commands) {
            base.fail(number, Failure::OutcomeUnknown);
        }
        self.waiters.resume(base);
    }

    /// Fails timed-out timestamp requests, which are safe to retry.
    pub(super) fn fail_timed_out_timestamps<M: Machine>(&mut self, base: &mut Base<M>) {
        let now_us = base.now.boot_us;
        self.fail_timestamps(base, |pending| pending.deadline_us <= now_us);
    }

    /// Fails timed-out commands and renewals. Numbers increase over time, so the oldest is first.
    pub(super) fn fail_timed_out<M: Machine>(&mut self, base: &mut Base<M>) {
        let now_us = base.now.boot_us;
        let leading = base.leader_and_term().filter(|it| it.0 == base.config.node);
        // A local proposal needs no deadline while this node leads: without a quorum it steps down.
        while let Some(command) = self.commands.first_entry()
            && command.get().deadline_us <= now_us
            && Some(command.get().under) != leading
        {
            base.fail(command.remove_entry().0, Failure::OutcomeUnknown);
        }
        while let Some(renewal) = self.renewals.first_entry()
            && renewal.get().0.deadline_us <= now_us
        {
            base.fail(renewal.remove_entry().0, Failure::OutcomeUnknown);
        }
    }
}
