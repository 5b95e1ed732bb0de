//! An operator who interferes with the locks of [`super::sets`] during faults. It force-releases
//! grants, deletes and overwrites keys, and revokes sessions. It also checks tokens.

use bytes::Bytes;
use conclave_client::requests::Outcome;
use conclave_core::{
    keyspace::txn::OperationReply,
    replica::{Answer, AnswerBody, Query},
};
use conclave_primitives::{Coordinator, contention, coordinator};
use conclave_proto::internal::{
    DeleteRange, LockForceRelease, Put, RevokeLease, command::Body, primitive_command::Contention,
};

use crate::{
    checkers::shared_locks::{Key, Place},
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{Pending, outcome},
        tally::Operation,
        workloads::{
            pace::{Pace, Paced},
            sets::name_of,
        },
    },
};

#[derive(Debug)]
pub(crate) struct Meddler {
    pace: Pace<InFlight>,
    /// The session that it bound a key to. It must be revoked, since its client would never delete
    /// that key.
    to_revoke: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum InFlight {
    /// With the token.
    Check(u64),
    Revoke,
    Other,
}

fn any_key(context: &mut SimContext) -> Option<(Place, Key)> {
    let keys = context.checks.sharing.keys();
    let (place, key) = keys.iter().nth(context.rng.index(keys.len().max(1)))?;
    Some((*place, key.clone()))
}

fn delete(key: Bytes, end: Bytes) -> Body {
    Body::DeleteRange(DeleteRange {
        key,
        end,
        ..DeleteRange::default()
    })
}

impl Meddler {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            to_revoke: None,
        }
    }

    fn meddle(&mut self, (lock, token): Place, key: Key, context: &mut SimContext) -> Body {
        let name = name_of(lock);
        let other = any_key(context).and_then(|(_, other)| other.session);
        let session = [key.session, other][context.rng.index(2)];
        match (context.rng.below(10), session) {
            (0..3, Some(lease)) => {
                self.to_revoke = Some(lease);
                Body::Put(Put {
                    key: key.name,
                    lease,
                    ..Put::default()
                })
            }
            (3..5, _) => delete(key.name, Bytes::new()),
            (5, _) => delete(format!("{name}/").into(), format!("{name}0").into()),
            _ => coordinator::command(Contention::LockForceRelease(LockForceRelease {
                name,
                reason: "taken by the operator".to_owned(),
                token: [0, token, token][context.rng.index(3)],
                skip_delay: context.rng.chance(400_000),
            })),
        }
    }

    fn handle_response(call: InFlight, response: Answer<Coordinator>, context: &mut SimContext) {
        use contention::QueryResult::Checked;
        match (call, response.body) {
            (
                InFlight::Check(token),
                AnswerBody::Query(coordinator::QueryResult::Contention(Checked(is_held))),
            ) => {
                let sharing = &context.checks.sharing;
                let verdict = sharing.checked(token, response.revision, is_held);
                context.checks.note(verdict);
                context.did(Operation::RwChecked);
            }
            (InFlight::Revoke, AnswerBody::Done) => context.did(Operation::RwRevoked),
            (_, AnswerBody::Machine(Ok(_))) => context.did(Operation::RwForced),
            (_, AnswerBody::Operation(Ok(OperationReply::DeleteRange { deleted: 0, .. }))) => {}
            (_, AnswerBody::Operation(Ok(OperationReply::DeleteRange { .. }))) => {
                context.did(Operation::RwKeyDeleted);
            }
            (_, AnswerBody::Operation(Ok(_))) => context.did(Operation::RwKeyWritten),
            _ => {}
        }
    }
}

impl Paced for Meddler {
    type Call = InFlight;

    fn pace(&mut self) -> &mut Pace<InFlight> {
        &mut self.pace
    }

    fn must_be_served(&self) -> bool {
        false
    }

    fn begin(&mut self, context: &mut SimContext) {
        let (body, call) = match (self.to_revoke, any_key(context)) {
            (Some(session_id), _) => {
                let revoke = Body::RevokeLease(RevokeLease { session_id });
                (CallBody::Command(revoke), InFlight::Revoke)
            }
            (None, Some((place, key)))
                if context.faults_active() && context.rng.chance(500_000) =>
            {
                let body = self.meddle(place, key, context);
                (CallBody::Command(body), InFlight::Other)
            }
            (None, Some(((lock, token), _))) => {
                let name = name_of(lock);
                let query =
                    coordinator::Query::Contention(contention::Query::Check { name, token });
                (
                    CallBody::Read(Query::Machine(query)),
                    InFlight::Check(token),
                )
            }
            (None, None) => return self.pace.idle(100_000, context),
        };
        self.pace.call(body, CallInfo::Meddling, call, context);
    }

    fn ended(&mut self, call: InFlight, _: Pending, reply: Reply, context: &mut SimContext) {
        match outcome(reply) {
            (Outcome::Answered(response), _) => Self::handle_response(call, response, context),
            (Outcome::Refused(_), _) => {}
            (Outcome::NotApplied | Outcome::Unknown, hint) => {
                return self.pace.failed(hint, context);
            }
        }
        if matches!(call, InFlight::Revoke) {
            self.to_revoke = None;
        }
        self.pace.link.served(context);
        let idle_us = context.rng.below(300_000);
        self.pace.idle(idle_us, context);
    }
}
