//! The node's checkpoint handling: starts checkpoints, collects their results and compacts the log.

mod compaction;
mod copies;

use std::{mem, sync::atomic::Ordering};

use conclave_proto::internal::CheckpointManifest;

pub(super) use self::{compaction::DeletionPause, copies::StateCopy};
use super::{Node, unpoisoned};
use crate::{
    checkpoint::{Done, WriteError},
    disk::Disk,
    ids::Index,
    limits,
    machine::Machine,
    replica::{Fatal, Input},
    space::{Relief, Tightness},
};

/// The pause after a checkpoint has failed, since each attempt may fill the disk for a moment.
const RETRY_AFTER_US: u64 = 10_000_000;
/// The minimum interval between warnings of failed checkpoints, so that not every retry is logged.
const WARN_EVERY_US: u64 = 60_000_000;

/// The node's attempts to write a checkpoint or receive one.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The entry of the node's own checkpoint, while that is being written.
    writing: Option<Index>,
    /// When the next one may begin, if the last one has failed.
    retry_us: Option<u64>,
    /// The last one has failed for lack of space, and no measurement has explained that.
    pub(super) was_refused: bool,
    next_warning_us: u64,
}

impl Attempts {
    pub(super) fn has_failed(&self) -> bool {
        self.retry_us.is_some()
    }

    pub(super) fn may_begin(&self, now_us: u64) -> bool {
        self.retry_us.is_none_or(|it| now_us >= it)
    }
}

