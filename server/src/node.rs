//! Runs the replica, and carries requests, responses and events between it and both APIs.
//!
//! - Threads: `event_loop` runs the replica; `wal_writer` writes the log meanwhile, and `pauses`
//!   tells a lack of CPU time from a slow disk.
//! - Requests: `context` submits them as the current `caller`, `replicated` runs the commands of
//!   primitives, `mailbox` delivers the responses, and `status` has the errors.
//! - Load: `callers` counts the calls of each client, `latency` measures them, and `target` says
//!   what a slow one was about. `load` reports the load to clients and other members.
//! - Events: `session_hub`, `job_hub`, `watch_streams` and `observe`.
//! - `exports` limits the snapshots in progress.
//! - `schedules` computes the next run times of recurring jobs while this member leads.

pub(crate) mod bodies;
pub(crate) mod caller;
pub(crate) mod callers;
pub(crate) mod context;
pub(crate) mod event_loop;
pub(crate) mod exports;
mod grants;
pub(crate) mod job_hub;
pub(crate) mod latency;
pub(crate) mod load;
pub(crate) mod mailbox;
pub(crate) mod observe;
pub(crate) mod pauses;
pub(crate) mod replicated;
pub(crate) mod schedules;
pub(crate) mod session_hub;
pub(crate) mod space;
pub(crate) mod status;
pub(crate) mod target;
pub(crate) mod wal_writer;
pub(crate) mod watch_streams;
pub(crate) mod watchdog;
