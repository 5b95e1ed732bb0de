//! Sequences: keys `N/00000000000000000001`, `N/00000000000000000002` and so on, each put once.
//!
//! **Rules.** Each number is issued once, even if its key is deleted, until the sequence is
//! forgotten. Numbers continue above the highest key, which an import may have written. After a
//! restore, they also continue above any that the old cluster may have issued.
//!
//! Any key directly under a name contends for the lock of that name (see [`crate::name`]), as
//! sequence keys would. So a name belongs either to a lock or election, or to a sequence.

use bytes::Bytes;
use conclave_core::{
    apply_version::{APPLY_VERSION_SERVED_MIN, ASCENDING_SEQUENCES_SINCE, TRIMMED_SEQUENCES_SINCE},
    auth::{Denied, Permit},
    flow::Flow,
    history::Recorder,
    ids::{LogTime, SessionId},
    keyspace::{KeyRange, Keyspace, Record},
    limits,
    machine::{Cause, Changes, Context, Executed, NamedSessions, Outcome, Settled, View, WaiterId},
    planted,
    records::Records,
    session::EndReason,
    space::{Consumer, Forecast},
};
use conclave_proto::internal::{
    Request, Sequence, SequenceAnswer, SequenceCommand, SequenceNext, sequence_answer::Answer,
    sequence_command::Command,
};
use prost::Message as _;

use crate::{
    Invalid,
    described::{Described, END_REASONS, Kind, code, decoded, session_ended},
    name::{INVALID, validate_name},
    permissions,
    primitive::Primitive,
};

const SEQUENCES: &[u8] = b"sequence/";
/// The width of a number. It is fixed so that keys sort numerically.
const DIGITS: usize = 20;
/// A key from this number on was not issued by a sequence, and must not use up its numbers.
const NUMBERS_END: u64 = 1 << 63;

/// The sequence primitive, which needs no index.
#[derive(Debug, PartialEq)]
pub struct Sequences;

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The key with this number was put.
    Next(u64),
    /// The sequence was forgotten. It starts anew, above its highest key.
    Forgotten,
}

/// The result of a command that changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// An invalid argument, which the server should have rejected.
    Invalid(Invalid),
    /// The requesting session is not alive.
    SessionEnded(EndReason),
    /// The lease for the new key is not alive.
    NoLease,
    /// A lock or election has this name.
    IsLock,
}

/// Sequences send no events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Nothing {}

impl Primitive for Sequences {
    type Command = SequenceCommand;
    type Reply = Reply;
    type Rejection = Rejection;
    type Kept = SequenceAnswer;
    type Note = ();
    type Event = Nothing;

    fn rebuild(_: &Keyspace, _: &Records) -> Self {
        Self
    }

    fn permits(
        &self,
        permit: &Permit<'_>,
        _: View<'_>,
        command: &SequenceCommand,
    ) -> Result<(), Denied> {
        permissions::write_keys(permit, &command.name)
    }

    fn sessions(command: &SequenceCommand) -> NamedSessions {
        let lease = match &command.command {
            Some(Command::Next(next)) => Some(SessionId(next.lease)),
            Some(Command::Forget(_) | Command::NextWithoutRoom(_)) | None => None,
        };
        NamedSessions {
            lease,
            ..NamedSessions::sender(command.session_id)
        }
    }

    fn known_since(_: &SequenceCommand) -> u32 {
        APPLY_VERSION_SERVED_MIN
    }

    fn frees(command: &SequenceCommand) -> bool {
        matches!(command.command, Some(Command::Forget(_)))
    }

    fn flow(command: &SequenceCommand) -> Option<Flow> {
        matches!(command.command, Some(Command::Next(_))).then(|| Flow::sequence(&command.name))
    }

    fn request(command: &SequenceCommand) -> Option<(SessionId, &Request)> {
        let request = command.request.as_ref()?;
        Some((SessionId(command.session_id), request))
    }

