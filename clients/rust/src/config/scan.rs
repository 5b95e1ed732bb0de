//! Reads a range of any size at one revision, in pages.

use bytes::Bytes;

use crate::{
    config::ConfigError,
    error::Error,
    kv::{
        Get, Kv,
        keys::{KeyRange, KeyValue},
        watch::{Watch, replay::replay},
    },
};

/// Keys in the first page. At the default request size, they fit into any response.
const FIRST_PAGE_KEYS: usize = 128;
/// The target size of a page. Servers count the rest of the range for each page, so small pages
/// would make a scan quadratic.
const PAGE_BYTES: usize = 16 << 20;
/// How much a page can grow or shrink from one request to the next.
const PAGE_FACTOR: usize = 16;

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
    let (mut rest, mut limit) = (range.clone(), FIRST_PAGE_KEYS);
    loop {
        let at = revision.unwrap_or(0);
        let get = Get::new(rest.clone()).at_revision(at).limit(limit as i64);
        let page = match kv.get(get).await {
            Ok(page) => page,
            // The response exceeds the client's size limit.
            Err(Error::Server { reason, .. }) if reason == "OutOfRange" && limit > 1 => {
                limit = limit.div_ceil(PAGE_FACTOR);
                continue;
            }
            Err(error) => return Err(explain(kv, &range.key, at, error).await),
        };
        let read = *revision.get_or_insert(page.revision);
        let last = page.kvs.last().filter(|_| page.more);
        let next = last.map(|last| Bytes::from([&last.key[..], b"\0"].concat()));
        let bytes: usize = page.kvs.iter().map(prost::Message::encoded_len).sum();
        let kvs = page.kvs.into_iter();
        kvs.filter(|it| !kv.namespace.is_reserved(&it.key))
            .for_each(&mut each);
        let Some(next) = next else {
            return Ok(read);
        };
        rest.key = next;
        limit = (PAGE_BYTES / (bytes / limit).max(1)).clamp(1, limit * PAGE_FACTOR);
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

/// The lowest readable revision, given a `compacted` one. Only a watch reports it.
pub(super) async fn oldest_revision(kv: &Kv, key: &Bytes, compacted: i64) -> Result<i64, Error> {
    let watch = Watch::new(key).from_revision(compacted).no_puts();
    match replay(kv, watch, compacted, drop).await {
        Err(Error::Compacted { compacted }) => Ok(compacted),
        // The watch went to a member that has not applied the compaction yet.
        replayed => replayed.map(|()| compacted + 1),
    }
}
