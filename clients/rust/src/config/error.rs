//! The error type of configuration calls.

use bytes::Bytes;

use crate::{config::CHANGES_MAX, error::Error};

/// Why a configuration call failed. Nothing was changed, unless the error is
/// [`ConfigError::Incomplete`], or [`ConfigError::Client`] and [`Error::may_have_applied`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A call to the cluster failed.
    #[error(transparent)]
    Client(#[from] Error),
    /// Another client changed the keys between the read and the write.
    #[error("another client changed the keys at the same time")]
    Conflict,
    /// The revision is no longer readable.
    #[error("revision {revision} has been compacted; the oldest readable revision is {oldest}")]
    Compacted {
        /// The requested revision.
        revision: i64,
        /// The lowest revision that can still be read.
        oldest: i64,
    },
    /// The revision is not positive, or the cluster has not reached it.
    #[error("revision {revision} does not exist; the cluster is at revision {current}")]
    NoSuchRevision {
        /// The requested revision.
        revision: i64,
        /// The cluster's latest revision.
        current: i64,
    },
    /// The key to roll back did not exist at the revision.
    #[error("key `{}` did not exist at revision {revision}", text(key))]
    NotFound {
        /// The key.
        key: Bytes,
        /// The requested revision.
        revision: i64,
    },
    /// A key that would change is bound to a lease.
    #[error(
        "key `{}` is bound to a lease, so it belongs to a running program",
        text(key)
    )]
    Leased {
        /// The key.
        key: Bytes,
    },
    /// The key to roll back was bound to a lease and no longer exists.
    #[error(
        "key `{}` was bound to a lease; restoring it would make it permanent",
        text(key)
    )]
    WasLeased {
        /// The key.
        key: Bytes,
    },
    /// More than [`CHANGES_MAX`] keys would change.
    #[error("{changes} keys would change, but one transaction can change at most {CHANGES_MAX}")]
    TooManyChanges {
        /// The number of keys to write or delete.
        changes: usize,
    },
    /// The servers' `--max-txn-ops` is below its default, and too low for the changes.
    #[error("{changes} changes exceed the servers' --max-txn-ops; its default of 128 suffices")]
    TooManyOperations {
        /// The number of keys to write or delete.
        changes: usize,
    },
    /// The changes exceed the servers' `--max-request-bytes`.
    #[error(
        "the changes total {bytes} bytes, which exceeds the servers' --max-request-bytes \
         (1.5 MiB by default, at most 32 MiB)"
    )]
    TooLarge {
        /// The size of the transaction.
        bytes: usize,
    },
    /// A change in steps failed after some were made. Repeating it makes the rest.
    #[error("stopped after changing {changed} keys: {cause}")]
    Incomplete {
        /// The number of keys that the finished steps changed.
        changed: usize,
        /// The revision to roll back to in order to undo them.
        base_revision: i64,
        /// Why the next step failed.
        cause: Box<ConfigError>,
    },
}

/// Formats a key for a one-line message.
pub(super) fn text(key: &[u8]) -> String {
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() {
                text.extend(c.escape_default());
            } else {
                text.push(c);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
