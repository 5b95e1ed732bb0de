//! Serves local and confirmed reads from the applied state, in order, with a budget per iteration.

use std::{collections::VecDeque, sync::Arc};

use super::{
    AnswerBody, Failure, Query, Replica,
    reads::{PendingRead, PendingReadBody},
};
use crate::{
    auth::{Auth, Caller, Denied, Permit},
    ids::{RequestNumber, Revision, SessionId},
    keyspace::{Filter, KeyRange, Piece, RevisionError, reach, txn},
    limits,
    machine::{Machine, View},
    page::Page,
    planted,
    session::Session,
};

/// Reads that this node can serve locally.
#[derive(Debug)]
pub(super) struct Queries<M: Machine> {
    /// In serving order.
    pub(super) readable: VecDeque<Readable<M>>,
    sweeps: Vec<Sweep>,
    /// This iteration's remaining read budget, at about one step per key.
    steps_left: usize,
}

/// A client that waits for a compaction's versions to be dropped.
#[derive(Debug)]
struct Sweep {
    number: RequestNumber,
    revision: Revision,
    /// By CLOCK_BOOTTIME.
    deadline_us: u64,
}

impl<M: Machine> Default for Queries<M> {
    fn default() -> Self {
        Self {
            readable: VecDeque::new(),
            sweeps: Vec::new(),
            steps_left: 0,
        }
    }
}

impl<M: Machine> Queries<M> {
    pub(super) fn is_empty(&self) -> bool {
        self.readable.is_empty() && self.sweeps.is_empty()
    }

    pub(super) fn has_readable(&self) -> bool {
        !self.readable.is_empty()
    }
}

/// A read that waits for an iteration with spare budget.
#[derive(Debug)]
pub(super) struct Readable<M: Machine> {
    pub(super) number: RequestNumber,
    pub(super) query: Query<M>,
    caller: Caller,
    /// The timeout, by CLOCK_BOOTTIME.
    pub(super) deadline_us: u64,
}

impl<M: Machine> Replica<M> {
    /// Whether this node may serve reads: it must be admitted and not behind.
    pub(super) fn may_read(&self) -> bool {
        !self.is_behind() && self.admission.is_none()
    }

    /// Whether this node may also serve reads that no leader has confirmed.
    pub(super) fn may_read_locally(&self) -> bool {
        self.may_read() && !self.is_catching_up()
    }

    /// Serves a read from the applied state. While this member catches up, it waits for that.
    pub(super) fn read_locally(&mut self, number: RequestNumber, query: Query<M>, caller: Caller) {
        if self.may_read_locally() {
            self.enqueue_read(number, query, caller);
        } else if self.consensus.leader().is_some() {
            self.confirm_read(number, query, caller);
        } else {
            self.fail_as_behind(number);
        }
    }

    /// Serves a read once this member has everything that was committed at its arrival.
    pub(super) fn confirm_read(&mut self, number: RequestNumber, query: Query<M>, caller: Caller) {
        self.reads.add(PendingRead {
            deadline_us: self.request_deadline_us(),
            body: PendingReadBody::Read {
                number,
                query,
                caller,
            },
        });
    }

    /// Queues a read that needs no further confirmation.
    pub(super) fn enqueue_read(&mut self, number: RequestNumber, query: Query<M>, caller: Caller) {
        if self.queries.readable.len() >= limits::READABLE_MAX {
            return self.fail(number, Failure::Overloaded);
        }
        self.queries.readable.push_back(Readable {
            number,
            query,
            caller,
            deadline_us: self.request_deadline_us(),
        });
    }

    pub(super) fn serve_reads(&mut self) {
        for ask in self.reads.take_ready(self.state.applied()) {
            match ask.body {
                PendingReadBody::Read {
                    number,
                    query,
                    caller,
                } => self.enqueue_read(number, query, caller),
                PendingReadBody::Command(command) => self.accept_or_reject(command),
                PendingReadBody::CatchUp => self.catch_up = None,
                PendingReadBody::Renewal(renewal) => self.renew(renewal),
                PendingReadBody::Timestamps(ask) => self.queue_timestamps(ask),
            }
        }
        self.issue_timestamps();
        self.queries.steps_left = limits::READ_STEPS_PER_TURN_MAX;
        let auth = Arc::clone(self.state.system().auth());
        while self.queries.steps_left > 0
            && let Some(readable) = self.queries.readable.pop_front()
        {
            let Readable {
                number,
                query,
                caller,
                ..
            } = readable;
            match (self.permit(&auth, &caller, &query), query) {
                (Err(denied), _) => self.respond(number, AnswerBody::Denied(denied)),
                (Ok(_), Query::Swept(revision)) => {
                    let deadline_us = self.request_deadline_us();
                    let sweep = Sweep {
                        number,
                        revision,
                        deadline_us,
                    };
                    self.queries.sweeps.push(sweep);
                }
                (Ok(permit), query) => {
                    let body = self.query(permit, query);
                    self.respond(number, body);
                }
            }
            self.took_steps(limits::READ_STEPS_EACH);
        }
        self.respond_to_sweeps();
    }

