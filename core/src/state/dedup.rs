//! Runs commands with a request ID at most once, using the session's slots (`crate::requests`).

use std::ops::ControlFlow;

use conclave_proto::internal::Request;

use super::{Applied, State};
use crate::{
    answer::{Answer, AnswerBody},
    auth::Caller,
    ids::{SessionId, Term},
    machine::{Cause, Machine, Outcome, WaiterId},
    requests::{Answered, KeptReply, RequestStatus, Slot},
};

impl<M: Machine> State<M> {
    /// Runs a state machine command, unless it already ran, was acknowledged or has an outdated
    /// attachment. An ended session has no slots, so its commands are treated as having no ID.
    pub(super) fn execute_once(
        &mut self,
        term: Term,
        command: M::Command,
        caller: &Caller,
        applied: &mut Applied<M>,
    ) -> Outcome<Answer<M>> {
        let denied = |denied| Outcome::Done(self.response(term, AnswerBody::Denied(denied)));
        let permit = match self.system.auth.permit(caller) {
            Ok(permit) => permit,
            Err(why) => return denied(why),
        };
        if let Err(why) = self.permits_sender(&permit, &command) {
            return denied(why);
        }
        let permitted = self.permits_effects(&permit, &command);
        let new_owner = M::request(&command).and_then(|(id, _)| self.new_owner(&permit, id));
        // The session may be another user's, so a denied request must not touch its request IDs.
        if let (Some(_), Err(why)) = (&new_owner, permitted) {
            return denied(why);
        }
        let admitted = M::request(&command).map(|(id, request)| self.admit(term, id, request));
        let request_id = match admitted.unwrap_or(ControlFlow::Continue(None)) {
            ControlFlow::Continue(request_id) => request_id,
            ControlFlow::Break(known) => {
                if let Outcome::Waiting(place) = &known {
                    self.retried(&command, place, applied);
                }
                return known;
            }
        };
        // Deny the command only after deduplication, so that a retry of a request that already ran gets
        // its original response.
        if let Err(why) = permitted {
            return Outcome::Done(self.response(term, AnswerBody::Denied(why)));
        }
        if let Some(((id, _), user)) = request_id.zip(new_owner) {
            self.sessions.set_owner(id, user);
        }
        self.call.sender = M::sessions(&command).sender;
        let outcome = self.execute(command, request_id, applied);
        let body = match outcome {
            Outcome::Waiting(place) => return Outcome::Waiting(place),
            Outcome::Done(body) => body,
        };
        if let Some((id, number)) = request_id
            && let Some(reply) = kept::<M>(&body)
        {
            let completed = self.completed_now(reply);
            self.sessions.change(id, |requests| {
                requests.set(number, Slot::Answered(completed));
            });
        }
        Outcome::Done(self.response(term, body))
    }

    fn retried(&mut self, command: &M::Command, place: &WaiterId, applied: &mut Applied<M>) {
        let mut context = self.context();
        self.machine.retried(&mut context, command, place);
        let (written, _) = context.into_parts();
        let changes = self.keep(written);
        self.settle(&changes, Cause::Txn, applied);
    }

    /// The current outcome of a request that was waiting; `None` if the state no longer has it.
    pub(crate) fn outcome_of(&self, id: SessionId, number: u64) -> Option<Outcome<Answer<M>>> {
        match self.sessions.get(id)?.requests.status(number) {
            RequestStatus::Waiting(place) => Some(Outcome::Waiting(place.clone())),
            RequestStatus::Answered(completed) => {
                Some(Outcome::Done(replay_response(self.term, completed)))
            }
            RequestStatus::New | RequestStatus::Over => None,
        }
    }

    /// Processes a request's acknowledgements. Breaks with its outcome if it must not run, and
    /// otherwise continues with its live session and ID, if it has both.
    fn admit(
        &mut self,
        term: Term,
        id: SessionId,
        request: &Request,
    ) -> ControlFlow<Outcome<Answer<M>>, Option<(SessionId, u64)>> {
        let version = self.system.apply_version();
        let number = request.number;
        let admitted = self.sessions.change(id, |it| it.admit(request, version));
        ControlFlow::Break(match admitted {
            None => return ControlFlow::Continue(None),
            Some(Ok(Slot::Expected)) => {
                return ControlFlow::Continue((number != 0).then_some((id, number)));
            }
            Some(Ok(Slot::Waiting(place))) => Outcome::Waiting(place),
            Some(Ok(Slot::Answered(completed))) => Outcome::Done(replay_response(term, &completed)),
            Some(Err(why)) => Outcome::Done(self.response(term, AnswerBody::NotRun(why))),
        })
    }
}

/// Replays the stored response, with its original revision.
fn replay_response<M: Machine>(term: Term, completed: &Answered) -> Answer<M> {
    let body = match &completed.reply {
        KeptReply::Machine(kept) => AnswerBody::Machine(M::recall(kept)),
        KeptReply::NoSpace => AnswerBody::NoSpace,
    };
    Answer {
        revision: completed.revision,
        term,
        has_waited: false,
        body,
    }
}

/// The part of a response that is stored in the request's slot.
fn kept<M: Machine>(body: &AnswerBody<M>) -> Option<KeptReply> {
    match body {
        AnswerBody::Machine(result) => Some(KeptReply::Machine(M::keep(result))),
        AnswerBody::NoSpace => Some(KeptReply::NoSpace),
        _ => None,
    }
}
