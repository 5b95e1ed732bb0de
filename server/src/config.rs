//! Server configuration. [`options`] validates it; each other module parses one kind of setting.

pub(crate) mod address;
pub(crate) mod backups;
pub(crate) mod error;
pub(crate) mod exposure;
pub(crate) mod issuers;
pub(crate) mod jwt;
pub(crate) mod keepalive;
pub mod options;
pub(crate) mod retention;
pub(crate) mod tls;
pub(crate) mod topology;