    /// Authorizes a query and returns the caller's permissions.
    fn permit<'a>(
        &self,
        auth: &'a Auth,
        caller: &'a Caller,
        query: &Query<M>,
    ) -> Result<Permit<'a>, Denied> {
        // The first two reveal nothing to clients: services use them internally, also for logins.
        if matches!(query, Query::Barrier | Query::Auth) || !auth.is_enabled() {
            return Ok(Permit::ALL);
        }
        let permit = auth.permit(caller)?;
        if planted!(ReadWithoutPermission) {
            return Ok(permit);
        }
        self.state.permits_query(&permit, query)?;
        Ok(permit)
    }

    fn query(&mut self, reader: Permit<'_>, query: Query<M>) -> AnswerBody<M> {
        if let Query::Range {
            range,
            revision,
            filter,
            limit,
        } = query
        {
            return AnswerBody::Range(self.range(&range, revision, &filter, limit));
        }
        let (keyspace, sessions) = (self.state.keyspace(), self.state.sessions());
        let (body, steps) = match query {
            // Ranges are handled above.
            Query::Barrier | Query::Swept(_) | Query::Range { .. } => (AnswerBody::Done, 0),
            Query::Compare(compares) => {
                let compared = txn::compare(keyspace, &compares);
                let steps = reach::of_compares(keyspace, &compares);
                (AnswerBody::Compared(compared), steps)
            }
            Query::Session(id) => match sessions.get(id) {
                Some(session) => {
                    let info = session.info(self.state.bound_to(id));
                    (AnswerBody::Session(info), limits::READ_STEPS_LISTED)
                }
                None => (self.session_ended(id), 0),
            },
            Query::Sessions { after, limit } => self.list_sessions(reader, after, limit),
            Query::Browse(browse) => {
                let listing = browse.read(keyspace, &reader);
                let steps = listing.steps;
                (AnswerBody::Listing(listing), steps)
            }
            Query::SessionIds => {
                let ids = self.state.visible_leases(&reader);
                (AnswerBody::SessionIds(ids), sessions.len())
            }
            Query::KeysOf(id) if sessions.get(id).is_some() => {
                let keys = keyspace.keys_of(id).cloned().collect();
                (AnswerBody::Keys(keys), keyspace.keys_bound(id))
            }
            Query::KeysOf(id) => (self.session_ended(id), 0),
            Query::Alarms => {
                let raised_by = self.state.system().out_of_space();
                let raised_by = raised_by.iter().copied().collect();
                (AnswerBody::Alarms(raised_by), 0)
            }
            Query::Auth => (AnswerBody::Auth(Arc::clone(self.state.system().auth())), 0),
            Query::Machine(query) => {
                let seen = self.state.view();
                let view = View {
                    now: seen.now.max(self.clock.log_time()),
                    reader,
                    ..seen
                };
                let result = self.state.machine().query(view, query);
                let steps = M::work(&result);
                (AnswerBody::Query(result), steps)
            }
        };
        self.took_steps(steps);
        body
    }

    /// A page of the caller's sessions, and its cost in steps.
    fn list_sessions(
        &self,
        reader: Permit<'_>,
        after: Option<SessionId>,
        limit: usize,
    ) -> (AnswerBody<M>, usize) {
        let behind = self.state.sessions().behind(after);
        let page = Page::read(behind, limit, |(_, session)| reader.owns(session));
        let steps = page.shown.len() * limits::READ_STEPS_LISTED + page.skipped;
        let info =
            |(id, session): (SessionId, &Session)| (id, session.info(self.state.bound_to(id)));
        let body = AnswerBody::Sessions {
            log_time_ms: self.state.system().log_time().max(self.clock.log_time()),
            sessions: page.shown.into_iter().map(info).collect(),
            next: page.next.map(|(id, _)| id),
        };
        (body, steps)
    }

    fn range(
        &mut self,
        range: &KeyRange,
        revision: Option<Revision>,
        filter: &Filter,
        limit: usize,
    ) -> Result<Piece, RevisionError> {
        let keyspace = self.state.keyspace();
        let at = revision.unwrap_or_else(|| keyspace.revision());
        keyspace.check_readable(at)?;
        let steps = self
            .queries
            .steps_left
            .clamp(limits::READ_STEPS_MIN, limits::READ_STEPS_MAX);
        let piece = keyspace.piece(range, at, filter, limit, steps);
        self.took_steps(piece.steps);
        Ok(piece)
    }

    fn session_ended(&self, id: SessionId) -> AnswerBody<M> {
        AnswerBody::SessionEnded(self.state.system().end_reason(id))
    }

    /// Responds to clients that wait for a compaction. A timeout gets the same response, since the
    /// compaction has happened and only its memory is not yet freed.
    fn respond_to_sweeps(&mut self) {
        let (keyspace, now_us) = (self.state.keyspace(), self.now.boot_us);
        let is_over =
            |sweep: &mut Sweep| keyspace.is_swept(sweep.revision) || sweep.deadline_us <= now_us;
        let over: Vec<_> = self.queries.sweeps.extract_if(.., is_over).collect();
        for Sweep { number, .. } in over {
            self.respond(number, AnswerBody::Done);
        }
    }

    fn took_steps(&mut self, steps: usize) {
        let left = &mut self.queries.steps_left;
        *left = left.saturating_sub(steps);
    }
}