impl<M: Machine + Send + 'static, D: Disk> Node<M, D> {
    pub(super) fn checkpoints_done(&mut self) -> Result<Vec<Input<M>>, Fatal> {
        let mut inputs = Vec::new();
        if mem::take(&mut self.is_fetch_rejected) {
            inputs.push(Input::Fetched(None));
        }
        while let Some(done) = self.checkpoints.poll() {
            match done {
                Err(error) if error.may_pass() => self.postpone_checkpoint(&error),
                Err(error) => return Err(Fatal::Storage(error.to_string())),
                Ok(Done::Written(at)) => {
                    self.attempts.writing = None;
                    self.schedule.complete(at);
                    self.checkpointed(at);
                }
                Ok(Done::Received(received)) => {
                    if let Err(reason) = &received {
                        tracing::warn!(%reason, "cannot receive a checkpoint from another member");
                    }
                    self.received = Some(received.ok());
                }
                Ok(Done::Adopted(at)) => self.checkpointed(at),
            }
        }
        if !self.log_writer.is_saving()
            && let Some(manifest) = self.checkpoints.poll_stored()
        {
            self.log_writer.save(&mut self.replica, &self.shared)?;
            self.load_if_needed(&manifest);
        }
        // Installing may restart the log, so no earlier batch may still be in flight.
        if !self.log_writer.is_saving()
            && let Some(received) = self.received.take()
        {
            self.log_writer.save(&mut self.replica, &self.shared)?;
            // The schedule learns of the received checkpoint only now, or the node could checkpoint the
            // state that is about to be replaced.
            self.schedule.received();
            inputs.push(Input::Fetched(received));
        }
        Ok(inputs)
    }

    /// The earlier checkpoints and the log still have everything, so the member goes on.
    fn postpone_checkpoint(&mut self, error: &WriteError) {
        let attempts = &mut self.attempts;
        let now_us = self.iteration_us;
        attempts.retry_us = Some(now_us + RETRY_AFTER_US);
        attempts.was_refused = matches!(error, WriteError::Full(_));
        if now_us >= attempts.next_warning_us {
            attempts.next_warning_us = now_us + WARN_EVERY_US;
            tracing::warn!("{error}; retrying every ten seconds");
        }
        let Some(at) = attempts.writing.take() else {
            self.received = Some(None);
            // The failed checkpoint was a fetched one, so ask for one of this member's own state too.
            // If the member catches up from the log after all, it fetches no other, and only writing
            // its own ends the failure.
            self.shared
                .wanted
                .fetch_max(self.replica.state().applied() + 1, Ordering::Relaxed);
            return;
        };
        self.schedule.abandon();
        self.shared.wanted.fetch_max(at, Ordering::Relaxed);
        // Release the frozen view of the failed checkpoint, unless it already belongs to a copy.
        if self.copy.is_none() {
            self.replica.thaw();
        }
    }

    fn load_if_needed(&mut self, manifest: &CheckpointManifest) {
        match self.replica.discard_state(manifest) {
            Some(old) => {
                self.checkpoints.load(old);
                // Abandon a copy in progress, since the rest of the state that it was reading is gone.
                self.copy = None;
            }
            None => self.received = Some(None),
        }
    }

    fn checkpointed(&mut self, at: Index) {
        (self.attempts.retry_us, self.attempts.was_refused) = (None, false);
        self.replica.checkpointed(at);
        self.shared.checkpoint.store(at, Ordering::Relaxed);
    }

    /// Adopts a received checkpoint after the replica has installed it.
    pub(super) fn installed(&mut self, at: Index) {
        self.shared.installs.fetch_add(1, Ordering::Relaxed);
        self.schedule.install(at);
        self.checkpoints.adopt(at);
    }

    /// Starts a copy or a checkpoint if one is due, and passes on the next part of the state.
    pub(super) fn drive_checkpoints(&mut self) {
        // The state has one frozen view at a time.
        let is_free = self.replica.state().frozen_at().is_none() && self.copy.is_none();
        if self.replica.has_state() && is_free {
            self.freeze_if_due();
        }
        self.warn_if_overdue();
        if self.copy.is_some() {
            self.continue_copy();
        } else if self.checkpoints.has_room()
            && let Some(part) = self.replica.read_frozen_part(limits::DRAWN_PER_TURN_MAX)
        {
            self.checkpoints.take(part);
        }
    }

    fn warn_if_overdue(&self) {
        let state_bytes = self.replica.state().bytes();
        // A member that is behind gets no warning: receiving a checkpoint keeps it busy too, but not
        // because its disk is slow.
        let is_overdue = !self.replica.status().is_behind
            && self
                .schedule
                .is_overdue(self.log_writer.written_bytes(), state_bytes);
        let shared = &self.shared;
        let was_overdue = shared.health.load().is_checkpoint_overdue;
        shared
            .health
            .update(|health| health.is_checkpoint_overdue = is_overdue);
        if is_overdue && !was_overdue {
            tracing::warn!(
                log_bytes = shared.log_bytes.load(Ordering::Relaxed),
                "checkpoints are slower than the log; it grows on disk until one completes"
            );
        }
    }

    pub(super) fn has_room_for_part(&self) -> bool {
        match &self.copy {
            Some(copy) => copy.has_room(),
            None => self.checkpoints.has_room(),
        }
    }

    pub(super) fn free_space(&mut self, relief: Relief) {
        let keeps_log_anyway = self.replica.disk_tightness().data < Tightness::Full
            && !unpoisoned(self.shared.sent.lock()).is_empty();
        match relief {
            _ if keeps_log_anyway => {}
            Relief::Checkpoint => {
                self.shared
                    .wanted
                    .fetch_max(self.replica.state().applied(), Ordering::Relaxed);
            }
            Relief::DropFallback => {
                if let Some(kept) = self.schedule.drop_fallback() {
                    tracing::warn!(kept, "the disk is too full to keep an older checkpoint");
                    self.checkpoints.keep_only(kept);
                    self.attempts.retry_us = self.attempts.retry_us.and(Some(0));
                }
            }
        }
    }

    fn freeze_if_due(&mut self) {
        self.schedule
            .want(self.shared.wanted.load(Ordering::Relaxed));
        let written_bytes = self.log_writer.written_bytes();
        let state = self.replica.state();
        let applied = state.applied();
        let state_bytes = state.bytes();
        // After a failed attempt, a member that is behind starts no checkpoint of its own, since it may
        // need the next attempt for a fetch.
        let yields = self.attempts.has_failed() && self.replica.status().is_behind;
        let may_begin = self.attempts.may_begin(self.iteration_us) && !yields;
        // A due checkpoint goes before a copy. Writing it takes longer than reading the state for it,
        // which leaves copies a turn.
        if may_begin && self.schedule.is_due(applied, written_bytes, state_bytes) {
            self.attempts.writing = Some(applied);
            self.schedule.begin(applied, written_bytes);
            self.replica.freeze();
            self.checkpoints.begin(applied, self.schedule.newest());
        } else if let Some(copy) = self.wanted_copies.pop_front() {
            self.replica.freeze();
            self.copy = Some(copy.into());
        }
    }
}
