//! The settings of a server. [`options`] validates them; the other modules parse one kind each.

pub(crate) mod address;
pub(crate) mod backups;
pub(crate) mod error;
pub(crate) mod jwt;
pub(crate) mod keepalive;
pub mod options;
pub(crate) mod retention;
pub(crate) mod tls;
pub(crate) mod topology;
