//! A replicated keyspace with sessions. It contains no primitives, gRPC or async code. This crate is
//! internal to Conclave, and any release may change it.
//!
//! In reading order:
//! - [`ids`], [`limits`]: basic types and limits; [`page`]: pagination with bounded work;
//!   [`dense`], [`numbered`]: compact ordered collections; [`allowance`]: how memory is divided;
//!   [`space`]: how the quota is shared; [`flow`]: how the links are shared;
//! - [`replica`]: one member as a step function with effects, built on `consensus` (raft-rs),
//!   `clock` (elapsed time) and `wall_clock` (wall-clock time). The leader issues timestamps
//!   from an [`oracle`];
//! - [`state`]: the replicated state and how entries change it. It contains [`records`] (without
//!   history), [`session`] and its [`requests`] (deduplication) and [`system`] (the rest), which
//!   are re-exported here;
//! - [`keyspace`]: the state's keys, with history; [`machine`]: its interface to the primitives;
//!   `frozen`: point-in-time views of it;
//! - [`apply_version`]: the versions of the rules by which entries are applied;
//! - [`history`]: past events, for people on call;
//! - [`auth`]: users, roles and permissions; [`roster`]: the cluster configuration;
//!   [`cluster_formation`]: how starting servers found or join a cluster;
//! - [`answer`]: responses; [`watch`]: events for watchers; [`browse`]: keys as a tree;
//! - [`log`], [`disk`] and [`checkpoint`]: durable storage; [`payloads`]: job bodies on disk;
//! - [`node`]: a replica with a clock and an inbox, for a thread to run;
//! - [`plant`]: planted bugs, only in simulator builds.
//!
//! Invariants:
//! - Time, randomness and messages are passed in as parameters. Only [`node`] reads a clock.
//! - The same entries produce the same state on every node.
//! - No command gets a response before it is durable on a majority. After a failed sync, the node
//!   responds to nothing.

pub mod allowance;
pub mod answer;
pub mod apply_version;
pub mod auth;
pub mod browse;
pub mod checkpoint;
mod clock;
pub mod cluster_formation;
mod consensus;
pub mod dense;
pub mod disk;
pub mod flow;
mod frozen;
pub mod history;
pub mod ids;
pub mod keyspace;
pub mod limits;
pub mod log;
pub mod machine;
pub mod node;
pub mod numbered;
pub mod oracle;
pub mod page;
pub mod payloads;
pub mod plant;
pub mod replica;
pub mod roster;
pub mod space;
pub mod state;
mod wall_clock;
pub mod watch;

pub use self::state::{records, requests, session, system};
