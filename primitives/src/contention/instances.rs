//! The records of instances that have failed or are drained, and their index.
//!
//! An instance is a value under the name of slots or of an election. Its record is
//! `instance/NAME/HASH`, and is bound to no session. A healthy instance has none.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    keyspace::{KeyRange, Record},
    machine::{Changes, Context},
    records::Records,
};
use conclave_proto::internal::Instance;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::timer_queue::TimerQueue;

pub(super) const INSTANCES: &[u8] = b"instance/";

/// The hash of a value. An empty value identifies nothing, and has 0.
pub(super) type InstanceId = u64;
/// The records under one name.
pub(super) type Known = BTreeMap<InstanceId, Instance>;

/// Slots and an election may have the same name, and then share no instances.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Candidate = 0,
    Member = 1,
}

impl Role {
    pub(super) fn instance(self, value: &[u8]) -> InstanceId {
        match value {
            [] => 0,
            _ => xxh3_64_with_seed(value, self as u64),
        }
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Instances {
    names: BTreeMap<Bytes, Known>,
    /// By the record's key: when its penalty ends, or else when its failures or its drain are
    /// forgotten.
    pub(super) timers: TimerQueue<(Bytes, InstanceId)>,
    pub(super) penalized: usize,
}

impl Instances {
    pub(super) fn rebuild(records: &Records) -> Self {
        let mut instances = Self::default();
        for record in records.range(&KeyRange::prefix(INSTANCES)) {
            instances.set(&record.key, Some(record));
        }
        instances
    }

    /// Returns the names whose records have changed.
    #[cold]
    pub(super) fn update(&mut self, changes: &Changes) -> Vec<Bytes> {
        let records = changes.records.iter();
        Vec::from_iter(records.filter_map(|it| self.set(&it.key, it.after.as_ref())))
    }

    pub(super) fn of(&self, name: &[u8]) -> &Known {
        static NONE: Known = Known::new();
        self.names.get(name).unwrap_or(&NONE)
    }

    fn set(&mut self, key: &Bytes, record: Option<&Record>) -> Option<Bytes> {
        let (name, id) = instance_of(key)?;
        let known = self.names.entry(name.clone()).or_default();
        self.penalized -= usize::from(is_penalized(known, id));
        match record {
            Some(record) => known.insert(id, stored(record)),
            None => known.remove(&id),
        };
        self.penalized += usize::from(is_penalized(known, id));
        let times = known
            .get(&id)
            .map(|it| [it.bench_until_ms, it.forget_ms, it.drained_until_ms]);
        let due = times.into_iter().flatten().find(|due| *due != 0);
        self.timers
            .set(key, due.map(|due| (due, (name.clone(), id))));
        if known.is_empty() {
            self.names.remove(&name);
        }
        Some(name)
    }
}

pub(super) fn is_penalized(known: &Known, id: InstanceId) -> bool {
    known.get(&id).is_some_and(|it| it.bench_until_ms != 0)
}

pub(super) fn is_drained(known: &Known, id: InstanceId) -> bool {
    known.get(&id).is_some_and(|it| !it.drained.is_empty())
}

/// Changes an instance's record. It exists only while it differs from the default.
pub(super) fn amend(
    context: &mut Context<'_>,
    name: &[u8],
    id: InstanceId,
    change: impl FnOnce(&mut Instance),
) {
    let key = record_key(name, id);
    let before = context.records.get(&key).map(stored).unwrap_or_default();
    let mut after = before.clone();
    change(&mut after);
    if after == Instance::default() {
        context.records.delete(&key);
    } else if after != before {
        context.records.put_message(&key, &after, None);
    }
}

fn record_key(name: &[u8], id: InstanceId) -> Vec<u8> {
    [INSTANCES, name, b"/", &id.to_be_bytes()].concat()
}

/// The name and the instance, if this is the key of such a record.
pub(super) fn instance_of(key: &Bytes) -> Option<(Bytes, InstanceId)> {
    let (name, id) = key.strip_prefix(INSTANCES)?.split_last_chunk()?;
    let name = key.slice_ref(name.strip_suffix(b"/")?);
    Some((name, InstanceId::from_be_bytes(*id)))
}

fn stored(record: &Record) -> Instance {
    Instance::decode(record.value.clone()).expect("written by this module")
}

/// See [`crate::is_well_formed`].
pub(super) fn is_well_formed(record: &Record) -> bool {
    instance_of(&record.key).is_some()
        && record.lease.is_none()
        && Instance::decode(&*record.value).is_ok()
}
