//! The workload for etcd's lock service. Its calls have no request IDs: without a response, the
//! client retries with the same lease. The server eventually withdraws calls whose client is gone.

use std::mem;

use bytes::Bytes;
use conclave_client::requests::Outcome;
use conclave_core::{
    ids::SessionId,
    keyspace::txn::OperationReply,
    limits,
    replica::{Answer, AnswerBody},
};
use conclave_primitives::{Coordinator, contention::Reply as LockReply, coordinator};
use conclave_proto::internal::{DeleteRange, LockAcquire, LockCancel, command, primitive_command};

use crate::sim::{
    checks::lock_name,
    context::{CallBody, CallInfo, Event, Reply, SimContext},
    link::{FinalRejection, NO_SPACE_BACKOFF_US, Pending, has_no_space, outcome},
    tally::Operation,
    workloads::pace::{Pace, Paced},
};

/// The maximum number of locks taken with one lease. The lease then expires, along with any key
/// that a lost call left behind.
const LOCKS_MAX: u64 = 4;
/// The share of a lease's TTL that the client trusts, in percent. Clocks drift by at most 5 %.
const TRUSTED: u64 = 90;
/// How long a server may take to notice that a client disconnected, and again to withdraw its call.
pub(crate) const NOTICED_US: u64 = 1_000_000;

/// Identifies a call without a request ID, so that it can be withdrawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plain {
    pub(crate) lock: usize,
    pub(crate) session: i64,
    tag: u64,
}

impl Plain {
    fn acquire(self) -> command::Body {
        let command = LockAcquire {
            name: lock_name(self.lock),
            session_id: self.session,
            tag: self.tag,
            plain: true,
            ..LockAcquire::default()
        };
        coordinator::command(primitive_command::Contention::LockAcquire(command))
    }

    /// The command that a server sends when the client is gone.
    pub(crate) fn withdrawal(self) -> command::Body {
        let command = LockCancel {
            name: lock_name(self.lock),
            session_id: self.session,
            hold: self.tag,
            ..LockCancel::default()
        };
        coordinator::command(primitive_command::Contention::LockCancel(command))
    }
}

#[derive(Debug)]
pub(crate) struct PlainClient {
    pace: Pace<InFlight>,
    lease: Option<Lease>,
}

#[derive(Debug)]
struct Lease {
    id: i64,
    ttl_us: u64,
    /// The true time until which the client trusts the lease.
    until_us: u64,
    locks_left: u64,
    /// The lock that was requested without a response.
    requested_lock: Option<usize>,
    /// The server may yet withdraw an earlier call for that lock.
    has_retried: bool,
    holds: Option<Held>,
    /// An earlier call may still delete the key of a later grant, as does an unlock that had no
    /// response: it has no token.
    may_unlock_late: bool,
}

#[derive(Debug)]
struct Held {
    lock: usize,
    key: Bytes,
    token: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum InFlight {
    Open,
    Lock(usize),
    Unlock,
}

impl Lease {
    fn renewed(&mut self, sent_us: u64) {
        let until_us = sent_us + self.ttl_us * TRUSTED / 100;
        self.until_us = self.until_us.max(until_us);
    }

