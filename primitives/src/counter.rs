//! Counters: integers that sessions can add to and wait on.
//!
//! **Records.** A counter is the record `counter/NAME`, optionally bound to a session. Its waits
//! are records under `counter-wait/`.
//!
//! **Rules.**
//! - A missing counter reads as 0, and an add or set creates it. On request, the new counter is
//!   bound to the caller's session and deleted with it.
//! - An add is rejected if the sum would be out of bounds, and a set if the value is not the
//!   expected one. Both rejections report the current value.
//! - A wait ends once the counter reaches the requested value, even if it drops again immediately.
//!   It also ends on timeout, with its session, or when the client withdraws it.
//!
//! **Invariants.** After a command, no wait remains for a reached value. Each wait ends once.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    apply_version::APPLY_VERSION_SERVED_MIN,
    auth::{Denied, Permit},
    history::Recorder,
    ids::{LogTime, SessionId},
    keyspace::{KeyRange, Keyspace, Record},
    limits,
    machine::{Cause, Changes, Context, Executed, NamedSessions, Outcome, Settled, View, WaiterId},
    page::Page,
    planted,
    records::Records,
    session::EndReason,
    space::Consumer,
};
use conclave_proto::internal::{
    Counter, CounterAdd, CounterAnswer, CounterCommand, CounterSet, Request,
    counter_answer::Kind as Kept, counter_command::Command,
};
use prost::Message as _;

use crate::{
    Invalid,
    described::{Described, END_REASONS, Kind, code, decoded, session_ended},
    name::{INVALID, validate_name},
    permissions::Kind as Resource,
    primitive::{Primitive, Read, writes_under},
    waits::{self, Wait, WaitChange, Waits},
};

const COUNTERS: &[u8] = b"counter/";
const WAITS: &[u8] = b"counter-wait/";

/// The index of waits on counters.
#[derive(Debug, PartialEq)]
pub struct Counters {
    waits: Waits,
    /// Counters that have reached an awaited value, with their values. `fire` ends those waits
    /// right after the command, so this is empty between commands.
    reached: BTreeMap<Bytes, i64>,
}

/// The result of a command that changed nothing, or of a wait that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// An invalid argument, which the server should have rejected.
    Invalid(Invalid),
    /// The session is not alive, or ended during the wait.
    SessionEnded(EndReason),
    /// The sum would be out of bounds.
    OutOfBounds {
        /// The current value.
        value: i64,
    },
    /// The value is not the expected one.
    NotExpected {
        /// The current value.
        value: i64,
    },
    /// The value was not reached in time.
    WaitTimedOut,
    /// The request was withdrawn during the wait.
    Withdrawn,
    /// The counter already has `limits::COUNTER_WAITS_MAX` waiters.
    TooManyWaits,
}

/// Why counter records changed.
#[derive(Clone, Debug)]
pub enum Note {
    /// A client's command.
    Asked,
    /// The counter has reached this value.
    Reached(i64),
    /// A wait timed out.
    TimedOut,
}

/// Counters send no events to sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {}

/// A read-only request.
#[derive(Clone, Debug)]
pub enum Query {
    /// The value of one counter.
    Get {
        /// The counter's name.
        name: String,
    },
    /// A page of counters, sorted by name.
    List {
        /// List the counters after this name.
        after: String,
        /// The page size. 0 means the maximum, `limits::LIST_COUNTERS_MAX`.
        limit: usize,
    },
}

/// The response to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryResult {
    /// For `Query::Get`; `None` if there is no such counter.
    Value(Option<i64>),
    /// For `Query::List`.
    Counters {
        /// The counters, sorted by name.
        counters: Vec<CounterInfo>,
        /// The `after` for the next page, if there may be one.
        next: Option<String>,
        /// How many names were examined and omitted.
        skipped: usize,
    },
}

/// A counter in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CounterInfo {
    /// The counter's name.
    pub name: String,
    /// The current value.
    pub value: i64,
    /// The session that the counter is bound to, if any.
    pub session: Option<SessionId>,
    /// The number of waiting requests.
    pub waiters: usize,
}

impl Primitive for Counters {
    type Command = CounterCommand;
    /// The value after the command; after a deletion, the last value.
    type Reply = i64;
    type Rejection = Rejection;
    type Kept = CounterAnswer;
    type Note = Note;
    type Event = Event;

