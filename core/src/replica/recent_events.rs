//! Remembers which sessions had an event recently, so that a client can catch up on events it
//! missed.
//!
//! A client learns of events, such as the grant of a slot, on its session's event stream. That
//! stream can hang without an error while renewals still succeed over another connection. The
//! session would then own a slot that its client does not know about, and that nobody serves.
//!
//! For example, a session with a TTL of 10 s is granted a slot at 12:00:00, and the event is lost.
//! Until 12:00:10, the leader sets a flag in its response to each renewal of that session. The
//! member that serves the client sees the flag (`has_news` in `AnswerBody::Renewed`), and
//! adds the session's current grants and claims to the response if the client has asked for that.
//! One TTL is long enough, because a client that gets no renewal through in that time gives up its
//! session.
//!
//! Any member may become the leader, so all members keep this table. It is not replicated: after
//! loading a checkpoint, a member assumes that every session in it has just had an event. Such a
//! guess, or applying an entry late, only keeps the flag set for longer.
//!
//! See also `docs/internals/decisions/succession.md`.

use std::collections::BTreeMap;

use super::{Now, SessionEvent, SessionEventBody};
use crate::{
    ids::{LogTime, SessionId},
    planted,
    session::Session,
};

#[derive(Debug)]
pub(super) struct RecentEvents {
    /// When each live session's last event was applied.
    applied_us: BTreeMap<SessionId, u64>,
    /// The log time of the loaded state. Any session opened by then may have had an event.
    loaded: LogTime,
    loaded_us: u64,
}

impl RecentEvents {
    /// Creates the table for a state that has just been loaded, and whose log time is `loaded`.
    pub(super) fn new(loaded: LogTime, now: Now) -> Self {
        Self {
            applied_us: BTreeMap::new(),
            loaded,
            loaded_us: now.boot_us,
        }
    }

    pub(super) fn note<E>(&mut self, events: &[SessionEvent<E>], now: Now) {
        for event in events.iter().filter(|it| it.session != SessionId::NONE) {
            match event.body {
                SessionEventBody::Machine(_) => self.applied_us.insert(event.session, now.boot_us),
                SessionEventBody::SessionEnded(_) => self.applied_us.remove(&event.session),
                SessionEventBody::SessionAttached { .. } => None,
            };
        }
    }

    /// Whether the session may have had an event within its last TTL.
    pub(super) fn has_recent_event(&self, id: SessionId, session: &Session, now: Now) -> bool {
        let loaded_us = (session.opened_at <= self.loaded).then_some(self.loaded_us);
        let last_us = self.applied_us.get(&id).copied().or(loaded_us);
        last_us.is_some_and(|us| now.boot_us.saturating_sub(us) / 1_000 <= session.ttl_ms)
            && !planted!(RenewWithoutNews)
    }
}
