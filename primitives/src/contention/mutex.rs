//! The mutex: one holder at a time, in FIFO order, with a fencing token on every grant.
//!
//! **Keys.** A contender for lock `N` is a key `N/S` (see [`crate::name`]), bound to its session,
//! with a `LockContender` as its value. The holder is the live key with the lowest (create
//! revision, key), and that revision is its token. So etcd clients that use the same keys share the
//! lock, and deleting the holder's key ends its grant.
//!
//! **Rules.**
//! - An acquire puts a key. It is rejected if the same session and owner already contends, if it
//!   would have to wait but asked not to, or if its session has too many locks.
//! - A wait that times out or is withdrawn deletes the waiter's key. A holder has no deadline.
//! - A release deletes the holder's key if the token matches the grant.
//! - Reentrant acquires by one session and owner share one grant. The key's value lists their
//!   request IDs, and the last release deletes the key.
//! - If a holder with a lock-delay is lost, its key stays, bound to no session, until the delay
//!   ends. Meanwhile there is no holder and all contenders wait, including etcd clients.
//!   Overwriting the key ends the delay and queues a new contender, so the lost token is never
//!   reused. A holder that is forced out leaves such a delay in any case.
//! - A minimum hold is the lock-delay `N/~at-least`. It is created with the holder's key, and sorts
//!   directly behind it, so it blocks the lock however the grant ends.
//! - Core runs a command with a request ID once and responds to its duplicates. An acquire that is
//!   cancelled before it arrives fails as "cancelled", so it cannot take an unwanted lock.
//! - A plain acquire (from etcd's lock service) puts a key without a value. It joins an existing
//!   native or etcd contender with that key, but not a lock-delay, which can never hold again.
//!
//! Releases, forced releases and lock-delays also apply to [shared locks and sets](super::shared).
//!
//! **Invariants.** At any revision an exclusive holder is the only one. The tokens of a lock
//! increase. Waiters are granted in arrival order.

use bytes::Bytes;
use conclave_core::{
    apply_version::{ETCD_JOIN_MARKS_SINCE, SUCCESSION_SINCE},
    ids::{LogTime, Revision, SessionId},
    keyspace::Record,
    limits,
    machine::Context,
    planted,
    session::EndReason,
    system::ForcedRelease,
};
use conclave_proto::internal::{
    Campaign, LockAcquire, LockForceRelease, LockRelease, instance::Failure,
};

use super::{
    Executed, Rejection, Reply,
    contenders::{Contenders, is_lock_key},
    history,
    listing::listed,
    mode::Mode,
    penalty::drop_slot,
    rules::{
        JOINED, Note, acquire_id_of, done, found, handle_retry, has_others, is_candidate,
        is_holder, is_joined, is_requested_by, leave, live, not_holder, put_companion,
        remove_if_restored, remove_key, remove_set, rewrite, standing, waiting_on,
    },
    sets::Standing,
    stopping,
    ticket::Ticket,
    value::{self, native},
};
use crate::{
    Invalid,
    name::{campaign_key, contender_key, lock_of, plain_wait_key, validate_name, validate_reason},
};

/// Follows a lock's name in the key of its minimum hold. It sorts after every session's ID.
pub(super) const AT_LEAST: &[u8] = b"/~at-least";

/// Acquires the lock, or joins its queue.
pub(crate) fn acquire(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: LockAcquire,
) -> Result<Executed, Rejection> {
    let id = SessionId(command.session_id);
    let key = contender_key(&command.name, id, &command.owner)?;
    context.session(id).map_err(Rejection::SessionEnded)?;
    let acquire_id = acquire_id_of(command.request.as_ref(), command.tag);
    let LockAcquire {
        name,
        wait_ms,
        delay_ms,
        reentrant,
        plain,
        at_least_ms,
        ..
    } = command;
    let lock = key.slice(..name.len());
    remove_if_restored(contenders, context, &key);
    stopping::confirm(contenders, context, &key, reentrant);
    if plain {
        return acquire_plain(contenders, context, &lock, key, id, acquire_id);
    }
    if let Some(record) = context.overlay.get(&key).cloned() {
        return join(
            contenders,
            context,
            &lock,
            &record,
            acquire_id,
            Mode::Exclusive,
            reentrant,
        );
    }
    if wait_ms == Some(0) && has_others(contenders, &lock, &key) {
        return Err(Rejection::Held);
    }
    if contenders.contends_for(id) >= limits::SESSION_LOCKS_MAX {
        return Err(Rejection::TooManyLocks);
    }
    let value = value::new(context.now(), acquire_id, wait_ms, delay_ms, reentrant);
    if at_least_ms != 0 && wait_ms == Some(0) {
        let delay = value::minimum_hold(context.now(), at_least_ms);
        context
            .overlay
            .put_message(&[&lock, AT_LEAST].concat(), &delay, None);
    }
    context.overlay.put_message(&key, &value, Some(id));
    Ok(waiting_on(live(context.overlay.get(&key))))
}

