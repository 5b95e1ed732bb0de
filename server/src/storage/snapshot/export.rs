//! Exports a copy of the state as a snapshot file with the current keys and no history.
//!
//! etcd orders keys by revision, and the state by name. So all records are collected and laid out
//! first. They share their keys and values with the state, and are encoded only when written. The
//! payloads of jobs are read only then, in the order of their IDs.

use std::{collections::BTreeMap, io, mem};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use conclave_core::{
    checkpoint::{self, Part},
    ids::Revision,
    keyspace::{RESERVED_PREFIX, REVISION_FRESH},
    payloads::{Missing, PayloadId, PayloadRef},
};
use conclave_primitives::{contention::is_lock_delay, queue::payload};
use conclave_proto::{
    etcd::mvccpb::KeyValue,
    internal::{CheckpointRecord, CheckpointVersion, checkpoint_record::Record},
};
use prost::Message as _;

use super::{
    bolt::{Item, Layout},
    ownership,
    schema::{self, Lease, Seal, revision_key},
};
use crate::{
    config::options::Topology, etcd_format::signed, storage::payloads::ReadAhead,
    throttle::RateLimiter,
};

/// A snapshot that is ready to be written.
#[derive(Debug)]
pub(crate) struct Export {
    layout: Layout<Value>,
    /// In the order of their IDs, which is also that of the file.
    payloads: Vec<PayloadRef>,
}

#[derive(Debug)]
enum Value {
    Encoded(Vec<u8>),
    Key(Box<KeyValue>),
    Own(Box<CheckpointRecord>),
    Payload(PayloadRef),
    LostCount,
}

impl Export {
    /// Lays out a copy of the state. `is_stale` marks the file as possibly lacking acknowledged
    /// writes.
    pub(crate) fn prepare(
        parts: impl IntoIterator<Item = Part>,
        topology: &Topology,
        is_stale: bool,
    ) -> io::Result<Self> {
        let mut buckets = Buckets::default();
        buckets.put(
            schema::OWN_META,
            schema::CLUSTER,
            topology.cluster.to_be_bytes(),
        );
        if is_stale {
            buckets.put(schema::OWN_META, schema::STALE, [1]);
        }
        for (position, record) in (0..).zip(checkpoint::bodies(parts.into_iter())) {
            if let Record::System(system) = &record
                && system.founding_id != 0
            {
                let (id, members) = (system.founding_id, ownership::entries(topology));
                buckets.put(schema::OWN_META, schema::FOUNDING, id.to_be_bytes());
                buckets.put(schema::OWN_META, schema::MEMBERS, members.join("\n"));
            }
            match record {
                Record::Manifest(manifest) => return Ok(buckets.finish(manifest.revision)),
                record => buckets.take(record, position),
            }
        }
        Err(io::Error::other(
            "the member stopped, or installed a checkpoint",
        ))
    }

    /// The size of the file without its hash.
    pub(crate) fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// The highest ID of the payloads that it needs; 0 if there are none.
    pub(crate) fn newest_payload(&self) -> PayloadId {
        self.payloads.last().map_or(0, |it| it.id)
    }

    /// Passes the database to `put` in chunks, at up to `bytes_per_second` unless that is 0.
    /// Returns the hash to append. A payload that `read` reports as missing does not fail the export,
    /// which would leave everything else without a backup.
    pub(crate) fn write(
        self,
        bytes_per_second: u64,
        read: impl FnMut(&[PayloadRef]) -> io::Result<Vec<Result<Bytes, Missing>>>,
        mut put: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Vec<u8>> {
        let mut sum = Context::new(&SHA256);
        let mut pace = RateLimiter::new(bytes_per_second);
        let mut payloads = ReadAhead::new(&self.payloads, read);
        let mut lost = 0u64;
        let append = |value: &Value, buffer: &mut Vec<u8>| {
            match value {
                Value::Payload(_) => match payloads.next()? {
                    Some(data) => buffer.extend_from_slice(&data),
                    None => {
                        lost += 1;
                        value.append_to(buffer);
                    }
                },
                Value::LostCount => buffer.extend(lost.to_be_bytes()),
                value => value.append_to(buffer),
            }
            Ok(())
        };
        self.layout.write(append, |pages| {
            sum.update(&pages);
            pace.wait_for(pages.len());
            put(pages)
        })?;
        if lost > 0 {
            tracing::error!(jobs = lost, "the snapshot lacks job bodies that are lost");
        }
        Ok(sum.finish().as_ref().to_vec())
    }
}

impl Value {
    fn bytes(&self) -> usize {
        match self {
            Self::Encoded(value) => value.len(),
            Self::Key(key) => key.encoded_len(),
            Self::Own(record) => record.encoded_len(),
            Self::Payload(payload) => payload.bytes as usize,
            Self::LostCount => size_of::<u64>(),
        }
    }

