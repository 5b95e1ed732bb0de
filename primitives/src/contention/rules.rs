//! The rules that locks and elections share: queueing, ending waits and grants, and loss events.
//!
//! A cancel or a release must say which acquire it undoes. It does so with the *acquire ID*: the
//! acquire's request ID or, if it has none, the tag that a server assigned to the call. The schemas
//! and the public fields call that ID `entry`, `request` or `hold`. A native lock stores it in the
//! key's value, and candidates and waiting plain contenders store it in their
//! [companion key](crate::name).
//!
//! Only `settle` determines the holders, once per command, based on the changed keys.

use bytes::Bytes;
use conclave_core::{
    apply_version::JOINED_GRANTS_KEPT_SINCE,
    ids::{LogTime, Revision, SessionId},
    keyspace::{Change, Keyspace, Overlay, Record},
    limits,
    machine::{Cause, Context, Outcome, View, WaiterId},
    planted,
    requests::RequestStatus,
    session::EndReason,
    system::ForcedRelease,
};
use conclave_proto::internal::{Campaign, LockCancel, LockContender};

use super::{
    Event, Executed, QueryResult, Rejection, Reply, Settled, StepDown,
    contenders::{Announcement, Contenders, QueueChanges, SuccessionChanges, candidates::wait_of},
    mode::Mode,
    penalty::give_up,
    sets::{self, Set, Standing},
    ticket::Ticket,
    value::{self, native},
};
use crate::{
    name::{self, campaign_key, contender_key, lock_of, owner_of, plain_wait_key},
    permissions::see_grants,
};

/// The value of the companion key by which a native contender records that an etcd client has
/// joined it. It does not decode as a request, so nothing else reads it.
pub(super) const JOINED: &[u8] = b"joined";

/// Why a command deleted a contender's key, if it did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// No contender's key was deleted.
    Kept,
    /// The holder released the lock or resigned.
    Released,
    /// The request was withdrawn.
    Cancelled,
    /// A wait timed out, or a lock-delay ended.
    WaitTimedOut,
    /// An operator force-released the lock, for this reason.
    Forced(String),
}

/// Why a grant or wait ended without its owner giving it up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LossReason {
    /// The session ended.
    SessionEnded(EndReason),
    /// An operator force-released it, for this reason.
    Forced(String),
    /// Another client deleted the key.
    KeyDeleted,
}

/// A held lock or a won election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The lock or election.
    pub lock: String,
    /// The owner inside the session.
    pub owner: String,
    /// The contender's key.
    pub key: Bytes,
    /// The fencing token: the key's create revision.
    pub token: Revision,
    /// Whether the holder is a candidate in an election.
    pub is_candidate: bool,
    /// The other locks of its set. Empty in events, which name the lock that was lost.
    pub other_locks: Vec<String>,
    /// Whether `lock` is shared. False in events.
    pub is_shared: bool,
}

/// A grant that a session holds, with the acquires that share it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The grant.
    pub grant: Grant,
    /// One ID per acquire that shares the grant, oldest first; a release uses it to undo that
    /// acquire. It is the request's ID, or else its tag, and 0 for an etcd client's key. For a
    /// candidate, it is the ID of its campaign.
    pub holds: Vec<u64>,
}

/// A position in the queue of a lock or election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The lock or election, with the token that the contender will have.
    pub contends: Grant,
    /// The ID of the waiting request; 0 if it has none.
    pub request: u64,
}

/// Withdraws an acquire or campaign, whether it is waiting, granted, or yet to arrive.
pub(crate) fn cancel(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: LockCancel,
) -> Result<Executed, Rejection> {
    let LockCancel {
        name,
        session_id,
        owner,
        hold: acquire_id,
        request: _,
    } = command;
    let id = SessionId(session_id);
    let key = contender_key(&name, id, &owner)?;
    let is_request_id = (1..=limits::REQUEST_NUMBER_MAX).contains(&acquire_id);
    if is_request_id {
        context.session(id).map_err(Rejection::SessionEnded)?;
    }
    let found = context.overlay.get(&key).cloned();
    let found = found.filter(|record| is_requested_by(contenders, context, record, acquire_id));
    let found = found.filter(|it| is_request_id || !must_keep(contenders, context, it));
    let set = contenders.sets.of_request(&key, id, acquire_id);
    // A set is removed even if no key was found, since it may have lost this key.
    match (
        set.filter(|set| acquire_id != 0 && set.members.len() > 1),
        found,
    ) {
        (Some(set), _) => remove_set(contenders, context, set),
        (None, Some(record)) => leave(contenders, context, &record, acquire_id),
        (None, None) if is_request_id => forestall(context, id, acquire_id)?,
        (None, None) => {}
    }
    Ok(done(Reply::Cancelled, Note::Cancelled))
}

