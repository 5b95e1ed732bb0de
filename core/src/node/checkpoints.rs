//! Decides what the checkpoint writer does next, and acts on its results.
//!
//! A checkpoint takes many iterations of the event loop, and the state changes meanwhile. So it is
//! written from a frozen view, which shows the state as of one entry. There is one such view and one
//! writer thread, and three tasks need them. Writing the member's own checkpoint needs both.
//! Fetching another member's needs the thread, and ends by replacing the state. A [copy](copies),
//! such as for a snapshot, needs the view.
//!
//! For example, a follower is writing its checkpoint at entry 1,000 when it learns that it must fetch
//! the leader's, at 9,000. If that replaced the state now, the first checkpoint could never be
//! completed. So the fetch is rejected, and the replica asks again. Once 1,000 is durable:
//!
//! ```text
//! begin_fetch  the writer stores and verifies the leader's records
//! poll         the replica gives up its old state; the writer frees it and loads the new one
//! poll         the new state goes to the replica, which installs it and restarts the log
//! installed    the writer renames the checkpoint to 9,000, and removes all others
//! ```
//!
//! **Rules.**
//! - One checkpoint is written or fetched at a time. The [`Schedule`] says when one is due.
//! - A due checkpoint gets the frozen view before a waiting copy does.
//! - The state is given up or replaced only when all earlier batches of the log are durable.
//! - A full disk or a failed read during a write or a fetch postpones the next one by ten seconds.
//! - An invalid fetched checkpoint is discarded, and the replica asks again.
//! - Any other error that the writer reports stops the member.
//!
//! [`compaction`] then deletes the part of the log that the checkpoints have made unnecessary.

mod compaction;
mod copies;

use std::{
    mem,
    sync::{Arc, atomic::Ordering, mpsc::SyncSender},
};

use conclave_proto::internal::CheckpointManifest;

use self::{compaction::Compaction, copies::Copies};
use super::{Shared, log_keeper::LogKeeper, unpoisoned};
use crate::{
    checkpoint::{Done, Part, Schedule, Sink, WriteError, Writer},
    disk::Disk,
    ids::Index,
    limits,
    machine::Machine,
    replica::{Fatal, Input, Replica},
    space::{Relief, Tightness},
    state::State,
};

/// The pause after a checkpoint has failed, since each attempt may fill the disk for a moment.
const RETRY_AFTER_US: u64 = 10_000_000;
/// The minimum interval between warnings of failed checkpoints, so that not every retry is logged.
const WARN_EVERY_US: u64 = 60_000_000;

/// The node's attempts to write a checkpoint or receive one.
#[derive(Debug, Default)]
struct Attempts {
    /// The entry of the node's own checkpoint, while that is being written.
    writing: Option<Index>,
    /// When the next one may begin, if the last one has failed.
    retry_us: Option<u64>,
    /// The last one has failed for lack of space, and no measurement has explained that.
    was_refused: bool,
    next_warning_us: u64,
}

impl Attempts {
    fn has_failed(&self) -> bool {
        self.retry_us.is_some()
    }

    fn may_begin(&self, now_us: u64) -> bool {
        self.retry_us.is_none_or(|it| now_us >= it)
    }

    fn failed(&mut self, error: &WriteError, now_us: u64) {
        self.retry_us = Some(now_us + RETRY_AFTER_US);
        self.was_refused = matches!(error, WriteError::Full(_));
        if now_us >= self.next_warning_us {
            self.next_warning_us = now_us + WARN_EVERY_US;
            tracing::warn!("{error}; retrying every ten seconds");
        }
    }

    fn succeeded(&mut self) {
        self.retry_us = None;
        self.was_refused = false;
    }

    /// Ends the pause after a failure, but not the failure itself.
    fn retry_at_once(&mut self) {
        self.retry_us = self.retry_us.and(Some(0));
    }
}

/// The member's checkpoints, and the other uses of the state's frozen view.
pub(super) struct Checkpoints<M: Machine> {
    /// The outcome of a fetch, not yet passed to the replica.
    received: Option<Option<Box<State<M>>>>,
    /// A fetch was rejected because a checkpoint is being written or has just failed. The replica
    /// must retry.
    is_fetch_rejected: bool,
    writer: Writer<M>,
    schedule: Schedule,
    attempts: Attempts,
    copies: Copies,
    compaction: Compaction,
    shared: Arc<Shared<M>>,
}

