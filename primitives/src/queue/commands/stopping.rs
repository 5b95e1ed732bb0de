//! Keeps the place of a claim that has ended until its worker has stopped.
//!
//! An operator cancels the running job of an ordered group. Its worker is told at once, but needs two
//! seconds to stop. If the group's next job started meanwhile, the two would overlap. So the claim
//! leaves a record, which counts as a claim for the concurrency of its group and its queue:
//!
//! ```text
//! event                         job 1     record   job 2
//! a worker claims job 1         claimed            blocked
//! job 1 is cancelled            deleted   written  blocked
//! the worker releases job 1               deleted  ready
//! ```
//!
//! **Rules.**
//! - A claim keeps its place if it has a session, and its job has a group or its queue limits its
//!   concurrency. That is decided at the claim, which also reserves the space for the record.
//! - The record is written when a cancel, a timeout, an expiry or a reschedule ends the claim. The
//!   token is stale from then on.
//! - It is deleted when the session reports an end of that claim, is taken over or ends, and at the
//!   latest after [`limits::stopping_ms`].

use conclave_core::{apply_version::STOPPING_HOLDERS_SINCE, ids::SessionId, limits, planted};
use conclave_proto::internal::{Job, JobClaim, StoppingClaim, job_state::State};

use super::{Commands, after};
use crate::queue::{index::JobNumber, stored};

impl Commands<'_, '_> {
    /// Whether a new claim of this job, in this session, keeps its place.
    pub(super) fn keeps_place(&self, job: &Job, concurrency_max: u32, session: SessionId) -> bool {
        session != SessionId::NONE
            && (!job.group.is_empty() || concurrency_max != 0)
            && self.has_version(STOPPING_HOLDERS_SINCE)
    }

    /// Must precede a write that ends a job's claim without a report. Other jobs are ignored.
    pub(super) fn keep_place(&mut self, number: JobNumber) {
        let Some(entry) = self.index.entry(number).filter(|it| it.keeps_place) else {
            return;
        };
        let Some(record) = self.context.records.get(&stored::state_key(number)) else {
            return;
        };
        let (Some(State::Claimed(claim)), Some(session)) =
            (stored::state(record).state, record.lease)
        else {
            return;
        };
        if planted!(FreeAPlaceAtOnce) {
            return;
        }
        let ttl_ms = self.context.session(session).map_or(0, |it| it.ttl_ms);
        let stopping = StoppingClaim {
            queue: entry.queue.to_string(),
            group: entry.group().to_owned(),
            until_ms: after(self.context.now(), limits::stopping_ms(ttl_ms)),
            is_exclusive: entry.group_concurrency() == 1,
            is_always_exclusive: entry.is_always_exclusive(),
        };
        let key = stored::stopping_key(claim.token, number);
        self.context
            .records
            .put_message(&key, &stopping, Some(session));
    }

    /// Frees the places of these stale claims, if they are the session's.
    pub(super) fn confirm_stops(&mut self, session: SessionId, claims: &[JobClaim]) {
        for claim in claims {
            let key = stored::stopping_key(claim.token, claim.number);
            let record = self.context.records.get(&key);
            if record.is_some_and(|it| it.lease == Some(session)) && !planted!(IgnoreAStoppedWorker)
            {
                self.context.records.delete(&key);
            }
        }
    }
}
