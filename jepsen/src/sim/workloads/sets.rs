//! The workload for shared locks, semaphores and sets. A client acquires up to three locks in
//! random modes and order, holds them, perhaps downgrades, and releases. It may try, time out,
//! cancel or crash. Some clients use etcd's lock service on the same names.
//!
//! Once faults have stopped, clients wait without a timeout, and only a grant counts as being
//! served. So a deadlock or starvation violates `liveness`.

use bytes::Bytes;
use conclave_client::requests::{Outcome, Requests};
use conclave_core::{ids::SessionId, limits, replica::AnswerBody, requests::NotRun};
use conclave_primitives::{
    contention::{Rejection, Reply as LockReply},
    coordinator,
};
use conclave_proto::internal::{
    CloseSession, DeleteRange, LockAcquire, LockAcquireSet, LockCancel, LockDowngrade, LockRelease,
    LockSpec, command::Body, primitive_command::Contention,
};

use crate::{
    rng::Rng,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{FinalRejection, NO_SPACE_BACKOFF_US, Pending, has_no_space, outcome},
        tally::{Fault, Operation},
        workloads::{
            client::internal,
            pace::{Pace, Paced},
        },
    },
};

const PREFIX: &str = "rw-";
const LOCKS: usize = 4;
/// Only calls renew a session.
pub(crate) const TTL_MS: u64 = 1_500;
/// How long after a renewing call the client trusts its session. Clocks drift by at most 5 %.
const TRUSTED_US: u64 = TTL_MS * 900;

pub(crate) fn name_of(lock: usize) -> String {
    format!("{PREFIX}{lock}")
}

/// The lock of this workload that a name or key belongs to.
pub(crate) fn lock_of(key: &[u8]) -> Option<usize> {
    let digit = key.strip_prefix(PREFIX.as_bytes())?.first()?;
    Some(usize::from(digit - b'0'))
}

#[derive(Debug)]
pub(crate) struct SetClient {
    pace: Pace<()>,
    /// It uses etcd's lock service, with one session per lock, since late calls have no request ID.
    is_plain: bool,
    session: i64,
    requests: Requests,
    /// The request ID for the current step.
    request: u64,
    /// The current acquire, without its session and request ID.
    wanted: LockAcquireSet,
    step: Step,
}

#[derive(Clone, Debug)]
enum Step {
    Open,
    Idle,
    Acquire,
    Cancel,
    Hold(Grant),
    /// With the name of the lock.
    Downgrade(Grant, String),
    Release(Grant),
    Close,
}

#[derive(Clone, Debug)]
struct Grant {
    key: Bytes,
    token: u64,
    /// The true time until which the client trusts it.
    until_us: u64,
}

fn draw_lock(lock: usize, rng: &mut Rng) -> LockSpec {
    let (shared, limit) = match rng.below(10) {
        0..2 => (false, 0),
        2..5 => (true, 0),
        _ => (true, rng.between(2, 4)),
    };
    LockSpec {
        name: name_of(lock),
        shared,
        permits: rng.between(1, 3).min(limit) as u32,
        limit: limit as u32,
    }
}

fn draw_acquire(is_plain: bool, context: &mut SimContext) -> LockAcquireSet {
    let may_give_up = context.faults_active();
    let rng = &mut context.rng;
    let mut free: Vec<usize> = (0..LOCKS).collect();
    let count = [1, 1, 1, 2, 2, 3][rng.index(6)];
    let locks = (0..count).map(|_| draw_lock(free.swap_remove(rng.index(free.len())), rng));
    let mut locks: Vec<_> = locks.collect();
    if is_plain {
        locks.truncate(1);
    }
    let waits = [None, None, Some(0), Some(rng.between(1, 200))];
    LockAcquireSet {
        locks,
        owner: ["", "a b/é"][rng.index(2)].to_owned(),
        wait_ms: waits[rng.index(waits.len())].filter(|_| may_give_up),
        delay_ms: [0, rng.between(1, 500)][rng.index(2)],
        ..LockAcquireSet::default()
    }
}

