//! Reads the configuration in a range, and explains unreadable revisions.

use bytes::Bytes;
use conclave_proto::FORCED_OUT_VALUE;

use crate::{
    config::ConfigError,
    error::Error,
    kv::{
        Get, Kv,
        keys::{KeyRange, KeyValue},
        pages::read_pages,
    },
};

/// Passes each key of the range to `each`, in order, except for the server's internal keys. Reads
/// at `revision`, or the latest one, and returns the revision that was read.
pub(super) async fn scan(
    kv: &Kv,
    range: &KeyRange,
    mut revision: Option<i64>,
    mut each: impl FnMut(KeyValue),
) -> Result<i64, ConfigError> {
    if let Some(revision @ ..=0) = revision {
        return Err(no_such_revision(kv, &range.key, revision).await);
    }
    let visible = |it: KeyValue| {
        if !kv.namespace.is_reserved(&it.key) {
            each(it);
        }
    };
    match read_pages(kv, range, &mut revision, visible).await {
        Ok(read) => Ok(read),
        Err(error) => Err(explain(kv, &range.key, revision.unwrap_or(0), error).await),
    }
}

/// Adds the readable revisions to the error of a read of `key` at `revision`.
pub(super) async fn explain(kv: &Kv, key: &Bytes, revision: i64, error: Error) -> ConfigError {
    match error {
        Error::Compacted { .. } => match oldest_revision(kv, key, revision).await {
            Ok(oldest) => ConfigError::Compacted { revision, oldest },
            Err(error) => error.into(),
        },
        Error::Server { reason, .. } if reason == "OUT_OF_RANGE" => {
            no_such_revision(kv, key, revision).await
        }
        error => error.into(),
    }
}

pub(super) async fn no_such_revision(kv: &Kv, key: &Bytes, revision: i64) -> ConfigError {
    match kv.get(Get::new(key).count_only()).await {
        Ok(found) => ConfigError::NoSuchRevision {
            revision,
            current: found.revision,
        },
        Err(error) => error.into(),
    }
}

/// The lowest readable revision, given a `compacted` one. Only a watch reports it, and an old etcd
/// may claim that the watch is current first. So this searches with reads.
pub(super) async fn oldest_revision(kv: &Kv, key: &Bytes, compacted: i64) -> Result<i64, Error> {
    let read = |revision| kv.get(Get::new(key).at_revision(revision).count_only());
    let mut compacted = compacted;
    let mut readable = read(0).await?.revision;
    while readable - compacted > 1 {
        let middle = compacted.midpoint(readable);
        match read(middle).await {
            Ok(_) => readable = middle,
            Err(Error::Compacted { .. }) => compacted = middle,
            Err(error) => return Err(error),
        }
    }
    Ok(readable)
}

/// Whether a key belongs to a running program: it is bound to a lease, or is a lock-delay.
pub(super) fn is_transient(kv: &KeyValue) -> bool {
    /// The last field in the value of a lock's key.
    const LOCK_MARK: &[u8] = b"\x45\x7e\x1a\x9c\xc0";
    kv.lease != 0 || kv.value.ends_with(LOCK_MARK) || kv.value == FORCED_OUT_VALUE
}
