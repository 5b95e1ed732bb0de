//! Reads of evicted log entries. They take time, during which the log is written and compacted.

use conclave_core::{log::Location, replica::LogRead};

use super::{Node, id};
use crate::sim::{
    context::{Event, SimContext},
    tally::{Fault, Operation},
};

/// The probability that a read fails for a passing reason, per million.
const FAILS: u64 = 5_000;
/// The most bytes that a read asks for. Small, so that catching up takes many reads.
const READ_BYTES_MAX: u64 = 24 << 10;

/// A read in progress.
#[derive(Debug)]
pub(crate) struct Reading {
    boot: u64,
    read: LogRead,
    location: Location,
}

impl Node {
    /// Starts the reads that the replica needs, unless a sync is in progress.
    pub(super) fn start_log_reads(&mut self, context: &mut SimContext) {
        let Some(running) = self.running.as_mut().filter(|it| it.sync.is_none()) else {
            return;
        };
        for read in running.replica.take_log_reads() {
            let is_replay = read.member == id(self.index) && running.applied < running.saved_commit;
            let delay_us =
                running.replay_delay_us * u64::from(is_replay && context.faults_active());
            if delay_us > 0 {
                context.tally.fault(Fault::SlowReplay);
            }
            let bytes_max = 1 + context.rng.below(READ_BYTES_MAX);
            let reading = Box::new(Reading {
                boot: self.boot,
                location: running.log.locate(read.indexes.clone(), bytes_max),
                read,
            });
            let takes_us = 10 + context.rng.skewed(context.settings.sync_us) * self.slowness;
            let node = self.index;
            let at_us = context.now_us + takes_us + delay_us;
            context.schedule(at_us, Event::LogRead { node, reading });
        }
    }

    /// Completes a read.
    pub(crate) fn log_read(&mut self, reading: &Reading, context: &mut SimContext) {
        let Some(running) = self.running.as_mut().filter(|_| reading.boot == self.boot) else {
            return;
        };
        let Reading { read, location, .. } = reading;
        let is_compacted = read.indexes.start <= running.replica.log_begins_behind();
        let is_failed = context.faults_active() && context.rng.chance(FAILS);
        let entries = match location.read(&self.disk.reader()) {
            outcome if is_failed || (outcome.is_err() && is_compacted) => {
                context.tally.fault(Fault::FailedLogRead);
                Vec::new()
            }
            Err(error) => return context.checks.node_failed(self.index, &error),
            Ok(entries) => {
                context.checks.read_back(self.index, read, &entries);
                context.did(match read.member == id(self.index) {
                    true => Operation::AppliedFromDisk,
                    false => Operation::SentFromDisk,
                });
                entries
            }
        };
        running.replica.entries_read(read, entries);
        self.alarm.set(context.now_us, context);
    }
}
