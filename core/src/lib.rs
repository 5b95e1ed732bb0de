//! A replicated keyspace with sessions. It knows no primitive, no gRPC and no async code.
//!
//! In reading order:
//! - [`ids`], [`limits`]: the basic types and the limits; [`page`]: lists with bounded work;
//! - [`replica`]: one member as a step function with effects, over `consensus` (raft-rs), `clock`
//!   (elapsed time), `dates` (calendar time) and `liveness` (deadlines of sessions);
//! - [`state`]: the replicated state and how an entry changes it: [`keyspace`] (keys with history),
//!   [`records`] (without history), [`session`] with its [`requests`] (which numbered requests have
//!   run), [`system`] (the rest), and [`machine`] (the interface to the primitives); `frozen`: views
//!   of it that stay while it changes;
//! - [`auth`]: users, roles, and who may do what; [`roster`]: the members;
//! - [`answer`]: results of requests; [`watch`]: events for watchers; `oracle`: timestamps;
//! - [`log`] over [`disk`], and [`checkpoint`]: what is durable;
//! - [`node`]: all of this with a clock and an inbox, for a thread to run;
//! - [`plant`]: planted bugs, only in builds for the simulator.
//!
//! Invariants:
//! - Time, randomness and messages come in as parameters. Only [`node`] reads a clock.
//! - The same entries give the same state on every node.
//! - No command is answered before it is durable on a majority. After a failed sync nothing is
//!   answered at all.

pub mod answer;
pub mod auth;
pub mod checkpoint;
mod clock;
mod consensus;
mod dates;
pub mod disk;
mod frozen;
pub mod ids;
pub mod keyspace;
pub mod limits;
mod liveness;
pub mod log;
pub mod machine;
pub mod node;
mod oracle;
pub mod page;
pub mod plant;
pub mod records;
pub mod replica;
pub mod requests;
pub mod roster;
pub mod session;
pub mod state;
pub mod system;
pub mod watch;

/// The apply version of the first release, and the lowest that members agree to.
pub(crate) const APPLY_VERSION_FIRST: u32 = 1;

/// From this apply version on, checkpoints hold orders of writes (format 2).
pub(crate) const ORDERS_SINCE: u32 = 2;

/// From this apply version on, there are records without history, and checkpoints hold them
/// (format 3).
pub(crate) const RECORDS_SINCE: u32 = 3;

/// From this apply version on, members can change, and checkpoints hold the roster (format 4).
pub(crate) const ROSTER_SINCE: u32 = 4;

/// From this apply version on, a restore keeps revisions short, and the numbers of jobs and
/// sequences and the tokens of leases continue above it.
pub(crate) const RESTORE_NUMBERING_SINCE: u32 = 5;

/// From this apply version on, entries carry the leader's quota.
pub(crate) const STAMPED_QUOTA_SINCE: u32 = 5;

/// The highest apply version that this binary supports. The version decides what commands mean:
/// procedures branch on the one that the cluster has agreed on in the log.
///
/// - 1: the first.
/// - 2: checkpoints hold the order in which a revision wrote (format 2), and the hash over keys
///   covers that revision alone.
/// - 3: records without history (checkpoints: format 3), and counters.
/// - 4: changes of members, and restores (checkpoints: format 4).
/// - 5: one permission rule for leases and sessions, short revisions after a restore, large commands,
///   policies and results of queues, and sessions at the quota.
pub const APPLY_VERSION: u32 = 5;