/// What the other parts ask and report.
impl<M: Machine + Send + 'static> Checkpoints<M> {
    pub(super) fn new(writer: Writer<M>, schedule: Schedule, shared: Arc<Shared<M>>) -> Self {
        Self {
            received: None,
            is_fetch_rejected: false,
            writer,
            schedule,
            attempts: Attempts::default(),
            copies: Copies::default(),
            compaction: Compaction::default(),
            shared,
        }
    }

    /// See [`Node::scale_checkpoint_interval`](super::Node::scale_checkpoint_interval).
    pub(super) fn scale_interval(&mut self, segment_bytes: u64) {
        self.schedule.follow_state();
        self.schedule.follow_segments(segment_bytes);
    }

    /// Whether the last attempt to write or fetch a checkpoint has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.attempts.has_failed()
    }

    /// Whether it has failed for lack of space, and no measurement has explained that.
    pub(super) fn was_refused(&self) -> bool {
        self.attempts.was_refused
    }

    pub(super) fn forget_refusal(&mut self) {
        self.attempts.was_refused = false;
    }

    /// Whether the reader of the frozen view can take another part.
    pub(super) fn has_room_for_part(&self) -> bool {
        if self.copies.is_in_progress() {
            !self.copies.has_unsent_part()
        } else {
            self.writer.has_room()
        }
    }

    /// See [`Handle::copy_state`](super::Handle::copy_state).
    pub(super) fn want_copies(&mut self, receivers: Vec<SyncSender<Part>>) {
        self.copies.want(receivers);
    }

    /// Asks for a checkpoint that is newer than the newest one.
    pub(super) fn want_newer(&self) {
        self.want(self.schedule.newest() + 1);
    }

    fn want(&self, at_least: Index) {
        self.shared.wanted.fetch_max(at_least, Ordering::Relaxed);
    }

    /// Lets more of the log be deleted, unless a transfer to another member retains it anyway.
    pub(super) fn free_space(&mut self, relief: Relief, replica: &Replica<M>) {
        let keeps_log_anyway = replica.disk_tightness().data < Tightness::Full
            && !unpoisoned(self.shared.sent.lock()).is_empty();
        match relief {
            _ if keeps_log_anyway => {}
            Relief::Checkpoint => self.want(replica.state().applied()),
            Relief::DropFallback => {
                if let Some(kept) = self.schedule.drop_fallback() {
                    tracing::warn!(kept, "the disk is too full to keep an older checkpoint");
                    self.writer.keep_only(kept);
                    self.attempts.retry_at_once();
                }
            }
        }
    }
}

/// The first half of an iteration: the writer's results.
impl<M: Machine + Send + 'static> Checkpoints<M> {
    /// Acts on what the writer has done. Returns the outcomes of fetches, for the replica.
    pub(super) fn poll(
        &mut self,
        replica: &mut Replica<M>,
        log_keeper: &mut LogKeeper<impl Disk>,
        now_us: u64,
    ) -> Result<Vec<Input<M>>, Fatal> {
        let mut inputs = Vec::new();
        if mem::take(&mut self.is_fetch_rejected) {
            inputs.push(Input::Fetched(None));
        }
        while let Some(result) = self.writer.poll() {
            match result {
                Ok(done) => self.complete(done, replica),
                Err(error) if error.may_pass() => self.postpone(&error, replica, now_us),
                Err(error) => return Err(Fatal::Storage(error.to_string())),
            }
        }
        if !log_keeper.is_saving()
            && let Some(manifest) = self.writer.poll_stored()
        {
            log_keeper.save(replica, &self.shared)?;
            self.load_if_needed(&manifest, replica);
        }
        // Installing may restart the log, so no earlier batch may still be in flight.
        if !log_keeper.is_saving()
            && let Some(received) = self.received.take()
        {
            log_keeper.save(replica, &self.shared)?;
            // The schedule learns of the received checkpoint only now, or the node could checkpoint the
            // state that is about to be replaced.
            self.schedule.received();
            inputs.push(Input::Fetched(received));
        }
        Ok(inputs)
    }

    fn complete(&mut self, done: Done<M>, replica: &mut Replica<M>) {
        match done {
            Done::Written(at) => {
                self.attempts.writing = None;
                self.schedule.complete(at);
                self.checkpointed(at, replica);
            }
            Done::Received(received) => {
                if let Err(reason) = &received {
                    tracing::warn!(%reason, "cannot receive a checkpoint from another member");
                }
                self.received = Some(received.ok());
            }
            Done::Adopted(at) => self.checkpointed(at, replica),
        }
    }

    /// The earlier checkpoints and the log still have everything, so the member goes on.
    fn postpone(&mut self, error: &WriteError, replica: &mut Replica<M>, now_us: u64) {
        self.attempts.failed(error, now_us);
        let Some(at) = self.attempts.writing.take() else {
            self.received = Some(None);
            // The failed checkpoint was a fetched one, so ask for one of this member's own state too.
            // If the member catches up from the log after all, it fetches no other, and only writing
            // its own ends the failure.
            self.want(replica.state().applied() + 1);
            return;
        };
        self.schedule.abandon();
        self.want(at);
        // Release the frozen view of the failed checkpoint, unless it already belongs to a copy.
        if !self.copies.is_in_progress() {
            replica.thaw();
        }
    }

    fn load_if_needed(&mut self, manifest: &CheckpointManifest, replica: &mut Replica<M>) {
        match replica.discard_state(manifest) {
            Some(old) => {
                self.writer.load(old);
                // Abandon a copy in progress, since the rest of the state that it was reading is gone.
                self.copies.abandon();
            }
            None => self.received = Some(None),
        }
    }

    fn checkpointed(&mut self, at: Index, replica: &mut Replica<M>) {
        self.attempts.succeeded();
        replica.checkpointed(at);
        self.shared.checkpoint.store(at, Ordering::Relaxed);
    }

    /// See [`Compaction::run`].
    pub(super) fn compact_log(
        &mut self,
        replica: &mut Replica<M>,
        log_keeper: &mut LogKeeper<impl Disk>,
        now_us: u64,
    ) -> Result<(), Fatal> {
        self.compaction.run(
            &mut self.schedule,
            replica,
            log_keeper,
            &self.shared,
            now_us,
        )
    }
}

