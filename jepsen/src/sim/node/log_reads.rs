//! Reads of evicted log entries. They take time, during which the log is written and compacted.

use std::{cmp::Ordering, ops::Range};

use conclave_core::{ids::Index, log::Location, replica::LogRead};

use super::{Node, id};
use crate::sim::{
    context::{Event, SimContext},
    sickness::Files,
    tally::{Fault, Operation},
};

/// The probability that a read fails for a passing reason, per million.
const FAILS: u64 = 5_000;
/// The most bytes that a read asks for. Small, so that catching up takes many reads.
const READ_BYTES_MAX: u64 = 24 << 10;

/// A replay that an election can overtake, however short the log is.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowReplay {
    entries_per_read: Index,
    delay_us: u64,
    /// It stalls before this entry, in a state that calls for an alarm. Chance rarely stops there.
    stalls_at: Index,
}

impl SlowReplay {
    const READS: u64 = 16;
    const STALL_US: u64 = 3_000_000;

    /// Slows down half of all replays, to take a few seconds for this many entries.
    pub(super) fn draw(entries: Index, context: &mut SimContext) -> Option<Self> {
        context.rng.chance(500_000).then(|| Self {
            entries_per_read: entries.div_ceil(Self::READS).max(1),
            delay_us: context.rng.between(200_000, 3_000_000) / Self::READS,
            stalls_at: context.checks.replay.last_shortage + 1,
        })
    }

    /// The first part of `wanted` to read at once, and how much longer that takes.
    fn next_read(&self, wanted: Range<Index>) -> (Range<Index>, u64) {
        let end = wanted.end.min(wanted.start + self.entries_per_read);
        match wanted.start.cmp(&self.stalls_at) {
            Ordering::Less => (wanted.start..end.min(self.stalls_at), 0),
            Ordering::Equal if self.stalls_at > 1 => (wanted.start..end, Self::STALL_US),
            _ => (wanted.start..end, self.delay_us),
        }
    }
}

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
            let (mut indexes, mut delay_us) = (read.indexes.clone(), 0);
            let mut bytes_max = 1 + context.rng.below(READ_BYTES_MAX);
            if let Some(slow) = running
                .slow_replay
                .filter(|_| is_replay && context.faults_active())
            {
                context.tally.fault(Fault::SlowReplay);
                (indexes, delay_us) = slow.next_read(indexes);
                bytes_max = u64::MAX;
            }
            let reading = Box::new(Reading {
                boot: self.boot,
                location: running.log.locate(indexes, bytes_max),
                read,
            });
            let takes_us = 10 + context.rng.skewed(context.settings.sync_us) * self.slowness;
            delay_us += self.health.delay_us(Files::Log, context);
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
        let is_failed = context.faults_active() && context.rng.chance(FAILS)
            || self.health.is_unreadable(Files::Log);
        let entries = match location.read(&self.disk.reader()) {
            outcome if is_failed || (outcome.is_err() && is_compacted) => {
                context.tally.fault(Fault::FailedLogRead);
                Vec::new()
            }
            Err(error) => return context.checks.node_failed(self.index, &error),
            Ok(entries) => {
                context.checks.read_back(self.index, read, &entries);
                context.did(if read.member == id(self.index) {
                    Operation::AppliedFromDisk
                } else {
                    Operation::SentFromDisk
                });
                entries
            }
        };
        running.replica.entries_read(read, entries);
        self.alarm.set(context.now_us, context);
    }
}
