//! Jobs and fences inside a PostgreSQL transaction. This crate implements `conclave postgres`. It is
//! internal to Conclave, and any release may change it.
//!
//! A put cannot be part of a database's transaction. So an application calls the SQL function
//! `conclave.enqueue`, which inserts a row into a table, the outbox, and a relay turns each
//! committed row into exactly one job.
//!
//! Each module imports only from those listed after it:
//!
//! - `relay`: [`Relay`] waits for the lock, and begins anew after any failure.
//! - `holder`: what the lock's holder does: read, put, delete.
//! - `position`: the record that makes those steps safe to repeat. `retries`: the queues whose jobs
//!   were rejected. `metrics`: the page for Prometheus.
//! - `invalid`: which of a queue's invalid rows are retried.
//! - `owner`: which cluster the database belongs to.
//! - `outbox`: the calls to the functions that `schema` installs.
//! - `connection`, `hosts`, `url`: reaching PostgreSQL. `row`: a row as a job.
//! - `error`: [`Error`].

mod connection;
mod error;
mod holder;
mod hosts;
mod invalid;
mod metrics;
mod outbox;
mod owner;
mod position;
mod relay;
mod retries;
mod row;
mod schema;
mod url;

pub use connection::UrlSource;
pub use error::Error;
pub use owner::adopt;
pub use relay::Relay;
pub use schema::{SCHEMA_VERSION, schema_since};
