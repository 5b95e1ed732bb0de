//! Decides which grants of locks and elections enter the history of events, and in which category.
//!
//! An operator asks who held the lock `deploy` last night. But the history has a fixed size, and a
//! lock that is taken 100 times per second would fill a megabyte in two minutes. So each
//! [`Category`] has its own space, and drops only its own oldest events. A grant is recorded when
//! it ends, under the first row that matches:
//!
//! | how the grant ended | category |
//! |---|---|
//! | an operator forced its release | `Administration` |
//! | a transaction deleted the key of a native holder | `Deletes` |
//! | it was the term of an election's leader | `Terms` |
//! | it was released within a second | none |
//! | it was released within a minute | `BriefGrants` |
//! | it lasted longer, or was lost | `LongGrants` |
//!
//! The owner of a slot is the leader of an election, but its grant is recorded like that of a lock.
//! One rebalancing can move thousands of slots, which would push all real terms out of `Terms`.
//!
//! The index treats any key with a `/` as a contender, so the ordinary key `config/a` "holds" the
//! lock `config`. Such keys get no events. A grant is recorded only if its key is named after the
//! session that it is bound to, as the keys of native and etcd lock clients are.
//!
//! See `docs/internals/decisions/history.md`.

use bytes::Bytes;
use conclave_core::{
    apply_version::HISTORY_GAPS_SINCE,
    history::{Category, Event, Holder, Recorder, Subject, event, holder},
    ids::SessionId,
    machine::{Cause, Context, View},
    session::{EndReason, Session, Sessions},
};

use super::{
    Contender, Contenders, Note, Standing,
    contenders::{Announcement, QueueChanges, RemovedContender, contends_as},
    mode::Mode,
    succession::DEADLINE_PASSED,
    ticket::Ticket,
};
use crate::name;

/// A grant that is released sooner is routine, and gets no event. A busy lock has so many of those
/// that they would evict all others. Changing it needs a new apply version.
const BRIEF_MS: u64 = 1_000;
/// A grant that lasts this long, such as for a deploy, goes to a category of its own, where the far
/// more numerous brief ones cannot evict it. Changing it needs a new apply version.
const LONG_MS: u64 = 60_000;

/// Selects current grants.
#[derive(Clone, Debug)]
pub enum GrantScope {
    /// Those of one lock or election.
    Lock(Bytes),
    /// Those of one session.
    Session(SessionId),
    /// All, by name.
    All,
}

/// How a grant ended.
#[derive(Clone, Copy, PartialEq)]
enum End<'a> {
    /// Its holder gave it up.
    Normal(&'static str),
    Expired,
    /// Its session was revoked, and a native client held it.
    Revoked,
    /// The lease of an etcd client was revoked. That is also how those clients close a session.
    LeaseRevoked,
    Forced(&'a str),
    /// An etcd client unlocks by deleting its key, but anyone else may have made that call.
    Unlocked,
    /// A transaction deleted the key of a native holder, which is not how such a client releases.
    Deleted,
    /// The leader missed the deadline of a transfer. Unlike `Forced`, this needs no administrator.
    Overdue,
}

impl Contenders {
    pub(super) fn record(
        &self,
        shift: &QueueChanges,
        cause: &Cause<'_, Note>,
        recorder: &mut Recorder<'_>,
    ) {
        for gone in shift.gone.iter().filter(|gone| gone.held) {
            let key = &gone.ticket.waiter.key;
            if gone.is_of_session || name::session_of(key).is_some() {
                let is_candidate = shift.campaigns_over.contains(key);
                let campaign = shift.removed_campaign(key);
                let is_term = is_candidate && campaign.is_none_or(|it| !it.slot);
                let session = gone.session.and_then(|id| recorder.sessions.get(id));
                let has_native_session = session.is_some_and(Session::is_native);
                let is_native = gone.is_native || is_candidate && has_native_session;
                let has_deadline = campaign.is_some_and(|it| it.force_out_ms != 0);
                let names_deleters = recorder.apply_version() >= HISTORY_GAPS_SINCE;
                let end = match end_of(cause, is_native) {
                    End::Forced(DEADLINE_PASSED) if has_deadline => End::Overdue,
                    End::Unlocked if !names_deleters => End::Normal("released"),
                    end => end,
                };
                self.record_end(gone, is_term, end, recorder);
            }
        }
        for Ticket { waiter, .. } in &shift.granted {
            if name::session_of(&waiter.key).is_some_and(|id| recorder.sessions.get(id).is_some()) {
                recorder.begin_grant(waiter.revision);
            }
        }
        if let Some(changes) = &shift.succession {
            record_transfers(&changes.announcements, recorder);
        }
    }

    fn record_end(
        &self,
        gone: &RemovedContender,
        is_term: bool,
        end: End<'_>,
        recorder: &mut Recorder<'_>,
    ) {
        let waiter = &gone.ticket.waiter;
        let since_ms = recorder.end_grant(waiter.revision);
        let held_ms = recorder.date_ms.saturating_sub(since_ms);
        let category = match end {
            End::Deleted if recorder.apply_version() >= HISTORY_GAPS_SINCE => {
                Some(Category::Deletes)
            }
            _ => category_of(end, is_term, held_ms),
        };
        let Some(category) = category else { return };
        let Some(session) = gone.session.filter(|id| name::is_of(&waiter.key, *id)) else {
            return;
        };
        let alone = [(gone.ticket.clone(), Mode::Exclusive)];
        let set = self.sets.of(&waiter.key, waiter.revision);
        for (ticket, _) in set.map_or(&alone[..], |set| &set.members) {
            let grant = Event {
                since_ms,
                ..grant(recorder.sessions, ticket, session, is_term)
            };
            let ended = |action: &str, detail: &str| Event {
                action: action.to_owned(),
                detail: detail.to_owned(),
                ..grant
            };
            let ended = match end {
                End::Forced(_) | End::Deleted if *ticket != gone.ticket => {
                    recorder.by_caller(ended("lost", ""))
                }
                End::Normal(action) => ended(action, ""),
                End::Unlocked => recorder.by_caller(ended("released", "")),
                End::Revoked | End::LeaseRevoked => recorder.by_caller(ended("revoked", "")),
                End::Expired => ended("expired", ""),
                End::Deleted => recorder.by_caller(ended("deleted", "")),
                End::Forced(reason) => ended("forced", reason),
                End::Overdue => ended("forced", DEADLINE_PASSED),
            };
            recorder.record(category, ended);
        }
    }

    /// One item for each key that may be a grant in `scope`, so that the caller can bound its work.
    pub(crate) fn grants<'a>(
        &'a self,
        view: View<'a>,
        scope: &GrantScope,
    ) -> Box<dyn Iterator<Item = Option<Event>> + 'a> {
        let of_lock = move |lock: Bytes| {
            self.admitted(&lock)
                .map(move |it| self.current_grant(view, it))
        };
        let of_key = move |key: &Bytes| {
            let ticket = Ticket::of(view.keyspace.get(key)?, &name::lock_of(key)?);
            self.current_grant(view, &ticket)
        };
        match scope {
            GrantScope::Lock(name) => Box::new(of_lock(name.clone())),
            GrantScope::Session(id) => Box::new(view.keyspace.keys_of(*id).map(of_key)),
            GrantScope::All => Box::new(
                self.firsts_after(Bytes::new())
                    .map(Ticket::lock)
                    .flat_map(of_lock),
            ),
        }
    }

    fn current_grant(&self, view: View<'_>, ticket: &Ticket) -> Option<Event> {
        let Ticket { waiter, .. } = ticket;
        let session = view.keyspace.get(&waiter.key).and_then(contends_as)?;
        let since_ms = view.system.history().grant_start_ms(waiter.revision);
        let is_term = self.candidates.get(ticket).is_some_and(|it| !it.slot);
        (self.standing(ticket) == Standing::Holds).then(|| Event {
            action: "held".to_owned(),
            since_ms: since_ms.unwrap_or(0),
            ..grant(view.sessions, ticket, session, is_term)
        })
    }
}