    fn rebuild(_: &Keyspace, records: &Records) -> Self {
        Self {
            waits: Waits::rebuild(WAITS, records),
            reached: BTreeMap::new(),
        }
    }

    fn permits(
        &self,
        permit: &Permit<'_>,
        _: View<'_>,
        command: &CounterCommand,
    ) -> Result<(), Denied> {
        match command.command {
            Some(Command::Wait(_)) => Resource::Counter.read(permit, &command.name),
            _ => Resource::Counter.write(permit, &command.name),
        }
    }

    fn sessions(command: &CounterCommand) -> NamedSessions {
        NamedSessions::sender(command.session_id)
    }

    fn permits_record(&self, permit: &Permit<'_>, record: &Record) -> Option<Result<(), Denied>> {
        if let Some(name) = self.waits.name_of(&record.key) {
            return Some(Resource::Counter.read(permit, &String::from_utf8_lossy(&name)));
        }
        let is_counter = record.key.starts_with(COUNTERS);
        is_counter.then(|| Resource::Counter.write(permit, &name_of(record)))
    }

    fn known_since(_: &CounterCommand) -> u32 {
        APPLY_VERSION_SERVED_MIN
    }

    fn frees(command: &CounterCommand) -> bool {
        match command.command {
            Some(Command::Delete(_)) => true,
            Some(Command::Add(_) | Command::Set(_) | Command::Wait(_)) | None => false,
        }
    }

    fn request(command: &CounterCommand) -> Option<(SessionId, &Request)> {
        let request = command.request.as_ref()?;
        Some((SessionId(command.session_id), request))
    }

    fn keep(response: Result<&i64, &Rejection>) -> CounterAnswer {
        let (kind, value, code) = match response {
            Ok(value) => (Kept::Done, *value, 0),
            Err(Rejection::OutOfBounds { value }) => (Kept::OutOfBounds, *value, 0),
            Err(Rejection::NotExpected { value }) => (Kept::NotExpected, *value, 0),
            Err(Rejection::WaitTimedOut) => (Kept::WaitTimedOut, 0, 0),
            Err(Rejection::Withdrawn) => (Kept::Withdrawn, 0, 0),
            Err(Rejection::TooManyWaits) => (Kept::TooManyWaits, 0, 0),
            Err(Rejection::SessionEnded(end)) => (Kept::SessionEnded, 0, code(&END_REASONS, end)),
            Err(Rejection::Invalid(invalid)) => (Kept::Invalid, 0, code(&INVALID, invalid)),
        };
        CounterAnswer {
            kind: kind.into(),
            value,
            code,
        }
    }

    fn recall(kept: CounterAnswer) -> Option<Result<i64, Rejection>> {
        let value = kept.value;
        Some(match Kept::try_from(kept.kind).ok()? {
            Kept::Done => Ok(value),
            Kept::OutOfBounds => Err(Rejection::OutOfBounds { value }),
            Kept::NotExpected => Err(Rejection::NotExpected { value }),
            Kept::WaitTimedOut => Err(Rejection::WaitTimedOut),
            Kept::Withdrawn => Err(Rejection::Withdrawn),
            Kept::TooManyWaits => Err(Rejection::TooManyWaits),
            Kept::SessionEnded => Err(Rejection::SessionEnded(decoded(&END_REASONS, kept.code)?)),
            Kept::Invalid => Err(Rejection::Invalid(decoded(&INVALID, kept.code)?)),
        })
    }

