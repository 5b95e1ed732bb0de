//! Checkpoint writing and log compaction on a simulated node.

use std::mem;

use conclave_core::{
    checkpoint::{self, CheckpointStore as _, Part},
    ids::Index,
};

use super::Node;
use crate::sim::{
    context::{Event, SimContext},
    sickness::Files,
    tally::Operation,
};

/// The most versions and sessions that one event loop iteration copies for a checkpoint. Small, so
/// that reading the frozen view takes many iterations.
const READ_PER_ITERATION_MAX: u64 = 64;

impl Node {
    /// Begins a checkpoint when one is due, and compacts the log.
    pub(super) fn keep_checkpoints(&mut self, context: &mut SimContext) {
        let Some(running) = &self.running else {
            return;
        };
        let written_bytes = running.log.written_bytes();
        let state = running.replica.state();
        let (applied, state_bytes) = (state.applied(), state.bytes());
        let is_due = running.schedule.is_due(applied, written_bytes, state_bytes)
            && self.finite.is_none_or(|it| !it.postpones);
        if is_due {
            // The checkpoint thread works in order, so it renames a fetched checkpoint first.
            self.adopt(context);
        }
        let Some(running) = &mut self.running else {
            return;
        };
        if is_due {
            if let Err(error) =
                checkpoint::keep_two(&mut self.checkpoints, running.schedule.newest())
            {
                return context.checks.node_failed(self.index, &error);
            }
            running.schedule.begin(applied, written_bytes);
            running.replica.freeze();
        }
        let read = 1 + context.rng.below(READ_PER_ITERATION_MAX);
        let read = usize::try_from(read).expect("fits in usize");
        running.parts.extend(running.replica.read_frozen_part(read));
        if let Some(Part::Rest(frozen)) = running.parts.last() {
            let (at, parts) = (frozen.applied(), mem::take(&mut running.parts));
            self.write_checkpoint(at, parts, context);
        }
        self.compact_log(context);
    }

    fn write_checkpoint(&mut self, at: Index, parts: Vec<Part>, context: &mut SimContext) {
        let records = Vec::from_iter(checkpoint::records(parts.into_iter()));
        let fits = records.iter().map(|it| it.len() as u64).sum::<u64>() <= self.share_disk();
        let Some(running) = &mut self.running else {
            return;
        };
        if let Some(disk) = self.finite.as_mut().filter(|_| !fits) {
            context.did(Operation::WritePostponed);
            disk.postpones = true;
            return running.schedule.abandon();
        }
        running.checkpoint = Some(at);
        self.checkpoints.begin(at.into(), records.into_iter());
        self.share_disk();
        let (node, boot) = (self.index, self.boot);
        let delay_us = self.health.delay_us(Files::Checkpoints, context);
        let at_us = context.now_us + context.rng.skewed(200_000) + delay_us;
        context.schedule(at_us, Event::CheckpointWritten { node, boot });
    }

    /// Compacts the log, unless a sync is in progress.
    pub(super) fn compact_log(&mut self, context: &mut SimContext) {
        let Some(running) = self
            .running
            .as_mut()
            .filter(|running| running.sync.is_none())
        else {
            return;
        };
        let held = running.replica.log_retained_after();
        running
            .sent
            .retain(|(.., until_us)| *until_us > context.now_us);
        let receivers = running
            .sent
            .iter()
            .filter_map(|(to, at, _)| running.replica.log_needed_after(*to, *at));
        let (log_bytes, state_bytes) = (running.log.bytes(), running.replica.state().bytes());
        let upto = running
            .schedule
            .compact_log(held, receivers, log_bytes, state_bytes);
        running.replica.compact_log(upto);
        if let Err(error) = running.log.compact(upto.max(running.log.last_included())) {
            self.disk_failed(&error, context);
        }
    }

    /// Completes a checkpoint write.
    pub(crate) fn checkpoint_written(&mut self, boot: u64, context: &mut SimContext) {
        let Some(running) = &mut self.running else {
            return;
        };
        if boot == self.boot
            && let Some(at) = running.checkpoint.take()
        {
            self.checkpoints.sync(at.into());
            if self.health.is_unreadable(Files::Checkpoints) {
                // It cannot be verified.
                running.schedule.abandon();
                return self.checkpoints.remove(at.into()).expect("it is in memory");
            }
            running.schedule.complete(at);
            running.replica.checkpointed(at);
            if let Err(error) = checkpoint::keep_two(&mut self.checkpoints, at) {
                context.checks.node_failed(self.index, &error);
            }
            self.share_disk();
        }
    }
}