    fn keep(response: Result<&Reply, &Rejection>) -> SequenceAnswer {
        let stored = match response {
            Ok(Reply::Next(number)) => Answer::Number(*number),
            Ok(Reply::Forgotten) => Answer::Forgotten(true),
            Err(Rejection::SessionEnded(end)) => Answer::SessionEnded(code(&END_REASONS, end)),
            Err(Rejection::NoLease) => Answer::NoLease(true),
            Err(Rejection::Invalid(invalid)) => Answer::Invalid(code(&INVALID, invalid)),
            Err(Rejection::IsLock) => Answer::IsLock(true),
        };
        SequenceAnswer {
            answer: Some(stored),
        }
    }

    fn recall(kept: SequenceAnswer) -> Option<Result<Reply, Rejection>> {
        Some(match kept.answer? {
            Answer::Number(number) => Ok(Reply::Next(number)),
            Answer::Forgotten(_) => Ok(Reply::Forgotten),
            Answer::SessionEnded(code) => {
                Err(Rejection::SessionEnded(decoded(&END_REASONS, code)?))
            }
            Answer::NoLease(_) => Err(Rejection::NoLease),
            Answer::Invalid(code) => Err(Rejection::Invalid(decoded(&INVALID, code)?)),
            Answer::IsLock(_) => Err(Rejection::IsLock),
        })
    }

    fn execute(
        &self,
        context: &mut Context<'_>,
        command: SequenceCommand,
    ) -> Result<Executed<Reply, ()>, Rejection> {
        validate_name(&command.name).map_err(Rejection::Invalid)?;
        live(context, command.session_id).map_err(Rejection::SessionEnded)?;
        let reply = match command.command {
            Some(Command::Next(next)) => put_next(context, &command.name, next)?,
            Some(Command::NextWithoutRoom(_)) => {
                // The reply is a placeholder, since core responds with its own rejection for lack of
                // space.
                context.reject_for_space();
                Reply::Next(0)
            }
            Some(Command::Forget(_)) | None => {
                context.records.delete(&record_key(&command.name));
                Reply::Forgotten
            }
        };
        Ok(Executed {
            outcome: Outcome::Done(reply),
            note: (),
        })
    }

    fn is_affected(_: &Changes) -> bool {
        false
    }

    fn settle(
        &mut self,
        _: &Changes,
        _: Cause<'_, ()>,
        _: Option<&mut Recorder<'_>>,
    ) -> Settled<Reply, Rejection, Nothing> {
        Settled::default()
    }

    fn next_due(&self) -> Option<LogTime> {
        None
    }

