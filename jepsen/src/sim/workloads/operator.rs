//! A simulated operator that lists and force-releases locks, compacts history, and changes users.

use conclave_client::requests::Outcome;
use conclave_core::replica::{Answer, AnswerBody, Query};
use conclave_primitives::{
    contention::{Query as LockQuery, QueryResult as LockResult, Rejection},
    coordinator,
};
use conclave_proto::internal::{
    AcceptClocks, Compact, LockForceRelease, NoSpace, command, primitive_command,
};

use crate::sim::{
    checks::lock_name,
    context::{CallBody, CallInfo, Reply, SimContext},
    link::{FinalRejection, Pending, outcome},
    tally::Operation,
    users,
    workloads::pace::{Pace, Paced},
};

#[derive(Debug)]
pub(crate) struct Operator {
    pace: Pace<()>,
    /// The revision of the last response.
    revision: u64,
    /// The number of user changes so far.
    changes: u64,
    /// Whether it has compacted history, so that it clears the space alarm next.
    made_room: bool,
}

impl Operator {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        context.operator = actor;
        let settings = &context.settings;
        let until_us = if settings.has_small_quota() {
            // Clients cannot finish without space, so the operator runs longer.
            settings.end_us.saturating_sub(2_000_000)
        } else {
            settings.drain_us
        };
        Self {
            pace: Pace::within(actor, 1_000_000, until_us, context),
            revision: 0,
            changes: 0,
            made_room: false,
        }
    }

    /// It hurries through this, so that most of a run has authentication.
    fn is_adding_users(&self, context: &SimContext) -> bool {
        let settings = &context.settings;
        settings.users && self.changes < users::SET_UP_CHANGES
    }
}

impl Paced for Operator {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<Self::Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        let name = lock_name(context.rng.index(context.settings.locks));
        let body = if self.is_adding_users(context)
            || context.settings.users && context.rng.chance(400_000)
        {
            CallBody::Command(command::Body::ChangeAuth(users::change(self.changes)))
        } else if !self.made_room && !context.draining && context.rng.chance(300_000) {
            let reason = "taken by the operator".to_owned();
            let force = LockForceRelease {
                name,
                reason,
                token: 0,
                skip_delay: context.rng.chance(500_000),
            };
            let force = primitive_command::Contention::LockForceRelease(force);
            CallBody::Command(coordinator::command(force))
        } else if context.settings.has_small_quota()
            && (self.made_room || context.draining || context.rng.chance(600_000))
        {
            // First compact to make room, then clear the alarm.
            let revision = self.revision;
            self.made_room = !self.made_room;
            CallBody::Command(if self.made_room {
                command::Body::Compact(Compact { revision })
            } else {
                command::Body::NoSpace(NoSpace {
                    raised: false,
                    member: 0,
                })
            })
        } else if context.rng.chance(200_000) {
            // Sometimes this revision is already compacted, and the server rejects the request.
            let revision = self.revision.saturating_sub(context.rng.below(300));
            CallBody::Command(command::Body::Compact(Compact { revision }))
        } else if context.rng.chance(100_000) {
            CallBody::Command(command::Body::AcceptClocks(AcceptClocks::default()))
        } else {
            let query = coordinator::Query::Contention(LockQuery::Locks {
                name: None,
                after: String::new(),
                limit: 0,
            });
            CallBody::Read(Query::Machine(query))
        };
        self.pace
            .call_for(1_000_000, body, CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let outcome = outcome(reply);
        if let Outcome::Answered(response) = &outcome.0 {
            self.revision = response.revision;
        }
        match outcome {
            (
                Outcome::Answered(Answer {
                    body: AnswerBody::Machine(_),
                    ..
                }),
                _,
            ) => context.did(Operation::ForceReleased),
            (
                Outcome::Answered(Answer {
                    body:
                        AnswerBody::Query(coordinator::QueryResult::Contention(LockResult::Locks {
                            ..
                        })),
                    ..
                }),
                _,
            ) => {
                context.did(Operation::Listed);
            }
            (
                Outcome::Answered(Answer {
                    body: AnswerBody::Compacted(Ok(())),
                    ..
                }),
                _,
            ) => context.did(Operation::Compacted),
            (
                Outcome::Answered(Answer {
                    body: AnswerBody::Alarms(_),
                    ..
                }),
                _,
            ) => context.did(Operation::Disarmed),
            (
                Outcome::Answered(Answer {
                    body: AnswerBody::Date { .. },
                    ..
                }),
                _,
            ) => context.did(Operation::ClocksAccepted),
            (
                Outcome::Answered(Answer {
                    body: AnswerBody::AuthChanged(_),
                    ..
                }),
                _,
            ) => self.changes += 1,
            (
                Outcome::Answered(_)
                | Outcome::Refused(FinalRejection::Rejected(coordinator::Rejection::Contention(
                    Rejection::NotHeld,
                ))),
                _,
            ) => {}
            (_, hint) => self.pace.not_served(hint, context),
        }
        self.pace.link.served(context);
        let idle_us = if context.settings.has_small_quota() || self.is_adding_users(context) {
            context.rng.between(50_000, 500_000)
        } else {
            context.rng.between(200_000, 1_500_000)
        };
        self.pace.idle(idle_us, context);
    }
}
