//! Tracks pending client requests. Each gets exactly one response: its result, an unknown outcome
//! or a timeout. Queued waits, such as for a lock, have no timeout.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use super::{
    Answer, AnswerBody, Failure, Replica, reads::PendingReadBody, timestamps::TimestampRequests,
    versions::Submission,
};
use crate::{
    ids::{Index, NodeId, RequestNumber, SessionId, Term},
    limits,
    machine::{Machine, WaiterId},
    planted,
    state::Resolved,
};

/// This node's pending client requests, by request number.
#[derive(Debug, Default)]
pub(super) struct Clients {
    /// Commands that were proposed, or forwarded to the leader.
    pub(super) commands: BTreeMap<RequestNumber, Pending>,
    /// Renewals that were forwarded to the leader.
    pub(super) renewals: BTreeMap<RequestNumber, PendingRenewal>,
    /// Renewals of sessions that the leader reports as ended. The reason is known at this index.
    pub(super) renewals_ended: BTreeSet<(Index, RequestNumber)>,
    /// Timestamp requests sent to the leader.
    pub(super) timestamps: TimestampRequests,
    /// Requests that wait in a state machine queue, such as for a lock.
    pub(super) in_queues: BTreeMap<WaiterId, Vec<RequestNumber>>,
    /// Those that entered their queue in the last iteration.
    pub(super) newly_queued: Vec<RequestNumber>,
    /// The leader and term at the end of the last iteration.
    served_under: Option<(NodeId, Term)>,
    /// No command from before this term is pending.
    settled_term: Term,
}

impl Clients {
    /// Whether any request awaits a response from the leader.
    pub(super) fn wait_for_leader(&self) -> bool {
        !self.commands.is_empty() || !self.renewals.is_empty() || !self.timestamps.is_empty()
    }

    /// Removes timed-out commands and renewals. Numbers increase over time, so the oldest is first.
    fn take_late(&mut self, now_us: u64, leading: Option<(NodeId, Term)>) -> Vec<RequestNumber> {
        let mut late = Vec::new();
        // A local proposal needs no deadline while this node leads: without a quorum it steps down.
        while let Some(command) = self.commands.first_entry()
            && command.get().deadline_us <= now_us
            && Some(command.get().under) != leading
        {
            late.push(command.remove_entry().0);
        }
        while let Some(renewal) = self.renewals.first_entry()
            && renewal.get().deadline_us <= now_us
        {
            late.push(renewal.remove_entry().0);
        }
        late
    }
}

/// A command that was forwarded, or is being proposed here.
#[derive(Debug)]
pub(super) struct Pending {
    /// The leader and term under which it was proposed or forwarded.
    pub(super) under: (NodeId, Term),
    pub(super) deadline_us: u64,
}

/// A renewal that was forwarded.
#[derive(Debug)]
pub(super) struct PendingRenewal {
    pub(super) session: SessionId,
    pub(super) under: (NodeId, Term),
    pub(super) deadline_us: u64,
}

impl<M: Machine> Replica<M> {
    pub(super) fn wait_at(&mut self, place: WaiterId, number: RequestNumber) {
        // Requests without an ID come from different callers, which all wait. Those with the same
        // ID are retries by one client, which has abandoned the older ones.
        let has_number = self.state.sessions().waits_at(&place).is_some();
        self.clients.newly_queued.push(number);
        let waiting = self.clients.in_queues.entry(place).or_default();
        waiting.push(number);
        if has_number && waiting.len() > limits::REQUESTS_PER_PLACE_MAX {
            let oldest = waiting.remove(0);
            self.fail(oldest, Failure::OutcomeUnknown);
        }
    }

    /// Responds to this node's waiting clients. Returns whether there were any.
    pub(super) fn resolve(&mut self, resolved: Resolved<M>, term: Term) -> bool {
        let Resolved {
            place,
            revision,
            result,
        } = resolved;
        let waiting = self.clients.in_queues.remove(&place);
        let is_here = waiting.is_some();
        for number in waiting.unwrap_or_default() {
            let response = Answer {
                revision,
                term,
                has_waited: true,
                body: AnswerBody::Machine(result.clone()),
            };
            self.output.answers.push((number, Ok(response)));
        }
        is_here
    }

