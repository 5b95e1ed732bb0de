//! Keeps a job that crashes its workers from using up the attempts of other jobs.
//!
//! A job that lost its worker is a suspect if its next attempt is at least its third, or its last.
//! No worker gets two suspects at once, but other jobs keep flowing. A worker is a session, across
//! all queues. Without one it is a single take, which says whether its caller holds a suspect.
//!
//! The mark is in the job's state. A release or a snooze of 0 keeps it, since workers give back jobs
//! that they have not started. Any other report clears it, and so does an operator or a replacement.

use std::collections::BTreeSet;

use conclave_core::{
    apply_version::SUSPECTS_SINCE,
    ids::{LogTime, SessionId},
    keyspace::Record,
};
use conclave_proto::internal::{Job, JobState, Queue};

use super::{index::JobNumber, legacy, settings::attempts_max, stored};

/// An earlier attempt is a suspect only if it is the last, since most workers die for other reasons.
const ATTEMPT_MIN: u32 = 3;
/// A mark lapses once its job has been due for this long. An outage makes suspects of many healthy
/// jobs, and a running suspect may be waiting for another.
const LAPSE_MS: u64 = 10 * 60_000;

/// The mark of a job that has lost its worker in this attempt, and is due at `due`; 0 for none.
pub(super) fn mark((attempts, attempts_max): (u32, u32), due: LogTime) -> LogTime {
    match attempts.saturating_add(1) >= ATTEMPT_MIN.min(attempts_max) {
        true => due.saturating_add(LAPSE_MS),
        false => 0,
    }
}

/// Tells a worker what is at stake in the attempt that this state has claimed.
pub(super) fn describe_attempt(
    job: &mut Job,
    state: &JobState,
    settings: Option<&Queue>,
    apply_version: u32,
) {
    job.last_attempt = state.attempts >= attempts_max(job, settings) && state.restart.is_none();
    job.suspect = match apply_version >= SUSPECTS_SINCE {
        true => state.suspect_until_ms != 0,
        false => legacy::is_suspect_v7(job, state),
    };
}

/// The sessions that have claimed a suspect.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Holders {
    claims: BTreeSet<(SessionId, JobNumber)>,
    /// Those whose waits must be indexed again. It is empty between commands.
    pub(super) changed: Vec<SessionId>,
}

impl Holders {
    #[inline]
    pub(super) fn contains(&self, session: SessionId) -> bool {
        let of_session = (session, 0)..=(session, JobNumber::MAX);
        !self.claims.is_empty() && self.claims.range(of_session).next().is_some()
    }

    /// Notes a job's state and its record.
    #[inline]
    pub(super) fn insert(&mut self, record: &Record, state: &JobState) {
        if let Some(session) = record.lease.filter(|_| state.suspect_until_ms != 0) {
            self.claims.insert((session, stored::number(&record.key)));
            self.changed.push(session);
        }
    }

    /// Notes any record that is rewritten or deleted.
    #[inline]
    pub(super) fn remove(&mut self, record: &Record) {
        if let Some(session) = record.lease.filter(|_| !self.claims.is_empty())
            && record.key.starts_with(stored::STATES)
            && self.claims.remove(&(session, stored::number(&record.key)))
        {
            self.changed.push(session);
        }
    }
}
