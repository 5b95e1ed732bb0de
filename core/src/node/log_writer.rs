//! Hands the log out for one save at a time.

use std::{mem, sync::atomic::Ordering};

use super::{Node, Save, Saved, now, storage};
use crate::{disk::Disk, machine::Machine, replica::Fatal};

/// The idle time after which the log gets a mark; see [`crate::log::Log::mark`]. Until then, corruption of the
/// newest batch looks like a torn write. A shorter time would cost extra syncs between requests.
pub(super) const MARK_AFTER_US: u64 = 50_000;

impl<M: Machine + Send + 'static, D: Disk> Node<M, D> {
    /// The deadline for the next save, unless one is in progress.
    pub(super) fn save_by_us(&self) -> Option<u64> {
        let can_save = self.log.is_some() && !self.unsaved.is_empty();
        can_save.then(|| self.replica.save_by_us()).flatten()
    }

    pub(super) fn start_save(&mut self) -> Option<Save<D>> {
        let mut log = self.log.take()?;
        if self.shared.ends_segment.swap(false, Ordering::Relaxed) {
            log.end_segment();
        }
        let batches = mem::take(&mut self.unsaved);
        self.handed += batches.len() as u64;
        Some(Save { log, batches })
    }

    /// Saves on this thread, unless a save is in progress.
    pub(super) fn save(&mut self) -> Result<(), Fatal> {
        if self.unsaved.is_empty() {
            return Ok(());
        }
        self.start_save()
            .map_or(Ok(()), |save| self.saved(save.run()))
    }

    /// Takes back the log after a save.
    pub fn saved(&mut self, saved: Saved<D>) -> Result<(), Fatal> {
        let Saved {
            log,
            outcome,
            took_us,
        } = saved;
        if outcome.map_err(storage)? {
            self.replica
                .save_took(took_us, log.written_bytes() - self.written_bytes);
            self.last_append_us = now().boot_us;
        }
        self.written_bytes = log.written_bytes();
        self.shared.note_size(&log);
        self.log = Some(log);
        self.replica.saved(self.handed);
        Ok(())
    }
}
