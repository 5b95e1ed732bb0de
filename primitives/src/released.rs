//! The machine of release 0.1.3, for programs that name its exhaustive types. It wraps the
//! [`Coordinator`], and stays at apply version 6, where every result fits those types.

mod types;

use bytes::Bytes;
use conclave_core::{
    auth::{Denied, Permit},
    history::{self, Recorder},
    ids::{LogTime, SessionId},
    keyspace::{Keyspace, Overlay, Record},
    machine::{Cause, Changes, Context, Executed, Machine, NamedSessions, Settled, View, WaiterId},
    records::Records,
    session::EndReason,
    system::System,
};
use conclave_proto::internal::{Guard, Request, command::Body};

pub use self::types::{Command, Event, Guarded, Note, Query, QueryResult, Rejection, Reply};
use crate::{
    barrier::Barriers,
    contention::Contenders,
    coordinator::{self, Coordinator},
    counter::Counters,
    primitive::Primitive as _,
    queue::{Found, JobNumber, Queues, Search, SearchStep},
    sequence::Sequences,
};

const RELEASED_APPLY_VERSION: u32 = 6;

/// All primitives of apply version 6 as one machine. New programs use the [`Coordinator`], which is
/// faster and has every feature.
#[derive(Debug, PartialEq)]
pub struct Primitives(Coordinator);

/// Encodes a command for the log.
pub fn command(command: impl Into<Guarded>) -> Body {
    coordinator::command(command.into().widened())
}

impl Primitives {
    /// See [`Coordinator::held`].
    pub fn held(
        &self,
        view: View<'_>,
        name: &str,
        limit: usize,
    ) -> Result<Vec<history::Event>, Denied> {
        self.0.held(view, name, limit)
    }

    /// One bounded step of a search through the jobs with numbers in `(after, up_to]`. An `up_to`
    /// of 0 means the newest job.
    pub fn find_jobs(
        &self,
        view: View<'_>,
        search: &Search,
        range: (JobNumber, JobNumber),
    ) -> Result<Found, Denied> {
        let query = coordinator::Query::Search(SearchStep::new(search.clone(), range));
        self.0.permits_query(&view.reader, view, &query)?;
        match self.0.query(view, query) {
            coordinator::QueryResult::Search(found) => Ok(found),
            _ => unreachable!("a search returns what it found"),
        }
    }

    fn settle_with(
        &mut self,
        changes: &Changes,
        cause: &Cause<'_, Note>,
        recorder: Option<&mut Recorder<'_>>,
    ) -> Settled<Reply, Rejection, Event> {
        let widened;
        let cause = match cause {
            Cause::Machine(note) => {
                widened = note.widened();
                Cause::Machine(&widened)
            }
            Cause::Txn => Cause::Txn,
            Cause::SessionEnded(reason) => Cause::SessionEnded(*reason),
            Cause::Unwanted => Cause::Unwanted,
        };
        let Settled { resolved, events } = match recorder {
            Some(recorder) => self.0.settle_and_record(changes, cause, recorder),
            None => self.0.settle(changes, cause),
        };
        let (resolved, events) = (resolved.into_iter(), events.into_iter());
        Settled {
            resolved: resolved.map(|(at, it)| (at, response(it))).collect(),
            events: events.map(|(to, it)| (to, Event::of(it))).collect(),
        }
    }
}

fn response(it: Result<coordinator::Reply, coordinator::Rejection>) -> Result<Reply, Rejection> {
    it.map(Reply::of).map_err(Rejection::of)
}

impl Machine for Primitives {
    type Command = Guarded;
    type Reply = Reply;
    type Rejection = Rejection;
    type Note = Note;
    type Event = Event;
    type Query = Query;
    type QueryResult = QueryResult;

    fn apply_version_max() -> u32 {
        RELEASED_APPLY_VERSION
    }

    fn rebuild(keyspace: &Keyspace, records: &Records) -> Self {
        Self(Coordinator::rebuild(keyspace, records))
    }

    fn decode(bytes: Bytes) -> Option<Guarded> {
        let whole = Coordinator::decode(bytes)?;
        (Coordinator::known_since(&whole) <= RELEASED_APPLY_VERSION).then(|| Guarded {
            guard: whole.guard,
            command: Command::of(whole.command),
        })
    }

    fn known_since(command: &Guarded) -> u32 {
        Coordinator::known_since(&command.widened())
    }

    fn permits(&self, permit: &Permit<'_>, view: View<'_>, it: &Guarded) -> Result<(), Denied> {
        self.0.permits(permit, view, &it.widened())
    }

