//! The commands that open, attach to and end sessions.

use std::collections::{BTreeMap, BTreeSet};

use conclave_proto::internal::{
    AttachSession, CloseSession, ExpireSessions, GrantLease, OpenSession, RevokeLease,
    WithdrawRequest,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Applied, Life, State};
use crate::{
    answer::{AnswerBody, SessionEvent, SessionEventBody},
    auth::Caller,
    ids::{SessionId, Term},
    limits,
    machine::{Cause, Changes, Context, Machine, Written},
    planted,
    requests::{NotRun, RequestStatus, Requests},
    session::{EndReason, Secret, Session},
    space,
    system::Ended,
};

impl<M: Machine> State<M> {
    /// Opens a session. A secret that was used before indicates a retry.
    pub(super) fn open_session(
        &mut self,
        open: OpenSession,
        caller: &Caller,
        applied: &mut Applied<M>,
    ) -> AnswerBody<M> {
        let secret = Secret::new(&open.secret);
        if let Some(again) = secret.and_then(|secret| self.opened_with(secret)) {
            return again;
        }
        if space::rejects_session(self.usage()) {
            return AnswerBody::NoSpace;
        }
        let session = self.next_session_id();
        let ttl_ms = open
            .ttl_ms
            .clamp(limits::SESSION_TTL_MS_MIN, limits::SESSION_TTL_MS_MAX);
        let opened = Session {
            name: open.name,
            metadata: open.metadata.into_iter().collect(),
            secret,
            owner: self.owner(caller),
            ..self.new_session(ttl_ms)
        };
        self.begin_session(session, opened, applied)
    }

    /// Opens a plain lease, with the client-chosen id if there is one. That id must be free.
    pub(super) fn grant_lease(
        &mut self,
        grant: &GrantLease,
        applied: &mut Applied<M>,
    ) -> AnswerBody<M> {
        if space::rejects_lease(self.usage()) {
            return AnswerBody::NoSpace;
        }
        let session = match grant.session_id {
            0 => self.next_session_id(),
            chosen => SessionId(chosen),
        };
        if self.sessions.get(session).is_some() {
            return AnswerBody::SessionExists;
        }
        let ttl_ms = grant
            .ttl_ms
            .clamp(limits::LEASE_TTL_MS_MIN, limits::LEASE_TTL_MS_MAX);
        self.begin_session(session, self.new_session(ttl_ms), applied)
    }

    fn new_session(&self, ttl_ms: u64) -> Session {
        Session {
            ttl_ms,
            name: String::new(),
            metadata: BTreeMap::new(),
            opened_revision: self.keyspace.revision(),
            opened_at: self.system.log_time(),
            secret: None,
            owner: None,
            requests: Requests::default(),
        }
    }

    /// The owner of a session opened by this caller.
    fn owner(&self, caller: &Caller) -> Option<String> {
        self.system.auth.permit(caller).ok()?.owner()
    }

    fn begin_session(
        &mut self,
        session: SessionId,
        opened: Session,
        applied: &mut Applied<M>,
    ) -> AnswerBody<M> {
        let ttl_ms = opened.ttl_ms;
        self.sessions.insert(session, opened);
        applied.lives.push(Life::Opened { session, ttl_ms });
        AnswerBody::SessionOpened { session, ttl_ms }
    }

    /// The response to an earlier open with this secret, if any.
    fn opened_with(&self, secret: Secret) -> Option<AnswerBody<M>> {
        let Some(session) = self.sessions.opened_with(secret) else {
            let reason = self.system.end_reason_of(secret)?;
            return Some(AnswerBody::SessionEnded(reason));
        };
        let ttl_ms = self.sessions.get(session)?.ttl_ms;
        Some(AnswerBody::SessionOpened { session, ttl_ms })
    }

    /// Ids are never issued twice. They look random, so ids from other clusters rarely collide.
    fn next_session_id(&mut self) -> SessionId {
        loop {
            let count = self.system.count_session();
            let hash = xxh3_64_with_seed(&count.to_be_bytes(), self.cluster);
            let id = SessionId(hash.cast_signed() & i64::MAX);
            if id.0 != 0
                && self.sessions.get(id).is_none()
                && self.system.end_reason(id) == EndReason::Unknown
            {
                return id;
            }
        }
    }

