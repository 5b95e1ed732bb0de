//! Reattachment after a client crash. The client queries its session with the ID and secret,
//! attaches, renews, and resumes its grants and waits.

use bytes::Bytes;
use conclave_client::{
    requests::{Acquire, Outcome, Requests},
    session_state::SessionState,
};
use conclave_core::{
    ids::{Attachment, SessionId},
    replica::{Answer, AnswerBody},
};
use conclave_primitives::{
    contention::{Held, QueryResult as LockResult, Waiting},
    coordinator,
};
use conclave_proto::internal::{AttachSession, command};

use super::{Acquiring, ExtraCall, Holding, LockClient, Session, Step};
use crate::sim::{
    checks::lock_name,
    context::{CallBody, CallInfo, SimContext},
    link::{CallOutcome, Pending},
    tally::{Fault, Operation},
};

/// The state that survives a client crash.
#[derive(Debug)]
pub(super) struct SavedSession {
    pub(super) id: i64,
    pub(super) secret: Bytes,
}

/// A reattachment in progress.
#[derive(Debug)]
pub(super) struct Attaching {
    before: SavedSession,
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Stage {
    Ask,
    Attach {
        replaces: u64,
        nonce: u64,
        wanted: Vec<u64>,
    },
    Renew(AttachedState),
}

/// What the session holds when the client attaches.
#[derive(Clone, Debug)]
struct AttachedState {
    attachment: u64,
    last_request: u64,
    ttl_ms: u64,
    wanted: Vec<u64>,
    grants: Vec<Held>,
    waiting: Vec<Waiting>,
}

impl Attaching {
    pub(super) fn begin(before: SavedSession) -> Self {
        Self {
            before,
            stage: Stage::Ask,
        }
    }
}

impl LockClient {
    /// Sends the current stage's call.
    pub(super) fn attach(&mut self, context: &mut SimContext) {
        let Step::Attach(attaching) = &self.step else {
            return;
        };
        let SavedSession { id, secret } = &attaching.before;
        let (id, secret) = (*id, secret.clone());
        let command = |replaces, nonce, wanted| {
            command::Body::AttachSession(AttachSession {
                session_id: id,
                secret,
                replaces,
                nonce,
                wanted,
            })
        };
        let timeout_us = context.rng.between(200_000, 1_000_000);
        let (body, about) = match attaching.stage.clone() {
            Stage::Ask => {
                self.link.begins(context);
                (CallBody::Command(command(0, 0, vec![])), CallInfo::Attach)
            }
            Stage::Attach {
                replaces,
                nonce,
                wanted,
            } => {
                let body = command(replaces, nonce, wanted);
                self.copy_sometimes(&body, CallInfo::Attach, context);
                (CallBody::Command(body), CallInfo::Attach)
            }
            Stage::Renew(has) => {
                let of = Attachment {
                    session: SessionId(id),
                    number: has.attachment,
                };
                (CallBody::Renew(of), CallInfo::Renew { session: id })
            }
        };
        self.pending = Some(self.link.call(body, about, timeout_us, context));
    }

    /// Handles the result of the current stage's call.
    pub(super) fn attach_ended(
        &mut self,
        pending: Pending,
        outcome: CallOutcome,
        context: &mut SimContext,
    ) {
        let body = match outcome {
            Outcome::Answered(Answer { body, .. }) => body,
            // The session has ended.
            Outcome::Refused(_) => {
                self.step = Step::Open;
                return;
            }
            Outcome::NotApplied | Outcome::Unknown => return,
        };
        let Step::Attach(attaching) = &mut self.step else {
            return;
        };
        match (attaching.stage.clone(), body) {
            (
                Stage::Ask,
                AnswerBody::SessionAttached {
                    attachment,
                    holdings:
                        coordinator::QueryResult::Contention(LockResult::Grants { waiting, .. }),
                    ..
                },
            ) => {
                let wanted = waiting.iter().map(|waiting| waiting.request);
                let wanted = wanted.filter(|_| context.rng.chance(700_000)).collect();
                attaching.stage = Stage::Attach {
                    replaces: attachment,
                    nonce: context.rng.next(),
                    wanted,
                };
            }
            (
                Stage::Attach { wanted, .. },
                AnswerBody::SessionAttached {
                    attachment,
                    last_request,
                    ttl_ms,
                    holdings:
                        coordinator::QueryResult::Contention(LockResult::Grants {
                            grants, waiting, ..
                        }),
                },
            ) => {
                attaching.stage = Stage::Renew(AttachedState {
                    attachment,
                    last_request,
                    ttl_ms,
                    wanted,
                    grants,
                    waiting,
                });
            }
            (Stage::Renew(has), AnswerBody::Renewed { .. }) => {
                let (id, secret) = (attaching.before.id, attaching.before.secret.clone());
                self.reattached(id, secret, pending, has, context);
            }
            _ => {}
        }
    }

