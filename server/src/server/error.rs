//! Errors from starting or running a server.

use crate::{
    auth::jwt::JwtError,
    config::error::OptionsError,
    net::BindError,
    peers::joining::JoinError,
    storage::{StorageError, restore::RestoreError},
};
use conclave_core::replica::Fatal;
use std::{fs, io, path::Path};

/// A server failed to start or to keep running.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The options are invalid.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The data directory is empty, and the server cannot join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The server cannot form a new cluster from its data.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// Members of an old release deny this one a majority.
    #[error("{0}; the old program can still start with this data directory")]
    OldPeers(String),
    /// The server cannot listen on an address.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A certificate or key cannot be used.
    #[error("cannot set up TLS")]
    Tls(#[from] conclave_tls::Error),
    /// A key for login tokens cannot be used.
    #[error(transparent)]
    Jwt(#[from] JwtError),
    /// A thread or runtime could not be created.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    /// Signal handlers could not be installed.
    #[error("cannot listen for signals")]
    Signals(#[source] io::Error),
    /// The replica hit a fatal error.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// A bug in the replica.
    #[error("the replica's thread panicked")]
    LoopPanicked,
}

impl ServerError {
    /// Whether an address or a file that the settings name does not exist, as early in a boot.
    pub fn is_due_to_missing_resource(&self) -> bool {
        match self {
            Self::Bind(BindError::UnknownHost { .. }) => true,
            Self::Bind(BindError::Failed { source, .. }) => {
                source.kind() == io::ErrorKind::AddrNotAvailable
            }
            Self::Tls(conclave_tls::Error::Read { cause, .. }) => {
                cause.kind() == io::ErrorKind::NotFound
            }
            Self::Tls(conclave_tls::Error::Unusable { path, .. }) => is_missing(path),
            Self::Jwt(error) => is_missing(&error.path),
            _ => false,
        }
    }
}

/// Whether a file does not exist, or is empty, as it is until its writer has the contents.
pub fn is_missing(path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(file) => file.is_file() && file.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}
