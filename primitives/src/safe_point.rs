//! Safe points: the timestamps below which a store with versioned data may delete old versions.
//!
//! **Records.** A safe point is the record `safe-point/NAME`. Its *readers* are the pins
//! `safe-pin/NAME\0SESSION`, which are bound to their sessions, and the holds `safe-hold/NAME\0ID`.
//!
//! **Rules.**
//! - An advance raises the safe point to its target, or to the oldest reader if that is lower.
//! - No reader starts below the safe point, or in the future. A pin only moves forward.
//! - A pin ends with its session, and a hold when it is released or its TTL has passed.
//! - Only new names and holds need space. A new pin is admitted like a lock.
//!
//! **Invariants.** A safe point never decreases, and is not above any of its readers.

mod listing;
mod readers;
mod responses;

use bytes::Bytes;
use conclave_core::{
    apply_version::{APPLY_VERSION_SERVED_MIN, FREE_PIN_MOVES_SINCE},
    auth::{Denied, Permit},
    history::Recorder,
    ids::{LogTime, SessionId},
    keyspace::{Keyspace, Record},
    limits,
    machine::{Cause, Changes, Context, Executed, NamedSessions, Outcome, Settled, View, WaiterId},
    oracle, planted,
    records::Records,
    space::{Consumer, Tier},
};
use conclave_proto::internal::{
    Request, SafePoint, SafePointAnswer, SafePointCommand, SafePointReader,
    safe_point_command::{Command, Hold},
};
use prost::Message;

use self::readers::Readers;
pub use self::{
    listing::{Listing, Query},
    responses::{Rejection, Reply},
};
use crate::{
    name::validate_name,
    permissions::Kind as Resource,
    primitive::{Primitive, earlier, writes_under},
};

const POINTS: &[u8] = b"safe-point/";
const PINS: &[u8] = b"safe-pin/";
const HOLDS: &[u8] = b"safe-hold/";

/// The index of pins and holds.
#[derive(Debug, PartialEq)]
pub struct SafePoints {
    pins: Readers,
    holds: Readers,
}

/// Safe points send no events to sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {}

impl Primitive for SafePoints {
    type Command = SafePointCommand;
    type Reply = Reply;
    type Rejection = Rejection;
    type Kept = SafePointAnswer;
    type Note = ();
    type Event = Event;

    fn rebuild(_: &Keyspace, records: &Records) -> Self {
        Self {
            pins: Readers::rebuild(PINS, records),
            holds: Readers::rebuild(HOLDS, records),
        }
    }

    fn known_since(_: &SafePointCommand) -> u32 {
        APPLY_VERSION_SERVED_MIN
    }

    fn frees(command: &SafePointCommand) -> bool {
        matches!(command.command, Some(Command::Release(_)))
    }

    fn permits(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        command: &SafePointCommand,
    ) -> Result<(), Denied> {
        Resource::SafePoint
            .write(permit, &command.name)
            .or_else(|denied| {
                // Moving an existing pin needs no permission: a pin outlasts its user's permission, and
                // would freeze the safe point if it could not move.
                let key = pin_key(&command.name, SessionId(command.session_id));
                let moves_its_pin = matches!(command.command, Some(Command::MovePin(_)))
                    && self.pins.get(&key).is_some()
                    && view.system.apply_version() >= FREE_PIN_MOVES_SINCE;
                moves_its_pin.then_some(()).ok_or(denied)
            })
    }

    fn sessions(command: &SafePointCommand) -> NamedSessions {
        NamedSessions::sender(command.session_id)
    }

    fn permits_record(&self, permit: &Permit<'_>, record: &Record) -> Option<Result<(), Denied>> {
        let (name, _) = readers::split(PINS, &record.key)?;
        Some(Resource::SafePoint.write(permit, name))
    }

    fn request(command: &SafePointCommand) -> Option<(SessionId, &Request)> {
        Some((SessionId(command.session_id), command.request.as_ref()?))
    }

