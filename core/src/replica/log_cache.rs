//! Bounds the log in memory. The driver reads evicted entries from disk on request.

use super::{LogRead, Replica};
use crate::{log::LogEntry, machine::Machine};

impl<M: Machine> Replica<M> {
    /// Takes the reads that the driver must start. Each is reported once, with
    /// [`Replica::entries_read`]. There are none unless the replica is [bounded](Replica::bounded).
    pub fn take_log_reads(&mut self) -> Vec<LogRead> {
        self.consensus.take_reads(self.state.applied())
    }

    /// Reports the result of a read, at any time outside the halves of an iteration. A read that
    /// returns no entries is requested again later, if they are still needed.
    pub fn entries_read(&mut self, read: &LogRead, entries: Vec<LogEntry>) {
        self.consensus.reload(read.member, entries);
    }

    /// The memory of the cached log entries. Only entries that are not yet committed and durable
    /// take it above [`Allowance::log_cache_bytes`](crate::allowance::Allowance::log_cache_bytes).
    pub fn log_cache_bytes(&self) -> u64 {
        self.consensus.resident_bytes()
    }
}
