//! Why a server did not start, or stopped.

use crate::{
    auth::jwt::JwtError,
    config::error::OptionsError,
    net::BindError,
    peers::joining::JoinError,
    storage::{StorageError, restore::RestoreError},
};
use conclave_core::replica::Fatal;
use std::io;

/// Why a server did not start, or could not go on.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The options are invalid.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The server has an empty data directory, and cannot join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The server cannot make a new cluster of its data.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The directory for snapshots cannot be written.
    #[error("--snapshot-dir cannot be written")]
    Backups(#[source] io::Error),
    /// The server cannot listen on an address.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A certificate or key cannot be used.
    #[error("TLS cannot be used")]
    Tls(#[from] conclave_tls::Error),
    /// A key for login tokens cannot be used.
    #[error(transparent)]
    Jwt(#[from] JwtError),
    /// The system gave no thread or no runtime.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    /// Signals cannot be received.
    #[error("cannot listen for signals")]
    Signals(#[source] io::Error),
    /// The replica cannot go on.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// A bug in the replica.
    #[error("the replica's thread panicked")]
    LoopPanicked,
}
