//! Deletes the segments of the log that checkpoints have made unnecessary.
//!
//! A deletion competes with the log's syncs for the disk. For example, a checkpoint frees four
//! segments, and each takes tens of milliseconds to delete. Back to back, they would hold up every
//! write for the sum of those times.
//!
//! **So each deletion is followed by a pause, unless the disk is short of space.** How far the log may
//! be compacted is decided by [`Schedule::compact_log`].

use crate::{
    checkpoint::Schedule,
    disk::Disk,
    ids::Index,
    machine::Machine,
    node::{Shared, boot_us, log_keeper::LogKeeper, storage, unpoisoned},
    replica::{Fatal, Replica},
    space::Tightness,
};

/// Each log line shows its target, and operators may search for it. So it does not follow the file.
const LOG_TARGET: &str = "conclave_core::node::checkpoints";

/// Lets writes pass between the deletions of segments.
#[derive(Debug, Default)]
struct DeletionPause {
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

#[derive(Debug, Default)]
pub(super) struct Compaction {
    pause: DeletionPause,
    /// Whether compacting entries that a member still needs has been logged.
    is_warned: bool,
}

impl Compaction {
    /// Compacts the log, unless a save is in progress. Pauses between segments while the disk has room.
    pub(super) fn run<M: Machine>(
        &mut self,
        schedule: &mut Schedule,
        replica: &mut Replica<M>,
        log_keeper: &mut LogKeeper<impl Disk>,
        shared: &Shared<M>,
        now_us: u64,
    ) -> Result<(), Fatal> {
        let written_bytes = log_keeper.written_bytes();
        let segment_bytes = log_keeper.segment_bytes();
        let is_due = self.pause.is_over(now_us, written_bytes)
            || replica.disk_tightness().data > Tightness::Ample;
        let Some(log) = log_keeper.log_mut().filter(|_| is_due) else {
            return Ok(());
        };
        let sent = unpoisoned(shared.sent.lock());
        let needed = sent
            .iter()
            .filter_map(|(to, at)| replica.log_needed_after(*to, *at));
        let state_bytes = replica.state().bytes();
        let retained = replica.log_retained_after();
        let upto = schedule.compact_log(retained, needed, log.bytes(), state_bytes);
        drop(sent);
        self.warn_if_needed(upto, replica.min_matched());
        // A log restarted after an installed checkpoint needs nothing before it.
        if log
            .compact(upto.max(log.last_included()))
            .map_err(storage)?
        {
            self.pause = DeletionPause::begin(boot_us(), written_bytes, segment_bytes);
            replica.compact_log(upto);
            let bytes = log.bytes();
            tracing::info!(target: LOG_TARGET, upto, bytes, "compacted the log");
            shared.note_size(log);
        }
        Ok(())
    }

    /// Logs once that compacting goes beyond `held`, the last entry that all members have.
    fn warn_if_needed(&mut self, upto: Index, held: Index) {
        if upto > held && !self.is_warned {
            let reason = "the log is too large to retain for a lagging member";
            tracing::info!(target: LOG_TARGET, upto, held, reason, "a member will need a checkpoint");
        }
        self.is_warned = upto > held;
    }
}
