//! Reusable barriers: parties wait until there are enough of them, and are released together.
//!
//! **Records.** A barrier is only its waits, under `barrier-wait/`. Their target is the number of
//! parties.
//!
//! **Rules.**
//! - An arrival is rejected if the waiting parties gave another number.
//! - A named party replaces the waiting one of that name, whose wait is withdrawn.
//! - The last arrival opens the barrier. Its revision is the generation of all released parties.
//! - A party leaves on timeout, with its session, or when the client withdraws it. The others
//!   continue to wait.
//!
//! **Invariants.** A generation has exactly as many parties as each of them asked for, and all were
//! waiting when it opened. After a command, every barrier has fewer waiters than parties.

use std::ops::Bound;

use bytes::Bytes;
use conclave_core::{
    apply_version::APPLY_VERSION_SERVED_MIN,
    auth::{Denied, Permit},
    history::Recorder,
    ids::{LogTime, Revision, SessionId},
    keyspace::{Keyspace, Record},
    limits,
    machine::{Cause, Changes, Context, Executed, NamedSessions, Outcome, Settled, View, WaiterId},
    page::Page,
    planted,
    records::Records,
    session::EndReason,
    space::Tier,
};
use conclave_proto::internal::{
    BarrierAnswer, BarrierCommand, Request, barrier_answer::Kind as Kept,
};

use crate::{
    Invalid,
    described::{Described, END_REASONS, Kind, code, decoded, session_ended},
    name::{INVALID, validate_name},
    permissions::Kind as Resource,
    primitive::{Primitive, Read, writes_under},
    waits::{self, Wait, WaitChange, Waits},
};

const WAITS: &[u8] = b"barrier-wait/";

/// The index of the parties that wait at barriers.
#[derive(Debug, PartialEq)]
pub struct Barriers {
    waits: Waits,
    /// The barrier that the last command opened, with the response for its next party. `fire` ends
    /// its waits right after the command, so this is `None` between commands.
    opening: Option<(Bytes, Opened)>,
}

/// The response to a party when its barrier opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The revision of the last arrival.
    pub generation: Revision,
    /// The party's position in arrival order, from 0.
    pub index: u32,
}

/// The result of a command that changed nothing, or of a wait that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// An invalid argument, which the server should have rejected.
    Invalid(Invalid),
    /// The session is not alive, or ended during the wait.
    SessionEnded(EndReason),
    /// The waiting parties gave this other number.
    OtherParties(u32),
    /// Too few parties arrived in time.
    WaitTimedOut,
    /// The request was withdrawn during the wait.
    Withdrawn,
}

/// Why waits changed.
#[derive(Clone, Debug)]
pub enum Note {
    /// A party arrived.
    Arrived,
    /// The barrier opened.
    Opened,
    /// A wait timed out.
    TimedOut,
}

/// Barriers send no events to sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {}

/// Asks for a page of the barriers that have waiters, sorted by name.
#[derive(Clone, Debug)]
pub struct Query {
    /// List the barriers after this name.
    pub after: String,
    /// The page size. 0 means the maximum, `limits::LIST_BARRIERS_MAX`.
    pub limit: usize,
}

/// The response to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryResult {
    /// The barriers, sorted by name.
    pub barriers: Vec<BarrierInfo>,
    /// The `after` for the next page, if there may be one.
    pub next: Option<String>,
    /// How many names were examined and omitted.
    pub skipped: usize,
}

/// A barrier in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BarrierInfo {
    /// The barrier's name.
    pub name: String,
    /// The number of parties that opens it.
    pub parties: u32,
    /// The number of waiting parties.
    pub waiting: u32,
    /// The display names of their sessions, in arrival order. A response lists at most
    /// `limits::LIST_WAITERS_MAX` across all barriers.
    pub session_names: Vec<String>,
}

/// Validates the number of parties: 1 to 10,000.
pub fn validate_parties(parties: u32) -> Result<(), Invalid> {
    match parties {
        1..=limits::BARRIER_PARTIES_MAX => Ok(()),
        _ => Err(Invalid::Parties),
    }
}

impl Primitive for Barriers {
    type Command = BarrierCommand;
    type Reply = Opened;
    type Rejection = Rejection;
    type Kept = BarrierAnswer;
    type Note = Note;
    type Event = Event;

    fn rebuild(_: &Keyspace, records: &Records) -> Self {
        Self {
            waits: Waits::rebuild(WAITS, records),
            opening: None,
        }
    }

    fn permits(
        &self,
        permit: &Permit<'_>,
        _: View<'_>,
        command: &BarrierCommand,
    ) -> Result<(), Denied> {
        Resource::Barrier.write(permit, &command.name)
    }

