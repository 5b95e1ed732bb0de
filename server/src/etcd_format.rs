//! What the API, snapshots and metrics have in common with etcd's formats.

/// The version of etcd whose API this is. Clients use it to choose which features they use.
pub(crate) const VERSION: &str = "3.7.0";

/// A number as etcd's messages have it. Revisions, versions and counts never get near the limit.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Stored in place of a hash, so that no password logs in. An empty hash would also keep the user
/// from ever getting a password.
pub(crate) const LOCKED: &str = "!";