impl SetClient {
    pub(crate) fn new(actor: usize, is_plain: bool, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            is_plain,
            session: 0,
            requests: Requests::default(),
            request: 0,
            wanted: LockAcquireSet::default(),
            step: Step::Open,
        }
    }

    /// Starts a step that has a new request ID.
    fn enter(&mut self, step: Step) {
        self.requests.end(self.request);
        self.request = self.requests.begin();
        self.step = step;
    }

    /// Decides whether to retry the current step or to move on.
    fn advance(&mut self, context: &mut SimContext) {
        let misbehaves = |context: &mut SimContext, per_million| {
            context.faults_active() && context.rng.chance(per_million)
        };
        if let Step::Hold(grant) = &self.step
            && context.now_us < grant.until_us
        {
            let verdict = context.checks.sharing.believes(grant.token);
            context.checks.note(verdict);
        }
        match self.step.clone() {
            Step::Acquire | Step::Hold(_) if misbehaves(context, 8_000) => {
                context.tally.fault(Fault::ClientDeath);
                self.step = Step::Open;
            }
            Step::Acquire | Step::Hold(_) if misbehaves(context, 8_000) => self.step = Step::Close,
            Step::Acquire if misbehaves(context, 200_000) => self.give_up(),
            Step::Idle => {
                self.wanted = draw_acquire(self.is_plain, context);
                self.enter(Step::Acquire);
            }
            Step::Hold(grant) => {
                let lock = self.any_lock(context).clone();
                if !self.is_plain && !lock.shared && context.rng.chance(400_000) {
                    self.enter(Step::Downgrade(grant, lock.name));
                } else {
                    self.enter(Step::Release(grant));
                }
            }
            _ => {}
        }
    }

    fn give_up(&mut self) {
        self.step = if self.is_plain {
            Step::Close
        } else {
            Step::Cancel
        };
    }

    fn any_lock(&self, context: &mut SimContext) -> &LockSpec {
        &self.wanted.locks[context.rng.index(self.wanted.locks.len())]
    }

    fn acquire(&mut self) -> Contention {
        let set = LockAcquireSet {
            session_id: self.session,
            request: Some(internal(self.requests.number(self.request))),
            ..self.wanted.clone()
        };
        match &set.locks[..] {
            [lock] if self.is_plain => Contention::LockAcquire(LockAcquire {
                name: lock.name.clone(),
                session_id: self.session,
                tag: self.pace.fresh_value() | (limits::REQUEST_NUMBER_MAX + 1),
                plain: true,
                ..LockAcquire::default()
            }),
            // A mutex can be requested with either command.
            [lock] if !lock.shared && set.owner.is_empty() => {
                Contention::LockAcquire(LockAcquire {
                    name: lock.name.clone(),
                    session_id: self.session,
                    request: set.request,
                    wait_ms: set.wait_ms,
                    delay_ms: set.delay_ms,
                    ..LockAcquire::default()
                })
            }
            _ => Contention::LockAcquireSet(set),
        }
    }

    /// The command of a step that holds or waits. Releases and cancels name any lock of the set.
    fn lock_command(&mut self, context: &mut SimContext) -> Contention {
        let (session_id, owner) = (self.session, self.wanted.owner.clone());
        let request = Some(internal(self.requests.number(self.request)));
        match &self.step {
            Step::Cancel => Contention::LockCancel(LockCancel {
                name: self.any_lock(context).name.clone(),
                session_id,
                owner,
                hold: self.request,
                request: Some(internal(self.requests.number(0))),
            }),
            Step::Downgrade(grant, name) => Contention::LockDowngrade(LockDowngrade {
                name: name.clone(),
                session_id,
                owner,
                token: grant.token,
                request,
            }),
            Step::Release(grant) => Contention::LockRelease(LockRelease {
                name: self.any_lock(context).name.clone(),
                session_id,
                owner,
                token: grant.token,
                hold: 0,
                request,
            }),
            _ => self.acquire(),
        }
    }

    /// The session and request ID of the acquire.
    fn id(&self) -> Option<(i64, u64)> {
        (!self.is_plain).then_some((self.session, self.request))
    }

    fn granted(&mut self, grant: Grant, context: &mut SimContext) {
        let verdict = context
            .checks
            .sharing
            .responded(self.id(), Some(grant.token));
        context.checks.note(verdict);
        context.did(match &self.wanted.locks[..] {
            _ if self.is_plain => Operation::RwPlain,
            [lock] if !lock.shared => Operation::RwExclusive,
            [lock] if lock.limit == 0 => Operation::RwShared,
            [_] => Operation::RwPermits,
            _ => Operation::RwSet,
        });
        self.pace.link.served(context);
        self.step = Step::Hold(grant);
    }

    fn handle_response(
        &mut self,
        body: AnswerBody<coordinator::Coordinator>,
        context: &mut SimContext,
    ) {
        let reply = match body {
            AnswerBody::Machine(Ok(coordinator::Reply::Contention(reply))) => Some(reply),
            AnswerBody::SessionOpened { session, .. } => {
                (self.session, self.requests) = (session.0, Requests::default());
                self.step = Step::Idle;
                return;
            }
            _ => None,
        };
        match reply {
            Some(LockReply::Downgraded) => context.did(Operation::RwDowngraded),
            Some(LockReply::Cancelled) => context.did(Operation::RwCancelled),
            Some(LockReply::Released) => context.did(Operation::RwReleased),
            Some(LockReply::ReleasedAfterLoss) => context.did(Operation::RwReleasedAfterLoss),
            _ => {}
        }
        self.step_is_over();
    }

    fn rejected(&mut self, why: &Rejection, context: &mut SimContext) {
        match why {
            Rejection::SessionEnded(_) => self.step = Step::Open,
            Rejection::Held => context.did(Operation::RwBusy),
            Rejection::WaitTimedOut => context.did(Operation::RwTimedOut),
            Rejection::PlaceLost(_) => context.did(Operation::RwPlaceLost),
            _ => {}
        }
        if matches!(self.step, Step::Acquire) {
            let verdict = context.checks.sharing.responded(self.id(), None);
            context.checks.note(verdict);
        }
        self.step_is_over();
    }

    fn step_is_over(&mut self) {
        self.step = match &self.step {
            Step::Open | Step::Close => Step::Open,
            Step::Downgrade(grant, _) => Step::Hold(grant.clone()),
            _ if self.is_plain => Step::Close,
            _ => Step::Idle,
        };
    }

    /// The cluster is out of space, or not upgraded. That may last until the end of the run.
    fn back_off(&mut self, context: &mut SimContext) {
        if matches!(self.step, Step::Acquire) {
            self.give_up();
        } else if matches!(self.step, Step::Downgrade(..)) {
            self.step_is_over();
        }
        self.pace.link.served(context);
        self.pace.idle(NO_SPACE_BACKOFF_US, context);
    }
}

