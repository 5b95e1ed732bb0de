//! Reads a range of any size at one revision, in pages.

use std::{collections::BTreeMap, sync::Arc};

use super::{CacheSnapshot, insert};
use crate::{
    error::Error,
    kv::{
        Get, Kv,
        keys::{KeyRange, KeyValue},
    },
};

/// This many values of the default maximum size fit in a response.
const PAGE_KEYS_MIN: usize = 128;
const PAGE_KEYS_MAX: usize = 1 << 16;
const PAGE_GROWTH_MAX: usize = 8;
/// The target size of a page. The server counts all remaining keys for each page, so small pages
/// would take quadratic time.
const PAGE_BYTES: usize = 8 << 20;
/// How often a read starts over because its revision was compacted.
const RESTARTS_MAX: u32 = 3;

/// Reads all keys of a range. Linearizable.
pub(crate) async fn load(kv: &Kv, range: &KeyRange) -> Result<CacheSnapshot, Error> {
    for _ in 0..RESTARTS_MAX {
        match read_pages(kv, range).await {
            Err(Error::Compacted { .. }) => {}
            result => return result,
        }
    }
    read_pages(kv, range).await
}

async fn read_pages(kv: &Kv, range: &KeyRange) -> Result<CacheSnapshot, Error> {
    let mut keys = BTreeMap::new();
    let (mut rest, mut limit, mut revision) = (range.clone(), PAGE_KEYS_MIN, 0);
    loop {
        let get = Get::new(rest.clone()).at_revision(revision);
        let page = match kv.get(get.limit(limit as i64)).await {
            // The page exceeds the maximum response size.
            Err(Error::Server { reason, .. })
                if reason == "OutOfRange" && limit > PAGE_KEYS_MIN =>
            {
                limit = PAGE_KEYS_MIN;
                continue;
            }
            page => page?,
        };
        if revision == 0 {
            revision = page.revision;
        }
        page.kvs.iter().for_each(|kv| insert(&mut keys, kv));
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            return Ok(CacheSnapshot {
                revision,
                keys: Arc::new(keys),
                reloads: 0,
                stale: None,
            });
        };
        rest.key = [&last.key[..], b"\0"].concat().into();
        limit = next_limit(&page.kvs);
    }
}

fn next_limit(page: &[KeyValue]) -> usize {
    let fitting = PAGE_BYTES / size(page).div_ceil(page.len()).max(1);
    let limit = fitting.min(page.len() * PAGE_GROWTH_MAX);
    limit.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX)
}

/// The total bytes of keys and values.
pub(super) fn size(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum()
}