    fn execute(
        &self,
        context: &mut Context<'_>,
        command: CounterCommand,
    ) -> Result<Executed<Self::Reply, Note>, Rejection> {
        validate_name(&command.name).map_err(Rejection::Invalid)?;
        let session = SessionId(command.session_id);
        if session.0 != 0 || command.command.as_ref().is_none_or(needs_session) {
            context.session(session).map_err(Rejection::SessionEnded)?;
        }
        let key = key_of(command.name.as_bytes());
        let found = context.records.get(&key).cloned();
        let value = value_of(found.as_ref());
        let outcome = match command.command {
            Some(Command::Add(add)) => {
                let sum = sum(value, &add)?;
                write(context, key, found, sum, add.bound.then_some(session));
                Outcome::Done(sum)
            }
            Some(Command::Set(CounterSet {
                value: new,
                expected,
                bound,
            })) => {
                if expected.is_some_and(|expected| expected != value) {
                    return Err(Rejection::NotExpected { value });
                }
                write(context, key, found, new, bound.then_some(session));
                Outcome::Done(new)
            }
            Some(Command::Wait(wait)) if wait.at_least > value => {
                if self.waits.count(command.name.as_bytes()) >= limits::COUNTER_WAITS_MAX {
                    return Err(Rejection::TooManyWaits);
                }
                if wait.wait_ms == Some(0) {
                    return Err(Rejection::WaitTimedOut);
                }
                let bytes = limits::RECORD_OVERHEAD_BYTES + key.len() as u64;
                context.needs_space(Consumer::Records, bytes);
                let wait = Wait {
                    name: &command.name,
                    session,
                    request: command.request.map_or(0, |request| request.number),
                    target: wait.at_least,
                    wait_ms: wait.wait_ms,
                    party: "",
                };
                Outcome::Waiting(self.waits.begin(context, &wait))
            }
            Some(Command::Delete(_)) => {
                context.records.delete(&key);
                Outcome::Done(value)
            }
            Some(Command::Wait(_)) | None => Outcome::Done(value),
        };
        let note = Note::Asked;
        Ok(Executed { outcome, note })
    }

    fn is_affected(changes: &Changes) -> bool {
        writes_under(changes, [COUNTERS, WAITS])
    }

    fn settle(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Note>,
        _: Option<&mut Recorder<'_>>,
    ) -> Settled<Self::Reply, Rejection, Event> {
        let mut settled = Settled::default();
        for change in &changes.records {
            if let Some(name) = change.key.strip_prefix(COUNTERS) {
                let name = change.key.slice_ref(name);
                self.note_value(&name, value_of(change.after.as_ref()));
            }
            let Some(WaitChange::Ended(name, ended)) = self.waits.update(change) else {
                continue;
            };
            if let Some(value) = self.reached.get(&name).copied() {
                self.note_value(&name, value);
            }
            settled.resolved.push((ended, wait_ended(&cause)));
        }
        settled
    }

    fn next_due(&self) -> Option<LogTime> {
        if self.reached.is_empty() {
            self.waits.next_due()
        } else {
            Some(0)
        }
    }

