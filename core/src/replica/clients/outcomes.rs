//! Responds to this node's commands once they are applied, or once the waits that they began end.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use conclave_proto::internal::Origin;

use super::Clients;
use crate::{
    ids::{RequestNumber, SessionId, Term},
    limits,
    machine::{Machine, Outcome, WaiterId},
    replica::{Answer, AnswerBody, Failure, base::Base},
    state::Resolved,
};

/// Requests that wait in a state machine queue, such as for a lock.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    in_queues: BTreeMap<WaiterId, Vec<RequestNumber>>,
    /// Those that entered their queue in the last iteration.
    newly_queued: Vec<RequestNumber>,
    /// Those that were waiting when the state was discarded.
    set_aside: Vec<SetAside>,
}

/// The requests that shared one waiter.
#[derive(Debug)]
struct SetAside {
    /// Their session and request ID, if any.
    request: Option<(SessionId, u64)>,
    asked_by: Vec<RequestNumber>,
}

impl Waiters {
    fn settle<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        number: RequestNumber,
        outcome: Outcome<Answer<M>>,
    ) {
        let place = match outcome {
            Outcome::Done(response) => return base.output.answers.push((number, Ok(response))),
            Outcome::Waiting(place) => place,
        };
        // Requests without an ID come from different callers, which all wait. Those with the same
        // ID are retries by one client, which has abandoned the older ones.
        let has_number = base.state.sessions().waits_at(&place).is_some();
        self.newly_queued.push(number);
        let waiting = self.in_queues.entry(place).or_default();
        waiting.push(number);
        if has_number && waiting.len() > limits::REQUESTS_PER_PLACE_MAX {
            base.fail(waiting.remove(0), Failure::OutcomeUnknown);
        }
    }

    /// Responds to this node's waiting clients. Returns whether there were any.
    fn resolve<M: Machine>(&mut self, base: &mut Base<M>, ended: Resolved<M>, term: Term) -> bool {
        let Some(waiting) = self.in_queues.remove(&ended.place) else {
            return false;
        };
        for number in waiting {
            let response = Answer {
                revision: ended.revision,
                term,
                has_waited: true,
                body: AnswerBody::Machine(ended.result.clone()),
            };
            base.output.answers.push((number, Ok(response)));
        }
        true
    }

    /// Responds to those that were set aside from the new state, or registers them again.
    pub(super) fn resume<M: Machine>(&mut self, base: &mut Base<M>) {
        for SetAside { request, asked_by } in mem::take(&mut self.set_aside) {
            for asked in asked_by {
                match request.and_then(|(session, number)| base.state.outcome_of(session, number)) {
                    Some(outcome) => self.settle(base, asked, outcome),
                    // The new state has no outcome for the request, which may even have been granted
                    // and already ended.
                    None => base.fail(asked, Failure::OutcomeUnknown),
                }
            }
        }
    }
}

impl Clients {
    /// Passes on the results of an applied entry, whose term is `term`. If this node `leads`, returns
    /// whether the entry ended a wait that another member's client may have.
    pub(crate) fn settle<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        term: Term,
        outcomes: Vec<(Origin, Outcome<Answer<M>>)>,
        resolved: Vec<Resolved<M>>,
        leads: bool,
    ) -> bool {
        // Waits created by this entry do not count: forwarding members are notified directly.
        let mut is_new = BTreeSet::new();
        base.output.answers.reserve(outcomes.len());
        for (origin, outcome) in outcomes {
            if !base.is_own_origin(&origin) {
                if let (Outcome::Waiting(place), true) = (outcome, leads) {
                    is_new.insert(place);
                }
            } else if self.commands.remove(&origin.number).is_some() {
                self.waiters.settle(base, origin.number, outcome);
            }
        }
        let mut is_awaited = false;
        for ended in resolved {
            let elsewhere = !is_new.contains(&ended.place) && M::may_be_awaited(&ended.place);
            is_awaited |= !self.waiters.resolve(base, ended, term) && elsewhere;
        }
        is_awaited && leads
    }

    pub(crate) fn newly_queued(&self) -> &[RequestNumber] {
        &self.waiters.newly_queued
    }

    pub(crate) fn forget_newly_queued(&mut self) {
        self.waiters.newly_queued.clear();
    }

    /// Keeps the waiting requests, with their IDs from the state that is about to be replaced.
    pub(crate) fn set_waiters_aside<M: Machine>(&mut self, base: &Base<M>) {
        for (place, asked_by) in mem::take(&mut self.waiters.in_queues) {
            let request = base.state.sessions().waits_at(&place);
            self.waiters.set_aside.push(SetAside { request, asked_by });
        }
    }
}