    /// Writes zeros for what only the export knows, so a payload is written as lost.
    fn append_to(&self, buffer: &mut Vec<u8>) {
        let encoded = match self {
            Self::Encoded(value) => return buffer.extend_from_slice(value),
            Self::Key(key) => key.encode(buffer),
            Self::Own(record) => record.encode(buffer),
            Self::Payload(_) | Self::LostCount => {
                return buffer.resize(buffer.len() + self.bytes(), 0);
            }
        };
        encoded.expect("a vector grows as needed");
    }
}

/// Collects the file's items.
#[derive(Debug, Default)]
struct Buckets {
    items: BTreeMap<&'static str, Vec<Item<Value>>>,
    /// Its revision is that of the newest key so far.
    seal: Seal,
    buffer: Vec<u8>,
    payloads: Vec<PayloadRef>,
}

impl Buckets {
    fn take(&mut self, record: Record, position: u64) {
        match record {
            Record::Version(version) if version.ended_revision != 0 => {}
            Record::Order(_) | Record::Member(_) | Record::Roster(_) | Record::Manifest(_) => {}
            Record::Version(version) if is_for_etcd(&version) => self.key(version, position),
            Record::Session(ref session) => {
                // Without a lease, etcd would keep a session's keys forever.
                let lease = Lease {
                    id: session.id,
                    ttl_s: signed(session.ttl_ms.div_ceil(1_000)),
                };
                self.put(
                    schema::LEASES,
                    lease.id.to_be_bytes(),
                    lease.encode_to_vec(),
                );
                self.own(record, position);
            }
            // The token signing key is not exported.
            Record::Auth(auth) => {
                self.put(
                    schema::AUTH,
                    schema::AUTH_ENABLED,
                    [u8::from(auth.is_enabled)],
                );
                self.put(
                    schema::AUTH,
                    schema::AUTH_REVISION,
                    auth.revision.to_be_bytes(),
                );
            }
            Record::User(it) => self.put(schema::USERS, it.name.clone(), schema::stored_user(it)),
            Record::Role(it) => self.put(schema::ROLES, it.name.clone(), schema::stored_role(it)),
            Record::Unversioned(ref version) => {
                self.payloads.extend(payload_of(version));
                self.own(record, position);
            }
            Record::Version(_)
            | Record::System(_)
            | Record::Ended(_)
            | Record::History(_)
            | Record::HistoryBlock(_)
            | Record::GrantStarts(_)
            | Record::Forced(_) => self.own(record, position),
        }
    }

    fn key(&mut self, version: CheckpointVersion, position: u64) {
        self.seal.revision = self.seal.revision.max(version.mod_revision);
        let key = revision_key(version.mod_revision, position);
        let value = Value::Key(Box::new(schema::stored_key(version)));
        self.buffer.clear();
        value.append_to(&mut self.buffer);
        self.seal.add(&self.buffer);
        self.add(schema::KEYS, key, value);
    }

    fn own(&mut self, record: Record, position: u64) {
        let record = Some(record);
        let value = Value::Own(Box::new(CheckpointRecord { record }));
        self.add(schema::OWN, position.to_be_bytes().into(), value);
    }

    fn put(&mut self, bucket: &'static str, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.add(bucket, key.into(), Value::Encoded(value.into()));
    }

    fn add(&mut self, bucket: &'static str, key: Vec<u8>, value: Value) {
        let items = self.items.entry(bucket).or_default();
        let bytes = value.bytes();
        items.push(Item { key, bytes, value });
    }

    fn finish(mut self, revision: Revision) -> Export {
        if revision > self.seal.revision.max(REVISION_FRESH) {
            // etcd's tools take the revision from the last record. This one deletes no key.
            let mut key = revision_key(revision, 0);
            key.push(schema::DELETED);
            self.put(schema::KEYS, key, []);
        }
        for compaction in schema::COMPACTIONS {
            self.put(schema::META, compaction, revision_key(revision, 0));
        }
        let mut payloads = mem::take(&mut self.payloads);
        payloads.sort_unstable_by_key(|it| it.id);
        for payload in &payloads {
            let key = payload.id.to_be_bytes().into();
            self.add(schema::PAYLOADS, key, Value::Payload(*payload));
        }
        if !payloads.is_empty() {
            self.add(schema::SUMMARY, schema::LOST.into(), Value::LostCount);
        }
        let seal = Seal {
            format: if payloads.is_empty() {
                schema::FORMAT
            } else {
                schema::FORMAT_WITH_PAYLOADS
            },
            revision,
            ..self.seal
        };
        self.put(schema::OWN_META, schema::SEAL, seal.encode_to_vec());
        for bucket in schema::OF_ETCD {
            self.items.entry(bucket).or_default();
        }
        let layout = Layout::new(self.items);
        Export { layout, payloads }
    }
}

/// The payload that a record refers to, if any.
pub(super) fn payload_of(version: &CheckpointVersion) -> Option<PayloadRef> {
    payload::of_record(&checkpoint::keyspace_record(version.clone()).1)
}

/// Excludes reserved keys, which etcd would expose, and lock delays, which it would never end.
pub(super) fn is_for_etcd(version: &CheckpointVersion) -> bool {
    let is_delay = version.lease.is_none() && is_lock_delay(&version.value);
    !is_delay && !version.key.starts_with(RESERVED_PREFIX)
}
