//! Keeps a lock blocked until a holder that was forced out has stopped.
//!
//! An operator force-releases `deploy` while a script runs under it. The script is told at once, but needs
//! two seconds to stop, and the next one must not start meanwhile. So the holder's key stays as a
//! lock-delay, although the holder has asked for none. The same happens to a leader that misses the
//! deadline of a [transfer](super::succession).
//!
//! **Rules.**
//! - The token is stale at once.
//! - The delay lasts for [`limits::stopping_ms`], or for the holder's own lock-delay if that is longer.
//! - It ends early when the holder releases or resigns. After an operator's force, that call still fails.
//! - Unless the holder has its own lock-delay, it also ends when the holder closes its session, or asks
//!   for the lock again without reentering it.
//! - An etcd client is not told, and so does not stop. It would also take its remaining key for a grant.
//!   Its key is therefore deleted at once.

use bytes::Bytes;
use conclave_core::{
    apply_version::{STOPPING_HOLDERS_SINCE, SUCCESSION_SINCE},
    ids::{Revision, SessionId},
    keyspace::Record,
    limits,
    machine::Context,
    planted,
    session::EndReason,
};
use prost::Message as _;

use super::{
    Contenders, contenders::candidates::is_movable, rules::remove_key, succession::DEADLINE_PASSED,
    ticket::Ticket, value,
};
use crate::name::contender_key;

/// The value that the key of this holder gets when an operator forces it out; `None` deletes the key.
pub(super) fn delay_value(
    contenders: &Contenders,
    context: &Context<'_>,
    holder: &Ticket,
    record: &Record,
) -> Option<Bytes> {
    let now = context.now();
    if !waits_for_holders(context) || planted!(GrantAForcedLockAtOnce) {
        return value::lock_delay_value(record, now, 0);
    }
    let stopping_ms = limits::stopping_ms(context.session(record.lease?).ok()?.ttl_ms);
    value::lock_delay_value(record, now, stopping_ms).or_else(|| {
        let campaign = contenders.candidates.get(holder);
        campaign.filter(|it| it.slot || is_movable(it))?;
        Some(value::leader_delay(now, stopping_ms).encode_to_vec().into())
    })
}

/// Removes this key if its holder was forced out, and is being waited for. Returns whether it did.
pub(super) fn remove_if_forced_out(
    contenders: &Contenders,
    context: &mut Context<'_>,
    record: &Record,
) -> bool {
    let is_forced_out = context.view().system.apply_version() >= SUCCESSION_SINCE
        && value::is_awaited_holder(record);
    if is_forced_out {
        remove_key(contenders, context, &record.key);
    }
    is_forced_out
}

/// Stops waiting for the former holder with this key, since it has shown that it has stopped.
/// A request that `reenters` shows nothing if the holder was reentrant, since it may be a nested one.
pub(super) fn confirm(
    contenders: &Contenders,
    context: &mut Context<'_>,
    key: &Bytes,
    reenters: bool,
) {
    if contenders.first_timer().is_some()
        && waits_for_holders(context)
        && let Some(record) = context.view().keyspace.get(key)
        && !(reenters && value::delay(record).is_some_and(|it| it.reentrant))
    {
        remove_if_forced_out(contenders, context, record);
    }
}

/// Whether the holder with this key was forced out, and is being waited for.
pub(super) fn is_awaited(context: &Context<'_>, record: &Record) -> bool {
    record.lease.is_none() && waits_for_holders(context) && value::is_awaited_holder(record)
}

/// Whether an operator ended this term, rather than the deadline of a transfer.
pub(super) fn was_forced_by_operator(context: &Context<'_>, token: Revision) -> bool {
    let forced = context.forced_release(token);
    waits_for_holders(context) && forced.is_some_and(|it| it.reason != DEADLINE_PASSED)
}

/// Closing a session confirms that all of its former holders have stopped.
pub(super) fn before_end(
    contenders: &Contenders,
    context: &mut Context<'_>,
    session: SessionId,
    reason: EndReason,
) {
    if reason != EndReason::Closed || contenders.first_timer().is_none() {
        return;
    }
    for forced in context.view().system.forced_releases_of(session) {
        if let Ok(key) = contender_key(&forced.lock, session, &forced.owner) {
            confirm(contenders, context, &key, false);
        }
    }
}

fn waits_for_holders(context: &Context<'_>) -> bool {
    context.view().system.apply_version() >= STOPPING_HOLDERS_SINCE
}