/// Whether withdrawing this tag would end a grant that another call may have returned. Calls can
/// overtake each other, so even the last one to be applied may be one that its client had abandoned.
fn must_keep(contenders: &Contenders, context: &Context<'_>, record: &Record) -> bool {
    // Each further call writes the companion, and so does one that joins a transaction's key.
    let is_newer = |key: Bytes| {
        let companion = context.overlay.get(&key);
        companion.is_some_and(|it| it.mod_revision > record.create_revision)
    };
    let has_other_callers = || {
        if is_joined(context, record) {
            // A reentrant acquire can be undone alone.
            native(record).is_some_and(|value| value.inner.is_empty())
        } else {
            companions(contenders, &record.key).any(is_newer)
        }
    };
    context.view().system.apply_version() >= JOINED_GRANTS_KEPT_SINCE
        && has_other_callers()
        && lock_of(&record.key).is_some_and(|lock| is_holder(contenders, &lock, record))
}

/// Ensures that a request that has not arrived yet never runs.
fn forestall(context: &mut Context<'_>, id: SessionId, number: u64) -> Result<(), Rejection> {
    if context.status(id, number) != Some(RequestStatus::New) {
        return Ok(());
    }
    if context.forestall(id, number) {
        Ok(())
    } else {
        Err(Rejection::TooManyRequests)
    }
}

/// Ends the waits of a session's requests whose IDs `ends` selects. Also removes the remains of its
/// lost sets, which the new client process would not know to release.
pub(crate) fn withdraw(
    contenders: &Contenders,
    context: &mut Context<'_>,
    session: SessionId,
    ends: &dyn Fn(u64) -> bool,
) {
    let keyspace = context.overlay.base();
    for key in keyspace.keys_of(session) {
        let record = live(keyspace.get(key));
        match lock_of(key).map(|lock| standing(contenders, &lock, record)) {
            Some(Standing::Waits) if request_of(contenders, keyspace, record).is_some_and(ends) => {
                remove(contenders, context, record);
            }
            Some(Standing::Lost) => remove_key(contenders, context, key),
            _ => {}
        }
    }
}

/// Ends one wait, if it is still pending.
pub(crate) fn end_wait(contenders: &Contenders, context: &mut Context<'_>, place: &WaiterId) {
    let found = context.view().keyspace.get(&place.key);
    let waits = |record: &&Record| {
        lock_of(&place.key).is_some_and(|lock| {
            contenders.candidates.wait_of(Ticket::of(record, &lock)) == *place
                && !is_holder(contenders, &lock, record)
        })
    };
    if let Some(record) = found.filter(waits) {
        give_up(contenders, context, record);
    }
}

/// Whether a new request for this lock would queue behind at least two others.
pub(crate) fn waits_long(
    contenders: &Contenders,
    keyspace: &Keyspace,
    name: &str,
    session: SessionId,
    owner: &str,
) -> bool {
    let lock = Bytes::copy_from_slice(name.as_bytes());
    let is_new = || {
        let key = contender_key(name, session, owner);
        key.is_ok_and(|key| keyspace.get(&key).is_none())
    };
    contenders.queue(&lock).nth(1).is_some() && is_new()
}

/// When the next wait times out or lock-delay ends; immediately if a set has ended.
pub(crate) fn next_due(contenders: &Contenders) -> Option<LogTime> {
    if contenders.sets.ended.is_empty() {
        contenders.first_timer().map(|(end, _)| *end)
    } else {
        Some(0)
    }
}

