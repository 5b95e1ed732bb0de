//! The Conclave server. This crate is internal to Conclave, and any release may change it.
//!
//! Each module imports only from those listed after it:
//!
//! - [`server`]: starts and stops everything else.
//! - `api`: the native API, the etcd API, health checks and metrics over HTTP.
//! - `node`: runs the replica, and carries requests and events between it and the APIs.
//! - `peers`: connections between members.
//! - [`net`]: sockets, TLS handshakes and keepalive.
//! - [`storage`]: the data directory, snapshots and restores.
//! - `auth`: passwords and tokens.
//! - `metrics`: counters and histograms in the Prometheus format.
//! - `config`: the server's [`options`] and their validation.
//!
//! Replicated state and lock logic live in the replica, behind a [`Handle`], not in this crate.
//!
//! [`Handle`]: conclave_core::node::Handle

mod api;
mod auth;
mod budget;
mod config;
pub mod duration;
mod etcd_format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod methods;
mod metrics;
pub mod net;
mod node;
mod peers;
mod random;
pub mod releases;
pub mod server;
pub mod storage;
mod throttle;
mod time_slice;
mod wall_clock;
mod worker;

pub use self::{
    config::options,
    peers::{bootstrap, joining},
};
