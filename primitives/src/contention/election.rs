//! Leader election: one leader at a time, with increasing terms and a proclaimed value.
//!
//! **Keys.** A candidate of election `N` is a key `N/S` (see [`crate::name`]), bound to its
//! session. Its value is only the proclaimed value, so etcd and native clients can campaign in the
//! same election and see the same leader. The candidate's request ID and deadline are in the
//! companion key `_conclave/elect/N/S`, which is always created and deleted with the candidate.
//!
//! **Rules.**
//! - As with locks, the leader is the live key with the lowest (create revision, key). That
//!   revision is the term and the fencing token.
//! - Leadership ends like a lock grant: the leader resigns or withdraws, its session ends, an
//!   operator force-releases it, or its key is deleted.
//! - Priorities and transfers change the order of the waiters, by creating their keys again.
//! - The lock-delay of a leader that a transfer forced out ends when it resigns or campaigns again.
//! - Only the leader can proclaim and resign, and both are fenced by the term.
//! - A lock and an election of the same name share one queue, so a candidate waits for the lock
//!   holder and there is no leader meanwhile. Each session and owner can be queued only once, for
//!   either the lock or the election.
//!
//! **Invariants.** At any revision there is at most one leader. A term has one leader and is never
//! reused. The terms of an election increase.

use bytes::Bytes;
use conclave_core::{
    ids::{Revision, SessionId},
    keyspace::Record,
    limits,
    machine::{Context, View},
    page::Page,
    planted,
};
use conclave_proto::internal::{Campaign, ElectCampaign, ElectProclaim, ElectResign};

use super::{
    Executed, QueryResult, Rejection, Reply,
    contenders::{Contenders, candidates::is_movable},
    instances::Role,
    listing::{Contender, ListBudget},
    penalty,
    rules::{
        Note, acquire_id_of, done, found, handle_retry, has_others, is_holder, live, not_holder,
        put_companion, remove_if_restored, waiting_on,
    },
    stopping::{remove_if_forced_out, was_forced_by_operator},
    value,
};
use crate::{
    Invalid,
    name::{campaign_key, contender_key, owner_of},
    permissions::read_keys,
};

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The leader's key.
    pub key: Bytes,
    /// The term, which is the fencing token: the create revision of the key.
    pub term: Revision,
    /// The proclaimed value.
    pub value: Bytes,
    /// The revision at which the value was proclaimed.
    pub proclaimed: Revision,
    /// The number of proclaimed values, including the campaign's initial value.
    pub version: u64,
    /// The session the key is bound to, if any.
    pub session: Option<SessionId>,
    /// The owner inside the session.
    pub owner: String,
}

impl Leader {
    pub(crate) fn of(record: &Record) -> Self {
        Self {
            key: record.key.clone(),
            term: record.create_revision,
            value: record.value.clone(),
            proclaimed: record.mod_revision,
            version: record.version,
            session: record.lease,
            owner: owner_of(&record.key),
        }
    }
}

/// An election with its contenders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionInfo {
    /// The election's name.
    pub name: String,
    /// `None` while a lock of this name is held.
    pub leader: Option<Leader>,
    /// The contenders, the leader or lock holder first. A response lists at most
    /// `limits::LIST_WAITERS_MAX` across all elections.
    pub candidates: Vec<Contender>,
    /// The total number of contenders. Beyond those listed, a response counts at most
    /// `limits::LIST_COUNTED_MAX` across all elections.
    pub candidates_total: usize,
}