/// Removes the remains of ended sets, or else fires the earliest timer, ending a wait or
/// lock-delay.
pub(crate) fn fire(contenders: &Contenders, context: &mut Context<'_>) -> Note {
    let sets = &contenders.sets;
    if !sets.ended.is_empty() {
        let ended = sets.ended.iter().take(limits::LOCK_SETS_SWEPT_MAX);
        for set in ended.filter_map(|token| sets.get(*token)) {
            remove_set(contenders, context, set);
        }
        return Note::Kept;
    }
    let (_, Ticket { waiter, .. }) = contenders
        .first_timer()
        .expect("fired only when a timer is due");
    match sets.of(&waiter.key, waiter.revision) {
        Some(set) if set.standing == Standing::Waits => remove_set(contenders, context, set),
        _ => remove_key(contenders, context, &waiter.key),
    }
    Note::WaitTimedOut
}

/// Reports the ended waits, the new holders, the lost grants and the announcements.
pub(crate) fn settle(
    contenders: &Contenders,
    shift: QueueChanges,
    cause: Cause<'_, Note>,
) -> Settled {
    let mut settled = Settled::default();
    for gone in &shift.gone {
        let key = &gone.ticket.waiter.key;
        if gone.held {
            if let (Some(session), Some(reason)) = (gone.session, loss(&cause)) {
                let grant = grant(&gone.ticket, shift.campaigns_over.contains(key));
                let lost = Event::GrantLost { grant, reason };
                settled.events.push((session, lost));
            }
        } else if !shift.removed_campaign(key).is_some_and(has_moved) {
            let ended = Err(wait_ended(&cause));
            settled.resolved.push((gone.ticket.waiter.clone(), ended));
        }
    }
    for ticket in shift.granted {
        let (key, token) = (ticket.waiter.key.clone(), ticket.waiter.revision);
        let place = contenders.candidates.wait_of(ticket);
        let granted = Reply::Granted { key, token };
        settled.resolved.push((place, Ok(granted)));
    }
    if let Some(changes) = shift.succession {
        settle_succession(*changes, &cause, &mut settled);
    }
    settled
}

#[cold]
fn settle_succession(changes: SuccessionChanges, cause: &Cause<'_, Note>, settled: &mut Settled) {
    // End the wait of a moved candidate whose companion was removed, even if its key remains: only the
    // companion knew the ID of that wait.
    for removed in changes.removed.into_values() {
        if has_moved(&removed.campaign) && !removed.held {
            let place = wait_of(removed.ticket, &removed.campaign);
            settled.resolved.push((place, Err(wait_ended(cause))));
        }
    }
    for announced in changes.announcements {
        settled.events.push((announced.session, notice(&announced)));
    }
}

fn has_moved(campaign: &Campaign) -> bool {
    campaign.original_revision != 0
}

fn notice(
    Announcement {
        ticket, campaign, ..
    }: &Announcement,
) -> Event {
    match StepDown::of(ticket, campaign, campaign.step_down_ms.unwrap_or(0)) {
        Some(request) => Event::StepDown(request),
        None => Event::SlotGranted(grant(ticket, true)),
    }
}

/// The response to a waiting request whose key was deleted.
fn wait_ended(cause: &Cause<'_, Note>) -> Rejection {
    match cause {
        Cause::SessionEnded(reason) => Rejection::SessionEnded(*reason),
        Cause::Machine(Note::WaitTimedOut) => Rejection::WaitTimedOut,
        Cause::Unwanted | Cause::Machine(Note::Cancelled) => Rejection::Cancelled,
        Cause::Machine(Note::Forced(reason)) => {
            Rejection::PlaceLost(LossReason::Forced(reason.clone()))
        }
        Cause::Txn | Cause::Machine(Note::Kept | Note::Released) => {
            Rejection::PlaceLost(LossReason::KeyDeleted)
        }
    }
}

/// Why a holder lost its grant; `None` if its client gave it up.
fn loss(cause: &Cause<'_, Note>) -> Option<LossReason> {
    match cause {
        Cause::SessionEnded(reason) => Some(LossReason::SessionEnded(*reason)),
        Cause::Machine(Note::Forced(reason)) => Some(LossReason::Forced(reason.clone())),
        Cause::Unwanted | Cause::Machine(Note::Released | Note::Cancelled) => None,
        Cause::Txn | Cause::Machine(Note::Kept | Note::WaitTimedOut) => {
            Some(LossReason::KeyDeleted)
        }
    }
}

