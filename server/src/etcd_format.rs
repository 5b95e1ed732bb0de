//! etcd format details shared by the API, snapshots and metrics.

/// The etcd version whose API is implemented. Clients use it for feature detection.
pub(crate) const VERSION: &str = "3.7.0";

/// Converts to etcd's signed integers. Revisions, versions and counts never approach the limit.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// A stored hash that matches no password. An empty hash would also prevent setting one later.
pub(crate) const LOCKED: &str = "!";
