//! Tests of the replicated keyspace through its public API, in one binary to link only once.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod frozen;
mod keyspace_model;
mod log_properties;
mod log_reads;
mod log_recovery;
mod replica;
mod txn_model;
mod watch;