    fn reattached(
        &mut self,
        id: i64,
        secret: Bytes,
        pending: Pending,
        has: AttachedState,
        context: &mut SimContext,
    ) {
        let sent = self.clock.local(pending.sent_us);
        let state = SessionState::opened(sent, has.ttl_ms * 1_000);
        if state.lost_at(self.clock.local(context.now_us)).is_some() {
            // The session may have expired before the response arrived.
            self.step = Step::Open;
            return;
        }
        context.tally.fault(Fault::ClientReturn);
        context.did(Operation::SessionAttached);
        let mut requests = Requests::attached(has.attachment, has.last_request);
        let kept = has.waiting.iter().map(|waiting| waiting.request);
        kept.for_each(|request| requests.resume(request));
        self.session = Some(Session {
            id,
            secret,
            state,
            requests,
            wake_at: None,
        });
        context.attach(id, self.link.actor, self.link.node);
        for waiting in &has.waiting {
            if !has.wanted.contains(&waiting.request) {
                let what = format!("request {} still waits", waiting.request);
                let verdict = context.checks.once.served(id, &what);
                context.checks.note(verdict);
            }
        }
        self.send_stale_renewal(id, has.attachment, context);
        match (has.grants.first(), has.waiting.first()) {
            (Some(held), _) => self.hold_again(held, context),
            (None, Some(waiting)) => self.wait_again(waiting, context),
            (None, None) => {
                self.link.served(context);
                self.idle_briefly(context);
            }
        }
    }

    /// Sometimes sends a renewal, as the old process might.
    fn send_stale_renewal(&mut self, session: i64, attachment: u64, context: &mut SimContext) {
        if context.rng.chance(500_000) {
            let of = Attachment {
                session: SessionId(session),
                number: attachment - 1,
            };
            let call = self
                .link
                .send(CallBody::Renew(of), CallInfo::Other, context);
            self.extra_call = Some((call, ExtraCall::OldRenewal { session }));
        }
    }

    fn hold_again(&mut self, held: &Held, context: &mut SimContext) {
        let Held {
            grant,
            holds: entries,
        } = held;
        context.did(match entries.len() {
            1 => Operation::GrantResumed,
            _ => Operation::SharedGrantResumed,
        });
        let (lock, token) = (lock_of(&grant.lock, context), grant.token);
        self.believe(lock, token, context);
        self.link.served(context);
        let holding = Holding {
            lock,
            token,
            is_reentrant: (entries.len() > 1).then_some(true),
            entries: entries.clone(),
            undone: None,
            until_us: 0,
        };
        self.hold(holding, context);
    }

    fn wait_again(&mut self, waiting: &Waiting, context: &mut SimContext) {
        context.did(Operation::WaitResumed);
        self.step = Step::Acquire(Acquiring {
            lock: lock_of(&waiting.contends.lock, context),
            acquire: Acquire::new(waiting.request),
            wait_ms: None,
            delay_ms: 0,
            is_reentrant: None,
            // It was sent before.
            attempts: 1,
            withdraw_us: u64::MAX,
            holding: None,
        });
    }
}

pub(super) fn lock_of(name: &str, context: &SimContext) -> usize {
    let mut locks = 0..context.settings.locks;
    locks
        .find(|lock| lock_name(*lock) == name)
        .expect("clients use only known locks")
}