    fn fire(&self, context: &mut Context<'_>) -> Note {
        if let Some((name, value)) = self.reached.first_key_value() {
            let upto = value + i64::from(planted!(CountOneTooEarly));
            self.waits.end_reached(context, name, upto);
            return Note::Reached(*value);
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

impl Read<Query> for Counters {
    type Result = QueryResult;

    fn permits_query(&self, permit: &Permit<'_>, _: View<'_>, query: &Query) -> Result<(), Denied> {
        match query {
            Query::Get { name } => Resource::Counter.read(permit, name),
            // The list omits what the caller may not read.
            Query::List { .. } => Ok(()),
        }
    }

    fn query(&self, view: View<'_>, query: Query) -> QueryResult {
        match query {
            Query::Get { name } => {
                let record = view.records.get(&key_of(name.as_bytes()));
                QueryResult::Value(record.map(|record| value_of(Some(record))))
            }
            Query::List { after, limit } => self.list(view, &after, limit),
        }
    }

    fn work(result: &QueryResult) -> usize {
        match result {
            QueryResult::Value(_) => 1,
            QueryResult::Counters {
                counters, skipped, ..
            } => counters.len() * limits::READ_STEPS_LISTED + skipped,
        }
    }
}

impl Counters {
    /// Records whether the counter has reached an awaited value.
    fn note_value(&mut self, name: &Bytes, value: i64) {
        let first = self.waits.lowest_target(name);
        let first = first.filter(|_| !planted!(ForgetWhoWaitsForACount));
        if first.is_some_and(|at_least| at_least <= value) {
            self.reached.insert(name.clone(), value);
        } else {
            self.reached.remove(name);
        };
    }

    fn list(&self, view: View<'_>, after: &str, limit: usize) -> QueryResult {
        let limit = match limit {
            0 => limits::LIST_COUNTERS_MAX,
            limit => limit.min(limits::LIST_COUNTERS_MAX),
        };
        // Names contain no zero byte, so this sorts directly after the name.
        let from = [COUNTERS, after.as_bytes(), b"\0"].concat();
        let from = if after.is_empty() {
            COUNTERS.into()
        } else {
            from
        };
        let range = KeyRange::prefix(COUNTERS).from(from.into());
        let page = Page::read(view.records.range(&range), limit, |record| {
            Resource::Counter
                .read(&view.reader, &name_of(record))
                .is_ok()
        });
        let counters = page.shown.into_iter().map(|record| {
            let name = record.key.slice(COUNTERS.len()..);
            CounterInfo {
                name: name_of(record),
                value: value_of(Some(record)),
                session: record.lease,
                waiters: self.waits.count(&name),
            }
        });
        QueryResult::Counters {
            counters: counters.collect(),
            next: page.next.map(name_of),
            skipped: page.skipped,
        }
    }
}

impl Rejection {
    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        match self {
            Self::Invalid(invalid) => invalid.describe(),
            Self::SessionEnded(end) => session_ended(*end),
            Self::OutOfBounds { value } => Described::new(
                Kind::FailedPrecondition,
                "OUT_OF_BOUNDS",
                format!("the counter is at {value}, and the result would be out of bounds"),
            )
            .with("value", value),
            Self::NotExpected { value } => Described::new(
                Kind::FailedPrecondition,
                "NOT_EXPECTED",
                format!("the counter is at {value}, which is not the expected value"),
            )
            .with("value", value),
            Self::WaitTimedOut => Described::new(
                Kind::DeadlineExceeded,
                "WAIT_TIMED_OUT",
                "timed out waiting for the counter",
            ),
            Self::Withdrawn => {
                Described::new(Kind::Cancelled, "CANCELLED", "the request was cancelled")
            }
            Self::TooManyWaits => Described::new(
                Kind::ResourceExhausted,
                "TOO_MANY_WAITS",
                format!(
                    "the counter already has {} waiters",
                    limits::COUNTER_WAITS_MAX
                ),
            ),
        }
    }
}

/// Whether the command binds something to a session.
pub fn needs_session(command: &Command) -> bool {
    match command {
        Command::Add(CounterAdd { bound, .. }) | Command::Set(CounterSet { bound, .. }) => *bound,
        Command::Wait(_) => true,
        Command::Delete(_) => false,
    }
}

fn wait_ended(cause: &Cause<'_, Note>) -> Result<i64, Rejection> {
    match cause {
        Cause::Machine(Note::Reached(value)) => Ok(*value),
        Cause::Machine(Note::TimedOut) => Err(Rejection::WaitTimedOut),
        Cause::SessionEnded(reason) => Err(Rejection::SessionEnded(*reason)),
        Cause::Unwanted | Cause::Txn | Cause::Machine(Note::Asked) => Err(Rejection::Withdrawn),
    }
}

/// Adds the amount, unless the sum is out of bounds.
fn sum(value: i64, add: &CounterAdd) -> Result<i64, Rejection> {
    let sum = value.checked_add(add.amount);
    let is_within =
        |sum: &i64| add.min.is_none_or(|min| min <= *sum) && add.max.is_none_or(|max| *sum <= max);
    sum.filter(is_within)
        .ok_or(Rejection::OutOfBounds { value })
}

/// Writes a counter. `binds` applies only if this creates it.
fn write(
    context: &mut Context<'_>,
    key: Bytes,
    found: Option<Record>,
    value: i64,
    binds: Option<SessionId>,
) {
    let session = match found {
        // Overwriting takes no more space, so it is allowed above the quota.
        Some(record) => {
            context.gives_back();
            record.lease
        }
        None => {
            let bytes = limits::RECORD_OVERHEAD_BYTES + key.len() as u64;
            context.needs_space(Consumer::Records, bytes);
            binds
        }
    };
    let value = Counter { value }.encode_to_vec();
    context.records.put(key, value.into(), session);
}

fn name_of(counter: &Record) -> String {
    String::from_utf8_lossy(&counter.key[COUNTERS.len()..]).into_owned()
}

fn key_of(name: &[u8]) -> Bytes {
    [COUNTERS, name].concat().into()
}

fn value_of(record: Option<&Record>) -> i64 {
    record.map_or(0, |record| {
        let counter = Counter::decode(record.value.clone());
        counter.expect("written by this primitive").value
    })
}

/// See [`crate::is_well_formed`].
pub(crate) fn is_well_formed(record: &Record) -> bool {
    let is_counter = record.key.starts_with(COUNTERS) && Counter::decode(&*record.value).is_ok();
    is_counter || waits::target_of(WAITS, record).is_some()
}