    fn sessions(command: &BarrierCommand) -> NamedSessions {
        NamedSessions::sender(command.session_id)
    }

    fn permits_record(&self, permit: &Permit<'_>, record: &Record) -> Option<Result<(), Denied>> {
        let name = self.waits.name_of(&record.key)?;
        Some(Resource::Barrier.write(permit, &text(&name)))
    }

    fn known_since(_: &BarrierCommand) -> u32 {
        APPLY_VERSION_SERVED_MIN
    }

    fn frees(_: &BarrierCommand) -> bool {
        false
    }

    fn request(command: &BarrierCommand) -> Option<(SessionId, &Request)> {
        let request = command.request.as_ref()?;
        Some((SessionId(command.session_id), request))
    }

    fn keep(response: Result<&Opened, &Rejection>) -> BarrierAnswer {
        let (kind, code) = match response {
            Ok(opened) => (Kept::Opened, opened.index),
            Err(Rejection::OtherParties(parties)) => (Kept::OtherParties, *parties),
            Err(Rejection::WaitTimedOut) => (Kept::WaitTimedOut, 0),
            Err(Rejection::Withdrawn) => (Kept::Withdrawn, 0),
            Err(Rejection::SessionEnded(end)) => (Kept::SessionEnded, code(&END_REASONS, end)),
            Err(Rejection::Invalid(invalid)) => (Kept::Invalid, code(&INVALID, invalid)),
        };
        BarrierAnswer {
            kind: kind.into(),
            generation: response.map_or(0, |opened| opened.generation),
            code,
        }
    }

    fn recall(kept: BarrierAnswer) -> Option<Result<Opened, Rejection>> {
        Some(match Kept::try_from(kept.kind).ok()? {
            Kept::Opened => Ok(Opened {
                generation: kept.generation,
                index: kept.code,
            }),
            Kept::OtherParties => Err(Rejection::OtherParties(kept.code)),
            Kept::WaitTimedOut => Err(Rejection::WaitTimedOut),
            Kept::Withdrawn => Err(Rejection::Withdrawn),
            Kept::SessionEnded => Err(Rejection::SessionEnded(decoded(&END_REASONS, kept.code)?)),
            Kept::Invalid => Err(Rejection::Invalid(decoded(&INVALID, kept.code)?)),
        })
    }

    fn execute(
        &self,
        context: &mut Context<'_>,
        command: BarrierCommand,
    ) -> Result<Executed<Opened, Note>, Rejection> {
        validate_name(&command.name).map_err(Rejection::Invalid)?;
        validate_parties(command.parties).map_err(Rejection::Invalid)?;
        let session = SessionId(command.session_id);
        context.session(session).map_err(Rejection::SessionEnded)?;
        context.stops_with(Tier::Keys);
        let (mut waiting, parties) = self.waiting_and_parties(command.name.as_bytes());
        if let Some(replaced) = self.waits.of_party(&command.name, &command.party) {
            context.records.delete(replaced);
            waiting -= 1;
        }
        if waiting != 0 && parties != command.parties {
            return Err(Rejection::OtherParties(parties));
        }
        if command.wait_ms == Some(0) && waiting + 1 < command.parties {
            return Err(Rejection::WaitTimedOut);
        }
        let wait = Wait {
            name: &command.name,
            session,
            request: command.request.map_or(0, |request| request.number),
            target: command.parties.into(),
            wait_ms: command.wait_ms,
            party: &command.party,
        };
        Ok(Executed {
            outcome: Outcome::Waiting(self.waits.begin(context, &wait)),
            note: Note::Arrived,
        })
    }

    fn is_affected(changes: &Changes) -> bool {
        writes_under(changes, [WAITS])
    }

    fn settle(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Note>,
        _: Option<&mut Recorder<'_>>,
    ) -> Settled<Opened, Rejection, Event> {
        let mut settled = Settled::default();
        for change in &changes.records {
            match self.waits.update(change) {
                Some(WaitChange::Began(name)) => self.open_if_full(name, change.revision),
                Some(WaitChange::Ended(_, waiter)) => {
                    settled.resolved.push((waiter, self.wait_ended(&cause)));
                }
                None => {}
            }
        }
        let waits = &self.waits;
        self.opening.take_if(|(name, _)| waits.count(name) == 0);
        settled
    }

    fn next_due(&self) -> Option<LogTime> {
        match self.opening {
            Some(_) => Some(0),
            None => self.waits.next_due(),
        }
    }

    fn fire(&self, context: &mut Context<'_>) -> Note {
        if let Some((name, _)) = &self.opening {
            self.waits.end_reached(context, name, i64::MAX);
            return Note::Opened;
        }
        self.waits.time_out(context);
        Note::TimedOut
    }

