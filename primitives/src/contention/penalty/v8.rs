//! How apply version 8 inferred restarts, which is frozen; see [`super`] for the current rule.
//!
//! An instance failed if it started while another of its sessions was there, or had expired soon
//! after its start or a failure. Stopping the newest of several sessions forgave nothing.

use std::mem;

use conclave_core::{
    apply_version::PENALTY_LIMITS_SINCE, ids::SessionId, limits, machine::Context,
};
use conclave_proto::internal::instance::Failure;

use super::{Named, amend, forgive, penalize, ttl_ms, version};
use crate::contention::{Contenders, instances::is_penalized, succession, ticket::Ticket};

/// The other sessions with which an instance is a candidate, or a member that is not stopping.
fn other_sessions<'a>(
    contenders: &'a Contenders,
    (name, id): Named<'a>,
    session: SessionId,
) -> impl Iterator<Item = SessionId> {
    let candidates = contenders.candidates.sessions_of(name, id);
    candidates
        .chain(contenders.slots.sessions_of(name, id))
        .filter(move |it| *it != session)
}

/// Notes that an instance joins or campaigns. Later versions ignore that.
pub(crate) fn start(
    contenders: &Contenders,
    context: &mut Context<'_>,
    instance: Named<'_>,
    session: SessionId,
) {
    if version(context) >= PENALTY_LIMITS_SINCE {
        return;
    }
    let others = other_sessions(contenders, instance, session);
    let others_ttl_ms = others.map(|it| ttl_ms(context, it)).max();
    let ttl_ms = ttl_ms(context, session).max(others_ttl_ms.unwrap_or(0));
    let now = context.now();
    amend(context, instance, |it| {
        if mem::take(&mut it.has_expired) || others_ttl_ms.is_some() {
            penalize(it, (Failure::Restarted, 0), ttl_ms, now);
        }
    });
}

/// Notes an orderly stop.
pub(super) fn stop(
    contenders: &Contenders,
    context: &mut Context<'_>,
    instance: Named<'_>,
    session: SessionId,
) {
    let opened = |id| context.session(id).ok().map(|it| it.opened_revision);
    let newest = other_sessions(contenders, instance, session)
        .map(opened)
        .max();
    if newest.is_none_or(|newest| newest >= opened(session)) {
        amend(context, instance, forgive);
    }
}

/// An outage expires healthy instances too, so the first expiry after a long run does not count.
pub(super) fn expire(context: &mut Context<'_>, instance: Named<'_>, session: SessionId) {
    let now = context.now();
    let is_young = context
        .session(session)
        .is_ok_and(|it| now < it.opened_at + limits::BENCH_MS_MAX);
    amend(context, instance, |it| {
        if is_young || it.forget_ms != 0 {
            it.has_expired = true;
            it.forget_ms = it.forget_ms.max(now + limits::BENCH_MS_MAX);
        }
    });
}

/// Leaves the key of a penalized leader that stops to a later step, and returns whether it did.
/// Deleting it would elect the next candidate before the replacement has its place back.
pub(super) fn defer_resignation(
    contenders: &Contenders,
    context: &mut Context<'_>,
    (name, id): Named<'_>,
    ticket: &Ticket,
) -> bool {
    let defers = version(context) < PENALTY_LIMITS_SINCE
        && is_penalized(contenders.instances.of(name), id)
        && contenders.front(name) == Some(ticket);
    if defers {
        succession::amend(contenders, context, ticket, |it| it.resigned = true);
    }
    defers
}
