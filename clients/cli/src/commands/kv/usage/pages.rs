//! Reads a range in small pages, from a cluster that may be short of space.
//!
//! Such a cluster compacts its history often, so a long scan at one revision might never finish.
//! Each page is therefore read at the latest revision. A key that exists throughout is still read
//! exactly once.

use conclave_client::{Error, Get, KeyRange, KeyValue, Kv};

/// The target size of a page.
const PAGE_BYTES: usize = 4 << 20;
/// A request can limit only the number of keys, and large values may follow many small ones.
const PAGE_KEYS_MAX: usize = 1_000;
/// How much a page can grow from one request to the next, and shrinks if it is too large to receive.
const PAGE_FACTOR: usize = 8;

pub(super) struct Pages {
    kv: Kv,
    /// `None` after the last page.
    rest: Option<KeyRange>,
    page_keys: usize,
}

impl Pages {
    pub(super) fn new(kv: Kv, range: KeyRange) -> Self {
        Self {
            kv,
            rest: Some(range),
            page_keys: PAGE_FACTOR,
        }
    }

    /// The next keys, in order.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        let Some(rest) = self.rest.take() else {
            return Ok(None);
        };
        let page = loop {
            let get = Get::new(rest.clone()).limit(self.page_keys as i64);
            match self.kv.get(get).await {
                // The response exceeds the client's size limit.
                Err(Error::Server { reason, .. })
                    if reason == "OutOfRange" && self.page_keys > 1 =>
                {
                    self.page_keys = self.page_keys.div_ceil(PAGE_FACTOR);
                }
                page => break page?,
            }
        };
        let last = page.kvs.last().filter(|_| page.more);
        self.rest = last.map(|last| rest.after(&last.key));
        let bytes: usize = page
            .kvs
            .iter()
            .map(|it| it.key.len() + it.value.len())
            .sum();
        let fitting = PAGE_BYTES / (bytes / self.page_keys).max(1);
        self.page_keys = fitting.clamp(1, PAGE_KEYS_MAX.min(self.page_keys * PAGE_FACTOR));
        Ok(Some(page.kvs))
    }
}