    /// Makes this client's attachment current, fencing older ones, and atomically cancels the
    /// waiting requests that the client does not want.
    pub(super) fn attach_session(
        &mut self,
        attach: &AttachSession,
        caller: &Caller,
        applied: &mut Applied<M>,
    ) -> AnswerBody<M> {
        let id = SessionId(attach.session_id);
        let Some(session) = self.sessions.get(id) else {
            return AnswerBody::SessionEnded(self.system.end_reason(id));
        };
        if session.secret.is_none() || session.secret != Secret::new(&attach.secret) {
            return AnswerBody::NotRun(NotRun::WrongSecret);
        }
        if session.owner.is_none()
            && let Some(owner) = self.owner(caller)
        {
            self.sessions.set_owner(id, owner);
        }
        let Some(session) = self.sessions.get(id) else {
            return AnswerBody::SessionEnded(self.system.end_reason(id));
        };
        if attach.replaces == 0 {
            // An attach that replaces nothing only queries the session's state.
            return self.attached(id);
        }
        let attachment = session.requests.attachment();
        let is_again =
            attachment == attach.replaces.wrapping_add(1) && session.requests.nonce == attach.nonce;
        if attachment != attach.replaces && !is_again {
            return AnswerBody::NotRun(NotRun::Attached { attachment });
        }
        if !is_again {
            self.take_over(id, attach, applied);
        }
        self.attached(id)
    }

    fn take_over(&mut self, id: SessionId, attach: &AttachSession, applied: &mut Applied<M>) {
        let wanted: BTreeSet<u64> = attach.wanted.iter().copied().collect();
        let changes = self.end_waits(|machine, context| {
            machine.withdraw(context, id, &|number| !wanted.contains(&number));
        });
        self.sessions
            .change(id, |requests| requests.attach(attach.nonce));
        self.settle(&changes, Cause::Unwanted, applied);
        if let Some(session) = self.sessions.get(id) {
            let attachment = session.requests.attachment();
            applied.events.push(SessionEvent {
                session: id,
                revision: self.keyspace.revision(),
                body: SessionEventBody::SessionAttached { attachment },
            });
        }
    }

