//! Keeps work away from an instance that fails again and again.
//!
//! A host with a broken disk gets a slot, fails, and then has the fewest slots, so it would get the
//! same one again. But one failure proves little: after an outage of the cluster, the sessions of
//! all instances expire, and none of them is at fault. So only repeated failures earn a *penalty*,
//! a period in which the instance is the last choice. Users, the schemas and some types
//! call a penalty "the bench".
//!
//! For an instance whose sessions have a TTL of 10 s:
//!
//! ```text
//! time    event                           effect
//!   0 s   its session expires             the failure is remembered for ten minutes
//!  30 s   it drops a slot                 a penalty of 20 s, until 50 s
//!  31 s   it drops seven more slots       the penalty restarts, until 51 s
//!  60 s   it fails after the penalty      a penalty of 40 s, until 100 s
//! ```
//!
//! **Rules.** They apply to members of slots and to candidates with a priority.
//! - An instance fails if its session expires, if it drops a slot, or if it resigns as a leader
//!   whose work has failed. An orderly stop forgives all failures.
//! - A first failure is only remembered, and a second one starts a penalty. Losing a slot by force
//!   starts one at once, or the slot would return to its hung owner.
//! - A penalty lasts at least two TTLs. If the process crashes during the first of them, its
//!   session thus expires before the penalty ends.
//! - A failure during a penalty restarts it with the same length. If each one doubled it, a single
//!   fault that makes eight slots fail would cost ten minutes.
//! - A failure within ten minutes after a penalty doubles the length, up to ten minutes.
//!
//! A penalized candidate waits without its priority, and `slots::balance` has the effect on slots.
//! The index plans its steps without a clock, so a timer ends a penalty by rewriting the instance's
//! [record](super::instances). See `docs/internals/decisions/succession.md`.

pub(super) mod v8;

use std::{collections::BTreeSet, mem};

use bytes::Bytes;
use conclave_core::{
    apply_version::{BENCH_SINCE, PENALTY_LIMITS_SINCE},
    ids::{LogTime, SessionId},
    keyspace::Record,
    limits,
    machine::Context,
    planted,
    session::EndReason,
};
use conclave_proto::internal::{Instance, instance::Failure};

use super::{
    Contenders,
    contenders::candidates,
    instances::{self, InstanceId, Known, is_penalized},
    rules::{live, remove},
    slots,
    ticket::Ticket,
    value,
};
use crate::name::lock_of;

/// A name, and an instance under it.
type Named<'a> = (&'a Bytes, InstanceId);

/// An instance's penalty for repeated failures, as lists show it; the default if it has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bench {
    /// The time left.
    pub left_ms: u64,
    /// Why the instance is penalized, for people.
    pub reason: String,
}

impl Bench {
    pub(super) fn of(known: &Known, id: InstanceId, now: LogTime) -> Self {
        let penalized = known.get(&id).filter(|_| is_penalized(known, id));
        penalized.map_or_else(Self::default, |it| Self {
            // At least 1, since 0 means no penalty and the timer that ends it may be late.
            left_ms: it.bench_until_ms.saturating_sub(now + 1).max(1),
            reason: match it.failure() {
                Failure::Restarted => "restarted without an orderly stop".to_owned(),
                Failure::Expired => "its session expired".to_owned(),
                Failure::FailedAsLeader => "failed as the leader".to_owned(),
                Failure::GaveUpSlot => format!("gave up slot {}", it.slot),
                Failure::LostSlot => format!("lost slot {} by force", it.slot),
            },
        })
    }
}

pub(super) fn is_in_force(context: &Context<'_>) -> bool {
    version(context) >= BENCH_SINCE
}

fn version(context: &Context<'_>) -> u32 {
    context.view().system.apply_version()
}

/// Notes an orderly stop.
pub(super) fn stop(
    contenders: &Contenders,
    context: &mut Context<'_>,
    instance: Named<'_>,
    session: SessionId,
) {
    match version(context) {
        PENALTY_LIMITS_SINCE.. => amend(context, instance, forgive),
        _ => v8::stop(contenders, context, instance, session),
    }
}

/// Notes a failure of an instance's session, with the slot that it is about.
fn count(
    context: &mut Context<'_>,
    instance: Named<'_>,
    session: SessionId,
    failure: (Failure, u32),
) {
    let ttl_ms = ttl_ms(context, session);
    let now = context.now();
    let penalizes_at_once = failure.0 == Failure::LostSlot
        || version(context) < PENALTY_LIMITS_SINCE
        || planted!(BenchAtTheFirstFailure);
    amend(context, instance, |it| {
        if penalizes_at_once || it.forget_ms != 0 {
            penalize(it, failure, ttl_ms, now);
        } else {
            it.forget_ms = now + limits::BENCH_MS_MAX;
        }
    });
}

/// Removes a contender at its client's request.
#[inline]
pub(super) fn give_up(contenders: &Contenders, context: &mut Context<'_>, record: &Record) {
    match contenders.candidates.with_token(record.create_revision) {
        Some(it) if it.instance != 0 => {
            return withdraw(contenders, context, record, it.instance, false);
        }
        Some(it) if it.slot && it.step_down_ms.is_none() => {
            drop_slot(contenders, context, record, Failure::GaveUpSlot);
        }
        _ => {}
    }
    remove(contenders, context, record);
}

