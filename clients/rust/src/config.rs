//! Configuration management on top of [`Kv`](crate::Kv): the history of a key, rollbacks, and
//! imports and exports of a prefix. It uses only the etcd v3 API.
//!
//! ```no_run
//! # async fn example(client: conclave_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use conclave_client::config::{Format, Import, Rollback};
//!
//! let kv = client.kv();
//! let entries = Format::Env.parse(&std::fs::read("app.env")?)?;
//! let imported = kv.import(&Import::new("app/", entries).prune()).await?;
//! // Undo it.
//! kv.rollback(&Rollback::prefix("app/", imported.base_revision).prune()).await?;
//! # Ok(()) }
//! ```
//!
//! A key that is bound to a lease belongs to a running program, such as a lock holder or a
//! registered service. Operations on a prefix leave such keys alone, and nothing here binds or
//! unbinds a key.

mod entries;
mod error;
mod export;
mod format;
mod history;
mod import;
mod plan;
mod rollback;
mod scan;

pub use self::{
    entries::Entries,
    error::ConfigError,
    export::Export,
    format::{FILE_BYTES_MAX, Format, FormatError, VALUES_MAX},
    history::{History, HistoryEnd},
    import::Import,
    plan::{CHANGES_MAX, Changes, Plan},
    rollback::Rollback,
};