    fn fire(&self, _: &mut Context<'_>) {}

    fn withdraw(&self, _: &mut Context<'_>, _: SessionId, _: &dyn Fn(u64) -> bool) {}

    fn end_wait(&self, _: &mut Context<'_>, _: &WaiterId) {}

    fn may_be_awaited(_: &WaiterId) -> bool {
        false
    }
}

/// Drops a value that the disks are [expected to reject](Forecast). Returns whether it did.
pub(crate) fn trim(state: View<'_>, command: &mut SequenceCommand, forecast: &Forecast) -> bool {
    let is_dropped = matches!(command.command, Some(Command::Next(_)))
        && forecast.is_full()
        && state.system.apply_version() >= TRIMMED_SEQUENCES_SINCE;
    if is_dropped {
        command.command = Some(Command::NextWithoutRoom(true));
    }
    is_dropped
}

/// The live session with this ID; `None` for 0.
fn live(context: &Context<'_>, id: i64) -> Result<Option<SessionId>, EndReason> {
    let session = Some(SessionId(id)).filter(|session| session.0 != 0);
    if let Some(session) = session {
        context.session(session)?;
    }
    Ok(session)
}

fn put_next(context: &mut Context<'_>, name: &str, next: SequenceNext) -> Result<Reply, Rejection> {
    let lease = live(context, next.lease).map_err(|_| Rejection::NoLease)?;
    let record = record_key(name);
    let newest = match context.records.get(&record) {
        Some(known) => {
            let newest = Sequence::decode(known.value.clone()).map_or(0, |known| known.newest);
            newest.max(context.restored_after(known.mod_revision).unwrap_or(0))
        }
        None if is_lock(context.view().keyspace, name) => return Err(Rejection::IsLock),
        None => 0,
    };
    let mut newest = planted!(ForgetTheNewestNumber, 0, newest);
    if context.view().system.apply_version() >= ASCENDING_SEQUENCES_SINCE {
        newest = highest_number(context.view().keyspace, name, newest);
    }
    let is_free = |number: &u64| context.overlay.get(&key(name, *number)).is_none();
    let number = (newest + 1..).find(is_free).expect("a free number exists");
    let value = Sequence { newest: number }.encode_to_vec();
    // The key, and the record of a new sequence.
    let bytes = 2 * (limits::RECORD_OVERHEAD_BYTES + name.len() as u64) + next.value.len() as u64;
    context.needs_space(Consumer::Keys, bytes);
    context.records.put(record, value.into(), None);
    context.overlay.put(key(name, number), next.value, lease);
    Ok(Reply::Next(number))
}

/// The highest number among a sequence's keys and `lowest`. Keys can be listed only in ascending order,
/// so this bisects.
fn highest_number(keyspace: &Keyspace, name: &str, mut lowest: u64) -> u64 {
    let first_between = |from: u64, end: u64| {
        let range = KeyRange::new(key(name, from), key(name, end));
        let keys = keyspace
            .range(&range, None)
            .take(limits::LIST_QUEUE_LOOKED_AT);
        let mut numbers = keys.filter_map(|record| number_of(&record.key[name.len() + 1..]));
        numbers.next()
    };
    // No key has a number from `end` on. There usually is none above `lowest`, which the first step shows.
    let (mut from, mut end) = (lowest + 1, NUMBERS_END);
    while from < end {
        match first_between(from, end) {
            Some(number) => lowest = number,
            None => end = from,
        }
        from = (lowest + 1).midpoint(end);
    }
    lowest
}

/// The number that the last part of a key stands for.
fn number_of(digits: &[u8]) -> Option<u64> {
    let is_number = digits.len() == DIGITS && digits.iter().all(u8::is_ascii_digit);
    str::from_utf8(digits)
        .ok()
        .filter(|_| is_number)?
        .parse()
        .ok()
}

/// Whether a lock or election appears to use this name: some key directly under it is not a
/// sequence key. Only the first `limits::LIST_QUEUE_LOOKED_AT` keys are checked.
fn is_lock(keyspace: &Keyspace, name: &str) -> bool {
    let range = KeyRange::prefix(format!("{name}/").as_bytes());
    let mut keys = keyspace
        .range(&range, None)
        .take(limits::LIST_QUEUE_LOOKED_AT)
        .map(|record| &record.key[name.len() + 1..]);
    keys.any(|rest| {
        let is_number = rest.len() == DIGITS && rest.iter().all(u8::is_ascii_digit);
        !is_number && !rest.contains(&b'/')
    })
}

/// Whether a sequence uses this name, which rules out a lock or election.
pub(crate) fn is_sequence(context: &Context<'_>, name: &str) -> bool {
    !context.view().records.is_empty() && context.records.get(&record_key(name)).is_some()
}

/// See [`crate::is_well_formed`].
pub(crate) fn is_well_formed(record: &Record) -> bool {
    record.key.starts_with(SEQUENCES) && Sequence::decode(&*record.value).is_ok()
}

/// The key for this number in the named sequence.
pub fn key(name: &str, number: u64) -> Bytes {
    format!("{name}/{number:0DIGITS$}").into()
}

fn record_key(name: &str) -> Bytes {
    [SEQUENCES, name.as_bytes()].concat().into()
}

impl Rejection {
    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        match self {
            Self::Invalid(invalid) => invalid.describe(),
            Self::SessionEnded(end) => session_ended(*end),
            Self::NoLease => Described::new(Kind::NotFound, "LEASE_NOT_FOUND", "lease not found"),
            Self::IsLock => Described::new(
                Kind::FailedPrecondition,
                "NAME_IN_USE",
                "name is in use by a lock or election, whose keys would collide with a sequence",
            ),
        }
    }
}
