//! What queues did under earlier apply versions, where today's rule has replaced it.
//!
//! A member still applies such entries when it replays an old log, or until an upgrade is finished,
//! and must get exactly the result of the old release. So all of this is frozen, and pinned by the
//! recorded logs in `tests/fixtures`. Each name ends with the last version that used it. The earlier
//! rules for space are in `space`.

use conclave_core::ids::{LogTime, SessionId};
use conclave_proto::internal::{Job, JobSchedule, JobState, NewJob};

use super::{
    commands::{Commands, retries::WORKER_LOST},
    index::{JobNumber, claim_order::Pick},
    space::Growth,
    suspects::Loss,
};

impl Commands<'_, '_> {
    /// Stamps the turn on the job and on the next of its group, and each ranks by its own stamp.
    pub(super) fn write_claim_v6(
        &mut self,
        pick: &Pick,
        state: &mut JobState,
        session: Option<SessionId>,
    ) {
        state.turn = pick.turn;
        self.write(pick.number, state, session);
        if let Some(successor) = pick.turn.and_then(|_| self.successor(pick.number)) {
            let stamped = JobState {
                turn: pick.turn,
                ..self.state(successor)
            };
            self.rewrite_unclaimed(successor, stamped);
        }
    }

    fn successor(&self, number: JobNumber) -> Option<JobNumber> {
        let group = self.index.group_of(self.index.entry(number)?)?;
        group.waiting_after(number).map(|(next, _)| next)
    }

    /// A schedule ignores the limits of its queue.
    pub(super) fn put_scheduled_v4(&mut self, job: Vec<NewJob>) {
        let put = self.put_all(job, &mut Growth::unlimited());
        debug_assert!(put.is_ok(), "the schedule's queue name is valid");
    }
}

/// A schedule starts anew each time that it is declared.
pub(super) fn declared_v4(schedule: JobSchedule, wall_ms: u64) -> JobSchedule {
    JobSchedule {
        dates: Vec::new(),
        known_ms: wall_ms,
        cron_as_written: String::new(),
        ..schedule
    }
}

/// A last attempt that is lost together with other jobs is returned, unless the job has run ten times or
/// has only one attempt.
pub(super) fn return_last_attempt_v10(state: &mut JobState, loss: Loss, attempts_max: u32) {
    let returned = state.losses.map_or(0, |it| it.attempts_returned);
    let runs = state.attempts.saturating_add(returned);
    if state.attempts >= attempts_max && loss.jobs > 1 && attempts_max > 1 && runs < 10 {
        // Return as many attempts as leave the job one more. That can be several, since the queue's
        // attempts may have been lowered during the claim.
        let returned = state.attempts - (attempts_max - 1);
        state.attempts -= returned;
        state.losses.get_or_insert_default().attempts_returned += returned;
    }
}

/// No job is marked as a suspect, so this is a guess.
pub(super) fn is_suspect_v7(job: &Job, state: &JobState) -> bool {
    let is_at_risk = job.last_attempt || state.attempts >= 3;
    is_at_risk && state.attempts > 1 && state.error == WORKER_LOST
}

/// A job that has lost its worker is a suspect if its next attempt is at least its third, or its last.
/// Returns when that mark lapses, which is ten minutes after the job is due; 0 for no mark.
pub(super) fn suspect_until_v8(attempts: u32, attempts_max: u32, due: LogTime) -> LogTime {
    if attempts.saturating_add(1) >= attempts_max.min(3) {
        due.saturating_add(10 * 60_000)
    } else {
        0
    }
}