    fn keep(response: Result<&Reply, &Rejection>) -> SafePointAnswer {
        responses::keep(response)
    }

    fn recall(kept: SafePointAnswer) -> Option<Result<Reply, Rejection>> {
        responses::recall(kept)
    }

    fn execute(
        &self,
        context: &mut Context<'_>,
        command: SafePointCommand,
    ) -> Result<Executed<Reply, ()>, Rejection> {
        let name = &command.name;
        let session = SessionId(command.session_id);
        validate_name(name).map_err(Rejection::Invalid)?;
        let is_pin = matches!(
            command.command,
            Some(Command::StartPin(_) | Command::MovePin(_))
        );
        if is_pin || session != SessionId::NONE {
            context.session(session).map_err(Rejection::SessionEnded)?;
        }
        let reply = match command.command {
            Some(Command::StartPin(fresh)) => self.start_pin(context, name, session, fresh)?,
            Some(Command::MovePin(to)) => self.move_pin(context, name, session, to)?,
            Some(Command::Hold(hold)) => self.hold(context, name, &hold)?,
            Some(Command::Release(id)) => self.release(context, name, &id),
            Some(Command::Advance(target)) => self.advance(context, name, target),
            None => Reply::At(point(context.view(), name).at),
        };
        let outcome = Outcome::Done(reply);
        Ok(Executed { outcome, note: () })
    }

    fn is_affected(changes: &Changes) -> bool {
        writes_under(changes, [b"safe-"])
    }

    fn settle(
        &mut self,
        changes: &Changes,
        _: Cause<'_, ()>,
        _: Option<&mut Recorder<'_>>,
    ) -> Settled<Reply, Rejection, Event> {
        for change in &changes.records {
            for readers in [&mut self.pins, &mut self.holds] {
                readers.update(&change.key, change.after.as_ref());
            }
        }
        Settled::default()
    }

    #[inline]
    fn next_due(&self) -> Option<LogTime> {
        self.holds.first_to_end().map(|(at, _)| *at)
    }

    fn fire(&self, context: &mut Context<'_>) {
        if let Some((_, key)) = self.holds.first_to_end() {
            context.records.delete(key);
        }
    }

