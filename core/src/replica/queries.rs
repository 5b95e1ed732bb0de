//! Serves local and confirmed reads from the applied state, in order, with a budget per iteration.

use std::{collections::VecDeque, sync::Arc};

use super::{AnswerBody, Failure, Query, base::Base, requests::Read};
use crate::{
    auth::{Auth, Caller, Denied, Permit},
    ids::{RequestNumber, Revision, SessionId},
    keyspace::{Counts, reach, txn},
    limits,
    machine::{Machine, View},
    page::Page,
    planted,
    session::Session,
};

/// Reads that this node can serve locally.
#[derive(Debug)]
pub(super) struct Queries<M: Machine> {
    /// Those that wait for an iteration with spare budget, in order, each with its timeout.
    /// Reads about a session have the second queue, and the two take turns.
    readable: [VecDeque<(Read<M>, u64)>; 2],
    turn: usize,
    sweeps: Vec<Sweep>,
    counts: Counts,
}

/// A client that waits for a compaction's versions to be dropped.
#[derive(Debug)]
struct Sweep {
    number: RequestNumber,
    revision: Revision,
    /// By CLOCK_BOOTTIME.
    deadline_us: u64,
}

impl<M: Machine> Query<M> {
    /// A renewal after a recent event waits for such a read, so others must not crowd it out.
    pub(crate) fn is_about_a_session(&self) -> bool {
        match self {
            // Both kinds of query count, since a stream of events asks for both, and needs the
            // responses in order.
            Self::Session(_) => true,
            Self::Machine(query) => M::queried_session(query).is_some(),
            _ => false,
        }
    }
}

impl<M: Machine> Default for Queries<M> {
    fn default() -> Self {
        Self {
            readable: Default::default(),
            turn: 0,
            sweeps: Vec::new(),
            counts: Counts::default(),
        }
    }
}

impl<M: Machine> Queries<M> {
    pub(super) fn is_empty(&self) -> bool {
        !self.has_readable() && self.sweeps.is_empty()
    }

    pub(super) fn has_readable(&self) -> bool {
        self.readable.iter().any(|it| !it.is_empty())
    }

    /// Queues a read that needs no further confirmation.
    pub(super) fn enqueue(&mut self, base: &mut Base<M>, read: Read<M>) {
        let readable = &mut self.readable[usize::from(read.query.is_about_a_session())];
        if readable.len() >= limits::READABLE_MAX {
            return base.fail(read.number, Failure::Overloaded);
        }
        readable.push_back((read, base.request_deadline_us()));
    }

    fn next_in_turn(&mut self) -> Option<(Read<M>, u64)> {
        if !self.readable[1 - self.turn].is_empty() {
            self.turn = 1 - self.turn;
        }
        self.readable[self.turn].pop_front()
    }

    /// Serves as many reads as one iteration's budget allows, at about one step per key.
    pub(super) fn serve(&mut self, base: &mut Base<M>) {
        let mut steps_left = limits::READ_STEPS_PER_TURN_MAX;
        let auth = Arc::clone(base.state.system().auth());
        while steps_left > 0
            && let Some((read, _)) = self.next_in_turn()
        {
            let number = read.number;
            match (permit(base, &auth, &read.caller, &read.query), read.query) {
                (Err(denied), _) => base.respond(number, AnswerBody::Denied(denied)),
                (Ok(_), Query::Swept(revision)) => self.sweeps.push(Sweep {
                    number,
                    revision,
                    deadline_us: base.request_deadline_us(),
                }),
                (Ok(permit), query) => {
                    let (body, steps) = evaluate(base, &mut self.counts, permit, query, steps_left);
                    steps_left = steps_left.saturating_sub(steps);
                    base.respond(number, body);
                }
            }
            steps_left = steps_left.saturating_sub(limits::READ_STEPS_EACH);
        }
        self.respond_to_sweeps(base);
    }

    /// Responds to clients that wait for a compaction. A timeout gets the same response, since the
    /// compaction has happened and only its memory is not yet freed.
    fn respond_to_sweeps(&mut self, base: &mut Base<M>) {
        let keyspace = base.state.keyspace();
        let now_us = base.now.boot_us;
        let is_over =
            |sweep: &mut Sweep| keyspace.is_swept(sweep.revision) || sweep.deadline_us <= now_us;
        let over: Vec<_> = self.sweeps.extract_if(.., is_over).collect();
        for Sweep { number, .. } in over {
            base.respond(number, AnswerBody::Done);
        }
    }

