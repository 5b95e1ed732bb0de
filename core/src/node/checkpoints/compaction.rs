//! Deletes the segments of the log that checkpoints have made unnecessary.

use crate::{
    disk::Disk,
    machine::Machine,
    node::{Node, boot_us, storage, unpoisoned},
    replica::Fatal,
    space::Tightness,
};

/// Lets writes pass between the deletions of segments. Each can occupy the disk for tens of
/// milliseconds, and a checkpoint frees several.
#[derive(Debug, Default)]
pub(in crate::node) struct DeletionPause {
    until_us: u64,
    /// It also ends once the log has written this much, so that deletions keep up with a fast log.
    until_bytes: u64,
}

impl DeletionPause {
    /// The longest pause: a few times as long as a deletion can occupy the disk, so that writes get
    /// most of its time.
    const LENGTH_US: u64 = 150_000;

    fn begin(now_us: u64, written_bytes: u64, segment_bytes: u64) -> Self {
        Self {
            until_us: now_us + Self::LENGTH_US,
            until_bytes: written_bytes + segment_bytes / 2,
        }
    }

    fn is_over(&self, now_us: u64, written_bytes: u64) -> bool {
        now_us >= self.until_us || written_bytes >= self.until_bytes
    }
}

impl<M: Machine + Send + 'static, D: Disk> Node<M, D> {
    /// Compacts the log, unless a save is in progress. Pauses between segments while the disk has room.
    pub(in crate::node) fn compact_log(&mut self) -> Result<(), Fatal> {
        let written_bytes = self.log_writer.written_bytes();
        let segment_bytes = self.log_writer.segment_bytes();
        let is_due = self
            .deletion_pause
            .is_over(self.iteration_us, written_bytes)
            || self.replica.disk_tightness().data > Tightness::Ample;
        let Some(log) = self.log_writer.log_mut().filter(|_| is_due) else {
            return Ok(());
        };
        let held = self.replica.min_matched();
        let sent = unpoisoned(self.shared.sent.lock());
        let needed = sent
            .iter()
            .filter_map(|(to, at)| self.replica.log_needed_after(*to, *at));
        let state_bytes = self.replica.state().bytes();
        let retained = self.replica.log_retained_after();
        let upto = self
            .schedule
            .compact_log(retained, needed, log.bytes(), state_bytes);
        drop(sent);
        if upto > held && !self.is_warned {
            let reason = "the log is too large to retain for a lagging member";
            tracing::info!(upto, held, reason, "a member will need a checkpoint");
        }
        self.is_warned = upto > held;
        // A log restarted after an installed checkpoint needs nothing before it.
        if log
            .compact(upto.max(log.last_included()))
            .map_err(storage)?
        {
            self.deletion_pause = DeletionPause::begin(boot_us(), written_bytes, segment_bytes);
            self.replica.compact_log(upto);
            let bytes = log.bytes();
            tracing::info!(upto, bytes, "compacted the log");
            self.shared.note_size(log);
        }
        Ok(())
    }
}