    fn withdraw(&self, _: &mut Context<'_>, _: SessionId, _: &dyn Fn(u64) -> bool) {}

    fn end_wait(&self, _: &mut Context<'_>, _: &WaiterId) {}

    fn may_be_awaited(_: &WaiterId) -> bool {
        false
    }
}

impl SafePoints {
    /// A pin that exists stays where it is, since transactions may already rely on it.
    fn start_pin(
        &self,
        context: &mut Context<'_>,
        name: &str,
        session: SessionId,
        fresh: u64,
    ) -> Result<Reply, Rejection> {
        match self.pins.get(&pin_key(name, session)) {
            Some(pin) => Ok(Reply::At(pin.at)),
            None => {
                let at = fresh.max(point(context.view(), name).at);
                self.move_pin(context, name, session, at)
            }
        }
    }

    fn move_pin(
        &self,
        context: &mut Context<'_>,
        name: &str,
        session: SessionId,
        at: u64,
    ) -> Result<Reply, Rejection> {
        let key = pin_key(name, session);
        match self.pins.get(&key) {
            Some(pin) if pin.at >= at => return Ok(Reply::At(pin.at)),
            Some(_) => context.gives_back(),
            None if self.pins.is_full(name) => return Err(Rejection::TooMany),
            None if exists(context.view(), name) => context.stops_with(Tier::Locks),
            None => needs_space(context, &key),
        }
        let pin = SafePointReader { at, until_ms: 0 };
        put_reader(context, name, key, pin, Some(session))
    }

    fn hold(&self, context: &mut Context<'_>, name: &str, hold: &Hold) -> Result<Reply, Rejection> {
        let key = readers::key(HOLDS, name, &hold.id);
        match self.holds.get(&key) {
            Some(_) => context.gives_back(),
            None if self.holds.is_full(name) => return Err(Rejection::TooMany),
            None => needs_space(context, &key),
        }
        let hold = SafePointReader {
            at: hold.at,
            // Add a millisecond, since log time is rounded down.
            until_ms: (context.now() + 1).saturating_add(hold.ttl_ms),
        };
        put_reader(context, name, key, hold, None)
    }

    fn release(&self, context: &mut Context<'_>, name: &str, id: &str) -> Reply {
        let key = readers::key(HOLDS, name, id);
        context.records.delete(&key);
        Reply::Released(self.holds.get(&key).is_some())
    }

    fn advance(&self, context: &mut Context<'_>, name: &str, target: u64) -> Reply {
        if exists(context.view(), name) {
            context.gives_back();
        } else {
            needs_space(context, &point_key(name));
        }
        let old = point(context.view(), name);
        let allowed = self.oldest_reader(name).map_or(target, |it| it.min(target));
        let new = SafePoint {
            at: allowed.max(planted!(LowerASafePoint, 0, old.at)),
            target: target.max(old.target),
        };
        let value = new.encode_to_vec().into();
        context.records.put(point_key(name), value, None);
        Reply::At(new.at)
    }

    fn oldest_reader(&self, name: &str) -> Option<u64> {
        earlier(
            self.pins.oldest(name).filter(|_| !planted!(PassAPin)),
            self.holds.oldest(name).filter(|_| !planted!(PassAHold)),
        )
    }
}

/// Also creates the name, so that it is listed and can advance without space.
fn put_reader(
    context: &mut Context<'_>,
    name: &str,
    key: Bytes,
    reader: SafePointReader,
    session: Option<SessionId>,
) -> Result<Reply, Rejection> {
    let view = context.view();
    let safe_point = point(view, name).at;
    if reader.at < safe_point {
        return Err(Rejection::TooOld { safe_point });
    }
    // A timestamp that was computed from a clock may be above all that an idle oracle has reserved.
    if reader.at > view.system.timestamps_end()
        && oracle::ahead_ms(reader.at, context.date_ms()) > 0
    {
        return Err(Rejection::InFuture);
    }
    if !exists(view, name) {
        context.records.put(point_key(name), Bytes::new(), None);
    }
    let value = reader.encode_to_vec().into();
    context.records.put(key, value, session);
    Ok(Reply::At(reader.at))
}

fn needs_space(context: &mut Context<'_>, key: &[u8]) {
    let bytes = limits::RECORD_OVERHEAD_BYTES + key.len() as u64;
    context.needs_space(Consumer::Records, bytes);
}

fn point_key(name: &str) -> Bytes {
    [POINTS, name.as_bytes()].concat().into()
}

fn pin_key(name: &str, session: SessionId) -> Bytes {
    readers::key(PINS, name, &format!("{:x}", session.0))
}

fn exists(view: View<'_>, name: &str) -> bool {
    view.records.get(&point_key(name)).is_some()
}

fn point(view: View<'_>, name: &str) -> SafePoint {
    let record = view.records.get(&point_key(name));
    record.map(decoded).unwrap_or_default()
}

fn decoded<T: Message + Default>(record: &Record) -> T {
    T::decode(&*record.value).expect("written by this primitive")
}

/// See [`crate::is_well_formed`].
pub(crate) fn is_well_formed(record: &Record) -> bool {
    if record.key.starts_with(POINTS) {
        return record.lease.is_none() && SafePoint::decode(&*record.value).is_ok();
    }
    let prefix = if record.lease.is_some() { PINS } else { HOLDS };
    readers::split(prefix, &record.key).is_some()
        && SafePointReader::decode(&*record.value)
            .is_ok_and(|it| (it.until_ms == 0) == (prefix == PINS))
}
