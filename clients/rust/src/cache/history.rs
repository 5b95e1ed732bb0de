//! Detects that a cluster has lost or replaced its history.
//!
//! A cluster that is recreated with the same flags has the same ID and reuses revisions. A watch
//! that resumes on it waits for its start revision, and then delivers unrelated events. But the
//! past of one cluster never changes: a read repeated at its revision must give the same result.

use std::time::Duration;

use super::CacheSnapshot;
use crate::{
    error::{Error, incomplete},
    kv::{
        Get, GetResponse, Kv,
        keys::{Event, EventKind, KeyRange, KeyValue},
        txn::{OpResult, Txn},
    },
};

const SAMPLE_KEYS: usize = 32;
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// With these, checks count at most 10,000 keys and sample at most 100 kB per second.
const MICROS_PER_KEY: u64 = 100;
const MICROS_PER_BYTE: u64 = 10;

/// What a cache has seen of the history of its range.
pub(super) struct History {
    kv: Kv,
    range: KeyRange,
    /// The number of keys, and the first of them, at the last check.
    sample: GetResponse,
    /// The first put since then. Later ones may already come from another history.
    put: Option<KeyValue>,
    /// Whether the last check found the sample compacted, and the cache different from the cluster.
    has_differed: bool,
}

pub(super) fn sample_of(cached: &CacheSnapshot) -> GetResponse {
    GetResponse {
        revision: cached.revision(),
        kvs: cached.iter().take(SAMPLE_KEYS).cloned().collect(),
        count: cached.len() as i64,
        more: cached.len() > SAMPLE_KEYS,
    }
}

impl History {
    pub(super) fn new(kv: Kv, range: KeyRange, loaded: &CacheSnapshot) -> History {
        History {
            kv,
            range,
            sample: sample_of(loaded),
            put: None,
            has_differed: false,
        }
    }

    pub(super) fn note(&mut self, events: &[Event]) {
        if self.put.is_none() {
            let puts = events.iter().filter(|event| event.kind == EventKind::Put);
            let is_new = |kv: &&KeyValue| kv.mod_revision > self.sample.revision;
            self.put = puts.map(|event| &event.kv).find(is_new).cloned();
        }
    }

    /// The time until the next check.
    pub(super) fn interval(&self) -> Duration {
        let for_keys = self.sample.count.unsigned_abs() * MICROS_PER_KEY;
        let sizes = self
            .sample
            .kvs
            .iter()
            .map(|kv| kv.key.len() + kv.value.len());
        let for_bytes = sizes.sum::<usize>() as u64 * MICROS_PER_BYTE;
        INTERVAL_MIN.max(Duration::from_micros(for_keys.max(for_bytes)))
    }

    /// Whether the cluster has reached `revision` and still has the history seen so far. If so,
    /// takes a new sample in the same transaction. `cached` is a sample of the cache's keys.
    pub(super) async fn is_intact(
        &mut self,
        revision: i64,
        cached: GetResponse,
    ) -> Result<bool, Error> {
        let now = Get::new(self.range.clone()).limit(SAMPLE_KEYS as i64);
        let then = now.clone().at_revision(self.sample.revision);
        let put = self.put.as_ref();
        let put = put.map(|put| Get::new(&put.key).at_revision(put.mod_revision));
        let reads = Txn::default().then([now, then]).then(put);
        let done = match self.kv.txn(reads).await {
            Err(Error::Compacted { .. }) => return self.is_current(cached).await,
            Err(Error::Server { reason, .. }) if reason == "OUT_OF_RANGE" => return Ok(false),
            done => done?,
        };
        let mut found = done.results.into_iter().filter_map(|result| match result {
            OpResult::Found(found) => Some(found),
            _ => None,
        });
        let (Some(now), Some(then)) = (found.next(), found.next()) else {
            return Err(incomplete("responses"));
        };
        let put = found.next().and_then(|mut found| found.kvs.pop());
        let is_intact = done.revision >= revision
            && (then.count, &then.kvs) == (self.sample.count, &self.sample.kvs)
            && put == self.put;
        self.put = None;
        self.sample = GetResponse {
            revision: done.revision,
            ..now
        };
        Ok(is_intact)
    }

    /// Compares the present instead of a compacted past, so that a compaction does not make all
    /// caches reload. The first difference may be an event in transit.
    async fn is_current(&mut self, cached: GetResponse) -> Result<bool, Error> {
        let now = Get::new(self.range.clone()).limit(SAMPLE_KEYS as i64);
        let now = self.kv.get(now).await?;
        if (now.count, &now.kvs) != (cached.count, &cached.kvs) {
            return Ok(!std::mem::replace(&mut self.has_differed, true));
        }
        (self.sample, self.put, self.has_differed) = (now, None, false);
        Ok(true)
    }
}