/// Adds a candidate.
pub(crate) fn campaign(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: ElectCampaign,
) -> Result<Executed, Rejection> {
    let id = SessionId(command.session_id);
    let key = contender_key(&command.name, id, &command.owner)?;
    context.session(id).map_err(Rejection::SessionEnded)?;
    validate_value(&command.value)?;
    let request = acquire_id_of(command.request.as_ref(), command.tag);
    let ElectCampaign {
        name,
        wait_ms,
        value,
        plain,
        priority,
        preempt_after_ms,
        ..
    } = command;
    let lock = Bytes::from(name);
    remove_if_restored(contenders, context, &key);
    if let Some(record) = context.overlay.get(&key).cloned()
        && !remove_if_forced_out(contenders, context, &record)
    {
        if plain && leads(&record) {
            return Ok(campaign_again(
                contenders, context, &lock, &record, value, request,
            ));
        }
        let token = record.create_revision;
        return Err(Rejection::AlreadyContending { token });
    }
    let waits = has_others(contenders, &lock, &key);
    if wait_ms == Some(0) && waits {
        return Err(Rejection::Held);
    }
    if !plain && contenders.contends_for(id) >= limits::SESSION_LOCKS_MAX {
        return Err(Rejection::TooManyLocks);
    }
    let now = context.now();
    let mut campaign = Campaign {
        // A retried call reports leadership, so withdrawing the first call must not end it.
        request: if plain && !waits { 0 } else { request },
        wait_until_ms: wait_ms.map_or(0, |ms| value::end_of(now, ms)),
        asked_ms: now,
        priority,
        preempt_after_ms,
        ..Campaign::default()
    };
    if !has_room(contenders, &lock, &campaign) {
        return Err(Rejection::TooManyCandidates);
    }
    if priority != 0 && !value.is_empty() && penalty::is_in_force(context) {
        campaign.instance = Role::Candidate.instance(&value);
        penalty::v8::start(contenders, context, (&lock, campaign.instance), id);
    }
    context.overlay.put(key.clone(), value, Some(id));
    put_companion(context, campaign_key(&key), &campaign, Some(id));
    Ok(waiting_on(live(context.overlay.get(&key))))
}

/// Whether the election stays small enough to be sorted, if it has to be.
fn has_room(contenders: &Contenders, name: &[u8], campaign: &Campaign) -> bool {
    if campaign.priority == 0 && !contenders.candidates.has_ranked() {
        return true;
    }
    let counts = contenders.candidates.counts(name).unwrap_or_default();
    let is_ranked = campaign.priority != 0 || counts.with_priority != 0;
    !is_ranked || !is_movable(campaign) || counts.movable < limits::RANKED_CANDIDATES_MAX
}

/// Handles a campaign whose candidate (or etcd lock contender) already exists. As in etcd's
/// election service, this proclaims the value even if another candidate leads.
fn campaign_again(
    contenders: &Contenders,
    context: &mut Context<'_>,
    lock: &Bytes,
    record: &Record,
    value: Bytes,
    request: u64,
) -> Executed {
    if record.value != value {
        context.overlay.put(record.key.clone(), value, record.lease);
    }
    handle_retry(contenders, context, lock, record, request);
    found(contenders, lock, record)
}

pub(crate) fn proclaim(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: ElectProclaim,
) -> Result<Executed, Rejection> {
    let ElectProclaim {
        name,
        session_id,
        owner,
        token,
        value,
        request: _,
    } = command;
    let key = contender_key(&name, SessionId(session_id), &owner)?;
    validate_value(&value)?;
    let lock = Bytes::from(name);
    let leader = leading(contenders, context, &lock, &key, token)?;
    context.overlay.put(key, value, leader.lease);
    Ok(done(Reply::Proclaimed, Note::Kept))
}

pub(crate) fn resign(
    contenders: &Contenders,
    context: &mut Context<'_>,
    command: ElectResign,
) -> Result<Executed, Rejection> {
    let ElectResign {
        name,
        session_id,
        owner,
        token,
        failed,
        request: _,
    } = command;
    let key = contender_key(&name, SessionId(session_id), &owner)?;
    let lock = Bytes::from(name);
    match leading(contenders, context, &lock, &key, token) {
        Ok(leader) if failed => penalty::fail(contenders, context, &leader),
        Ok(leader) => penalty::give_up(contenders, context, &leader),
        Err(rejection) => {
            let record = context
                .overlay
                .get(&key)
                .filter(|it| it.create_revision == token);
            if !record
                .cloned()
                .is_some_and(|it| remove_if_forced_out(contenders, context, &it))
            {
                return Err(rejection);
            }
            if was_forced_by_operator(context, token) {
                return Ok(done(Reply::Stopped(rejection.into()), Note::Released));
            }
        }
    }
    Ok(done(Reply::Resigned, Note::Released))
}

