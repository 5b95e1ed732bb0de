//! Reads a range of any size at one revision, in pages.

use crate::{
    error::Error,
    kv::{
        Get, Kv,
        keys::{KeyRange, KeyValue},
    },
};

/// Keys in the first page. At the default request size, they fit into any response.
const FIRST_PAGE_KEYS: usize = 128;
/// The target size of a page. Servers count the rest of the range for each page, so small pages
/// would make a scan quadratic.
const PAGE_BYTES: usize = 16 << 20;
/// How much a page can grow or shrink from one request to the next.
const PAGE_FACTOR: usize = 16;

/// Passes each key of the range to `each`, in order, and returns the revision that was read. If
/// `revision` is `None`, the first page sets it to the latest one.
pub(crate) async fn read_pages(
    kv: &Kv,
    range: &KeyRange,
    revision: &mut Option<i64>,
    mut each: impl FnMut(KeyValue),
) -> Result<i64, Error> {
    let mut rest = range.clone();
    let mut limit = FIRST_PAGE_KEYS;
    loop {
        let get = Get::new(rest.clone()).at_revision(revision.unwrap_or(0));
        let page = match kv.get(get.limit(limit as i64)).await {
            // The response exceeds the client's size limit.
            Err(Error::Server { reason, .. }) if reason == "OutOfRange" && limit > 1 => {
                limit = limit.div_ceil(PAGE_FACTOR);
                continue;
            }
            page => page?,
        };
        let read = *revision.get_or_insert(page.revision);
        let last = page.kvs.last().filter(|_| page.more);
        let next = last.map(|last| rest.after(&last.key));
        let bytes: usize = page.kvs.iter().map(prost::Message::encoded_len).sum();
        page.kvs.into_iter().for_each(&mut each);
        let Some(next) = next else {
            return Ok(read);
        };
        rest = next;
        limit = (PAGE_BYTES / (bytes / limit).max(1)).clamp(1, limit * PAGE_FACTOR);
    }
}
