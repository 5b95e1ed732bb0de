//! Tells [the checker](crate::checkers::full_disks) what a node does while its disk is full.

use std::collections::BTreeSet;

use conclave_core::{
    machine::Machine as _,
    replica::AnswerBody,
    space::{EarlyCompaction, Measurement},
};
use conclave_primitives::{
    Coordinator,
    coordinator::{Command, Rejection},
    queue::{self, Shortage},
};
use conclave_proto::internal::{NewJob, command::Body, queue_command};

use super::{Running, id, requests::Bulk};
use crate::{
    checkers::full_disks::{End, put_without_room},
    sim::{
        context::{Call, CallBody, SimContext},
        tally::Operation,
    },
};

/// A node whose iterations are further apart was paused, or blocked by its disk.
const STALL_US: u64 = 300_000;

#[derive(Debug, Default)]
pub(super) struct Facts {
    /// The node's index, from its first measurement on.
    node: usize,
    /// At the last measurement, what the disk had for live data beyond its reserve.
    capacity_bytes: Option<i64>,
    last_iteration_us: u64,
    /// When the node last stalled, or its window was full of commands that did not commit.
    last_blocked_us: u64,
    /// The clients and IDs of the proposed puts that do not fit.
    without_room: BTreeSet<(usize, u64)>,
    compaction: Option<EarlyCompaction>,
}

impl Running {
    pub(super) fn note_disk(
        &mut self,
        node: usize,
        measured: &Measurement,
        context: &mut SimContext,
    ) {
        self.disk_facts.node = node;
        let disk = measured.volumes.data;
        let own = measured.old_log_bytes + measured.checkpoint_bytes + measured.packed_bytes;
        let reserve = (disk.total_bytes / 4).min(16 * measured.segment_bytes);
        self.disk_facts.capacity_bytes = self
            .disk_counts()
            .then_some((disk.free_bytes + own) as i64 - reserve as i64);
        let spare_bytes = disk.free_bytes.saturating_sub(reserve);
        context
            .checks
            .full_disks
            .measured(node, context.now_us, spare_bytes);
    }

    /// A high estimate: three checkpoints, the bodies, and as much again as the history takes.
    fn needed_bytes(&self) -> u64 {
        let state = self.replica.state();
        let footprint = state.machine().footprint();
        let of_state = state.bytes() + footprint.uncounted_bytes + state.keyspace().history_bytes();
        3 * of_state + footprint.payload_bytes
    }

    /// The disk of a learner, or of a member that is catching up, limits nothing.
    fn disk_counts(&self) -> bool {
        !self.replica.status().is_behind && self.replica.roster().is_voter(id(self.disk_facts.node))
    }

    /// Whether this node's disk is down to its reserve, even by a low estimate of its live data.
    fn is_disk_full(&self) -> bool {
        let state = self.replica.state();
        let footprint = state.machine().footprint();
        let live = footprint.payload_bytes + footprint.uncounted_bytes + state.bytes() / 3;
        self.disk_facts
            .capacity_bytes
            .is_some_and(|it| it < live as i64)
            && self.disk_counts()
    }

    /// Whether this call has new jobs, which this node's own disk has no room for.
    pub(super) fn has_no_room_for(&self, call: &Call) -> bool {
        self.is_disk_full() && jobs_of(call).iter().any(|it| !it.replace)
    }

    pub(super) fn check_iteration(&mut self, context: &mut SimContext) {
        let (facts, now_us) = (&mut self.disk_facts, context.now_us);
        if !self.window.has_room() || now_us > facts.last_iteration_us + STALL_US {
            facts.last_blocked_us = now_us;
        }
        facts.last_iteration_us = now_us;
        if facts.compaction.as_ref() != self.replica.early_compaction() {
            facts.compaction = self.replica.early_compaction().cloned();
            let voters = self.replica.roster().voters().count();
            context.checks.note(context.checks.full_disks.compacts(
                self.needed_bytes(),
                voters,
                now_us,
            ));
        }
    }

    pub(super) fn check_start(&mut self, bulk: &Bulk, context: &mut SimContext) {
        if !bulk.lacks_room {
            return;
        }
        context.did(Operation::PutWithoutRoom);
        self.disk_facts
            .without_room
            .insert((bulk.call.actor, bulk.call.id));
        let is_excused = self.disk_facts.last_blocked_us >= bulk.arrived_us;
        context.checks.note(put_without_room(End::Proposed {
            waited_us: if is_excused {
                0
            } else {
                context.now_us - bulk.arrived_us
            },
            has_bodies: jobs_of(&bulk.call).iter().any(|it| !it.body.is_empty()),
        }));
    }

    /// The window has rejected a call as an overload.
    pub(super) fn check_overload(&self, bulk: &Bulk, context: &mut SimContext) {
        if self.is_disk_full() && !jobs_of(&bulk.call).is_empty() {
            context.checks.note(put_without_room(End::Overloaded));
        }
    }

    /// This node responds to a call.
    pub(super) fn check_cause(
        &mut self,
        call: (usize, u64),
        body: &AnswerBody<Coordinator>,
        context: &mut SimContext,
    ) {
        let has_other_cause = match body {
            AnswerBody::Machine(Err(Rejection::Queue(queue::Rejection::Full(why, _)))) => {
                *why != Shortage::FreeSpace
            }
            AnswerBody::NoSpace => {
                context.did(Operation::NoSpace);
                true
            }
            _ => false,
        };
        if self.disk_facts.without_room.remove(&call) && has_other_cause {
            context.checks.note(put_without_room(End::OtherCause));
        }
    }
}

/// None unless the call is a put.
fn jobs_of(call: &Call) -> Vec<NewJob> {
    if let CallBody::Command(Body::Machine(bytes)) = &call.body
        && let Some(Command::Queue(queue)) = Coordinator::decode(bytes.clone()).map(|it| it.command)
        && let Some(queue_command::Command::Put(put)) = queue.command
    {
        return put.jobs;
    }
    Vec::new()
}
