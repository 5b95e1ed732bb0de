//! The index of the jobs that have saved [progress](crate::queue::commands::progress).

use conclave_core::{keyspace::Record, numbered::NumberSet};

use super::JobNumber;
use crate::queue::stored;

#[derive(Debug, Default, PartialEq)]
pub(in crate::queue) struct Progress {
    jobs: NumberSet,
    bytes: u64,
}

impl Progress {
    pub(super) fn insert(&mut self, record: &Record) {
        self.jobs.insert(stored::number(&record.key));
        self.bytes += record.bytes();
    }

    pub(super) fn remove(&mut self, record: &Record) {
        self.jobs.remove(stored::number(&record.key));
        self.bytes -= record.bytes();
    }

    #[inline]
    pub(in crate::queue) fn has(&self, number: JobNumber) -> bool {
        self.bytes != 0 && self.jobs.contains(number)
    }

    /// The size of all records.
    pub(in crate::queue) fn bytes(&self) -> u64 {
        self.bytes
    }
}