/// The second half of an iteration: new work for the writer.
impl<M: Machine + Send + 'static> Checkpoints<M> {
    /// Adopts a received checkpoint after the replica has installed it.
    pub(super) fn installed(&mut self, at: Index) {
        self.shared.installs.fetch_add(1, Ordering::Relaxed);
        self.schedule.install(at);
        self.writer.adopt(at);
    }

    /// Returns the sink for another member's checkpoint. `None` rejects the fetch, which the next
    /// [`Self::poll`] reports to the replica.
    pub(super) fn begin_fetch(&mut self, now_us: u64) -> Option<Sink> {
        if self.schedule.is_busy() || !self.attempts.may_begin(now_us) {
            self.is_fetch_rejected = true;
            return None;
        }
        self.schedule.receive();
        Some(self.writer.receive_unloaded(self.schedule.newest()))
    }

    /// Starts a copy or a checkpoint if one is due, and passes on the next part of the state.
    /// `written_bytes` is the total that the log has written.
    pub(super) fn drive(&mut self, replica: &mut Replica<M>, written_bytes: u64, now_us: u64) {
        // The state has one frozen view at a time.
        let is_free = replica.state().frozen_at().is_none() && !self.copies.is_in_progress();
        if replica.has_state() && is_free {
            self.freeze_if_due(replica, written_bytes, now_us);
        }
        self.warn_if_overdue(replica, written_bytes);
        if self.copies.is_in_progress() {
            self.copies.send_part(replica);
        } else if self.writer.has_room()
            && let Some(part) = replica.read_frozen_part(limits::DRAWN_PER_TURN_MAX)
        {
            self.writer.take(part);
        }
    }

    fn freeze_if_due(&mut self, replica: &mut Replica<M>, written_bytes: u64, now_us: u64) {
        self.schedule
            .want(self.shared.wanted.load(Ordering::Relaxed));
        let state = replica.state();
        let applied = state.applied();
        let state_bytes = state.bytes();
        // After a failed attempt, a member that is behind starts no checkpoint of its own, since it may
        // need the next attempt for a fetch.
        let yields = self.attempts.has_failed() && replica.status().is_behind;
        let may_begin = self.attempts.may_begin(now_us) && !yields;
        // A due checkpoint goes before a copy. Writing it takes longer than reading the state for it,
        // which leaves copies a turn.
        if may_begin && self.schedule.is_due(applied, written_bytes, state_bytes) {
            self.attempts.writing = Some(applied);
            self.schedule.begin(applied, written_bytes);
            replica.freeze();
            self.writer.begin(applied, self.schedule.newest());
        } else {
            self.copies.start_next(replica);
        }
    }

    fn warn_if_overdue(&self, replica: &Replica<M>, written_bytes: u64) {
        let state_bytes = replica.state().bytes();
        // A member that is behind gets no warning: receiving a checkpoint keeps it busy too, but not
        // because its disk is slow.
        let is_overdue =
            !replica.status().is_behind && self.schedule.is_overdue(written_bytes, state_bytes);
        let shared = &self.shared;
        let before = shared
            .health
            .update(|health| health.is_checkpoint_overdue = is_overdue);
        if is_overdue && !before.is_checkpoint_overdue {
            tracing::warn!(
                log_bytes = shared.log_bytes.load(Ordering::Relaxed),
                "checkpoints are slower than the log; it grows on disk until one completes"
            );
        }
    }
}