    fn is_usable(&self, now_us: u64) -> bool {
        let has_work = self.locks_left > 0 || self.holds.is_some();
        has_work && now_us < self.until_us
    }
}

impl PlainClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        let begin_us = context.rng.below(500_000);
        // The last lease must expire before the run ends.
        let until_us = context.settings.drain_us.saturating_sub(2_000_000);
        Self {
            pace: Pace::within(actor, begin_us, until_us, context),
            lease: None,
        }
    }

    fn lock(&mut self, context: &mut SimContext) {
        let Some(lease) = &mut self.lease else { return };
        let locks = context.settings.locks;
        // Only even indexes are locks. The others are elections.
        let any = context.rng.index(locks.div_ceil(2)) * 2;
        let lock = *lease.requested_lock.get_or_insert(any);
        let plain = Plain {
            lock,
            session: lease.id,
            tag: self.pace.fresh_value() | (limits::REQUEST_NUMBER_MAX + 1),
        };
        let body = CallBody::CommandOf(SessionId(lease.id), plain.acquire());
        // An impatient call ends while it waits in line, so that its retry races with its withdrawal.
        let timeout_us = if context.rng.chance(250_000) {
            context.rng.between(5_000, 50_000)
        } else {
            context.rng.between(20_000, 1_500_000)
        };
        let (about, in_flight) = (CallInfo::PlainLock(plain), InFlight::Lock(lock));
        self.pace
            .call_for(timeout_us, body, about, in_flight, context);
    }

    fn unlock(&mut self, context: &mut SimContext) {
        let holds = self.lease.as_mut().and_then(|lease| lease.holds.as_mut());
        let Some(held) = holds else { return };
        context.checks.one_holder.gives_up(held.lock, held.token);
        let delete = DeleteRange {
            key: held.key.clone(),
            ..DeleteRange::default()
        };
        let body = CallBody::Command(command::Body::DeleteRange(delete));
        self.pace
            .call(body, CallInfo::PlainUnlock, InFlight::Unlock, context);
    }

    fn handle_response(
        &mut self,
        in_flight: InFlight,
        pending: Pending,
        response: Answer<Coordinator>,
        context: &mut SimContext,
    ) {
        match (in_flight, response.body, &mut self.lease) {
            (InFlight::Open, AnswerBody::SessionOpened { session, ttl_ms }, lease) => {
                let mut opened = Lease {
                    id: session.0,
                    ttl_us: ttl_ms * 1_000,
                    until_us: 0,
                    locks_left: context.rng.between(1, LOCKS_MAX),
                    requested_lock: None,
                    has_retried: false,
                    holds: None,
                    may_unlock_late: false,
                };
                opened.renewed(pending.sent_us);
                *lease = Some(opened);
            }
            (
                InFlight::Lock(lock),
                AnswerBody::Machine(Ok(coordinator::Reply::Contention(LockReply::Granted {
                    key,
                    token,
                }))),
                Some(lease),
            ) => {
                lease.renewed(pending.sent_us);
                if context.now_us >= lease.until_us {
                    return;
                }
                lease.requested_lock = None;
                lease.locks_left -= 1;
                lease.holds = Some(Held { lock, key, token });
                context.did(Operation::PlainLocked);
                if lease.may_unlock_late {
                    return;
                }
                let until_us = lease.until_us;
                let (now_us, actor) = (context.now_us, self.pace.link.actor);
                let believed = &mut context.checks.one_holder;
                let verdict = believed.believes(now_us, lock, actor, token, until_us);
                context.checks.note(verdict);
                let verdict = context.checks.tokens_grow.believes(lock, token);
                context.checks.note(verdict);
            }
            (
                InFlight::Unlock,
                AnswerBody::Operation(Ok(OperationReply::DeleteRange { deleted, .. })),
                Some(lease),
            ) => {
                let Some(held) = lease.holds.take() else {
                    return;
                };
                let trusts = !lease.may_unlock_late && context.now_us < lease.until_us;
                let acknowledged = &mut context.checks.acknowledged;
                let verdict = match deleted {
                    0 if trusts => acknowledged.denied(held.token, "there is no key to unlock"),
                    0 => Ok(()),
                    _ => acknowledged.released(held.token, response.revision),
                };
                context.checks.note(verdict);
                context.did(Operation::PlainUnlocked);
            }
            _ => {}
        }
    }

    /// The client does not know whether its call was applied.
    fn handle_unknown(&mut self, in_flight: InFlight, pending: Pending, context: &mut SimContext) {
        match in_flight {
            InFlight::Open => {}
            InFlight::Lock(_) => {
                // The server eventually notices that the client is gone, even without a disconnect.
                let at_us = if context.rng.chance(500_000) {
                    context.now_us
                } else {
                    context.now_us + context.rng.below(NOTICED_US)
                };
                let (node, actor, id) = (pending.node, self.pace.link.actor, pending.id);
                context.schedule(at_us, Event::Abandoned { node, actor, id });
                self.lease.take_if(|_| context.rng.chance(300_000));
                if let Some(lease) = &mut self.lease {
                    lease.has_retried = true;
                    context.did(Operation::PlainRetried);
                }
            }
            InFlight::Unlock => {
                if let Some(lease) = &mut self.lease {
                    lease.may_unlock_late = true;
                }
            }
        }
    }
}

impl Paced for PlainClient {
    type Call = InFlight;

    fn pace(&mut self) -> &mut Pace<Self::Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let now_us = context.now_us;
        if self
            .lease
            .take_if(|lease| !lease.is_usable(now_us))
            .is_some()
        {
            context.checks.one_holder.gone(self.pace.link.actor);
        }
        match &self.lease {
            None => {
                self.pace
                    .open_session(context.rng.between(1_000, 2_500), InFlight::Open, context)
            }
            Some(lease) if lease.holds.is_some() => self.unlock(context),
            Some(_) => self.lock(context),
        }
    }

    fn ended(
        &mut self,
        in_flight: InFlight,
        pending: Pending,
        reply: Reply,
        context: &mut SimContext,
    ) {
        if has_no_space(&reply) {
            // Other clients may use up the quota for a long time.
            context.did(Operation::NoSpace);
            self.pace.link.served(context);
            return self.pace.idle(NO_SPACE_BACKOFF_US, context);
        }
        match outcome(reply) {
            (Outcome::Answered(response), _) => {
                self.handle_response(in_flight, pending, response, context);
                self.pace.link.served(context);
            }
            (Outcome::Refused(FinalRejection::Rejected(_) | FinalRejection::NotRun(_)), _) => {
                // The lease has ended, or its key was removed.
                self.lease = None;
                self.pace.link.served(context);
            }
            (Outcome::NotApplied, hint) => self.pace.not_served(hint, context),
            (Outcome::Unknown, hint) => {
                self.handle_unknown(in_flight, pending, context);
                return self.pace.failed(hint, context);
            }
        }
        // A lock that a retry acquired is held until the earlier call's withdrawal may arrive.
        let holder = self.lease.as_mut().filter(|lease| lease.holds.is_some());
        let idle_us = if holder.is_some_and(|lease| mem::take(&mut lease.has_retried)) {
            context.rng.below(NOTICED_US)
        } else {
            context.rng.skewed(10_000)
        };
        self.pace.idle(idle_us, context);
    }
}
