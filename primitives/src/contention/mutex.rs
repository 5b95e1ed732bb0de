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
//!   reused.
//! - Core runs a command with a request ID once and responds to its duplicates. An acquire that is
//!   cancelled before it arrives fails as "cancelled", so it cannot take an unwanted lock.
//! - A plain acquire (from etcd's lock service) puts a key without a value. It joins an existing
//!   native or etcd contender with that key, but not a lock-delay, which can never hold again.
//!
//! **Invariants.** At any revision at most one key holds a lock. The tokens of a lock increase.
//! Waiters are granted in arrival order. A lock with contenders is held or in a lock-delay.

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, SessionId},
    keyspace::Record,
    limits,
    machine::{Context, View},
    page::Page,
    planted,
    session::EndReason,
    system::ForcedRelease,
};
use conclave_proto::internal::{
    Campaign, LockAcquire, LockContender, LockForceRelease, LockRelease,
};
use prost::Message as _;

use super::{
    Executed, QueryResult, Rejection, Reply,
    contenders::{Contenders, Ticket, is_lock_key},
    places::{
        Contender, ListBudget, Note, contender, done, found, handle_retry, has_others, hold_of,
        is_candidate, is_first, is_holder, is_requested_by, leave, listed, live, not_holder,
        put_companion, remove, remove_if_restored, rewrite, waiting_on,
    },
    value::{self, native},
};
use crate::{
    name::{contender_key, lock_of, plain_wait_key, validate_name, validate_reason},
    permissions::read_keys,
};

/// A lock with its contenders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    /// The lock's name.
    pub name: String,
    /// The holder, or the former holder during a lock-delay.
    pub holder: Contender,
    /// The waiters, in order. A response lists at most `limits::LIST_WAITERS_MAX` across all locks.
    pub waiters: Vec<Contender>,
    /// The total number of waiters. Beyond those listed, a response counts at most
    /// `limits::LIST_COUNTED_MAX` across all locks.
    pub waiters_total: usize,
}

/// Acquires the lock, or joins its queue.
pub(crate) fn acquire(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: LockAcquire,
) -> Result<Executed, Rejection> {
    let id = SessionId(command.session_id);
    let key = contender_key(&command.name, id, &command.owner)?;
    context.session(id).map_err(Rejection::SessionEnded)?;
    let hold = hold_of(command.request.as_ref(), command.tag);
    let LockAcquire {
        name,
        wait_ms,
        delay_ms,
        reentrant,
        plain,
        ..
    } = command;
    let lock = Bytes::from(name);
    remove_if_restored(contenders, context, &key);
    if plain {
        return acquire_plain(contenders, context, &lock, key, (id, hold));
    }
    if let Some(record) = context.overlay.get(&key).cloned() {
        let reply = join(contenders, context, &lock, &record, hold, reentrant)?;
        return Ok(done(reply, Note::Kept));
    }
    if wait_ms == Some(0) && has_others(contenders, &lock, &key) {
        return Err(Rejection::Held);
    }
    if contenders.contends_for(id) >= limits::SESSION_LOCKS_MAX {
        return Err(Rejection::TooManyLocks);
    }
    let now = context.now();
    let value = LockContender {
        request: hold,
        wait_until_ms: wait_ms.map_or(0, |ms| value::end_of(now, ms)),
        asked_ms: now,
        delay_ms: delay_ms.min(limits::LOCK_DELAY_MS_MAX),
        reentrant,
        mark: value::MARK,
        ..LockContender::default()
    };
    let value = value.encode_to_vec().into();
    context.overlay.put(key.clone(), value, Some(id));
    Ok(waiting_on(live(context.overlay.get(&key))))
}

/// Acquires the lock as etcd's lock service does. The key has no value, and all requests of a
/// session share it. Only the newest request can be withdrawn, and only while it waits, so its ID
/// is stored in the companion key.
fn acquire_plain(
    contenders: &Contenders,
    context: &mut Context<'_>,
    lock: &Bytes,
    key: Bytes,
    (session, request): (SessionId, u64),
) -> Result<Executed, Rejection> {
    let before = context.overlay.get(&key).cloned();
    if let Some(record) = &before
        && (value::delay(record).is_some() || is_candidate(context.overlay.base(), &key))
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
    Ok(executed)
}

