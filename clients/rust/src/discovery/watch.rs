//! Turns the keys under a service's prefix into a list of instances.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::instance::{Entry, Instance};
use crate::{
    cache::{Cache, CacheSnapshot},
    error::Error,
    kv::keys::KeyValue,
};

/// How long an instance that is missing after a reload stays listed, so that it can register again.
const RELOAD_GRACE: Duration = Duration::from_secs(15);

/// The instances of a service.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Instances {
    /// The revision of the keys.
    pub revision: i64,
    /// The instances, in key order.
    pub instances: Vec<Instance>,
    /// Keys that were skipped because their value is not an instance.
    pub malformed: Vec<Bytes>,
    /// Why the list is not being updated; see [`CacheSnapshot::stale`].
    pub stale: Option<Error>,
}

/// Follows the instances of a service. Created by [`crate::Service::watch`].
///
/// The list survives an outage. If the cluster comes back empty or restored, or changes were
/// compacted before they arrived, missing instances stay listed for 15 s: those that still run
/// register again in that time. This covers the instances that existed when the watch was created
/// or last read, and the time starts at the next read.
#[derive(Debug)]
pub struct ServiceWatch {
    cache: Cache,
    table: InstanceTable,
    last: Option<Instances>,
}

impl ServiceWatch {
    pub(super) fn new(cache: Cache, mut table: InstanceTable) -> ServiceWatch {
        // A reload may precede the first call of `next`.
        table.update(&cache.snapshot());
        ServiceWatch {
            cache,
            table,
            last: None,
        }
    }

    /// Returns the instances: at once on the first call, and later when they have changed. A slow
    /// caller skips to the latest list. Cancel safe.
    pub async fn next(&mut self) -> Instances {
        loop {
            let now = self.table.update(&self.cache.snapshot());
            if self.last.as_ref().is_none_or(|last| differ(last, &now)) {
                return self.last.insert(now).clone();
            }
            match self.table.next_removal() {
                Some(at) => drop(timeout_at(at, self.cache.changed()).await),
                None => drop(self.cache.changed().await),
            }
        }
    }
}

fn differ(a: &Instances, b: &Instances) -> bool {
    a.instances != b.instances
        || a.malformed != b.malformed
        || a.stale.is_some() != b.stale.is_some()
}

/// The decoded keys of a service. Each write is decoded, and warned about, only once.
#[derive(Debug)]
pub(super) struct InstanceTable {
    prefix: String,
    reloads: u64,
    known: BTreeMap<Bytes, Known>,
}

#[derive(Debug)]
struct Known {
    kv: KeyValue,
    entry: Entry,
    /// Set while the key is missing after a reload.
    remove_at: Option<Instant>,
}

impl InstanceTable {
    pub(super) fn new(prefix: String) -> InstanceTable {
        InstanceTable {
            prefix,
            reloads: 0,
            known: BTreeMap::new(),
        }
    }

    pub(super) fn update(&mut self, keys: &CacheSnapshot) -> Instances {
        let now = Instant::now();
        let is_reloaded = std::mem::replace(&mut self.reloads, keys.reloads) != keys.reloads;
        self.known.retain(|key, known| match keys.get(key) {
            Some(kv) => known.remove_at.is_none() && known.kv == *kv,
            None if is_reloaded && matches!(known.entry, Entry::Instance(_)) => {
                now < *known.remove_at.get_or_insert(now + RELOAD_GRACE)
            }
            None => known.remove_at.is_some_and(|at| now < at),
        });
        for kv in keys.iter() {
            let known = self.known.entry(kv.key.clone());
            known.or_insert_with(|| Known::decode(&self.prefix, kv));
        }
        let mut list = Instances {
            revision: keys.revision(),
            instances: Vec::new(),
            malformed: Vec::new(),
            stale: keys.stale().cloned(),
        };
        for (key, known) in &self.known {
            match &known.entry {
                Entry::Instance(instance) => list.instances.push(instance.clone()),
                Entry::Malformed => list.malformed.push(key.clone()),
                Entry::Nested => {}
            }
        }
        list
    }

    fn next_removal(&self) -> Option<Instant> {
        self.known.values().filter_map(|it| it.remove_at).min()
    }
}

impl Known {
    fn decode(prefix: &str, kv: &KeyValue) -> Known {
        let entry = Entry::decode(prefix, kv);
        if entry == Entry::Malformed {
            tracing::warn!(key = ?kv.key, "skipping a key whose value is not a service instance");
        }
        Known {
            kv: kv.clone(),
            entry,
            remove_at: None,
        }
    }
}
