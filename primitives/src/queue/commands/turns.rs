//! Remembers when each group of a fair queue was last served.
//!
//! One customer enqueues a thousand jobs, and then another enqueues one. In FIFO order, the second
//! would wait for all thousand. A fair queue therefore serves its groups round-robin. A group's
//! *turn* is the logical time of its latest claim, and the group's next job ranks as if it had been
//! enqueued no earlier than that. With jobs 1, 2 and 3 in group A, job 4 in B, and one worker,
//! these are the jobs that can be claimed, in their order:
//!
//! ```text
//! event                 A's turn                      claim order
//!                       none                          1, 4
//! job 1 is claimed      after job 4, stored in job 1  4
//! job 1 is completed    after job 4, stored in job 2  4, 2
//! ```
//!
//! A record for each group would need reserved space and cleaning up. So a claim stores the turn in
//! the state of the claimed job, as `group_turn`, and the latest one among a group's jobs counts.
//! When the job that carries it leaves, the same command copies it to another job of the group. The
//! turn disappears with the group's last job.
//!
//! A dead job stays in its group, and can carry the turn. That is because a job may die when its
//! worker's session ends, and [the end of a session](crate::queue) cannot write to another job.
//!
//! See `docs/internals/decisions/ordered-queues.md`.

use std::mem;

use conclave_core::{apply_version::GROUP_TURNS_SINCE, ids::SessionId, planted};
use conclave_proto::internal::JobState;

use super::Commands;
use crate::queue::{
    index::{JobNumber, claim_order::Pick, entry::Entry},
    status::Status,
    stored,
};

impl<'a> Commands<'a, '_> {
    /// Writes the state of a new claim, with its turn.
    pub(in crate::queue) fn write_claim(
        &mut self,
        pick: &Pick,
        state: &mut JobState,
        session: Option<SessionId>,
    ) {
        if !self.has_version(GROUP_TURNS_SINCE) {
            return self.write_claim_v6(pick, state, session);
        }
        state.group_turn = planted!(ForgetTheTurnOfAGroup, None, pick.turn.or(state.group_turn));
        self.write(pick.number, state, session);
    }

    /// Notes that a job is deleted or done. If it carries its group's turn, [`Self::pass_on_turns`]
    /// finds another carrier at the end of the command.
    pub(in crate::queue) fn leave_group(&mut self, entry: &'a Entry) {
        if let Some(turn) = entry.group_turn() {
            let group = self.index.group_of(entry);
            let group = group.filter(|group| group.turn() == Some(turn));
            self.groups_losing_turn.extend(group);
        }
    }

    /// Copies the turn of each group that has lost its carrier to one of the group's remaining
    /// jobs.
    pub(in crate::queue) fn pass_on_turns(&mut self) {
        for group in mem::take(&mut self.groups_losing_turn) {
            let stays = |number: &JobNumber| {
                let job = self.context.records.get(&stored::job_key(*number));
                job.is_some() && !matches!(Status::of(&self.state(*number)), Status::Done(_))
            };
            let Some(carrier) = group.members().find(stays) else {
                continue;
            };
            let state = JobState {
                group_turn: group.turn(),
                ..self.state(carrier)
            };
            if Status::of(&state).is_claimed() {
                self.rewrite_claimed(carrier, &state);
            } else {
                self.rewrite_unclaimed(carrier, state);
            }
        }
    }
}