/// Records the leaders that were asked to step down by a deadline. The event of a preemption names
/// no caller, since a timer starts it.
#[cold]
fn record_transfers(announcements: &[Announcement], recorder: &mut Recorder<'_>) {
    for it in announcements
        .iter()
        .filter(|it| it.campaign.force_out_ms != 0)
    {
        let asked = Event {
            action: "transfer".to_owned(),
            ..grant(recorder.sessions, &it.ticket, it.session, !it.campaign.slot)
        };
        recorder.record(Category::Terms, recorder.by_caller(asked));
    }
}

/// Records the forced removal of a contender that has no grant.
pub(super) fn record_cleared(
    context: &mut Context<'_>,
    lock: &Bytes,
    removed: &Contender,
    reason: &str,
) {
    let sessions = context.view().sessions;
    let cleared = Event {
        holder: removed
            .session
            .map(|id| contender(sessions, id, &removed.key)),
        token: removed.token,
        detail: reason.to_owned(),
        ..event(Subject::Lock, lock, "cleared")
    };
    context.record(Category::Administration, cleared);
}

fn end_of<'a>(cause: &Cause<'a, Note>, is_native: bool) -> End<'a> {
    match cause {
        Cause::Machine(Note::Forced(reason)) => End::Forced(reason),
        Cause::SessionEnded(EndReason::Closed) => End::Normal("closed"),
        Cause::SessionEnded(EndReason::Revoked) if !is_native => End::LeaseRevoked,
        Cause::SessionEnded(EndReason::Revoked) => End::Revoked,
        Cause::SessionEnded(EndReason::Expired | EndReason::Unknown) => End::Expired,
        Cause::Txn if is_native => End::Deleted,
        Cause::Txn => End::Unlocked,
        Cause::Unwanted | Cause::Machine(_) => End::Normal("released"),
    }
}

/// `None` if the grant is not worth an event.
fn category_of(end: End<'_>, is_term: bool, held_ms: u64) -> Option<Category> {
    match (end, held_ms) {
        (End::Forced(_), _) => Some(Category::Administration),
        _ if is_term => Some(Category::Terms),
        (End::Normal(_) | End::Unlocked | End::LeaseRevoked, ..BRIEF_MS) => None,
        (End::Normal(_) | End::Unlocked | End::LeaseRevoked, ..LONG_MS) => {
            Some(Category::BriefGrants)
        }
        _ => Some(Category::LongGrants),
    }
}

/// An event about a grant, without its action.
fn grant(sessions: &Sessions, ticket: &Ticket, session: SessionId, is_term: bool) -> Event {
    let subject = if is_term {
        Subject::Election
    } else {
        Subject::Lock
    };
    Event {
        holder: Some(contender(sessions, session, &ticket.waiter.key)),
        token: ticket.waiter.revision,
        ..event(subject, ticket.name(), "")
    }
}

fn contender(sessions: &Sessions, session: SessionId, key: &[u8]) -> Holder {
    Holder {
        owner: name::owner_of(key),
        ..holder(sessions, session)
    }
}