impl Paced for SetClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        self.advance(context);
        let (body, about) = match &self.step {
            Step::Open => return self.pace.open_session(TTL_MS, (), context),
            Step::Close => {
                let close = CloseSession {
                    session_id: self.session,
                    attachment: self.requests.attachment(),
                };
                (Body::CloseSession(close), CallInfo::Other)
            }
            Step::Release(grant) if self.is_plain => {
                let delete = DeleteRange {
                    key: grant.key.clone(),
                    ..DeleteRange::default()
                };
                (Body::DeleteRange(delete), CallInfo::PlainUnlock)
            }
            _ => {
                let body = coordinator::command(self.lock_command(context));
                if context.faults_active() && context.rng.chance(50_000) {
                    let link = &mut self.pace.link;
                    link.send_copy(body.clone(), CallInfo::Other, context);
                }
                (body, CallInfo::Other)
            }
        };
        let body = match body {
            Body::Machine(_) => CallBody::CommandOf(SessionId(self.session), body),
            _ => CallBody::Command(body),
        };
        let timeout_us = context.rng.between(50_000, 500_000);
        self.pace.call_for(timeout_us, body, about, (), context);
    }

    fn ended(&mut self, (): (), pending: Pending, reply: Reply, context: &mut SimContext) {
        if has_no_space(&reply) {
            return self.back_off(context);
        }
        match outcome(reply) {
            (Outcome::Answered(response), _) => match response.body {
                AnswerBody::Machine(Ok(coordinator::Reply::Contention(LockReply::Granted {
                    key,
                    token,
                }))) => {
                    let until_us = pending.sent_us + TRUSTED_US;
                    let grant = Grant {
                        key,
                        token,
                        until_us,
                    };
                    self.granted(grant, context);
                }
                body => self.handle_response(body, context),
            },
            (
                Outcome::Refused(FinalRejection::Rejected(coordinator::Rejection::Contention(why))),
                _,
            ) => self.rejected(&why, context),
            (Outcome::Refused(FinalRejection::NotRun(NotRun::UpgradeUnfinished)), _) => {
                return self.back_off(context);
            }
            (Outcome::Refused(why), _) => unreachable!("unexpected rejection: {why:?}"),
            (Outcome::NotApplied | Outcome::Unknown, hint) => {
                return self.pace.failed(hint, context);
            }
        }
        self.pace.link.gone(context);
        let idle_us = context.rng.skewed(30_000);
        self.pace.idle(idle_us, context);
    }
}