/// Acquires the lock as etcd's lock service does. The key has no value, and all requests of a
/// session share it. The companion key stores the ID of the one that may withdraw it; see
/// [`handle_retry`].
fn acquire_plain(
    contenders: &Contenders,
    context: &mut Context<'_>,
    lock: &Bytes,
    key: Bytes,
    session: SessionId,
    request: u64,
) -> Result<Executed, Rejection> {
    let before = context.overlay.get(&key).cloned();
    if let Some(record) = &before
        && (value::delay(record).is_some()
            || is_candidate(context.overlay.base(), &key)
            || contenders.set_of(record).is_some())
    {
        let token = record.create_revision;
        return Err(Rejection::AlreadyContending { token });
    }
    let executed = match &before {
        Some(record) => found(contenders, lock, record),
        None => {
            let lease = Some(session);
            context.overlay.put(key.clone(), Bytes::new(), lease);
            waiting_on(live(context.overlay.get(&key)))
        }
    };
    let is_plain = before
        .as_ref()
        .is_none_or(|record| native(record).is_none());
    let waits = match &before {
        Some(record) => !is_holder(contenders, lock, record),
        None => has_others(contenders, lock, &key),
    };
    if waits && is_plain {
        let asked_ms = context.now();
        let campaign = Campaign {
            request,
            asked_ms,
            ..Campaign::default()
        };
        let lease = before.map_or(Some(session), |record| record.lease);
        put_companion(context, plain_wait_key(&key), &campaign, lease);
    } else if let Some(record) = before.filter(|_| is_plain) {
        handle_retry(contenders, context, lock, &record, request);
    }
    if !is_plain && context.view().system.apply_version() >= ETCD_JOIN_MARKS_SINCE {
        let mark = plain_wait_key(&key);
        context.overlay.put(mark, JOINED.into(), Some(session));
    }
    Ok(executed)
}

/// Handles an acquire whose key already exists. It shares the grant if both are reentrant and have
/// the same mode.
pub(super) fn join(
    contenders: &Contenders,
    context: &mut Context<'_>,
    lock: &Bytes,
    record: &Record,
    acquire_id: u64,
    mode: Mode,
    reentrant: bool,
) -> Result<Executed, Rejection> {
    let token = record.create_revision;
    let key = record.key.clone();
    let is_holder = is_holder(contenders, lock, record);
    let held = contenders.sets.mode_of(&key, token);
    if is_holder && held.is_shared() && !mode.is_shared() {
        return Err(Invalid::Upgrade.into());
    }
    let may_join = is_holder && reentrant && held == mode;
    let shared = native(record).filter(|value| may_join && value.reentrant);
    let Some(mut value) = shared
        .filter(|_| acquire_id != 0 && !is_requested_by(contenders, context, record, acquire_id))
    else {
        return Err(Rejection::AlreadyContending { token });
    };
    if value::acquire_ids(&value).count() >= limits::LOCK_HOLDS_MAX {
        return Err(Rejection::TooManyHolds);
    }
    value.inner.push(acquire_id);
    if planted!(AcquireCountsTwice) {
        value.inner.push(acquire_id);
    }
    rewrite(context, record, &value);
    Ok(done(Reply::Granted { key, token }, Note::Kept))
}

/// Releases the lock, or ends a former holder's lock-delay, since a release means that the client
/// has finished with the protected resource.
pub(crate) fn release(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: LockRelease,
) -> Result<Executed, Rejection> {
    let LockRelease {
        name,
        session_id,
        owner,
        token,
        hold: acquire_id,
        request: _,
    } = command;
    let key = contender_key(&name, SessionId(session_id), &owner)?;
    let set = contenders.sets.of(&key, token);
    if let Some(set) = set.filter(|set| set.members.len() > 1 && set.standing == Standing::Lost) {
        remove_set(contenders, context, set);
        return Ok(done(Reply::ReleasedAfterLoss, Note::Released));
    }
    let lock = key.slice(..name.len());
    let grant = context.overlay.get(&key).filter(|record| {
        record.create_revision == token
            && standing(contenders, &lock, record) != Standing::Waits
            && is_undone_by(contenders, context, record, acquire_id)
    });
    let grant = planted!(AcceptStaleRelease, context.overlay.get(&key), grant);
    let Some(grant) = grant.cloned() else {
        return Err(not_holder(context, &lock, token));
    };
    leave(contenders, context, &grant, acquire_id);
    let reply = if stopping::is_awaited(context, &grant) {
        Reply::Stopped(not_holder(context, &lock, token).into())
    } else {
        Reply::Released
    };
    Ok(done(reply, Note::Released))
}