/// Keeps companion keys and lock-delays consistent with a transaction on plain keys.
///
/// Companion keys are deleted when the contender's key is deleted or moves to another session,
/// since they describe the former contender. A key that overwrites a lock-delay or a member of a
/// set is a new, exclusive contender: it gets a new create revision and queues behind all waiters.
/// In place, it would take the lock from the shared holders behind it.
pub(crate) fn follow(contenders: &Contenders, overlay: &mut Overlay<'_>) {
    let left = |change: &Change| {
        let before = change.before.as_ref()?;
        let stays = change
            .after
            .as_ref()
            .is_some_and(|after| after.lease == before.lease);
        (!stays).then(|| companions(contenders, &change.key))
    };
    let left: Vec<Bytes> = overlay
        .changes()
        .iter()
        .filter_map(left)
        .flatten()
        .collect();
    for companion in left {
        overlay.delete(&companion);
    }
    let changes = overlay.changes().iter();
    let overwritten: Vec<Bytes> = changes
        .filter(|change| is_new_contender(contenders, change))
        .map(|change| change.key.clone())
        .collect();
    for key in overwritten {
        if let Some(record) = overlay.get(&key).cloned() {
            overlay.delete(&key);
            overlay.put(key, record.value, record.lease);
        }
    }
}

/// Whether this change overwrites a member of a set, or replaces a lock-delay with a contender.
fn is_new_contender(contenders: &Contenders, change: &Change) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else {
        return false;
    };
    let ends_delay = value::delay(before).is_some() && value::delay(after).is_none();
    contenders.set_of(before).is_some() || (ends_delay && lock_of(&change.key).is_some())
}

/// The mode in which the grant with this token is held, if it is.
pub(crate) fn held_as(contenders: &Contenders, lock: &Bytes, token: Revision) -> Option<Mode> {
    let ticket = contenders.find(lock, token)?;
    (contenders.standing(ticket) == Standing::Holds).then(|| contenders.mode(ticket))
}

/// A session's grants, waits and forced releases.
pub(crate) fn grants_of(
    contenders: &Contenders,
    view: View<'_>,
    session: SessionId,
) -> QueryResult {
    let mut grants = Vec::new();
    let mut waiting = Vec::new();
    for key in view.keyspace.keys_of(session) {
        let record = live(view.keyspace.get(key));
        let Some(lock) = lock_of(key) else { continue };
        let set = contenders.set_of(record);
        // A set is listed once, under its first lock, and a lost one not at all.
        if set.is_some_and(|set| set.first().waiter.key != key || set.standing == Standing::Lost) {
            continue;
        }
        let others = set.into_iter().flat_map(|set| set.tickets().skip(1));
        let contends = Grant {
            lock: String::from_utf8_lossy(&lock).into_owned(),
            owner: owner_of(key),
            key: key.clone(),
            token: record.create_revision,
            is_candidate: is_candidate(view.keyspace, key),
            other_locks: others.map(Ticket::lock_name).collect(),
            is_shared: set.is_some_and(|set| set.members[0].1.is_shared()),
        };
        if is_holder(contenders, &lock, record) {
            let campaign = request_of(contenders, view.keyspace, record);
            let acquire_ids = match native(record) {
                Some(value) => value::acquire_ids(&value).collect(),
                None => vec![campaign.unwrap_or(0)],
            };
            grants.push(Held {
                grant: contends,
                holds: acquire_ids,
            });
        } else {
            let number = request_of(contenders, view.keyspace, record);
            let is_number = |number: &u64| *number <= limits::REQUEST_NUMBER_MAX;
            let request = number.filter(is_number).unwrap_or(0);
            waiting.push(Waiting { contends, request });
        }
    }
    // These records outlive their session, after which any user can grant a lease with its ID.
    let is_own = view
        .sessions
        .get(session)
        .is_some_and(|it| view.reader.owns(it));
    let forced = view.system.forced_releases_of(session);
    let forced = forced.filter(|it| is_own || see_grants(&view.reader, &it.lock).is_ok());
    let forced = forced.cloned().collect();
    QueryResult::Grants {
        grants,
        waiting,
        forced,
    }
}