    fn withdraw(&self, context: &mut Context<'_>, session: SessionId, ends: &dyn Fn(u64) -> bool) {
        self.waits.withdraw(context, session, ends);
    }

    fn end_wait(&self, context: &mut Context<'_>, place: &WaiterId) {
        self.waits.end(context, place);
    }

    fn may_be_awaited(place: &WaiterId) -> bool {
        place.key.starts_with(WAITS)
    }
}

impl Read<Query> for Barriers {
    type Result = QueryResult;

    fn permits_query(&self, _: &Permit<'_>, _: View<'_>, _: &Query) -> Result<(), Denied> {
        // The list omits what the caller may not read.
        Ok(())
    }

    fn query(&self, view: View<'_>, Query { after, limit }: Query) -> QueryResult {
        let limit = match limit {
            0 => limits::LIST_BARRIERS_MAX,
            limit => limit.min(limits::LIST_BARRIERS_MAX),
        };
        let later = (Bound::Excluded(Bytes::from(after)), Bound::Unbounded);
        let page = Page::read(self.waits.by_name().range(later), limit, |(name, _)| {
            Resource::Barrier.read(&view.reader, &text(name)).is_ok()
        });
        let mut room = limits::LIST_WAITERS_MAX;
        let barriers = page.shown.into_iter().map(|(name, waiters)| {
            let listed = waiters.iter().take(room);
            let session_names: Vec<_> = listed.map(|(_, it)| session_name(view, it)).collect();
            room -= session_names.len();
            let (waiting, parties) = self.waiting_and_parties(name);
            BarrierInfo {
                name: text(name),
                parties,
                waiting,
                session_names,
            }
        });
        QueryResult {
            barriers: barriers.collect(),
            next: page.next.map(|(name, _)| text(name)),
            skipped: page.skipped,
        }
    }

    fn work(result: &QueryResult) -> usize {
        let listed = result.barriers.iter().map(|it| 1 + it.session_names.len());
        listed.sum::<usize>() * limits::READ_STEPS_LISTED + result.skipped
    }
}

impl Barriers {
    /// How many parties wait, and for how many. Both are 0 for an unused barrier.
    fn waiting_and_parties(&self, name: &[u8]) -> (u32, u32) {
        let waiting = u32::try_from(self.waits.count(name));
        let parties = u32::try_from(self.waits.lowest_target(name).unwrap_or(0));
        (waiting.unwrap_or(u32::MAX), parties.unwrap_or(u32::MAX))
    }

    fn open_if_full(&mut self, name: Bytes, generation: Revision) {
        let (waiting, parties) = self.waiting_and_parties(&name);
        if waiting + u32::from(planted!(OpenABarrierEarly)) >= parties {
            let index = 0;
            self.opening = Some((name, Opened { generation, index }));
        }
    }

    fn wait_ended(&mut self, cause: &Cause<'_, Note>) -> Result<Opened, Rejection> {
        match (cause, &mut self.opening) {
            (Cause::Machine(Note::Opened), Some((_, next))) => {
                let opened = *next;
                next.index += 1;
                Ok(opened)
            }
            (Cause::Machine(Note::TimedOut), _) => Err(Rejection::WaitTimedOut),
            (Cause::SessionEnded(reason), _) => Err(Rejection::SessionEnded(*reason)),
            (Cause::Unwanted | Cause::Txn | Cause::Machine(_), _) => Err(Rejection::Withdrawn),
        }
    }
}

impl Rejection {
    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        match self {
            Self::Invalid(invalid) => invalid.describe(),
            Self::SessionEnded(end) => session_ended(*end),
            Self::OtherParties(parties) => Described::new(
                Kind::InvalidArgument,
                "INVALID_PARTIES",
                format!("the parties disagree: those already waiting expect {parties} parties"),
            )
            .with("parties", parties),
            Self::WaitTimedOut => Described::new(
                Kind::DeadlineExceeded,
                "WAIT_TIMED_OUT",
                "timed out waiting at the barrier",
            ),
            Self::Withdrawn => {
                Described::new(Kind::Cancelled, "CANCELLED", "the request was cancelled")
            }
        }
    }
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

fn session_name(view: View<'_>, waiter: &WaiterId) -> String {
    let session = view.records.get(&waiter.key).and_then(|it| it.lease);
    let session = session.and_then(|id| view.sessions.get(id));
    session.map(|it| it.name.clone()).unwrap_or_default()
}

/// See [`crate::is_well_formed`].
pub(crate) fn is_well_formed(record: &Record) -> bool {
    let parties = waits::target_of(WAITS, record).and_then(|it| u32::try_from(it).ok());
    parties.is_some_and(|parties| validate_parties(parties).is_ok())
}
