//! Which sessions have had an event lately, so that their renewals can repeat it.
//!
//! A client that gets no renewal within a TTL gives up its session. So one that keeps its session
//! learns of every event, even if its stream is silent. Any member may become the leader, so all
//! keep track. Applying an entry late, or again after a restart, only makes its news last longer.

use std::collections::BTreeMap;

use super::{Now, SessionEvent, SessionEventBody};
use crate::{
    ids::{LogTime, SessionId},
    planted,
    session::Session,
};

#[derive(Debug)]
pub(super) struct News {
    /// When each live session's last event was applied.
    applied_us: BTreeMap<SessionId, u64>,
    /// The log time of the loaded state. Its sessions may all have had events.
    loaded: LogTime,
    loaded_us: u64,
}

impl News {
    /// For a state of this log time that has just been loaded.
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
    pub(super) fn concerns(&self, id: SessionId, session: &Session, now: Now) -> bool {
        let loaded_us = (session.opened_at <= self.loaded).then_some(self.loaded_us);
        let last_us = self.applied_us.get(&id).copied().or(loaded_us);
        last_us.is_some_and(|us| now.boot_us.saturating_sub(us) / 1_000 <= session.ttl_ms)
            && !planted!(RenewWithoutNews)
    }
}
