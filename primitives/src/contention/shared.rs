//! Shared locks, semaphores, and several locks at once.
//!
//! They extend the [mutex](super::mutex), on the same keys: **the holders are the longest prefix of
//! the queue that fits.** An exclusive contender fits only at the front, and nobody fits behind it.
//! A shared one fits behind shared ones, unless it would exceed its own limit of permits.
//!
//! **Rules.**
//! - A request for a set of locks puts all their keys in one revision, so all queues agree on the
//!   order of any two such requests. The set is granted once all its keys fit. Until then they
//!   block others, but do not hold.
//! - A waiting set that times out, is withdrawn or loses a key is removed entirely.
//! - A granted set that loses a key is lost. Its other keys block until it is released, since its
//!   client may still be at work.
//! - A downgrade makes a holder shared, in place. An upgrade is rejected: two would deadlock.
//! - A lock-delay keeps its mode and permits.
//!
//! **Invariants.** Removing a key never takes a grant from another request. No request fits before
//! an earlier one in any queue, so writers and large requests do not starve, and sets cannot deadlock
//! each other.

use bytes::Bytes;
use conclave_core::{ids::SessionId, limits, machine::Context};
use conclave_proto::internal::{LockAcquireSet, LockContender, LockDowngrade, LockSet, LockSpec};
use prost::Message as _;

use super::{
    Executed, Rejection, Reply,
    contenders::Contenders,
    mode::{Mode, validate_locks},
    mutex::join,
    rules::{
        Note, acquire_id_of, done, has_others, is_holder, is_joined, live, not_holder,
        remove_if_restored, waiting_on,
    },
    sets, stopping, value,
};
use crate::{Invalid, name::contender_key};

/// Acquires all locks of a set, or joins all their queues.
pub(crate) fn acquire(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: LockAcquireSet,
) -> Result<Executed, Rejection> {
    let LockAcquireSet {
        locks,
        session_id,
        owner,
        request,
        tag,
        wait_ms,
        delay_ms,
        reentrant,
        party,
    } = command;
    validate_locks(&locks, reentrant)?;
    let id = SessionId(session_id);
    let keys = locks.iter().map(|it| contender_key(&it.name, id, &owner));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    context.session(id).map_err(Rejection::SessionEnded)?;
    let acquire_id = acquire_id_of(request.as_ref(), tag);
    let members = || {
        let members = locks.iter().zip(&keys);
        members.map(|(it, key)| (key.slice(..it.name.len()), key, Mode::of(it)))
    };
    for (lock, key, mode) in members() {
        remove_if_restored(contenders, context, key);
        stopping::confirm(contenders, context, key, reentrant);
        if let Some(record) = context.overlay.get(key).cloned() {
            return join(
                contenders, context, &lock, &record, acquire_id, mode, reentrant,
            );
        }
    }
    for (lock, key, mode) in members() {
        let waits = || {
            // The index still has the former key that this request has just removed.
            let former = context.view().keyspace.get(key);
            let former = former.filter(|it| stopping::is_awaited(context, it));
            let freed = former.map(|it| contenders.sets.mode_of(key, it.create_revision));
            let freed = freed.map_or(0, Mode::permits);
            has_others(contenders, &lock, key) && !contenders.has_room(&lock, mode, freed)
        };
        if wait_ms == Some(0) && waits() {
            return Err(Rejection::Held);
        }
        if mode.is_shared() && contenders.sets.shared_count(&lock) >= limits::LOCK_SHARED_MAX {
            return Err(Rejection::TooManyShared);
        }
    }
    if contenders.contends_for(id) + keys.len() > limits::SESSION_LOCKS_MAX {
        return Err(Rejection::TooManyLocks);
    }
    let value = value::new(context.now(), acquire_id, wait_ms, delay_ms, reentrant);
    put_keys(context, &keys, id, value);
    if keys.len() > 1 || locks[0].shared || !party.is_empty() {
        let set = LockSet {
            locks,
            session_id,
            owner,
            request: acquire_id,
            party,
        };
        sets::write(context, context.overlay.revision(), &set);
    }
    Ok(waiting_on(live(context.overlay.get(&keys[0]))))
}

fn put_keys(context: &mut Context<'_>, keys: &[Bytes], id: SessionId, mut value: LockContender) {
    for key in keys {
        let encoded = value.encode_to_vec().into();
        context.overlay.put(key.clone(), encoded, Some(id));
        // The set has one timer, on its first key.
        value.wait_until_ms = 0;
    }
}

/// Makes a holder shared, which admits the shared waiters directly behind it.
pub(crate) fn downgrade(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: LockDowngrade,
) -> Result<Executed, Rejection> {
    let LockDowngrade {
        name,
        session_id,
        owner,
        token,
        request: _,
    } = command;
    let key = contender_key(&name, SessionId(session_id), &owner)?;
    let lock = key.slice(..name.len());
    let record = context.overlay.get(&key);
    let record =
        record.filter(|it| it.create_revision == token && is_holder(contenders, &lock, it));
    let record = record.ok_or_else(|| not_holder(context, &lock, token))?;
    if contenders.sets.mode_of(&key, token).is_shared() {
        return Ok(done(Reply::Downgraded, Note::Kept));
    }
    // The other acquires of a reentered grant rely on being exclusive, and so do etcd clients.
    let value = value::native(record).filter(|value| value.inner.is_empty());
    let value = value.filter(|_| !is_joined(context, record));
    let request = value.ok_or(Invalid::Downgrade)?.request;
    let mut set = sets::read(context, token).unwrap_or_else(|| LockSet {
        locks: vec![LockSpec {
            name: name.clone(),
            ..LockSpec::default()
        }],
        session_id,
        owner,
        request,
        party: String::new(),
    });
    // A transaction can create unrelated keys with one token, and only one can have the record.
    let is_own = contenders.sets.get(token).is_none() || contenders.set_of(record).is_some();
    let member = set.locks.iter_mut().find(|it| is_own && it.name == name);
    member.ok_or(Invalid::Downgrade)?.shared = true;
    context.gives_back();
    sets::write(context, token, &set);
    Ok(done(Reply::Downgraded, Note::Kept))
}