/// Takes the lock from a holder, or ends a lock-delay early. Never deletes a possible plain key.
pub(crate) fn force_release(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: LockForceRelease,
) -> Result<Executed, Rejection> {
    let LockForceRelease {
        name,
        reason,
        token,
        skip_delay,
    } = command;
    validate_name(&name)?;
    validate_reason(&reason)?;
    let lock = Bytes::from(name);
    let holder = to_release(contenders, context, &lock, token, skip_delay)?;
    let record = live(context.overlay.get(&holder.waiter.key)).clone();
    if !is_lock_key(&record) {
        return Err(Rejection::NotHeld);
    }
    drop_slot(contenders, context, &record, Failure::LostSlot);
    let released = listed(contenders, context.view(), holder, 0);
    if released.standing != Standing::Holds {
        history::record_cleared(context, &lock, &released, &reason);
    }
    // A set that waits for another lock has no grant: it only loses its places.
    let was_granted = released.standing != Standing::Waits;
    if let Some(session) = released.session.filter(|_| was_granted) {
        context.record_forced_release(ForcedRelease {
            session,
            token: released.token,
            lock: holder.lock_name(),
            owner: released.owner.clone(),
            reason: reason.clone(),
        });
    }
    match stopping::delay_value(contenders, context, holder, &record) {
        Some(left) if was_granted && !skip_delay => {
            context.gives_back();
            if is_joined(context, &record) {
                context.overlay.delete(&plain_wait_key(&record.key));
            }
            // A transaction can give a candidate's key the value of a lock.
            if context.view().system.apply_version() >= SUCCESSION_SINCE {
                context.overlay.delete(&campaign_key(&record.key));
            }
            context.overlay.put(record.key, left, None);
        }
        _ => remove_key(contenders, context, &record.key),
    }
    Ok(done(Reply::ForceReleased(released), Note::Forced(reason)))
}

/// The admitted contender with this token, or the only one if the token is 0. Lock-delays count
/// only with `skip_delay`.
fn to_release<'a>(
    contenders: &'a Contenders,
    context: &Context<'_>,
    lock: &Bytes,
    token: Revision,
    skip_delay: bool,
) -> Result<&'a Ticket, Rejection> {
    let counts = |ticket: &&Ticket| skip_delay || !contenders.is_delay(ticket);
    let mut admitted = contenders.admitted(lock).filter(counts);
    let first = admitted.next().ok_or(Rejection::NotHeld)?;
    if token == 0 {
        return match admitted.next() {
            Some(_) => Err(Invalid::TokenNeeded.into()),
            None => Ok(first),
        };
    }
    let found = contenders.find(lock, token).filter(counts);
    let found = found.filter(|ticket| contenders.is_admitted(ticket));
    found.ok_or_else(|| not_holder(context, lock, token))
}

/// The lock-delay value for a lost holder's key, if the holder requested a delay. Closing a session
/// counts as a release and leaves no delay.
pub(crate) fn outlives(
    contenders: &Contenders,
    record: &Record,
    reason: EndReason,
    now: LogTime,
) -> Option<Bytes> {
    if planted!(SkipLockDelay) {
        return None;
    }
    match reason {
        EndReason::Expired | EndReason::Revoked => {}
        EndReason::Closed | EndReason::Unknown => return None,
    }
    let lock = lock_of(&record.key)?;
    let holder = Some(record).filter(|it| standing(contenders, &lock, it) != Standing::Waits)?;
    value::lock_delay_value(holder, now, 0)
}

impl Contenders {
    /// Counts time that log time has missed towards all minimum holds. Otherwise a snapshot from last
    /// night would block today's run of a daily job.
    pub(crate) fn shorten_minimum_holds(&self, context: &mut Context<'_>, by_ms: u64) {
        let keys = self.with_timers().map(|it| &it.waiter.key);
        for key in keys.filter(|key| key.ends_with(AT_LEAST)) {
            let Some(mut delay) = context.view().keyspace.get(key).and_then(value::delay) else {
                continue;
            };
            delay.delay_until_ms = delay.delay_until_ms.saturating_sub(by_ms);
            if delay.delay_until_ms > context.now() {
                context.overlay.put_message(key, &delay, None);
            } else {
                context.overlay.delete(key);
            }
        }
    }
}

/// Whether a release undoes one of the acquires that share this key. `acquire_id` identifies the
/// acquire; 0 means the newest. After a reentrant holder was lost, a release must identify one:
/// without the session, a retried release would look like a second one.
fn is_undone_by(
    contenders: &Contenders,
    context: &Context<'_>,
    record: &Record,
    acquire_id: u64,
) -> bool {
    match value::delay(record) {
        Some(left) if acquire_id == 0 => {
            !left.reentrant || left.inner.is_empty() && stopping::is_awaited(context, record)
        }
        Some(left) => value::acquire_ids(&left).any(|other| other == acquire_id),
        None => acquire_id == 0 || is_requested_by(contenders, context, record, acquire_id),
    }
}