    fn sessions(command: &Guarded) -> NamedSessions {
        Coordinator::sessions(&command.widened())
    }

    fn queried_session(query: &Query) -> Option<SessionId> {
        Coordinator::queried_session(&query.widened()?)
    }

    fn guard(command: &Guarded) -> Option<&Guard> {
        command.guard.as_ref()
    }

    fn permits_guard(permit: &Permit<'_>, guard: &Guard) -> Result<(), Denied> {
        Coordinator::permits_guard(permit, guard)
    }

    fn permits_record(&self, permit: &Permit<'_>, record: &Record) -> Result<(), Denied> {
        self.0.permits_record(permit, record)
    }

    fn permits_query(&self, permit: &Permit<'_>, view: View<'_>, it: &Query) -> Result<(), Denied> {
        let query = it.widened();
        query.map_or(Ok(()), |it| self.0.permits_query(permit, view, &it))
    }

    fn request(command: &Guarded) -> Option<(SessionId, &Request)> {
        match &command.command {
            Command::Contention(command) => Contenders::request(command),
            Command::Counter(command) => Counters::request(command),
            Command::Queue(command) => Queues::request(command),
            Command::Sequence(command) => Sequences::request(command),
            Command::Barrier(command) => Barriers::request(command),
        }
    }

    fn keep(response: &Result<Reply, Rejection>) -> Bytes {
        let response = response.as_ref().map(Reply::widened);
        Coordinator::keep(&response.map_err(Rejection::widened))
    }

    fn recall(kept: &Bytes) -> Result<Reply, Rejection> {
        response(Coordinator::recall(kept))
    }

    fn execute(
        &self,
        context: &mut Context<'_>,
        command: Guarded,
    ) -> Result<Executed<Reply, Note>, Rejection> {
        let executed = self.0.execute(context, command.widened());
        let Executed { outcome, note } = executed.map_err(Rejection::of)?;
        Ok(Executed {
            outcome: outcome.map(Reply::of),
            note: Note::of(note),
        })
    }

    fn retried(&self, context: &mut Context<'_>, command: &Guarded, place: &WaiterId) {
        self.0.retried(context, &command.widened(), place);
    }

    fn reach(command: &Guarded) -> usize {
        Coordinator::reach(&command.widened())
    }

    fn can_wait(&self, view: View<'_>, command: &Guarded) -> bool {
        self.0.can_wait(view, &command.widened())
    }

    fn may_be_awaited(place: &WaiterId) -> bool {
        Coordinator::may_be_awaited(place)
    }

    fn next_due(&self) -> Option<LogTime> {
        self.0.next_due()
    }

    fn next_date(&self) -> Option<u64> {
        self.0.next_date()
    }

    fn check_guard(&self, context: &Context<'_>, guard: Guard) -> Result<(), Rejection> {
        self.0.check_guard(context, guard).map_err(Rejection::of)
    }

    fn fire(&self, context: &mut Context<'_>) -> Note {
        Note::of(self.0.fire(context))
    }

    fn outlives(&self, record: &Record, reason: EndReason, now: LogTime) -> Option<Bytes> {
        self.0.outlives(record, reason, now)
    }

    fn record_outlives(&self, record: &Record, system: &System) -> Option<Bytes> {
        self.0.record_outlives(record, system)
    }

    fn withdraw(&self, context: &mut Context<'_>, session: SessionId, ends: &dyn Fn(u64) -> bool) {
        self.0.withdraw(context, session, ends);
    }

    fn end_wait(&self, context: &mut Context<'_>, place: &WaiterId) {
        self.0.end_wait(context, place);
    }

    fn withdrawn() -> Rejection {
        Rejection::of(Coordinator::withdrawn())
    }

    fn holdings(&self, view: View<'_>, session: SessionId) -> QueryResult {
        QueryResult::of(self.0.holdings(view, session))
    }

    fn follow(&self, overlay: &mut Overlay<'_>) {
        self.0.follow(overlay);
    }

    fn settle(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Note>,
    ) -> Settled<Reply, Rejection, Event> {
        self.settle_with(changes, &cause, None)
    }

    fn settle_and_record(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Note>,
        recorder: &mut Recorder<'_>,
    ) -> Settled<Reply, Rejection, Event> {
        self.settle_with(changes, &cause, Some(recorder))
    }

    fn query(&self, view: View<'_>, query: Query) -> QueryResult {
        let found = query.widened().map(|it| self.0.query(view, it));
        found.map_or(QueryResult::Sequence(()), QueryResult::of)
    }

    fn work(result: &QueryResult) -> usize {
        result.widened().map_or(0, |it| Coordinator::work(&it))
    }
}
