//! Stores the turn of each group of a fair queue, which is the moment of its last claim.
//!
//! A claim stamps the turn on its job. When the job with the latest stamp leaves, another job of the
//! group inherits it. A turn thus needs no record or space of its own, and goes with the group's
//! last job. Dead jobs count too, since the end of a session can kill a job but stamp no other.

use std::mem;

use conclave_core::{apply_version::GROUP_TURNS_SINCE, ids::SessionId, planted};
use conclave_proto::internal::{JobState, job_state::Turn};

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

    /// The turn that puts a job behind all current ones, if this apply version moves jobs.
    pub(in crate::queue) fn back_of_queue(&self) -> Option<Turn> {
        self.has_version(GROUP_TURNS_SINCE).then(|| Turn {
            newest: self.newest(),
            token: self.context.records.revision(),
            position: 0,
        })
    }

    /// Notes a job that leaves its group for good.
    pub(in crate::queue) fn leave_group(&mut self, entry: &'a Entry) {
        if let Some(turn) = entry.group_turn() {
            let group = self.index.group_of(entry);
            let group = group.filter(|group| group.turn() == Some(turn));
            self.groups_losing_turn.extend(group);
        }
    }

    /// Stamps the groups that this command has deprived of their turn.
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
            match Status::of(&state).is_claimed() {
                true => self.rewrite_claimed(carrier, &state),
                false => self.rewrite_unclaimed(carrier, state),
            }
        }
    }
}