    pub(super) fn respond(&mut self, number: RequestNumber, body: AnswerBody<M>) {
        let response = Answer {
            revision: match self.install.is_loading() {
                true => self.status.revision,
                false => self.state.keyspace().revision(),
            },
            term: self.consensus.term(),
            has_waited: false,
            body,
        };
        self.output.answers.push((number, Ok(response)));
    }

    pub(super) fn fail(&mut self, number: RequestNumber, failure: Failure) {
        self.output.answers.push((number, Err(failure)));
    }

    /// Fails a request that this member's state cannot decide. The client may retry anywhere.
    pub(super) fn fail_as_behind(&mut self, number: RequestNumber) {
        let leader = self.consensus.leader();
        self.fail(number, Failure::NotLeader { leader });
    }

    /// Fails the renewals and timestamp requests that were sent under another leader or term.
    pub(super) fn fail_on_leader_change(&mut self) {
        let now_under = self.leader_and_term();
        if now_under == self.clients.served_under {
            return;
        }
        self.clients.served_under = now_under;
        self.fail_pending(|under| Some(under) != now_under);
    }

    /// Fails the renewals and timestamp requests pending under the matching leaders and terms. They
    /// are safe to retry, whereas commands wait until their outcome is known.
    pub(super) fn fail_pending(&mut self, lost: impl Fn((NodeId, Term)) -> bool) {
        self.fail_timestamp_requests(|pending| lost(pending.under()));
        let renewals = self.clients.renewals.extract_if(.., |_, it| lost(it.under));
        for (number, _) in Vec::from_iter(renewals) {
            self.fail(number, Failure::OutcomeUnknown);
        }
    }

    /// Rejects the commands that an earlier leader did not commit, so that they can be retried.
    /// Only the leader of a command's term can append it, in that term. So once an entry of a later
    /// term is applied, it has been applied too, or never will be.
    pub(super) fn reject_lost_commands(&mut self) {
        let term = planted!(
            RejectACommandTooEarly,
            self.consensus.term(),
            self.state.term()
        );
        if mem::replace(&mut self.clients.settled_term, term) == term {
            return;
        }
        let lost = self
            .clients
            .commands
            .extract_if(.., |_, it| it.under.1 < term);
        for (number, _) in Vec::from_iter(lost) {
            let leader = self.consensus.leader();
            self.fail(number, Failure::NotLeader { leader });
        }
    }

    /// Fails all pending commands, since an installed checkpoint may or may not include them.
    pub(super) fn fail_commands(&mut self) {
        for (number, _) in mem::take(&mut self.clients.commands) {
            self.fail(number, Failure::OutcomeUnknown);
        }
    }

    pub(super) fn fail_timed_out(&mut self) {
        self.fail_timed_out_hashings();
        let now_us = self.now.boot_us;
        let leader = self.consensus.leader();
        for ask in self.reads.take_late(now_us) {
            match ask.body {
                PendingReadBody::Read { number, .. }
                | PendingReadBody::Command(Submission { number, .. }) => {
                    self.fail(number, Failure::NotLeader { leader });
                }
                // It has no deadline.
                PendingReadBody::CatchUp => {}
                PendingReadBody::Renewal(renewal) => {
                    if !renewal.request.only_asks
                        && let Some(leadership) = &mut self.leadership
                        && let Some(liveness) = &mut leadership.liveness
                    {
                        liveness.finish_renewal(renewal.request.of.session, None);
                    }
                    self.reject_renewal(renewal.request.from);
                }
                PendingReadBody::Timestamps(ask) => self.reply_timestamps(ask, None),
            }
        }
        self.fail_timestamp_requests(|pending| pending.is_late(now_us));
        while let Some(late) = self.queries.readable.front()
            && late.deadline_us <= now_us
        {
            let number = late.number;
            self.queries.readable.pop_front();
            self.fail(number, Failure::Overloaded);
        }
        let leading = self
            .leader_and_term()
            .filter(|(leader, _)| *leader == self.config.node);
        for number in self.clients.take_late(now_us, leading) {
            self.fail(number, Failure::OutcomeUnknown);
        }
    }

    /// When a request that starts now times out. That leaves enough time for an election.
    pub fn request_deadline_us(&self) -> u64 {
        self.now.boot_us + 3 * self.election_us()
    }
}