    pub(super) fn fail_timed_out(&mut self, base: &mut Base<M>) {
        for readable in &mut self.readable {
            while let Some((read, deadline_us)) = readable.front()
                && *deadline_us <= base.now.boot_us
            {
                base.fail(read.number, Failure::Overloaded);
                readable.pop_front();
            }
        }
    }
}

/// Authorizes a query and returns the caller's permissions.
fn permit<'a, M: Machine>(
    base: &Base<M>,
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
    base.state.permits_query(&permit, query)?;
    Ok(permit)
}

/// The result of a query, and its cost in steps.
fn evaluate<M: Machine>(
    base: &Base<M>,
    counts: &mut Counts,
    reader: Permit<'_>,
    query: Query<M>,
    steps_left: usize,
) -> (AnswerBody<M>, usize) {
    let state = &base.state;
    let keyspace = state.keyspace();
    let sessions = state.sessions();
    let ended = |id| (AnswerBody::SessionEnded(state.system().end_reason(id)), 0);
    match query {
        Query::Barrier | Query::Swept(_) => (AnswerBody::Done, 0),
        Query::Range {
            range,
            revision,
            filter,
            limit,
        } => {
            let at = revision.unwrap_or_else(|| keyspace.revision());
            let steps = steps_left.clamp(limits::READ_STEPS_MIN, limits::READ_STEPS_MAX);
            let readable = keyspace.check_readable(at);
            let piece =
                readable.map(|()| counts.piece(keyspace, &range, at, &filter, limit, steps));
            let steps = piece.as_ref().map_or(0, |piece| piece.steps);
            (AnswerBody::Range(piece), steps)
        }
        Query::Compare(compares) => {
            let compared = txn::compare(keyspace, &compares);
            let steps = reach::of_compares(keyspace, &compares);
            (AnswerBody::Compared(compared), steps)
        }
        Query::Session(id) => match sessions.get(id) {
            Some(session) => {
                let info = session.info(state.bound_to(id));
                (AnswerBody::Session(info), limits::READ_STEPS_LISTED)
            }
            None => ended(id),
        },
        Query::Sessions { after, limit } => list_sessions(base, reader, after, limit),
        Query::Browse(browse) => {
            let listing = browse.read(keyspace, &reader);
            let steps = listing.steps;
            (AnswerBody::Listing(listing), steps)
        }
        Query::SessionIds => {
            let ids = state.visible_leases(&reader);
            (AnswerBody::SessionIds(ids), sessions.len())
        }
        Query::KeysOf(id) if sessions.get(id).is_some() => {
            let keys = keyspace.keys_of(id).cloned().collect();
            (AnswerBody::Keys(keys), keyspace.keys_bound(id))
        }
        Query::KeysOf(id) => ended(id),
        Query::Alarms => {
            let raised_by = state.system().out_of_space().iter().copied().collect();
            (AnswerBody::Alarms(raised_by), 0)
        }
        Query::Auth => (AnswerBody::Auth(Arc::clone(state.system().auth())), 0),
        Query::Machine(query) => {
            let seen = state.view();
            let view = View {
                now: seen.now.max(base.clock.log_time()),
                reader,
                ..seen
            };
            let result = state.machine().query(view, query);
            let steps = M::work(&result);
            (AnswerBody::Query(result), steps)
        }
    }
}

/// A page of the caller's sessions, and its cost in steps.
fn list_sessions<M: Machine>(
    base: &Base<M>,
    reader: Permit<'_>,
    after: Option<SessionId>,
    limit: usize,
) -> (AnswerBody<M>, usize) {
    let behind = base.state.sessions().behind(after);
    let page = Page::read(behind, limit, |(_, session)| reader.owns(session));
    let steps = page.shown.len() * limits::READ_STEPS_LISTED + page.skipped;
    let info = |(id, session): (SessionId, &Session)| (id, session.info(base.state.bound_to(id)));
    let body = AnswerBody::Sessions {
        log_time_ms: base.log_time(),
        sessions: page.shown.into_iter().map(info).collect(),
        next: page.next.map(|(id, _)| id),
    };
    (body, steps)
}