/// Handles an acquire whose key already exists. It shares the grant if both are reentrant.
fn join(
    contenders: &Contenders,
    context: &mut Context<'_>,
    lock: &Bytes,
    record: &Record,
    hold: u64,
    reentrant: bool,
) -> Result<Reply, Rejection> {
    let token = record.create_revision;
    let key = record.key.clone();
    let is_holder = is_holder(contenders, lock, record);
    let shared = native(record).filter(|value| is_holder && value.reentrant && reentrant);
    let Some(mut value) =
        shared.filter(|_| hold != 0 && !is_requested_by(contenders, context, record, hold))
    else {
        return Err(Rejection::AlreadyContending { token });
    };
    if value::holds(&value).count() >= limits::LOCK_HOLDS_MAX {
        return Err(Rejection::TooManyHolds);
    }
    value.inner.push(hold);
    if planted!(AcquireCountsTwice) {
        value.inner.push(hold);
    }
    rewrite(context, record, &value);
    Ok(Reply::Granted { key, token })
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
        hold,
        request: _,
    } = command;
    let key = contender_key(&name, SessionId(session_id), &owner)?;
    let lock = Bytes::from(name);
    let grant = context.overlay.get(&key).filter(|record| {
        record.create_revision == token
            && is_first(contenders, &lock, record)
            && is_undone_by(contenders, context, record, hold)
    });
    let grant = planted!(AcceptStaleRelease, context.overlay.get(&key), grant);
    let Some(grant) = grant.cloned() else {
        return Err(not_holder(context, &lock, token));
    };
    leave(contenders, context, &grant, hold);
    Ok(done(Reply::Released, Note::Released))
}

/// Takes the lock from its holder, or ends a lock-delay early. Never deletes a possible plain key.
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
    let holder = match skip_delay {
        true => contenders.first(&lock),
        false => contenders.holder(&lock),
    };
    let holder = holder.ok_or(Rejection::NotHeld)?;
    if token != 0 && holder.waiter.revision != token {
        return Err(not_holder(context, &lock, token));
    }
    let record = live(context.overlay.get(&holder.waiter.key)).clone();
    if !is_lock_key(&record) {
        return Err(Rejection::NotHeld);
    }
    let session = record.lease.and_then(|id| context.session(id).ok());
    let session_name = session
        .map(|session| session.name.clone())
        .unwrap_or_default();
    let released = contender(
        contenders,
        context.overlay.base(),
        &record,
        session_name,
        context.now(),
        0,
    );
    if let Some(session) = released.session {
        context.record_forced_release(ForcedRelease {
            session,
            token: released.token,
            lock: holder.lock_name(),
            owner: released.owner.clone(),
            reason: reason.clone(),
        });
    }
    match value::lock_delay_value(&record, context.now()) {
        Some(left) if !skip_delay => {
            context.gives_back();
            context.overlay.put(record.key, left, None);
        }
        _ => remove(contenders, context, &record),
    }
    Ok(done(Reply::ForceReleased(released), Note::Forced(reason)))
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
    let holder = Some(record).filter(|record| is_holder(contenders, &lock, record))?;
    value::lock_delay_value(holder, now)
}

/// Returns the named lock, or a page of locks sorted by name.
pub(crate) fn locks(
    contenders: &Contenders,
    view: View<'_>,
    name: Option<String>,
    after: String,
    limit: usize,
) -> QueryResult {
    let mut room = ListBudget::new();
    let info = |first| lock_info(contenders, view, first, &mut room);
    if let Some(name) = name {
        let first = contenders.first(&Bytes::from(name));
        let locks = first.map(info).into_iter().collect();
        return QueryResult::Locks {
            locks,
            next: None,
            skipped: 0,
        };
    }
    let limit = match limit {
        0 => limits::LIST_LOCKS_MAX,
        limit => limit.min(limits::LIST_LOCKS_MAX),
    };
    let page = Page::read(contenders.firsts_after(after.into()), limit, |first| {
        is_lock(contenders, view, &first.lock())
            && read_keys(&view.reader, &first.lock_name()).is_ok()
    });
    QueryResult::Locks {
        locks: page.shown.into_iter().map(info).collect(),
        next: page.next.map(Ticket::lock_name),
        skipped: page.skipped,
    }
}

/// Whether this name is really a lock or election. Any plain key with a `/` looks like a contender,
/// and there may be many, so only the first `limits::LIST_QUEUE_LOOKED_AT` are checked. A contender
/// behind those is missing from lists, but can still be found by name or session.
fn is_lock(contenders: &Contenders, view: View<'_>, name: &Bytes) -> bool {
    let queue = contenders.queue(name).take(limits::LIST_QUEUE_LOOKED_AT);
    let mut records = queue.map(|ticket| live(view.keyspace.get(&ticket.waiter.key)));
    records.any(is_lock_key)
}

fn lock_info(
    contenders: &Contenders,
    view: View<'_>,
    first: &Ticket,
    room: &mut ListBudget,
) -> LockInfo {
    let lock = first.lock();
    let queue = contenders.queue(&lock).enumerate().skip(1);
    let (waiters, waiters_total) = room.list(contenders, view, queue);
    LockInfo {
        name: first.lock_name(),
        holder: listed(contenders, view, first, 0),
        waiters_total,
        waiters,
    }
}

/// Whether a release undoes one of the acquires that share this key. `hold` identifies the acquire;
/// 0 means the newest. After a reentrant holder was lost, a release must identify one: without the
/// session, a retried release would look like a second one.
fn is_undone_by(
    contenders: &Contenders,
    context: &Context<'_>,
    record: &Record,
    hold: u64,
) -> bool {
    match value::delay(record) {
        Some(left) if hold == 0 => !left.reentrant,
        Some(left) => value::holds(&left).any(|other| other == hold),
        None => hold == 0 || is_requested_by(contenders, context, record, hold),
    }
}
