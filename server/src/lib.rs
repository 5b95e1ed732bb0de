//! The Conclave server: gRPC in, replies out.
//!
//! In reading order:
//!
//! - [`options`] with `address`, `retention`, `tls` and [`duration`]: the settings of a server;
//!   `topology` and `members`: the members of its cluster; `startup` and [`joining`]: how it learns
//!   them;
//! - [`server`]: starts and stops everything below;
//! - [`storage`], [`inspect`], [`net`], [`shutdown`], `supervisor`: the data directory, a read-only
//!   check of it, sockets, signals, systemd;
//! - [`snapshot`]: backups in etcd's format; [`restore`]: a new cluster from one, or from a survivor;
//! - `gate`: lets connections in, over TLS or in plain text; `exposure`: what anybody could do;
//! - `connections`: client connections and HTTP on them, over `client_stream`. There `authority`
//!   replaces `:authority` headers that the HTTP/2 library would refuse, and `keepalive` ends
//!   silent connections;
//! - `routes` with `services`: everything that clients can call. These are `session`, `lock`,
//!   `election`, `queue`, `counter`, `keys`, `oracle` and `cluster` (the native API), `channel`
//!   (many of these calls on one stream), `etcd` (the etcd v3 API), `health`, and `http` (health,
//!   metrics). `deadline` ends calls that exceed the timeout of their client;
//! - `caller`: in whose name a call is made; `logins`, `token_ttl`, `jwt`: passwords and tokens;
//! - `methods`: the table of all calls, for metrics and for `channel`; `replicated`: runs the
//!   commands of primitives;
//! - `gateway`: passes requests from all of these to the replica; `mailbox`: brings the answers
//!   back;
//! - `validate`, `convert`, `status`: the only places where the native API checks requests,
//!   converts answers, and turns errors into gRPC statuses;
//! - `events`: streams that follow sessions; `readers`: streams that watch keys; `observe`: streams
//!   that observe elections;
//! - `turns`: the node's thread; `saver`: the thread that writes the log meanwhile; `peers`: the
//!   links between members;
//! - `schedules`: computes the next dates of recurring jobs while this member leads;
//! - `outflow`: sends checkpoints to members and clients at a limited rate;
//! - `metrics`: counters and their text format.
//!
//! This crate keeps no replicated state and decides nothing about locks: the replica does, behind a
//! [`Handle`]. No service builds a gRPC status of its own.
//!
//! [`Handle`]: conclave_core::node::Handle

mod address;
mod authority;
mod caller;
mod channel;
mod client_stream;
mod cluster;
mod connections;
mod convert;
mod counter;
mod deadline;
pub mod duration;
mod election;
mod etcd;
mod events;
mod exposure;
mod gate;
mod gateway;
mod health;
mod http;
pub mod inspect;
mod job_hub;
pub mod joining;
mod jwt;
mod keepalive;
mod keys;
mod lock;
mod logins;
mod mailbox;
mod members;
mod methods;
mod metrics;
pub mod net;
mod observe;
pub mod options;
mod oracle;
mod outflow;
mod peers;
mod queue;
mod readers;
mod replicated;
pub mod restore;
mod retention;
mod routes;
mod saver;
mod schedules;
mod schemas;
pub mod server;
mod services;
mod session;
pub mod shutdown;
pub mod snapshot;
mod startup;
mod status;
pub mod storage;
pub mod supervisor;
mod tls;
mod token_ttl;
mod topology;
mod turns;
mod validate;

pub use keepalive::Keepalive;
pub use options::{ClusterState, ExtraOptions, Options};
pub use server::{Server, ServerError, run};
pub use shutdown::{Shutdown, Stopper};
