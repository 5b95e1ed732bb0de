//! Adds events to the history while an entry is applied.

use bytes::Bytes;

use super::{Category, Event, History, Holder, Subject};
use crate::{
    auth::Caller,
    ids::{Revision, SessionId},
    records::Records,
    session::{ADDRESS_KEY, Sessions},
};

/// The command that is being applied. Timers have the default.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Call {
    pub(crate) caller: Caller,
    pub(crate) address: String,
    /// Whether its client is at this member.
    pub(crate) is_own: bool,
    /// Whether no member that applies it has its client, so that the leader must log it.
    pub(crate) is_for_leader: bool,
    /// The session on whose behalf a command of the machine runs.
    pub(crate) sender: Option<SessionId>,
}

/// An event that this member must log.
#[derive(Debug, PartialEq)]
pub(crate) struct Audited {
    pub(crate) event: Event,
    /// Whether its source is known to cause few events.
    pub(crate) is_quiet: bool,
    /// Whether to log it only if this member proposed its entry.
    pub(crate) is_for_leader: bool,
}

/// Records the events of one command or timer.
#[derive(Debug)]
pub struct Recorder<'a> {
    /// The records after the change.
    pub records: &'a Records,
    /// The live sessions, and the one that is ending.
    pub sessions: &'a Sessions,
    /// The wall-clock time of the entry.
    pub date_ms: u64,
    pub(crate) history: &'a mut History,
    pub(crate) call: &'a Call,
    pub(crate) apply_version: u32,
    pub(crate) audited: &'a mut Vec<Audited>,
}

impl Recorder<'_> {
    /// Adds an event with the current time. In the categories of calls, it names the caller.
    pub fn record(&mut self, category: Category, event: Event) {
        let mut event = if category.is_audited() {
            self.by_caller(event)
        } else {
            event
        };
        event.time_ms = self.date_ms;
        let is_quiet = self.history.add(category, &mut event, self.apply_version);
        let is_for_leader = self.call.is_for_leader;
        if category.is_audited() && (self.call.is_own || is_for_leader) {
            self.audited.push(Audited {
                event,
                is_quiet,
                is_for_leader,
            });
        }
    }

    /// The apply version in force.
    pub fn apply_version(&self) -> u32 {
        self.apply_version
    }

    /// The session on whose behalf the command runs, if it is one of the machine.
    #[inline]
    pub fn sender(&self) -> Option<SessionId> {
        self.call.sender
    }

    /// Names the caller in an event.
    pub fn by_caller(&self, event: Event) -> Event {
        Event {
            user: self.call.caller.user().unwrap_or_default().to_owned(),
            address: self.call.address.clone(),
            ..event
        }
    }

    /// Notes that a grant begins. [`Recorder::end_grant`] must follow when it ends.
    pub fn begin_grant(&mut self, token: Revision) {
        self.history.starts.entry(token).or_insert(self.date_ms);
    }

    /// Returns when the grant began; 0 if that is not known.
    pub fn end_grant(&mut self, token: Revision) -> u64 {
        self.history.starts.remove(&token).unwrap_or(0)
    }
}

/// An event with only these fields.
pub fn event(subject: Subject, name: impl AsRef<[u8]>, action: &str) -> Event {
    Event {
        subject: subject.into(),
        name: Bytes::copy_from_slice(name.as_ref()),
        action: action.to_owned(),
        ..Event::default()
    }
}

/// Describes a session. One that has ended has only its ID.
pub fn holder(sessions: &Sessions, id: SessionId) -> Holder {
    let session = sessions.get(id);
    let address = session.and_then(|it| it.metadata.get(ADDRESS_KEY));
    Holder {
        session_id: id.0,
        name: session.map(|it| it.name.clone()).unwrap_or_default(),
        user: session.and_then(|it| it.owner.clone()).unwrap_or_default(),
        address: address.cloned().unwrap_or_default(),
        owner: String::new(),
    }
}