/// The leader's record, if this key is the leader in this term.
fn leading(
    contenders: &Contenders,
    context: &Context<'_>,
    lock: &Bytes,
    key: &Bytes,
    token: Revision,
) -> Result<Record, Rejection> {
    let record = context.overlay.get(key).filter(|record| {
        record.create_revision == token && is_holder(contenders, lock, record) && leads(record)
    });
    planted!(AcceptStaleTerm, context.overlay.get(key), record)
        .cloned()
        .ok_or_else(|| not_holder(context, lock, token))
}

/// Whether the head of a queue is a leader, rather than a native lock or its lock-delay.
pub(crate) fn leads(first: &Record) -> bool {
    value::native_or_lost(first).is_none()
}

/// Rejects a value that would make the candidate look like a lock contender. Servers check the
/// length, since the etcd API has a higher limit than the native one.
fn validate_value(value: &Bytes) -> Result<(), Invalid> {
    if value::is_lock_value(value) {
        Err(Invalid::ValueOfLock)
    } else {
        Ok(())
    }
}

pub(crate) fn leader(contenders: &Contenders, view: View<'_>, name: String) -> QueryResult {
    QueryResult::Leader(leader_of(contenders, view, &Bytes::from(name)))
}

fn leader_of(contenders: &Contenders, view: View<'_>, lock: &Bytes) -> Option<Leader> {
    let holder = contenders.front(lock)?;
    let record = live(view.keyspace.get(&holder.waiter.key));
    leads(record).then(|| Leader::of(record))
}

/// Returns the named election, whatever its contenders, or a page of those with native candidates
/// that are not owned slots.
pub(crate) fn elections(
    contenders: &Contenders,
    view: View<'_>,
    name: Option<String>,
    after: String,
    limit: usize,
) -> QueryResult {
    let mut room = ListBudget::new();
    let mut info = |lock: Bytes| election_info(contenders, view, &lock, &mut room);
    if let Some(name) = name {
        let lock = Bytes::from(name);
        let is_contended = contenders.first(&lock).is_some();
        let elections = is_contended.then(|| info(lock)).into_iter().collect();
        return QueryResult::Elections {
            elections,
            next: None,
            skipped: 0,
        };
    }
    let limit = match limit {
        0 => limits::LIST_LOCKS_MAX,
        limit => limit.min(limits::LIST_LOCKS_MAX),
    };
    let names = contenders.candidates.elections_after(Bytes::from(after));
    let page = Page::read(names, limit, |name| {
        !contenders
            .first(name)
            .is_some_and(|it| contenders.is_owned_slot(it))
            && read_keys(&view.reader, &String::from_utf8_lossy(name)).is_ok()
    });
    let mut next = page
        .next
        .map(|name| String::from_utf8_lossy(name).into_owned());
    let mut elections = Vec::<ElectionInfo>::new();
    let mut bytes = 0;
    for name in page.shown {
        if bytes >= limits::LIST_VALUES_BYTES_MAX {
            next = elections.last().map(|last| last.name.clone());
            break;
        }
        let election = info(name.clone());
        bytes += election
            .leader
            .as_ref()
            .map_or(0, |leader| leader.value.len());
        elections.push(election);
    }
    QueryResult::Elections {
        elections,
        next,
        skipped: page.skipped,
    }
}

fn election_info(
    contenders: &Contenders,
    view: View<'_>,
    lock: &Bytes,
    room: &mut ListBudget,
) -> ElectionInfo {
    let queue = contenders.queue(lock).enumerate();
    let (candidates, candidates_total) =
        room.list(contenders, view, queue, contenders.queue_len(lock));
    ElectionInfo {
        name: String::from_utf8_lossy(lock).into_owned(),
        leader: leader_of(contenders, view, lock),
        candidates_total,
        candidates,
    }
}
