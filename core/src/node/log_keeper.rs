//! Lends the log to one [`Save`] at a time, and collects the batches for the next one.
//!
//! A sync can take many iterations of the event loop, which must not wait for it. For example, the
//! replica issues batches 2 and 3 while batch 1 is being synced. They wait here, and once the log is
//! back, one save writes both with a single sync.
//!
//! **The log is either here or in a save, never in both.** So batches become durable in their order,
//! and whatever else needs the log, such as compacting it or locating entries, waits for its return.

use std::{mem, sync::atomic::Ordering};

use super::{Save, Saved, Shared, now, storage};
use crate::{
    disk::Disk,
    log::{Batch, Log},
    machine::Machine,
    replica::{Fatal, Replica},
};

/// The idle time after which the log gets a mark; see [`Log::mark`]. Until then, corruption of the
/// newest batch looks like a torn write. A shorter time would cost extra syncs between requests.
const MARK_AFTER_US: u64 = 50_000;

/// The log, and the batches that wait for it.
pub(super) struct LogKeeper<D> {
    /// `None` while a [`Save`] has it.
    log: Option<Log<D>>,
    /// Batches for the next [`Save`].
    unsaved: Vec<Batch>,
    /// The total number of batches handed out.
    handed: u64,
    written_bytes: u64,
    segment_bytes: u64,
    last_append_us: u64,
}

impl<D: Disk> LogKeeper<D> {
    pub(super) fn new(log: Log<D>, now_us: u64) -> Self {
        Self {
            written_bytes: log.written_bytes(),
            segment_bytes: log.segment_bytes(),
            log: Some(log),
            unsaved: Vec::new(),
            handed: 0,
            last_append_us: now_us,
        }
    }

    /// The log, unless a save is in progress.
    pub(super) fn log(&self) -> Option<&Log<D>> {
        self.log.as_ref()
    }

    pub(super) fn log_mut(&mut self) -> Option<&mut Log<D>> {
        self.log.as_mut()
    }

    pub(super) fn is_saving(&self) -> bool {
        self.log.is_none()
    }

    /// [`Log::written_bytes`] after the last save.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The size of the log's new segments.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Adds a batch to the next save.
    pub(super) fn push(&mut self, batch: Batch) {
        self.unsaved.push(batch);
    }

    /// The deadline for the next save, unless one is in progress.
    pub(super) fn save_by_us<M: Machine>(&self, replica: &Replica<M>) -> Option<u64> {
        let can_save = self.log.is_some() && !self.unsaved.is_empty();
        can_save.then(|| replica.save_by_us()).flatten()
    }

    /// Starts a save if batches are due, or if the log is idle and needs a mark.
    pub(super) fn start_save_if_due<M: Machine>(
        &mut self,
        replica: &Replica<M>,
        shared: &Shared<M>,
        now_us: u64,
    ) -> Option<Save<D>> {
        let idle_us = now_us.saturating_sub(self.last_append_us);
        // Saving the commit index will mark the log too.
        let wants_mark = idle_us >= MARK_AFTER_US
            && !replica.has_unsaved_commit()
            && self.log.as_ref().is_some_and(Log::wants_mark);
        let is_due = self.save_by_us(replica).is_some_and(|due| due <= now_us);
        (is_due || wants_mark)
            .then(|| self.start_save(shared))
            .flatten()
    }

    fn start_save<M: Machine>(&mut self, shared: &Shared<M>) -> Option<Save<D>> {
        let mut log = self.log.take()?;
        if shared.ends_segment.swap(false, Ordering::Relaxed) {
            log.end_segment();
        }
        let batches = mem::take(&mut self.unsaved);
        self.handed += batches.len() as u64;
        Some(Save { log, batches })
    }

    /// Saves on this thread, unless a save is in progress.
    pub(super) fn save<M: Machine>(
        &mut self,
        replica: &mut Replica<M>,
        shared: &Shared<M>,
    ) -> Result<(), Fatal> {
        if self.unsaved.is_empty() {
            return Ok(());
        }
        self.start_save(shared)
            .map_or(Ok(()), |save| self.saved(save.run(), replica, shared))
    }

    /// Takes back the log, and tells the replica which batches are durable.
    pub(super) fn saved<M: Machine>(
        &mut self,
        saved: Saved<D>,
        replica: &mut Replica<M>,
        shared: &Shared<M>,
    ) -> Result<(), Fatal> {
        let Saved {
            log,
            outcome,
            took_us,
        } = saved;
        if outcome.map_err(storage)? {
            replica.save_took(took_us, log.written_bytes() - self.written_bytes);
            self.last_append_us = now().boot_us;
        }
        self.written_bytes = log.written_bytes();
        shared.note_size(&log);
        self.log = Some(log);
        replica.saved(self.handed);
        Ok(())
    }
}
