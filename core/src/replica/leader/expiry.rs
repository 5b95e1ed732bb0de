//! Proposes the end of sessions whose deadlines have passed. One such entry is under way at a time,
//! with a pause after a full one, so as not to starve requests.

use conclave_proto::internal::{ExpireSessions, command::Body};

use super::Leader;
use crate::{
    ids::{Index, SessionId},
    limits,
    machine::Machine,
    replica::base::own,
};

#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// The newest entry that expires sessions.
    entry: Index,
    /// When expiry resumes after a full entry or a stall, by CLOCK_BOOTTIME.
    resumes_us: Option<u64>,
}

impl Expiry {
    /// When more sessions may expire, if the last expiry is applied.
    pub(super) fn resumes_us(&self, applied: Index) -> Option<u64> {
        self.resumes_us.filter(|_| self.entry <= applied)
    }
}

impl<M: Machine> Leader<'_, M> {
    /// Pauses expiry for one heartbeat, so that renewals that were queued during a stall are read.
    pub(crate) fn hold_expiry(&mut self) {
        // Without liveness nothing expires anyway.
        if self.own.liveness.is_some() {
            let until_us = self.base.now.boot_us + self.base.config.heartbeat_ms * 1_000;
            self.own.expiry.resumes_us = self.own.expiry.resumes_us.max(Some(until_us));
        }
    }

    pub(super) fn expire(&mut self) {
        let due = self.take_expired();
        if due.is_empty() {
            return;
        }
        let sessions = self.base.state.sessions();
        let named = due
            .iter()
            .filter_map(|id| sessions.get(*id).map(|live| (id.0, live.opened_at)));
        let (session_ids, opened_at_ms) = named.unzip();
        let expire = ExpireSessions {
            term: self.own.term,
            session_ids,
            opened_at_ms,
        };
        if self.propose(vec![own(Body::ExpireSessions(expire))]) {
            self.own.expiry.entry = self.base.consensus.last_index();
        } else if let Some(liveness) = &mut self.own.liveness {
            liveness.expiry_dropped(&due);
            self.own.expiry.resumes_us = None;
        }
    }

    /// The sessions for the next entry, if one may be proposed now.
    fn take_expired(&mut self) -> Vec<SessionId> {
        let expiry = &mut self.own.expiry;
        let state = &self.base.state;
        let now_us = self.base.now.boot_us;
        let is_paused = expiry.resumes_us.is_some_and(|it| now_us < it);
        let is_idle = !is_paused && expiry.entry <= state.applied();
        let Some(liveness) = self.own.liveness.as_mut().filter(|_| is_idle) else {
            return Vec::new();
        };
        let work = |session: SessionId| 1 + state.work_of_ending(session);
        let work_max = limits::EXPIRY_WORK_PER_COMMAND_MAX;
        let due = liveness.expire(self.base.clock.micros(), work_max, work);
        let is_full = due.iter().copied().map(work).sum::<usize>() >= work_max;
        expiry.resumes_us = is_full.then(|| now_us.saturating_add(limits::EXPIRY_PAUSE_US));
        due
    }
}
