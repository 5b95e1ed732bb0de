//! Ends the claims of a lost worker, and counts which jobs were lost together.
//!
//! [Suspects](crate::queue::suspects) depend on that count: a job that crashed alone is at fault, and one of
//! eight probably is not. It is easy when a session ends. But a claim can also expire by itself,
//! because one handler hangs, or because the worker has died and its session has yet to expire.
//!
//! **Rules.**
//! - The claims of a session that ends are lost together.
//! - Within a live session, so are those that expire in the same millisecond. Their worker took or
//!   extended them together, and has reported on none.
//! - A claim without a session has stored what its worker held.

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

    /// The same for one record, if it is a claim. Before apply version 9, the others do not matter.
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
            let state = self
                .retries(number)
                .lost(stored::state(claim), EXPIRED, loss);
            self.write(number, &state, None);
        }
    }
}

/// An attempt that times out at the same time is an ordinary failure.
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
