//! One write and sync of the log, which may run on another thread.

use std::time::Duration;

use super::now;
use crate::{
    disk::Disk,
    log::{Batch, Log, LogError},
};

/// Batches to persist, together with the log. The node has no log until this is returned.
#[must_use]
#[derive(Debug)]
pub struct Save<D> {
    pub(super) log: Log<D>,
    pub(super) batches: Vec<Batch>,
}

/// The outcome of a [`Save`].
#[derive(Debug)]
pub struct Saved<D> {
    pub(super) log: Log<D>,
    /// Whether there was a batch.
    pub(super) outcome: Result<bool, LogError>,
    pub(super) took_us: u64,
}

impl<D> Saved<D> {
    /// Does not blame the disk for time in which the process did not run.
    #[must_use]
    pub fn without(mut self, paused: Duration) -> Self {
        let paused_us = u64::try_from(paused.as_micros()).unwrap_or(u64::MAX);
        self.took_us = self.took_us.saturating_sub(paused_us);
        self
    }
}

impl<D: Disk> Save<D> {
    /// Whether there are no batches, so that the log only gets a mark.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The size of the entries' data.
    pub fn bytes(&self) -> usize {
        let entries = self.batches.iter().flat_map(|batch| &batch.entries);
        entries.map(|entry| entry.data.len()).sum()
    }

    /// Persists all batches with one sync. Blocks.
    pub fn run(mut self) -> Saved<D> {
        let began_us = now().boot_us;
        let outcome = self.write();
        Saved {
            log: self.log,
            outcome,
            took_us: now().boot_us.saturating_sub(began_us),
        }
    }

    fn write(&mut self) -> Result<bool, LogError> {
        for batch in &self.batches {
            self.log.append(batch)?;
        }
        if self.batches.is_empty() {
            self.log.mark()?;
            return Ok(false);
        }
        self.log.sync()?;
        Ok(true)
    }
}