    fn end_waits(&mut self, end: impl FnOnce(&M, &mut Context<'_>)) -> Changes {
        let mut context = self.context();
        end(&self.machine, &mut context);
        let (written, staged) = context.into_parts();
        self.keep_staged(staged);
        self.keep(written)
    }

    /// Ends a request's wait or ensures that it never runs. A completed request keeps its response.
    pub(super) fn withdraw_request(
        &mut self,
        withdraw: &WithdrawRequest,
        applied: &mut Applied<M>,
    ) -> AnswerBody<M> {
        let id = SessionId(withdraw.session_id);
        let Some(session) = self.sessions.get(id) else {
            return AnswerBody::SessionEnded(self.system.end_reason(id));
        };
        let request = withdraw.request.clone().unwrap_or_default();
        if session.requests.fences(request.attachment) {
            return AnswerBody::NotRun(NotRun::Superseded);
        }
        let version = self.system.apply_version();
        self.sessions
            .change(id, |requests| requests.acknowledge(&request, version));
        let number = request.number;
        let context = self.context();
        match context.status(id, number).unwrap_or(RequestStatus::Over) {
            RequestStatus::Waiting(place) => {
                let place = place.clone();
                let changes = self.end_waits(|machine, context| machine.end_wait(context, &place));
                self.settle(&changes, Cause::Unwanted, applied);
            }
            RequestStatus::New => {
                let mut context = self.context();
                if !context.forestall(id, number) {
                    return AnswerBody::NotRun(NotRun::TooMany);
                }
                let (_, staged) = context.into_parts();
                self.keep_staged(staged);
            }
            RequestStatus::Answered(_) | RequestStatus::Over => {}
        }
        AnswerBody::Done
    }

    fn attached(&self, id: SessionId) -> AnswerBody<M> {
        let Some(session) = self.sessions.get(id) else {
            return AnswerBody::SessionEnded(self.system.end_reason(id));
        };
        AnswerBody::SessionAttached {
            attachment: session.requests.attachment(),
            last_request: session.requests.last(),
            ttl_ms: session.ttl_ms,
            holdings: self.machine.holdings(self.view(), id),
        }
    }

    pub(super) fn close_session(
        &mut self,
        close: &CloseSession,
        applied: &mut Applied<M>,
    ) -> AnswerBody<M> {
        let id = SessionId(close.session_id);
        let Some(session) = self.sessions.get(id) else {
            return AnswerBody::SessionEnded(self.system.end_reason(id));
        };
        if session.requests.fences(close.attachment) {
            return AnswerBody::NotRun(NotRun::Superseded);
        }
        self.end_session(id, EndReason::Closed, applied);
        AnswerBody::Done
    }

    /// Ends a session, whichever API opened it. Its client learns the reason.
    pub(super) fn revoke_lease(
        &mut self,
        revoke: &RevokeLease,
        applied: &mut Applied<M>,
    ) -> AnswerBody<M> {
        let id = SessionId(revoke.session_id);
        if self.sessions.get(id).is_none() {
            return AnswerBody::SessionEnded(self.system.end_reason(id));
        }
        self.end_session(id, EndReason::Revoked, applied);
        AnswerBody::Done
    }

    /// Ends sessions that the leader found expired.
    ///
    /// Only a leader decides on expiry, and only in its own term. The check uses the entry's term,
    /// since current terms differ between nodes. A different opening time means that a client has
    /// since reused the lease id, so that session is spared.
    pub(super) fn expire_sessions(
        &mut self,
        expire: &ExpireSessions,
        term: Term,
        applied: &mut Applied<M>,
    ) -> AnswerBody<M> {
        #[cfg(feature = "plants")]
        let term = crate::plant::expiry_term(term);
        if expire.term == term {
            for (id, opened_at) in expire.session_ids.iter().zip(&expire.opened_at_ms) {
                let id = SessionId(*id);
                let live = self.sessions.get(id);
                if live.is_some_and(|live| live.opened_at == *opened_at) {
                    self.end_session(id, EndReason::Expired, applied);
                }
            }
        }
        AnswerBody::Done
    }

    /// Lets the state machine write outside any command.
    pub(super) fn let_machine_write(
        &mut self,
        write: impl FnOnce(&M, &mut Context<'_>),
        cause: Cause<'_, M::Note>,
        applied: &mut Applied<M>,
    ) {
        let mut context = self.context();
        write(&self.machine, &mut context);
        let (written, _) = context.into_parts();
        if !(written.keys.is_empty() && written.records.is_empty()) {
            let changes = self.keep(written);
            self.settle(&changes, cause, applied);
            self.follow_up(applied);
        }
    }

    pub(super) fn end_session(
        &mut self,
        id: SessionId,
        reason: EndReason,
        applied: &mut Applied<M>,
    ) {
        self.let_machine_write(
            |machine, context| machine.before_end(context, id, reason),
            Cause::SessionEnded(reason),
            applied,
        );
        let mut overlay = self.keyspace.overlay();
        let mut records = self.records.overlay(overlay.revision());
        let now = self.system.log_time();
        overlay.reserve(self.keyspace.keys_bound(id));
        for key in self.keyspace.keys_of(id) {
            if reason == EndReason::Expired && planted!(ExpiryLeavesKeys) {
                break;
            }
            let record = self.keyspace.get(key).expect("a session's keys exist");
            match self.machine.outlives(record, reason, now) {
                Some(value) => overlay.put(key.clone(), value, None),
                None => {
                    overlay.delete(key);
                }
            }
        }
        let mut outliving = self.machine.outliving_records(self.view(), id);
        for record in self.records.of_session(id) {
            match outliving.remove(&record.key) {
                Some(value) => records.put(record.key.clone(), value, None),
                None => drop(records.delete(&record.key)),
            }
        }
        let written = Written {
            keys: overlay.into_writes(),
            records: records.into_writes(),
        };
        let changes = self.keep(written);
        self.record_session_end(id, reason);
        if reason == EndReason::Revoked && !self.system.is_restoring {
            self.record_revoked_keys(id, &changes.keys);
        }
        // The history names the session in the events of its grants and claims.
        self.settle(&changes, Cause::SessionEnded(reason), applied);
        let secret = self.sessions.remove(id).and_then(|session| session.secret);
        self.system.record_end(Ended {
            session: id,
            reason,
            secret,
        });
        let revision = self.keyspace.revision();
        applied.events.push(SessionEvent {
            session: id,
            revision,
            body: SessionEventBody::SessionEnded(reason),
        });
        applied.lives.push(Life::Ended(id));
    }
}
