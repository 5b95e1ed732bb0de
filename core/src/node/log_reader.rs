//! The thread that reads evicted log entries, so that neither the event loop nor a sync waits.

use std::{
    io,
    sync::{
        atomic::Ordering,
        mpsc::{Receiver, Sender, channel},
    },
    thread::Builder,
};

use super::{Shared, boot_us, storage};
use crate::{
    disk::{Disk, RangeReader, is_transient, proves_loss},
    limits,
    log::{Location, Log, LogEntry, LogError},
    machine::Machine,
    replica::{Fatal, LogRead, Replica},
};

/// For how long failed reads are retried before the member stops. It lets network storage fail
/// over, while a member with a broken disk still stops soon.
const PATIENCE_US: u64 = 30_000_000;
/// A read that begins this long after a failure is unrelated to it. It must exceed the pause
/// between retries, or a lasting failure would never use up `PATIENCE_US`.
const FORGET_AFTER_US: u64 = 5_000_000;

/// A read, when it began, and its result.
type Outcome = (LogRead, u64, Result<Vec<LogEntry>, LogError>);

/// A handle to the thread, which ends once this is dropped. Its queue has one read per member.
#[derive(Debug)]
pub(super) struct LogReader {
    reads: Sender<(LogRead, Location)>,
    outcomes: Receiver<Outcome>,
    /// When the first and the last of the latest failures happened.
    failed_us: Option<(u64, u64)>,
}

impl LogReader {
    /// Starts the thread. It calls `wake` after each read.
    pub(super) fn start(reader: RangeReader, wake: impl Fn() + Send + 'static) -> io::Result<Self> {
        let (reads, requested) = channel::<(LogRead, Location)>();
        let (done, outcomes) = channel();
        let read_all = move || {
            for (read, location) in requested {
                // An error means that the node was dropped.
                done.send((read, boot_us(), location.read(&reader))).ok();
                wake();
            }
        };
        let thread = Builder::new().name("conclave-read".to_owned());
        thread.spawn(read_all)?;
        Ok(Self {
            reads,
            outcomes,
            failed_us: None,
        })
    }

    /// Notes a failed read, and returns whether to try again.
    fn retries(&mut self, error: &io::Error, began_us: u64, now_us: u64) -> bool {
        let is_recent = |(_, last_us): &(u64, u64)| began_us < last_us + FORGET_AFTER_US;
        let (first_us, _) = self.failed_us.filter(is_recent).unwrap_or_else(|| {
            tracing::warn!(%error, "cannot read the log; retrying");
            (now_us, now_us)
        });
        self.failed_us = Some((first_us, now_us));
        is_transient(error) || now_us < first_us + PATIENCE_US
    }

    /// Starts the reads that the replica needs.
    pub(super) fn start_reads<M: Machine>(&self, replica: &mut Replica<M>, log: &Log<impl Disk>) {
        for read in replica.take_log_reads() {
            let location = log.locate(read.indexes.clone(), limits::LOG_READ_BYTES);
            // The thread ends early only by a panic, which ends the process in release builds.
            self.reads.send((read, location)).ok();
        }
    }

    /// Passes finished reads to the replica. A log that stays unreadable stops the member, as it
    /// would at the next start, so that another leader serves the followers.
    pub(super) fn finish_reads<M: Machine>(
        &mut self,
        replica: &mut Replica<M>,
        shared: &Shared<M>,
        now_us: u64,
    ) -> Result<(), Fatal> {
        while let Ok((read, began_us, outcome)) = self.outcomes.try_recv() {
            let entries = match outcome {
                // Ignore the error if the entries that a follower needs were compacted during the read.
                Err(_) if read.indexes.start <= replica.log_begins_behind() => Vec::new(),
                Err(LogError::Io { source, .. })
                    if !proves_loss(&source) && self.retries(&source, began_us, now_us) =>
                {
                    shared.failed_reads.fetch_add(1, Ordering::Relaxed);
                    Vec::new()
                }
                outcome => outcome.map_err(storage)?,
            };
            replica.entries_read(&read, entries);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    #[test]
    fn reads_that_are_slow_to_fail_use_up_the_patience_too() {
        let mut reader = LogReader::start(SimDisk::new().reader(), || {}).unwrap();
        let error = rustix::io::Errno::IO.into();
        let retried = [0, 20, 40, 100]
            .map(|began| reader.retries(&error, began * 1_000_000, (began + 19) * 1_000_000));
        assert_eq!(retried, [true, true, false, true]);
    }
}
