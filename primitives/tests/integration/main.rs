//! Tests of the primitives through their public API, in one binary to link only once.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod access;
mod barriers;
mod batching;
mod bounds;
mod claims;
mod counters;
mod crowds;
mod elections;
mod groups;
mod harness;
mod history;
mod job_status;
mod model;
mod ordering;
mod payloads;
mod policies;
mod queues;
mod replay;
mod safe_points;
mod schedules;
mod scripts;
mod sequences;
mod shared_locks;
mod slots;
mod space;
mod succession;