/// Unwraps a record that the index refers to.
pub(crate) fn live(record: Option<&Record>) -> &Record {
    record.expect("the index refers only to live keys")
}

pub(crate) fn done(reply: Reply, note: Note) -> Executed {
    Executed {
        outcome: Outcome::Done(reply),
        note,
    }
}

/// A command that waits under its contender's key. `settle` may end the wait at once.
pub(crate) fn waiting_on(record: &Record) -> Executed {
    Executed {
        outcome: Outcome::Waiting(WaiterId::of(record)),
        note: Note::Kept,
    }
}

/// The grant or wait for a request that shares an existing contender.
pub(crate) fn found(contenders: &Contenders, lock: &Bytes, record: &Record) -> Executed {
    if is_holder(contenders, lock, record) {
        let (key, token) = (record.key.clone(), record.create_revision);
        done(Reply::Granted { key, token }, Note::Kept)
    } else {
        Executed {
            outcome: Outcome::Waiting(contenders.candidates.wait_of(Ticket::of(record, lock))),
            note: Note::Kept,
        }
    }
}

pub(crate) fn standing(contenders: &Contenders, lock: &Bytes, record: &Record) -> Standing {
    contenders.standing(&Ticket::of(record, lock))
}

/// Whether this key is a lock holder or the leader.
pub(crate) fn is_holder(contenders: &Contenders, lock: &Bytes, record: &Record) -> bool {
    standing(contenders, lock, record) == Standing::Holds
}

/// Whether this is the key of a native candidate.
pub(crate) fn is_candidate(keyspace: &Keyspace, key: &Bytes) -> bool {
    keyspace.get(&campaign_key(key)).is_some()
}

/// Undoes one acquire, by ID or tag; 0 means the newest. Undoing the last one deletes the key.
pub(crate) fn leave(
    contenders: &Contenders,
    context: &mut Context<'_>,
    record: &Record,
    acquire_id: u64,
) {
    let shared = value::reentered(record).and_then(|value| value::without(value, acquire_id));
    let shared = shared.filter(|_| !planted!(OneReleaseFreesAll));
    match shared {
        Some(value) => {
            context.gives_back();
            rewrite(context, record, &value);
        }
        None => give_up(contenders, context, record),
    }
}

pub(crate) fn rewrite(context: &mut Context<'_>, record: &Record, value: &LockContender) {
    context
        .overlay
        .put_message(&record.key, value, record.lease);
}

/// Removes a leased contender that was restored from a snapshot, so that its next request queues
/// again. The old cluster may have granted higher tokens since the snapshot.
pub(crate) fn remove_if_restored(contenders: &Contenders, context: &mut Context<'_>, key: &Bytes) {
    // The first check avoids the lookup on most clusters.
    if context.restored_after(0).is_some()
        && let Some(record) = context.view().keyspace.get(key)
        && record.lease.is_some()
        && context.restored_after(record.create_revision).is_some()
    {
        remove(contenders, context, record);
    }
}

/// Whether a new contender with this key would have to wait.
pub(crate) fn has_others(contenders: &Contenders, lock: &Bytes, key: &Bytes) -> bool {
    contenders.queue(lock).any(|other| other.waiter.key != key)
}

/// Deletes a contender: its key and companions, or its entire set.
pub(crate) fn remove(contenders: &Contenders, context: &mut Context<'_>, record: &Record) {
    match contenders.set_of(record) {
        Some(set) => remove_set(contenders, context, set),
        None => remove_key(contenders, context, &record.key),
    }
}

/// Deletes one key and its companions.
pub(crate) fn remove_key(contenders: &Contenders, context: &mut Context<'_>, key: &Bytes) {
    context.overlay.delete(key);
    for companion in companions(contenders, key) {
        context.overlay.delete(&companion);
    }
}

/// Deletes the remaining keys of a set, and its record.
pub(crate) fn remove_set(contenders: &Contenders, context: &mut Context<'_>, set: &Set) {
    for Ticket { waiter, .. } in set.tickets() {
        let record = context.overlay.get(&waiter.key);
        if record.is_some_and(|record| record.create_revision == waiter.revision) {
            remove_key(contenders, context, &waiter.key);
        }
    }
    sets::delete(context, set.first().waiter.revision);
}