/// Removes a leader whose work has failed.
pub(super) fn fail(contenders: &Contenders, context: &mut Context<'_>, record: &Record) {
    match contenders.candidates.with_token(record.create_revision) {
        Some(it) if it.instance != 0 => withdraw(contenders, context, record, it.instance, true),
        _ => give_up(contenders, context, record),
    }
}

/// Removes a candidate that has a priority.
fn withdraw(
    contenders: &Contenders,
    context: &mut Context<'_>,
    record: &Record,
    id: InstanceId,
    has_failed: bool,
) {
    let name = lock_of(&record.key).expect("it is a candidate");
    let ticket = Ticket::of(record, &name);
    let session = record.lease.unwrap_or(SessionId::NONE);
    context.gives_back();
    if has_failed {
        count(context, (&name, id), session, (Failure::FailedAsLeader, 0));
        return remove(contenders, context, record);
    }
    stop(contenders, context, (&name, id), session);
    if !v8::defer_resignation(contenders, context, (&name, id), &ticket) {
        remove(contenders, context, record);
    }
}

/// If this key is a slot, counts a failure of its owner. The write is allowed above the quota.
pub(super) fn drop_slot(
    contenders: &Contenders,
    context: &mut Context<'_>,
    record: &Record,
    failure: Failure,
) {
    let slot = lock_of(&record.key).and_then(|election| contenders.slots.owned(&election));
    if let Some(slot) = slot.filter(|it| !it.member().is_draining && is_in_force(context)) {
        let owner = slot.member();
        context.gives_back();
        count(
            context,
            (slot.name, owner.instance),
            owner.session,
            (failure, slot.index),
        );
    }
}

/// Counts the end of a session as a failure or as an orderly stop, for each of its instances.
pub(super) fn before_end(
    contenders: &Contenders,
    context: &mut Context<'_>,
    session: SessionId,
    reason: EndReason,
) {
    let view = context.view();
    let may_have_priority = contenders.candidates.has_ranked();
    let keys = may_have_priority.then(|| view.keyspace.keys_of(session));
    let candidates = keys
        .into_iter()
        .flatten()
        .filter_map(|key| candidates::of_companion(live(view.keyspace.get(key))))
        .map(|(ticket, campaign)| (ticket.lock(), campaign.instance));
    // A session can contend several times with one value, but expires only once.
    let mut seen = BTreeSet::new();
    let all = candidates.chain(slots::instances_of(contenders, view, session));
    for (name, id) in all.filter(|it| seen.insert(it.clone())) {
        let instance = (&name, id);
        match (reason, version(context)) {
            (EndReason::Expired, PENALTY_LIMITS_SINCE..) => {
                count(context, instance, session, (Failure::Expired, 0))
            }
            (EndReason::Expired, _) => v8::expire(context, instance, session),
            (EndReason::Closed | EndReason::Revoked | EndReason::Unknown, _) => {
                stop(contenders, context, instance, session);
            }
        }
        slots::moves::limit_drain(context, &name, id);
    }
}

/// Handles an instance's timer. It ends the penalty if there is one, or else forgets the failures
/// if there are any, or else lets the drain lapse.
pub(super) fn fire(
    contenders: &Contenders,
    context: &mut Context<'_>,
    (name, id): &(Bytes, InstanceId),
) {
    instances::amend(context, name, *id, |it| {
        match (it.bench_until_ms, it.forget_ms) {
            (0, 0) if contenders.slots.sessions_of(name, *id).next().is_some() => {
                it.drained_until_ms = 0
            }
            (0, 0) => *it = Instance::default(),
            (0, _) => forgive(it),
            _ => it.bench_until_ms = 0,
        }
    });
}

fn penalize(it: &mut Instance, (failure, slot): (Failure, u32), ttl_ms: u64, now: LogTime) {
    if it.bench_until_ms == 0 {
        it.bench_ms = it.bench_ms.saturating_mul(2).min(limits::BENCH_MS_MAX);
    }
    it.bench_ms = it.bench_ms.max(ttl_ms.saturating_mul(2));
    it.bench_until_ms = value::end_of(now, it.bench_ms);
    it.forget_ms = it.bench_until_ms.saturating_add(limits::BENCH_MS_MAX);
    it.set_failure(failure);
    it.slot = slot;
}

fn forgive(it: &mut Instance) {
    *it = Instance {
        drained: mem::take(&mut it.drained),
        drained_until_ms: it.drained_until_ms,
        ..Instance::default()
    };
}

fn amend(context: &mut Context<'_>, (name, id): Named<'_>, change: impl FnOnce(&mut Instance)) {
    if id != 0 && is_in_force(context) {
        instances::amend(context, name, id, change);
    }
}

fn ttl_ms(context: &Context<'_>, session: SessionId) -> u64 {
    context.session(session).map_or(0, |it| it.ttl_ms)
}
