//! A finite disk, which a node's log, packs and checkpoints share with another program.
//!
//! A log write that does not fit is a violation. The other program's lasting files count for that.
//! Its temporary ones only keep packs and checkpoints out, since no member survives them for long.

use conclave_core::{
    checkpoint,
    disk::Volume,
    space::{Measurement, Relief, Volumes},
};

use super::Node;
use crate::sim::{
    context::{Event, SimContext},
    tally::Fault,
};

const MEASURE_EVERY_US: u64 = 1_000_000;
/// The probability that the other program fills the disk, and that it cleans up, per million seconds.
const FILLS: u64 = 60_000;
const CLEANS_UP: u64 = 300_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct FiniteDisk {
    total_bytes: u64,
    segment_bytes: u64,
    lasting_bytes: u64,
    temporary_bytes: u64,
    /// A checkpoint has not fitted since the last measurement.
    pub(super) postpones: bool,
}

impl FiniteDisk {
    /// The disk of a node, if this seed has finite ones.
    pub(super) fn new(node: usize, context: &mut SimContext) -> Option<Self> {
        let space = context.settings.space?;
        let at_us = context.now_us + context.rng.below(MEASURE_EVERY_US);
        context.schedule(at_us, Event::Measure { node });
        Some(Self {
            total_bytes: space.disk_bytes + node as u64 * space.step_bytes,
            segment_bytes: context.settings.layout().segment_bytes,
            lasting_bytes: space.foreign_bytes,
            temporary_bytes: 0,
            postpones: false,
        })
    }
}

impl Node {
    /// Lets the other program act, and measures the disk.
    pub(crate) fn measure_again(&mut self, context: &mut SimContext) {
        let at_us = context.now_us + MEASURE_EVERY_US;
        context.schedule(at_us, Event::Measure { node: self.index });
        let free_bytes = self.share_disk();
        let is_busy = context.faults_active() && context.settings.is_crowded();
        if let Some(disk) = &mut self.finite {
            disk.postpones = false;
            if !is_busy || context.rng.chance(CLEANS_UP) {
                disk.temporary_bytes = 0;
            } else if context.rng.chance(FILLS) {
                context.tally.fault(Fault::DiskFilled);
                let left = context.rng.below(disk.total_bytes / 4);
                disk.temporary_bytes += free_bytes.saturating_sub(left);
            }
        }
        self.measure(context);
    }

    pub(super) fn measure(&mut self, context: &mut SimContext) {
        let free_bytes = self.share_disk();
        let packed_bytes = self.packs().map_or(0, |it| it.store.usage().intact_bytes);
        let (Some(disk), Some(running), false) = (self.finite, &mut self.running, self.paused)
        else {
            return;
        };
        let data = Volume {
            free_bytes,
            total_bytes: disk.total_bytes,
        };
        let measurement = Measurement {
            volumes: Volumes { data, packs: None },
            segment_bytes: disk.segment_bytes,
            old_log_bytes: running.log.old_bytes(),
            checkpoint_bytes: self.checkpoints.used_bytes(),
            pack_bytes: self.pack_disk.used_bytes(),
            packed_bytes,
        };
        context.trace(format_args!("node {}: {measurement:?}", self.index));
        running.note_disk(self.index, &measurement, context);
        match running.replica.disk_measured(measurement) {
            Some(Relief::Checkpoint) => running.schedule.want(running.replica.state().applied()),
            Some(Relief::DropFallback) if running.adopts.is_none() => {
                if let Some(kept) = running.schedule.drop_fallback() {
                    checkpoint::keep_only(&mut self.checkpoints, kept).expect("they are in memory");
                }
            }
            _ => {}
        }
    }

    /// Limits the log and the packs to what the other files leave. Returns the free space, without
    /// the two segments that a server's log allocates in advance.
    pub(super) fn share_disk(&mut self) -> u64 {
        let (Some(disk), Some(running)) = (self.finite, &self.running) else {
            return self.finite.map_or(u64::MAX, |_| 0);
        };
        let packs = self.pack_disk.used_bytes();
        let others = disk.lasting_bytes + self.checkpoints.used_bytes() + packs;
        let for_log = disk.total_bytes.saturating_sub(others);
        let allocated = (running.log.old_bytes() + 2 * disk.segment_bytes).max(running.log.bytes());
        let free = for_log.saturating_sub(allocated + disk.temporary_bytes);
        self.disk.limit(Some(for_log));
        self.pack_disk.limit(Some(packs + free));
        free
    }
}
