//! Ends the claims of a lost worker, and counts which jobs were lost together.
//!
//! A job can crash the worker that runs it, for example by exhausting its memory. If the worker ran
//! only that job, the job is the likely cause. If it ran eight, each of them is probably innocent,
//! and should not die for it. The rules for [suspects](crate::queue::suspects) therefore need to
//! know how many jobs were lost with one worker.
//!
//! That is easy to count when a session ends. But a claim can also expire by itself, because one
//! handler hangs, or because the worker has died and its session has yet to expire. For example, a
//! worker takes eight jobs with a timeout of 5 s and crashes, and its session lasts another 10 s.
//! Handling the eight timers one by one would blame each job as if it had run alone.
//!
//! **Rules.**
//! - The claims of a session that ends are lost together. Their new states are all that
//!   [the end of a session](crate::queue) can write.
//! - Within a live session, the claims of one queue that expire in the same millisecond are lost
//!   together. Their worker took or extended them together, and has reported on none.
//! - Without a session, nothing links the claims of a worker. So each take says how many jobs the
//!   worker already has, and the total is stored in the state of each claim that is not a first
//!   attempt. When such a claim expires, the stored count is used.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    apply_version::SUSPECT_LIMITS_SINCE,
    ids::{LogTime, SessionId},
    keyspace::Record,
    limits,
    machine::View,
    system::System,
};
use conclave_proto::internal::{JobState, job_state::State};
use prost::Message as _;

use super::{
    Commands,
    retries::{Retries, WORKER_LOST},
};
use crate::queue::{
    Queues,
    index::{Index, JobNumber},
    stored,
    suspects::Loss,
};

const EXPIRED: &str = "its worker took longer than it had";

impl Queues {
    /// The new states of a session's jobs if its worker is lost now, by key.
    pub(crate) fn lost_claims(&self, view: View<'_>, session: SessionId) -> BTreeMap<Bytes, Bytes> {
        let claims = Vec::from_iter(view.records.of_session_under(session, stored::STATES));
        let loss = count(&self.0, &claims);
        let lost = |it: &Record| (it.key.clone(), self.lost(it, view.system, loss));
        claims.into_iter().map(lost).collect()
    }

    /// The new state for one record, if it is a claim, counted as if it were lost alone. That is
    /// exact before apply version 9, where the other claims do not matter.
    pub(crate) fn lost_claim(&self, record: &Record, system: &System) -> Option<Bytes> {
        let is_claim = record.key.starts_with(stored::STATES);
        is_claim.then(|| self.lost(record, system, count(&self.0, &[record])))
    }

    fn lost(&self, claim: &Record, system: &System, loss: Loss) -> Bytes {
        let retries = Retries::of(&self.0, stored::number(&claim.key), system);
        retries
            .lost(stored::state(claim), WORKER_LOST, loss)
            .encode_to_vec()
            .into()
    }
}

impl Commands<'_, '_> {
    /// Ends a claim that has expired at `end`, and those that are lost together with it.
    pub(in crate::queue) fn expire_claim(
        &mut self,
        number: JobNumber,
        state: JobState,
        end: LogTime,
    ) {
        let records = self.context.view().records;
        let claim_of = |number| records.get(&stored::state_key(number));
        let own = claim_of(number)
            .filter(|it| it.lease.is_some() && self.has_version(SUSPECT_LIMITS_SINCE));
        let Some((own, (queue, _))) = own.zip(self.index.find(number)) else {
            let loss = Loss::stored_in(&state);
            return self.write(
                number,
                &self.retries(number).lost(state, EXPIRED, loss),
                None,
            );
        };
        let due = self.index.timers.due_with(queue, (end, number));
        let others = due.take(limits::JOBS_TAKEN_MAX).filter_map(claim_of);
        let others = others.filter(|it| it.lease == own.lease && expires_at(it, end));
        let claims = Vec::from_iter([own].into_iter().chain(others));
        let loss = count(self.index, &claims);
        for claim in claims {
            let number = stored::number(&claim.key);
            self.keep_place(number);
            let state = self
                .retries(number)
                .lost(stored::state(claim), EXPIRED, loss);
            self.write(number, &state, None);
        }
    }
}

/// Whether a claim expires at `end`. If its attempt times out at that same time, it is an ordinary
/// failure instead, and is not counted as lost.
fn expires_at(claim: &Record, end: LogTime) -> bool {
    let state = stored::state(claim).state;
    matches!(state, Some(State::Claimed(it)) if it.until_ms == end && it.deadline_ms != end)
}

fn count(index: &Index, claims: &[&Record]) -> Loss {
    let entries = claims
        .iter()
        .filter_map(|it| index.entry(stored::number(&it.key)));
    Loss {
        jobs: claims.len() as u32,
        suspects: entries.filter(|it| it.suspect_limit() != 0).count() as u32,
    }
}
