//! Exports a checkpoint as a snapshot file with the current keys and no history.
//!
//! etcd orders keys by revision, and a checkpoint by name. A first pass therefore records each
//! key's position, and a second fetches the keys. No values are kept in memory.

use std::{collections::BTreeMap, io};

use aws_lc_rs::digest::{Context, SHA256};
use conclave_core::{
    checkpoint::{self, FjallCheckpoints, OpenCheckpoint, Verifier},
    ids::{Index, Revision},
    keyspace::{RESERVED_PREFIX, REVISION_FRESH},
};
use conclave_primitives::contention::is_lock_delay;
use conclave_proto::internal::{CheckpointVersion, checkpoint_record::Record};
use prost::Message as _;

use super::{
    bolt::{Item, Layout},
    invalid,
    schema::{self, Lease, Seal, revision_key},
};
use crate::{etcd_format::signed, throttle::RateLimiter};

/// A snapshot that is ready to be written.
#[derive(Debug)]
pub(crate) struct Export<'a> {
    checkpoint: OpenCheckpoint<'a>,
    layout: Layout<Value>,
}

#[derive(Debug)]
enum Value {
    Here(Vec<u8>),
    /// The key at this checkpoint position, in etcd's encoding.
    Key(u64),
    /// The record at this position, verbatim.
    Record(u64),
}

impl<'a> Export<'a> {
    /// Reads and verifies the checkpoint at `at`. `is_stale` marks the file as possibly lacking
    /// acknowledged writes.
    pub(crate) fn prepare(
        store: &'a FjallCheckpoints,
        at: Index,
        is_stale: bool,
    ) -> io::Result<Self> {
        let checkpoint = store.reading(at.into())?;
        let (mut verifier, mut buckets) = (Verifier::default(), Buckets::default());
        for (position, stored) in (0..).zip(checkpoint.records()) {
            let stored = stored?;
            if let Some(record) = verifier.decode(stored.as_ref()).map_err(invalid)? {
                buckets.take(record, position, stored.as_ref().len());
            }
        }
        if is_stale {
            buckets.put(schema::OWN_META, schema::STALE, [1]);
        }
        let layout = buckets.finish(verifier.finish().map_err(invalid)?.revision);
        Ok(Self { checkpoint, layout })
    }

    /// The size of the file without its hash.
    pub(crate) fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Passes the database to `put` in rate-limited chunks. Returns the hash to append.
    pub(crate) fn write(
        &self,
        mut put: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Vec<u8>> {
        let (mut sum, mut pace) = (Context::new(&SHA256), RateLimiter::new());
        let hashing = |pages: &[u8]| {
            sum.update(pages);
            pace.wait_for(pages.len() as u64);
            put(pages)
        };
        self.layout.write(|value| self.fetch(value), hashing)?;
        Ok(sum.finish().as_ref().to_vec())
    }

    fn fetch(&self, value: &Value) -> io::Result<Vec<u8>> {
        match value {
            Value::Here(value) => Ok(value.clone()),
            Value::Record(at) => Ok(self.checkpoint.record(*at)?.as_ref().to_vec()),
            Value::Key(at) => match checkpoint::decode(self.checkpoint.record(*at)?.as_ref()) {
                Some(Record::Version(version)) => Ok(schema::stored_key(version)),
                _ => Err(schema::corrupt()),
            },
        }
    }
}

/// Collects the file's items.
#[derive(Debug, Default)]
struct Buckets {
    items: BTreeMap<&'static str, Vec<Item<Value>>>,
    /// Its revision is that of the newest key so far.
    seal: Seal,
}

impl Buckets {
    fn take(&mut self, record: Record, position: u64, bytes: usize) {
        match record {
            Record::Version(version) if version.ended_revision != 0 => {}
            Record::Order(_) | Record::Member(_) | Record::Roster(_) | Record::Manifest(_) => {}
            Record::Version(version) if is_for_etcd(&version) => self.key(version, position),
            Record::Session(session) => {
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
                self.own(position, bytes);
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
            Record::Version(_)
            | Record::Unversioned(_)
            | Record::System(_)
            | Record::Ended(_)
            | Record::Forced(_) => self.own(position, bytes),
        }
    }

    fn key(&mut self, version: CheckpointVersion, position: u64) {
        self.seal.revision = self.seal.revision.max(version.mod_revision);
        let key = revision_key(version.mod_revision, position);
        let stored = schema::stored_key(version);
        self.seal.add(&stored);
        self.add(schema::KEYS, key, stored.len(), Value::Key(position));
    }

    fn own(&mut self, position: u64, bytes: usize) {
        self.add(
            schema::OWN,
            position.to_be_bytes().into(),
            bytes,
            Value::Record(position),
        );
    }

    fn put(&mut self, bucket: &'static str, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        let value = value.into();
        self.add(bucket, key.into(), value.len(), Value::Here(value));
    }

    fn add(&mut self, bucket: &'static str, key: Vec<u8>, bytes: usize, value: Value) {
        self.items
            .entry(bucket)
            .or_default()
            .push(Item { key, bytes, value });
    }

    fn finish(mut self, revision: Revision) -> Layout<Value> {
        if revision > self.seal.revision.max(REVISION_FRESH) {
            // etcd's tools take the revision from the last record. This one deletes no key.
            let mut key = revision_key(revision, 0);
            key.push(schema::DELETED);
            self.put(schema::KEYS, key, []);
        }
        for compaction in schema::COMPACTIONS {
            self.put(schema::META, compaction, revision_key(revision, 0));
        }
        let seal = Seal {
            format: schema::FORMAT,
            revision,
            ..self.seal
        };
        self.put(schema::OWN_META, schema::SEAL, seal.encode_to_vec());
        for bucket in schema::OF_ETCD {
            self.items.entry(bucket).or_default();
        }
        Layout::new(self.items)
    }
}

/// Excludes reserved keys, which etcd would expose, and lock delays, which it would never end.
pub(super) fn is_for_etcd(version: &CheckpointVersion) -> bool {
    let is_delay = version.lease.is_none() && is_lock_delay(&version.value);
    !is_delay && !version.key.starts_with(RESERVED_PREFIX)
}
