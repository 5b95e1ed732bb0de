//! Keeps a job that crashes its workers from killing the jobs beside it.
//!
//! A worker runs eight jobs, and one exhausts its memory. All eight are lost, and nobody knows which
//! one was the cause. It may also have been none: a deployment kills workers too. Running all eight
//! together again could kill seven healthy jobs, and running each alone would leave a large fleet
//! idle. So they run in fours, after another crash in pairs, and then singly.
//!
//! **Rules.**
//! - A job that loses its worker in any attempt but its first becomes a *suspect*. Its *limit* is half
//!   of the jobs that were lost together or, if it already was a suspect, half of the suspects.
//! - A worker holds no more suspects than the lowest of their limits, and takes them in order. Other
//!   jobs keep flowing. A suspect that has run for ten minutes no longer counts.
//! - A job that has ever lost its worker has the limit 1 in its last attempt. So it cannot die beside
//!   another suspect, but it can beside a job that crashes for the first time.
//! - A release or a snooze of 0 keeps the mark, since workers give back jobs that they have not
//!   started. Any other report clears it, except before such a last attempt, and so does an operator or
//!   a replacement.
//!
//! A worker is a session, across all queues. Without one, each take says what its caller holds.
//! [`super::commands::losses`] decides which jobs were lost together.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use conclave_core::{
    apply_version::SUSPECTS_SINCE,
    ids::{LogTime, SessionId},
    keyspace::Record,
    limits, planted,
};
use conclave_proto::internal::{HeldJobs, Job, JobState, Queue, job_state::Losses};

use super::{
    commands::{after, settings::attempts_max},
    index::JobNumber,
    legacy, stored,
};

/// A job's limit; 0 if it is not a suspect. A mark of apply version 8 means 1.
#[inline]
pub(super) fn limit(state: &JobState) -> u32 {
    match state.suspect_until_ms {
        0 => state.losses.map_or(0, |it| it.suspect_limit),
        _ => 1,
    }
}

/// What remains of a job's losses when it stops being a suspect.
pub(super) fn cleared(losses: Option<Losses>) -> Option<Losses> {
    let lasting = Losses {
        attempts_returned: losses?.attempts_returned,
        has_lost_worker: losses?.has_lost_worker,
        ..Losses::default()
    };
    (lasting != Losses::default()).then_some(lasting)
}

/// If this new claim is of a suspect, starts the time for which it counts.
pub(super) fn start_counting(state: &mut JobState, now: LogTime) {
    if let limit @ 1.. = limit(state) {
        state.suspect_until_ms = 0;
        let losses = state.losses.get_or_insert_default();
        (losses.suspect_limit, losses.counts_until_ms) =
            (limit, after(now, limits::SUSPECT_COUNTS_MS));
    }
}

/// When a claimed suspect stops counting; 0 if it has, or is none.
pub(super) fn counts_until(state: &JobState) -> LogTime {
    state.losses.map_or(0, |it| it.counts_until_ms)
}

/// The jobs that were lost with one worker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    pub(super) jobs: u32,
    pub(super) suspects: u32,
}

impl Loss {
    /// Reads the counts that a claim without a session has stored; see [`super::commands::losses`].
    pub(super) fn stored_in(state: &JobState) -> Self {
        let losses = state.losses.unwrap_or_default();
        Self {
            jobs: losses.worker_jobs,
            suspects: losses.worker_suspects,
        }
    }

    pub(super) fn store_in(self, state: &mut JobState) {
        let losses = state.losses.get_or_insert_default();
        (losses.worker_jobs, losses.worker_suspects) = (self.jobs, self.suspects);
    }

    /// The new limit of the job whose claim had this state; 0 if it does not become a suspect.
    pub(super) fn next_limit(self, state: &JobState) -> u32 {
        match limit(state) {
            _ if state.attempts <= 1 => 0,
            0 => (self.jobs / 2).max(1),
            before => planted!(
                NeverHalveALimit,
                before,
                (self.suspects.min(before) / 2).max(1)
            ),
        }
    }
}

/// The suspects that one worker has claimed, as far as they still count against its limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct SuspectLoad {
    pub(super) count: u32,
    /// The lowest of their limits.
    limit: u32,
}

impl SuspectLoad {
    pub(super) const NONE: Self = Self {
        count: 0,
        limit: u32::MAX,
    };

    /// What a take says of its caller, in the fields of apply versions 8 and 9.
    pub(super) fn reported(has_suspect: bool, held: Option<HeldJobs>) -> Option<Self> {
        match held.filter(|it| it.suspects != 0) {
            Some(it) => Some(Self {
                count: it.suspects,
                limit: it.suspect_limit,
            }),
            None => has_suspect.then_some(Self { count: 1, limit: 1 }),
        }
    }

    /// Counts one more suspect, and returns whether that stays within all limits. After the first that
    /// does not, no other does.
    pub(super) fn add(&mut self, limit: u32) -> bool {
        (self.count, self.limit) = (self.count + 1, self.limit.min(limit));
        self.count <= self.limit
    }

    pub(super) fn is_full(self) -> bool {
        self.count >= self.limit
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
    job.suspect_limit = limit(state);
    job.suspect = if apply_version >= SUSPECTS_SINCE {
        job.suspect_limit != 0
    } else {
        legacy::is_suspect_v7(job, state)
    };
}

/// The sessions that have claimed suspects which still count.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SuspectsBySession {
    /// Those jobs by their limits; never empty.
    claims: BTreeMap<SessionId, BTreeSet<(u32, JobNumber)>>,
    /// Those whose waits must be indexed again. It is empty between commands.
    pub(super) changed: Vec<SessionId>,
}

impl SuspectsBySession {
    #[inline]
    pub(super) fn of(&self, session: SessionId) -> Option<SuspectLoad> {
        let claims = self.claims.get(&session)?;
        Some(SuspectLoad {
            count: claims.len() as u32,
            limit: claims.first()?.0,
        })
    }

    /// Notes a job's state and its record.
    #[inline]
    pub(super) fn insert(&mut self, record: &Record, state: &JobState) {
        let counts = state.suspect_until_ms != 0 || counts_until(state) != 0;
        if let Some(session) = record.lease.filter(|_| counts) {
            let claim = (limit(state), stored::number(&record.key));
            self.claims.entry(session).or_default().insert(claim);
            self.note(session);
        }
    }

    /// Notes any record that is rewritten or deleted.
    #[inline]
    pub(super) fn remove(&mut self, record: &Record) {
        if let Some(session) = record.lease.filter(|_| !self.claims.is_empty())
            && record.key.starts_with(stored::STATES)
            && let Entry::Occupied(mut claims) = self.claims.entry(session)
            && claims
                .get_mut()
                .remove(&(limit(&stored::state(record)), stored::number(&record.key)))
        {
            if claims.get().is_empty() {
                claims.remove();
            }
            self.note(session);
        }
    }

    fn note(&mut self, session: SessionId) {
        if self.changed.last() != Some(&session) {
            self.changed.push(session);
        }
    }
}