/// The companion keys that a contender's key may have.
fn companions(contenders: &Contenders, key: &Bytes) -> impl Iterator<Item = Bytes> + use<> {
    let may = contenders.may_have_companions(key);
    may.then(|| name::companion_keys(key)).into_iter().flatten()
}

/// Writes a request to a companion key. `lease` is the lease of the contender's key.
pub(crate) fn put_companion(
    context: &mut Context<'_>,
    companion: Bytes,
    campaign: &Campaign,
    lease: Option<SessionId>,
) {
    context.overlay.put_message(&companion, campaign, lease);
}

/// Handles a retried call to etcd's services whose contender already exists.
///
/// While the contender waits, only the call that was applied last can withdraw it. Once it holds, no
/// call can, since one of them returns the grant. From apply version 7 on, [`must_keep`] ensures that
/// too. A contender with a request ID is left unchanged.
pub(crate) fn handle_retry(
    contenders: &Contenders,
    context: &mut Context<'_>,
    lock: &Bytes,
    record: &Record,
    request: u64,
) {
    let noted = |companion: Bytes| {
        let before = value::campaign(context.overlay.get(&companion)?)?;
        (before.request > limits::REQUEST_NUMBER_MAX).then_some((companion, before))
    };
    if planted!(LateWithdrawalTakesTheLock) {
        return;
    }
    if let Some((companion, before)) = companions(contenders, &record.key).find_map(noted) {
        let request = if is_holder(contenders, lock, record) {
            0
        } else {
            request
        };
        let campaign = Campaign { request, ..before };
        put_companion(context, companion, &campaign, record.lease);
    }
}

/// The ID of an acquire or campaign: its request ID, or else the tag that a server assigned to it.
pub(crate) fn acquire_id_of(request: Option<&conclave_proto::internal::Request>, tag: u64) -> u64 {
    match request.map_or(0, |request| request.number) {
        0 => tag,
        number => number,
    }
}

/// Whether the request with this ID or tag created or shares the key.
pub(crate) fn is_requested_by(
    contenders: &Contenders,
    context: &Context<'_>,
    record: &Record,
    acquire_id: u64,
) -> bool {
    if acquire_id == 0 {
        return false;
    }
    if let Some(campaign) = companion_of(contenders, context.overlay.base(), &record.key) {
        return campaign.request == acquire_id;
    }
    native(record).is_some_and(|value| value::acquire_ids(&value).any(|other| other == acquire_id))
}

/// The ID of the request that created a native contender.
fn request_of(contenders: &Contenders, keyspace: &Keyspace, record: &Record) -> Option<u64> {
    match companion_of(contenders, keyspace, &record.key) {
        Some(campaign) => Some(campaign.request),
        None => native(record).map(|value| value.request),
    }
}

/// The request in the companion key of a contender.
pub(crate) fn companion_of(
    contenders: &Contenders,
    keyspace: &Keyspace,
    key: &Bytes,
) -> Option<Campaign> {
    let companion = companions(contenders, key).find_map(|key| keyspace.get(&key));
    companion.and_then(value::campaign)
}

/// Whether a call to etcd's lock service shares this native contender.
pub(super) fn is_joined(context: &Context<'_>, record: &Record) -> bool {
    let mark = context.overlay.get(&plain_wait_key(&record.key));
    mark.is_some_and(|mark| mark.value == JOINED)
}

/// The rejection for a stale token, with the forced release that ended its grant, if any.
pub(crate) fn not_holder(context: &Context<'_>, lock: &Bytes, token: Revision) -> Rejection {
    let forced = context
        .forced_release(token)
        .filter(|forced: &&ForcedRelease| forced.lock.as_bytes() == lock);
    Rejection::NotHolder {
        forced: forced.cloned(),
    }
}

fn grant(ticket: &Ticket, is_candidate: bool) -> Grant {
    Grant {
        lock: ticket.lock_name(),
        owner: owner_of(&ticket.waiter.key),
        key: ticket.waiter.key.clone(),
        token: ticket.waiter.revision,
        is_candidate,
        other_locks: Vec::new(),
        is_shared: false,
    }
}
